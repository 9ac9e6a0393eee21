//! Keeps the memory of what one connection receives within the budget, and decides when a loan ends.
//!
//! A connection reads first and asks afterwards, so it may hold one read beyond its grant. Its loan
//! therefore ends once a message is complete, and the rest fits into one read beside what it holds
//! of the open part. The next message waits for its turn like any other. A connection whose messages
//! overlap keeps the loan, until the open part has room for them.

use std::sync::Arc;
use std::task::{Context, Poll};

use env::net::Socket;

use super::grant::Grant;
use super::peer::{Awaited, Stalled};
use super::pool::{Budget, signed};
use super::users::Payer;

/// The most bytes of one read.
pub const READ_BYTES: usize = 64 << 10;
/// Input up to this size does not count against the budget.
pub const UNCOUNTED_BYTES: usize = 4 << 10;

/// The memory of what a connection has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// Complete requests. They free their memory without further input.
    pub requests: usize,
    /// The frames of incomplete messages, and of open transactions.
    pub partial: usize,
    /// Bytes that are no whole frame yet.
    pub buffered: usize,
    /// At most how many more bytes the messages need that have begun.
    pub missing: usize,
}

impl Demand {
    /// The bytes that only further input can free.
    #[must_use]
    pub fn unfinished(&self) -> usize {
        self.partial + self.buffered
    }

    fn held(&self) -> usize {
        self.requests + self.unfinished()
    }
}

/// One connection's account with the budget. It allocates nothing while the connection holds little.
#[derive(Debug, Default)]
pub struct Intake {
    account: Option<Box<Account>>,
    payer: Payer,
}

#[derive(Debug)]
struct Account {
    grant: Grant,
    /// [`Demand::partial`] at the last review of the loan.
    partial: usize,
    /// A frame was taken since then.
    has_new_frame: bool,
}

impl Intake {
    /// An empty account that counts against the limit of `payer`.
    #[must_use]
    pub fn new(payer: Payer) -> Intake {
        Intake { account: None, payer }
    }

    /// Notes bytes that the connection has read.
    pub fn note_received(&mut self, bytes: usize) {
        if let Some(account) = &mut self.account {
            account.grant.note_received(bytes);
        }
    }

    /// Notes that the protocol has taken a whole frame.
    pub fn note_frame(&mut self) {
        if let Some(account) = &mut self.account {
            account.has_new_frame = true;
        }
    }

    /// Waits until the budget covers `demand`. The connection may then read once.
    pub fn poll_room(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        demand: Demand,
    ) -> Poll<()> {
        let held = demand.held();
        if held <= UNCOUNTED_BYTES {
            self.account = None;
            return Poll::Ready(());
        }

        let account = self.account.get_or_insert_with(|| {
            let grant = budget.grant_for(self.payer.clone());
            Box::new(Account { grant, partial: demand.partial, has_new_frame: false })
        });
        account.review_loan(demand);
        account.grant.poll_hold(context, held, held + demand.missing)
    }

    /// Returns the memory that `demand` no longer needs.
    pub fn settle(&mut self, demand: Demand) {
        let Some(account) = &mut self.account else { return };
        if demand.held() <= UNCOUNTED_BYTES {
            self.account = None;
            return;
        }

        account.review_loan(demand);
        if !account.grant.is_finishing() {
            account.grant.shrink(demand.held());
        }
    }

    /// See [`Grant::leave_line`].
    pub fn leave_line(&mut self) {
        if let Some(account) = &mut self.account {
            account.grant.leave_line();
        }
    }

    /// See [`Grant::poll_peer`].
    pub fn poll_peer(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        awaited: Awaited,
        socket: impl Fn() -> Option<Arc<Socket>>,
    ) -> Result<(), Stalled> {
        let Some(account) = &mut self.account else { return Ok(()) };
        account.grant.poll_peer(context, protocol, awaited, socket)
    }

    /// Whether the connection waits in the budget's line.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.grant.is_waiting())
    }

    /// Whether the connection holds bytes of the reserve.
    #[must_use]
    pub fn borrows(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.grant.borrows())
    }
}

impl Account {
    fn review_loan(&mut self, demand: Demand) {
        let partial_before = std::mem::replace(&mut self.partial, demand.partial);
        let has_new_frame = std::mem::take(&mut self.has_new_frame);
        if !self.grant.borrows() {
            return;
        }

        let has_joined_message = demand.partial < partial_before;
        let has_finished = has_joined_message
            || (has_new_frame && demand.partial == partial_before)
            || demand.unfinished() == 0;
        let uncovered = signed(demand.unfinished()) - self.grant.unborrowed();

        if uncovered > signed(READ_BYTES + UNCOUNTED_BYTES) {
            self.grant.keep_loan();
            if has_joined_message {
                // Messages that always overlap would never return the loan otherwise.
                self.grant.shrink(demand.held());
                self.grant.refinance();
            }
        } else if has_finished || !self.grant.is_finishing() {
            self.grant.end_loan(demand.requests);
        }
    }
}

#[cfg(test)]
mod tests;
