//! Leases single records to consumers that have no session. A consumer settles a record with its lease's token.
//!
//! All such consumers of one group and topic share a [`Subscription`], which keeps the queues open between their
//! requests. Unlike a fetch, a lease looks into each record, for filters and ordering keys.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use coordinators::queue::{Extension, Holder, Lease, Line, Queue, Rules, Verdict, keyed};
use metadata::TopicId;
use parking_lot::Mutex;
use records::Offset;
use records::delivery::QueueId;
use tokio::sync::{Notify, Semaphore};

use super::common::{ConsumerStyle, topic_id};
use super::common::{IDLE_SWEEPS_MAX, SWEEP_PERIOD};
use super::consumer::{Consumer, SettleError, TooManyQueues};
use super::fetch::isolation_of;
use super::leader_queue::LeaderQueue;
use super::table::Queues;
use replicas::entries::{Entry, Window};
use replicas::error::{PartitionError, ReadRefusal};
use replicas::read::{Isolation, wait_for_more};

/// The most reads of one queue for one response. A filter may match nothing, and other connections need the worker thread.
const READS_MAX: usize = 32;
/// How long a lease waits for a download from tiered storage. A front end gives a leader two seconds for its response.
const DOWNLOAD_WAIT: Duration = Duration::from_millis(500);

/// A response takes no further record once it has this size.
#[deprecated = "RN:pub:2887766:ANSWER_BYTES:LEASE_RESPONSE_BYTES"]
pub const ANSWER_BYTES: usize = 1 << 20;

/// The size of the cache of unpacked records that all queues hold for their next responses. It is also limited to a quarter of the memory budget.
const CACHE_BYTES: usize = 64 << 20;

type ByGroupAndTopic = HashMap<(Arc<str>, TopicId), Arc<Subscription>>;

/// The subscriptions of this broker. Each counts at least once against the node's limit on queues of consumers.
#[derive(Debug)]
pub struct Leases {
    queues: Arc<Queues>,
    subscriptions: Mutex<ByGroupAndTopic>,
    cache_permits: Arc<Semaphore>,
}

/// One group's view of one topic on this broker.
#[derive(Debug)]
#[deprecated = "RN:pub:4876432:Subscription:LeaseSubscription"]
pub struct Subscription {
    consumer: Consumer,
    topic: TopicId,
    cache_permits: Arc<Semaphore>,
    /// A queue wakes only one task of a consumer. That task wakes the others here.
    wakeup: Notify,
    idle_sweeps: AtomicU32,
}

/// Decides about records by their content.
#[deprecated = "RN:pub:2583054:Selector:RecordSelector"]
pub trait Selector: Sync {
    /// Whether the group wants a record. Otherwise the record is done without a delivery.
    fn matches(&self, partition: i32, entry: &Entry) -> bool;
    /// The hash of the record's ordering key. Records with the same one are delivered in order. `None` if it has no ordering key.
    #[deprecated = "RN:pub:6857360:line:ordering_key"]
    fn line(&self, entry: &Entry) -> Option<Line>;
}

/// A record that was leased to a consumer.
#[derive(Debug)]
#[deprecated = "RN:pub:7299416:Leased:LeasedRecord"]
pub struct Leased {
    /// Its partition.
    pub partition: i32,
    /// How often it was delivered, including this time.
    #[deprecated = "RN:pub:9474482:count:delivery_count"]
    pub count: i16,
    /// The record.
    pub entry: Entry,
}

/// What becomes of a leased record.
#[derive(Clone, Copy, Debug)]
#[deprecated = "RN:pub:7440439:Disposal:LeaseUpdate"]
pub enum Disposal {
    /// The lease ends.
    Settle(Verdict),
    /// The lease lasts for this long from now.
    Extend(Extension, Duration),
}

/// A response that is being filled.
struct LeaseBatch<'a> {
    lease: &'a Lease,
    selector: &'a dyn Selector,
    /// The key of a keyed queue.
    key: Option<&'a [u8]>,
    config: Rules,
    records_max: usize,
    bytes: usize,
    leased: Vec<Leased>,
}

impl Leases {
    pub(crate) fn new(queues: Arc<Queues>) -> Leases {
        let bytes =
            CACHE_BYTES.min(usize::try_from(queues.replicas.budget.total() / 4).unwrap_or(0));
        Leases {
            queues,
            subscriptions: Mutex::default(),
            cache_permits: Arc::new(Semaphore::new(bytes)),
        }
    }

