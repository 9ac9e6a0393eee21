//! Reads both clusters, and finds out what the target lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use client::{
    Admin, Cluster, CommittedOffset, ConsumedRecord, ConsumerOptions, Isolation, OffsetRanges,
    OffsetReset, OffsetSpec, RangeReader, TopicPartition,
};
use futures_util::future::join_all;
use mirror::{COPY_BACK_GROUP, PromotedTopic, Promotion};
use records::Offset;

use crate::error::CopyBackError;
use crate::offset_map::OffsetMap;

/// So many offsets before the promotion are compared. The last of them may be markers of
/// transactions.
const COMPARED_OFFSETS: i64 = 20;

/// Both clusters, and what the target has of each partition.
pub struct ClusterPair {
    pub(crate) local: Cluster,
    pub(crate) target: Cluster,
    pub(crate) offset_maps: BTreeMap<TopicPartition, OffsetMap>,
    /// The local consumer group whose offsets store how far the records are copied.
    progress_group: String,
}

impl ClusterPair {
    /// Pairs the partitions of a promoted mirror in the local cluster with those in `target`. Fails
    /// unless `target` is the mirror's former source, and still has each topic with as many
    /// partitions.
    pub async fn open(
        local: Cluster,
        target: Cluster,
        promotion: &Promotion,
        mirror_name: &str,
    ) -> Result<ClusterPair, CopyBackError> {
        let target_id = target.info().cluster_id.unwrap_or_default();
        if target_id != promotion.cluster_id {
            return Err(CopyBackError::WrongTarget {
                found: target_id,
                expected: promotion.cluster_id.clone(),
            });
        }

        let mut offset_maps = BTreeMap::new();
        for PromotedTopic {
            name,
            source_id,
            ends,
        } in &promotion.topics
        {
            let local_topic = local.topic(name).await?;
            let target_topic = match target.topic(name).await {
                Ok(target_topic) if source_id.is_nil() || target_topic.id == Some(*source_id) => {
                    target_topic
                }
                Ok(_) | Err(client::ClientError::UnknownTopic { .. }) => {
                    return Err(CopyBackError::failed(format!(
                        "the target has deleted the topic {name}; copy all of it with 'walser topic copy', and delete it here"
                    )));
                }
                Err(error) => return Err(error.into()),
            };
            if target_topic.partitions.len() != ends.len() {
                return Err(CopyBackError::failed(format!(
                    "{name} has {} partitions here and {} at the target; add partitions until both have as many",
                    ends.len(),
                    target_topic.partitions.len()
                )));
            }

            for (partition_index, end) in (0..).zip(ends) {
                let partition_label =
                    format!("{}:{partition_index}", local_topic.id.unwrap_or_default());
                offset_maps.insert(
                    TopicPartition::new(local_topic.name.clone(), partition_index),
                    OffsetMap::new(partition_label, Offset(*end)),
                );
            }
        }
        Ok(ClusterPair {
            local,
            target,
            offset_maps,
            progress_group: format!("{COPY_BACK_GROUP}{mirror_name}"),
        })
    }

    fn topic_partitions(&self) -> Vec<TopicPartition> {
        self.offset_maps.keys().cloned().collect()
    }

    /// Fetches the offset range that each promoted partition has in the local cluster.
    pub(crate) async fn local_ranges(
        &self,
        isolation: Isolation,
    ) -> Result<OffsetRanges, CopyBackError> {
        Ok(client::resolve_ranges(
            &self.local,
            isolation,
            &self.topic_partitions(),
            OffsetSpec::Earliest..OffsetSpec::Latest,
        )
        .await?)
    }

    /// Compares the last records before the mirror's promotion in both clusters, and fails if they
    /// differ. That can happen after a forced promotion, if the source had replaced records.
    pub async fn ensure_same_history(&self) -> Result<(), CopyBackError> {
        let mut local_hashes = self.hash_records_before_promotion(&self.local).await?;
        for (position, target_hash) in self.hash_records_before_promotion(&self.target).await? {
            if local_hashes
                .remove(&position)
                .is_some_and(|local_hash| local_hash != target_hash)
            {
                let (topic_partition, offset) = position;
                return Err(CopyBackError::failed(format!(
                    "the target has another record at offset {offset} of {topic_partition}, from before the promotion; \
                     copy that topic into a new one with 'walser topic copy', and delete it here"
                )));
            }
        }
        Ok(())
    }

