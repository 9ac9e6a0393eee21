//! Follows each partition once for all subscriptions of this node, and fills their inboxes.
//!
//! A fetcher holds the lock for reading while it passes a chunk on and moves its position. So
//! whoever holds the lock for writing knows exactly from which offset a new subscription gets
//! messages.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use env::clock::sleep;
use gateway::following::{EpochBoundary, ReadOutcome};
use gateway::limits::RETRY_BACKOFF;
use gateway::{PartitionId, Position, Response, Result};
use names::FilterTrie;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::client::ShardClient;
use super::inbox::{Chunk, Inbox, InboxEntry};
use super::mapping::{self, MappedPartition};
use super::sharing::SharedSubscriptions;
use crate::limits::MAINTENANCE_PERIOD;
use crate::machine::{PartitionOffsets, partition_value};
use crate::metrics::Dropped;

/// How long one read of a fetcher waits.
const FETCH_WAIT: Duration = Duration::from_secs(10);
/// Topic mappings reach the nodes at different times, and their clocks differ. So a fetcher begins
/// this much before its mapping appears, and ends this much after it is removed.
pub(crate) const MAPPING_GRACE_MS: i64 = 3_000;
/// The position of a fetcher that has not found its start yet.
const UNKNOWN_OFFSET: i64 = -1;

/// Reads each mapped partition once, with one fetcher each, and passes its messages to the inboxes
/// of this node's subscriptions.
pub(crate) struct Fanout {
    pub shard_client: Arc<ShardClient>,
    pub shares: Arc<SharedSubscriptions>,
    /// When the node started.
    pub started_at: Duration,
    state: RwLock<State>,
    next_subscription_key: AtomicU64,
    subscribed: Notify,
}

#[derive(Default)]
struct State {
    /// The inboxes of each filter, by the subscription keys of their subscriptions.
    filters: FilterTrie<BTreeMap<u64, Arc<Inbox>>>,
    fetchers: HashMap<PartitionId, RunningFetcher>,
    /// When the fetchers were last compared with the topic mappings.
    checked_ms: i64,
    /// The mapped topics at `checked_ms`. `partitions` has their partitions.
    topics: HashSet<Arc<str>>,
    partitions: HashSet<PartitionId>,
}

/// A fetcher with its task, which is aborted on drop. `last_needed_ms` is when a subscription last
/// needed it.
struct RunningFetcher {
    fetcher: Arc<Fetcher>,
    task: Option<AbortHandle>,
    last_needed_ms: i64,
}

struct Fetcher {
    /// The partition with its mapping, whose prefix can change.
    mapped: Mutex<MappedPartition>,
    /// All records below this offset have been passed to the inboxes.
    position: AtomicI64,
    /// The leader epoch of that position, and of the offsets of its sessions.
    epoch: AtomicI32,
}

impl Drop for RunningFetcher {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl State {
    fn position(&self, partition: PartitionId) -> Option<i64> {
        Some(
            self.fetchers
                .get(&partition)?
                .fetcher
                .position
                .load(Ordering::Acquire),
        )
        .filter(|position| *position != UNKNOWN_OFFSET)
    }
}

impl Fanout {
    pub(crate) fn new(shard_client: Arc<ShardClient>) -> Fanout {
        let shares = Arc::new(SharedSubscriptions::new(shard_client.clone()));
        Fanout {
            started_at: shard_client.router.now(),
            shard_client,
            shares,
            state: RwLock::default(),
            next_subscription_key: 0.into(),
            subscribed: Notify::new(),
        }
    }

    /// Starts and stops fetchers periodically, as mappings, topics and subscriptions change. It
    /// sleeps while nobody subscribes.
    pub(crate) async fn maintain_fetchers(self: Arc<Fanout>) {
        loop {
            let is_idle = {
                let mut state = self.state.write();
                self.refresh_fetchers(&mut state);
                state.filters.is_empty() && state.fetchers.is_empty()
            };
            if is_idle {
                self.subscribed.notified().await;
            }
            sleep(MAINTENANCE_PERIOD).await;
        }
    }

