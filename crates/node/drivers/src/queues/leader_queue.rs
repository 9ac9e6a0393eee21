//! One queue at the leader of its partition, for one leader epoch.
//!
//! It is loading, then running, then closed. Every change goes through
//! [`LeaderQueue::update_machine`], which wakes each task that has something to do afterwards. The
//! lock is held for the state machine only.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordinators::queue::{FetchBudget, QueueConfig, SharePartition, keyed};
use parking_lot::Mutex;
use records::delivery::{DeadLetterAttempt, QueueId, QueueState};
use records::{LeaderEpoch, Offset};
use replication::Partition;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};

use super::match_pass::{NextMatches, PassMember};
use replicas::entries::RecordWindow;

/// The records that a queue has read last, with their reservation in the cache of leases.
pub(super) type CachedWindow = Option<(RecordWindow, OwnedSemaphorePermit)>;

/// Wakes the loops of a group's task.
#[derive(Debug, Default)]
pub(super) struct GroupSignals {
    pub(super) load: Notify,
    pub(super) store: Notify,
    /// Ends the pause between two writes, because a task waits for the next one.
    pub(super) store_now: Notify,
    pub(super) timers: Notify,
    pub(super) dead_letters: Notify,
}

/// Dead letters that a write with an unknown outcome may have stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct PossibleDeadLetters {
    pub(super) attempt: DeadLetterAttempt,
    /// Their records are below this offset of the queue's partition.
    pub(super) source_end: Offset,
}

/// Counts the records that a queue has lost without delivering them, until its group's task reports
/// them.
#[derive(Debug, Default)]
pub(super) struct DropCounts {
    /// Records that were below the start of the log.
    pub(super) deleted: i64,
    /// The start of the log when `deleted` last grew.
    pub(super) log_start: Offset,
    /// Records that compaction has removed.
    pub(super) compacted: i64,
    /// Records that have reached the delivery limit.
    pub(super) over_delivery_limit: i64,
    /// Drops that come one by one get no further line in the log before this time.
    pub(super) quiet_until: Duration,
}

/// A queue (share partition) whose partition this broker leads.
#[derive(Debug)]
pub(super) struct LeaderQueue {
    pub(super) id: QueueId,
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    /// Held while a consumer reads and acquires, so that the others do not read the same batches in
    /// vain.
    pub(super) read_lock: tokio::sync::Mutex<CachedWindow>,
    /// The epoch of the last unclean election of the partition that stores the queue's state, as it
    /// was when the queue was opened.
    pub(super) state_election_epoch: LeaderEpoch,
    /// The queue has only the records of one key, so most records of the partition belong to
    /// others.
    is_keyed: bool,
    /// Locked after `state`.
    pub(super) drop_counts: Mutex<DropCounts>,
    /// Set while an attempt with an unknown outcome may have written some of the dead letters.
    /// Locked after `state`.
    pub(super) possible_dead_letters: Mutex<Option<PossibleDeadLetters>>,
    /// Its list of matches, while its subscription has key filters. The lock is held for a copy.
    pub(super) pass_member: Mutex<Weak<PassMember>>,
    state: Mutex<LeaderQueueState>,
    /// The version that the coordinator has. `None` once the queue is closed.
    stored_version: watch::Sender<Option<u64>>,
    signals: Arc<GroupSignals>,
}

#[derive(Debug, Default)]
struct LeaderQueueState {
    /// `None` while the queue is loading.
    machine: Option<SharePartition>,
    state_epoch: i32,
    consumers: Vec<Arc<Notify>>,
    /// New consumers wait until this version is stored.
    awaited_version: u64,
}

impl LeaderQueueState {
    fn wake_consumers(&self) {
        for consumer in &self.consumers {
            consumer.notify_one();
        }
    }
}

impl LeaderQueue {
    /// Creates the queue `name` (a share partition) on a partition that this node leads. Its state
    /// is not loaded yet.
    ///
    /// `state_election_epoch` is that of the last unclean election in the queue's partition of
    /// `__share_group_state`.
    pub(super) fn new(
        id: QueueId,
        partition: Arc<Partition>,
        name: &str,
        signals: Arc<GroupSignals>,
        state_election_epoch: LeaderEpoch,
    ) -> LeaderQueue {
        LeaderQueue {
            id,
            state_election_epoch,
            is_keyed: keyed::key_of(name).is_some(),
            drop_counts: Mutex::default(),
            possible_dead_letters: Mutex::default(),
            epoch: partition.leader_epoch(),
            partition,
            read_lock: tokio::sync::Mutex::default(),
            pass_member: Mutex::default(),
            state: Mutex::default(),
            stored_version: watch::Sender::new(Some(0)),
            signals,
        }
    }