    /// Returns a hash of each of the last records before the mirror's promotion, as far as
    /// `cluster` still has them. Both clusters should agree on those.
    async fn hash_records_before_promotion(
        &self,
        cluster: &Cluster,
    ) -> Result<BTreeMap<(TopicPartition, Offset), u64>, CopyBackError> {
        let entire_log = OffsetSpec::Earliest..OffsetSpec::Latest;
        let mut ranges = client::resolve_ranges(
            cluster,
            Isolation::ReadUncommitted,
            &self.topic_partitions(),
            entire_log,
        )
        .await?;
        for (topic_partition, offset_map) in &self.offset_maps {
            let end = offset_map.promotion_offset();
            ranges.entry(topic_partition.clone()).and_modify(|range| {
                *range = range.start.max(end - COMPARED_OFFSETS)..range.end.min(end);
            });
        }

        let mut hashes = BTreeMap::new();
        let mut reader = RangeReader::new(cluster, ConsumerOptions::default());
        reader.assign(ranges).await?;
        while let Some(records) = reader.next_records().await? {
            for ConsumedRecord {
                topic,
                partition,
                offset,
                timestamp,
                key,
                value,
                ..
            } in records
            {
                let hash =
                    BuildHasherDefault::<DefaultHasher>::new().hash_one((timestamp.0, key, value));
                hashes.insert((TopicPartition::new(topic, partition), offset), hash);
            }
        }
        Ok(hashes)
    }

    /// Describes what is not copied back to the mirror's former source: topics that were not
    /// promoted, delayed records and schemas.
    pub async fn describe_uncopied(
        &self,
        promotion: &Promotion,
    ) -> Result<Vec<String>, CopyBackError> {
        let mut notes = Vec::new();
        let promoted = Vec::from_iter(promotion.topics.iter().map(|topic| topic.name.as_str()));
        let target_topics = BTreeSet::from_iter(
            self.target
                .topics()
                .await?
                .iter()
                .map(|topic| topic.name.clone()),
        );
        for topic in self.local.topics().await? {
            let name = &*topic.name;
            if topic.is_internal || promoted.contains(&name) {
                continue;
            }

            notes.push(if target_topics.contains(name) {
                format!(
                    "the records of {name} stay here: both clusters have such a topic, but this one is no copy of the mirror, \
                     or was deleted and created or restored since; 'walser topic copy --from' copies the newer records"
                )
            } else {
                format!("only this cluster has the topic {name}; 'walser topic copy' copies it")
            });
        }

        let delays = Admin::new(&self.local)
            .topic_setting(&promoted, "delivery.delay")
            .await?;
        for (topic, _) in delays.iter().filter(|(_, value)| *value == "true") {
            notes.push(format!(
                "{topic} can have delayed records; run this again once they are due"
            ));
        }
        if promotion.choice.schemas {
            notes.push("schemas that were registered since the promotion stay here".to_owned());
        }
        Ok(notes)
    }

