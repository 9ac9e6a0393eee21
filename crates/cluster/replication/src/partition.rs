//! The replica of a partition on this node.
//!
//! Owns the role, the high watermark and the waiting tasks, and opens the log. The log is opened on
//! first use and closed when it is idle; an idle partition costs this struct and a line in the
//! catalogue. [`opening`] opens the log, [`leading`] serves followers, [`following`] fetches from a
//! leader. [`appending`] appends as the leader, and [`in_sync`] maintains the ISR. [`window`] sends
//! ahead of acknowledgements, and [`straggler`] limits how far one replica's sync may fall behind.
//! [`context`] has what all partitions of a node share.
//!
//! Invariant: `log_start <= high_watermark <= log_end`. The high watermark is exclusive. Consumers
//! see no record at or above it.
//!
//! Locks, in this order:
//! 1. `open_state`: held while the log is opened, so that one caller opens it for all.
//! 2. `truncation_lock`: held while a follower removes records. A change of role waits for it.
//! 3. `leader_info`: held for reading during an append, for writing while the role changes. So no
//!    record is appended in an epoch that is over, and a leader's log changes only through its own
//!    appends.
//! 4. The log's own locks.
//! 5. `state`: the state machine, held for comparisons and never across I/O.
//!
//! Until the log was open once, the high watermark comes from the catalogue, which may be out of
//! date after a crash. Clients therefore get theirs through [`Partition::log`] or
//! [`Partition::closed_log_offsets`].

pub(crate) mod append_blocker;
mod appending;
pub(crate) mod context;
mod damage;
mod delay;
mod events;
mod following;
mod in_sync;
mod leading;
mod log_start;
mod mirror;
mod opening;
mod range_cache;
pub(crate) mod response;
mod safety;
pub(crate) mod session;
mod status;
mod stopping;
mod straggler;
mod stream;
mod tiers;
pub(crate) mod traffic;
mod transactions;
pub(crate) mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use log::{AppendError, AppendInfo, DurableListener, Log, LogConfig, LogDir, LogError, Syncer};
use metadata::{NodeId, PartitionImage, SyncReplicas, TopicId};
use parking_lot::{Mutex, RwLock};
use records::{LeaderEpoch, Offset};

use self::context::{FetcherTask, ReplicationContext, WorkQueue};
use self::leading::{AttachedFollower, EpochChange, OffsetUpdateTiming};
use self::opening::OpenState;
use crate::machine::ends::LogEnds;
use crate::machine::{EpochHistory as _, Replica, Role};
use crate::throttle::PartitionThrottle;
use crate::waiters::{PendingWakeups, Waiters};

pub(crate) use self::following::{FetchOutcome, NextFetch};

pub use self::log_start::LeadershipLost;
pub use self::range_cache::{CountedRange, RangeCache};
pub use self::safety::LogSummary;
pub use self::stream::StreamOwner;

/// Identifies a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionId {
    /// The topic's id. A topic that is created later with the same name has another one.
    pub topic_id: TopicId,
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition's index within the topic, from 0.
    pub index: i32,
}

/// One log directory of a node, with its syncer.
#[derive(Debug)]
pub struct Storage {
    /// This node.
    pub node: NodeId,
    /// The log directory.
    pub dir: Arc<LogDir>,
    /// Makes appended batches durable, many with one sync.
    pub syncer: Arc<Syncer>,
    /// How many partitions have their log there.
    pub partition_count: AtomicUsize,
    /// What clients have written and read there.
    pub traffic: traffic::ClientTraffic,
}

