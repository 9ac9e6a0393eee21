//! Follows each partition once for all subscriptions of this node, and fills their inboxes.
//!
//! A feed holds the lock for reading while it passes a chunk on and moves its position. So whoever holds the lock for
//! writing knows exactly from which offset a new subscription gets messages.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use env::clock::sleep;
use gateway::following::{EpochBoundary, FollowOutcome};
use gateway::limits::RETRY_PAUSE;
use gateway::{PartitionId, Position, Response, Result};
use names::Trie;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::client::ShardClient;
use super::inbox::{Chunk, Inbox, Portion};
use super::mapping::{self, MappedPartition};
use super::sharing::Shares;
use crate::limits::PATROL_PERIOD;
use crate::machine::{Marks, mark_of};
use crate::metrics::Dropped;

/// How long one read of a feed waits.
const READ_WAIT: Duration = Duration::from_secs(10);
/// Topic mappings reach the nodes at different times, and their clocks differ. So a feed begins this much before its mapping appears,
/// and ends this much after it is removed.
pub(crate) const SLACK_MS: i64 = 3_000;
/// The position of a feed that has not found its start yet.
const UNKNOWN: i64 = -1;

/// Reads each mapped partition once, with one feed each, and passes its messages to the inboxes of this node's subscriptions.
pub(crate) struct Fanout {
    pub remote: Arc<ShardClient>,
    pub shares: Arc<Shares>,
    /// When the node started.
    pub began: Duration,
    state: RwLock<State>,
    slots: AtomicU64,
    used: Notify,
}

#[derive(Default)]
struct State {
    /// The inboxes of each filter, by the slots of their subscriptions.
    filters: Trie<BTreeMap<u64, Arc<Inbox>>>,
    feeds: HashMap<PartitionId, RunningFeed>,
    /// When the feeds were last compared with the topic mappings.
    checked_ms: i64,
    /// The mapped topics at `checked_ms`. `partitions` has their partitions.
    topics: HashSet<Arc<str>>,
    partitions: HashSet<PartitionId>,
}

/// A feed with its task, which is aborted on drop. `wanted_ms` is when a subscription last needed the feed.
struct RunningFeed {
    feed: Arc<Feed>,
    task: Option<AbortHandle>,
    wanted_ms: i64,
}

struct Feed {
    /// The partition with its mapping, whose prefix can change.
    mapped: Mutex<MappedPartition>,
    /// All records below this offset have been passed to the inboxes.
    position: AtomicI64,
    /// The leader epoch of that position, and of the offsets of its sessions.
    epoch: AtomicI32,
}

impl Drop for RunningFeed {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl State {
    fn position(&self, partition: PartitionId) -> Option<i64> {
        Some(self.feeds.get(&partition)?.feed.position.load(Ordering::Acquire))
            .filter(|it| *it != UNKNOWN)
    }
}

impl Fanout {
    pub(crate) fn new(remote: Arc<ShardClient>) -> Fanout {
        let shares = Arc::new(Shares::new(remote.clone()));
        Fanout {
            began: remote.router.now(),
            remote,
            shares,
            state: RwLock::default(),
            slots: 0.into(),
            used: Notify::new(),
        }
    }

    /// Starts and stops feeds periodically, as mappings, topics and subscriptions change. It sleeps while nobody subscribes.
    pub(crate) async fn keep(self: Arc<Fanout>) {
        loop {
            let is_idle = {
                let mut state = self.state.write();
                self.refresh(&mut state);
                state.filters.is_empty() && state.feeds.is_empty()
            };
            if is_idle {
                self.used.notified().await;
            }
            sleep(PATROL_PERIOD).await;
        }
    }

    /// Allocates a slot: the number that identifies a subscription on this node. Later slots are larger.
    pub(crate) fn next_slot(&self) -> u64 {
        self.slots.fetch_add(1, Ordering::Relaxed)
    }

