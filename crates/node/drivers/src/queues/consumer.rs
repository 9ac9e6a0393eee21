//! One consumer of a group: the queues that it reads on this broker, and how it settles their records.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coordinators::queue::{Holder, NotHeld, Rules, Settlement, Verdict};
use env::clock::Deadline;
use parking_lot::Mutex;
use records::Offset;
use records::delivery::QueueId;
use replication::Partition;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::led::LedQueue;
use super::table::Queues;
use super::terms::{ConsumerStyle, sleep_until, topic_id};
use replicas::TopicRef;
use replicas::error::PartitionError;

/// A consumer. Dropping it releases its records.
#[derive(Debug)]
pub struct Consumer {
    pub(super) driver: Arc<Queues>,
    pub(super) group: Arc<str>,
    pub(super) name: Holder,
    pub(super) style: ConsumerStyle,
    /// Notified when a queue may have more to offer.
    pub(super) woken: Arc<Notify>,
    /// Counts fetches. A fetch ends when the next one begins.
    pub(super) fetch_number: AtomicUsize,
    slots: Mutex<BTreeMap<QueueId, QueueSlot>>,
}

/// A queue that the consumer has subscribed to.
#[derive(Debug)]
struct QueueSlot {
    /// False if the consumer only settles what it still holds.
    is_read: bool,
    queue: Option<Arc<LedQueue>>,
    /// The consumer reads only once this version is stored, because the queue may have been reset before the consumer came.
    verified_at: Option<u64>,
    _permit: OwnedSemaphorePermit,
}

/// The consumers of this broker have subscribed to too many queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the consumers of this broker read too many queues")]
pub struct TooManyQueues;

/// Why verdicts are not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettleError {
    /// The partition cannot be used here.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// None of the verdicts counts.
    #[error(transparent)]
    NotHeld(#[from] NotHeld),
    /// The group does not allow to renew locks.
    #[error("share.renew.acknowledge.enable is off for this group")]
    NoRenewal,
    /// The verdicts count, unless the leader changes before they are stored.
    #[error("the acknowledgements were not stored in time")]
    TimedOut,
}

/// The result of opening a queue; `Ok(None)` while it is being loaded or verified.
type OpenOutcome = Result<Option<Arc<LedQueue>>, PartitionError>;
pub(super) type Source = (QueueId, OpenOutcome);

impl Consumer {
    /// A consumer that reads no queue yet. No other consumer of the group may have its name.
    #[must_use]
    pub fn new(driver: Arc<Queues>, group: Arc<str>, name: Holder) -> Consumer {
        Consumer {
            driver,
            group,
            name,
            style: ConsumerStyle::Batches,
            woken: Arc::default(),
            fetch_number: AtomicUsize::new(0),
            slots: Mutex::default(),
        }
    }

    /// The consumer's group.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Adds a queue to those that the consumer reads.
    pub fn subscribe(&self, id: QueueId) -> Result<(), TooManyQueues> {
        match self.slots.lock().entry(id) {
            Entry::Occupied(slot) => slot.into_mut().is_read = true,
            Entry::Vacant(slot) => {
                let permit = self.driver.slot_permits.clone().try_acquire_owned();
                let _permit = permit.map_err(|_| TooManyQueues)?;
                slot.insert(QueueSlot { is_read: true, queue: None, verified_at: None, _permit });
            }
        }
        Ok(())
    }

    /// Stops reading some queues. The consumer keeps the records that it holds.
    pub fn unsubscribe(&self, which: impl Fn(&QueueId) -> bool) {
        self.slots.lock().retain(|id, slot| {
            if which(id) {
                slot.is_read = false;
                slot.verified_at = None;
            }
            self.leave_if_closed(slot);
            slot.is_read || slot.queue.is_some()
        });
    }

    /// Ends any fetch that is waiting, and returns the number of the new one.
    pub(super) fn begin_fetch(&self) -> usize {
        let fetch_number = self.fetch_number.fetch_add(1, Ordering::AcqRel).wrapping_add(1);
        self.woken.notify_waiters();
        fetch_number
    }

    /// Releases all records, and stops reading.
    pub fn close(&self) {
        self.begin_fetch();
        let now = self.driver.node.env.clock.monotonic();
        let rules = self.rules();
        let slots = std::mem::take(&mut *self.slots.lock());
        for queue in slots.into_values().filter_map(|slot| slot.queue) {
            queue.change(&rules, |machine| machine.abandon(&self.name, now, &rules));
            queue.leave(&self.woken);
        }
    }

