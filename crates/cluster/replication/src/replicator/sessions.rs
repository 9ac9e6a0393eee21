//! Sessions in which followers read from leaders on this node.
//!
//! A follower has one session with this node, for all partitions. It names a partition once, and later only
//! if its position changed. The partitions know where each follower is (`partition/leading.rs`). The
//! session has the list of those with news: a fetch costs what has changed, and not what exists.
//!
//! Records, and reasons why there are none, end a fetch's wait. A new high watermark or log start does not:
//! it travels with the next answer.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::{ReplicaFetch, ReplicaPlace};
use log::{Slice, Wait};
use metadata::{NodeId, TopicId};
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use tokio::sync::Notify;

use super::Replicator;
use crate::partition::{Partition, Reply, Share};

/// The first wait before a partition is looked up again that this node does not have yet. It doubles.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// What a follower gets.
#[derive(Debug)]
pub struct FollowerAnswer {
    /// The session, for the next fetch.
    pub session_id: i32,
    /// The partitions with news.
    pub parts: Vec<AnswerPart>,
}

/// What a follower gets of one partition.
#[derive(Debug)]
pub struct AnswerPart {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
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
}

/// Why a follower gets no batches of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// Why a fetch was refused as a whole. The follower starts a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerRefusal {
    /// There is no such session.
    SessionNotFound,
    /// A fetch of this session was lost.
    InvalidSessionEpoch,
}

/// The sessions by follower.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<HashMap<NodeId, Arc<Session>>>);

/// The session of one follower.
#[derive(Debug)]
pub(crate) struct Session {
    id: i32,
    node: NodeId,
    node_epoch: i64,
    lists: Mutex<Lists>,
    /// The list of due partitions has grown, or the session is over.
    news: Notify,
}

#[derive(Debug, Default)]
struct Lists {
    /// The number of the last fetch.
    epoch: i32,
    is_over: bool,
    /// Partitions with records or faults. May contain one twice.
    due: VecDeque<Arc<Partition>>,
    /// Partitions that wait for the throttle, in turn.
    throttled: VecDeque<Arc<Partition>>,
    /// Some of the small news must not wait.
    is_urgent: bool,
    /// Partitions whose high watermark or log start changed.
    quiet: Vec<Weak<Partition>>,
    /// Positions in partitions that this node does not have yet. The follower may be the first to know a
    /// new topic.
    unknown: Vec<ReplicaPlace>,
}

impl Session {
    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn node_epoch(&self) -> i64 {
        self.node_epoch
    }

    /// The follower gets news of this partition as soon as possible.
    pub fn add_due(&self, partition: &Arc<Partition>) {
        let mut lists = self.lists.lock();
        if !lists.is_over {
            lists.due.push_back(partition.clone());
            drop(lists);
            self.news.notify_one();
        }
    }

    /// The follower gets news of this partition with the next answer. Returns whether there will be one.
    pub fn add_quiet(&self, partition: &Weak<Partition>) -> bool {
        let mut lists = self.lists.lock();
        if !lists.is_over {
            lists.quiet.push(partition.clone());
        }
        !lists.is_over
    }

    /// The follower gets the small news at once.
    pub fn hurry(&self) {
        if !std::mem::replace(&mut self.lists.lock().is_urgent, true) {
            self.news.notify_one();
        }
    }

    /// Makes the next throttled partition due, if the throttle allows it.
    fn release(&self, replicator: &Replicator) {
        let mut lists = self.lists.lock();
        if !lists.throttled.is_empty()
            && replicator.sending.wait(replicator.env.clock.monotonic()).is_zero()
            && let Some(next) = lists.throttled.pop_front()
        {
            lists.due.push_front(next);
        }
    }

    /// Tells the partitions where the follower is. Returns whether there are some that this node does not
    /// have yet.
    fn attach(
        self: &Arc<Self>,
        places: Vec<ReplicaPlace>,
        find: &impl Fn(TopicId, i32) -> Option<Arc<Partition>>,
    ) -> bool {
        let mut unknown = std::mem::take(&mut self.lists.lock().unknown);
        unknown.extend(places);
        unknown.retain(|place| match find(TopicId(place.topic_id), place.partition) {
            Some(partition) => {
                partition.attach(self, *place);
                false
            }
            None => true,
        });
        if unknown.is_empty() {
            return false;
        }
        self.lists.lock().unknown.extend(unknown);
        // Another fetch of this session may be the one that waits.
        self.news.notify_one();
        true
    }