/// The replica of a partition on this node.
#[derive(Debug)]
pub struct Partition {
    id: PartitionId,
    storage: Arc<Storage>,
    context: Arc<ReplicationContext>,
    config: ArcSwap<LogConfig>,
    /// The topic has `delivery.delay`.
    delays_delivery: AtomicBool,
    /// The topic holds a stream, so appends and reads need its owner.
    is_stream: AtomicBool,
    stream_owner: Mutex<Option<Box<stream::AttachedOwner>>>,
    range_cache: Mutex<Option<Box<RangeCache>>>,
    log: ArcSwapOption<Log>,
    open_state: Mutex<OpenState>,
    truncation_lock: Mutex<()>,
    leader_info: RwLock<Option<LeaderInfo>>,
    /// The number of its [`AppendBlocker`](append_blocker::AppendBlocker)s.
    append_blocker_count: std::sync::atomic::AtomicU32,
    /// Changes before the high watermark moves in the new epoch; see
    /// [`crate::machine::is_committed`].
    leader_epoch: AtomicI32,
    /// The log was open in this process, so `high_watermark` and `closed_log_start` are correct.
    /// False if a transaction was open when it was closed.
    are_offsets_known: AtomicBool,
    traffic: traffic::ClientTraffic,
    /// The replica is deleted or has moved away. [`OpenState::Deleted`] says the same, but reading
    /// it can block.
    is_stopped: AtomicBool,
    /// A follower may discard committed records, because the topic allows unclean elections.
    allows_unclean_election: AtomicBool,
    /// The data directory is, or may be, an old copy. So this replica's records are no evidence
    /// against a leader until it is in sync again.
    may_be_stale: AtomicBool,
    /// Compaction keeps tombstones and markers from this offset on.
    tombstones_kept_from: AtomicI64,
    /// See [`metadata::Safety::log_comparison_epoch`].
    last_log_comparison_epoch: AtomicI32,
    /// The log's first offset. Valid while the log is not open.
    closed_log_start: AtomicI64,
    /// The part of the log that is in tiered storage.
    remote_log: ArcSwapOption<metadata::RemoteLogRange>,
    /// The first offset of `remote_log`, or [`NO_REMOTE_LOG`](tiers::NO_REMOTE_LOG). Every read
    /// needs it.
    remote_log_start: AtomicI64,
    /// Set while a new leader has not compared its log with `remote_log`.
    pending_remote_check: Mutex<Option<tiers::RemoteLogCheck>>,
    /// See [`Partition::mirror_source_start`].
    mirror_source_start: AtomicI64,
    /// [`Log::is_start_explicit`], while the log is closed.
    is_log_start_explicit: AtomicBool,
    /// [`Log::has_ended_transactions`], when the log was last closed. True until then.
    had_ended_transactions: AtomicBool,
    /// [`Log::last_stable_offset`], when the log was last closed.
    closed_last_stable: AtomicI64,
    /// The epoch of the last record, [`UNKNOWN_EPOCH`] or [`NO_LOG`]. Valid while the log is not
    /// open.
    closed_last_epoch: AtomicI32,
    high_watermark: AtomicI64,
    state: Mutex<PartitionState>,
    /// The tasks that wait for the high watermark.
    high_watermark_waiters: Waiters,
    /// The tasks that wait only for this replica to store their records (acks=1).
    leader_ack_waiters: Waiters,
    replica_count: AtomicUsize,
    min_in_sync: AtomicUsize,
    /// The partition is being reassigned to other brokers.
    is_reassigning: AtomicBool,
    /// See [`Partition::set_paused`].
    is_paused: AtomicBool,
    /// `None` while all replicas are in sync.
    throttled_replicas: ArcSwapOption<PartitionThrottle>,
    /// The [`Partition::damage_digest`] that no other replica could repair, or 0.
    unrepairable_damage_digest: std::sync::atomic::AtomicU32,
}

/// The log has to be opened to learn the epoch of its last record.
const UNKNOWN_EPOCH: i32 = -2;

/// The partition was never written to, so there is no log to open.
const NO_LOG: i32 = -3;

