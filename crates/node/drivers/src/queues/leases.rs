//! Leases single records to consumers that have no session. A consumer settles a record with its
//! lease's token.
//!
//! All such consumers of one group and topic share a [`LeaseSubscription`], which keeps the queues
//! open between their requests. Unlike a fetch, a lease looks into each record, for filters and
//! ordering keys.

mod filtering;

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use coordinators::queue::{
    AcknowledgeType, ConsumerId, Lease, LeaseExtension, OrderingKeyHash, QueueConfig,
    SharePartition, keyed,
};
use metadata::TopicId;
use parking_lot::Mutex;
use records::Offset;
use records::delivery::QueueId;
use tokio::sync::{Notify, Semaphore};

use super::common::{ConsumerStyle, topic_id};
use super::common::{IDLE_SWEEPS_MAX, SWEEP_PERIOD};
use super::consumer::{QueueConsumer, SettleError, TooManyQueues};
use super::fetch::isolation_of;
use super::leader_queue::LeaderQueue;
use super::match_pass::{MatchPasses, PassMember};
use super::table::Queues;
use super::waiting_line::WaitingLines;
use replicas::entries::{Entry, RecordWindow};
use replicas::error::{PartitionError, PartitionReadError};
use replicas::key_filters::KeyFilters;
use replicas::read::{Isolation, wait_for_records};

/// The most reads of one queue for one response. A filter may match nothing, and other connections
/// need the worker thread.
const READS_MAX: usize = 32;
/// How long a lease waits for a download from tiered storage. A front end gives a leader two
/// seconds for its response.
const DOWNLOAD_WAIT: Duration = Duration::from_millis(500);

/// How often the first waiting consumer looks for changes that wake nobody: a partition that this
/// node has begun to lead, or new settings of the group.
const RECHECK_PERIOD: Duration = Duration::from_secs(2);

/// A response takes no further record once it has this size.
pub const LEASE_RESPONSE_BYTES: usize = 1 << 20;

/// The size of the cache of unpacked records that all queues hold for their next responses. It is
/// also limited to a quarter of the memory budget.
const CACHE_BYTES: usize = 64 << 20;

type ByGroupAndTopic = HashMap<(Arc<str>, TopicId), Arc<LeaseSubscription>>;

/// The subscriptions of this broker. Each counts at least once against the node's limit on queues
/// of consumers.
#[derive(Debug)]
pub struct Leases {
    queues: Arc<Queues>,
    subscriptions: Mutex<ByGroupAndTopic>,
    passes: Arc<MatchPasses>,
    cache_permits: Arc<Semaphore>,
}

/// One group's view of one topic on this broker.
#[derive(Debug)]
pub struct LeaseSubscription {
    consumer: QueueConsumer,
    topic: TopicId,
    /// `None` unless the subscription has key filters.
    filtering: Mutex<Option<Filtering>>,
    passes: Arc<MatchPasses>,
    cache_permits: Arc<Semaphore>,
    /// A queue wakes only one task of a consumer. That task wakes the others here.
    wakeup: Notify,
    waiting_lines: WaitingLines,
    idle_sweeps: AtomicU32,
}

/// The key filters of a subscription, and its place in the pass over each partition.
#[derive(Debug)]
struct Filtering {
    filters: KeyFilters,
    members: BTreeMap<i32, Arc<PassMember>>,
    /// Begins at a random number, so that the subscriptions do not all write in the same sweep.
    sweep_count: u64,
}

/// What a queue has to lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leasable {
    /// The next record was delivered before.
    Redelivery,
    /// At most this many records that were never delivered.
    New(usize),
}

/// Decides about records by their content.
pub trait RecordSelector: Sync {
    /// Whether the group wants a record. Otherwise the record is done without a delivery.
    fn matches(&self, partition: i32, entry: &Entry) -> bool;
    /// The hash of the record's ordering key. Records with the same one are delivered in order.
    /// `None` if it has no ordering key.
    fn ordering_key(&self, entry: &Entry) -> Option<OrderingKeyHash>;
}

/// A record that was leased to a consumer.
#[derive(Debug)]
pub struct LeasedRecord {
    /// Its partition.
    pub partition: i32,
    /// How often it was delivered, including this time.
    pub delivery_count: i16,
    /// The record.
    pub entry: Entry,
}

