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

use super::consumer::{Consumer, SettleError, TooManyQueues};
use super::fetch::isolation;
use super::led::LedQueue;
use super::table::Queues;
use super::terms::{ConsumerStyle, topic_id};
use super::terms::{IDLE_SWEEPS_MAX, SWEEP_PERIOD};
use replicas::entries::{Entry, Window};
use replicas::error::{PartitionError, ReadRefusal};
use replicas::read::{Isolation, wait_for_more};

/// The most reads of one queue for one answer. A filter may match nothing, and other connections need the worker thread.
const READS_MAX: usize = 32;
/// How long a lease waits for a download from the bucket. A front end gives a leader two seconds for its answer.
const DOWNLOAD_WAIT: Duration = Duration::from_millis(500);

/// An answer takes no further record once it has this size.
pub const ANSWER_BYTES: usize = 1 << 20;

/// The size of the cache of unpacked records that all queues hold for their next answers. It is also limited to a quarter of the
/// budget.
const CACHE_BYTES: usize = 64 << 20;

type ByGroupAndTopic = HashMap<(Arc<str>, TopicId), Arc<Subscription>>;

/// The subscriptions of this broker. Each counts at least once against the node's limit on queues of consumers.
#[derive(Debug)]
pub struct Leases {
    queues: Arc<Queues>,
    open: Mutex<ByGroupAndTopic>,
    cache: Arc<Semaphore>,
}

/// One group's view of one topic on this broker.
#[derive(Debug)]
pub struct Subscription {
    consumer: Consumer,
    topic: TopicId,
    cache: Arc<Semaphore>,
    /// A queue wakes only one task of a consumer. That task wakes the others here.
    woken: Notify,
    idle_sweeps: AtomicU32,
}

/// Decides about records by their content.
pub trait Selector: Sync {
    /// Whether the group wants a record. Otherwise the record is done without a delivery.
    fn matches(&self, partition: i32, entry: &Entry) -> bool;
    /// The line, or FIFO group, in which the record is delivered in order. `None` if it has no ordering key.
    fn line(&self, entry: &Entry) -> Option<Line>;
}

/// A record that was leased to a consumer.
#[derive(Debug)]
pub struct Leased {
    /// Its partition.
    pub partition: i32,
    /// How often it was delivered, including this time.
    pub count: i16,
    /// The record.
    pub entry: Entry,
}

/// What becomes of a leased record.
#[derive(Clone, Copy, Debug)]
pub enum Disposal {
    /// The lease ends.
    Settle(Verdict),
    /// The lease lasts for this long from now.
    Extend(Extension, Duration),
}

/// An answer that is being filled.
struct LeaseBatch<'a> {
    lease: &'a Lease,
    selector: &'a dyn Selector,
    /// The key of a keyed queue.
    key: Option<&'a [u8]>,
    rules: Rules,
    records_max: usize,
    bytes: usize,
    leased: Vec<Leased>,
}

impl Leases {
    pub(crate) fn new(queues: Arc<Queues>) -> Leases {
        let bytes =
            CACHE_BYTES.min(usize::try_from(queues.replicas.budget.total() / 4).unwrap_or(0));
        Leases { queues, open: Mutex::default(), cache: Arc::new(Semaphore::new(bytes)) }
    }

