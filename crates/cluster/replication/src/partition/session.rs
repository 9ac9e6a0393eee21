//! The session in which one follower reads from all leaders on this node.
//!
//! The follower reports a partition once, and later only if its position changed. The partitions know where each
//! follower is ([`super::leading`]). The session has the list of those with news: an answer costs what has changed, and
//! not what exists.
//!
//! Records, and reasons why there are none, make an answer due. A new high watermark or log start does not:
//! it travels with the next answer.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::ReplicaPosition;
use env::clock::sleep;
use log::{Slice, Wait};
use metadata::{NodeId, TopicId};
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use uuid::Uuid;

use super::Partition;
use super::context::Context;
use super::leading::{ReadLimit, Reply};

/// The first wait before a partition is looked up again that this node does not have yet. It doubles.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// Looks up a partition of this node.
pub type Find<'a> = &'a (dyn Fn(TopicId, i32) -> Option<Arc<Partition>> + Sync);

/// What a follower gets of one partition.
#[derive(Debug)]
pub struct AnswerPart {
    /// The position that this answers.
    pub position: ReplicaPosition,
    /// The batches from the follower's position on, or why there are none.
    pub outcome: Result<AnswerRecords, AnswerFault>,
}

/// Batches for a follower.
#[derive(Debug)]
pub struct AnswerRecords {
    /// Whole batches; may be empty.
    pub slice: Slice,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The first offset of the leader's log. If it is after the follower's position, the follower
    /// continues there.
    pub log_start: Offset,
    /// Set if the follower's log ends with records that the leader does not have: the leader's newest
    /// epoch that is not above the follower's last one, and its end.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The leader sends the next batches without waiting for another position.
    pub continues: bool,
}

/// Why a follower gets no batches of a partition. Variants are encoded by their position, so new ones go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnswerFault {
    /// There is no such partition here, or not yet.
    UnknownPartition,
    /// This node does not lead the partition.
    NotLeader,
    /// The follower knows an older leader epoch.
    FencedEpoch,
    /// The follower knows a newer leader epoch.
    UnknownEpoch,
    /// The position is not in the leader's log.
    OutOfRange,
    /// The leader's log cannot be read.
    Storage,
}

/// The session of one follower.
#[derive(Debug)]
pub(crate) struct Session {
    node: NodeId,
    node_epoch: i64,
    lists: Mutex<Lists>,
    /// The list of due partitions has grown, or the session is over.
    news: Notify,
}

#[derive(Debug, Default)]
struct Lists {
    is_over: bool,
    /// Partitions with records or faults. May contain one twice.
    due: VecDeque<Arc<Partition>>,
    /// Partitions that wait for the throttle, first in, first out.
    throttled: VecDeque<Arc<Partition>>,
    /// Some of the offset updates must not wait for the next answer.
    is_urgent: bool,
    /// Partitions whose high watermark or log start changed.
    offset_updates: Vec<Weak<Partition>>,
    /// Positions in partitions that this node does not have yet. The follower may be the first to know a
    /// new topic.
    unknown: Vec<ReplicaPosition>,
    /// Positions in partitions that this node no longer has.
    refused: Vec<ReplicaPosition>,
}

impl Session {
    pub fn new(node: NodeId, node_epoch: i64) -> Arc<Session> {
        Arc::new(Session { node, node_epoch, lists: Mutex::default(), news: Notify::new() })
    }

