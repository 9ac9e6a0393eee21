//! Acquires records for a consumer, and waits if there are none.
//!
//! Invariant: a response has the batch of every record that it acquired. Clients treat an acquired
//! offset without a record as a gap, and acknowledge it unseen.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinators::queue::{Delivery, FetchBudget, QueueConfig, SharePartition};
use env::clock::Deadline;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use log::{DiskWait, FirstBatch, Region};
use records::Offset;
use records::delivery::QueueId;
use replication::Partition;

use super::common::sleep_until;
use super::consumer::{OpenedQueue, QueueConsumer};
use super::leader_queue::LeaderQueue;
use super::scan::{BatchScan, ScannedBatch};
use config::QueueSettings;
use replicas::error::PartitionReadError;
use replicas::read::{Isolation, read_for_consumer, read_with_download, wait_for_records};

/// The most scans of one queue in one pass. Retries may be scattered over the log, and other
/// connections need the worker thread.
const SCANS_MAX: usize = 32;

/// What a consumer asks for.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// How many records the consumer takes.
    pub allowance: FetchBudget,
    /// The fetch waits until so many bytes are available.
    pub bytes_min: usize,
    /// The fetch returns at most so many bytes, or one larger batch.
    pub bytes_max: usize,
    /// The longest wait.
    pub wait_max: Duration,
}

/// Records of one queue that a consumer holds now.
#[derive(Debug, Default)]
pub struct AcquiredBatches {
    /// Whole batches, in order. They may have other records too.
    pub regions: Vec<Region>,
    /// The records, in order.
    pub deliveries: Vec<Delivery>,
}

/// The queues that had records or failed.
pub type FetchResults = Vec<(QueueId, Result<AcquiredBatches, PartitionReadError>)>;

/// One attempt to acquire records from all queues of a consumer.
struct FetchAttempt<'a> {
    consumer: &'a QueueConsumer,
    config: QueueConfig,
    isolation: Isolation,
    limits: FetchLimits,
    acquired_bytes: usize,
}

pub(super) fn isolation_of(settings: &QueueSettings) -> Isolation {
    if settings.read_committed {
        Isolation::Committed
    } else {
        Isolation::ClientUncommitted
    }
}

impl QueueConsumer {
    /// Serves a ShareFetch: acquires records from the consumer's queues (share partitions), and
    /// waits up to `limits.wait_max` for enough of them.
    ///
    /// A newer fetch ends this one with an empty result. If the future is dropped, the locks of its
    /// records expire.
    pub async fn fetch(&self, limits: FetchLimits) -> FetchResults {
        let driver = &self.driver;
        let sequence = self.begin_fetch();
        let deadline = Deadline::after(limits.wait_max);
        while self.fetch_sequence.load(Ordering::Acquire) == sequence {
            let is_last_attempt = deadline.has_passed();
            let mut queues = self.open_subscribed_queues();
            // Each fetch begins with a different queue, so that none starves.
            let first = sequence.checked_rem(queues.len()).unwrap_or(0);
            queues.rotate_left(first);

            // Taken before the attempt, so that a record that arrives during it ends the wait.
            let high_watermarks: Vec<(Arc<Partition>, Offset)> = ready_queues(&queues)
                .map(|queue| (queue.partition.clone(), queue.partition.high_watermark()))
                .collect();
            let config = self.queue_config();
            let isolation = isolation_of(&driver.node.group_settings(&self.group).queue);
            let mut attempt = FetchAttempt {
                consumer: self,
                config,
                isolation,
                limits,
                acquired_bytes: 0,
            };
            if !is_last_attempt && !attempt.has_min_bytes(&queues) {
                // Acquire nothing yet, but report failures.
                queues.retain(|(_, queue_result)| queue_result.is_err());
            }

            let mut fetched = attempt.acquire_from_all(queues).await;
            // A read that waits for a download from tiered storage is no failure. The download ends
            // the wait below.
            let downloading: Vec<_> = fetched
                .extract_if(.., |(_, outcome)| {
                    outcome
                        .as_ref()
                        .is_err_and(PartitionReadError::is_waiting_for_bucket)
                })
                .collect();
            let downloads: FuturesUnordered<_> = downloading
                .iter()
                .filter_map(|(_, outcome)| outcome.as_ref().err())
                .map(|error| error.wait_before_retry())
                .collect();

            // As in a plain fetch, a partition that does not exist does not end the wait.
            if is_last_attempt
                || !fetched
                    .iter()
                    .all(|(_, outcome)| is_unknown_partition(outcome))
            {
                return fetched;
            }

            tokio::select! {
                () = self.wakeup.notified() => {}
                () = wait_for_records(&high_watermarks) => {}
                (Some(()), _) = downloads.into_future() => {}
                () = sleep_until(deadline) => {}
            }
        }

        // A newer fetch has begun. Pass on the notification that this one may have consumed.
        self.wakeup.notify_one();
        FetchResults::new()
    }
}

