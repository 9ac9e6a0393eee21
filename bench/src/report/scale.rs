//! `--scale`: the controller's decisions and the balancer's plans on the metadata of a very large cluster.
//!
//! These are the real functions, on one core. No node runs, so nothing here includes the network, a disk, or the work of
//! the nodes that apply a change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use metadata::balance::{DiskUse, Situation, Tolerance, Usage, plan};
use metadata::{
    Defaults, Directory, Image, MetadataRecord, NewTopic, NodeId, Operation, Placement, Service,
    Steer, decide,
};
use uuid::Uuid;

use crate::machine::now;
use crate::results::spread;

const NODES: i32 = 100;
const RACKS: i32 = 5;
const TOPICS: usize = 10_000;
const PARTITIONS: i32 = 100;
const REPEATS: usize = 3;
const DISK_BYTES: u64 = 100 << 40;

fn id(node: i32) -> Uuid {
    Uuid::from_u128(node.unsigned_abs().into())
}

fn registration(node: i32) -> Operation {
    Operation::RegisterBroker {
        node: NodeId(node),
        previous: None,
        incarnation: id(node),
        endpoints: Vec::new(),
        rack: Some(format!("rack-{}", node % RACKS)),
        directories: vec![Directory { id: id(node), path: "/data".to_owned() }],
        replaced: Vec::new(),
        fenced: false,
    }
}

fn records(image: &Image, operation: &Operation) -> Vec<MetadataRecord> {
    decide(image, operation, &Defaults::default(), &*env::Env::system().random).0
}

fn after(image: &Image, operation: &Operation) -> Image {
    image.apply(&records(image, operation)).0
}

fn encoded(records: &[MetadataRecord]) -> Vec<u8> {
    let mut bytes = Vec::new();
    records.iter().for_each(|record| record.encode(&mut bytes));
    bytes
}

/// Prints a row with the median time of `work`, and what `describe` says of its result.
fn row<T>(name: &str, work: impl Fn() -> T, describe: impl Fn(&T) -> String) -> Result<()> {
    let runs: Vec<(Duration, String)> = (0..REPEATS)
        .map(|_| {
            let begun = now();
            let result = work();
            (begun.elapsed(), describe(&result))
        })
        .collect();

    let time = spread(runs.iter().map(|(time, _)| time.as_secs_f64() * 1e3).collect())
        .context("no run")?;
    println!("| {name} | {:.0} | {} |", time.median, runs.last().map_or("", |(_, text)| text));
    Ok(())
}

fn cluster() -> Image {
    let mut image = (1..=NODES).fold(
        after(&Image::default(), &Operation::Upgrade(metadata::Level::NEWEST)),
        |image, node| after(&image, &registration(node)),
    );
    for first in (0..TOPICS).step_by(100) {
        let topic = |number| NewTopic {
            name: format!("topic-{number}"),
            placement: Placement::Spread { partitions: PARTITIONS, replication_factor: 3 },
            configs: BTreeMap::new(),
            internal: false,
            fixed_factor: false,
        };
        let topics = (first..first + 100).map(topic).collect();
        image = after(&image, &Operation::CreateTopics { topics, directories: None });
    }
    image
}

/// Partitions of 1 MiB to 4 GiB, by topic.
fn usage(image: &Image) -> BTreeMap<NodeId, Usage> {
    let empty = |node: NodeId| Usage {
        disks: vec![DiskUse { id: id(node.0), total: DISK_BYTES, free: DISK_BYTES / 2 }],
        sizes: Vec::new(),
    };
    let mut all = BTreeMap::from_iter(image.brokers().map(|broker| (broker.id, empty(broker.id))));
    for (place, topic) in image.topics().enumerate() {
        for (number, partition) in (0..).zip(&topic.partitions) {
            for node in partition.replicas.iter() {
                all.entry(*node).and_modify(|it| {
                    it.sizes.push((topic.id, vec![(number, 1 << (20 + place % 13))]));
                });
            }
        }
    }
    all
}

/// Prints the table of `docs/design/scale.md`.
pub(crate) fn run() -> Result<()> {
    let resident = || crate::usage::footprint(std::process::id()).map(|it| it.rss_mb);
    let before = resident()?;
    let image = cluster();
    println!(
        "The image takes {:.0} MB.\n\n| step | ms | result |\n|---|--:|---|",
        resident()? - before
    );

    let size = |records: &Vec<MetadataRecord>| {
        format!("{} records, {} KB", records.len(), encoded(records).len() / 1_000)
    };
    let epoch = image.broker(NodeId(1)).context("no node")?.epoch;
    let fence = Operation::FenceBroker { node: NodeId(1), epoch };
    row("decide the failover of one node", || records(&image, &fence), size)?;

    let entry = records(&image, &fence);
    row(
        "replay it, on each node",
        || image.apply(&entry),
        |(_, delta)| format!("{} partitions change", delta.partitions_changed.len()),
    )?;
    row(
        "drain one node",
        || records(&image, &Operation::Steer(Steer::Serve(NodeId(1), Service::Drained))),
        size,
    )?;
    row("look for due elections and moves", || records(&image, &Operation::Tend), size)?;
    row(
        "encode a snapshot",
        || encoded(&image.to_records()),
        |bytes| format!("{} MB", bytes.len() / 1_000_000),
    )?;

    let snapshot = image.to_records();
    row(
        "replay a snapshot",
        || Image::default().apply(&snapshot),
        |(image, _)| format!("{} topics", image.topic_count()),
    )?;

    let grown = after(&image, &registration(NODES + 1));
    let usage = usage(&grown);
    let dead = BTreeSet::new();
    let situation = Situation {
        usage: &usage,
        dead: &dead,
        full_percent: 85,
        sheds: true,
        evening: Some(Tolerance::TIGHT),
    };

    for (name, moves_max) in [
        ("plan the next moves to a new node", 1_024),
        ("plan all of them, as a dry run does", 100_000),
    ] {
        row(
            name,
            || plan(&grown, &situation, moves_max),
            |plan| {
                let to_new =
                    plan.moves.iter().filter(|it| it.target.contains(&NodeId(NODES + 1))).count();
                format!("{} moves, {to_new} of them to that node", plan.moves.len())
            },
        )?;
    }
    Ok(())
}
