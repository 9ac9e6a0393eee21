//! One consumer of a group: the queues that it reads on this broker, and how it settles their
//! records.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coordinators::queue::{
    AcknowledgeType, AcknowledgedRange, ConsumerId, NotAcquired, QueueConfig,
};
use env::clock::Deadline;
use parking_lot::Mutex;
use records::Offset;
use records::delivery::QueueId;
use replication::Partition;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::common::{ConsumerStyle, sleep_until, topic_id};
use super::leader_queue::LeaderQueue;
use super::table::Queues;
use replicas::TopicRef;
use replicas::error::PartitionError;

/// A consumer of a share group, or of another kind of queue. Dropping it releases its records.
#[derive(Debug)]
pub struct QueueConsumer {
    pub(super) driver: Arc<Queues>,
    pub(super) group: Arc<str>,
    pub(super) name: ConsumerId,
    pub(super) style: ConsumerStyle,
    /// Notified when a queue may have more to offer.
    pub(super) wakeup: Arc<Notify>,
    /// Counts fetches. A fetch ends when the next one begins.
    pub(super) fetch_sequence: AtomicUsize,
    slots: Mutex<BTreeMap<QueueId, QueueSlot>>,
}

/// A queue that the consumer has subscribed to.
#[derive(Debug)]
struct QueueSlot {
    /// False if the consumer only settles what it still holds.
    is_subscribed: bool,
    queue: Option<Arc<LeaderQueue>>,
    /// The consumer reads only once this version is stored, because the queue may have been reset
    /// before the consumer came.
    required_version: Option<u64>,
    _permit: OwnedSemaphorePermit,
}

/// The consumers of this broker have subscribed to too many queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the consumers of this broker read too many queues")]
pub struct TooManyQueues;

/// Why acknowledgements are not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettleError {
    /// The partition cannot be used here.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// None of the acknowledgements counts.
    #[error(transparent)]
    NotHeld(#[from] NotAcquired),
    /// The group does not allow to renew locks.
    #[error("share.renew.acknowledge.enable is off for this group")]
    RenewalDisabled,
    /// The acknowledgements count, unless the leader changes before they are stored.
    #[error("the acknowledgements were not stored in time")]
    TimedOut,
}

/// The result of opening a queue; `Ok(None)` while it is being loaded or verified.
type OpenOutcome = Result<Option<Arc<LeaderQueue>>, PartitionError>;
pub(super) type OpenedQueue = (QueueId, OpenOutcome);

impl QueueConsumer {
    /// Creates a consumer that reads no queue (share partition) yet. No other consumer of the group
    /// may have its name.
    #[must_use]
    pub fn new(driver: Arc<Queues>, group: Arc<str>, name: ConsumerId) -> QueueConsumer {
        QueueConsumer {
            driver,
            group,
            name,
            style: ConsumerStyle::Batches,
            wakeup: Arc::default(),
            fetch_sequence: AtomicUsize::new(0),
            slots: Mutex::default(),
        }
    }

    /// The consumer's group.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Adds a queue (a share partition) to those that the consumer reads. The next fetch opens it.
    /// Fails if the broker's limit on subscriptions is reached.
    pub fn subscribe(&self, id: QueueId) -> Result<(), TooManyQueues> {
        match self.slots.lock().entry(id) {
            Entry::Occupied(slot) => slot.into_mut().is_subscribed = true,
            Entry::Vacant(slot) => {
                let permit = self.driver.slot_permits.clone().try_acquire_owned();
                let _permit = permit.map_err(|_| TooManyQueues)?;
                slot.insert(QueueSlot {
                    is_subscribed: true,
                    queue: None,
                    required_version: None,
                    _permit,
                });
            }
        }
        Ok(())
    }

    /// Stops reading the queues (share partitions) that `is_selected` accepts. The consumer keeps
    /// the records that it has acquired, so an open queue stays in its list for their
    /// acknowledgements.
    pub fn unsubscribe(&self, is_selected: impl Fn(&QueueId) -> bool) {
        self.slots.lock().retain(|id, slot| {
            if is_selected(id) {
                slot.is_subscribed = false;
                slot.required_version = None;
            }
            self.leave_if_closed(slot);
            slot.is_subscribed || slot.queue.is_some()
        });
    }

    /// Ends any fetch that is waiting, and returns the sequence number of the new one.
    pub(super) fn begin_fetch(&self) -> usize {
        let sequence = self
            .fetch_sequence
            .fetch_add(1, Ordering::AcqRel)
            .wrapping_add(1);
        self.wakeup.notify_waiters();
        sequence
    }

    /// Releases all records that the consumer has acquired, and leaves all its queues (share
    /// partitions).
    pub fn close(&self) {
        // Ends a fetch that is waiting.
        self.begin_fetch();
        let now = self.driver.node.env.clock.monotonic();
        let config = self.queue_config();
        let slots = std::mem::take(&mut *self.slots.lock());
        for queue in slots.into_values().filter_map(|slot| slot.queue) {
            queue.update_machine(&config, |machine| {
                machine.release_all(&self.name, now, &config);
            });
            queue.remove_consumer(&self.wakeup);
        }
    }

    /// Applies acknowledgements to a queue at once. The future waits until they are stored, and may
    /// be dropped.
    pub fn acknowledge(
        &self,
        id: QueueId,
        acknowledgements: &[AcknowledgedRange],
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        self.driver
            .await_stored(self.apply_acknowledgements(id, acknowledgements))
    }

