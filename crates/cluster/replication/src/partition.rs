//! The replica of a partition on this node.
//!
//! Owns the role, the high watermark and the waiting tasks, and opens the log. The log is opened on first
//! use and closed when it is idle; an idle partition costs this struct and a line in the catalogue.
//! [`opening`] opens the log, [`leading`] serves followers, [`following`] copies from a leader.
//! [`appending`] appends as the leader, and [`in_sync`] maintains the in-sync set.
//! [`window`] sends ahead of acknowledgements, and [`context`] has what all partitions of a node share.
//!
//! Invariant: `log_start <= high_watermark <= log_end`. The high watermark is exclusive. Consumers see no
//! record at or above it.
//!
//! Locks, in this order:
//! 1. `opening`: held while the log is opened, so that one caller opens it for all.
//! 2. `cutting`: held while a follower removes records. A change of role waits for it.
//! 3. `leading`: held for reading during an append, for writing while the role changes. So no record is
//!    appended in an epoch that is over, and a leader's log changes only through its own appends.
//! 4. The log's own locks.
//! 5. `state`: the state machine, held for comparisons and never across I/O.
//!
//! Until the log was open once, the high watermark comes from the catalogue, which may be out of date
//! after a crash. Clients therefore get theirs through [`Partition::log`] or [`Partition::at_rest`].

mod appending;
pub(crate) mod context;
mod delay;
mod facts;
mod following;
mod in_sync;
mod leading;
mod leaving;
mod mirror;
mod opening;
mod spans;

pub use self::spans::{Span, Spans};
mod reports;
mod safety;
pub(crate) mod seal;
pub(crate) mod session;
mod tiers;
pub(crate) mod traffic;
mod transactions;
mod trouble;
pub(crate) mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use log::{AppendError, AppendInfo, DurableListener, Log, LogConfig, LogDir, LogError, Syncer};
use metadata::{NodeId, PartitionImage, TopicId};
use parking_lot::{Mutex, RwLock};
use records::{LeaderEpoch, Offset};

use self::context::{Context, Inbox};
use self::leading::AttachedFollower;
use self::opening::OpenState;
use crate::machine::ends::Ends;
use crate::machine::{History as _, Replica, Role};
use crate::throttle::Throttled;
use crate::waiters::{PendingWakeups, Waiters};

pub(crate) use self::following::{CopyOutcome, NextPosition};

pub use self::safety::LogSummary;

/// Identifies a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionId {
    /// The topic's id. A topic that is created later with the same name has another one.
    pub topic_id: TopicId,
    /// The topic's name.
    pub topic: Arc<str>,
    /// The number within the topic, from 0.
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
    pub partitions: AtomicUsize,
    /// What clients have written and read there.
    pub traffic: traffic::Traffic,
}