/// What an append has to know of the leader's state. It is a copy, so that appends need not take
/// the `state` lock.
#[derive(Clone, Copy, Debug)]
struct LeaderInfo {
    epoch: LeaderEpoch,
    isr_size: usize,
    /// See [`crate::machine::Leader::has_eligible_leader_replicas`].
    has_eligible_leader_replicas: bool,
    is_replicated: bool,
    allowed_writer: Writer,
}

impl LeaderInfo {
    /// The state that appends need, taken from the state machine and the metadata. `None` unless
    /// the replica leads. Only the mirror may write to a partition that it still copies from
    /// another cluster.
    fn from_replica(replica: &Replica, image: &PartitionImage) -> Option<LeaderInfo> {
        let Role::Leader(leader) = replica.role() else {
            return None;
        };
        let is_mirrored = image
            .mirror
            .as_ref()
            .is_some_and(|mirror| mirror.is_read_only());
        Some(LeaderInfo {
            epoch: replica.leader_epoch(),
            isr_size: leader.isr_size(),
            has_eligible_leader_replicas: leader.has_eligible_leader_replicas(),
            is_replicated: leader.is_replicated(),
            allowed_writer: if is_mirrored {
                Writer::Mirror
            } else {
                Writer::Anybody
            },
        })
    }
}

/// The writer that may append to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    Anybody,
    Mirror,
}

