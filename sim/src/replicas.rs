//! Looks into the nodes, to check what no client can see.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use broker::{NodeId, Partition};
use records::Offset;

use crate::plan::Site;
use crate::world::World;

/// Checks that each node is ready, and sees all nodes alive and all partitions with all their
/// replicas in sync.
pub(crate) fn check_in_sync(world: &World) -> Result<()> {
    for (node, host) in &world.hosts {
        let gateway = host
            .gateway()
            .with_context(|| format!("node {node} is not ready"))?;
        let image = gateway.image();

        let cluster_size = world
            .hosts
            .keys()
            .filter(|other| Site::of(**other) == Site::of(*node))
            .count();
        let alive = image.brokers().filter(|broker| !broker.fenced).count();
        let voters = gateway
            .internal_client()
            .node()
            .quorum_status()
            .voters
            .len();
        ensure!(
            alive == cluster_size && voters >= 3,
            "node {node} sees {alive} live nodes and {voters} voters"
        );

        for topic in image.topics() {
            for partition in topic.partitions.iter() {
                let is_fully_replicated = partition.leader.is_some()
                    && [3, world.plan.replication_factor].contains(&partition.replicas.len())
                    && partition.is_fully_in_sync();
                ensure!(
                    is_fully_replicated,
                    "node {node} sees in {}: {partition:?}",
                    topic.name
                );
            }
        }
    }
    Ok(())
}

/// Checks that all other nodes of the same cluster see `node` as fenced.
pub(crate) fn check_fenced(world: &World, node: usize) -> Result<()> {
    let id = NodeId(node.try_into()?);
    for (other, host) in &world.hosts {
        if *other != node && Site::of(*other) == Site::of(node) {
            let gateway = host
                .gateway()
                .with_context(|| format!("node {other} is not ready"))?;
            let is_fenced = gateway
                .image()
                .broker(id)
                .is_some_and(|broker| broker.fenced);
            ensure!(is_fenced, "node {other} counts node {node} as alive");
        }
    }
    Ok(())
}

/// Whether a leaderless partition has to wait for `node`, in the metadata of any other node. That
/// happens when both replicas that had all committed records have crashed. The election then
/// compares their logs, so it needs both back.
pub(crate) fn is_awaited_after_crash(world: &World, node: usize) -> bool {
    let peers = world
        .hosts
        .iter()
        .filter(|(other, _)| **other != node && Site::of(**other) == Site::of(node));
    peers.filter_map(|(_, host)| host.gateway()).any(|gateway| {
        let image = gateway.image();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| {
            let offline_replicas =
                Vec::from_iter(partition.isr_and_elr().filter(|id| !image.is_alive(*id)));
            partition.leader.is_none()
                && partition.election_state.needs_log_comparison
                && partition.isr_and_elr().count() == 2
                && offline_replicas
                    .iter()
                    .map(|id| usize::try_from(id.0))
                    .eq([Ok(node)])
        })
    })
}

/// Checks that no replica of any topic is damaged, and that all have the same committed records.
pub(crate) fn check_equal(world: &World) -> Result<()> {
    check_in_sync(world)?;

    let mut partitions = BTreeMap::<_, Vec<ReplicaContents>>::new();
    for (node, host) in &world.hosts {
        let gateway = host.gateway().context("a node is not ready")?;
        let _entered = host.process.as_ref().map(|process| process.runtime.enter());

        for partition in gateway
            .internal_client()
            .replicas
            .topics
            .topics()
            .iter()
            .flat_map(|topic| topic.local_partitions())
        {
            let name = format!("{}-{}", partition.id().topic, partition.id().index);
            let replica = ReplicaContents::read(*node, &partition);
            // The read can be the first to find damage. The next host to run would be blamed for
            // the error that it logs.
            if host.has_bad_disk {
                crate::history::excuse_error();
            }
            let replica = replica.with_context(|| format!("{name} on node {node}"))?;

            let earlier_replicas = partitions.entry(partition.id().clone()).or_default();
            earlier_replicas
                .iter()
                .try_for_each(|other| replica.check_matches(other))
                .context(name)?;
            earlier_replicas.push(replica);
        }
    }
    Ok(())
}

/// The committed contents of one node's replica of a partition.
struct ReplicaContents {
    node: usize,
    offsets: Range<Offset>,
    is_compacted: bool,
    last_stable_offset: Offset,
    /// A hash of each record with its leader epoch.
    record_hashes: BTreeMap<Offset, u64>,
    /// The last offset of each key that is not deleted. Compaction must not change this.
    latest_offset_by_key: BTreeMap<Option<Vec<u8>>, Offset>,
}

impl ReplicaContents {
    /// Reads a replica's log up to the high watermark, checks each batch's CRC, and hashes each
    /// record for the comparison with other replicas.
    fn read(node: usize, partition: &std::sync::Arc<Partition>) -> Result<ReplicaContents> {
        let log = partition.log()?;
        let offsets = log.log_start()..partition.high_watermark();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();

        let mut records = BTreeMap::new();
        let mut latest_offset_by_key = BTreeMap::new();
        let mut next_offset = offsets.start;
        while next_offset < offsets.end {
            let bytes = log.read(next_offset, offsets.end, 1 << 20)?.load()?;
            // The loop has to advance even if the read returns no batch.
            next_offset = next_offset.next();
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
                        Some(_) => latest_offset_by_key.insert(key, offset),
                        None => latest_offset_by_key.remove(&key),
                    };
                }
                next_offset = batch.header.next_offset();
            }
        }
        Ok(ReplicaContents {
            node,
            offsets,
            is_compacted: partition.config().cleanup.compact,
            last_stable_offset: partition.last_stable_offset(),
            record_hashes: records,
            latest_offset_by_key,
        })
    }

    /// Checks that two replicas of a partition have the same records, high watermark and last
    /// stable offset. Panics if a record differs. Returns an error for the differences that may go
    /// away when a replica catches up.
    fn check_matches(&self, other: &ReplicaContents) -> Result<()> {
        let nodes = format!("the nodes {} and {}", self.node, other.node);
        for offset in (self.offsets.start.0..self.offsets.end.0)
            .map(Offset)
            .filter(|offset| other.offsets.contains(offset))
        {
            match (
                self.record_hashes.get(&offset),
                other.record_hashes.get(&offset),
            ) {
                (Some(one), Some(other)) => {
                    assert_eq!(one, other, "{nodes} differ at offset {offset}");
                }
                (None, None) => {}
                // Each replica compacts on its own schedule.
                _ => ensure!(self.is_compacted, "only one of {nodes} has offset {offset}"),
            }
        }

        ensure!(
            self.offsets.end == other.offsets.end,
            "{nodes} have other high watermarks"
        );
        ensure!(
            self.last_stable_offset == other.last_stable_offset,
            "{nodes} have other open transactions"
        );
        ensure!(
            !self.is_compacted || self.latest_offset_by_key == other.latest_offset_by_key,
            "{nodes} have other keys"
        );
        Ok(())
    }
}