    /// Registers subscriptions, each a slot and a filter, for an inbox, and starts the missing feeds of `partitions`.
    ///
    /// `ends` has recent end offsets of some of those partitions. Returns for each of these the first offset that the inbox gets.
    pub(crate) fn add<'a>(
        self: &Arc<Fanout>,
        inbox: &Arc<Inbox>,
        subscriptions: impl Iterator<Item = (u64, &'a str)>,
        partitions: &[MappedPartition],
        ends: &Marks,
    ) -> Marks {
        let mut state = self.state.write();
        // Older subscriptions must get a new partition from its start.
        if state.filters.is_empty() || partitions.iter().any(|it| !state.feeds.contains_key(&it.id))
        {
            self.refresh(&mut state);
        }

        for (slot, filter) in subscriptions {
            state
                .filters
                .update(filter, |it| it.get_or_insert_default().insert(slot, inbox.clone()));
        }

        self.used.notify_one();
        let start = |mapped: &MappedPartition| {
            let end = mark_of(ends, mapped.id);
            // Start the feed also if its end is unknown, because a session saves its offsets with the epoch of their feed.
            if !state.feeds.contains_key(&mapped.id) {
                self.start(&mut state, mapped, end.unwrap_or(UNKNOWN));
            }
            Some((mapped.id, end?.max(state.position(mapped.id).unwrap_or(0))))
        };
        partitions.iter().filter_map(start).collect()
    }