/// The state machine and what changes with it, under one lock.
#[derive(Debug)]
struct PartitionState {
    replica: Replica,
    /// The followers that fetch from here.
    followers: Vec<AttachedFollower>,
    /// The work queue of the task that fetches from the leader, if that is another node.
    fetcher_queue: Option<Arc<WorkQueue<FetcherTask>>>,
    /// Set while the partition is queued to store it.
    leader_log_start: Option<log_start::LeaderLogStart>,
    /// The replicator checks this partition for replicas that fall behind.
    is_lag_watched: bool,
    /// The partition is queued for an ISR change.
    is_isr_change_queued: bool,
    /// When followers learn of a new high watermark: at once if consumers read from them.
    offset_update_timing: OffsetUpdateTiming,
    /// The topic's setting. A reassignment overrides it in the state machine.
    sync_replicas: SyncReplicas,
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendedBatches {
    /// Where the batches are in the log.
    pub info: AppendInfo,
    /// The batches are acknowledged once the high watermark has reached this offset, their
    /// exclusive end, while `epoch` lasts; see [`Partition::ack_outcome`].
    pub end_offset: Offset,
    /// The leader epoch in which they were appended.
    pub epoch: LeaderEpoch,
}

/// Why an append was rejected.
#[derive(Debug, thiserror::Error)]
pub enum PartitionAppendError {
    /// The log rejected the batches.
    #[error(transparent)]
    Log(#[from] AppendError),
    /// Fewer replicas are in sync than the topic demands.
    #[error("{in_sync} replicas are in sync, min.insync.replicas is {needed}")]
    NotEnoughReplicas {
        /// Replicas in sync.
        in_sync: usize,
        /// The topic's `min.insync.replicas`.
        needed: usize,
    },
    /// Another node leads the partition, or none does.
    #[error("this node does not lead the partition")]
    NotLeader,
    /// Only a mirror writes to the partition.
    #[error("the topic is a mirror, and read-only until that is promoted")]
    Mirrored,
}

/// Why appended records will never be acknowledged here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AckError {
    /// The log was fenced before they were committed.
    #[error("the log failed before the records were on stable storage")]
    Fenced,
    /// The topic was deleted before.
    #[error("the topic was deleted before the records were on stable storage")]
    Deleted,
    /// The leader epoch changed before. The records may be in the partition or not.
    #[error("the partition's leader changed before the records were acknowledged")]
    NotLeader,
}

impl Partition {
    /// A replica on this node, in the role that the metadata `image` gives it. The log is opened on
    /// first use.
    ///
    /// The image must not be older than this process's registration as a broker: in an earlier
    /// leader epoch, this node may have had records that it lost since.
    ///
    /// Until [`Partition::set_min_in_sync`] is called, records are committed only if all replicas
    /// are in sync.
    #[must_use]
    pub fn new(
        id: PartitionId,
        storage: Arc<Storage>,
        config: Arc<LogConfig>,
        delays_delivery: bool,
        image: &PartitionImage,
        context: &Arc<ReplicationContext>,
    ) -> Arc<Partition> {
        let closed_log = storage.dir.closed_log_state(id.topic_id.0, id.index);
        let log_start = closed_log.map_or(Offset::ZERO, |log| log.log_start);
        let log_end = closed_log.map_or(Offset::ZERO, |log| log.log_end);
        let checkpointed = storage.dir.saved_high_watermark(id.topic_id.0, id.index);
        // Without other replicas, everything that is durable is committed.
        let high_watermark = if image.replicas.len() > 1 {
            checkpointed.min(log_end).max(log_start)
        } else {
            log_end
        };

        let partition = Arc::new(Partition {
            delays_delivery: AtomicBool::new(delays_delivery),
            is_stream: AtomicBool::new(false),
            stream_owner: Mutex::default(),
            range_cache: Mutex::default(),
            config: ArcSwap::new(config),
            context: context.clone(),
            log: ArcSwapOption::empty(),
            open_state: Mutex::default(),
            truncation_lock: Mutex::default(),
            leader_info: RwLock::default(),
            append_blocker_count: Default::default(),
            leader_epoch: AtomicI32::new(LeaderEpoch::NONE.0),
            are_offsets_known: AtomicBool::new(false),
            traffic: traffic::ClientTraffic::default(),
            is_stopped: AtomicBool::new(false),
            allows_unclean_election: AtomicBool::new(false),
            may_be_stale: AtomicBool::new(context.may_data_dir_be_stale()),
            tombstones_kept_from: AtomicI64::new(0),
            last_log_comparison_epoch: AtomicI32::new(0),
            closed_log_start: AtomicI64::new(log_start.0),
            remote_log: ArcSwapOption::empty(),
            remote_log_start: AtomicI64::new(tiers::NO_REMOTE_LOG),
            pending_remote_check: Mutex::new(None),
            mirror_source_start: AtomicI64::new(0),
            is_log_start_explicit: false.into(),
            had_ended_transactions: true.into(),
            closed_last_stable: AtomicI64::new(0),
            closed_last_epoch: AtomicI32::new(UNKNOWN_EPOCH),
            high_watermark: AtomicI64::new(high_watermark.0),
            state: Mutex::new(PartitionState {
                replica: Replica::new(storage.node, high_watermark).with_checkpoint(checkpointed),
                followers: Vec::new(),
                fetcher_queue: None,
                leader_log_start: None,
                is_lag_watched: false,
                is_isr_change_queued: false,
                offset_update_timing: OffsetUpdateTiming::WithNextResponse,
                sync_replicas: SyncReplicas::All,
            }),
            high_watermark_waiters: Waiters::default(),
            leader_ack_waiters: Waiters::default(),
            replica_count: AtomicUsize::new(image.replicas.len()),
            min_in_sync: AtomicUsize::new(1),
            is_reassigning: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            throttled_replicas: ArcSwapOption::empty(),
            unrepairable_damage_digest: 0.into(),
            id,
            storage,
        });

        partition.high_watermark_waiters.wake_up_to(high_watermark);
        partition
            .storage
            .partition_count
            .fetch_add(1, Ordering::Relaxed);
        // Only beginning an epoch in an open log can fail.
        let _ = partition.apply_metadata(image);
        partition
    }

