//! Finds the keys that were deleted here so long ago that compaction has removed their tombstones. The target still has their values.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use client::{Cluster, ConsumedRecord, ConsumerOptions, Isolation, OffsetReset, TopicPartition};
use records::{Offset, Timestamp, TimestampType};

use super::clusters::Clusters;
use super::origins::{NO_ORIGIN, Origins};
use crate::cli::Position;
use crate::failure::Failure;
use crate::verbs::config;
use crate::verbs::ranges::{self, RangeReader, Ranges};

/// Builds a tombstone for each key that the target still has, but whose tombstone compaction has removed locally. Reads each compacted
/// partition completely in both clusters.
pub(super) async fn missing(
    clusters: &Clusters,
    local_ranges: &Ranges,
) -> Result<Vec<ConsumedRecord>, Failure> {
    let topics = Vec::from_iter(BTreeSet::from_iter(
        local_ranges.keys().map(|topic_partition| &*topic_partition.topic),
    ));
    let policies = config::topic_values(&clusters.local, &topics, "cleanup.policy").await?;
    let now = Timestamp(clusters.local.env().clock.wall_ms());

    let mut tombstones = Vec::new();
    for (topic_partition, origins) in &clusters.partitions {
        let policy = policies.get(&*topic_partition.topic).ok_or_else(|| {
            Failure::failed(format!(
                "the settings of {} cannot be read here",
                topic_partition.topic
            ))
        })?;
        if !policy.contains("compact")
            || local_ranges
                .get(topic_partition)
                .is_none_or(|range| range.end <= origins.promoted_at())
        {
            continue;
        }

        let keys =
            deleted_keys(clusters, topic_partition, origins, policy.contains("delete")).await?;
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

/// The keys of one partition whose latest value at the target came from the local cluster, which no longer has the key. `has_retention`
/// tells whether the topic also deletes by age or size.
async fn deleted_keys(
    clusters: &Clusters,
    topic_partition: &TopicPartition,
    origins: &Origins,
    has_retention: bool,
) -> Result<BTreeSet<Bytes>, Failure> {
    // Hashes save memory. A collision would only miss a deletion, once in billions of runs.
    let hasher = RandomState::new();
    let mut local_keys = HashSet::new();
    let local_start = read(&clusters.local, topic_partition, |record| {
        local_keys.extend(record.key.map(|key| hasher.hash_one(key)));
    })
    .await?;

    let mut deleted = BTreeSet::new();
    read(&clusters.target, topic_partition, |record| {
        let Some(key) = &record.key else { return };
        // A value below the local log start was deleted by retention, and not by a tombstone.
        let was_here = origins
            .origin_of(&record)
            .is_some_and(|origin| origin >= local_start || !has_retention);
        if was_here && record.value.is_some() && !local_keys.contains(&hasher.hash_one(key)) {
            deleted.insert(Bytes::copy_from_slice(key));
        } else {
            deleted.remove(key);
        }
    })
    .await?;
    Ok(deleted)
}

/// Passes all committed records of a partition to `take`. Returns the log start offset.
async fn read(
    cluster: &Cluster,
    topic_partition: &TopicPartition,
    mut take: impl FnMut(ConsumedRecord),
) -> Result<Offset, Failure> {
    let isolation = Isolation::ReadCommitted;
    let all = ranges::between(
        cluster,
        isolation,
        std::slice::from_ref(topic_partition),
        Position::Start..Position::End,
    )
    .await?;
    let start = all.get(topic_partition).map(|range| range.start);
    let start =
        start.ok_or_else(|| Failure::failed(format!("{topic_partition} tells no offsets")))?;

    let options =
        ConsumerOptions { isolation, reset: OffsetReset::Fail, ..ConsumerOptions::default() };
    let mut reader = RangeReader::new(cluster, options);
    reader.assign(all).await?;
    while let Some(records) = reader.next().await? {
        records.into_iter().for_each(&mut take);
    }
    Ok(start)
}
