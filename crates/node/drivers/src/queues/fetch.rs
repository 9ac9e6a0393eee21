//! Acquires records for a consumer, and waits if there are none.
//!
//! Invariant: an answer has the batch of every record that it acquired. Clients treat an acquired offset without a record as a gap, and
//! acknowledge it unseen.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinators::queue::{Allowance, Delivery, Queue, Rules};
use env::clock::Deadline;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use log::{Region, Wait};
use records::Offset;
use records::delivery::QueueId;
use replication::Partition;

use super::consumer::{Consumer, Source};
use super::led::LedQueue;
use super::scan::{Scan, ScannedBatch};
use super::terms::sleep_until;
use config::QueueSettings;
use replicas::error::ReadRefusal;
use replicas::read::{Isolation, downloaded, read, wait_for_more};

/// The most scans of one queue in one pass. Retries may be scattered over the log, and other connections need the worker thread.
const SCANS_MAX: usize = 32;

/// What a consumer asks for.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// How many records the consumer takes.
    pub allowance: Allowance,
    /// The fetch waits until so many bytes are available.
    pub bytes_min: usize,
    /// The fetch returns at most so many bytes, or one larger batch.
    pub bytes_max: usize,
    /// The longest wait.
    pub wait: Duration,
}

/// Records of one queue that a consumer holds now.
#[derive(Debug, Default)]
pub struct Acquired {
    /// Whole batches, in order. They may have other records too.
    pub regions: Vec<Region>,
    /// The records, in order.
    pub deliveries: Vec<Delivery>,
}

/// The queues that had records or failed.
pub type Fetched = Vec<(QueueId, Result<Acquired, ReadRefusal>)>;

/// One attempt to acquire records from all queues of a consumer.
struct FetchPass<'a> {
    consumer: &'a Consumer,
    rules: Rules,
    isolation: Isolation,
    demand: Demand,
    bytes: usize,
}

pub(super) fn isolation(settings: &QueueSettings) -> Isolation {
    if settings.read_committed { Isolation::Committed } else { Isolation::ClientUncommitted }
}

impl Consumer {
    /// Acquires records for the consumer, and waits up to `demand.wait` for enough of them. A newer fetch ends this one with an empty
    /// result. If the future is dropped, the locks of its records expire.
    pub async fn fetch(&self, demand: Demand) -> Fetched {
        let driver = &self.driver;
        let fetch_number = self.begin_fetch();
        let until = Deadline::after(demand.wait);
        while self.fetch_number.load(Ordering::Acquire) == fetch_number {
            let is_last = until.has_passed();
            let mut sources = self.sources();
            // Each fetch begins with a different queue, so that none starves.
            let first = fetch_number.checked_rem(sources.len()).unwrap_or(0);
            sources.rotate_left(first);

            // Taken before the pass, so that a record that arrives during it ends the wait.
            let seen: Vec<(Arc<Partition>, Offset)> = ready(&sources)
                .map(|queue| (queue.partition.clone(), queue.partition.high_watermark()))
                .collect();
            let rules = self.rules();
            let isolation = isolation(&driver.node.group_settings(&self.group).queue);
            let mut pass = FetchPass { consumer: self, rules, isolation, demand, bytes: 0 };
            if !is_last && !pass.has_enough(&sources) {
                // Acquire nothing yet, but report failures.
                sources.retain(|(_, source)| source.is_err());
            }

            let mut fetched = pass.run(sources).await;
            let in_bucket: Vec<_> = fetched
                .extract_if(.., |(_, outcome)| {
                    outcome.as_ref().is_err_and(ReadRefusal::awaits_bucket)
                })
                .collect();
            let downloads: FuturesUnordered<_> = in_bucket
                .iter()
                .filter_map(|(_, outcome)| outcome.as_ref().err())
                .map(|refusal| refusal.retry())
                .collect();

            // As in a plain fetch, a partition that does not exist does not end the wait.
            if is_last || !fetched.iter().all(|(_, outcome)| is_unknown_partition(outcome)) {
                return fetched;
            }

            tokio::select! {
                () = self.woken.notified() => {}
                () = wait_for_more(&seen) => {}
                (Some(()), _) = downloads.into_future() => {}
                () = sleep_until(until) => {}
            }
        }

        // A newer fetch has begun. Pass on the notification that this one may have consumed.
        self.woken.notify_one();
        Fetched::new()
    }
}

fn is_unknown_partition(outcome: &Result<Acquired, ReadRefusal>) -> bool {
    matches!(outcome, Err(ReadRefusal::Partition(error)) if error.is_unknown())
}

/// The queues among the sources that are loaded and verified.
fn ready(sources: &[Source]) -> impl Iterator<Item = &Arc<LedQueue>> {
    sources.iter().filter_map(|(_, source)| source.as_ref().ok()?.as_ref())
}