    /// Reserves `bytes` of the cache for records that another kind of queue keeps for its next deliveries. `None` if it is full.
    #[must_use]
    #[deprecated = "RN:pub:6290507:keep_read:reserve_cache"]
    pub fn keep_read(&self, bytes: usize) -> Option<tokio::sync::OwnedSemaphorePermit> {
        self.cache_permits.clone().try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// Returns the subscription that all consumers of a group share for leasing a topic's records, with these partitions added. Creates it if necessary, and restarts its idle time. A new one without partitions is not kept.
    #[deprecated = "RN:pub:6722003:subscription:subscribe"]
    pub fn subscription(
        &self,
        group: &Arc<str>,
        topic: TopicId,
        partitions: &[i32],
    ) -> Result<Arc<Subscription>, TooManyQueues> {
        let mut subscriptions = self.subscriptions.lock();
        let key = (group.clone(), topic);
        let subscription = subscriptions.get(&key).cloned().unwrap_or_else(|| {
            let mut consumer = Consumer::new(self.queues.clone(), group.clone(), Holder::default());
            consumer.style = ConsumerStyle::Leases;
            Arc::new(Subscription {
                consumer,
                topic,
                cache_permits: self.cache_permits.clone(),
                wakeup: Notify::new(),
                idle_sweeps: 0.into(),
            })
        });

        subscription.idle_sweeps.store(0, Ordering::Relaxed);
        for &partition in partitions {
            subscription.consumer.subscribe(subscription.queue_id(partition))?;
        }
        if !partitions.is_empty() {
            subscriptions.entry(key).or_insert_with(|| subscription.clone());
        }
        Ok(subscription)
    }

    /// Periodically ends the subscriptions that have had no request for a while, as long as the broker runs. A queue (share partition) with leased records stays open without one.
    pub(crate) async fn expire_subscriptions(&self) {
        loop {
            env::clock::sleep(SWEEP_PERIOD).await;
            self.subscriptions.lock().retain(|_, subscription| {
                // Forces a write, which stores new leases and detects a reset of the queue.
                subscription.consumer.verify_queues();
                subscription.idle_sweeps.fetch_add(1, Ordering::Relaxed) < IDLE_SWEEPS_MAX
            });
        }
    }

    /// Ends or extends the lease of the record at `offset` in a group's queue (share partition). `token` identifies the lease. The change takes effect at once. The future waits until it is stored, and may be dropped.
    ///
    /// A new leader fails with `NotLeader` until it has loaded the leases.
    #[deprecated = "RN:pub:1592677:dispose:update_lease"]
    pub fn dispose(
        &self,
        group: &Arc<str>,
        id: QueueId,
        offset: Offset,
        token: i64,
        update: Disposal,
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        let now = self.queues.node.env.clock.monotonic();
        let config = self.queues.queue_config(group, ConsumerStyle::Leases);
        let change = |machine: &mut Queue| {
            let outcome = match update {
                Disposal::Settle(acknowledgement) => {
                    machine.settle_lease((offset, token), acknowledgement, (now, &config))
                }
                Disposal::Extend(extension, duration) => machine.extend(
                    (offset, token),
                    (extension, now.saturating_add(duration)),
                    &config,
                ),
            };
            outcome.map(|()| machine.version())
        };
        let open_queue = || {
            let subscription =
                self.subscription(group, topic_id(id.topic), &[id.partition]).ok()?;
            subscription.consumer.open_subscribed_queue(id).ok()?
        };

        let applied = if let Some(queue) =
            self.queues.find_open_queue(group, id).or_else(open_queue)
            && let Some(outcome) = queue.update_machine(&config, change)
        {
            outcome.map(|version| (queue, version)).map_err(SettleError::from)
        } else {
            Err(PartitionError::NotLeader.into())
        };
        self.queues.await_stored(applied)
    }
}

impl Subscription {
    /// Leases up to `records_max` records to a consumer, from the partitions in their order. `selector` filters the records and finds their ordering keys. Does not wait for records.
    ///
    /// With `is_strict`, a partition that is still loading or downloading holds back the partitions after it. The result is `None` if that happens before any record is leased.
    #[env::boxed]
    pub async fn lease(
        &self,
        partitions: &[i32],
        is_strict: bool,
        lease: &Lease,
        records_max: usize,
        selector: &dyn Selector,
    ) -> Result<Option<Vec<Leased>>, ReadRefusal> {
        // Only an empty response waits for tiered storage, because the leases of other records would run out meanwhile.
        let started = env::clock::Deadline::after(Duration::ZERO);
        loop {
            match self.try_lease(partitions, is_strict, lease, records_max, selector).await {
                Err(error) if error.awaits_bucket() && started.elapsed() < DOWNLOAD_WAIT => {
                    let time_left = DOWNLOAD_WAIT.saturating_sub(started.elapsed());
                    env::clock::timeout(time_left, error.retry()).await;
                }
                Err(ReadRefusal::Downloading(_)) if is_strict => return Ok(None),
                Err(ReadRefusal::Downloading(_)) => return Ok(Some(Vec::new())),
                outcome => return outcome,
            }
        }
    }

