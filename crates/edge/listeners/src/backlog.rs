//! Counts what a connection cannot send, and decides when its client holds memory that others need.

use std::task::Context;
use std::time::Duration;

use broker::budget::{Budget, DeliveryReservation};
use env::clock::{Deadline, Timer};

/// How often a full socket is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While memory is short, a client has to read this many bytes within [`STALL_MAX`]. Its kernel
/// asks for more only in large steps.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;
const STALL_MAX: Duration = Duration::from_secs(5);
/// Replaces [`STALL_MAX`] for a worker of a queue, while some memory is left. RabbitMQ's sockets
/// have this send timeout.
const BUSY_STALL_MAX: Duration = Duration::from_secs(30);

const SLOW_CONSUMER_MESSAGE: &str = "a connection was closed: it does not read its messages, and others wait for room in queued.max.request.bytes";

/// Watches a connection whose socket is full. Allocates nothing while the socket accepts every
/// write.
#[derive(Default)]
pub struct SlowConsumerMonitor(Option<Box<StalledSocket>>);

struct StalledSocket {
    reservation: DeliveryReservation,
    timer: Timer,
    /// What the connection had sent at the beginning of the period.
    sent_at_last_check: u64,
    /// For how long the connection has sent nothing.
    stalled_for: Duration,
    window: ProgressWindow,
}

/// What a connection has sent in how much time, since it last reached [`PROGRESS_BYTES_MIN`].
#[derive(Default)]
struct ProgressWindow {
    bytes: u64,
    elapsed: Duration,
}

/// A connection whose socket is full.
#[derive(Clone, Copy, Debug)]
pub struct UnsentBytes {
    /// The unsent bytes that are not already counted against the budget.
    pub unreserved: usize,
    /// How many bytes the connection has sent in total.
    pub sent_total: u64,
}

/// How long a client may go without reading while the node's memory is short.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StallTolerance {
    /// The client reads all the time.
    Normal,
    /// The client is a worker of a queue, and stops reading while it handles a message.
    BusyWorker,
}

impl SlowConsumerMonitor {
    /// Limits the unsent bytes of a listener's sockets. Otherwise a full socket accepts nothing
    /// until the peer has read megabytes.
    pub fn limit_send_buffers(listener: &env::net::Listener) {
        listener.limit_unsent(2 * PROGRESS_BYTES_MIN as u32);
    }

    /// Whether the connection must close, because its client does not read while the node's memory
    /// budget is short. Such a close is logged and counted. Otherwise the task is woken for the
    /// next check.
    ///
    /// `unsent` is `None` while the socket accepts every write.
    #[inline]
    pub fn should_disconnect(
        &mut self,
        context: &mut Context<'_>,
        (budget, protocol): (&Budget, &'static str),
        unsent: Option<UnsentBytes>,
    ) -> bool {
        self.should_disconnect_with(context, budget, protocol, unsent, StallTolerance::Normal)
    }

    /// Whether the connection must close, because its client reads too slowly while the node's
    /// memory budget is short. `unsent` is `None` while the socket accepts every write.
    ///
    /// Charges the unsent bytes to the budget, and checks the client's progress once per
    /// `CHECK_INTERVAL`. The task is woken for the next check.
    #[inline]
    pub(crate) fn should_disconnect_with(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        protocol: &'static str,
        unsent: Option<UnsentBytes>,
        tolerance: StallTolerance,
    ) -> bool {
        let Some(UnsentBytes {
            unreserved,
            sent_total,
        }) = unsent
        else {
            self.0 = None;
            return false;
        };

        let stalled = self.0.get_or_insert_with(|| {
            let timer = Timer::at(Deadline::after(CHECK_INTERVAL));
            Box::new(StalledSocket {
                reservation: budget.deliveries().new_reservation(),
                timer,
                sent_at_last_check: sent_total,
                stalled_for: Duration::ZERO,
                window: ProgressWindow::default(),
            })
        });

        stalled.reservation.force_resize(unreserved);
        while stalled.timer.poll(context).is_ready() {
            let newly_sent = sent_total.wrapping_sub(stalled.sent_at_last_check);
            stalled.sent_at_last_check = sent_total;
            stalled.window.bytes = stalled.window.bytes.saturating_add(newly_sent);
            stalled.window.elapsed += CHECK_INTERVAL;
            // A client that has read enough starts a new window.
            if stalled.window.bytes >= PROGRESS_BYTES_MIN {
                stalled.window = ProgressWindow::default();
            }

            let may_stall_longer =
                tolerance == StallTolerance::BusyWorker && !budget.deliveries().is_full();
            let stall_max = if may_stall_longer {
                BUSY_STALL_MAX
            } else {
                STALL_MAX
            };
            if stalled.window.elapsed >= stall_max && budget.deliveries().is_under_pressure() {
                broker::refusals::record_limit_hit(protocol, &SLOW_CONSUMER_MESSAGE);
                self.0 = None;
                return true;
            }

            stalled.stalled_for = if newly_sent == 0 {
                stalled.stalled_for + CHECK_INTERVAL
            } else {
                Duration::ZERO
            };
            stalled.timer.set(Deadline::after(CHECK_INTERVAL));
        }
        false
    }

    /// For how long the socket has taken nothing.
    #[must_use]
    pub fn stalled_for(&self) -> Duration {
        self.0
            .as_ref()
            .map_or(Duration::ZERO, |stalled| stalled.stalled_for)
    }
}