    pub(crate) fn remove<'a>(&self, subscriptions: impl Iterator<Item = (u64, &'a str)>) {
        let mut state = None;
        for (slot, filter) in subscriptions {
            state.get_or_insert_with(|| self.state.write()).filters.update(filter, |inboxes| {
                inboxes.take_if(|it| it.remove(&slot).is_some() && it.is_empty());
            });
        }
    }

    /// Lets the feed of a partition fill a session's inbox again, from `cursor` on. Returns false, and changes nothing, if the feed is
    /// past the cursor or has no position.
    pub(crate) fn rejoin(&self, inbox: &Inbox, partition: PartitionId, cursor: i64) -> bool {
        let can_join = |state: &State| state.position(partition).is_some_and(|it| it <= cursor);
        if !can_join(&self.state.read()) {
            return false;
        }
        let state = self.state.write();
        if !can_join(&state) {
            return false;
        }

        let is_behind = false;
        inbox.move_to(partition, cursor, is_behind);
        true
    }

    /// The next offset of each feed whose mapping has a prefix that `is_wanted` accepts.
    pub(crate) fn positions(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<PartitionId, i64> {
        let state = self.state.read();
        let wanted =
            state.feeds.iter().filter(|(_, it)| is_wanted(&it.feed.mapped.lock().rule.prefix));
        wanted.filter_map(|(id, _)| Some((*id, state.position(*id)?))).collect()
    }

    /// The leader epoch of each feed whose mapping has a prefix that `is_wanted` accepts.
    pub(crate) fn epochs(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<PartitionId, i32> {
        let state = self.state.read();
        let wanted =
            state.feeds.iter().filter(|(_, it)| is_wanted(&it.feed.mapped.lock().rule.prefix));
        wanted.map(|(id, it)| (*id, it.feed.epoch.load(Ordering::Acquire))).collect()
    }

    /// Whether the partition's log may have been truncated, and its feed has not yet found out at which offset.
    pub(crate) fn is_in_doubt(&self, partition: PartitionId) -> bool {
        let known =
            self.state.read().feeds.get(&partition).map(|it| it.feed.epoch.load(Ordering::Acquire));
        known.is_some_and(|it| self.remote.renew(partition, it).is_none())
    }

    /// Starts a feed for each mapped partition that a filter can match, and stops those that were not needed for `SLACK_MS`.
    fn refresh(self: &Arc<Fanout>, state: &mut State) {
        let now_ms = self.remote.now_ms();
        let topics = self.remote.node().config().mqtt.rules().map(|it| it.topic.clone()).collect();
        let mut all = mapping::all(self.remote.node(), |_| true);
        let partitions = all.iter().map(|it| it.id).collect();
        all.retain(|it| state.filters.reaches(&it.rule.prefix));

        for mapped in all {
            // A partition that is newer than its mapping is read from offset 0. Producers choose timestamps, so a search by time is only
            // the last resort.
            let is_newer_than_rule =
                state.topics.contains(&mapped.rule.topic) && !state.partitions.contains(&mapped.id);
            match state.feeds.get_mut(&mapped.id) {
                Some(running) => {
                    *running.feed.mapped.lock() = mapped;
                    running.wanted_ms = now_ms;
                }
                None => self.start(state, &mapped, if is_newer_than_rule { 0 } else { UNKNOWN }),
            }
        }

        state.feeds.retain(|_, it| now_ms < it.wanted_ms + SLACK_MS);
        state.checked_ms = now_ms;
        state.topics = topics;
        state.partitions = partitions;
    }

    fn start(self: &Arc<Fanout>, state: &mut State, mapped: &MappedPartition, position: i64) {
        let epoch = self.remote.epoch(mapped.id).into();
        let feed =
            Arc::new(Feed { mapped: Mutex::new(mapped.clone()), position: position.into(), epoch });
        let task =
            self.remote.spawn(self.clone().follow(feed.clone(), state.checked_ms - SLACK_MS));
        state.feeds.insert(mapped.id, RunningFeed { feed, task, wanted_ms: self.remote.now_ms() });
    }

    /// Reads a feed's partition and passes its records to the sessions' inboxes, without end. After a failure, it pauses and retries.
    async fn follow(self: Arc<Fanout>, feed: Arc<Feed>, since_ms: i64) {
        loop {
            if let Err(error) = self.step(&feed, since_ms).await {
                tracing::debug!(
                    error = error.message,
                    "cannot follow a partition for MQTT; trying again"
                );
                sleep(RETRY_PAUSE).await;
            }
            // The connections send this chunk before the next one comes.
            tokio::task::yield_now().await;
        }
    }

    /// Reads a feed's partition once, and passes the records to the inboxes. A feed without a position first looks up `since_ms`.
    ///
    /// If the log was truncated, it moves the feed and all sessions back instead.
    async fn step(&self, feed: &Arc<Feed>, since_ms: i64) -> Result<()> {
        let mapped = feed.mapped.lock().clone();
        let known_epoch = feed.epoch.load(Ordering::Acquire);
        let (read, epoch) = match feed.position.load(Ordering::Acquire) {
            UNKNOWN if self.remote.renew(mapped.id, known_epoch).is_some() => {
                let start = self.remote.locate(mapped.id, Position::Time(since_ms)).await?;
                (records::Offset(start).into(), known_epoch)
            }
            from => match self.remote.feed(mapped.id, (from, known_epoch), READ_WAIT).await? {
                FollowOutcome::Records(read, epoch) => (read, epoch),
                FollowOutcome::Cut(EpochBoundary { end, epoch }) => {
                    // No subscription begins or rejoins in between.
                    let _state = self.state.write();
                    self.remote.inboxes.cut(mapped.id, end);
                    feed.position.fetch_min(end, Ordering::AcqRel);
                    feed.epoch.store(epoch, Ordering::Release);
                    return Ok(());
                }
            },
        };
        if read.is_early {
            Dropped::Overtaken.count();
        }

        let state = self.state.read();
        let mapped = feed.mapped.lock().clone();
        // An aborted feed runs until its next wait, and must not deliver meanwhile.
        if state.feeds.get(&mapped.id).is_some_and(|it| Arc::ptr_eq(&it.feed, feed)) {
            pass_on(&state, &mapped, &read, !self.remote.deliveries().is_plentiful());
        }

        feed.position.store(read.offset, Ordering::Release);
        feed.epoch.store(epoch, Ordering::Release);
        Ok(())
    }
}

/// Matches the records of a read against all filters, and pushes one portion to each inbox that has a match.
fn pass_on(state: &State, mapped: &MappedPartition, read: &Response, is_memory_short: bool) {
    let (chunk, matches) = Chunk::select(&state.filters, mapped, read);
    let chunk = Arc::new(chunk);
    let has_overlap = matches.len() > 1;
    let mut hits = Vec::new();
    for (inboxes, indexes) in matches {
        let indexes: Arc<[u32]> = indexes.into();
        hits.extend(inboxes.iter().map(|(slot, inbox)| (inbox, (*slot, indexes.clone()))));
    }

    if has_overlap {
        hits.sort_unstable_by_key(|it| Arc::as_ptr(it.0));
    }

    let mut hits = hits.into_iter().peekable();
    while let Some((inbox, first)) = hits.next() {
        let others =
            std::iter::from_fn(|| Some(hits.next_if(|it| Arc::ptr_eq(it.0, inbox))?.1)).collect();
        inbox.push(Portion { chunk: chunk.clone(), first, others, from: 0 }, is_memory_short);
    }
}
