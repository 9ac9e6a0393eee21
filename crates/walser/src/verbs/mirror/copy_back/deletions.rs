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
    held: &Ranges,
) -> Result<Vec<ConsumedRecord>, Failure> {
    let topics = Vec::from_iter(BTreeSet::from_iter(held.keys().map(|place| &*place.topic)));
    let policies = config::topic_values(&clusters.own, &topics, "cleanup.policy").await?;
    let now = Timestamp(clusters.own.env().clock.wall_ms());

    let mut tombstones = Vec::new();
    for (place, origins) in &clusters.partitions {
        let policy = policies.get(&*place.topic).ok_or_else(|| {
            Failure::failed(format!("the settings of {} cannot be read here", place.topic))
        })?;
        if !policy.contains("compact")
            || held.get(place).is_none_or(|range| range.end <= origins.promoted_at())
        {
            continue;
        }

        let keys = deleted_keys(clusters, place, origins, policy.contains("delete")).await?;
        tombstones.extend(keys.into_iter().map(|key| ConsumedRecord {
            topic: place.topic.clone(),
            partition: place.partition,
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
    place: &TopicPartition,
    origins: &Origins,
    has_retention: bool,
) -> Result<BTreeSet<Bytes>, Failure> {
    // Hashes save memory. A collision would only miss a deletion, once in billions of runs.
    let hasher = RandomState::new();
    let mut own_keys = HashSet::new();
    let own_start = read(&clusters.own, place, |record| {
        own_keys.extend(record.key.map(|key| hasher.hash_one(key)));
    })
    .await?;

    let mut deleted = BTreeSet::new();
    read(&clusters.target, place, |record| {
        let Some(key) = &record.key else { return };
        // A value below the local log start was deleted by retention, and not by a tombstone.
        let was_here =
            origins.origin_of(&record).is_some_and(|origin| origin >= own_start || !has_retention);
        if was_here && record.value.is_some() && !own_keys.contains(&hasher.hash_one(key)) {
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
    place: &TopicPartition,
    mut take: impl FnMut(ConsumedRecord),
) -> Result<Offset, Failure> {
    let isolation = Isolation::ReadCommitted;
    let all = ranges::between(
        cluster,
        isolation,
        std::slice::from_ref(place),
        Position::Start..Position::End,
    )
    .await?;
    let start = all.get(place).map(|range| range.start);
    let start = start.ok_or_else(|| Failure::failed(format!("{place} tells no offsets")))?;

    let options =
        ConsumerOptions { isolation, reset: OffsetReset::Fail, ..ConsumerOptions::default() };
    let mut reader = RangeReader::new(cluster, options);
    reader.assign(all).await?;
    while let Some(records) = reader.next().await? {
        records.into_iter().for_each(&mut take);
    }
    Ok(start)
}