/// What becomes of a leased record.
#[derive(Clone, Copy, Debug)]
pub enum LeaseUpdate {
    /// The lease ends.
    Settle(AcknowledgeType),
    /// The lease lasts for this long from now.
    Extend(LeaseExtension, Duration),
}

/// A response that is being filled.
struct LeaseBatch<'a> {
    lease: &'a Lease,
    selector: &'a dyn RecordSelector,
    /// The key of a keyed queue.
    key: Option<&'a [u8]>,
    config: QueueConfig,
    records_max: usize,
    bytes: usize,
    leased: Vec<LeasedRecord>,
}

impl Leases {
    /// Creates the table of subscriptions whose consumers lease single records, as in RocketMQ.
    /// Their cache of decoded records takes at most a quarter of the memory budget.
    pub(crate) fn new(queues: Arc<Queues>) -> Leases {
        let bytes =
            CACHE_BYTES.min(usize::try_from(queues.replicas.budget.total() / 4).unwrap_or(0));
        Leases {
            queues,
            subscriptions: Mutex::default(),
            passes: Arc::default(),
            cache_permits: Arc::new(Semaphore::new(bytes)),
        }
    }

    /// Reserves `bytes` of the cache for records that another kind of queue keeps for its next
    /// deliveries. `None` if it is full.
    #[must_use]
    pub fn reserve_cache(&self, bytes: usize) -> Option<tokio::sync::OwnedSemaphorePermit> {
        self.cache_permits
            .clone()
            .try_acquire_many_owned(bytes.try_into().ok()?)
            .ok()
    }

    /// Returns the subscription through which all consumers of a group lease (lock) single records
    /// of a topic. Adds these partitions to it, and restarts its idle time. Creates it if
    /// necessary, but does not keep a new one without partitions.
    pub fn subscribe(
        &self,
        group: &Arc<str>,
        topic: TopicId,
        partitions: &[i32],
    ) -> Result<Arc<LeaseSubscription>, TooManyQueues> {
        let mut subscriptions = self.subscriptions.lock();
        let key = (group.clone(), topic);
        let subscription = subscriptions.get(&key).cloned().unwrap_or_else(|| {
            let mut consumer =
                QueueConsumer::new(self.queues.clone(), group.clone(), ConsumerId::default());
            consumer.style = ConsumerStyle::Leases;
            Arc::new(LeaseSubscription {
                consumer,
                topic,
                filtering: Mutex::default(),
                passes: self.passes.clone(),
                cache_permits: self.cache_permits.clone(),
                wakeup: Notify::new(),
                waiting_lines: WaitingLines::default(),
                idle_sweeps: 0.into(),
            })
        });

        subscription.idle_sweeps.store(0, Ordering::Relaxed);
        for &partition in partitions {
            subscription
                .consumer
                .subscribe(subscription.queue_id(partition))?;
        }
        if !partitions.is_empty() {
            subscriptions
                .entry(key)
                .or_insert_with(|| subscription.clone());
        }
        Ok(subscription)
    }

    /// Periodically ends the subscriptions that have had no request for a while, as long as the
    /// broker runs. A queue (share partition) with leased records stays open without one.
    pub(crate) async fn expire_subscriptions(&self) {
        loop {
            env::clock::sleep(SWEEP_PERIOD).await;
            self.subscriptions.lock().retain(|_, subscription| {
                subscription.sweep();
                subscription.waiting_lines.remove_empty();
                subscription.idle_sweeps.fetch_add(1, Ordering::Relaxed) < IDLE_SWEEPS_MAX
            });
        }
    }

