//! Applies load to one program: creates and deletes its topic, runs the load generator, and reads
//! the program's clocks.
//!
//! A program is one node or a cluster. Its topic has a replica on every node.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use records::Timestamp;
use walser_bench::topics::BlockingClient;
use walser_bench::{BenchError, Boundary, Outcome, Workload};

use crate::brokers::{BrokerProcess, Program};
use crate::client::{Client, Frame, OLD_TIMESTAMP};
use crate::machine::{self, now, sleep};
use crate::scenarios::{Durability, TOPIC};
use crate::usage::{self, CpuClock, CpuTime, Footprint};

/// How long the replicas of a topic may take to be in sync.
const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(120);

/// Kafka needs 10 to 30 ms to create a partition, and one scenario has 5,000.
const WRITABLE_TIMEOUT: Duration = Duration::from_secs(180);

/// The resources used during the measured time.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceUsage {
    pub(super) cpu: CpuTime,
    pub(super) footprint: Footprint,
    /// The time the host of a virtual machine withheld, in seconds over all cores.
    pub(super) stolen_seconds: f64,
}

/// The topic settings for equal durability in all programs: every batch is synced before it is
/// acknowledged, or batches stay in the page cache, which is Kafka's default.
pub(super) fn topic_settings(
    program: Program,
    durability: Durability,
) -> &'static [(&'static str, &'static str)] {
    // Both programs keep records, and free the memory of deleted ones, at the same times. A write
    // to memory that was never used costs a virtual machine more than twice as much.
    const RETENTION: (&str, &str) = ("retention.ms", "604800000");
    const NO_DELAY: (&str, &str) = ("file.delete.delay.ms", "0");
    match (program, durability) {
        (Program::Floor, _) => &[],
        (Program::Kafka, Durability::Synced) => &[RETENTION, NO_DELAY, ("flush.messages", "1")],
        (Program::Walser, Durability::Relaxed) => &[RETENTION, NO_DELAY, ("durability", "relaxed")],
        (Program::Walser, Durability::Synced) | (Program::Kafka, Durability::Relaxed) => {
            &[RETENTION, NO_DELAY]
        }
    }
}

/// Creates the topic of the scenarios and waits until all its partitions acknowledge writes.
pub(super) fn create_topic(
    nodes: impl AsRef<[BrokerProcess]>,
    partitions: u32,
    durability: Durability,
) -> Result<()> {
    create_topic_with_probe(nodes.as_ref(), partitions, durability, OLD_TIMESTAMP)
}

/// Creates the benchmark's topic with a replica on each node, and waits until it is writable. A
/// single node proves that by acknowledging a record with the timestamp `probe_time` in each
/// partition. A cluster has to have all replicas in sync.
pub(super) fn create_topic_with_probe(
    nodes: &[BrokerProcess],
    partitions: u32,
    durability: Durability,
    probe_time: Timestamp,
) -> Result<()> {
    let first = nodes.first().context("there is no node")?;
    let mut settings = topic_settings(first.program, durability).to_vec();
    if nodes.len() > 1 {
        settings.push(("min.insync.replicas", "2"));
    }

    let mut client = Client::connect(first.address)?;
    let partition_count = i32::try_from(partitions)?;
    let replicas = i16::try_from(nodes.len())?;

    // Kafka responds as soon as the controller knows the topic, shortly before its partitions have
    // leaders. After a deletion, the old topic may also exist for a moment.
    let started_at = now();
    loop {
        match client.create_replicated(TOPIC, partition_count, replicas, &settings) {
            Ok(()) => break,
            Err(error) if started_at.elapsed() > Duration::from_secs(20) => return Err(error),
            Err(_) => sleep(Duration::from_millis(50)),
        }
    }

    if nodes.len() > 1 && first.program != Program::Floor {
        await_in_sync(nodes, partitions)?;
        // Kafka names a leader in its metadata before that node has opened the partition.
        if first.program == Program::Kafka {
            sleep(Duration::from_secs(2));
        }
        return Ok(());
    }
    send_until_acked(
        &mut client,
        &Frame::produce_to(TOPIC, 0..partition_count, 1, 10, probe_time)?,
    )
}

