//! Finds the keys that were deleted here so long ago that compaction has removed their tombstones.
//! The target still has their values.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use client::{
    Admin, Cluster, ConsumedRecord, ConsumerOptions, Isolation, OffsetRanges, OffsetReset,
    OffsetSpec, RangeReader, TopicPartition,
};
use records::{Offset, Timestamp, TimestampType};

use crate::clusters::ClusterPair;
use crate::error::CopyBackError;
use crate::offset_map::{NO_ORIGIN, OffsetMap};

/// Builds a tombstone for each key that the target cluster still has, but whose tombstone
/// compaction has already removed locally. Reads each compacted partition with new records
/// completely, in both clusters.
pub(crate) async fn rebuild_tombstones(
    clusters: &ClusterPair,
    local_ranges: &OffsetRanges,
) -> Result<Vec<ConsumedRecord>, CopyBackError> {
    let topics = Vec::from_iter(BTreeSet::from_iter(
        local_ranges
            .keys()
            .map(|topic_partition| &*topic_partition.topic),
    ));
    let policies = Admin::new(&clusters.local)
        .topic_setting(&topics, "cleanup.policy")
        .await?;
    let now = Timestamp(clusters.local.env().clock.wall_ms());

    let mut tombstones = Vec::new();
    for (topic_partition, offset_map) in &clusters.offset_maps {
        let policy = policies.get(&*topic_partition.topic).ok_or_else(|| {
            CopyBackError::failed(format!(
                "the settings of {} cannot be read here",
                topic_partition.topic
            ))
        })?;
        if !policy.contains("compact")
            || local_ranges
                .get(topic_partition)
                .is_none_or(|range| range.end <= offset_map.promotion_offset())
        {
            continue;
        }

        let keys = deleted_keys(clusters, topic_partition, offset_map, policy).await?;
        tombstones.extend(keys.into_iter().map(|key| ConsumedRecord {
            topic: topic_partition.topic.clone(),
            partition: topic_partition.partition,
            offset: NO_ORIGIN,
            timestamp: now,
            timestamp_type: TimestampType::CreateTime,
            key: Some(key),
            value: None,
            headers: Vec::new(),
        }));
    }
    Ok(tombstones)
}

/// Returns the keys of one partition that were deleted locally, but not in the target cluster:
/// their latest value there came from the local cluster, which no longer has the key.
async fn deleted_keys(
    clusters: &ClusterPair,
    topic_partition: &TopicPartition,
    offset_map: &OffsetMap,
    cleanup_policy: &str,
) -> Result<BTreeSet<Bytes>, CopyBackError> {
    let has_retention = cleanup_policy.contains("delete");
    // Hashes save memory. A collision would only miss a deletion, once in billions of runs.
    let hasher = RandomState::new();
    let mut local_keys = HashSet::new();
    let local_start = scan_partition(&clusters.local, topic_partition, |record| {
        local_keys.extend(record.key.map(|key| hasher.hash_one(key)));
    })
    .await?;

    let mut deleted = BTreeSet::new();
    scan_partition(&clusters.target, topic_partition, |record| {
        let Some(key) = &record.key else { return };
        // A value below the local log start was deleted by retention, and not by a tombstone.
        let was_local = offset_map
            .local_offset_of(&record)
            .is_some_and(|origin| origin >= local_start || !has_retention);
        if was_local && record.value.is_some() && !local_keys.contains(&hasher.hash_one(key)) {
            deleted.insert(Bytes::copy_from_slice(key));
        } else {
            deleted.remove(key);
        }
    })
    .await?;
    Ok(deleted)
}

/// Passes all committed records of a partition to `visit`. Returns the log start offset.
async fn scan_partition(
    cluster: &Cluster,
    topic_partition: &TopicPartition,
    mut visit: impl FnMut(ConsumedRecord),
) -> Result<Offset, CopyBackError> {
    let isolation = Isolation::ReadCommitted;
    let offset_ranges = client::resolve_ranges(
        cluster,
        isolation,
        std::slice::from_ref(topic_partition),
        OffsetSpec::Earliest..OffsetSpec::Latest,
    )
    .await?;
    let start = offset_ranges.get(topic_partition).map(|range| range.start);
    let start = start
        .ok_or_else(|| CopyBackError::failed(format!("{topic_partition} tells no offsets")))?;

    let options = ConsumerOptions {
        isolation,
        reset: OffsetReset::Fail,
        ..ConsumerOptions::default()
    };
    let mut reader = RangeReader::new(cluster, options);
    reader.assign(offset_ranges).await?;
    while let Some(records) = reader.next_records().await? {
        records.into_iter().for_each(&mut visit);
    }
    Ok(start)
}