    /// Applies verdicts at once. The future waits until they are stored, and may be dropped.
    pub fn settle(
        &self,
        id: QueueId,
        settlements: &[Settlement],
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        self.driver.confirm(self.apply(id, settlements))
    }

    pub(super) fn rules(&self) -> Rules {
        self.driver.queue_rules(&self.group, self.style)
    }

    /// Applies verdicts to a queue's state machine. Returns the queue, and the version that has to be stored.
    fn apply(
        &self,
        id: QueueId,
        settlements: &[Settlement],
    ) -> Result<(Arc<LedQueue>, u64), SettleError> {
        self.partition(id)?;
        if settlements.iter().any(|(_, verdict)| *verdict == Verdict::Renew)
            && !self.driver.node.group_settings(&self.group).queue.renew_enabled
        {
            return Err(SettleError::NoRenewal);
        }

        let first_offset = settlements.first().map_or(Offset::ZERO, |(offsets, _)| offsets.start);
        let not_held = NotHeld(first_offset);
        let queue = self.slots.lock().get(&id).and_then(|slot| slot.queue.clone());
        let queue = queue.filter(|queue| queue.is_current()).ok_or(not_held)?;

        let now = self.driver.node.env.clock.monotonic();
        let rules = self.rules();
        let settled = queue.change(&rules, |machine| {
            machine.settle(&self.name, settlements, (now, &rules)).map(|()| machine.version())
        });
        // A queue that is still loading has no held records.
        let version = settled.unwrap_or(Err(not_held))?;
        Ok((queue, version))
    }

    /// The queues that the consumer reads. Opens those that are not open.
    pub(super) fn sources(&self) -> Vec<Source> {
        let mut slots = self.slots.lock();
        let read = slots.iter_mut().filter(|(_, slot)| slot.is_read);
        read.map(|(&id, slot)| (id, self.open(id, slot))).collect()
    }

    /// Returns a queue that the consumer has subscribed to. Opens it if it is not open.
    pub(super) fn source(&self, id: QueueId) -> OpenOutcome {
        self.slots.lock().get_mut(&id).map_or(Ok(None), |slot| self.open(id, slot))
    }

    /// Makes each open queue check whether its stored state was reset.
    pub(super) fn verify(&self) {
        for queue in self.slots.lock().values().filter_map(|slot| slot.queue.as_ref()) {
            queue.verify();
        }
    }

    /// Joins a queue if necessary. Returns it once a write has proved that its stored state was not reset.
    fn open(&self, id: QueueId, slot: &mut QueueSlot) -> OpenOutcome {
        self.leave_if_closed(slot);
        let partition = self.partition(id)?;
        let join = || self.driver.join(&self.group, self.style, id, partition, self.woken.clone());
        let queue = slot.queue.get_or_insert_with(join);
        let version = *slot.verified_at.get_or_insert_with(|| queue.verify());
        Ok(queue.has_stored(version).then(|| queue.clone()))
    }

    fn leave_if_closed(&self, slot: &mut QueueSlot) {
        if let Some(queue) = slot.queue.take_if(|queue| !queue.is_current()) {
            queue.leave(&self.woken);
            slot.verified_at = None;
        }
    }

    /// The partition of a queue. Fails unless this broker leads it and is in contact with its cluster.
    fn partition(&self, id: QueueId) -> Result<Arc<Partition>, PartitionError> {
        // Another leader may be delivering the same records.
        if self.driver.node.is_cut_off() {
            return Err(PartitionError::NotLeader);
        }
        self.driver.replicas.topic(TopicRef::Id(topic_id(id.topic)))?.partition(id.partition)
    }
}

impl Queues {
    /// Waits until a version of a queue is stored.
    pub(super) fn confirm(
        &self,
        applied: Result<(Arc<LedQueue>, u64), SettleError>,
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        let until = Deadline::after(self.node.config().share_write_timeout);
        async move {
            let (queue, version) = applied?;
            tokio::select! {
                biased;
                is_stored = queue.stored(version) => {
                    if is_stored { Ok(()) } else { Err(PartitionError::NotLeader.into()) }
                }
                () = sleep_until(until) => Err(SettleError::TimedOut),
            }
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.close();
    }
}