    /// Applies a change of the metadata: the role, the leader, the epochs, the replicas and the
    /// ISR. Wakes the tasks that wait for records of an earlier leader epoch. Blocks while the log
    /// is being truncated, so it must not run on a thread that serves connections.
    pub fn apply_metadata(self: &Arc<Partition>, image: &PartitionImage) -> Result<(), LogError> {
        if self.is_stopped() {
            return Ok(());
        }

        // A new leader may have to align its log with tiered storage or with its mirror's source
        // first. The lock order demands that the log is opened before the truncation lock is taken.
        let _log_for_remote_check = self.update_remote_log(image);
        let _log_for_mirror = self.needs_mirror_alignment(image).then(|| self.log());
        let _no_truncation = self.truncation_lock.lock();
        // If the alignment fails, this replica continues as if the partition had no leader.
        let leaderless = self
            .align_with_mirror(image)
            .or_else(|| self.align_with_remote_log(image));
        let image = leaderless.as_ref().unwrap_or(image);
        self.replica_count
            .store(image.replicas.len(), Ordering::Relaxed);
        self.apply_safety_metadata(image);

        let (has_new_epoch, begin_result) = {
            let mut leader_info = self.leader_info.write();
            // With an outdated end, a leader would admit a follower that lacks committed records.
            let was_open = self.log.load().is_some()
                || self.closed_last_epoch.load(Ordering::Acquire) > UNKNOWN_EPOCH;
            let ends = self.log_ends().filter(|_| was_open);
            let mut state = self.state.lock();
            let previous_epoch = state.replica.leader_epoch();
            let new_high_watermark = state.replica.apply_metadata(image, ends);
            let epoch = state.replica.leader_epoch();
            assert!(
                epoch >= previous_epoch,
                "the leader epoch of {:?} would fall",
                self.id
            );

            self.leader_epoch.store(epoch.0, Ordering::Release);
            *leader_info = LeaderInfo::from_replica(&state.replica, image);

            let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
            self.schedule_isr_checks(&mut state);
            drop(state);
            wakeups.wake();
            let begin_result =
                leader_info.map_or(Ok(()), |leader_info| self.begin_epoch(leader_info.epoch));
            (epoch > previous_epoch, begin_result)
        };

        self.requeue_followers(if has_new_epoch {
            EpochChange::New
        } else {
            EpochChange::Same
        });
        if has_new_epoch {
            self.high_watermark_waiters.wake_all();
            self.leader_ack_waiters.wake_all();
        }

        self.update_fetcher();
        begin_result
    }

    /// Begins an epoch in the log, if it is open. If not, that happens when it is opened.
    fn begin_epoch(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        match self
            .log_if_open()
            .map_or(Ok(()), |log| log.begin_epoch(epoch))
        {
            Ok(()) | Err(LogError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Requests a sync of everything that is not durable yet. Does not wait for it.
    pub fn request_sync(&self) {
        if let Some(log) = self.log_if_open()
            && log.log_end() > log.durable_end()
        {
            self.storage.syncer.request_sync(&log);
        }
    }

    /// Changes the log's settings.
    pub fn set_config(&self, config: Arc<LogConfig>) {
        self.config.store(config.clone());
        if let Some(log) = self.log_if_open() {
            log.set_config(config);
        }
    }

    /// Sets `min.insync.replicas`: the high watermark moves only while as many replicas are in
    /// sync, or all if there are fewer.
    pub fn set_min_in_sync(&self, count: usize) {
        self.min_in_sync.store(count, Ordering::Relaxed);
        self.apply_event(|replica| replica.set_min_in_sync(count));
    }

    /// Sets whether this replica may discard committed records that its leader does not have
    /// (`unclean.leader.election.enable`). If not, it keeps them and stops following.
    pub fn set_unclean_election_allowed(self: &Arc<Partition>, is_allowed: bool) {
        let was_allowed = self
            .allows_unclean_election
            .swap(is_allowed, Ordering::AcqRel);
        // A follower that has stopped in order to keep its committed records can now go on.
        if is_allowed && !was_allowed {
            self.update_fetcher();
        }
    }

    /// The log's settings.
    #[must_use]
    pub fn config(&self) -> Arc<LogConfig> {
        self.config.load_full()
    }

    /// The failure that fenced the log directory, if any.
    #[must_use]
    pub fn log_dir_failure(&self) -> Option<&LogError> {
        self.storage.dir.fatal_error()
    }

    /// The topic and the partition index.
    #[must_use]
    pub fn id(&self) -> &PartitionId {
        &self.id
    }

    /// Whether this node leads the partition.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader_info.read().is_some()
    }

    /// The leader, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.state.lock().replica.leader()
    }

    /// The leader epoch.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch.load(Ordering::Acquire))
    }