impl FetchPass<'_> {
    /// Whether the queues together have at least `bytes_min` to deliver. Data that is not in memory always counts as enough.
    fn has_enough(&self, sources: &[Source]) -> bool {
        let wanted = self.demand.bytes_min.min(self.demand.bytes_max);
        let available = |queue: &Arc<LedQueue>| {
            let from = self.next(queue, Offset::ZERO)?;
            let fetched = read(
                &self.consumer.driver.replicas.downloads,
                &queue.partition,
                from,
                wanted,
                false,
                Wait::Never,
                self.isolation,
            );
            Some(fetched.map_or(wanted, |fetched| fetched.bytes_available))
        };
        wanted <= 1 || ready(sources).filter_map(available).sum::<usize>() >= wanted
    }

    /// The first offset at or after `from` that the queue can offer this consumer.
    fn next(&self, queue: &LedQueue, from: Offset) -> Option<Offset> {
        queue.look(|machine| machine.next(from, &self.demand.allowance, &self.rules))?
    }

    /// Acquires records from each source in turn, and returns the queues that had records or failed.
    async fn run(&mut self, sources: Vec<Source>) -> Fetched {
        let mut fetched = Fetched::new();
        for (id, source) in sources {
            let mut acquired = Acquired::default();
            let outcome = match source {
                Ok(Some(queue)) => self.drain(&queue, &mut acquired).await,
                Ok(None) => Ok(()),
                Err(error) => Err(error.into()),
            };
            match outcome {
                // The next fetch reports a failure that came after these records.
                _ if !acquired.deliveries.is_empty() => fetched.push((id, Ok(acquired))),
                Ok(()) => {}
                Err(refusal) => fetched.push((id, Err(refusal))),
            }
        }
        fetched
    }

    /// Acquires records of one queue until the demand is met, the queue has no more, or `SCANS_MAX` scans are done.
    async fn drain(
        &mut self,
        queue: &LedQueue,
        acquired: &mut Acquired,
    ) -> Result<(), ReadRefusal> {
        let reading = queue.reading.lock().await;
        let mut cursor = Offset::ZERO;
        for _ in 0..SCANS_MAX {
            let Some(from) = self.next(queue, cursor) else { return Ok(()) };
            let found = match self.scan(&queue.partition, from).await {
                Err(ReadRefusal::OutOfRange { start, .. }) if from < start => {
                    vec![ScannedBatch { offsets: start..start, region: None, holes: 0 }]
                }
                // This broker has become a follower, and truncated its log.
                Err(ReadRefusal::OutOfRange { .. }) => return Ok(()),
                other => other?,
            };

            let Some(last) = found.last() else { return Ok(()) };
            if !queue.is_current() {
                return Ok(());
            }
            cursor = last.offsets.end;

            let rules = self.rules;
            let bytes_before = self.bytes;
            queue.change(&rules, |machine| self.take(queue, machine, from, found, acquired));
            queue.partition.count_out(self.bytes - bytes_before);
        }

        drop(reading);
        // There is more to look at, so the fetch must not wait.
        self.consumer.woken.notify_one();
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Finds the batches from an offset on. Uses a thread for cold reads if they are not in memory.
    async fn scan(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
    ) -> Result<Vec<ScannedBatch>, ReadRefusal> {
        let scan = Scan {
            from,
            records: self.demand.allowance.left().min(self.rules.held_max),
            bytes_max: self.demand.bytes_max.saturating_sub(self.bytes),
            at_least_one: self.bytes == 0,
            isolation: self.isolation,
        };
        let replicas = &self.consumer.driver.replicas;
        match scan.run(&replicas.downloads, partition, Wait::Never) {
            Err(ReadRefusal::NotInMemory) => {
                let downloads = replicas.downloads.clone();
                let partition = partition.clone();
                // Do not wait for a download, because the locks of the records already in this answer would expire meanwhile.
                downloaded(&replicas.cold_reads, Duration::ZERO, move || {
                    scan.run(&downloads, &partition, Wait::ForDisk)
                })
                .await
            }
            other => other,
        }
    }

    /// Acquires the records of batches that a scan from `at` has found, and adds their regions to the answer.
    fn take(
        &mut self,
        queue: &LedQueue,
        machine: &mut Queue,
        mut at: Offset,
        found: Vec<ScannedBatch>,
        acquired: &mut Acquired,
    ) {
        let when = (self.consumer.driver.node.env.clock.monotonic(), &self.rules);
        let name = &self.consumer.name;
        let allowance = &mut self.demand.allowance;
        for ScannedBatch { offsets, region, holes } in found {
            // Compaction leaves gaps between batches.
            queue.pass(machine, at..offsets.start);
            at = offsets.end;
            let is_new = machine.end() < at;
            let is_acquired = match region {
                Some(_) => {
                    machine.acquire(name, offsets, allowance, &mut acquired.deliveries, when)
                }
                None => {
                    machine.skip(offsets);
                    false
                }
            };

            // Count the records that compaction has removed from a batch once, when the queue first passes the batch.
            let is_first_pass = is_new && machine.end() >= at;
            if holes > 0 && is_first_pass && queue.partition.config().cleanup.compact {
                queue.missed.lock().compacted += holes;
            }

            if !is_acquired {
                continue;
            }
            let Some(region) = region else { continue };
            self.bytes += region.len;
            match acquired.regions.last_mut().filter(|last| last.is_followed_by(&region)) {
                Some(last) => last.len += region.len,
                None => acquired.regions.push(region),
            }
        }
    }
}