    /// Whether the queue is not closed, and this broker still leads in its epoch.
    pub(super) fn is_current(&self) -> bool {
        let partition = &self.partition;
        // Only a closed queue lacks version 0.
        self.has_stored(0)
            && partition.is_leader()
            && !partition.is_stopped()
            && partition.leader_epoch() == self.epoch
    }

    /// Installs the loaded state of the queue (share partition), and wakes the loops of its group's
    /// task. The first write stores the start offset, and nothing is delivered before that.
    pub(super) fn finish_loading(&self, mut machine: SharePartition, stored: &QueueState) {
        machine.force_write();
        // The previous leader may have written dead letters for the records that still wait for
        // one.
        *self.possible_dead_letters.lock() =
            stored
                .dead_letter_attempt
                .map(|attempt| PossibleDeadLetters {
                    attempt,
                    source_end: machine.end_offset(),
                });
        let mut state = self.state.lock();
        state.machine = Some(machine);
        state.state_epoch = stored.state_epoch;
        self.signals.store.notify_one();
        self.signals.timers.notify_one();
        self.signals.dead_letters.notify_one();
    }

    /// Closes the queue, and wakes all tasks that wait for it.
    pub(super) fn close(&self) {
        self.stored_version.send_replace(None);
        self.state.lock().wake_consumers();
    }

    /// Adds a consumer.
    pub(super) fn add_consumer(&self, consumer: Arc<Notify>) {
        self.state.lock().consumers.push(consumer);
    }

    /// Forces a write of the queue's state, and returns the version that it will store. The
    /// coordinator rejects that write if the queue was reset or deleted, or has another leader. So
    /// once the version is stored, the state in memory is known to be valid.
    pub(super) fn force_write(&self) -> u64 {
        let mut state = self.state.lock();
        state.awaited_version = match &mut state.machine {
            Some(machine) => {
                machine.force_write();
                machine.version()
            }
            // This is the version of the first write after loading.
            None => 1,
        };

        self.signals.store.notify_one();
        self.signals.store_now.notify_one();
        state.awaited_version
    }

    /// Removes a consumer, and wakes the group's task, which closes idle queues.
    pub(super) fn remove_consumer(&self, consumer: &Arc<Notify>) {
        self.state
            .lock()
            .consumers
            .retain(|other| !Arc::ptr_eq(other, consumer));
        self.signals.store.notify_one();
    }

