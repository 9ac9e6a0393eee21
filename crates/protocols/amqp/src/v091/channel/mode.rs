//! Whether a channel confirms its messages, or collects them in a transaction.

use bytes::Bytes;
use listeners::Reservation;

use crate::session::receiver::Settlement;
use crate::v091::exception::{Code, Exception};

pub(super) enum Mode {
    Plain,
    /// The publisher's number before the first confirmed message, and that of the last one.
    Confirms {
        base: u64,
        confirmed: u64,
    },
    Transactions(Box<Transaction>),
}

/// What a commit does.
pub(super) struct Transaction {
    pub(super) messages: Vec<[Bytes; 3]>,
    pub settlements: Vec<Settlement>,
    pub(super) memory: Reservation,
}

impl Transaction {
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), Exception> {
        Code::PRECONDITION_FAILED.limit(
            self.memory.grow(bytes),
            "the transaction needs more memory than the node has for it",
        )
    }
}