    pub(super) fn queue_config(&self) -> QueueConfig {
        self.driver.queue_config(&self.group, self.style)
    }

    /// Applies a consumer's acknowledgements to the in-memory state of a queue (a share partition).
    /// Returns the queue, and the version of its state that has to be stored before they are
    /// confirmed.
    fn apply_acknowledgements(
        &self,
        id: QueueId,
        acknowledgements: &[AcknowledgedRange],
    ) -> Result<(Arc<LeaderQueue>, u64), SettleError> {
        // Fails unless this broker leads the partition.
        self.leader_partition(id)?;
        if acknowledgements
            .iter()
            .any(|(_, kind)| *kind == AcknowledgeType::Renew)
            && !self
                .driver
                .node
                .group_settings(&self.group)
                .queue
                .renew_enabled
        {
            return Err(SettleError::RenewalDisabled);
        }

        let first_offset = acknowledgements
            .first()
            .map_or(Offset::ZERO, |(offsets, _)| offsets.start);
        let not_acquired = NotAcquired(first_offset);
        let queue = self
            .slots
            .lock()
            .get(&id)
            .and_then(|slot| slot.queue.clone());
        let queue = queue
            .filter(|queue| queue.is_current())
            .ok_or(not_acquired)?;

        let now = self.driver.node.env.clock.monotonic();
        let config = self.queue_config();
        let result = queue.update_machine(&config, |machine| {
            machine
                .acknowledge(&self.name, acknowledgements, (now, &config))
                .map(|()| machine.version())
        });
        // A queue that is still loading has no acquired records.
        let version = result.unwrap_or(Err(not_acquired))?;
        Ok((queue, version))
    }

    /// The queues that the consumer reads. Opens those that are not open.
    pub(super) fn open_subscribed_queues(&self) -> Vec<OpenedQueue> {
        let mut slots = self.slots.lock();
        let subscribed = slots.iter_mut().filter(|(_, slot)| slot.is_subscribed);
        subscribed
            .map(|(&id, slot)| (id, self.open_queue(id, slot)))
            .collect()
    }

    /// Returns a queue that the consumer has subscribed to. Opens it if it is not open.
    pub(super) fn open_subscribed_queue(&self, id: QueueId) -> OpenOutcome {
        self.slots
            .lock()
            .get_mut(&id)
            .map_or(Ok(None), |slot| self.open_queue(id, slot))
    }

    /// The queues that the consumer has opened.
    pub(super) fn open_queues(&self) -> Vec<Arc<LeaderQueue>> {
        let slots = self.slots.lock();
        slots
            .values()
            .filter_map(|slot| slot.queue.clone())
            .collect()
    }

    /// Makes each open queue check whether its stored state was reset.
    pub(super) fn verify_queues(&self) {
        for queue in self
            .slots
            .lock()
            .values()
            .filter_map(|slot| slot.queue.as_ref())
        {
            queue.force_write();
        }
    }

    /// Adds this consumer to a queue (a share partition), which opens the queue if necessary.
    /// `slot` is the consumer's entry for it.
    ///
    /// The queue's stored state may have been reset, which only a write to its coordinator reveals.
    /// So this forces one write, and returns `None` until that is stored.
    fn open_queue(&self, id: QueueId, slot: &mut QueueSlot) -> OpenOutcome {
        self.leave_if_closed(slot);
        let partition = self.leader_partition(id)?;
        let join = || {
            self.driver
                .join_queue(&self.group, self.style, id, partition, self.wakeup.clone())
        };
        let queue = slot.queue.get_or_insert_with(join);
        let version = *slot
            .required_version
            .get_or_insert_with(|| queue.force_write());
        Ok(queue.has_stored(version).then(|| queue.clone()))
    }

    fn leave_if_closed(&self, slot: &mut QueueSlot) {
        if let Some(queue) = slot.queue.take_if(|queue| !queue.is_current()) {
            queue.remove_consumer(&self.wakeup);
            slot.required_version = None;
        }
    }

    /// The partition of a queue. Fails unless this broker leads it and is in contact with the
    /// quorum.
    fn leader_partition(&self, id: QueueId) -> Result<Arc<Partition>, PartitionError> {
        // Another leader may be delivering the same records.
        if self.driver.node.is_cut_off_from_quorum() {
            return Err(PartitionError::NotLeader);
        }
        self.driver
            .replicas
            .topic(TopicRef::Id(topic_id(id.topic)))?
            .leader_partition(id.partition)
    }
}

impl Queues {
    /// Waits until an acknowledgement is durable. `applied` has the queue (share partition) that it
    /// has changed, and the version of that queue's state that has to be stored.
    ///
    /// Fails with `NotLeader` if the queue is closed first, and after the write timeout, which
    /// starts with this call.
    pub(super) fn await_stored(
        &self,
        applied: Result<(Arc<LeaderQueue>, u64), SettleError>,
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        let deadline = Deadline::after(self.node.config().share_write_timeout);
        async move {
            let (queue, version) = applied?;
            tokio::select! {
                biased;
                is_stored = queue.await_stored(version) => {
                    if is_stored { Ok(()) } else { Err(PartitionError::NotLeader.into()) }
                }
                () = sleep_until(deadline) => Err(SettleError::TimedOut),
            }
        }
    }
}

impl Drop for QueueConsumer {
    fn drop(&mut self) {
        self.close();
    }
}
