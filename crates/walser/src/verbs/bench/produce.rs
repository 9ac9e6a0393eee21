//! `walser bench produce`: sends records and times their acknowledgements.
//!
//! Each partition has its own task that waits for them, so a slow partition does not add to the latency
//! of the others. A failed record fails the run.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Acks, Delivery, NewRecord, NewTopic, Producer, ProducerOptions};
use env::{Clock, JoinSet};
use tokio::sync::mpsc;

use super::tally::Measurements;
use crate::cli::BenchProduceArgs;
use crate::failure::Failure;
use crate::output;
use crate::verbs::{StopSignals, connect, topics};

/// Values are slices of this many random bytes, so the records of a batch differ.
const POOL_BYTES: usize = 4 << 20;
/// Unacknowledged records of one partition.
const PENDING_MAX: usize = 1 << 16;

/// An unacknowledged record, and the time from which its latency counts.
type PendingRecord = (Delivery, Duration);

/// Sends records with random content to a topic, which it creates if needed, and prints the throughput and the latency. The first stop
/// signal ends the sending, and the second ends the wait for acknowledgements.
pub(super) async fn run(args: &BenchProduceArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let wanted = NewTopic {
        name: args.topic.clone(),
        partitions: Some(args.partitions),
        replication_factor: None,
        configs: vec![("retention.ms".to_owned(), "3600000".to_owned())],
    };
    topics::ensure(&cluster, &wanted).await?;
    let acks = Acks::from(args.acks);
    let options = ProducerOptions {
        acks,
        idempotent: acks == Acks::All,
        codec: args.compression,
        linger: args.linger.unwrap_or_default(),
        batch_bytes: args.batch_size,
        record_bytes_max: usize::MAX,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(&cluster, options);
    let mut pool = vec![0; POOL_BYTES + args.size];
    cluster.env().random.fill(&mut pool);

    let clock = &cluster.env().clock;
    let mut waiters = JoinSet::new();
    let mut signals = StopSignals::listen()?;
    let began = clock.monotonic();
    tokio::select! {
        sent = send(args, &producer, pool.into(), clock, &mut waiters) => sent?,
        () = signals.asked() => {}
    }
    let tallies = tokio::select! {
        tallies = waiters.join_all() => tallies,
        () = signals.asked() => return Err(Failure::failed("stopped with unacknowledged records")),
    };
    let time = clock.monotonic().saturating_sub(began);
    let mut all = Measurements::new()?;
    tallies.into_iter().try_for_each(|tally| all.add(&tally?))?;
    all.print("record", time, args.remote.output)
}

/// Sends the run's records, at `--rate` if that is given. Their values are slices of `pool`. Adds a task to `waiters` for each
/// partition, which measures the acknowledgements.
async fn send(
    args: &BenchProduceArgs,
    producer: &Producer,
    pool: Bytes,
    clock: &Arc<dyn Clock>,
    waiters: &mut JoinSet<Result<Measurements, Failure>>,
) -> Result<(), Failure> {
    let total = args.duration.is_none().then_some(args.records);
    let bar = output::progress(total);
    let topic = Arc::<str>::from(args.topic.as_str());
    let mut queues = BTreeMap::new();
    let mut position = 0;
    let began = clock.monotonic();

    for number in 0..total.unwrap_or(u64::MAX) {
        let mut now = clock.monotonic();
        let due = args.rate.map_or(now, |rate| began + Duration::from_secs(number) / rate);
        if due > now {
            env::clock::sleep(due - now).await;
            now = due;
        }
        if args.duration.is_some_and(|duration| now.saturating_sub(began) >= duration) {
            break;
        }

        let value = pool.slice(position..position + args.size);
        position = (position + args.size) % POOL_BYTES;
        let delivery = producer.send(NewRecord::new(topic.clone(), value)).await?;
        let queue = match queues.entry(delivery.partition()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let (queue, pending) = mpsc::channel(PENDING_MAX);
                waiters.spawn(wait(pending, clock.clone(), args.size));
                entry.insert(queue)
            }
        };

        // A waiter ends at its first failure, which the caller reports.
        if queue.send((delivery, due)).await.is_err() {
            break;
        }
        bar.inc(1);
    }
    Ok(())
}

/// Waits for the acknowledgement of each record in `queue`, and measures its latency. Each record has `size` bytes.
async fn wait(
    mut queue: mpsc::Receiver<PendingRecord>,
    clock: Arc<dyn Clock>,
    size: usize,
) -> Result<Measurements, Failure> {
    let mut tally = Measurements::new()?;
    let mut pending = Vec::new();
    while queue.recv_many(&mut pending, PENDING_MAX).await > 0 {
        for (delivery, due) in pending.drain(..) {
            // Yielding within an acknowledged batch would count the sender's work as latency.
            tokio::task::unconstrained(delivery.wait()).await?;
            tally.took(clock.monotonic().saturating_sub(due));
            tally.count(size);
        }
    }
    Ok(tally)
}