    /// Allocates a subscription key: the number that identifies a subscription on this node. Later
    /// subscription keys are larger.
    pub(crate) fn next_subscription_key(&self) -> u64 {
        self.next_subscription_key.fetch_add(1, Ordering::Relaxed)
    }

    /// Registers subscriptions, each a subscription key and a filter, for an inbox, and starts the
    /// missing fetchers of `partitions`.
    ///
    /// `end_offsets` has recent end offsets of some of those partitions. Returns for each of these
    /// the first offset that the inbox gets.
    pub(crate) fn add_subscriptions<'a>(
        self: &Arc<Fanout>,
        inbox: &Arc<Inbox>,
        subscriptions: impl Iterator<Item = (u64, &'a str)>,
        partitions: &[MappedPartition],
        end_offsets: &PartitionOffsets,
    ) -> PartitionOffsets {
        let mut state = self.state.write();
        // Refresh before adding the new subscriptions. Otherwise the fetcher of a new partition
        // would start at its end, and older subscriptions would miss its first records.
        if state.filters.is_empty()
            || partitions
                .iter()
                .any(|partition| !state.fetchers.contains_key(&partition.id))
        {
            self.refresh_fetchers(&mut state);
        }

        for (subscription_key, filter) in subscriptions {
            state.filters.update(filter, |inboxes| {
                inboxes
                    .get_or_insert_default()
                    .insert(subscription_key, inbox.clone())
            });
        }

        self.subscribed.notify_one();
        let start = |mapped: &MappedPartition| {
            let end = partition_value(end_offsets, mapped.id);
            // Start the fetcher also if its end is unknown, because a session saves its offsets
            // with the epoch of their fetcher.
            if !state.fetchers.contains_key(&mapped.id) {
                self.start_fetcher(&mut state, mapped, end.unwrap_or(UNKNOWN_OFFSET));
            }
            Some((mapped.id, end?.max(state.position(mapped.id).unwrap_or(0))))
        };
        partitions.iter().filter_map(start).collect()
    }

    /// Unregisters subscriptions, each given as its key and its topic filter. It takes the lock
    /// only if there are any.
    pub(crate) fn remove_subscriptions<'a>(
        &self,
        subscriptions: impl Iterator<Item = (u64, &'a str)>,
    ) {
        let mut state = None;
        for (subscription_key, filter) in subscriptions {
            state
                .get_or_insert_with(|| self.state.write())
                .filters
                .update(filter, |inboxes| {
                    if let Some(by_subscription_key) = inboxes {
                        let was_present = by_subscription_key.remove(&subscription_key).is_some();
                        if was_present && by_subscription_key.is_empty() {
                            *inboxes = None;
                        }
                    }
                });
        }
    }

    /// Switches a session that has caught up in a partition back to the node's shared fetcher,
    /// which then fills its inbox from the offset `cursor` on.
    ///
    /// Returns false, and changes nothing, if the fetcher is past the cursor or has no position.
    pub(crate) fn rejoin(&self, inbox: &Inbox, partition: PartitionId, cursor: i64) -> bool {
        let can_join = |state: &State| {
            state
                .position(partition)
                .is_some_and(|position| position <= cursor)
        };
        if !can_join(&self.state.read()) {
            return false;
        }
        // Check again under the write lock, which keeps the fetcher from advancing.
        let state = self.state.write();
        if !can_join(&state) {
            return false;
        }

        inbox.set_live_cursor(partition, cursor);
        true
    }

    /// The next offset of each partition that this node fetches for subscribers. `accepts_prefix`
    /// selects the partitions by the MQTT topic prefix that is mapped to their topic.
    pub(crate) fn positions(
        &self,
        accepts_prefix: impl Fn(&str) -> bool,
    ) -> BTreeMap<PartitionId, i64> {
        let state = self.state.read();
        let selected = state
            .fetchers
            .iter()
            .filter(|(_, running)| accepts_prefix(&running.fetcher.mapped.lock().mapping.prefix));
        selected
            .filter_map(|(id, _)| Some((*id, state.position(*id)?)))
            .collect()
    }

