//! The dispatchers of a node, and the summaries of those that are idle.

use std::collections::HashMap;

use broker::TopicId;
use broker::topology::Queue;
use parking_lot::{Mutex, MutexGuard};
use records::{LeaderEpoch, Offset};
use tokio::sync::{mpsc, oneshot};

use super::rpc::{QueueRequest, QueueResponse};

/// A request with the channel for its response. `None` asks the dispatcher to look at the metadata
/// again.
pub(crate) type DispatcherMessage = Option<(QueueRequest, Responder)>;
/// The caller of a request.
pub(crate) struct Responder {
    pub sender: oneshot::Sender<QueueResponse>,
    /// The dispatcher checks this in the step in which it drops messages.
    pub validity: gateway::link::Validity,
}

impl Responder {
    /// Sends the response. Returns it as the error if the caller has left.
    pub(crate) fn send(self, response: QueueResponse) -> Result<(), QueueResponse> {
        self.sender.send(response)
    }

    /// Whether the caller has left.
    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

/// Identifies a dispatcher: the topic id, the queue id and the partition.
pub(crate) type DispatcherKey = (TopicId, u64, i32);

#[derive(Default)]
pub(crate) struct Dispatchers(Mutex<HashMap<DispatcherKey, DispatcherSlot>>);

pub(crate) enum DispatcherSlot {
    Running(mpsc::UnboundedSender<DispatcherMessage>),
    Idle(IdleSummary),
}

/// What a dispatcher knew when it ended.
#[derive(Clone)]
pub(crate) struct IdleSummary {
    pub leader_epoch: LeaderEpoch,
    /// The high watermark.
    pub high_watermark: Offset,
    pub ready_count: i64,
    /// The first offset that is not done.
    pub first_unfinished_offset: Offset,
    /// When the first message expires.
    pub expires_ms: Option<i64>,
    /// These save the next dispatcher from reading the backlog again.
    pub backlog_counts: Option<Box<BacklogCounts>>,
}

/// The counts of a backlog. They stay valid as long as the progress of each priority ends at
/// `progress_ends`.
#[derive(Clone)]
pub(crate) struct BacklogCounts {
    /// The end of each priority's progress.
    pub progress_ends: Vec<Offset>,
    /// The records and the bytes of each priority from there on.
    pub count_and_bytes_by_level: Vec<(i64, i64)>,
    /// The records are counted up to this offset.
    pub counted_end: Offset,
}

impl Dispatchers {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<DispatcherKey, DispatcherSlot>> {
        self.0.lock()
    }

    pub(crate) fn remove(&self, key: DispatcherKey) {
        self.0.lock().remove(&key);
    }

    /// Replaces a running dispatcher with its summary, unless a request has arrived for it. Returns
    /// whether it did, and the dispatcher may end. `has_no_request` is called under the lock, so
    /// that no request is lost.
    pub(crate) fn mark_idle(
        &self,
        key: DispatcherKey,
        summary: IdleSummary,
        has_no_request: impl FnOnce() -> bool,
    ) -> bool {
        let mut slots = self.0.lock();
        has_no_request() && slots.insert(key, DispatcherSlot::Idle(summary)).is_some()
    }
}

/// Whether the queue needs a running dispatcher even without requests: for expiry, limits, dead
/// letters or auto-delete.
pub(crate) fn needs_running_dispatcher(queue: &Queue) -> bool {
    let queue_arguments = &queue.arguments;
    queue_arguments
        .message_ttl_ms
        .or(queue_arguments.expires_ms)
        .is_some()
        || queue_arguments.is_limited()
        || queue_arguments.dead_letter_exchange.is_some()
        || queue.was_consumed
}
