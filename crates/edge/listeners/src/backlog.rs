//! Counts what a connection cannot send, and decides when its client holds memory that others need.

use std::task::Context;
use std::time::Duration;

use broker::budget::{Budget, DeliveryReservation};
use env::clock::{Deadline, Timer};

/// How often a full socket is checked.
const PERIOD: Duration = Duration::from_secs(1);
/// While memory is short, a client has to read this many bytes within [`STALL_MAX`]. Its kernel asks for more only in large steps.
const PROGRESS_BYTES: u64 = 64 << 10;
const STALL_MAX: Duration = Duration::from_secs(5);
/// Replaces [`STALL_MAX`] for a worker of a queue, while some room is left. RabbitMQ's sockets have this send timeout.
const BUSY_STALL_MAX: Duration = Duration::from_secs(30);

const LIMIT: &str = "a connection was closed: it does not read its messages, and others wait for room in queued.max.request.bytes";

/// Watches a connection whose socket is full. Allocates nothing while the socket accepts every write.
#[derive(Default)]
pub struct Backlog(Option<Box<StalledSocket>>);

struct StalledSocket {
    room: DeliveryReservation,
    timer: Timer,
    /// What the connection had sent at the beginning of the period.
    sent: u64,
    /// For how long the connection has sent nothing.
    silence: Duration,
    lag: Lag,
}

/// What a connection has sent in how much time, since it last reached [`PROGRESS_BYTES`].
#[derive(Default)]
struct Lag {
    bytes: u64,
    time: Duration,
}

/// A connection whose socket is full.
#[derive(Clone, Copy, Debug)]
pub struct UnsentBytes {
    /// The unsent bytes that are not already counted against the budget.
    pub own: usize,
    /// How many bytes the connection has sent in total.
    pub sent: u64,
}

impl Backlog {
    /// Limits the unsent bytes of a listener's sockets. Otherwise a full socket accepts nothing until the peer has read megabytes.
    pub fn prepare(listener: &env::net::Listener) {
        listener.limit_unsent(2 * PROGRESS_BYTES as u32);
    }

    /// Whether the connection must close, because its client does not read while memory is short. Such a close is logged and counted.
    /// Otherwise the task is woken for the next check.
    ///
    /// `of` holds the node's budget and the protocol's name. `unsent` is `None` while the socket accepts every write.
    #[inline]
    pub fn is_in_the_way(
        &mut self,
        context: &mut Context<'_>,
        of: (&Budget, &'static str),
        unsent: Option<UnsentBytes>,
    ) -> bool {
        let (budget, protocol) = of;
        let may_be_busy = false;
        self.must_close(context, budget, protocol, unsent, may_be_busy)
    }

    /// Like [`Backlog::is_in_the_way`]. With `may_be_busy`, the client is a worker of a queue and may stall for longer.
    #[inline]
    pub(crate) fn must_close(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        protocol: &'static str,
        unsent: Option<UnsentBytes>,
        may_be_busy: bool,
    ) -> bool {
        let Some(UnsentBytes { own, sent }) = unsent else {
            self.0 = None;
            return false;
        };

        let stuck = self.0.get_or_insert_with(|| {
            let timer = Timer::at(Deadline::after(PERIOD));
            Box::new(StalledSocket {
                room: budget.deliveries().room(),
                timer,
                sent,
                silence: Duration::ZERO,
                lag: Lag::default(),
            })
        });

        stuck.room.count(own);
        while stuck.timer.poll(context).is_ready() {
            let progress = sent.wrapping_sub(std::mem::replace(&mut stuck.sent, sent));
            stuck.lag.bytes = stuck.lag.bytes.saturating_add(progress);
            stuck.lag.time += PERIOD;
            if stuck.lag.bytes >= PROGRESS_BYTES {
                stuck.lag = Lag::default();
            }

            let may_stall_longer = may_be_busy && !budget.deliveries().is_full();
            let stall_max = if may_stall_longer { BUSY_STALL_MAX } else { STALL_MAX };
            if stuck.lag.time >= stall_max && budget.deliveries().is_short() {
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
