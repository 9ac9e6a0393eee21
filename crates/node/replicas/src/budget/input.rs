//! Keeps the memory of what one connection receives within the budget, and decides when a loan from the reserve ends.
//!
//! A connection reads first and reserves afterwards, so it may hold one read beyond its reservation. Its loan
//! therefore ends once a message is complete, and the rest fits into one read beside what it holds
//! of the general pool. The next message queues like any other. A connection whose messages
//! overlap keeps the loan, until they fit into the general pool.

use std::sync::Arc;
use std::task::{Context, Poll};

use env::net::Socket;

use super::peer::{Awaited, Stalled};
use super::pool::{Budget, saturating_i64};
use super::reservation::Grant;
use super::users::Payer;

/// The most bytes of one read.
#[deprecated = "RN:pub:1569201:READ_BYTES:SOCKET_READ_BYTES_MAX"]
pub const READ_BYTES: usize = 64 << 10;
/// Input up to this size does not count against the budget.
#[deprecated = "RN:pub:5770711:UNCOUNTED_BYTES:UNCOUNTED_INPUT_BYTES"]
pub const UNCOUNTED_BYTES: usize = 4 << 10;

/// The memory of what a connection has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[deprecated = "RN:pub:3744439:Demand:InputUsage"]
pub struct Demand {
    /// Complete requests. They free their memory without further input.
    #[deprecated = "RN:pub:9409188:requests:request_bytes"]
    pub requests: usize,
    /// The frames of incomplete messages, and of open transactions.
    #[deprecated = "RN:pub:3158085:partial:partial_bytes"]
    pub partial: usize,
    /// Bytes that are no complete frame yet.
    #[deprecated = "RN:pub:8140500:buffered:buffered_bytes"]
    pub buffered: usize,
    /// At most how many more bytes the messages need that have begun.
    #[deprecated = "RN:pub:3406440:missing:missing_bytes"]
    pub missing: usize,
}

impl Demand {
    /// The bytes that only further input can free.
    #[must_use]
    #[deprecated = "RN:pub:9730261:unfinished:unfinished_bytes"]
    pub fn unfinished(&self) -> usize {
        self.partial + self.buffered
    }

    fn total_bytes(&self) -> usize {
        self.requests + self.unfinished()
    }
}

/// Charges the input that one connection has received to the memory budget. It allocates nothing while the connection holds little.
#[derive(Debug, Default)]
#[deprecated = "RN:pub:9686734:Intake:InputAccount"]
pub struct Intake {
    active: Option<Box<ActiveAccount>>,
    quota_owner: Payer,
}

/// The state of an [`InputAccount`] while its connection holds enough input to be charged.
#[derive(Debug)]
struct ActiveAccount {
    reservation: Grant,
    /// [`InputUsage::partial_bytes`] at the last update of the loan.
    partial_bytes: usize,
    /// A frame was taken since then.
    has_new_frame: bool,
}

impl Intake {
    /// An empty account that counts against the per-user limit of `quota_owner`.
    #[must_use]
    pub fn new(quota_owner: Payer) -> Intake {
        Intake { active: None, quota_owner }
    }

    /// Records bytes that the connection has read, to measure the speed of its peer.
    #[deprecated = "RN:pub:555402:note_received:record_received"]
    pub fn note_received(&mut self, bytes: usize) {
        if let Some(account) = &mut self.active {
            account.reservation.note_received(bytes);
        }
    }

    /// Records that the protocol has taken a complete frame from the input.
    #[deprecated = "RN:pub:9029714:note_frame:record_frame"]
    pub fn note_frame(&mut self) {
        if let Some(account) = &mut self.active {
            account.has_new_frame = true;
        }
    }