    fn has_unknown(&self) -> bool {
        !self.lists.lock().unknown.is_empty()
    }

    fn take_unknown(&self) -> Vec<AnswerPart> {
        let unknown = std::mem::take(&mut self.lists.lock().unknown);
        let part = |place: ReplicaPlace| AnswerPart {
            topic: TopicId(place.topic_id),
            partition: place.partition,
            outcome: Err(AnswerFault::UnknownPartition),
        };
        unknown.into_iter().map(part).collect()
    }

    fn end(&self) {
        let mut lists = self.lists.lock();
        let ended = Lists { is_over: true, ..Lists::default() };
        let before = std::mem::replace(&mut *lists, ended);
        drop(lists);
        drop(before);
        self.news.notify_waiters();
        self.news.notify_one();
    }

    /// The news of due partitions, up to `bytes_max`.
    async fn take_due(self: &Arc<Self>, bytes_max: usize) -> Vec<AnswerPart> {
        let mut answer = Answer { parts: Vec::new(), bytes_left: bytes_max };
        let mut from_disk = Vec::new();
        while answer.bytes_left > 0 {
            let Some(partition) = self.lists.lock().due.pop_front() else { break };
            match answer.add(self, &partition, Wait::Never) {
                Added::Done => {}
                Added::NeedsDisk => from_disk.push(partition),
                Added::NoRoom => {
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
            for partition in from_disk {
                let is_full = answer.bytes_left == 0;
                if is_full || answer.add(&session, &partition, Wait::ForDisk) != Added::Done {
                    session.lists.lock().due.push_front(partition);
                }
            }
            answer.parts
        });
        // The runtime is stopping.
        read.await.unwrap_or_default()
    }

    /// New high watermarks and log starts.
    fn take_quiet(self: &Arc<Self>) -> Vec<AnswerPart> {
        let quiet = {
            let mut lists = self.lists.lock();
            lists.is_urgent = false;
            std::mem::take(&mut lists.quiet)
        };
        let part = |partition: Weak<Partition>| {
            let partition = partition.upgrade()?;
            let records = partition.quiet_reply(self)?;
            Some(part_of(&partition, Ok(records)))
        };
        quiet.into_iter().filter_map(part).collect()
    }
}

/// An answer that is being put together.
struct Answer {
    parts: Vec<AnswerPart>,
    bytes_left: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Added {
    Done,
    NoRoom,
    NeedsDisk,
}

impl Answer {
    fn add(&mut self, session: &Arc<Session>, partition: &Arc<Partition>, wait: Wait) -> Added {
        let share = Share { bytes_max: self.bytes_left, at_least_one: self.parts.is_empty() };
        match partition.reply(session, share, wait) {
            Reply::Part(outcome) => {
                let len = outcome.as_ref().map_or(0, |records| records.slice.len());
                self.bytes_left = self.bytes_left.saturating_sub(len);
                self.parts.push(part_of(partition, outcome));
                Added::Done
            }
            Reply::Nothing => Added::Done,
            Reply::Throttled => {
                let mut lists = session.lists.lock();
                if !lists.is_over {
                    lists.throttled.push_back(partition.clone());
                }
                drop(lists);
                session.news.notify_one();
                Added::Done
            }
            Reply::NoRoom => Added::NoRoom,
            Reply::NeedsDisk => Added::NeedsDisk,
        }
    }
}

fn part_of(partition: &Partition, outcome: Result<AnswerRecords, AnswerFault>) -> AnswerPart {
    AnswerPart { topic: partition.id().topic_id, partition: partition.id().index, outcome }
}

impl Sessions {
    /// The session of a fetch. The first fetch of a session replaces the follower's session before.
    fn resume(
        &self,
        fetch: &ReplicaFetch,
        random: &dyn env::Random,
    ) -> Result<Arc<Session>, FollowerRefusal> {
        let node = NodeId(fetch.node);
        let mut sessions = self.0.lock();
        let known = sessions.get(&node);
        if fetch.session_epoch == 0 {
            if known.is_some_and(|known| known.node_epoch > fetch.node_epoch) {
                // A process that has ended sent this.
                return Err(FollowerRefusal::SessionNotFound);
            }
            let session = Arc::new(Session {
                // Positive: 0 stands for no session. Random, so that it cannot be mistaken for one of an
                // earlier process.
                id: i32::try_from(random.next_u64() >> 33).unwrap_or(0).max(1),
                node,
                node_epoch: fetch.node_epoch,
                lists: Mutex::default(),
                news: Notify::new(),
            });
            let before = sessions.insert(node, session.clone());
            drop(sessions);
            if let Some(before) = before {
                before.end();
            }
            return Ok(session);
        }
        let session = known
            .filter(|known| known.id == fetch.session_id && known.node_epoch == fetch.node_epoch)
            .ok_or(FollowerRefusal::SessionNotFound)?
            .clone();
        drop(sessions);
        let mut lists = session.lists.lock();
        // While one fetch waits, the follower names new positions in another one with the same number. The
        // two can overtake each other.
        if fetch.session_epoch != lists.epoch && fetch.session_epoch != lists.epoch + 1 {
            return Err(FollowerRefusal::InvalidSessionEpoch);
        }
        lists.epoch = fetch.session_epoch;
        drop(lists);
        Ok(session)
    }