    /// Makes one pass over the partitions, in their order, and leases up to `records_max` records. Does not wait for a download from tiered storage.
    ///
    /// With `is_strict`, stops at a partition that is still loading or downloading. Returns `None` if a loading one comes before any record.
    async fn try_lease(
        &self,
        partitions: &[i32],
        is_strict: bool,
        lease: &Lease,
        records_max: usize,
        selector: &dyn Selector,
    ) -> Result<Option<Vec<Leased>>, ReadRefusal> {
        let config = self.consumer.queue_config();
        let key = self.record_key().map(str::as_bytes);
        let mut batch =
            LeaseBatch { lease, selector, key, config, records_max, bytes: 0, leased: Vec::new() };
        let queues: Vec<_> = partitions
            .iter()
            .map(|&partition| self.consumer.open_subscribed_queue(self.queue_id(partition)))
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
                    if is_strict && matches!(failure, Some(ReadRefusal::Downloading(_))) {
                        break;
                    }
                }
                // The queue is still loading.
                Ok(None) if is_strict => {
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

    /// Reads the records that are still leased to `holder` from the log again, so that its retried request gets the same records.
    #[env::boxed]
    #[deprecated = "RN:pub:3187101:repeat:reread_leased"]
    pub async fn repeat(
        &self,
        partitions: &[i32],
        holder: &Holder,
    ) -> Result<Vec<Leased>, ReadRefusal> {
        let mut leased = Vec::new();
        let driver = &self.consumer.driver;
        for &partition in partitions {
            let Some(queue) =
                driver.find_open_queue(&self.consumer.group, self.queue_id(partition))
            else {
                continue;
            };
            let mut window = Window::default();
            for (offset, delivery_count) in
                queue.with_machine(|machine| machine.leased_to(holder)).unwrap_or_default()
            {
                if !window.offsets.contains(&offset) {
                    window = driver
                        .replicas
                        .read_entries(&queue.partition, offset, self.isolation())
                        .await?;
                }
                // The record may have been deleted since.
                if let Some(entry) = window.since(offset)
                    && entry.offset == offset
                {
                    leased.push(Leased::copy_from(partition, delivery_count, entry));
                }
            }
        }
        Ok(leased)
    }

    /// Waits until one of the partitions may have a record to lease.
    pub async fn wait(&self, partitions: &[i32]) {
        loop {
            // Registered before the check, so that no wakeup is missed.
            let mut woken_by_other_task = pin!(self.wakeup.notified());
            woken_by_other_task.as_mut().enable();

            let config = self.consumer.queue_config();
            let isolation = self.isolation();
            let mut high_watermarks = Vec::new();
            for &partition in partitions {
                let Ok(Some(queue)) = self.consumer.open_subscribed_queue(self.queue_id(partition))
                else {
                    continue;
                };
                high_watermarks.push((queue.partition.clone(), queue.partition.high_watermark()));
                if self.next_leasable_offset(&queue, &config, isolation).is_some() {
                    return;
                }
            }

            tokio::select! {
                // A queue wakes only one of the tasks that share this subscription, so that one wakes the others.
                () = self.consumer.wakeup.notified() => self.wakeup.notify_waiters(),
                () = woken_by_other_task => {}
                () = wait_for_more(&high_watermarks) => {}
            }
        }
    }

    /// Leases records of one queue (share partition) until `batch` is full, the queue has none, or `READS_MAX` reads are done. Keeps the window of records that it has read last for the next call, if the cache has space.
    async fn lease_from_queue(
        &self,
        queue: &LeaderQueue,
        batch: &mut LeaseBatch<'_>,
    ) -> Result<(), ReadRefusal> {
        let driver = &self.consumer.driver;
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
                window = driver.replicas.try_entries(&queue.partition, from, isolation).await?;
            }
            if window.offsets.is_empty() || !queue.is_current() {
                return Ok(());
            }
            queue.update_machine(&config, |machine| {
                batch.lease_from_window(queue, machine, &window);
            });
        }