    /// Reserves `bytes` of the cache for records that another kind of queue keeps for its next deliveries. `None` if it is full.
    #[must_use]
    pub fn keep_read(&self, bytes: usize) -> Option<tokio::sync::OwnedSemaphorePermit> {
        self.cache.clone().try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// The subscription of a group to a topic, with these partitions added.
    pub fn subscription(
        &self,
        group: &Arc<str>,
        topic: TopicId,
        partitions: &[i32],
    ) -> Result<Arc<Subscription>, TooManyQueues> {
        let mut open = self.open.lock();
        let key = (group.clone(), topic);
        let subscription = open.get(&key).cloned().unwrap_or_else(|| {
            let mut consumer = Consumer::new(self.queues.clone(), group.clone(), Holder::default());
            consumer.style = ConsumerStyle::Leases;
            Arc::new(Subscription {
                consumer,
                topic,
                cache: self.cache.clone(),
                woken: Notify::new(),
                idle_sweeps: 0.into(),
            })
        });

        subscription.idle_sweeps.store(0, Ordering::Relaxed);
        for &partition in partitions {
            subscription.consumer.subscribe(subscription.id(partition))?;
        }
        if !partitions.is_empty() {
            open.entry(key).or_insert_with(|| subscription.clone());
        }
        Ok(subscription)
    }

    /// Ends unused subscriptions, as long as the broker runs. A queue with leases stays open without one.
    pub(crate) async fn sweep(&self) {
        loop {
            env::clock::sleep(SWEEP_PERIOD).await;
            self.open.lock().retain(|_, subscription| {
                subscription.consumer.verify();
                subscription.idle_sweeps.fetch_add(1, Ordering::Relaxed) < IDLE_SWEEPS_MAX
            });
        }
    }

    /// Changes the lease of a record at once. The future waits until that is stored, and may be dropped.
    ///
    /// A new leader refuses this until it has loaded the leases.
    pub fn dispose(
        &self,
        group: &Arc<str>,
        id: QueueId,
        offset: Offset,
        token: i64,
        disposal: Disposal,
    ) -> impl Future<Output = Result<(), SettleError>> + Send + use<> {
        let now = self.queues.node.env.clock.monotonic();
        let rules = self.queues.queue_rules(group, ConsumerStyle::Leases);
        let change = |machine: &mut Queue| {
            let outcome = match disposal {
                Disposal::Settle(verdict) => {
                    machine.settle_lease((offset, token), verdict, (now, &rules))
                }
                Disposal::Extend(why, time) => {
                    machine.extend((offset, token), (why, now.saturating_add(time)), &rules)
                }
            };
            outcome.map(|()| machine.version())
        };
        let load = || {
            let subscription =
                self.subscription(group, topic_id(id.topic), &[id.partition]).ok()?;
            subscription.consumer.source(id).ok()?
        };

        let applied = if let Some(queue) = self.queues.find(group, id).or_else(load)
            && let Some(outcome) = queue.change(&rules, change)
        {
            outcome.map(|version| (queue, version)).map_err(SettleError::from)
        } else {
            Err(PartitionError::NotLeader.into())
        };
        self.queues.confirm(applied)
    }
}

impl Subscription {
    /// Leases records from the partitions, in their order. Does not wait for records.
    ///
    /// With `is_strict`, a partition whose queue is still loading holds back the partitions after it.
    /// The result is `None` if that happens before any record is leased.
    #[env::boxed]
    pub async fn lease(
        &self,
        partitions: &[i32],
        is_strict: bool,
        lease: &Lease,
        records_max: usize,
        selector: &dyn Selector,
    ) -> Result<Option<Vec<Leased>>, ReadRefusal> {
        // Only an empty answer waits for the bucket, because leases would run out meanwhile.
        let began = env::clock::Deadline::after(Duration::ZERO);
        loop {
            match self.try_lease(partitions, is_strict, lease, records_max, selector).await {
                Err(refusal) if refusal.awaits_bucket() && began.elapsed() < DOWNLOAD_WAIT => {
                    let time_left = DOWNLOAD_WAIT.saturating_sub(began.elapsed());
                    env::clock::timeout(time_left, refusal.retry()).await;
                }
                Err(ReadRefusal::Downloading(_)) if is_strict => return Ok(None),
                Err(ReadRefusal::Downloading(_)) => return Ok(Some(Vec::new())),
                outcome => return outcome,
            }
        }
    }