    /// The leader epoch of the fetch position in each partition that this node fetches for
    /// subscribers. `accepts_prefix` selects the partitions by the MQTT topic prefix that is mapped
    /// to their topic.
    pub(crate) fn leader_epochs(
        &self,
        accepts_prefix: impl Fn(&str) -> bool,
    ) -> BTreeMap<PartitionId, i32> {
        let state = self.state.read();
        let selected = state
            .fetchers
            .iter()
            .filter(|(_, running)| accepts_prefix(&running.fetcher.mapped.lock().mapping.prefix));
        selected
            .map(|(id, running)| (*id, running.fetcher.epoch.load(Ordering::Acquire)))
            .collect()
    }

    /// Whether the partition's log may have been truncated, and its fetcher has not yet found out
    /// at which offset.
    pub(crate) fn may_be_truncated(&self, partition: PartitionId) -> bool {
        let fetcher_epoch = self
            .state
            .read()
            .fetchers
            .get(&partition)
            .map(|running| running.fetcher.epoch.load(Ordering::Acquire));
        fetcher_epoch.is_some_and(|epoch| {
            self.shard_client
                .latest_valid_epoch(partition, epoch)
                .is_none()
        })
    }

    /// Starts a fetcher for each partition that a subscription on this node can match, and stops
    /// those that were not needed for `MAPPING_GRACE_MS`. A mapping assigns a prefix of MQTT topics
    /// to a Kafka topic.
    fn refresh_fetchers(self: &Arc<Fanout>, state: &mut State) {
        let now_ms = self.shard_client.now_ms();
        let topics = self
            .shard_client
            .node()
            .config()
            .mqtt
            .mapping_rules()
            .map(|mapping| mapping.topic.clone())
            .collect();
        let mut subscribed_partitions =
            mapping::mapped_partitions(self.shard_client.node(), |_| true);
        let partitions = subscribed_partitions
            .iter()
            .map(|partition| partition.id)
            .collect();
        subscribed_partitions
            .retain(|partition| state.filters.overlaps_prefix(&partition.mapping.prefix));

        for mapped in subscribed_partitions {
            // A partition that was created after its mapping is read from offset 0. For any other,
            // the fetcher looks up its start by time, which is less exact because producers choose
            // timestamps.
            let is_newer_than_mapping = state.topics.contains(&mapped.mapping.topic)
                && !state.partitions.contains(&mapped.id);
            match state.fetchers.get_mut(&mapped.id) {
                Some(running) => {
                    *running.fetcher.mapped.lock() = mapped;
                    running.last_needed_ms = now_ms;
                }
                None => self.start_fetcher(
                    state,
                    &mapped,
                    if is_newer_than_mapping {
                        0
                    } else {
                        UNKNOWN_OFFSET
                    },
                ),
            }
        }

        state
            .fetchers
            .retain(|_, running| now_ms < running.last_needed_ms + MAPPING_GRACE_MS);
        state.checked_ms = now_ms;
        state.topics = topics;
        state.partitions = partitions;
    }

    /// Spawns the task that fetches a partition for this node's subscribers, from the offset
    /// `position` on.
    ///
    /// With `UNKNOWN_OFFSET`, it looks up its start by time: shortly before the topic mappings were
    /// last checked, because a new mapping reaches the nodes at different times.
    fn start_fetcher(
        self: &Arc<Fanout>,
        state: &mut State,
        mapped: &MappedPartition,
        position: i64,
    ) {
        let epoch = self.shard_client.leader_epoch(mapped.id).into();
        let fetcher = Arc::new(Fetcher {
            mapped: Mutex::new(mapped.clone()),
            position: position.into(),
            epoch,
        });
        let task = self.shard_client.spawn(
            self.clone()
                .run_fetcher(fetcher.clone(), state.checked_ms - MAPPING_GRACE_MS),
        );
        state.fetchers.insert(
            mapped.id,
            RunningFetcher {
                fetcher,
                task,
                last_needed_ms: self.shard_client.now_ms(),
            },
        );
    }