    /// The first offset on this node's disk. Consumers go by [`Partition::log_start`].
    #[must_use]
    pub fn local_start(&self) -> Offset {
        match &*self.log.load() {
            Some(log) => log.log_start(),
            None => Offset(self.closed_log_start.load(Ordering::Acquire)),
        }
    }

    /// Everything below this offset is acknowledged and readable.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire))
    }

    /// Whether this node leads, and its high watermark is not behind what an earlier leader has
    /// shown to consumers. Until then, ListOffsets cannot return the latest offset. If the log was
    /// never opened, call [`Partition::log`] first.
    #[must_use]
    pub fn is_high_watermark_current(&self) -> bool {
        match *self.leader_info.read() {
            Some(leader_info) if leader_info.is_replicated => {
                self.state.lock().replica.is_high_watermark_current()
            }
            // With one replica, everything that is stored is committed.
            Some(_) => true,
            None => false,
        }
    }

    /// The last stable offset: no record below it belongs to an open transaction. A closed log does
    /// not know its open transactions, so open it first, unless [`Partition::closed_log_offsets`]
    /// returns its offsets.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        let high_watermark = self.high_watermark();
        match &*self.log.load() {
            Some(log) => log.last_stable_offset(high_watermark),
            None => high_watermark,
        }
    }

    /// The last stable offset if only internal transactions count: those that the broker runs for
    /// clients of protocols other than Kafka. It is the high watermark while the log is closed.
    #[must_use]
    pub fn internal_last_stable_offset(&self) -> Offset {
        let high_watermark = self.high_watermark();
        match &*self.log.load() {
            Some(log) => log.internal_last_stable_offset(high_watermark),
            None => high_watermark,
        }
    }

    /// The tasks that wait for the high watermark.
    #[must_use]
    pub fn waiters(&self) -> &Waiters {
        &self.high_watermark_waiters
    }

    /// Tells the state machine that this replica has stored all records below `stored_end()`. Calls
    /// `stored_end` under the lock: a log is not truncated while its replica is the leader, so a
    /// leader never takes an offset that was truncated since.
    fn record_stored(&self, stored_end: impl FnOnce() -> Offset) {
        self.apply_event(|replica| replica.on_stored(stored_end()));
    }

    /// Logs that the records below `end` have passed a step, for `--log-level timeline=trace`.
    fn trace_timeline(&self, step: &'static str, end: Offset) {
        tracing::trace!(target: "timeline", %step, topic = %self.id.topic, partition = self.id.index, %end);
    }

    /// Applies an event to the state machine. If `event` returns a new high watermark, publishes it
    /// and wakes the waiting tasks.
    fn apply_event(&self, event: impl FnOnce(&mut Replica) -> Option<Offset>) {
        let mut state = self.state.lock();
        let new_high_watermark = event(&mut state.replica);
        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        drop(state);
        wakeups.wake();
    }

    /// Makes a new high watermark visible to readers, followers and the task that checkpoints it.
    /// Does nothing for `None`. Returns the tasks that waited for it, which the caller wakes after
    /// releasing the lock on `state`.
    fn publish_high_watermark(
        &self,
        state: &mut PartitionState,
        new_high_watermark: Option<Offset>,
    ) -> PendingWakeups {
        let Some(high_watermark) = new_high_watermark else {
            return PendingWakeups::default();
        };
        self.trace_timeline("committed", high_watermark);
        self.high_watermark
            .store(high_watermark.0, Ordering::Release);

        let timing = state.offset_update_timing;
        for follower in &mut state.followers {
            follower.queue_offset_update(timing);
        }
        self.context.events.record_commit(self.replica_count());
        let wakeups = self.high_watermark_waiters.take_up_to(high_watermark);
        if state.replica.is_straggling_leader() {
            // Producers with acks=1 need not wait for this node's sync of committed records.
            return wakeups.and(self.leader_ack_waiters.take_all());
        }
        wakeups
    }

    /// The end offsets of the open or cleanly closed log. `None` if it has to be recovered first. A
    /// log that this process has not opened may reach further.
    fn log_ends(&self) -> Option<LogEnds> {
        if let Some(log) = self.log_if_open() {
            return Some(log_ends_of(&log));
        }
        let closed_log = self
            .storage
            .dir
            .closed_log_state(self.id.topic_id.0, self.id.index)?;
        Some(LogEnds {
            log_end: closed_log.log_end,
            stored_end: closed_log.log_end,
        })
    }
}

