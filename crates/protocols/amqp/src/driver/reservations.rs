//! The capacity that publishers have reserved in queues with a limit, and the seals of queues that
//! are being deleted.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::TopicId;
use broker::topology::QueueArguments;
use gateway::link::Validity;
use parking_lot::Mutex;
use records::LeaderEpoch;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::slots::DispatcherKey;

/// A number of messages, and the bytes of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueSize {
    pub(super) messages: i64,
    pub(super) bytes: i64,
}

impl QueueSize {
    pub(super) fn plus(self, other: QueueSize) -> QueueSize {
        QueueSize {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
        }
    }

    pub(super) fn is_within_limits(self, queue_arguments: &QueueArguments) -> bool {
        queue_arguments
            .length_max
            .is_none_or(|max| self.messages <= max)
            && queue_arguments
                .bytes_max
                .is_none_or(|max| self.bytes <= max)
    }

    /// Adds messages with these body sizes to a queue of this size, in order, as far as its limits
    /// allow. Returns for each message whether it fits, and the total size of those that do.
    pub(super) fn fit_messages(
        self,
        queue_arguments: &QueueArguments,
        sizes: &[i64],
    ) -> (Vec<bool>, QueueSize) {
        let mut admitted = QueueSize::default();
        let mut fit_flags = Vec::with_capacity(sizes.len());
        for &bytes in sizes {
            let with_next = admitted.plus(QueueSize { messages: 1, bytes });
            let fits = self.plus(with_next).is_within_limits(queue_arguments);
            if fits {
                admitted = with_next;
            }
            fit_flags.push(fits);
        }
        (fit_flags, admitted)
    }
}

/// Capacity that the leader of a queue's partition 0 has granted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) size: QueueSize,
    pub(super) leader_epoch: LeaderEpoch,
}

/// The reservations in one queue, by their tokens. Each ends with the validity of its request.
#[derive(Default)]
pub(super) struct QueueReservations {
    /// Held from the count of the queue until the reservation is entered.
    pub(super) count_lock: tokio::sync::Mutex<()>,
    pub(super) by_token: watch::Sender<BTreeMap<u64, (Grant, Validity)>>,
}

/// What this node knows of reservations. Each lock is held for a look-up.
#[derive(Default)]
pub(crate) struct ReservationTable {
    /// Those that it has granted as a leader.
    pub(super) granted: Mutex<HashMap<TopicId, Arc<QueueReservations>>>,
    /// Those that its own publishers hold, by queue and token.
    pub(super) held: Mutex<BTreeMap<(TopicId, u64), Grant>>,
    /// For each queue, the leader epoch in which it has found that no earlier grant is left.
    pub(super) settled_epochs: Mutex<HashMap<TopicId, LeaderEpoch>>,
}

/// Identifies a seal: its partition, and a random number of the caller.
pub(super) type SealId = (DispatcherKey, u64);

/// The seals of this node. Dropping a sender ends its seal.
#[derive(Default)]
pub(crate) struct Seals(pub(super) Mutex<HashMap<SealId, oneshot::Sender<()>>>);