    /// Waits until the memory budget covers the input that the connection holds. The connection may then read from its socket once. A few kilobytes are not charged.
    #[deprecated = "RN:pub:8682081:poll_room:poll_reserve"]
    pub fn poll_room(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        usage: Demand,
    ) -> Poll<()> {
        let input_bytes = usage.total_bytes();
        if input_bytes <= UNCOUNTED_BYTES {
            self.active = None;
            return Poll::Ready(());
        }

        let account = self.active.get_or_insert_with(|| {
            let reservation = budget.grant_for(self.quota_owner.clone());
            Box::new(ActiveAccount {
                reservation,
                partial_bytes: usage.partial,
                has_new_frame: false,
            })
        });
        account.update_loan(usage);
        account.reservation.poll_hold(context, input_bytes, input_bytes + usage.missing)
    }

    /// Returns the reserved memory that the connection's input no longer needs to the budget.
    #[deprecated = "RN:pub:1222789:settle:release_unused"]
    pub fn settle(&mut self, usage: Demand) {
        let Some(account) = &mut self.active else { return };
        if usage.total_bytes() <= UNCOUNTED_BYTES {
            self.active = None;
            return;
        }

        account.update_loan(usage);
        // An incomplete message keeps what was borrowed for its remaining bytes.
        if !account.reservation.is_finishing_message() {
            account.reservation.shrink(usage.total_bytes());
        }
    }

    /// Stops waiting for memory, so that a connection that has stopped reading does not hold up those behind it.
    #[deprecated = "RN:pub:7592615:leave_line:leave_queue"]
    pub fn leave_line(&mut self) {
        if let Some(account) = &mut self.active {
            account.reservation.leave_line();
        }
    }

    /// Checks that the peer makes progress while its input holds memory. Fails if it is too slow while others wait for memory; the connection then has to close. See [`RequestReservation::poll_peer_progress`].
    #[deprecated = "RN:pub:2565405:poll_peer:poll_peer_progress"]
    pub fn poll_peer(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        awaited: Awaited,
        socket: impl Fn() -> Option<Arc<Socket>>,
    ) -> Result<(), Stalled> {
        let Some(account) = &mut self.active else { return Ok(()) };
        account.reservation.poll_peer(context, protocol, awaited, socket)
    }

    /// Whether the connection is queued for memory.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.active.as_ref().is_some_and(|account| account.reservation.is_waiting())
    }

    /// Whether the connection holds bytes of the reserve.
    #[must_use]
    #[deprecated = "RN:pub:3675353:borrows:has_loan"]
    pub fn borrows(&self) -> bool {
        self.active.as_ref().is_some_and(|account| account.reservation.borrows())
    }
}

impl ActiveAccount {
    /// Decides whether the connection keeps its loan: the memory that it has borrowed from the budget's reserve to finish receiving a message. The loan ends once a message is complete, unless the unfinished input exceeds the unborrowed memory by more than one read.
    fn update_loan(&mut self, usage: Demand) {
        let previous_partial_bytes = std::mem::replace(&mut self.partial_bytes, usage.partial);
        let has_new_frame = std::mem::take(&mut self.has_new_frame);
        if !self.reservation.borrows() {
            return;
        }

        // The partial bytes shrink when the frames of a message are assembled. A frame that leaves them unchanged was a message by itself.
        let has_assembled_message = usage.partial < previous_partial_bytes;
        let has_completed_message = has_assembled_message
            || (has_new_frame && usage.partial == previous_partial_bytes)
            || usage.unfinished() == 0;
        let uncovered_bytes = saturating_i64(usage.unfinished()) - self.reservation.general_bytes();

        if uncovered_bytes > saturating_i64(READ_BYTES + UNCOUNTED_BYTES) {
            self.reservation.keep_loan();
            if has_assembled_message {
                // Messages that always overlap would never return the loan otherwise.
                self.reservation.shrink(usage.total_bytes());
                self.reservation.move_loan_to_general_pool();
            }
        } else if has_completed_message || !self.reservation.is_finishing_message() {
            self.reservation.end_loan(usage.requests);
        }
    }
}

#[cfg(test)]
mod tests;