    /// Ends or extends the lease of the record at `offset` in a group's queue (share partition).
    /// `token` identifies the lease. The change takes effect at once. The future waits until it is
    /// stored, and may be dropped.
    ///
    /// A new leader fails with `NotLeader` until it has loaded the leases.
    pub fn update_lease(
        &self,
        group: &Arc<str>,
        id: QueueId,
        offset: Offset,
        token: i64,
        update: LeaseUpdate,
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        let now = self.queues.node.env.clock.monotonic();
        let config = self.queues.queue_config(group, ConsumerStyle::Leases);
        let change = |machine: &mut SharePartition| {
            let outcome = match update {
                LeaseUpdate::Settle(acknowledgement) => {
                    machine.acknowledge_lease((offset, token), acknowledgement, (now, &config))
                }
                LeaseUpdate::Extend(extension, duration) => machine.extend_lease(
                    (offset, token),
                    (extension, now.saturating_add(duration)),
                    &config,
                ),
            };
            outcome.map(|()| machine.version())
        };
        let open_queue = || {
            let subscription = self
                .subscribe(group, topic_id(id.topic), &[id.partition])
                .ok()?;
            subscription.consumer.open_subscribed_queue(id).ok()?
        };

        let applied = if let Some(queue) =
            self.queues.find_open_queue(group, id).or_else(open_queue)
            && let Some(outcome) = queue.update_machine(&config, change)
        {
            outcome
                .map(|version| (queue, version))
                .map_err(SettleError::from)
        } else {
            // The queue is still loading, or cannot be opened here.
            Err(PartitionError::NotLeader.into())
        };
        self.queues.await_stored(applied)
    }
}

/// What a lease request does at a partition that is still loading or downloading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionOrder {
    /// That partition holds back the partitions after it.
    Strict,
    /// The request goes on to the next partition.
    SkipUnready,
}

impl LeaseSubscription {
    /// Leases up to `records_max` records to a consumer, from the partitions in their order.
    /// `lease` has the token and the deadline of their locks. `selector` filters the records and
    /// finds their ordering keys. Does not wait for new records.
    ///
    /// With [`PartitionOrder::Strict`], a partition that is still loading or downloading holds back
    /// the partitions after it. The result is `None` if that happens before any record is leased.
    #[env::boxed]
    pub async fn lease(
        &self,
        partitions: &[i32],
        order: PartitionOrder,
        lease: &Lease,
        records_max: usize,
        selector: &dyn RecordSelector,
    ) -> Result<Option<Vec<LeasedRecord>>, PartitionReadError> {
        // Only an empty response waits for tiered storage, because the leases of other records
        // would run out meanwhile.
        let started = env::clock::Deadline::after(Duration::ZERO);
        loop {
            let outcome = self
                .try_lease(partitions, order, lease, records_max, selector)
                .await;
            self.waiting_lines.end_turn(partitions);
            match outcome {
                Err(error)
                    if error.is_waiting_for_bucket() && started.elapsed() < DOWNLOAD_WAIT =>
                {
                    let time_left = DOWNLOAD_WAIT.saturating_sub(started.elapsed());
                    env::clock::timeout(time_left, error.wait_before_retry()).await;
                }
                Err(PartitionReadError::Downloading(_)) if order == PartitionOrder::Strict => {
                    return Ok(None);
                }
                Err(PartitionReadError::Downloading(_)) => return Ok(Some(Vec::new())),
                outcome => return outcome,
            }
        }
    }

    /// Makes one pass over the partitions, in their order, and leases (locks for one consumer) up
    /// to `records_max` records. Does not wait for a download from tiered storage.
    ///
    /// With [`PartitionOrder::Strict`], stops at a partition that is still loading or downloading.
    /// Returns `None` if a loading one comes before any record.
    async fn try_lease(
        &self,
        partitions: &[i32],
        order: PartitionOrder,
        lease: &Lease,
        records_max: usize,
        selector: &dyn RecordSelector,
    ) -> Result<Option<Vec<LeasedRecord>>, PartitionReadError> {
        let config = self.consumer.queue_config();
        let key = self.record_key().map(str::as_bytes);
        let mut batch = LeaseBatch {
            lease,
            selector,
            key,
            config,
            records_max,
            bytes: 0,
            leased: Vec::new(),
        };
        let queues: Vec<_> = partitions
            .iter()
            .map(|&partition| {
                self.consumer
                    .open_subscribed_queue(self.queue_id(partition))
            })
            .collect();

        let mut failure = None;
        let mut is_held_back = false;
        for queue_result in queues {
            if batch.is_full() {
                break;
            }
            match queue_result {
                Ok(Some(queue)) => {
                    if let Err(read_error) = self.lease_from_queue(&queue, &mut batch).await {
                        failure = Some(read_error);
                    }
                    if order == PartitionOrder::Strict
                        && matches!(failure, Some(PartitionReadError::Downloading(_)))
                    {
                        break;
                    }
                }
                // The queue is still loading.
                Ok(None) if order == PartitionOrder::Strict => {
                    is_held_back = true;
                    break;
                }
                Ok(None) => {}
                Err(error) => failure = Some(error.into()),
            }
        }

        // If there are records, the next request reports the failure.
        if batch.leased.is_empty() {
            if is_held_back {
                return Ok(None);
            }
            if let Some(read_error) = failure {
                return Err(read_error);
            }
        }
        Ok(Some(batch.leased))
    }

