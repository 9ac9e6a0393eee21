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
use super::terms::{Style, sleep_until, topic_id};
use replicas::TopicRef;
use replicas::error::PartitionError;

/// A consumer. Dropping it releases its records.
#[derive(Debug)]
pub struct Consumer {
    pub(super) driver: Arc<Queues>,
    pub(super) group: Arc<str>,
    pub(super) name: Holder,
    pub(super) style: Style,
    /// Notified when a queue may have more to offer.
    pub(super) woken: Arc<Notify>,
    /// Counts fetches. A fetch ends when the next one begins.
    pub(super) turn: AtomicUsize,
    places: Mutex<BTreeMap<QueueId, Place>>,
}

/// A queue that the consumer has named.
#[derive(Debug)]
struct Place {
    /// False if the consumer only settles what it still holds.
    is_read: bool,
    queue: Option<Arc<LedQueue>>,
    /// The consumer reads once this version is stored. The queue may have been reset before it came.
    verified_at: Option<u64>,
    _permit: OwnedSemaphorePermit,
}

/// The consumers of this broker have named too many queues.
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

/// A queue to read; `None` while it is being loaded or verified.
type Opened = Result<Option<Arc<LedQueue>>, PartitionError>;
pub(super) type Source = (QueueId, Opened);

impl Consumer {
    /// A consumer that reads no queue yet. No other consumer of the group may have its name.
    #[must_use]
    pub fn new(driver: Arc<Queues>, group: Arc<str>, name: Holder) -> Consumer {
        Consumer {
            driver,
            group,
            name,
            style: Style::Batches,
            woken: Default::default(),
            turn: Default::default(),
            places: Default::default(),
        }
    }

    /// The consumer's group.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Adds a queue to those that the consumer reads.
    pub fn subscribe(&self, id: QueueId) -> Result<(), TooManyQueues> {
        match self.places.lock().entry(id) {
            Entry::Occupied(place) => place.into_mut().is_read = true,
            Entry::Vacant(place) => {
                let permit = self.driver.places.clone().try_acquire_owned();
                let _permit = permit.map_err(|_| TooManyQueues)?;
                place.insert(Place { is_read: true, queue: None, verified_at: None, _permit });
            }
        }
        Ok(())
    }

    /// Stops reading some queues. The consumer keeps the records that it holds.
    pub fn unsubscribe(&self, which: impl Fn(&QueueId) -> bool) {
        self.places.lock().retain(|id, place| {
            if which(id) {
                place.is_read = false;
                place.verified_at = None;
            }
            self.leave_if_closed(place);
            place.is_read || place.queue.is_some()
        });
    }

    /// Ends a fetch that waits, and returns the number of the next one.
    pub(super) fn next_turn(&self) -> usize {
        let turn = self.turn.fetch_add(1, Ordering::AcqRel).wrapping_add(1);
        self.woken.notify_waiters();
        turn
    }

    /// Releases all records, and stops reading.
    pub fn close(&self) {
        self.next_turn();
        let now = self.driver.node.env.clock.monotonic();
        let rules = self.rules();
        let places = std::mem::take(&mut *self.places.lock());
        for queue in places.into_values().filter_map(|place| place.queue) {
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

        let not_held = NotHeld(settlements.first().map_or(Offset::ZERO, |first| first.0.start));
        let queue = self.places.lock().get(&id).and_then(|place| place.queue.clone());
        let queue = queue.filter(|queue| queue.is_current()).ok_or(not_held)?;
        let now = self.driver.node.env.clock.monotonic();
        let rules = self.rules();
        let version = queue.change(&rules, |machine| {
            machine.settle(&self.name, settlements, (now, &rules)).map(|()| machine.version())
        });
        Ok((queue, version.ok_or(not_held)??))
    }

    /// The queues that the consumer reads. Opens those that are not open.
    pub(super) fn sources(&self) -> Vec<Source> {
        let mut places = self.places.lock();
        let read = places.iter_mut().filter(|(_, place)| place.is_read);
        read.map(|(&id, place)| (id, self.open(id, place))).collect()
    }

    /// One of the [`Consumer::sources`].
    pub(super) fn source(&self, id: QueueId) -> Opened {
        self.places.lock().get_mut(&id).map_or(Ok(None), |place| self.open(id, place))
    }

    /// Has the open queues find out whether they were reset.
    pub(super) fn verify(&self) {
        for queue in self.places.lock().values().filter_map(|place| place.queue.as_ref()) {
            queue.verify();
        }
    }

    fn open(&self, id: QueueId, place: &mut Place) -> Opened {
        self.leave_if_closed(place);
        let partition = self.partition(id)?;
        let join = || self.driver.join(&self.group, self.style, id, partition, self.woken.clone());
        let queue = place.queue.get_or_insert_with(join);
        let version = *place.verified_at.get_or_insert_with(|| queue.verify());
        Ok(queue.has_stored(version).then(|| queue.clone()))
    }

    fn leave_if_closed(&self, place: &mut Place) {
        if let Some(queue) = place.queue.take_if(|queue| !queue.is_current()) {
            queue.leave(&self.woken);
            place.verified_at = None;
        }
    }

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
                is_stored = queue.stored(version) => match is_stored {
                    true => Ok(()),
                    false => Err(PartitionError::NotLeader.into()),
                },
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
