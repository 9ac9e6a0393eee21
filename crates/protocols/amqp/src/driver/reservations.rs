//! The room that publishers have reserved in queues with a limit, and the seals of queues that are being deleted.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::TopicId;
use broker::topology::QueueArguments;
use gateway::link::Validity;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::slots::Key;

/// A number of messages, and the bytes of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) messages: i64,
    pub(super) bytes: i64,
}

impl Load {
    pub(super) fn plus(self, other: Load) -> Load {
        Load { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }

    pub(super) fn fits(self, rules: &QueueArguments) -> bool {
        rules.length_max.is_none_or(|max| self.messages <= max)
            && rules.bytes_max.is_none_or(|max| self.bytes <= max)
    }

    /// Says for each size whether its message fits on top of this load and the earlier ones. Also
    /// returns the load of those that fit.
    pub(super) fn admit(self, rules: &QueueArguments, sizes: &[i64]) -> (Vec<bool>, Load) {
        let mut admitted = Load::default();
        let mut verdicts = Vec::with_capacity(sizes.len());
        for &bytes in sizes {
            let with_next = admitted.plus(Load { messages: 1, bytes });
            let fits = self.plus(with_next).fits(rules);
            if fits {
                admitted = with_next;
            }
            verdicts.push(fits);
        }
        (verdicts, admitted)
    }
}

/// The reservations in one queue, by their tokens. Each ends with the validity of its request.
#[derive(Default)]
pub(super) struct Ledger {
    /// Held from the count of the queue until the reservation is entered.
    pub(super) counting: tokio::sync::Mutex<()>,
    pub(super) reserved: watch::Sender<BTreeMap<u64, (Load, Validity)>>,
}

/// The ledgers of the queues that have reservations at this node.
#[derive(Default)]
pub(crate) struct Ledgers(pub(super) Mutex<HashMap<TopicId, Arc<Ledger>>>);

/// Identifies a seal: its partition, and a random number of the caller.
pub(super) type SealId = (Key, u64);

/// The seals of this node. Dropping a sender ends its seal.
#[derive(Default)]
pub(crate) struct Seals(pub(super) Mutex<HashMap<SealId, oneshot::Sender<()>>>);
