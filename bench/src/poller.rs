//! An epoll with a timer: waits until sockets are readable or writable, or until a given time.
//!
//! The epoll is level-triggered, so a socket with unread bytes is reported again.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

/// The token of the timer. Sockets have lower tokens.
const TIMER: u64 = u64::MAX;
const EVENTS_PER_WAIT: usize = 512;

/// A socket that is ready.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ready {
    pub(crate) token: usize,
    pub(crate) readable: bool,
    pub(crate) writable: bool,
}

/// What a socket is polled for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interest {
    Read,
    ReadWrite,
}

pub(crate) struct Poller {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// When the timer fires, in nanoseconds on the monotonic clock.
    timer_deadline: Option<u64>,
    events: Vec<Event>,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        epoll::add(&epoll, &timer, EventData::new_u64(TIMER), EventFlags::IN)?;
        Ok(Poller {
            epoll,
            timer,
            timer_deadline: None,
            events: Vec::with_capacity(EVENTS_PER_WAIT),
        })
    }

    /// Reports when `socket` becomes readable.
    pub(crate) fn add(&self, socket: impl AsFd, token: usize) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::RDHUP;
        Ok(epoll::add(
            &self.epoll,
            socket,
            EventData::new_u64(token as u64),
            flags,
        )?)
    }

    /// Starts or stops reporting when the socket becomes writable.
    pub(crate) fn set_interest(
        &self,
        socket: impl AsFd,
        token: usize,
        interest: Interest,
    ) -> io::Result<()> {
        let mut flags = EventFlags::IN | EventFlags::RDHUP;
        if interest == Interest::ReadWrite {
            flags |= EventFlags::OUT;
        }
        Ok(epoll::modify(
            &self.epoll,
            socket,
            EventData::new_u64(token as u64),
            flags,
        )?)
    }

    /// Waits until a socket is ready or the monotonic clock reaches `deadline`, in nanoseconds.
    /// Puts the ready sockets into `ready`.
    pub(crate) fn wait(
        &mut self,
        deadline: Option<u64>,
        now: u64,
        ready: &mut Vec<Ready>,
    ) -> io::Result<()> {
        ready.clear();
        let zero = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let timeout = match deadline {
            Some(deadline) if deadline <= now => Some(&zero),
            _ => {
                self.set_timer(deadline)?;
                None
            }
        };

        self.events.clear();
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), timeout) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        let mut timer_fired = false;
        for event in &self.events {
            let flags = event.flags;
            let data = event.data;
            match usize::try_from(data.u64()) {
                _ if data.u64() == TIMER => timer_fired = true,
                Ok(token) => ready.push(Ready {
                    token,
                    readable: flags.intersects(
                        EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR,
                    ),
                    writable: flags.contains(EventFlags::OUT),
                }),
                Err(_) => {}
            }
        }

        if timer_fired {
            // Reading the timer silences it until it is armed again.
            let mut expirations = [0_u8; 8];
            let _ = rustix::io::read(&self.timer, &mut expirations);
            self.timer_deadline = None;
        }
        Ok(())
    }

    /// Sets the timer to an absolute `deadline` in nanoseconds, or disarms it. Skips the system
    /// call if nothing changes.
    fn set_timer(&mut self, deadline: Option<u64>) -> io::Result<()> {
        if self.timer_deadline == deadline {
            return Ok(());
        }

        let zero = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        // Zero disarms a timerfd.
        let deadline_ns = deadline.unwrap_or(0);
        let it_value = Timespec {
            tv_sec: i64::try_from(deadline_ns / 1_000_000_000).unwrap_or(i64::MAX),
            tv_nsec: i64::try_from(deadline_ns % 1_000_000_000).unwrap_or(0),
        };
        let timer_spec = Itimerspec {
            it_interval: zero,
            it_value,
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &timer_spec)?;
        self.timer_deadline = deadline;
        Ok(())
    }
}