    /// Ends the sessions of processes that were replaced, or whose node left the cluster.
    pub fn end_older(&self, epoch_of: impl Fn(NodeId) -> Option<i64>) {
        let mut ended = Vec::new();
        self.0.lock().retain(|node, session| {
            let stays = epoch_of(*node).is_some_and(|epoch| session.node_epoch >= epoch);
            if !stays {
                ended.push(session.clone());
            }
            stays
        });
        ended.iter().for_each(|session| session.end());
    }

    pub fn end_all(&self) {
        let sessions = std::mem::take(&mut *self.0.lock());
        sessions.values().for_each(|session| session.end());
    }
}

impl Replicator {
    /// Serves a fetch of a follower. Waits up to `fetch.wait` for records. `find` returns the partitions of
    /// this node.
    pub async fn serve(
        self: &Arc<Self>,
        fetch: ReplicaFetch,
        find: impl Fn(TopicId, i32) -> Option<Arc<Partition>> + Send + Sync,
    ) -> Result<FollowerAnswer, FollowerRefusal> {
        if self.is_replaced(NodeId(fetch.node), fetch.node_epoch) {
            return Err(FollowerRefusal::SessionNotFound);
        }
        let session = self.sessions.resume(&fetch, &*self.env.random)?;
        for (topic, partition) in &fetch.forgotten {
            if let Some(partition) = find(TopicId(*topic), *partition) {
                partition.detach(&session);
            }
        }
        let mut has_unknown = session.attach(fetch.places, &find);
        let mut look_again_after = LOOK_AGAIN_AFTER;

        let bytes_max = usize::try_from(fetch.bytes_max).unwrap_or(0).max(1);
        let mut is_late = fetch.wait.is_zero();
        let mut end = pin!(env::clock::sleep(fetch.wait));
        loop {
            session.release(self);
            let mut parts = session.take_due(bytes_max).await;
            let (is_over, is_urgent, has_throttled) = {
                let lists = session.lists.lock();
                (lists.is_over, lists.is_urgent, !lists.throttled.is_empty())
            };
            if is_over {
                return Err(FollowerRefusal::SessionNotFound);
            }
            if is_late || is_urgent || !parts.is_empty() {
                parts.extend(session.take_quiet());
                if is_late && !fetch.wait.is_zero() {
                    parts.extend(session.take_unknown());
                }
                return Ok(FollowerAnswer { session_id: session.id, parts });
            }
            tokio::select! {
                () = session.news.notified() => has_unknown = session.has_unknown(),
                () = &mut end => is_late = true,
                () = async { env::clock::sleep(self.sending.wait(self.env.clock.monotonic())).await }, if has_throttled => {}
                () = env::clock::sleep(look_again_after), if has_unknown => {
                    look_again_after *= 2;
                    has_unknown = session.attach(Vec::new(), &find);
                }
            }
        }
    }
}
