//! `--scale`: the controller's decisions and the balancer's plans on the metadata of a very large
//! cluster.
//!
//! These are the real functions, on one core. No node runs, so nothing here includes the network, a
//! disk, or the work of the nodes that apply a change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use metadata::balance::{BalancerInput, DiskReport, DiskUsage, Tolerance, plan};
use metadata::{
    ControllerDefaults, Directory, Image, MetadataRecord, NewTopic, NodeId, Operation, Placement,
    PlacementCommand, ServiceState, decide,
};
use uuid::Uuid;

use crate::machine::now;
use crate::results::median_range;

const NODES: i32 = 100;
const RACKS: i32 = 5;
const TOPICS: usize = 10_000;
const PARTITIONS: i32 = 100;
const REPEATS: usize = 3;
const DISK_BYTES: u64 = 100 << 40;

fn node_uuid(node: i32) -> Uuid {
    Uuid::from_u128(node.unsigned_abs().into())
}

fn registration(node: i32) -> Operation {
    Operation::RegisterBroker {
        node: NodeId(node),
        previous_epoch: None,
        incarnation: node_uuid(node),
        endpoints: Vec::new(),
        rack: Some(format!("rack-{}", node % RACKS)),
        directories: vec![Directory {
            id: node_uuid(node),
            path: "/data".to_owned(),
        }],
        replaced_directories: Vec::new(),
        fenced: false,
    }
}

fn decide_records(image: &Image, operation: &Operation) -> Vec<MetadataRecord> {
    decide(
        image,
        operation,
        &ControllerDefaults::default(),
        &*env::Env::system().random,
    )
    .0
}

fn apply_operation(image: &Image, operation: &Operation) -> Image {
    image.apply(&decide_records(image, operation)).0
}

fn encoded(records: &[MetadataRecord]) -> Vec<u8> {
    let mut bytes = Vec::new();
    records.iter().for_each(|record| record.encode(&mut bytes));
    bytes
}

/// Prints a row with the median time of `work`, and what `describe` says of its result.
fn print_timed_row<T>(
    name: &str,
    work: impl Fn() -> T,
    describe: impl Fn(&T) -> String,
) -> Result<()> {
    let runs: Vec<(Duration, String)> = (0..REPEATS)
        .map(|_| {
            let started_at = now();
            let result = work();
            (started_at.elapsed(), describe(&result))
        })
        .collect();

    let time = median_range(
        runs.iter()
            .map(|(time, _)| time.as_secs_f64() * 1e3)
            .collect(),
    )
    .context("no run")?;
    println!(
        "| {name} | {:.0} | {} |",
        time.median,
        runs.last().map_or("", |(_, text)| text)
    );
    Ok(())
}

/// Builds the metadata image of `NODES` brokers and `TOPICS` topics, through the controller's real
/// decisions.
fn build_large_cluster() -> Image {
    let mut image = (1..=NODES).fold(
        apply_operation(
            &Image::default(),
            &Operation::Upgrade(metadata::Level::NEWEST),
        ),
        |image, node| apply_operation(&image, &registration(node)),
    );
    for first in (0..TOPICS).step_by(100) {
        let topic = |index| NewTopic {
            name: format!("topic-{index}"),
            placement: Placement::Spread {
                partitions: PARTITIONS,
                replication_factor: 3,
            },
            configs: BTreeMap::new(),
            internal: false,
            has_fixed_replication_factor: false,
        };
        let topics = (first..first + 100).map(topic).collect();
        image = apply_operation(
            &image,
            &Operation::CreateTopics {
                topics,
                directories: None,
            },
        );
    }
    image
}

/// Invents each node's disk usage for the balancer: half-full disks, and partitions of 1 MiB to 4
/// GiB, by topic.
fn synthetic_disk_usage(image: &Image) -> BTreeMap<NodeId, DiskReport> {
    let empty = |node: NodeId| DiskReport {
        disks: vec![DiskUsage {
            id: node_uuid(node.0),
            total: DISK_BYTES,
            free: DISK_BYTES / 2,
        }],
        replica_sizes: Vec::new(),
    };
    let mut usage_by_node =
        BTreeMap::from_iter(image.brokers().map(|broker| (broker.id, empty(broker.id))));
    for (topic_index, topic) in image.topics().enumerate() {
        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            for node in partition.replicas.iter() {
                usage_by_node.entry(*node).and_modify(|node_usage| {
                    node_usage.replica_sizes.push((
                        topic.id,
                        vec![(partition_index, 1 << (20 + topic_index % 13))],
                    ));
                });
            }
        }
    }
    usage_by_node
}

/// Times the controller's decisions, snapshots and the balancer's plans on the metadata of a
/// million partitions, and prints the table of `docs/design/scale.md`.
pub(crate) fn run() -> Result<()> {
    let rss_mb = || crate::usage::footprint(std::process::id()).map(|footprint| footprint.rss_mb);
    let rss_before = rss_mb()?;
    let image = build_large_cluster();
    println!(
        "The image takes {:.0} MB.\n\n| step | ms | result |\n|---|--:|---|",
        rss_mb()? - rss_before
    );

    let describe_records = |records: &Vec<MetadataRecord>| {
        format!(
            "{} records, {} KB",
            records.len(),
            encoded(records).len() / 1_000
        )
    };
    let epoch = image.broker(NodeId(1)).context("no node")?.epoch;
    let fence = Operation::FenceBroker {
        node: NodeId(1),
        epoch,
    };
    print_timed_row(
        "decide the failover of one node",
        || decide_records(&image, &fence),
        describe_records,
    )?;

    let failover_records = decide_records(&image, &fence);
    print_timed_row(
        "replay it, on each node",
        || image.apply(&failover_records),
        |(_, delta)| format!("{} partitions change", delta.partitions_changed.len()),
    )?;
    print_timed_row(
        "drain one node",
        || {
            decide_records(
                &image,
                &Operation::ManagePlacement(PlacementCommand::SetServiceState(
                    NodeId(1),
                    ServiceState::Drained,
                )),
            )
        },
        describe_records,
    )?;
    print_timed_row(
        "look for due elections and moves",
        || decide_records(&image, &Operation::Reconcile),
        describe_records,
    )?;
    print_timed_row(
        "encode a snapshot",
        || encoded(&image.to_records()),
        |bytes| format!("{} MB", bytes.len() / 1_000_000),
    )?;

    let snapshot = image.to_records();
    print_timed_row(
        "replay a snapshot",
        || Image::default().apply(&snapshot),
        |(image, _)| format!("{} topics", image.topic_count()),
    )?;

    let with_new_node = apply_operation(&image, &registration(NODES + 1));
    let usage = synthetic_disk_usage(&with_new_node);
    let dead = BTreeSet::new();
    let situation = BalancerInput {
        disk_reports: &usage,
        dead_nodes: &dead,
        full_percent: 85,
        relieves_full_disks: true,
        tolerance: Some(Tolerance::TIGHT),
    };

    for (name, moves_max) in [
        ("plan the next moves to a new node", 1_024),
        ("plan all of them, as a dry run does", 100_000),
    ] {
        print_timed_row(
            name,
            || plan(&with_new_node, &situation, moves_max),
            |plan| {
                let to_new = plan
                    .moves
                    .iter()
                    .filter(|planned_move| planned_move.target.contains(&NodeId(NODES + 1)))
                    .count();
                format!("{} moves, {to_new} of them to that node", plan.moves.len())
            },
        )?;
    }
    Ok(())
}
