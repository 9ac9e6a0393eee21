//! Keeps the memory of what one connection receives within the budget, and decides when a loan from
//! the reserve ends.
//!
//! A connection reads first and reserves afterwards, so it may hold one read beyond its
//! reservation. Its loan therefore ends once a message is complete, and the rest fits into one read
//! beside what it holds of the general pool. The next message queues like any other. A connection
//! whose messages overlap keeps the loan, until they fit into the general pool.

use std::sync::Arc;
use std::task::{Context, Poll};

use env::net::Socket;

use super::peer::{AwaitedFromPeer, PeerStalled};
use super::pool::{Budget, saturating_i64};
use super::reservation::RequestReservation;
use super::users::QuotaOwner;

/// The most bytes of one read.
pub const SOCKET_READ_BYTES_MAX: usize = 64 << 10;
/// Input up to this size does not count against the budget.
pub const UNCOUNTED_INPUT_BYTES: usize = 4 << 10;

/// The memory of what a connection has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InputUsage {
    /// Complete requests. They free their memory without further input.
    pub request_bytes: usize,
    /// The frames of incomplete messages, and of open transactions.
    pub partial_bytes: usize,
    /// Bytes that are no complete frame yet.
    pub buffered_bytes: usize,
    /// At most how many more bytes the messages need that have begun.
    pub missing_bytes: usize,
}

impl InputUsage {
    /// The bytes that only further input can free.
    #[must_use]
    pub fn unfinished_bytes(&self) -> usize {
        self.partial_bytes + self.buffered_bytes
    }

    fn total_bytes(&self) -> usize {
        self.request_bytes + self.unfinished_bytes()
    }
}

/// Charges the input that one connection has received to the memory budget. It allocates nothing
/// while the connection holds little.
#[derive(Debug, Default)]
pub struct InputAccount {
    active: Option<Box<ActiveAccount>>,
    quota_owner: QuotaOwner,
}

/// The state of an [`InputAccount`] while its connection holds enough input to be charged.
#[derive(Debug)]
struct ActiveAccount {
    reservation: RequestReservation,
    /// [`InputUsage::partial_bytes`] at the last update of the loan.
    partial_bytes: usize,
    /// A frame was taken since then.
    has_new_frame: bool,
}

impl InputAccount {
    /// An empty account that counts against the per-user limit of `quota_owner`.
    #[must_use]
    pub fn new(quota_owner: QuotaOwner) -> InputAccount {
        InputAccount {
            active: None,
            quota_owner,
        }
    }

    /// Records bytes that the connection has read, to measure the speed of its peer.
    pub fn record_received(&mut self, bytes: usize) {
        if let Some(account) = &mut self.active {
            account.reservation.record_received(bytes);
        }
    }

    /// Records that the protocol has taken a complete frame from the input.
    pub fn record_frame(&mut self) {
        if let Some(account) = &mut self.active {
            account.has_new_frame = true;
        }
    }

    /// Waits until the memory budget covers the input that the connection holds. The connection may
    /// then read from its socket once. A few kilobytes are not charged.
    pub fn poll_reserve(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        usage: InputUsage,
    ) -> Poll<()> {
        let input_bytes = usage.total_bytes();
        if input_bytes <= UNCOUNTED_INPUT_BYTES {
            self.active = None;
            return Poll::Ready(());
        }

        let account = self.active.get_or_insert_with(|| {
            let reservation = budget.request_reservation_for(self.quota_owner.clone());
            Box::new(ActiveAccount {
                reservation,
                partial_bytes: usage.partial_bytes,
                has_new_frame: false,
            })
        });
        account.update_loan(usage);
        account
            .reservation
            .poll_reserve(context, input_bytes, input_bytes + usage.missing_bytes)
    }

    /// Returns the reserved memory that the connection's input no longer needs to the budget.
    pub fn release_unused(&mut self, usage: InputUsage) {
        let Some(account) = &mut self.active else {
            return;
        };
        if usage.total_bytes() <= UNCOUNTED_INPUT_BYTES {
            self.active = None;
            return;
        }

        account.update_loan(usage);
        // An incomplete message keeps what was borrowed for its remaining bytes.
        if !account.reservation.is_finishing_message() {
            account.reservation.shrink(usage.total_bytes());
        }
    }

    /// Stops waiting for memory, so that a connection that has stopped reading does not hold up
    /// those behind it.
    pub fn leave_queue(&mut self) {
        if let Some(account) = &mut self.active {
            account.reservation.leave_queue();
        }
    }

    /// Checks that the peer makes progress while its input holds memory. Fails if it is too slow
    /// while others wait for memory; the connection then has to close. See
    /// [`RequestReservation::poll_peer_progress`].
    pub fn poll_peer_progress(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        awaited: AwaitedFromPeer,
        socket: impl Fn() -> Option<Arc<Socket>>,
    ) -> Result<(), PeerStalled> {
        let Some(account) = &mut self.active else {
            return Ok(());
        };
        account
            .reservation
            .poll_peer_progress(context, protocol, awaited, socket)
    }

    /// Whether the connection is queued for memory.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|account| account.reservation.is_waiting())
    }

    /// Whether the connection holds bytes of the reserve.
    #[must_use]
    pub fn has_loan(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|account| account.reservation.has_loan())
    }
}

impl ActiveAccount {
    /// Decides whether the connection keeps its loan: the memory that it has borrowed from the
    /// budget's reserve to finish receiving a message. The loan ends once a message is complete,
    /// unless the unfinished input exceeds the unborrowed memory by more than one read.
    fn update_loan(&mut self, usage: InputUsage) {
        let previous_partial_bytes =
            std::mem::replace(&mut self.partial_bytes, usage.partial_bytes);
        let has_new_frame = std::mem::take(&mut self.has_new_frame);
        if !self.reservation.has_loan() {
            return;
        }

        // The partial bytes shrink when the frames of a message are assembled. A frame that leaves
        // them unchanged was a message by itself.
        let has_assembled_message = usage.partial_bytes < previous_partial_bytes;
        let has_completed_message = has_assembled_message
            || (has_new_frame && usage.partial_bytes == previous_partial_bytes)
            || usage.unfinished_bytes() == 0;
        let uncovered_bytes =
            saturating_i64(usage.unfinished_bytes()) - self.reservation.general_bytes();

        if uncovered_bytes > saturating_i64(SOCKET_READ_BYTES_MAX + UNCOUNTED_INPUT_BYTES) {
            self.reservation.keep_loan();
            if has_assembled_message {
                // Messages that always overlap would never return the loan otherwise.
                self.reservation.shrink(usage.total_bytes());
                self.reservation.move_loan_to_general_pool();
            }
        } else if has_completed_message || !self.reservation.is_finishing_message() {
            self.reservation.end_loan(usage.request_bytes);
        }
    }
}

#[cfg(test)]
mod tests;
