//! Applies load to one program: creates and deletes its topic, runs the load generator, and reads
//! the program's clocks.
//!
//! A program is one node or a cluster. Its topic has a replica on every node.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use records::Timestamp;
use walser_bench::topics::Control;
use walser_bench::{BenchError, Mark, Outcome, Workload};

use crate::client::{Client, Frame, LONG_AGO};
use crate::machine::{self, now, pause};
use crate::peers::{Kind, Peer};
use crate::scenarios::TOPIC;
use crate::usage::{self, CpuClock, CpuTime, Footprint};

/// How long the replicas of a topic may take to be in sync.
const IN_SYNC_WITHIN: Duration = Duration::from_secs(120);

/// Kafka needs 10 to 30 ms to create a partition, and one scenario has 5,000.
const WRITABLE_WITHIN: Duration = Duration::from_secs(180);

/// The resources used during the measured time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Used {
    pub(super) cpu: CpuTime,
    pub(super) footprint: Footprint,
    /// The time the host of a virtual machine withheld, in seconds over all cores.
    pub(super) stolen_seconds: f64,
}

/// The topic settings for equal durability in all programs: every batch is synced before it is
/// acknowledged, or batches stay in the page cache, which is Kafka's default.
pub(super) fn settings(kind: Kind, synced: bool) -> &'static [(&'static str, &'static str)] {
    // Both programs keep records, and free the memory of deleted ones, at the same times. A write to memory that was never
    // used costs a virtual machine more than twice as much.
    const RETENTION: (&str, &str) = ("retention.ms", "604800000");
    const NO_DELAY: (&str, &str) = ("file.delete.delay.ms", "0");
    match (kind, synced) {
        (Kind::Floor, _) => &[],
        (Kind::Kafka, true) => &[RETENTION, NO_DELAY, ("flush.messages", "1")],
        (Kind::Walser, false) => &[RETENTION, NO_DELAY, ("durability", "relaxed")],
        (Kind::Walser, true) | (Kind::Kafka, false) => &[RETENTION, NO_DELAY],
    }
}

/// Creates the topic of the scenarios and waits until all its partitions acknowledge writes.
pub(super) fn create(nodes: impl AsRef<[Peer]>, partitions: u32, synced: bool) -> Result<()> {
    create_probed(nodes.as_ref(), partitions, synced, LONG_AGO)
}

/// Like [`create`]. The record that proves a partition writable has the timestamp `time`.
pub(super) fn create_probed(
    nodes: &[Peer],
    partitions: u32,
    synced: bool,
    time: Timestamp,
) -> Result<()> {
    let first = nodes.first().context("there is no node")?;
    let mut settings = settings(first.kind, synced).to_vec();
    if nodes.len() > 1 {
        settings.push(("min.insync.replicas", "2"));
    }

    let mut client = Client::connect(first.address)?;
    let count = i32::try_from(partitions)?;
    let replicas = i16::try_from(nodes.len())?;

    // Kafka responds as soon as the controller knows the topic, shortly before its partitions have
    // leaders. After a deletion, the old topic may also exist for a moment.
    let began = now();
    loop {
        match client.create_replicated(TOPIC, count, replicas, &settings) {
            Ok(()) => break,
            Err(error) if began.elapsed() > Duration::from_secs(20) => return Err(error),
            Err(_) => pause(Duration::from_millis(50)),
        }
    }

    if nodes.len() > 1 && first.kind != Kind::Floor {
        await_in_sync(nodes, partitions)?;
        // Kafka names a leader in its metadata before that node has opened the partition.
        if first.kind == Kind::Kafka {
            pause(Duration::from_secs(2));
        }
        return Ok(());
    }
    acknowledged(&mut client, &Frame::produce_to(TOPIC, 0..count, 1, 10, time)?)
}

/// Waits until every node says that all replicas of all partitions are in sync.
pub(super) fn await_in_sync(nodes: &[Peer], partitions: u32) -> Result<()> {
    let began = now();
    for node in nodes {
        loop {
            let missing = match Control::connect(node.address)?.placements(TOPIC, partitions) {
                Ok(found) => {
                    let behind = found.iter().filter(|found| found.in_sync < nodes.len()).count();
                    if behind == 0 {
                        break;
                    }
                    format!("{behind} of {partitions} partitions are not in sync")
                }
                Err(BenchError::Protocol(missing)) => missing,
                // A node that is still starting closes the connections of clients.
                Err(error @ BenchError::Io { .. }) => error.to_string(),
                Err(error) => return Err(error.into()),
            };
            if began.elapsed() > IN_SYNC_WITHIN {
                bail!("after {IN_SYNC_WITHIN:?}, {missing}");
            }
            pause(Duration::from_millis(200));
        }
    }
    Ok(())
}

pub(super) fn delete(nodes: impl AsRef<[Peer]>) -> Result<()> {
    let first = nodes.as_ref().first().context("there is no node")?;
    Client::connect(first.address)?.delete_topic(TOPIC)
}

/// Sends a frame until it is acknowledged. A broker that has just started does not lead its
/// partitions yet.
pub(super) fn acknowledged(client: &mut Client, frame: &Frame) -> Result<()> {
    let began = now();
    loop {
        match client.send(frame) {
            Ok(_) => return Ok(()),
            Err(error) if began.elapsed() > WRITABLE_WITHIN => return Err(error),
            Err(_) => pause(Duration::from_millis(1)),
        }
    }
}

/// Runs the load generator and reads the clocks of all nodes at the marks. The generator has its own
/// core, unless a cluster needs all of them.
pub(super) fn generate(workload: &Workload, nodes: impl AsRef<[Peer]>) -> Result<(Outcome, Used)> {
    let nodes = nodes.as_ref();
    let address = nodes.first().context("there is no node")?.address;
    let pids: &Vec<u32> = &nodes.iter().map(Peer::pid).collect();
    std::thread::scope(|scope| {
        let generator = scope.spawn(move || -> Result<(Outcome, Used)> {
            if pids.len() == 1 {
                machine::pin_this_thread(machine::GENERATOR_CORE)?;
            }

            let mut clocks: [Option<Result<(CpuClock, f64)>>; 2] = [None, None];
            let clock = || Ok((CpuClock::read_all(pids)?, machine::stolen_seconds()?));
            let mut footprint = None;
            let outcome = walser_bench::run_marked(workload, address, &mut |mark| match mark {
                Mark::Start => clocks[0] = Some(clock()),
                Mark::End => {
                    clocks[1] = Some(clock());
                    footprint = Some(usage::footprint_of_all(pids));
                }
            });

            let outcome = outcome.map_err(refused)?;
            let [Some(from), Some(to)] = clocks else { bail!("the generator gave no marks") };
            let (from, stolen_before) = from?;
            let (to, stolen_after) = to?;
            let footprint = footprint.context("the generator gave no end mark")??;
            let stolen_seconds = stolen_after - stolen_before;
            Ok((outcome, Used { cpu: to.since(&from), footprint, stolen_seconds }))
        });
        generator.join().map_err(|_| anyhow!("the generator panicked"))?
    })
}

/// Converts an error of the generator, and adds the error responses of a refused run.
pub(super) fn refused(error: BenchError) -> anyhow::Error {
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
