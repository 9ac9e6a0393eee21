//! One queue at the leader of its partition, for one leader epoch.
//!
//! It is loading, then running, then closed. Every change goes through [`LedQueue::change`], which wakes each task
//! that has something to do afterwards. The lock is held for the state machine only.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::{Allowance, Queue, Rules, keyed};
use parking_lot::Mutex;
use records::delivery::{QueueId, QueueState};
use records::{LeaderEpoch, Offset};
use replication::Partition;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};

use replicas::entries::Window;

/// The records that a queue has read last, with their reservation in the cache of leases.
pub(super) type CachedWindow = Option<(Window, OwnedSemaphorePermit)>;

/// Wakes the loops of a group's task.
#[derive(Debug, Default)]
pub(super) struct Signals {
    pub(super) load: Notify,
    pub(super) store: Notify,
    /// Ends the pause between two writes, because a task waits for the next one.
    pub(super) hurry: Notify,
    pub(super) timers: Notify,
    pub(super) dead_letters: Notify,
}

/// Counts the records that a queue has lost without delivering them, until its group's task reports them.
#[derive(Debug, Default)]
pub(super) struct DropCounts {
    /// Records that were below the start of the log.
    pub(super) deleted: i64,
    /// The start of the log when `deleted` last grew.
    pub(super) log_start: Offset,
    /// Records that compaction has removed.
    pub(super) compacted: i64,
    /// Records that have reached the delivery limit.
    pub(super) exhausted: i64,
    /// Drops that come one by one get no further line in the log before this time.
    pub(super) quiet_until: Duration,
}

/// A queue that this broker leads.
#[derive(Debug)]
pub(super) struct LedQueue {
    pub(super) id: QueueId,
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    /// Held while a consumer reads and acquires, so that the others do not read the same batches in vain.
    pub(super) reading: tokio::sync::Mutex<CachedWindow>,
    /// The epoch of the last unclean election of the partition that stores the queue's state, as it was when the queue was opened.
    pub(super) state_recovered_in: LeaderEpoch,
    /// The queue has only the records of one key, so most records of the partition belong to others.
    is_keyed: bool,
    /// Locked after `state`.
    pub(super) missed: Mutex<DropCounts>,
    /// Set while an attempt with an unknown outcome may have written some of the dead letters. Locked after `state`.
    pub(super) earlier_letters: Mutex<Option<replicas::EarlierLetters>>,
    state: Mutex<State>,
    /// The version that the coordinator has. `None` once the queue is closed.
    stored: watch::Sender<Option<u64>>,
    signals: Arc<Signals>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the queue is loading.
    machine: Option<Queue>,
    state_epoch: i32,
    consumers: Vec<Arc<Notify>>,
    /// New consumers wait until this version is stored.
    awaited: u64,
}

impl State {
    fn wake_consumers(&self) {
        for consumer in &self.consumers {
            consumer.notify_one();
        }
    }
}

impl LedQueue {
    /// A queue on a partition that this node leads. Its state is not loaded yet.
    pub(super) fn new(
        id: QueueId,
        partition: Arc<Partition>,
        name: &str,
        signals: Arc<Signals>,
        state_recovered_in: LeaderEpoch,
    ) -> LedQueue {
        LedQueue {
            id,
            state_recovered_in,
            is_keyed: keyed::key_of(name).is_some(),
            missed: Mutex::default(),
            earlier_letters: Mutex::default(),
            epoch: partition.leader_epoch(),
            partition,
            reading: tokio::sync::Mutex::default(),
            state: Mutex::default(),
            stored: watch::Sender::new(Some(0)),
            signals,
        }
    }

    /// Whether the queue is not closed, and this broker still leads in its epoch.
    pub(super) fn is_current(&self) -> bool {
        let partition = &self.partition;
        self.has_stored(0)
            && partition.is_leader()
            && !partition.is_retired()
            && partition.leader_epoch() == self.epoch
    }

    /// Installs the loaded state machine, and wakes the group's task. The first write stores the start offset, and nothing is delivered
    /// before that.
    pub(super) fn begin(&self, mut machine: Queue, state_epoch: i32) {
        machine.touch();
        *self.earlier_letters.lock() =
            machine.dead().next().map(|_| replicas::EarlierLetters::Recent);
        let mut state = self.state.lock();
        state.machine = Some(machine);
        state.state_epoch = state_epoch;
        self.signals.store.notify_one();
        self.signals.timers.notify_one();
        self.signals.dead_letters.notify_one();
    }

    /// Closes the queue, and wakes all tasks that wait for it.
    pub(super) fn close(&self) {
        self.stored.send_replace(None);
        self.state.lock().wake_consumers();
    }

    /// Adds a consumer.
    pub(super) fn join(&self, consumer: Arc<Notify>) {
        self.state.lock().consumers.push(consumer);
    }

    /// Forces a write, and returns its version. That version gets stored only if the queue has not been reset or deleted by now.
    pub(super) fn verify(&self) -> u64 {
        let mut state = self.state.lock();
        state.awaited = match &mut state.machine {
            Some(machine) => {
                machine.touch();
                machine.version()
            }
            // This is the version of the first write after loading.
            None => 1,
        };

        self.signals.store.notify_one();
        self.signals.hurry.notify_one();
        state.awaited
    }