    /// Reads the records that are still leased to `holder` from the log again, so that its retried
    /// request gets the same records.
    #[env::boxed]
    pub async fn reread_leased(
        &self,
        partitions: &[i32],
        holder: &ConsumerId,
    ) -> Result<Vec<LeasedRecord>, PartitionReadError> {
        let mut leased = Vec::new();
        let driver = &self.consumer.driver;
        for &partition in partitions {
            let Some(queue) =
                driver.find_open_queue(&self.consumer.group, self.queue_id(partition))
            else {
                continue;
            };
            let mut window = RecordWindow::default();
            for (offset, delivery_count) in queue
                .with_machine(|machine| machine.leased_to(holder))
                .unwrap_or_default()
            {
                if !window.offsets.contains(&offset) {
                    window = driver
                        .replicas
                        .read_entries(&queue.partition, offset, self.isolation())
                        .await?;
                }
                // The record may have been deleted since.
                if let Some(entry) = window.first_at_or_after(offset)
                    && entry.offset == offset
                {
                    leased.push(LeasedRecord::copy_from(partition, delivery_count, entry));
                }
            }
        }
        Ok(leased)
    }

    /// Waits until one of the partitions may have a record to lease, and it is the caller's turn.
    /// The caller then leases from the same partitions, which lets the next consumer look.
    ///
    /// A subscription with key filters uses [`LeaseSubscription::wait_until_leasable`], which other
    /// records do not wake.
    pub async fn wait(&self, partitions: &[i32]) {
        let records_available = async {
            let wait = || self.wait_for_leasable_record(partitions);
            while env::clock::timeout(RECHECK_PERIOD, wait()).await.is_none() {}
        };
        let line = self.waiting_lines.line_for(partitions);
        line.wait_for_turn(records_available).await;
    }

    async fn wait_for_leasable_record(&self, partitions: &[i32]) {
        loop {
            // Registered before the check, so that no wakeup is missed.
            let mut woken_by_other_task = pin!(self.wakeup.notified());
            woken_by_other_task.as_mut().enable();

            let config = self.consumer.queue_config();
            let isolation = self.isolation();
            let mut high_watermarks = Vec::new();
            for &partition in partitions {
                let Ok(Some(queue)) = self
                    .consumer
                    .open_subscribed_queue(self.queue_id(partition))
                else {
                    continue;
                };
                high_watermarks.push((queue.partition.clone(), queue.partition.high_watermark()));
                if self
                    .next_leasable_offset(&queue, &config, isolation)
                    .is_some()
                {
                    return;
                }
            }

            tokio::select! {
                // A queue wakes only one of the tasks that share this subscription, so that one
                // wakes the others.
                () = self.consumer.wakeup.notified() => self.wakeup.notify_waiters(),
                () = woken_by_other_task => {}
                () = wait_for_records(&high_watermarks) => {}
            }
        }
    }

    /// Leases (locks for one consumer) records of one queue (share partition), until `batch` is
    /// full or the queue has none. It reads at most `READS_MAX` times, because a filter may match
    /// nothing.
    ///
    /// The window is the range of decoded records that was read last. It is kept for the next call,
    /// if the cache has space.
    async fn lease_from_queue(
        &self,
        queue: &LeaderQueue,
        batch: &mut LeaseBatch<'_>,
    ) -> Result<(), PartitionReadError> {
        let config = batch.config;
        let isolation = self.isolation();
        let mut cached = queue.read_lock.lock().await;
        let mut window = cached.take().map(|(window, _)| window).unwrap_or_default();

        for _ in 0..READS_MAX {
            let Some(from) = self.next_leasable_offset(queue, &config, isolation) else {
                return Ok(());
            };
            if batch.is_full() {
                break;
            }

            // A trim or retention may have deleted what the window holds.
            if !window.offsets.contains(&from) || from < queue.partition.log_start() {
                window = self.read_window(queue, from).await?;
            }
            if window.offsets.is_empty() || !queue.is_current() {
                return Ok(());
            }
            queue.update_machine(&config, |machine| {
                batch.lease_from_window(queue, machine, &window);
            });
        }

        let bytes = u32::try_from(window.retained_bytes).unwrap_or(u32::MAX);
        let permit = self.cache_permits.clone().try_acquire_many_owned(bytes);
        *cached = permit.ok().map(|permit| (window, permit));
        Ok(())
    }