    /// Reads the target cluster's logs from where the last call ended, and records in `offset_maps`
    /// which records are copies of local ones. Also loads the progress that an earlier run has
    /// committed. Returns a note for each partition where the target has deleted records that might
    /// have shown an earlier copy.
    pub(crate) async fn scan_target(&mut self) -> Result<Vec<String>, CopyBackError> {
        let entire_log = OffsetSpec::Earliest..OffsetSpec::Latest;
        let mut ranges = client::resolve_ranges(
            &self.target,
            Isolation::ReadUncommitted,
            &self.topic_partitions(),
            entire_log,
        )
        .await?;
        let checks = ranges.iter().map(|(topic_partition, range)| {
            ensure_fully_replicated(&self.target, topic_partition, range.end)
        });
        join_all(checks)
            .await
            .into_iter()
            .collect::<Result<(), CopyBackError>>()?;

        let mut trimmed = Vec::new();
        for (topic_partition, offset_map) in &self.offset_maps {
            let range = ranges
                .get_mut(topic_partition)
                .filter(|range| range.end >= offset_map.scanned_end());
            let range = range.ok_or_else(|| {
                CopyBackError::failed(format!("the target has lost records of {topic_partition}"))
            })?;
            if range.start > offset_map.scanned_end() {
                trimmed.push(topic_partition.clone());
            }
            range.start = range.start.max(offset_map.scanned_end());
        }

        let options = ConsumerOptions {
            reset: OffsetReset::Fail,
            ..ConsumerOptions::default()
        };
        let mut reader = RangeReader::new(&self.target, options);
        reader.assign(ranges.clone()).await?;
        while let Some(records) = reader.next_records().await? {
            for record in records {
                let topic_partition = TopicPartition::new(record.topic.clone(), record.partition);
                self.offset_maps
                    .entry(topic_partition)
                    .and_modify(|offset_map| offset_map.add_target_record(&record));
            }
        }
        for (topic_partition, range) in ranges {
            self.offset_maps
                .entry(topic_partition)
                .and_modify(|offset_map| offset_map.set_scanned_end(range.end));
        }

        for CommittedOffset {
            topic_partition,
            offset,
            metadata,
            ..
        } in mirror::fetch_group_offsets(
            &Admin::new(&self.local),
            &self.progress_group,
            /* is_share */ false,
        )
        .await?
        {
            self.offset_maps
                .entry(topic_partition)
                .and_modify(|offset_map| {
                    offset_map.restore_progress(offset, &metadata.unwrap_or_default());
                });
        }

        trimmed.retain(|topic_partition| {
            self.offset_maps
                .get(topic_partition)
                .is_some_and(|offset_map| !offset_map.has_copies())
        });
        let note = |topic_partition| {
            format!(
                "the target has deleted its newer records of {topic_partition}, so what an earlier run has copied comes again"
            )
        };
        Ok(trimmed.into_iter().map(note).collect())
    }

    /// Saves the progress of the copy: commits the ends of `local_ranges` in a local consumer
    /// group, as the offsets up to which the target cluster has all records. [`Self::scan_target`]
    /// must have read their copies before.
    pub(crate) async fn save_progress(
        &self,
        local_ranges: &OffsetRanges,
    ) -> Result<(), CopyBackError> {
        let offsets = self
            .offset_maps
            .iter()
            .filter_map(|(topic_partition, offset_map)| {
                let offset = local_ranges.get(topic_partition)?.end;
                Some(CommittedOffset {
                    topic_partition: topic_partition.clone(),
                    offset,
                    leader_epoch: None,
                    metadata: Some(offset_map.progress_metadata()),
                })
            });
        Ok(mirror::set_group_offsets(
            &Admin::new(&self.local),
            &self.progress_group,
            /* is_share */ false,
            offsets.collect(),
        )
        .await?)
    }

    /// Returns the part of each of `local_ranges` that the target cluster lacks. Also returns a
    /// note for each partition whose uncopied records are already deleted locally.
    pub(crate) fn missing_ranges(
        &self,
        local_ranges: &OffsetRanges,
    ) -> (OffsetRanges, Vec<String>) {
        let mut missing = OffsetRanges::new();
        let mut notes = Vec::new();
        for (topic_partition, offset_map) in &self.offset_maps {
            let Some(range) = local_ranges.get(topic_partition) else {
                continue;
            };
            let first_uncopied = offset_map.copied_end();
            if range.start > first_uncopied {
                notes.push(format!(
                    "the offsets {first_uncopied} to {} of {topic_partition} are deleted here",
                    range.start - 1
                ));
            }
            let start = first_uncopied.max(range.start);
            missing.insert(topic_partition.clone(), start..range.end.max(start));
        }
        (missing, notes)
    }
}

/// Fails if the leader in the `target` cluster has records beyond `high_watermark`. Consumers
/// cannot see them yet, and they may be copies from a run that was killed.
async fn ensure_fully_replicated(
    target: &Cluster,
    topic_partition: &TopicPartition,
    high_watermark: Offset,
) -> Result<(), CopyBackError> {
    let topic = target.topic(&topic_partition.topic).await?;
    // The leader's log end can be looked up only by its epoch.
    let Some(epoch) = topic
        .partition(topic_partition.partition)
        .and_then(|partition| partition.leader_epoch)
    else {
        return Ok(());
    };
    match target
        .end_offset_for_epoch(&topic_partition.topic, topic_partition.partition, epoch)
        .await?
    {
        Some(log_end) if log_end > high_watermark => Err(CopyBackError::failed(format!(
            "{topic_partition} gets records at the target, or its replicas have not confirmed the last ones; try again"
        ))),
        _ => Ok(()),
    }
}
