//! `walser bench produce`: sends records and times their acknowledgements.
//!
//! Each partition has its own task that waits for them, so a slow partition does not add to the
//! latency of the others. A failed record fails the run.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Acks, Delivery, NewRecord, NewTopic, Producer, ProducerOptions};
use env::{Clock, JoinSet};
use tokio::sync::mpsc;

use super::measurements::Measurements;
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

/// Sends records with random content to a topic, which it creates if needed, and prints the
/// throughput and the latency. The first stop signal ends the sending, and the second ends the wait
/// for acknowledgements.
pub(super) async fn run(args: &BenchProduceArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let new_topic = NewTopic {
        name: args.topic.clone(),
        partitions: Some(args.partitions),
        replication_factor: None,
        configs: vec![("retention.ms".to_owned(), "3600000".to_owned())],
    };
    topics::ensure_topic(&cluster, &new_topic).await?;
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
    let mut random_bytes = vec![0; POOL_BYTES + args.size];
    cluster.env().random.fill(&mut random_bytes);

    let clock = &cluster.env().clock;
    let mut ack_tasks = JoinSet::new();
    let mut signals = StopSignals::listen()?;
    let start_time = clock.monotonic();
    tokio::select! {
        result = send_records(args, &producer, random_bytes.into(), clock, &mut ack_tasks) => result?,
        () = signals.recv() => {}
    }
    let results = tokio::select! {
        results = ack_tasks.join_all() => results,
        () = signals.recv() => return Err(Failure::failed("stopped with unacknowledged records")),
    };
    let elapsed = clock.monotonic().saturating_sub(start_time);
    let mut total = Measurements::new()?;
    results
        .into_iter()
        .try_for_each(|measurements| total.merge(&measurements?))?;
    total.print("record", elapsed, args.connection.output)
}

/// Sends the benchmark's records, at `--rate` if that is given. Their values are slices of
/// `random_bytes`. Adds a task to `ack_tasks` for each partition, which measures the latency of the
/// acknowledgements, so that a slow partition does not delay the others.
async fn send_records(
    args: &BenchProduceArgs,
    producer: &Producer,
    random_bytes: Bytes,
    clock: &Arc<dyn Clock>,
    ack_tasks: &mut JoinSet<Result<Measurements, Failure>>,
) -> Result<(), Failure> {
    let total = args.duration.is_none().then_some(args.records);
    let bar = output::record_progress_bar(total);
    let topic = Arc::<str>::from(args.topic.as_str());
    let mut queues = BTreeMap::new();
    let mut position = 0;
    let start_time = clock.monotonic();

    for index in 0..total.unwrap_or(u64::MAX) {
        let mut now = clock.monotonic();
        // With a rate, latency counts from when a record was due, so that a stall shows in every
        // record that it delays.
        let due = args
            .rate
            .map_or(now, |rate| start_time + Duration::from_secs(index) / rate);
        if due > now {
            env::clock::sleep(due - now).await;
            now = due;
        }
        if args
            .duration
            .is_some_and(|duration| now.saturating_sub(start_time) >= duration)
        {
            break;
        }

        let value = random_bytes.slice(position..position + args.size);
        position = (position + args.size) % POOL_BYTES;
        let delivery = producer.send(NewRecord::new(topic.clone(), value)).await?;
        let queue = match queues.entry(delivery.partition()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let (queue, pending) = mpsc::channel(PENDING_MAX);
                ack_tasks.spawn(measure_acks(pending, clock.clone(), args.size));
                entry.insert(queue)
            }
        };

        // A task ends at its first failure, which the caller reports.
        if queue.send((delivery, due)).await.is_err() {
            break;
        }
        bar.inc(1);
    }
    Ok(())
}

/// Waits for the acknowledgement of each record in `queue`, and measures its latency from the time
/// when it was due. Each record has `record_bytes` bytes.
async fn measure_acks(
    mut queue: mpsc::Receiver<PendingRecord>,
    clock: Arc<dyn Clock>,
    record_bytes: usize,
) -> Result<Measurements, Failure> {
    let mut measurements = Measurements::new()?;
    let mut pending = Vec::new();
    while queue.recv_many(&mut pending, PENDING_MAX).await > 0 {
        for (delivery, due) in pending.drain(..) {
            // Yielding within an acknowledged batch would count the sender's work as latency.
            tokio::task::unconstrained(delivery.wait()).await?;
            measurements.record_latency(clock.monotonic().saturating_sub(due));
            measurements.count_record(record_bytes);
        }
    }
    Ok(measurements)
}