    /// Reads a fetcher's partition and passes its records to the sessions' inboxes, without end.
    /// After a failure, it pauses and retries.
    async fn run_fetcher(self: Arc<Fanout>, fetcher: Arc<Fetcher>, since_ms: i64) {
        loop {
            if let Err(error) = self.fetch_once(&fetcher, since_ms).await {
                tracing::debug!(
                    error = error.message,
                    "cannot follow a partition for MQTT; trying again"
                );
                sleep(RETRY_BACKOFF).await;
            }
            // The connections send this chunk before the next one comes.
            tokio::task::yield_now().await;
        }
    }

    /// Reads a fetcher's partition once, and passes the records to the inboxes. A fetcher without a
    /// position first looks up `since_ms`.
    ///
    /// If the log was truncated, it moves the fetcher and all sessions back instead.
    async fn fetch_once(&self, fetcher: &Arc<Fetcher>, since_ms: i64) -> Result<()> {
        let mapped = fetcher.mapped.lock().clone();
        let last_seen_epoch = fetcher.epoch.load(Ordering::Acquire);
        let (response, epoch) = match fetcher.position.load(Ordering::Acquire) {
            UNKNOWN_OFFSET
                if self
                    .shard_client
                    .latest_valid_epoch(mapped.id, last_seen_epoch)
                    .is_some() =>
            {
                let start = self
                    .shard_client
                    .resolve_offset(mapped.id, Position::Time(since_ms))
                    .await?;
                (records::Offset(start).into(), last_seen_epoch)
            }
            from => {
                match self
                    .shard_client
                    .read_for_subscribers(mapped.id, (from, last_seen_epoch), FETCH_WAIT)
                    .await?
                {
                    ReadOutcome::Records(response, epoch) => (response, epoch),
                    ReadOutcome::Truncated(EpochBoundary {
                        end_offset: end,
                        epoch,
                    }) => {
                        // No subscription begins or rejoins in between.
                        let _state = self.state.write();
                        self.shard_client.inboxes.notify_truncation(mapped.id, end);
                        fetcher.position.fetch_min(end, Ordering::AcqRel);
                        fetcher.epoch.store(epoch, Ordering::Release);
                        return Ok(());
                    }
                }
            }
        };
        if response.is_early {
            Dropped::Overtaken.count();
        }

        let state = self.state.read();
        let mapped = fetcher.mapped.lock().clone();
        // An aborted fetcher runs until its next wait, and must not deliver meanwhile.
        if state
            .fetchers
            .get(&mapped.id)
            .is_some_and(|running| Arc::ptr_eq(&running.fetcher, fetcher))
        {
            dispatch_to_inboxes(
                &state,
                &mapped,
                &response,
                !self.shard_client.delivery_budget().is_mostly_free(),
            );
        }

        fetcher.position.store(response.offset, Ordering::Release);
        fetcher.epoch.store(epoch, Ordering::Release);
        Ok(())
    }
}

/// Matches the fetched records against all topic filters, and pushes one entry to each session
/// inbox that has a match.
///
/// A hit is a subscription's key with the indexes of its matching messages in the chunk of decoded
/// records.
fn dispatch_to_inboxes(
    state: &State,
    mapped: &MappedPartition,
    response: &Response,
    is_memory_low: bool,
) {
    let (chunk, matches) = Chunk::match_records(&state.filters, mapped, response);
    let chunk = Arc::new(chunk);
    let has_overlap = matches.len() > 1;
    let mut hits = Vec::new();
    for (inboxes, indexes) in matches {
        let indexes: Arc<[u32]> = indexes.into();
        hits.extend(
            inboxes
                .iter()
                .map(|(subscription_key, inbox)| (inbox, (*subscription_key, indexes.clone()))),
        );
    }

    if has_overlap {
        // Group the hits by inbox, because several filters of one session can match.
        hits.sort_unstable_by_key(|(inbox, _)| Arc::as_ptr(inbox));
    }

    let mut hits = hits.into_iter().peekable();
    while let Some((inbox, first)) = hits.next() {
        let mut others = Vec::new();
        while let Some((_, hit)) = hits.next_if(|(next, _)| Arc::ptr_eq(next, inbox)) {
            others.push(hit);
        }
        inbox.push(
            InboxEntry {
                chunk: chunk.clone(),
                first_hits: first,
                other_hits: others,
                start_offset: 0,
            },
            is_memory_low,
        );
    }
}