    /// Whether closing the queue (share partition) would disturb nobody and lose nothing: it has no
    /// consumers, no unstored changes, no running timer, and no dead letter to write.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        let has_no_work = |machine: &SharePartition| {
            self.has_stored(machine.version())
                && machine.deadline().is_none()
                && machine.dead_ranges().next().is_none()
        };
        state.consumers.is_empty() && state.machine.as_ref().is_none_or(has_no_work)
    }

    /// Calls `read` with the queue's state machine. `None` while the queue is loading.
    pub(super) fn with_machine<T>(&self, read: impl FnOnce(&SharePartition) -> T) -> Option<T> {
        self.state.lock().machine.as_ref().map(read)
    }

    /// Changes the state machine of the queue (share partition), and wakes each task for which the
    /// change brings work: the loops that store, write dead letters and run timers, and the
    /// consumers. Returns the result of `change`, or `None` while the queue is loading.
    pub(super) fn update_machine<T>(
        &self,
        config: &QueueConfig,
        change: impl FnOnce(&mut SharePartition) -> T,
    ) -> Option<T> {
        let next_available = |machine: &SharePartition| {
            machine.next_acquirable_offset(Offset::ZERO, &FetchBudget::strict(1), config)
        };
        let mut state = self.state.lock();
        let has_no_consumers = state.consumers.is_empty();
        let machine = state.machine.as_mut()?;

        let old_version = machine.version();
        let old_deadline = machine.deadline();
        let old_available = next_available(machine);
        let result = change(machine);

        let has_changed = machine.version() > old_version;
        // The store loop also closes a queue without consumers.
        if has_changed || has_no_consumers {
            self.signals.store.notify_one();
        }
        if has_changed && machine.dead_ranges().next().is_some() {
            self.signals.dead_letters.notify_one();
        }
        if is_sooner(machine.deadline(), old_deadline) {
            self.signals.timers.notify_one();
        }
        if is_sooner(next_available(machine), old_available) {
            state.wake_consumers();
        }
        Some(result)
    }

    /// Skips offsets at which the log has nothing to deliver, in `machine`, the state of this queue
    /// (share partition). Counts those whose records were deleted or compacted away as dropped.
    pub(super) fn skip_missing(&self, machine: &mut SharePartition, offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }

        // The offsets fall into three parts: deleted ones up to `log_start`, compacted ones up to
        // `cleaned_end`, and the rest.
        let clamp = |offset: Offset| offset.clamp(offsets.start, offsets.end);
        // A queue for one key cannot tell whether the records that it never reached had that key,
        // so it does not count them.
        let counted_end = if self.is_keyed {
            clamp(machine.end_offset())
        } else {
            offsets.end
        };
        let log_start = clamp(self.partition.log_start()).min(counted_end);
        let cleaned_end = if self.partition.config().cleanup.compact {
            self.partition
                .log_if_open()
                .and_then(|log| log.cleaned_end())
                .unwrap_or(counted_end)
        } else {
            log_start
        };
        let cleaned_end = cleaned_end.clamp(log_start, counted_end);

        self.count_deleted(machine.skip(offsets.start..log_start), log_start);
        self.drop_counts.lock().compacted += machine.skip(log_start..cleaned_end);
        let log = self.partition.log_if_open();
        // Retention can also free records in the middle of the log.
        for freed in log
            .iter()
            .flat_map(|log| log.removed_ranges_in(&(cleaned_end..counted_end)))
        {
            self.count_deleted(machine.skip(freed.clone()), freed.end);
        }
        machine.skip(cleaned_end..offsets.end);
    }

    /// Moves a queue without matches to the position of its pass, so that the records of others do
    /// not count as its backlog. That causes a write.
    pub(super) fn advance_to_pass(&self, config: &QueueConfig) {
        let Some(member) = self.pass_member.lock().upgrade() else {
            return;
        };
        if let Some(from) = self.with_machine(SharePartition::end_offset)
            && let NextMatches::Absent { end } = member.next_matches(from)
            && end > from
        {
            self.update_machine(config, |machine| machine.skip(from..end));
        }
    }

    /// Counts `count` undelivered records that were below `log_start` as dropped.
    pub(super) fn count_deleted(&self, count: i64, log_start: Offset) {
        if count > 0 {
            let mut drop_counts = self.drop_counts.lock();
            drop_counts.deleted += count;
            drop_counts.log_start = log_start;
        }
    }

    /// Takes the delivery state of the queue (share partition) that has changed since the last
    /// write to its coordinator. Also returns the version of the state that this write stores.
    /// `None` if there is nothing new, or the queue is loading.
    pub(super) fn take_changes(&self) -> Option<(QueueState, u64)> {
        let mut state = self.state.lock();
        let state_epoch = state.state_epoch;
        let machine = state.machine.as_mut()?;
        if self.has_stored(machine.version()) {
            return None;
        }

        let (start, ranges) = machine.take_changes();
        // Count the records that were discarded at the delivery limit, to report them as dropped.
        self.drop_counts.lock().over_delivery_limit += machine.take_exhausted_count();
        let changes = QueueState {
            id: self.id,
            state_epoch,
            leader_epoch: self.epoch,
            start: Some(start),
            // The coordinator counts the done records itself.
            done: 0,
            ranges,
            dead_letter_attempt: self
                .possible_dead_letters
                .lock()
                .map(|possible| possible.attempt),
        };
        Some((changes, machine.version()))
    }

    /// Records that the coordinator has stored a version of the queue's state, and wakes new
    /// consumers that wait for it. A closed queue stays closed.
    pub(super) fn set_stored_version(&self, version: u64) {
        let state = self.state.lock();
        let is_awaited = !self.has_stored(state.awaited_version);
        self.stored_version
            .send_modify(|stored| *stored = stored.map(|_| version));
        if is_awaited {
            state.wake_consumers();
        }
    }

    /// Whether the queue is open, and the coordinator has this version or a later one.
    pub(super) fn has_stored(&self, version: u64) -> bool {
        *self.stored_version.borrow() >= Some(version)
    }

    /// Waits until the coordinator has stored a version of the queue's state, and asks for that
    /// write at once. Returns false if the queue is closed instead.
    pub(super) async fn await_stored(&self, version: u64) -> bool {
        let mut receiver = self.stored_version.subscribe();
        if !self.has_stored(version) {
            self.signals.store_now.notify_one();
        }
        let result = receiver
            .wait_for(|stored| stored.is_none_or(|stored| stored >= version))
            .await;
        result.is_ok_and(|stored| stored.is_some())
    }
}

/// Whether `new` comes before `old`, where `None` means never.
fn is_sooner<T: Ord>(new: Option<T>, old: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}