/// The end of the log, and the end of what counts as stored under the topic's durability.
fn log_ends_of(log: &Log) -> LogEnds {
    let log_end = log.log_end();
    let stored_end = if log.requires_sync_before_ack() {
        log.durable_end()
    } else {
        log_end
    };
    LogEnds {
        log_end,
        stored_end,
    }
}

impl DurableListener for Partition {
    /// Advances the high watermark after a sync, and wakes those who waited for the sync: producers
    /// with acks=1, and on a follower the fetcher, which acknowledges the records to the leader.
    fn on_durable(&self, _end: Offset) {
        let log = self.log.load();
        let Some(log) = &*log else { return };
        let mut state = self.state.lock();
        let durable_end = log.durable_end();
        self.trace_timeline("durable", durable_end);

        let new_high_watermark = state.replica.on_stored(durable_end);
        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        let fetcher_queue = state.fetcher_queue.clone();
        drop(state);
        wakeups.wake();

        // With one replica, everyone waits for the high watermark.
        if self.replica_count() > 1 {
            self.leader_ack_waiters.wake_all();
        }
        if let Some(fetcher_queue) = fetcher_queue {
            fetcher_queue.wake();
        }
    }

    /// Logs a failed write or sync, and wakes all waiting tasks so that they see the failure.
    fn on_sync_failed(&self, error: &LogError) {
        tracing::error!(
            topic = %self.id.topic,
            partition = self.id.index,
            %error,
            "the log is fenced: a write or sync failed"
        );
        self.high_watermark_waiters.wake_all();
        self.leader_ack_waiters.wake_all();
        self.wake_fetcher();
    }

    /// Called when the log was closed because it was idle. Caches its offsets, so that requests for
    /// them need not reopen it, and drops the reference to it.
    fn on_idle_close(&self, log: &Log) {
        self.apply_event(|replica| replica.on_log_opened(log_ends_of(log)));
        self.is_log_start_explicit
            .store(log.is_start_explicit(), Ordering::Release);
        self.had_ended_transactions
            .store(log.has_ended_transactions(), Ordering::Release);
        self.closed_last_stable.store(
            log.last_stable_offset(self.high_watermark()).0,
            Ordering::Release,
        );
        self.closed_log_start
            .store(log.log_start().0, Ordering::Release);
        self.closed_last_epoch
            .store(log.last_epoch().0, Ordering::Release);
        if log.first_open_transaction().is_some() {
            // Only the log knows the last stable offset.
            self.are_offsets_known.store(false, Ordering::Release);
        }

        // The log may have been reopened meanwhile, and the new one has to stay.
        let current = self.log.load();
        if current
            .as_deref()
            .is_some_and(|current| std::ptr::eq(current, log))
        {
            self.log.compare_and_swap(&*current, None);
        }
        self.wake_fetcher();
    }
}