        let bytes = u32::try_from(window.bytes).unwrap_or(u32::MAX);
        let permit = self.cache_permits.clone().try_acquire_many_owned(bytes);
        *cached = permit.ok().map(|permit| (window, permit));
        Ok(())
    }

    /// The next offset that a queue (share partition) would lease, if the log has reached it. A queue that takes only the records of one key first skips those of other keys.
    fn next_leasable_offset(
        &self,
        queue: &LeaderQueue,
        config: &Rules,
        isolation: Isolation,
    ) -> Option<Offset> {
        let mut offset = queue.with_machine(|machine| machine.candidate(config))??;
        if let Some(key) = self.record_key() {
            let other_keys =
                offset..self.consumer.driver.key_indexes.next_offset_of_key(queue, key, offset)?;
            offset = queue.update_machine(config, |machine| {
                let deleted_end = other_keys.end.min(queue.partition.log_start());
                queue.skip_missing(machine, other_keys.start..deleted_end);
                machine.skip(other_keys);
                machine.candidate(config)
            })??;
        }
        (offset < isolation.end(&queue.partition)).then_some(offset)
    }

    /// The record key that a keyed queue is limited to.
    fn record_key(&self) -> Option<&str> {
        keyed::key_of(&self.consumer.group)
    }

    fn queue_id(&self, partition: i32) -> QueueId {
        QueueId { topic: self.topic.0.into_bytes(), partition }
    }

    fn isolation(&self) -> Isolation {
        isolation_of(&self.consumer.driver.node.group_settings(&self.consumer.group).leases)
    }
}

impl Leased {
    /// Copies the record, so that a small response does not keep large batches in memory.
    fn copy_from(partition: i32, delivery_count: i16, entry: &Entry) -> Leased {
        Leased {
            partition,
            count: delivery_count,
            entry: Entry { bytes: entry.bytes.to_vec().into(), ..*entry },
        }
    }
}

impl LeaseBatch<'_> {
    fn is_full(&self) -> bool {
        self.leased.len() >= self.records_max || self.bytes >= ANSWER_BYTES
    }

    /// Leases records from `window`, a range of the log that was just read, until this batch is full. `machine` is the state of `queue` (a share partition). Skips gaps, the records of other keys, and what the filter rejects.
    fn lease_from_window(&mut self, queue: &LeaderQueue, machine: &mut Queue, window: &Window) {
        let partition = queue.id.partition;
        while !self.is_full()
            && let Some(offset) =
                machine.candidate(&self.config).filter(|offset| window.offsets.contains(offset))
        {
            match window.since(offset) {
                None => queue.skip_missing(machine, offset..window.offsets.end),
                Some(entry) if entry.offset > offset => {
                    queue.skip_missing(machine, offset..entry.offset);
                }
                Some(entry) if self.key.is_some() && entry.record().key != self.key => {
                    machine.skip(offset..offset.next());
                }
                // A record below the queue's end has passed a filter before, so a new filter does not drop it.
                Some(entry)
                    if offset >= machine.end() && !self.selector.matches(partition, entry) =>
                {
                    machine.skip(offset..offset.next());
                }
                Some(entry) => {
                    let ordering_key = self.selector.line(entry);
                    // A record that has to wait behind an earlier one of its ordering key gets no lease.
                    if let Some(delivery_count) =
                        machine.lease(ordering_key, self.lease, &self.config)
                    {
                        self.bytes += entry.bytes.len();
                        self.leased.push(Leased::copy_from(partition, delivery_count, entry));
                    }
                }
            }
        }
    }
}
