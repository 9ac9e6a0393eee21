//! The dispatchers of a node, and the summaries of those that are idle.

use std::collections::HashMap;

use broker::TopicId;
use broker::topology::Queue;
use parking_lot::{Mutex, MutexGuard};
use records::{LeaderEpoch, Offset};
use tokio::sync::{mpsc, oneshot};

use super::rpc::{QueueReply, QueueRequest};

/// A request with the channel for its answer. `None` asks the dispatcher to look at the metadata again.
pub(crate) type Request = Option<(QueueRequest, Reply)>;
/// The caller of a request.
pub(crate) struct Reply {
    pub sender: oneshot::Sender<QueueReply>,
    /// The dispatcher checks this in the step in which it drops messages.
    pub validity: gateway::link::Validity,
}

impl Reply {
    /// Answers the caller. Returns the answer if the caller has left.
    pub(crate) fn send(self, answer: QueueReply) -> Result<(), QueueReply> {
        self.sender.send(answer)
    }

    /// Whether the caller has left.
    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

/// Identifies a dispatcher: the topic id, the queue id and the partition.
pub(crate) type Key = (TopicId, u64, i32);

#[derive(Default)]
pub(crate) struct Dispatchers(Mutex<HashMap<Key, Slot>>);

pub(crate) enum Slot {
    Running(mpsc::UnboundedSender<Request>),
    Idle(IdleSummary),
}

/// What a dispatcher knew when it ended.
#[derive(Clone)]
pub(crate) struct IdleSummary {
    pub epoch: LeaderEpoch,
    /// The high watermark.
    pub end: Offset,
    pub ready: i64,
    /// The first offset that is not done.
    pub start: Offset,
    /// When the first message expires.
    pub expires_ms: Option<i64>,
    /// The tally saves the next dispatcher from reading the backlog again.
    pub tally: Option<Box<BacklogCounts>>,
}

/// The counts of a backlog. They stay valid as long as the progress of each priority ends at `ends`.
#[derive(Clone)]
pub(crate) struct BacklogCounts {
    /// The end of each priority's progress.
    pub ends: Vec<Offset>,
    /// The records and the bytes of each priority from there on.
    pub sums: Vec<(i64, i64)>,
    /// The records are counted up to this offset.
    pub end: Offset,
}

impl Dispatchers {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<Key, Slot>> {
        self.0.lock()
    }

    pub(crate) fn remove(&self, key: Key) {
        self.0.lock().remove(&key);
    }

    /// Replaces a running dispatcher with its summary, unless a request has arrived. Returns whether it did. `has_no_request` is called
    /// under the lock, so that no request is lost.
    pub(crate) fn mark_idle(
        &self,
        key: Key,
        summary: IdleSummary,
        has_no_request: impl FnOnce() -> bool,
    ) -> bool {
        let mut slots = self.0.lock();
        has_no_request() && slots.insert(key, Slot::Idle(summary)).is_some()
    }
}

/// Whether the queue needs a running dispatcher even without requests: for expiry, limits, dead letters or auto-delete.
pub(crate) fn needs_running_dispatcher(queue: &Queue) -> bool {
    let rules = &queue.rules;
    rules.message_ttl_ms.or(rules.expires_ms).is_some()
        || rules.is_limited()
        || rules.dead_letter_exchange.is_some()
        || queue.was_consumed
}