fn is_unknown_partition(outcome: &Result<AcquiredBatches, PartitionReadError>) -> bool {
    matches!(outcome, Err(PartitionReadError::Partition(error)) if error.is_unknown())
}

/// The queues among these that are loaded and verified.
fn ready_queues(queues: &[OpenedQueue]) -> impl Iterator<Item = &Arc<LeaderQueue>> {
    queues
        .iter()
        .filter_map(|(_, queue_result)| queue_result.as_ref().ok()?.as_ref())
}

impl FetchAttempt<'_> {
    /// Whether the queues (share partitions) together have at least the fetch's minimum of bytes to
    /// deliver. Never waits for the disk: a read that fails, for example because its data is not in
    /// memory, counts as enough.
    fn has_min_bytes(&self, queues: &[OpenedQueue]) -> bool {
        let bytes_min = self.limits.bytes_min.min(self.limits.bytes_max);
        let available_bytes = |queue: &Arc<LeaderQueue>| {
            let from = self.next_offset(queue, Offset::ZERO)?;
            let fetched = read_for_consumer(
                &self.consumer.driver.replicas.downloads,
                &queue.partition,
                from,
                bytes_min,
                FirstBatch::WithinLimit,
                DiskWait::Never,
                self.isolation,
            );
            Some(fetched.map_or(bytes_min, |fetched| fetched.bytes_available))
        };
        bytes_min <= 1
            || ready_queues(queues)
                .filter_map(available_bytes)
                .sum::<usize>()
                >= bytes_min
    }

    /// The first offset at or after `from` that the queue can offer this consumer.
    fn next_offset(&self, queue: &LeaderQueue, from: Offset) -> Option<Offset> {
        queue.with_machine(|machine| {
            machine.next_acquirable_offset(from, &self.limits.allowance, &self.config)
        })?
    }

    /// Acquires records from each queue (share partition) in turn, until the fetch's limits are
    /// reached. Returns the queues that had records or failed.
    async fn acquire_from_all(&mut self, queues: Vec<OpenedQueue>) -> FetchResults {
        let mut fetched = FetchResults::new();
        for (id, queue_result) in queues {
            let mut acquired = AcquiredBatches::default();
            let outcome = match queue_result {
                Ok(Some(queue)) => self.acquire_from_queue(&queue, &mut acquired).await,
                // The queue is still loading.
                Ok(None) => Ok(()),
                Err(error) => Err(error.into()),
            };
            match outcome {
                // The next fetch reports a failure that came after these records.
                _ if !acquired.deliveries.is_empty() => fetched.push((id, Ok(acquired))),
                Ok(()) => {}
                Err(error) => fetched.push((id, Err(error))),
            }
        }
        fetched
    }

    /// Acquires records of one queue (share partition) for the consumer, until the fetch's limits
    /// are reached or the queue has no more. It reads the log at most `SCANS_MAX` times, because
    /// other connections need the worker thread.
    async fn acquire_from_queue(
        &mut self,
        queue: &LeaderQueue,
        acquired: &mut AcquiredBatches,
    ) -> Result<(), PartitionReadError> {
        // One consumer reads at a time, so that the others do not read the same batches in vain.
        let read_guard = queue.read_lock.lock().await;
        let mut cursor = Offset::ZERO;
        for _ in 0..SCANS_MAX {
            let Some(from) = self.next_offset(queue, cursor) else {
                return Ok(());
            };
            let batches = match self.scan_batches(&queue.partition, from).await {
                // The records were deleted. An empty batch at the log start makes the queue skip
                // them.
                Err(PartitionReadError::OutOfRange { start, .. }) if from < start => {
                    vec![ScannedBatch {
                        offsets: start..start,
                        region: None,
                        missing_records: 0,
                    }]
                }
                // This broker has become a follower, and truncated its log.
                Err(PartitionReadError::OutOfRange { .. }) => return Ok(()),
                other => other?,
            };

            let Some(last) = batches.last() else {
                return Ok(());
            };
            if !queue.is_current() {
                return Ok(());
            }
            cursor = last.offsets.end;

            let config = self.config;
            let bytes_before = self.acquired_bytes;
            queue.update_machine(&config, |machine| {
                self.acquire_batches(queue, machine, from, batches, acquired);
            });
            // Counts the bytes in the partition's metrics.
            queue
                .partition
                .count_consumed(self.acquired_bytes - bytes_before);
        }

        drop(read_guard);
        // There is more to look at, so the fetch must not wait.
        self.consumer.wakeup.notify_one();
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Finds the batches from an offset on, within what is left of the fetch's limits. If they are
    /// not in memory, repeats that on a thread that may wait for the disk.
    async fn scan_batches(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
    ) -> Result<Vec<ScannedBatch>, PartitionReadError> {
        let scan = BatchScan {
            from,
            records_max: self
                .limits
                .allowance
                .remaining()
                .min(self.config.acquired_max),
            bytes_max: self.limits.bytes_max.saturating_sub(self.acquired_bytes),
            at_least_one: self.acquired_bytes == 0,
            isolation: self.isolation,
        };
        let replicas = &self.consumer.driver.replicas;
        match scan.run(&replicas.downloads, partition, DiskWait::Never) {
            Err(PartitionReadError::NotInMemory) => {
                let downloads = replicas.downloads.clone();
                let partition = partition.clone();
                // Does not wait for a download from tiered storage, because the locks of the
                // records already in this response would expire meanwhile.
                read_with_download(&replicas.cold_reads, Duration::ZERO, move || {
                    scan.run(&downloads, &partition, DiskWait::Allowed)
                })
                .await
            }
            other => other,
        }
    }

    /// Acquires the available records of `batches`, and adds the batches that have any to the
    /// response. `offset` is where the read of the log began. `machine` is the delivery state of
    /// `queue` (a share partition).
    ///
    /// Also skips what cannot be delivered, and counts the records that compaction has removed as
    /// dropped.
    fn acquire_batches(
        &mut self,
        queue: &LeaderQueue,
        machine: &mut SharePartition,
        mut offset: Offset,
        batches: Vec<ScannedBatch>,
        acquired: &mut AcquiredBatches,
    ) {
        let time_and_config = (
            self.consumer.driver.node.env.clock.monotonic(),
            &self.config,
        );
        let consumer_id = &self.consumer.name;
        let budget = &mut self.limits.allowance;
        for ScannedBatch {
            offsets,
            region,
            missing_records,
        } in batches
        {
            // Compaction leaves gaps between batches.
            queue.skip_missing(machine, offset..offsets.start);
            offset = offsets.end;
            let is_new = machine.end_offset() < offset;
            let is_acquired = match region {
                Some(_) => machine.acquire(
                    consumer_id,
                    offsets,
                    budget,
                    &mut acquired.deliveries,
                    time_and_config,
                ),
                // The batch is empty, a transaction marker, or aborted.
                None => {
                    machine.skip(offsets);
                    false
                }
            };

            // Count the records that compaction has removed from a batch once, when the queue first
            // passes the batch.
            let is_first_pass = is_new && machine.end_offset() >= offset;
            if missing_records > 0 && is_first_pass && queue.partition.config().cleanup.compact {
                queue.drop_counts.lock().compacted += missing_records;
            }

            if !is_acquired {
                continue;
            }
            let Some(region) = region else { continue };
            self.acquired_bytes += region.len;
            // Adjacent batches are sent as one region of the file.
            match acquired
                .regions
                .last_mut()
                .filter(|last| last.is_followed_by(&region))
            {
                Some(last) => last.len += region.len,
                None => acquired.regions.push(region),
            }
        }
    }
}