    /// Makes one pass over the partitions for [`Subscription::lease`], without waiting for a download.
    async fn try_lease(
        &self,
        partitions: &[i32],
        is_strict: bool,
        lease: &Lease,
        records_max: usize,
        selector: &dyn Selector,
    ) -> Result<Option<Vec<Leased>>, ReadRefusal> {
        let rules = self.consumer.rules();
        let key = self.key().map(str::as_bytes);
        let mut answer =
            LeaseBatch { lease, selector, key, rules, records_max, bytes: 0, leased: Vec::new() };
        let sources: Vec<_> =
            partitions.iter().map(|&partition| self.consumer.source(self.id(partition))).collect();

        let mut failure = None;
        let mut is_held_back = false;
        for source in sources {
            if answer.is_full() {
                break;
            }
            match source {
                Ok(Some(queue)) => {
                    if let Err(refusal) = self.drain(&queue, &mut answer).await {
                        failure = Some(refusal);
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
        if answer.leased.is_empty() {
            if is_held_back {
                return Ok(None);
            }
            if let Some(refusal) = failure {
                return Err(refusal);
            }
        }
        Ok(Some(answer.leased))
    }

    /// Reads the records that are still leased to `holder` again, so that its repeated request gets the same records.
    #[env::boxed]
    pub async fn repeat(
        &self,
        partitions: &[i32],
        holder: &Holder,
    ) -> Result<Vec<Leased>, ReadRefusal> {
        let mut leased = Vec::new();
        let driver = &self.consumer.driver;
        for &partition in partitions {
            let Some(queue) = driver.find(&self.consumer.group, self.id(partition)) else {
                continue;
            };
            let mut window = Window::default();
            for (offset, count) in queue.look(|it| it.leased_to(holder)).unwrap_or_default() {
                if !window.offsets.contains(&offset) {
                    window = driver
                        .replicas
                        .read_entries(&queue.partition, offset, self.isolation())
                        .await?;
                }
                if let Some(entry) = window.since(offset)
                    && entry.offset == offset
                {
                    leased.push(Leased::copy(partition, count, entry));
                }
            }
        }
        Ok(leased)
    }

    /// Waits until one of the partitions may have a record to lease.
    pub async fn wait(&self, partitions: &[i32]) {
        loop {
            let mut woken_by_other_task = pin!(self.woken.notified());
            woken_by_other_task.as_mut().enable();

            let rules = self.consumer.rules();
            let isolation = self.isolation();
            let mut seen = Vec::new();
            for &partition in partitions {
                let Ok(Some(queue)) = self.consumer.source(self.id(partition)) else { continue };
                seen.push((queue.partition.clone(), queue.partition.high_watermark()));
                if self.readable(&queue, &rules, isolation).is_some() {
                    return;
                }
            }

            tokio::select! {
                () = self.consumer.woken.notified() => self.woken.notify_waiters(),
                () = woken_by_other_task => {}
                () = wait_for_more(&seen) => {}
            }
        }
    }

    /// Leases records of one queue until the answer is full or the queue has none. Caches what it has read for the next answer.
    async fn drain(
        &self,
        queue: &LedQueue,
        answer: &mut LeaseBatch<'_>,
    ) -> Result<(), ReadRefusal> {
        let driver = &self.consumer.driver;
        let rules = answer.rules;
        let isolation = self.isolation();
        let mut cached = queue.reading.lock().await;
        let mut window = cached.take().map(|(window, _)| window).unwrap_or_default();

        for _ in 0..READS_MAX {
            let Some(from) = self.readable(queue, &rules, isolation) else { return Ok(()) };
            if answer.is_full() {
                break;
            }

            // A trim or retention may have deleted what the window holds.
            if !window.offsets.contains(&from) || from < queue.partition.log_start() {
                window = driver.replicas.try_entries(&queue.partition, from, isolation).await?;
            }
            if window.offsets.is_empty() || !queue.is_current() {
                return Ok(());
            }
            queue.change(&rules, |machine| answer.take(queue, machine, &window));
        }

        let bytes = u32::try_from(window.bytes).unwrap_or(u32::MAX);
        let permit = self.cache.clone().try_acquire_many_owned(bytes);
        *cached = permit.ok().map(|permit| (window, permit));
        Ok(())
    }

    /// The next offset that a queue would lease, if the log has reached it. A keyed queue first skips the records of other keys.
    fn readable(&self, queue: &LedQueue, rules: &Rules, isolation: Isolation) -> Option<Offset> {
        let mut at = queue.look(|machine| machine.candidate(rules))??;
        if let Some(key) = self.key() {
            let other_keys = at..self.consumer.driver.indexes.next(queue, key, at)?;
            at = queue.change(rules, |machine| {
                let deleted_end = other_keys.end.min(queue.partition.log_start());
                queue.pass(machine, other_keys.start..deleted_end);
                machine.skip(other_keys);
                machine.candidate(rules)
            })??;
        }
        (at < isolation.end(&queue.partition)).then_some(at)
    }

    /// The record key that a keyed queue is limited to.
    fn key(&self) -> Option<&str> {
        keyed::key_of(&self.consumer.group)
    }

    fn id(&self, partition: i32) -> QueueId {
        QueueId { topic: self.topic.0.into_bytes(), partition }
    }

    fn isolation(&self) -> Isolation {
        isolation(&self.consumer.driver.node.group_settings(&self.consumer.group).leases)
    }
}

impl Leased {
    /// Copies the record, so that a small answer does not keep large batches in memory.
    fn copy(partition: i32, count: i16, entry: &Entry) -> Leased {
        Leased { partition, count, entry: Entry { bytes: entry.bytes.to_vec().into(), ..*entry } }
    }
}

impl LeaseBatch<'_> {
    fn is_full(&self) -> bool {
        self.leased.len() >= self.records_max || self.bytes >= ANSWER_BYTES
    }

    /// Leases records from a window of the log until the answer is full. Skips gaps, other keys and what the filter rejects.
    fn take(&mut self, queue: &LedQueue, machine: &mut Queue, window: &Window) {
        let partition = queue.id.partition;
        while !self.is_full()
            && let Some(at) =
                machine.candidate(&self.rules).filter(|at| window.offsets.contains(at))
        {
            match window.since(at) {
                None => queue.pass(machine, at..window.offsets.end),
                Some(entry) if entry.offset > at => queue.pass(machine, at..entry.offset),
                Some(entry) if self.key.is_some() && entry.record().key != self.key => {
                    machine.skip(at..at.next());
                }
                // A record below the queue's end has passed a filter before, so a new filter does not drop it.
                Some(entry) if at >= machine.end() && !self.selector.matches(partition, entry) => {
                    machine.skip(at..at.next());
                }
                Some(entry) => {
                    let line = self.selector.line(entry);
                    if let Some(count) = machine.lease(line, self.lease, &self.rules) {
                        self.bytes += entry.bytes.len();
                        self.leased.push(Leased::copy(partition, count, entry));
                    }
                }
            }
        }
    }
}
