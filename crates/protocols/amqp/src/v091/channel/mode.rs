//! Whether a channel confirms its messages, or collects them in a transaction.

use std::collections::BTreeSet;

use bytes::Bytes;
use listeners::TransactionMemory;

use crate::session::receiver::Settlement;
use crate::v091::exception::{Exception, ReplyCode};

pub(super) enum ChannelMode {
    Plain,
    /// Publisher confirms are on. `base_sequence` is the publisher's sequence number of the last
    /// message before that, and `confirmed_sequence` that of the last confirmed one.
    Confirms {
        base_sequence: u64,
        confirmed_sequence: u64,
    },
    Transactions(Box<Transaction>),
}

/// The messages and settlements that the next commit applies.
pub(super) struct Transaction {
    pub(super) messages: Vec<[Bytes; 3]>,
    pub settlements: Vec<Settlement>,
    pub(super) memory: TransactionMemory,
    /// The settlements cover all tags up to this one, and those in the set.
    settled_through: u64,
    settled_tags: BTreeSet<u64>,
}

impl Transaction {
    pub(super) fn new(memory: TransactionMemory) -> Transaction {
        Transaction {
            messages: Vec::new(),
            settlements: Vec::new(),
            memory,
            settled_through: 0,
            settled_tags: BTreeSet::new(),
        }
    }

    pub(super) fn has_settled(&self, tag: u64) -> bool {
        tag <= self.settled_through || self.settled_tags.contains(&tag)
    }

    /// Adds a settlement of one delivery tag, or of all tags from 0 on, to the transaction.
    pub(super) fn add_settlement(&mut self, settlement: Settlement) -> Result<(), Exception> {
        // A settlement has no payload, but the reservation counts an overhead for each entry.
        self.reserve_memory(0)?;
        match *settlement.tags.start() {
            0 => self.settled_through = self.settled_through.max(*settlement.tags.end()),
            tag => _ = self.settled_tags.insert(tag),
        }
        self.settlements.push(settlement);
        Ok(())
    }

    pub(super) fn reserve_memory(&mut self, bytes: usize) -> Result<(), Exception> {
        ReplyCode::PRECONDITION_FAILED.ensure_within_limit(
            self.memory.grow(bytes),
            "the transaction needs more memory than the node has for it",
        )
    }
}