    /// Removes a consumer, and wakes the group's task, which closes idle queues.
    pub(super) fn leave(&self, consumer: &Arc<Notify>) {
        self.state.lock().consumers.retain(|other| !Arc::ptr_eq(other, consumer));
        self.signals.store.notify_one();
    }

    /// Whether closing the queue would disturb nobody and lose nothing.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        let is_at_rest = |machine: &Queue| {
            self.has_stored(machine.version())
                && machine.deadline().is_none()
                && machine.dead().next().is_none()
        };
        state.consumers.is_empty() && state.machine.as_ref().is_none_or(is_at_rest)
    }

    /// Looks at the machine. `None` while the queue is loading.
    pub(super) fn look<T>(&self, look: impl FnOnce(&Queue) -> T) -> Option<T> {
        self.state.lock().machine.as_ref().map(look)
    }

    /// Changes the machine, and wakes each task for which the change brings work. `None` while the queue is loading.
    pub(super) fn change<T>(
        &self,
        rules: &Rules,
        change: impl FnOnce(&mut Queue) -> T,
    ) -> Option<T> {
        let is_strict = true;
        let next_offer =
            |machine: &Queue| machine.next(Offset::ZERO, &Allowance::new(1, is_strict), rules);
        let mut state = self.state.lock();
        let is_unused = state.consumers.is_empty();
        let machine = state.machine.as_mut()?;

        let old_version = machine.version();
        let old_deadline = machine.deadline();
        let old_offer = next_offer(machine);
        let result = change(machine);

        let has_changed = machine.version() > old_version;
        if has_changed || is_unused {
            self.signals.store.notify_one();
        }
        if has_changed && machine.dead().next().is_some() {
            self.signals.dead_letters.notify_one();
        }
        if is_sooner(machine.deadline(), old_deadline) {
            self.signals.timers.notify_one();
        }
        if is_sooner(next_offer(machine), old_offer) {
            state.wake_consumers();
        }
        Some(result)
    }

    /// Skips offsets at which the log has nothing to deliver, and notes the records that were removed from there.
    pub(super) fn pass(&self, machine: &mut Queue, offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }

        // The offsets fall into three parts: deleted ones up to `log_start`, compacted ones up to `cleaned_end`, and the rest.
        let clamp = |offset: Offset| offset.clamp(offsets.start, offsets.end);
        let counted_end = if self.is_keyed { clamp(machine.end()) } else { offsets.end };
        let log_start = clamp(self.partition.log_start()).min(counted_end);
        let cleaned_end = if self.partition.config().cleanup.compact {
            self.partition.open_log().and_then(|log| log.cleaned_end()).unwrap_or(counted_end)
        } else {
            log_start
        };
        let cleaned_end = cleaned_end.clamp(log_start, counted_end);

        self.note_deleted(machine.skip(offsets.start..log_start), log_start);
        self.missed.lock().compacted += machine.skip(log_start..cleaned_end);
        let log = self.partition.open_log();
        for freed in log.iter().flat_map(|log| log.freed_among(&(cleaned_end..counted_end))) {
            self.note_deleted(machine.skip(freed.clone()), freed.end);
        }
        machine.skip(cleaned_end..offsets.end);
    }

    /// Notes that `count` waiting records were below the start of the log.
    pub(super) fn note_deleted(&self, count: i64, log_start: Offset) {
        if count > 0 {
            let mut missed = self.missed.lock();
            missed.deleted += count;
            missed.log_start = log_start;
        }
    }

    /// Takes the progress that has to be written, with the version that the write stores. `None` if there is nothing new.
    pub(super) fn take_changes(&self) -> Option<(QueueState, u64)> {
        let mut state = self.state.lock();
        let state_epoch = state.state_epoch;
        let machine = state.machine.as_mut()?;
        if self.has_stored(machine.version()) {
            return None;
        }

        let (start, ranges) = machine.take_changes();
        self.missed.lock().exhausted += machine.take_exhausted();
        let changes = QueueState {
            id: self.id,
            state_epoch,
            leader_epoch: self.epoch,
            start: Some(start),
            done: 0,
            ranges,
        };
        Some((changes, machine.version()))
    }

    /// Notes that the coordinator has stored a version, and wakes new consumers that wait. A closed queue stays closed.
    pub(super) fn set_stored(&self, version: u64) {
        let state = self.state.lock();
        let is_awaited = !self.has_stored(state.awaited);
        self.stored.send_modify(|stored| *stored = stored.map(|_| version));
        if is_awaited {
            state.wake_consumers();
        }
    }

    /// Whether the queue is open, and the coordinator has this version or a later one.
    pub(super) fn has_stored(&self, version: u64) -> bool {
        *self.stored.borrow() >= Some(version)
    }

    /// Waits until a version is stored. Returns false if the queue is closed instead.
    pub(super) async fn stored(&self, version: u64) -> bool {
        let mut stored = self.stored.subscribe();
        if !self.has_stored(version) {
            self.signals.hurry.notify_one();
        }
        let decided = stored.wait_for(|stored| stored.is_none_or(|stored| stored >= version)).await;
        decided.is_ok_and(|stored| stored.is_some())
    }
}

/// Whether `new` comes before `old`, where `None` means never.
fn is_sooner<T: Ord>(new: Option<T>, old: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}