/// Waits until every node says that all replicas of all partitions are in sync.
pub(super) fn await_in_sync(nodes: &[BrokerProcess], partitions: u32) -> Result<()> {
    let started_at = now();
    for node in nodes {
        loop {
            let problem = match BlockingClient::connect(node.address)?.placements(TOPIC, partitions)
            {
                Ok(placements) => {
                    let lagging = placements
                        .iter()
                        .filter(|placement| placement.in_sync < nodes.len())
                        .count();
                    if lagging == 0 {
                        break;
                    }
                    format!("{lagging} of {partitions} partitions are not in sync")
                }
                Err(BenchError::Protocol(problem)) => problem,
                // A node that is still starting closes the connections of clients.
                Err(error @ BenchError::Io { .. }) => error.to_string(),
                Err(error) => return Err(error.into()),
            };
            if started_at.elapsed() > IN_SYNC_TIMEOUT {
                bail!("after {IN_SYNC_TIMEOUT:?}, {problem}");
            }
            sleep(Duration::from_millis(200));
        }
    }
    Ok(())
}

pub(super) fn delete_topic(nodes: impl AsRef<[BrokerProcess]>) -> Result<()> {
    let first = nodes.as_ref().first().context("there is no node")?;
    Client::connect(first.address)?.delete_topic(TOPIC)
}

/// Sends a frame until it is acknowledged. A broker that has just started does not lead its
/// partitions yet.
pub(super) fn send_until_acked(client: &mut Client, frame: &Frame) -> Result<()> {
    let started_at = now();
    loop {
        match client.send(frame) {
            Ok(_) => return Ok(()),
            Err(error) if started_at.elapsed() > WRITABLE_TIMEOUT => return Err(error),
            Err(_) => sleep(Duration::from_millis(1)),
        }
    }
}

/// Runs the load generator on its own thread. Returns its outcome, and the CPU time and memory that
/// the nodes have used in the measured time. The generator gets a core of its own, unless a cluster
/// needs all of them.
pub(super) fn run_load(
    workload: &Workload,
    nodes: impl AsRef<[BrokerProcess]>,
) -> Result<(Outcome, ResourceUsage)> {
    let nodes = nodes.as_ref();
    let address = nodes.first().context("there is no node")?.address;
    let pids: &Vec<u32> = &nodes.iter().map(BrokerProcess::pid).collect();
    std::thread::scope(|scope| {
        let generator =
            scope.spawn(move || -> Result<(Outcome, ResourceUsage)> {
                if pids.len() == 1 {
                    machine::pin_this_thread(machine::GENERATOR_CORE)?;
                }

                let mut clocks: [Option<Result<(CpuClock, f64)>>; 2] = [None, None];
                let clock = || Ok((CpuClock::read_all(pids)?, machine::stolen_seconds()?));
                let mut footprint = None;
                let outcome = walser_bench::run_with_callback(workload, address, &mut |boundary| {
                    match boundary {
                        Boundary::Start => clocks[0] = Some(clock()),
                        Boundary::End => {
                            clocks[1] = Some(clock());
                            footprint = Some(usage::footprint_of_all(pids));
                        }
                    }
                });

                let outcome = outcome.map_err(explain_error)?;
                let [Some(cpu_before), Some(cpu_after)] = clocks else {
                    bail!("the generator gave no marks")
                };
                let (cpu_before, stolen_before) = cpu_before?;
                let (cpu_after, stolen_after) = cpu_after?;
                let footprint = footprint.context("the generator gave no end mark")??;
                let stolen_seconds = stolen_after - stolen_before;
                Ok((
                    outcome,
                    ResourceUsage {
                        cpu: cpu_after.since(&cpu_before),
                        footprint,
                        stolen_seconds,
                    },
                ))
            });
        generator
            .join()
            .map_err(|_| anyhow!("the generator panicked"))?
    })
}

/// Converts an error of the load generator. If it has rejected the run because of error responses,
/// adds their counts.
pub(super) fn explain_error(error: BenchError) -> anyhow::Error {
    match &error {
        BenchError::Refused { outcome, .. } if !outcome.errors.is_empty() => {
            anyhow!("{error} ({:?})", outcome.errors)
        }
        BenchError::Refused { .. }
        | BenchError::Workload(_)
        | BenchError::Io { .. }
        | BenchError::Protocol(_) => error.into(),
    }
}
