//! Counts what a connection cannot send, and decides when its client holds memory that others need.

use std::task::Context;
use std::time::Duration;

use broker::budget::{Budget, Room};
use env::clock::{Deadline, Timer};

/// How often a full socket is looked at.
const PERIOD: Duration = Duration::from_secs(1);
/// While memory is short, a client has to take so much within so long. Its kernel asks for more only in large steps.
const PROGRESS_BYTES: u64 = 64 << 10;
const PATIENCE: Duration = Duration::from_secs(5);
/// The same for a worker of a queue, while some room is left. RabbitMQ's sockets have this send timeout.
const BUSY_PATIENCE: Duration = Duration::from_secs(30);

const LIMIT: &str = "a connection was closed: it does not read its messages, and others wait for room in queued.max.request.bytes";

/// It takes no memory while the socket takes everything.
#[derive(Default)]
pub struct Backlog(Option<Box<Stuck>>);

struct Stuck {
    room: Room,
    timer: Timer,
    /// What the connection had sent at the beginning of the period.
    sent: u64,
    /// For how long it has sent nothing.
    silence: Duration,
    /// What it has sent in how much time, since it last reached [`PROGRESS_BYTES`].
    lag: (u64, Duration),
}

/// A connection whose socket is full.
#[derive(Clone, Copy, Debug)]
pub struct Unsent {
    /// The bytes that nothing else counts.
    pub own: usize,
    /// All that it has ever sent.
    pub sent: u64,
}

impl Backlog {
    /// Prepares a listener whose connections have one. Otherwise a socket takes nothing until megabytes of it have been read.
    pub fn prepare(listener: &env::net::Listener) {
        listener.limit_unsent(2 * PROGRESS_BYTES as u32);
    }

    /// Whether the connection has to end, which is logged and counted. Otherwise the task is woken for the next look.
    #[inline]
    pub fn is_in_the_way(
        &mut self,
        context: &mut Context<'_>,
        of: (&Budget, &'static str),
        unsent: Option<Unsent>,
    ) -> bool {
        self.look(context, of, unsent, false)
    }

    #[inline]
    pub(crate) fn look(
        &mut self,
        context: &mut Context<'_>,
        (budget, protocol): (&Budget, &'static str),
        unsent: Option<Unsent>,
        may_be_busy: bool,
    ) -> bool {
        let Some(Unsent { own, sent }) = unsent else {
            self.0 = None;
            return false;
        };

        let stuck = self.0.get_or_insert_with(|| {
            let timer = Timer::at(Deadline::after(PERIOD));
            Box::new(Stuck {
                room: budget.deliveries().room(),
                timer,
                sent,
                silence: Duration::ZERO,
                lag: Default::default(),
            })
        });

        stuck.room.count(own);
        while stuck.timer.poll(context).is_ready() {
            let progress = sent.wrapping_sub(std::mem::replace(&mut stuck.sent, sent));
            let bytes = stuck.lag.0.saturating_add(progress);
            stuck.lag = if bytes < PROGRESS_BYTES {
                (bytes, stuck.lag.1 + PERIOD)
            } else {
                Default::default()
            };

            let is_patient = may_be_busy && !budget.deliveries().is_full();
            if stuck.lag.1 >= if is_patient { BUSY_PATIENCE } else { PATIENCE }
                && budget.deliveries().is_short()
            {
                broker::refusals::note(protocol, &LIMIT);
                self.0 = None;
                return true;
            }

            stuck.silence = if progress == 0 { stuck.silence + PERIOD } else { Duration::ZERO };
            stuck.timer.set(Deadline::after(PERIOD));
        }
        false
    }

    /// For how long the socket has taken nothing.
    #[must_use]
    pub fn silence(&self) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |it| it.silence)
    }
}
