//! The capacity that publishers have reserved in queues with a limit, and the seals of queues that
//! are being deleted.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::TopicId;
use broker::topology::QueueArguments;
use gateway::link::Validity;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::slots::DispatcherKey;

/// A number of messages, and the bytes of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

/// The reservations in one queue, by their tokens. Each ends with the validity of its request.
#[derive(Default)]
pub(super) struct QueueReservations {
    /// Held from the count of the queue until the reservation is entered.
    pub(super) count_lock: tokio::sync::Mutex<()>,
    pub(super) by_token: watch::Sender<BTreeMap<u64, (QueueSize, Validity)>>,
}

/// The reservations of all queues that have any at this node.
#[derive(Default)]
pub(crate) struct ReservationTable(pub(super) Mutex<HashMap<TopicId, Arc<QueueReservations>>>);

/// Identifies a seal: its partition, and a random number of the caller.
pub(super) type SealId = (DispatcherKey, u64);

/// The seals of this node. Dropping a sender ends its seal.
#[derive(Default)]
pub(crate) struct Seals(pub(super) Mutex<HashMap<SealId, oneshot::Sender<()>>>);
