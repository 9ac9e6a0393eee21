//! Looks into the nodes, to check what no client can see.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use broker::{NodeId, Partition};
use records::Offset;

use crate::history;
use crate::plan::Site;
use crate::world::World;

/// Checks that each node is ready, and sees all nodes alive and all partitions with three replicas in sync.
pub(crate) fn check_in_sync(world: &World) -> Result<()> {
    for (node, host) in &world.hosts {
        let gateway = host.gateway().with_context(|| format!("node {node} is not ready"))?;
        let image = gateway.image();

        let size = world.hosts.keys().filter(|other| Site::of(**other) == Site::of(*node)).count();
        let alive = image.brokers().filter(|broker| !broker.fenced).count();
        let voters = gateway.remote().node().quorum_status().voters.len();
        ensure!(
            alive == size && voters >= 3,
            "node {node} sees {alive} live nodes and {voters} voters"
        );

        for topic in image.topics() {
            for partition in topic.partitions.iter() {
                let is_whole = partition.leader.is_some()
                    && partition.replicas.len() == 3
                    && partition.isr.len() == 3;
                ensure!(is_whole, "node {node} sees in {}: {partition:?}", topic.name);
            }
        }
    }
    Ok(())
}

/// Checks that all other nodes of its cluster count a node as down.
pub(crate) fn check_fenced(world: &World, node: usize) -> Result<()> {
    let id = NodeId(node.try_into()?);
    for (other, host) in &world.hosts {
        if *other != node && Site::of(*other) == Site::of(node) {
            let gateway = host.gateway().with_context(|| format!("node {other} is not ready"))?;
            let is_fenced = gateway.image().broker(id).is_some_and(|broker| broker.fenced);
            ensure!(is_fenced, "node {other} counts node {node} as alive");
        }
    }
    Ok(())
}

/// Whether a partition waits for this node, because all its complete replicas have crashed and only one other is back.
pub(crate) fn is_awaited_after_crash(world: &World, node: usize) -> bool {
    let others = world
        .hosts
        .iter()
        .filter(|(other, _)| **other != node && Site::of(**other) == Site::of(node));
    others.filter_map(|(_, host)| host.gateway()).any(|gateway| {
        let image = gateway.image();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| {
            let down = Vec::from_iter(partition.complete().filter(|id| !image.is_alive(*id)));
            partition.leader.is_none()
                && partition.safety.awaits_longest
                && partition.complete().count() == 2
                && down.iter().map(|id| usize::try_from(id.0)).eq([Ok(node)])
        })
    })
}

/// Adds to the history what each node knows of the partitions that cannot take records.
pub(crate) fn note_unhealthy(world: &World) {
    for (node, host) in &world.hosts {
        let Some(image) = host.gateway().map(|gateway| gateway.image()) else { continue };
        for topic in image.topics() {
            for partition in
                topic.partitions.iter().filter(|it| it.leader.is_none() || it.isr.len() < 2)
            {
                history::note(&format!("node {node} sees in {}: {partition:?}", topic.name));
            }
        }
    }
}

/// Checks that no replica of any topic is damaged, and that all have the same committed records.
pub(crate) fn check_equal(world: &World) -> Result<()> {
    check_in_sync(world)?;

    let mut partitions = BTreeMap::<_, Vec<Replica>>::new();
    for (node, host) in &world.hosts {
        let gateway = host.gateway().context("a node is not ready")?;
        let _entered = host.process.as_ref().map(|process| process.runtime.enter());

        for partition in
            gateway.remote().replicas.topics.topics().iter().flat_map(|topic| topic.partitions())
        {
            let name = format!("{}-{}", partition.id().topic, partition.id().index);
            let replica = Replica::read(*node, &partition)
                .with_context(|| format!("{name} on node {node}"))?;

            let others = partitions.entry(partition.id().clone()).or_default();
            others.iter().try_for_each(|other| replica.compare(other)).context(name)?;
            others.push(replica);
        }
    }
    Ok(())
}

struct Replica {
    node: usize,
    offsets: Range<Offset>,
    is_compacted: bool,
    last_stable: Offset,
    /// A hash of each record with its leader epoch.
    records: BTreeMap<Offset, u64>,
    /// The last offset of each key that is not deleted. Compaction must not change this.
    latest: BTreeMap<Option<Vec<u8>>, Offset>,
}

impl Replica {
    fn read(node: usize, partition: &std::sync::Arc<Partition>) -> Result<Replica> {
        let log = partition.log()?;
        let offsets = log.log_start()..partition.high_watermark();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();

        let mut records = BTreeMap::new();
        let mut latest = BTreeMap::new();
        let mut next = offsets.start;
        while next < offsets.end {
            let bytes = log.read(next, offsets.end, 1 << 20, true)?.load()?;
            next = next.next();
            for batch in records::batches(&bytes) {
                let batch = batch?;
                batch.check_crc()?;
                for record in batch.records(&batch.uncompressed_records(1 << 20)?) {
                    let record = record?;
                    let offset = batch.header.base_offset.plus(record.offset_delta.into());
                    records.insert(
                        offset,
                        hasher.hash_one((
                            batch.header.leader_epoch,
                            batch.header.producer_id,
                            record.key,
                            record.value,
                        )),
                    );

                    let key = record.key.map(<[u8]>::to_vec);
                    match record.value {
                        Some(_) => latest.insert(key, offset),
                        None => latest.remove(&key),
                    };
                }
                next = batch.header.next_offset();
            }
        }
        Ok(Replica {
            node,
            offsets,
            is_compacted: partition.config().cleanup.compact,
            last_stable: partition.last_stable(),
            records,
            latest,
        })
    }

    fn compare(&self, other: &Replica) -> Result<()> {
        let nodes = format!("the nodes {} and {}", self.node, other.node);
        for offset in (self.offsets.start.0..self.offsets.end.0)
            .map(Offset)
            .filter(|it| other.offsets.contains(it))
        {
            match (self.records.get(&offset), other.records.get(&offset)) {
                (Some(one), Some(other)) => {
                    assert_eq!(one, other, "{nodes} differ at offset {offset}");
                }
                (None, None) => {}
                _ => ensure!(self.is_compacted, "only one of {nodes} has offset {offset}"),
            }
        }

        ensure!(self.offsets.end == other.offsets.end, "{nodes} have other high watermarks");
        ensure!(self.last_stable == other.last_stable, "{nodes} have other open transactions");
        ensure!(!self.is_compacted || self.latest == other.latest, "{nodes} have other keys");
        Ok(())
    }
}