/// The replica of a partition on this node.
#[derive(Debug)]
pub struct Partition {
    id: PartitionId,
    storage: Arc<Storage>,
    context: Arc<Context>,
    config: ArcSwap<LogConfig>,
    /// The topic has `delivery.delay`.
    delays_delivery: AtomicBool,
    spans: Mutex<Option<Box<Spans>>>,
    log: ArcSwapOption<Log>,
    opening: Mutex<OpenState>,
    cutting: Mutex<()>,
    leading: RwLock<Option<LeaderInfo>>,
    /// The number of its [`seal::Seal`]s.
    seals: std::sync::atomic::AtomicU32,
    /// Changes before the high watermark moves in the new epoch; see [`crate::machine::is_committed`].
    leader_epoch: AtomicI32,
    /// The log was open in this process, so `high_watermark` and `log_start` are correct. False if a
    /// transaction was open when it was closed.
    known: AtomicBool,
    traffic: traffic::Traffic,
    /// The partition is deleted. [`OpenState::Deleted`] says the same, but reading it can block.
    retired: AtomicBool,
    /// A follower may discard committed records, because the topic allows unclean elections.
    may_lose_committed: AtomicBool,
    /// The data directory is an old or unsure copy, so this replica's records are no evidence against a leader until it is in
    /// sync again.
    is_doubted: AtomicBool,
    /// Compaction keeps tombstones and markers from this offset on.
    marks_kept_from: AtomicI64,
    /// See [`metadata::Safety::compared_epoch`].
    compared_epoch: AtomicI32,
    /// The log's first offset. Valid while the log is not open.
    log_start: AtomicI64,
    /// The part of the log that is in the bucket.
    remote: ArcSwapOption<metadata::Remote>,
    /// The first offset of `remote`, or -1 without a remote part. Every read needs it.
    remote_start: AtomicI64,
    /// Set while a new leader has not compared its log with `remote`.
    owed_comparison: Mutex<Option<tiers::BucketComparison>>,
    /// See [`Partition::source_start`].
    source_start: AtomicI64,
    /// [`Log::is_start_decided`], while the log is closed.
    is_start_decided: AtomicBool,
    /// [`Log::has_ended_transactions`], when the log was last closed. True until then.
    had_ended_transactions: AtomicBool,
    /// [`Log::last_stable`], when the log was last closed.
    was_stable_to: AtomicI64,
    /// The epoch of the last record, [`UNKNOWN_EPOCH`] or [`NO_LOG`]. Valid while the log is not open.
    last_epoch: AtomicI32,
    high_watermark: AtomicI64,
    state: Mutex<State>,
    /// The tasks that wait for the high watermark.
    waiters: Waiters,
    /// The tasks that wait only for this replica to store their records (acks=1).
    own_waiters: Waiters,
    replica_count: AtomicUsize,
    min_in_sync: AtomicUsize,
    /// The partition is moving to other brokers.
    is_moving: AtomicBool,
    /// See [`Partition::set_paused`].
    is_paused: AtomicBool,
    /// `None` while all replicas are in sync.
    throttled: ArcSwapOption<Throttled>,
    /// The [`Partition::damage_digest`] that no other replica could repair, or 0.
    beyond_repair: std::sync::atomic::AtomicU32,
}

/// The log has to be opened to learn the epoch of its last record.
const UNKNOWN_EPOCH: i32 = -2;

/// The partition was never written to, so there is no log to open.
const NO_LOG: i32 = -3;

/// What an append has to know of the leader's state. It is a copy, so that appends need not take the `state` lock.
#[derive(Clone, Copy, Debug)]
struct LeaderInfo {
    epoch: LeaderEpoch,
    in_sync: usize,
    /// See [`crate::machine::Leader::is_held_up`].
    is_held_up: bool,
    is_replicated: bool,
    writer: Writer,
}