    pub fn is_over(&self) -> bool {
        self.lists.lock().is_over
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn node_epoch(&self) -> i64 {
        self.node_epoch
    }

    /// Makes an answer for this partition due.
    pub fn add_due(&self, partition: &Arc<Partition>) {
        let mut lists = self.lists.lock();
        if !lists.is_over {
            lists.due.push_back(partition.clone());
            drop(lists);
            self.news.notify_one();
        }
    }

    /// Queues this partition's high watermark and log start for the next answer. Returns false if the session is over.
    pub fn add_offset_update(&self, partition: &Weak<Partition>) -> bool {
        let mut lists = self.lists.lock();
        if !lists.is_over {
            lists.offset_updates.push(partition.clone());
        }
        !lists.is_over
    }

    /// Queues an error for a position in a replica that is gone. The follower gets it with the next answer.
    pub fn refuse(&self, position: ReplicaPosition) {
        self.lists.lock().refused.push(position);
        self.news.notify_one();
    }

    /// Sends the offset updates at once, without waiting for records.
    pub fn hurry(&self) {
        if !std::mem::replace(&mut self.lists.lock().is_urgent, true) {
            self.news.notify_one();
        }
    }

    /// Makes the next throttled partition due, if the throttle allows it.
    fn release_throttled(&self, context: &Context) {
        let mut lists = self.lists.lock();
        if !lists.throttled.is_empty()
            && context.sending.wait(context.env.clock.monotonic()).is_zero()
            && let Some(next) = lists.throttled.pop_front()
        {
            lists.due.push_front(next);
        }
    }

    /// Applies a report of the follower: detaches it from the `forgotten` partitions, and records its new positions.
    pub fn update(
        self: &Arc<Self>,
        forgotten: &[(Uuid, i32)],
        positions: Vec<ReplicaPosition>,
        find: Find<'_>,
    ) {
        for &(topic, index) in forgotten {
            if let Some(partition) = find(TopicId(topic), index) {
                partition.detach(self, u64::MAX);
            }
        }

        if !positions.is_empty() && self.attach(positions, find) {
            // The answer that waits has to look up the unknown partitions again.
            self.news.notify_one();
        }
    }

    /// Tells the partitions where the follower is. Returns whether there are some that this node does not
    /// have yet.
    fn attach(self: &Arc<Self>, positions: Vec<ReplicaPosition>, find: Find<'_>) -> bool {
        let mut unknown = std::mem::take(&mut self.lists.lock().unknown);
        unknown.extend(positions);
        unknown.retain(|position| match find(TopicId(position.topic_id), position.partition) {
            Some(partition) => {
                partition.attach(self, *position);
                false
            }
            None => true,
        });
        if unknown.is_empty() {
            return false;
        }

        self.lists.lock().unknown.extend(unknown);
        true
    }

    fn has_unknown(&self) -> bool {
        !self.lists.lock().unknown.is_empty()
    }

    /// The errors for partitions that this node does not have. One that it may still get is refused only if the answer `is_late`.
    fn take_refused(&self, is_late: bool) -> Vec<AnswerPart> {
        let mut lists = self.lists.lock();
        let mut positions = std::mem::take(&mut lists.refused);
        if is_late {
            positions.append(&mut lists.unknown);
        }
        let refuse =
            |position| AnswerPart { position, outcome: Err(AnswerFault::UnknownPartition) };
        positions.into_iter().map(refuse).collect()
    }

    /// Ends the session, drops its lists, and wakes the answers that wait.
    pub fn end(&self) {
        let mut lists = self.lists.lock();
        let ended = Lists { is_over: true, ..Lists::default() };
        let before = std::mem::replace(&mut *lists, ended);
        drop(lists);
        drop(before);
        self.news.notify_waiters();
        self.news.notify_one();
    }

    /// Puts together the next answer, of about `bytes_max` bytes at most. Waits until there is something to send, or until the
    /// future `end` completes.  Returns `None` if the session is over.
    pub async fn answer(
        self: &Arc<Self>,
        context: &Context,
        bytes_max: usize,
        end: impl Future<Output = ()>,
        find: Find<'_>,
    ) -> Option<Vec<AnswerPart>> {
        let mut end = pin!(end);
        let mut is_late = false;
        let mut has_unknown = self.attach(Vec::new(), find);
        let mut look_again_after = LOOK_AGAIN_AFTER;

        loop {
            self.release_throttled(context);
            let mut parts = self.take_due(bytes_max).await;
            let Lists { is_over, is_urgent, .. } = *self.lists.lock();
            if is_over {
                return None;
            }
            parts.extend(self.take_refused(is_late));
            if is_late || is_urgent || !parts.is_empty() {
                parts.extend(self.take_offset_updates());
                return Some(parts);
            }

            let has_throttled = !self.lists.lock().throttled.is_empty();
            let throttle =
                async { sleep(context.sending.wait(context.env.clock.monotonic())).await };
            tokio::select! {
                () = self.news.notified() => has_unknown = self.has_unknown(),
                () = &mut end => is_late = true,
                () = throttle, if has_throttled => {}
                () = async { sleep(look_again_after).await }, if has_unknown => {
                    look_again_after *= 2;
                    has_unknown = self.attach(Vec::new(), find);
                }
            }
        }
    }

    /// The answer parts of the due partitions, up to `bytes_max`. Those that need the disk are read on a blocking thread.
    async fn take_due(self: &Arc<Self>, bytes_max: usize) -> Vec<AnswerPart> {
        let mut answer = Answer { parts: Vec::new(), bytes_left: bytes_max };
        let mut from_disk = Vec::new();
        while answer.bytes_left > 0 {
            let Some(partition) = self.lists.lock().due.pop_front() else { break };
            match answer.add(self, &partition, Wait::Never) {
                AddOutcome::Done => {}
                AddOutcome::NeedsDisk => from_disk.push(partition),
                AddOutcome::NoRoom => {
                    self.lists.lock().due.push_front(partition);
                    break;
                }
            }
        }

        if from_disk.is_empty() {
            return answer.parts;
        }

        let session = self.clone();
        let read = env::blocking(move || {
            // Partitions that need the disk get a byte limit of their own, or they would starve beside a busy partition.
            let mut warm = std::mem::take(&mut answer.parts);
            answer.bytes_left = bytes_max;
            for partition in from_disk {
                let is_full = answer.bytes_left == 0;
                if is_full || answer.add(&session, &partition, Wait::ForDisk) != AddOutcome::Done {
                    session.lists.lock().due.push_front(partition);
                }
            }
            warm.append(&mut answer.parts);
            warm
        });
        // The runtime is stopping.
        read.await.unwrap_or_default()
    }

    /// The answer parts that only carry a new high watermark or log start.
    fn take_offset_updates(self: &Arc<Self>) -> Vec<AnswerPart> {
        let offset_updates = {
            let mut lists = self.lists.lock();
            lists.is_urgent = false;
            std::mem::take(&mut lists.offset_updates)
        };
        offset_updates
            .iter()
            .filter_map(|partition| partition.upgrade()?.offset_update(self))
            .collect()
    }
}

/// An answer that is being put together.
struct Answer {
    parts: Vec<AnswerPart>,
    bytes_left: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddOutcome {
    Done,
    NoRoom,
    NeedsDisk,
}

impl Answer {
    /// Adds what the follower gets of one partition, if it fits.
    fn add(
        &mut self,
        session: &Arc<Session>,
        partition: &Arc<Partition>,
        wait: Wait,
    ) -> AddOutcome {
        let limit = ReadLimit { bytes_max: self.bytes_left, at_least_one: self.parts.is_empty() };
        match partition.reply(session, limit, wait) {
            Reply::Part(part) => {
                let len = part.outcome.as_ref().map_or(0, |records| records.slice.len());
                self.bytes_left = self.bytes_left.saturating_sub(len);
                self.parts.push(part);
                AddOutcome::Done
            }
            Reply::Nothing => AddOutcome::Done,
            Reply::Throttled => {
                let mut lists = session.lists.lock();
                if !lists.is_over {
                    lists.throttled.push_back(partition.clone());
                }
                drop(lists);
                session.news.notify_one();
                AddOutcome::Done
            }
            Reply::NoRoom => AddOutcome::NoRoom,
            Reply::NeedsDisk => AddOutcome::NeedsDisk,
        }
    }
}