    /// The next offset that a queue (share partition) would deliver under a lease. `None` if there
    /// is none, or the log has no readable record there yet.
    ///
    /// A queue that takes only the records of one key first skips those of other keys. It counts
    /// the deleted ones among them as dropped. One with key filters skips to its next match.
    fn next_leasable_offset(
        &self,
        queue: &LeaderQueue,
        config: &QueueConfig,
        isolation: Isolation,
    ) -> Option<Offset> {
        let mut offset = queue.with_machine(|machine| machine.next_lease_candidate(config))??;
        if let Some(key) = self.record_key() {
            let other_keys = offset
                ..self
                    .consumer
                    .driver
                    .key_indexes
                    .next_offset_of_key(queue, key, offset)?;
            offset = queue.update_machine(config, |machine| {
                let deleted_end = other_keys.end.min(queue.partition.log_start());
                queue.skip_missing(machine, other_keys.start..deleted_end);
                machine.skip(other_keys);
                machine.next_lease_candidate(config)
            })??;
        }
        let offset = self.skip_to_match(queue, config, offset)?;
        (offset < isolation.readable_end(&queue.partition)).then_some(offset)
    }

    /// The record key that a keyed queue is limited to.
    fn record_key(&self) -> Option<&str> {
        keyed::key_of(&self.consumer.group)
    }

    fn queue_id(&self, partition: i32) -> QueueId {
        QueueId {
            topic: self.topic.0.into_bytes(),
            partition,
        }
    }

    fn isolation(&self) -> Isolation {
        isolation_of(
            &self
                .consumer
                .driver
                .node
                .group_settings(&self.consumer.group)
                .leases,
        )
    }
}

impl LeasedRecord {
    /// Copies the record, so that a small response does not keep large batches in memory.
    fn copy_from(partition: i32, delivery_count: i16, entry: &Entry) -> LeasedRecord {
        LeasedRecord {
            partition,
            delivery_count,
            entry: Entry {
                bytes: entry.bytes.to_vec().into(),
                ..*entry
            },
        }
    }
}

impl LeaseBatch<'_> {
    fn is_full(&self) -> bool {
        self.leased.len() >= self.records_max || self.bytes >= LEASE_RESPONSE_BYTES
    }

    /// Leases records from `window`, a range of the log that was just read, until this batch is
    /// full. `machine` is the state of `queue` (a share partition). Skips gaps, the records of
    /// other keys, and what the filter rejects.
    fn lease_from_window(
        &mut self,
        queue: &LeaderQueue,
        machine: &mut SharePartition,
        window: &RecordWindow,
    ) {
        let partition = queue.id.partition;
        while !self.is_full()
            && let Some(offset) = machine
                .next_lease_candidate(&self.config)
                .filter(|offset| window.offsets.contains(offset))
        {
            match window.first_at_or_after(offset) {
                None => queue.skip_missing(machine, offset..window.offsets.end),
                Some(entry) if entry.offset > offset => {
                    queue.skip_missing(machine, offset..entry.offset);
                }
                Some(entry) if self.key.is_some() && entry.record().key != self.key => {
                    machine.skip(offset..offset.next());
                }
                // A record below the queue's end has passed a filter before, so a new filter does
                // not drop it.
                Some(entry)
                    if offset >= machine.end_offset()
                        && !self.selector.matches(partition, entry) =>
                {
                    machine.skip(offset..offset.next());
                }
                Some(entry) => {
                    let ordering_key = self.selector.ordering_key(entry);
                    // A record that has to wait behind an earlier one of its ordering key gets no
                    // lease.
                    if let Some(delivery_count) =
                        machine.lease(ordering_key, self.lease, &self.config)
                    {
                        self.bytes += entry.bytes.len();
                        self.leased
                            .push(LeasedRecord::copy_from(partition, delivery_count, entry));
                    }
                }
            }
        }
    }
}