impl LeaderInfo {
    /// `None` unless the replica leads.
    fn of(replica: &Replica, image: &PartitionImage) -> Option<LeaderInfo> {
        let Role::Leader(leader) = replica.role() else { return None };
        let is_mirrored = image.mirror.as_ref().is_some_and(|it| it.is_read_only());
        Some(LeaderInfo {
            epoch: replica.epoch(),
            in_sync: leader.in_sync(),
            is_held_up: leader.is_held_up(),
            is_replicated: leader.is_replicated(),
            writer: if is_mirrored { Writer::Mirror } else { Writer::Anybody },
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
struct State {
    replica: Replica,
    /// The followers that read from here.
    attached: Vec<AttachedFollower>,
    /// The inbox of the task that copies from the leader, if that is another node.
    fetcher: Option<Arc<Inbox>>,
    /// The replicator checks this partition for replicas that fall behind.
    is_watched: bool,
    /// The replicator will ask for another in-sync set.
    is_change_due: bool,
    /// Consumers read from followers, which therefore learn of a new high watermark at once.
    is_read_elsewhere: bool,
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Where the batches are in the log.
    pub info: AppendInfo,
    /// The batches are acknowledged once the high watermark has reached this offset, their exclusive end,
    /// while `epoch` lasts; see [`Partition::outcome`].
    pub acknowledged_at: Offset,
    /// The leader epoch in which they were appended.
    pub epoch: LeaderEpoch,
}

/// Why an append was refused.
#[derive(Debug, thiserror::Error)]
pub enum AppendRefusal {
    /// The log refused the batches.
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
pub enum Unacknowledged {
    /// The log was fenced before they were held by all in-sync replicas.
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
    /// A replica on this node, in the role that the image gives it. The log is opened on first use.
    ///
    /// The image must not be older than this process's registration as a broker: in an earlier leader
    /// epoch, this node may have had records that it lost since.
    ///
    /// Until [`Partition::set_min_in_sync`] is called, records count only if all replicas are in sync.
    #[must_use]
    pub fn new(
        id: PartitionId,
        storage: Arc<Storage>,
        config: Arc<LogConfig>,
        delays_delivery: bool,
        image: &PartitionImage,
        context: &Arc<Context>,
    ) -> Arc<Partition> {
        let resting = storage.dir.resting(id.topic_id.0, id.index);
        let start = resting.map_or(Offset::ZERO, |log| log.log_start);
        let end = resting.map_or(Offset::ZERO, |log| log.log_end);
        let remembered = storage.dir.saved_high_watermark(id.topic_id.0, id.index);
        // Without other replicas, everything that is durable is committed.
        let high_watermark =
            if image.replicas.len() > 1 { remembered.min(end).max(start) } else { end };

        let partition = Arc::new(Partition {
            delays_delivery: AtomicBool::new(delays_delivery),
            spans: Mutex::default(),
            config: ArcSwap::new(config),
            context: context.clone(),
            log: ArcSwapOption::empty(),
            opening: Mutex::default(),
            cutting: Mutex::default(),
            leading: RwLock::default(),
            seals: Default::default(),
            leader_epoch: AtomicI32::new(LeaderEpoch::NONE.0),
            known: AtomicBool::new(false),
            traffic: traffic::Traffic::default(),
            retired: AtomicBool::new(false),
            may_lose_committed: AtomicBool::new(false),
            is_doubted: AtomicBool::new(context.is_folder_doubted()),
            marks_kept_from: AtomicI64::new(0),
            compared_epoch: AtomicI32::new(0),
            log_start: AtomicI64::new(start.0),
            remote: ArcSwapOption::empty(),
            remote_start: AtomicI64::new(-1),
            owed_comparison: Mutex::new(None),
            source_start: AtomicI64::new(0),
            is_start_decided: false.into(),
            had_ended_transactions: true.into(),
            was_stable_to: AtomicI64::new(0),
            last_epoch: AtomicI32::new(UNKNOWN_EPOCH),
            high_watermark: AtomicI64::new(high_watermark.0),
            state: Mutex::new(State {
                replica: Replica::new(storage.node, high_watermark).remembering(remembered),
                attached: Vec::new(),
                fetcher: None,
                is_watched: false,
                is_change_due: false,
                is_read_elsewhere: false,
            }),
            waiters: Waiters::default(),
            own_waiters: Waiters::default(),
            replica_count: AtomicUsize::new(image.replicas.len()),
            min_in_sync: AtomicUsize::new(1),
            is_moving: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            throttled: ArcSwapOption::empty(),
            beyond_repair: 0.into(),
            id,
            storage,
        });

        partition.waiters.reached(high_watermark);
        partition.storage.partitions.fetch_add(1, Ordering::Relaxed);
        // Only beginning an epoch in an open log can fail.
        let _ = partition.update(image);
        partition
    }

    /// Applies a change of the metadata: the role, the leader, the epochs, the replicas and the in-sync
    /// set. Ends the waits of an earlier leader epoch. Waits until the log has been truncated, if that is
    /// under way, so it must not run on a thread that serves connections.
    pub fn update(self: &Arc<Partition>, image: &PartitionImage) -> Result<(), LogError> {
        if self.is_retired() {
            return Ok(());
        }

        let _opened = self.set_remote(image);
        let _fitting = self.needs_fit_to_mirror(image).then(|| self.log());
        let _uncut = self.cutting.lock();
        let leaderless = self.fit_to_mirror(image).or_else(|| self.check_remote(image));
        let image = leaderless.as_ref().unwrap_or(image);
        self.replica_count.store(image.replicas.len(), Ordering::Relaxed);
        self.protect(image);

        let (has_new_epoch, begun) = {
            let mut leading = self.leading.write();
            // With an outdated end, a leader would admit a follower that lacks committed records.
            let was_open = self.log.load().is_some()
                || self.last_epoch.load(Ordering::Acquire) > UNKNOWN_EPOCH;
            let ends = self.ends().filter(|_| was_open);
            let mut state = self.state.lock();
            let before = state.replica.epoch();
            let moved = state.replica.assign(image, ends);
            let epoch = state.replica.epoch();
            assert!(epoch >= before, "the leader epoch of {:?} would fall", self.id);

            self.leader_epoch.store(epoch.0, Ordering::Release);
            *leading = LeaderInfo::of(&state.replica, image);

            let woken = self.publish(&mut state, moved);
            self.review(&mut state);
            drop(state);
            woken.wake();
            let begun = leading.map_or(Ok(()), |leading| self.begin_epoch(leading.epoch));
            (epoch > before, begun)
        };

        self.readmit_followers(has_new_epoch);
        if has_new_epoch {
            self.waiters.wake_all();
            self.own_waiters.wake_all();
        }

        self.follow_leader();
        begun
    }

    /// Begins an epoch in the log, if it is open. If not, that happens when it is opened.
    fn begin_epoch(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        match self.open_log().map_or(Ok(()), |log| log.begin_epoch(epoch)) {
            Ok(()) | Err(LogError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Requests a sync of everything that is not durable yet. Does not wait for it.
    pub fn flush(&self) {
        if let Some(log) = self.open_log()
            && log.log_end() > log.durable_end()
        {
            self.storage.syncer.request(&log);
        }
    }

    /// Changes the log's settings.
    pub fn set_config(&self, config: Arc<LogConfig>) {
        self.config.store(config.clone());
        if let Some(log) = self.open_log() {
            log.set_config(config);
        }
    }

    /// Sets `min.insync.replicas`: the high watermark moves only while as many replicas are in sync, or
    /// all if there are fewer.
    pub fn set_min_in_sync(&self, count: usize) {
        self.min_in_sync.store(count, Ordering::Relaxed);
        self.change(|replica| replica.set_min_in_sync(count));
    }

    /// Sets whether this replica may discard committed records that its leader does not have (`unclean.leader.election.enable`).
    /// If not, it keeps them and stops following.
    pub fn set_unclean_allowed(self: &Arc<Partition>, is_allowed: bool) {
        let before = self.may_lose_committed.swap(is_allowed, Ordering::AcqRel);
        if is_allowed && !before {
            self.follow_leader();
        }
    }

    /// The log's settings.
    #[must_use]
    pub fn config(&self) -> Arc<LogConfig> {
        self.config.load_full()
    }

    /// The failure that fenced the log directory, if any.
    #[must_use]
    pub fn fenced(&self) -> Option<&LogError> {
        self.storage.dir.fenced()
    }

    /// Topic and number.
    #[must_use]
    pub fn id(&self) -> &PartitionId {
        &self.id
    }

    /// Whether this node leads the partition.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leading.read().is_some()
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

    /// The first offset on this node's disk. Readers go by [`Partition::log_start`].
    #[must_use]
    pub fn local_start(&self) -> Offset {
        match &*self.log.load() {
            Some(log) => log.log_start(),
            None => Offset(self.log_start.load(Ordering::Acquire)),
        }
    }

    /// Everything below this offset is acknowledged and readable.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire))
    }

    /// Whether this node leads, and its high watermark is not behind what an earlier leader has shown to consumers. Until then,
    /// "the latest offset" cannot be answered. If the log was never opened, call [`Partition::log`] first.
    #[must_use]
    pub fn knows_high_watermark(&self) -> bool {
        match *self.leading.read() {
            Some(leading) if leading.is_replicated => {
                self.state.lock().replica.knows_high_watermark()
            }
            Some(_) => true,
            None => false,
        }
    }

    /// No record below this offset belongs to an open transaction. A closed log does not know its open transactions, so open it first,
    /// unless it is [at rest](Partition::at_rest).
    #[must_use]
    pub fn last_stable(&self) -> Offset {
        let high_watermark = self.high_watermark();
        match &*self.log.load() {
            Some(log) => log.last_stable(high_watermark),
            None => high_watermark,
        }
    }

    /// No record below this offset belongs to an open transaction of the broker's own.
    #[must_use]
    pub fn last_stable_of_broker(&self) -> Offset {
        let high_watermark = self.high_watermark();
        match &*self.log.load() {
            Some(log) => log.last_stable_of_broker(high_watermark),
            None => high_watermark,
        }
    }

    /// The tasks that wait for the high watermark.
    #[must_use]
    pub fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    /// Tells the state machine that this replica holds everything below `end()`. Calls `end` under the lock: a log is not
    /// truncated while its replica is the leader, so a leader never takes an end that was cut off since.
    fn hold(&self, end: impl FnOnce() -> Offset) {
        self.change(|replica| replica.held(end()));
    }

    /// Logs that the records below `end` have passed a step, for `--log-level timeline=trace`.
    fn trace(&self, step: &'static str, end: Offset) {
        tracing::trace!(target: "timeline", %step, topic = %self.id.topic, partition = self.id.index, %end);
    }

    /// Applies an event to the state machine. If `event` returns a new high watermark, publishes it and wakes the waiting tasks.
    fn change(&self, event: impl FnOnce(&mut Replica) -> Option<Offset>) {
        let mut state = self.state.lock();
        let moved = event(&mut state.replica);
        let woken = self.publish(&mut state, moved);
        drop(state);
        woken.wake();
    }

    /// Publishes the high watermark if it has `moved`. Returns the tasks that waited for it, which the caller wakes after
    /// releasing the lock.
    fn publish(&self, state: &mut State, moved: Option<Offset>) -> PendingWakeups {
        let Some(high_watermark) = moved else { return PendingWakeups::default() };
        self.trace("committed", high_watermark);
        self.high_watermark.store(high_watermark.0, Ordering::Release);

        let is_urgent = state.is_read_elsewhere;
        for follower in &mut state.attached {
            follower.note_offsets(is_urgent);
        }
        self.context.note_committed(self.replica_count() > 1);
        self.waiters.take_reached(high_watermark)
    }

    /// How far the log reaches, unless it has to be recovered first. A log that this process has not opened may reach further.
    fn ends(&self) -> Option<Ends> {
        if let Some(log) = self.open_log() {
            return Some(ends_of(&log));
        }
        let resting = self.storage.dir.resting(self.id.topic_id.0, self.id.index)?;
        Some(Ends { log_end: resting.log_end, held: resting.log_end })
    }
}

/// The end of the log, and the end of what counts as stored under the topic's durability.
fn ends_of(log: &Log) -> Ends {
    let log_end = log.log_end();
    let held = if log.acknowledges_synced() { log.durable_end() } else { log_end };
    Ends { log_end, held }
}

impl DurableListener for Partition {
    fn durable(&self, _end: Offset) {
        let log = self.log.load();
        let Some(log) = &*log else { return };
        let mut state = self.state.lock();
        let end = log.durable_end();
        self.trace("durable", end);

        let moved = state.replica.held(end);
        let woken = self.publish(&mut state, moved);
        let fetcher = state.fetcher.clone();
        drop(state);
        woken.wake();

        // With one replica, everyone waits for the high watermark.
        if self.replica_count() > 1 {
            self.own_waiters.wake_all();
        }
        if let Some(fetcher) = fetcher {
            fetcher.wake();
        }
    }

    fn failed(&self, error: &LogError) {
        tracing::error!(
            topic = %self.id.topic,
            partition = self.id.index,
            %error,
            "the log is fenced: a write or sync failed"
        );
        self.waiters.wake_all();
        self.own_waiters.wake_all();
        self.wake_fetcher();
    }

    fn rested(&self, log: &Log) {
        self.change(|replica| replica.opened(ends_of(log)));
        self.is_start_decided.store(log.is_start_decided(), Ordering::Release);
        self.had_ended_transactions.store(log.has_ended_transactions(), Ordering::Release);
        self.was_stable_to.store(log.last_stable(self.high_watermark()).0, Ordering::Release);
        self.log_start.store(log.log_start().0, Ordering::Release);
        self.last_epoch.store(log.last_epoch().0, Ordering::Release);
        if log.first_open_transaction().is_some() {
            // Only the log knows the last stable offset.
            self.known.store(false, Ordering::Release);
        }

        let current = self.log.load();
        if current.as_deref().is_some_and(|current| std::ptr::eq(current, log)) {
            self.log.compare_and_swap(&*current, None);
        }
        self.wake_fetcher();
    }
}
