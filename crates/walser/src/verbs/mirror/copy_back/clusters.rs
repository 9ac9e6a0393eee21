//! Reads both clusters, and finds out what the target lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use client::{
    Admin, Cluster, CommittedOffset, ConsumedRecord, ConsumerOptions, Isolation, OffsetReset,
    TopicPartition,
};
use futures_util::future::join_all;
use mirror::{PromotedTopic, Promotion};
use records::Offset;

use super::origins::Origins;
use crate::cli::Position;
use crate::failure::Failure;
use crate::verbs::config;
use crate::verbs::ranges::{self, RangeReader, Ranges};

/// So many offsets before the promotion are compared. The last of them may be markers of transactions.
const COMPARED_OFFSETS: i64 = 20;

/// Both clusters, and what the target has of each partition.
pub(super) struct Clusters {
    pub(super) local: Cluster,
    pub(super) target: Cluster,
    pub(super) partitions: BTreeMap<TopicPartition, Origins>,
    /// The local consumer group whose offsets store how far the records are copied.
    progress_group: String,
}

impl Clusters {
    /// Pairs the promoted partitions of both clusters. Fails unless `target` is the mirror's former source, and still has each topic
    /// with as many partitions.
    pub(super) async fn open(
        local: Cluster,
        target: Cluster,
        promotion: &Promotion,
        progress_group: String,
    ) -> Result<Clusters, Failure> {
        let found = target.info().cluster_id.unwrap_or_default();
        if found != promotion.cluster_id {
            let expected = &promotion.cluster_id;
            return Err(Failure::usage(format!(
                "the target is the cluster {found}, and the mirror's source was {expected}"
            )));
        }

        let mut partitions = BTreeMap::new();
        for PromotedTopic { name, source_id, ends } in &promotion.topics {
            let ours = local.topic(name).await?;
            let theirs = match target.topic(name).await {
                Ok(theirs) if source_id.is_nil() || theirs.id == Some(*source_id) => theirs,
                Ok(_) | Err(client::ClientError::UnknownTopic { .. }) => {
                    return Err(Failure::failed(format!(
                        "the target has deleted the topic {name}; copy all of it with 'walser topic copy', and delete it here"
                    )));
                }
                Err(error) => return Err(error.into()),
            };
            if theirs.partitions.len() != ends.len() {
                return Err(Failure::failed(format!(
                    "{name} has {} partitions here and {} at the target; add partitions until both have as many",
                    ends.len(),
                    theirs.partitions.len()
                )));
            }

            for (number, end) in (0..).zip(ends) {
                let label = format!("{}:{number}", ours.id.unwrap_or_default());
                partitions.insert(
                    TopicPartition::new(ours.name.clone(), number),
                    Origins::new(label, Offset(*end)),
                );
            }
        }
        Ok(Clusters { local, target, partitions, progress_group })
    }

    fn topic_partitions(&self) -> Vec<TopicPartition> {
        self.partitions.keys().cloned().collect()
    }

    /// The range of offsets that each promoted partition has in the local cluster.
    pub(super) async fn local_ranges(&self, isolation: Isolation) -> Result<Ranges, Failure> {
        ranges::between(
            &self.local,
            isolation,
            &self.topic_partitions(),
            Position::Start..Position::End,
        )
        .await
    }

    /// Compares the last records before the promotion in both clusters, and fails if they differ. That can happen after a forced
    /// promotion, if the source had replaced records.
    pub(super) async fn require_same_history(&self) -> Result<(), Failure> {
        let mut ours = self.last_shared(&self.local).await?;
        for (at, theirs) in self.last_shared(&self.target).await? {
            if ours.remove(&at).is_some_and(|ours| ours != theirs) {
                let (topic_partition, offset) = at;
                return Err(Failure::failed(format!(
                    "the target has another record at offset {offset} of {topic_partition}, from before the promotion; \
                     copy that topic into a new one with 'walser topic copy', and delete it here"
                )));
            }
        }
        Ok(())
    }

    /// A hash of each of the last records before the promotion that a cluster still has.
    async fn last_shared(
        &self,
        cluster: &Cluster,
    ) -> Result<BTreeMap<(TopicPartition, Offset), u64>, Failure> {
        let all = Position::Start..Position::End;
        let mut ranges =
            ranges::between(cluster, Isolation::ReadUncommitted, &self.topic_partitions(), all)
                .await?;
        for (topic_partition, origins) in &self.partitions {
            let end = origins.promoted_at();
            ranges.entry(topic_partition.clone()).and_modify(|range| {
                *range = range.start.max(end - COMPARED_OFFSETS)..range.end.min(end);
            });
        }

        let mut hashes = BTreeMap::new();
        let mut reader = RangeReader::new(cluster, ConsumerOptions::default());
        reader.assign(ranges).await?;
        while let Some(records) = reader.next().await? {
            for ConsumedRecord { topic, partition, offset, timestamp, key, value, .. } in records {
                let hash =
                    BuildHasherDefault::<DefaultHasher>::new().hash_one((timestamp.0, key, value));
                hashes.insert((TopicPartition::new(topic, partition), offset), hash);
            }
        }
        Ok(hashes)
    }

    /// Describes what copy-back does not copy: topics that were not promoted, delayed records and schemas.
    pub(super) async fn notes(&self, promotion: &Promotion) -> Result<Vec<String>, Failure> {
        let mut notes = Vec::new();
        let promoted = Vec::from_iter(promotion.topics.iter().map(|topic| topic.name.as_str()));
        let theirs =
            BTreeSet::from_iter(self.target.topics().await?.iter().map(|topic| topic.name.clone()));
        for topic in self.local.topics().await? {
            let name = &*topic.name;
            if topic.is_internal || promoted.contains(&name) {
                continue;
            }

            notes.push(if theirs.contains(name) {
                format!(
                    "the records of {name} stay here: both clusters have such a topic, but this one is no copy of the mirror, \
                     or was deleted and created or restored since; 'walser topic copy --from' copies the newer records"
                )
            } else {
                format!("only this cluster has the topic {name}; 'walser topic copy' copies it")
            });
        }

        let delays = config::topic_values(&self.local, &promoted, "delivery.delay").await?;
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

    /// Reads the target's logs from where the last call ended, and updates `partitions` with the copies that it finds. Returns a note
    /// for each partition where the target has deleted records that might have shown an earlier copy.
    pub(super) async fn read_target(&mut self) -> Result<Vec<String>, Failure> {
        let all = Position::Start..Position::End;
        let mut ranges = ranges::between(
            &self.target,
            Isolation::ReadUncommitted,
            &self.topic_partitions(),
            all,
        )
        .await?;
        let settling = ranges.iter().map(|(topic_partition, range)| {
            require_settled(&self.target, topic_partition, range.end)
        });
        join_all(settling).await.into_iter().collect::<Result<(), Failure>>()?;

        let mut trimmed = Vec::new();
        for (topic_partition, origins) in &self.partitions {
            let range =
                ranges.get_mut(topic_partition).filter(|range| range.end >= origins.read_below());
            let range = range.ok_or_else(|| {
                Failure::failed(format!("the target has lost records of {topic_partition}"))
            })?;
            if range.start > origins.read_below() {
                trimmed.push(topic_partition.clone());
            }
            range.start = range.start.max(origins.read_below());
        }

        let options = ConsumerOptions { reset: OffsetReset::Fail, ..ConsumerOptions::default() };
        let mut reader = RangeReader::new(&self.target, options);
        reader.assign(ranges.clone()).await?;
        while let Some(records) = reader.next().await? {
            for record in records {
                let topic_partition = TopicPartition::new(record.topic.clone(), record.partition);
                self.partitions.entry(topic_partition).and_modify(|origins| origins.add(&record));
            }
        }
        for (topic_partition, range) in ranges {
            self.partitions.entry(topic_partition).and_modify(|origins| origins.end_at(range.end));
        }

        for CommittedOffset { place: topic_partition, offset, metadata, .. } in
            mirror::offsets_of(&Admin::new(&self.local), &self.progress_group, false).await?
        {
            self.partitions
                .entry(topic_partition)
                .and_modify(|origins| origins.recall(offset, &metadata.unwrap_or_default()));
        }

        trimmed.retain(|topic_partition| {
            self.partitions.get(topic_partition).is_some_and(|origins| !origins.has_copies())
        });
        let note = |topic_partition| {
            format!(
                "the target has deleted its newer records of {topic_partition}, so what an earlier run has copied comes again"
            )
        };
        Ok(trimmed.into_iter().map(note).collect())
    }

    /// Stores in a local consumer group that the target has all offsets in `local_ranges`. [`Self::read_target`] must have read their
    /// copies before.
    pub(super) async fn remember(&self, local_ranges: &Ranges) -> Result<(), Failure> {
        let offsets = self.partitions.iter().filter_map(|(topic_partition, origins)| {
            let offset = local_ranges.get(topic_partition)?.end;
            Some(CommittedOffset {
                place: topic_partition.clone(),
                offset,
                leader_epoch: None,
                metadata: Some(origins.reminder()),
            })
        });
        Ok(mirror::set_offsets(
            &Admin::new(&self.local),
            &self.progress_group,
            false,
            offsets.collect(),
        )
        .await?)
    }

    /// The part of each of `local_ranges` that the target lacks. Also returns a note for each partition whose uncopied records are
    /// already deleted locally.
    pub(super) fn missing(&self, local_ranges: &Ranges) -> (Ranges, Vec<String>) {
        let mut missing = Ranges::new();
        let mut notes = Vec::new();
        for (topic_partition, origins) in &self.partitions {
            let Some(range) = local_ranges.get(topic_partition) else { continue };
            let next = origins.copied_below();
            if range.start > next {
                notes.push(format!(
                    "the offsets {next} to {} of {topic_partition} are deleted here",
                    range.start - 1
                ));
            }
            let start = next.max(range.start);
            missing.insert(topic_partition.clone(), start..range.end.max(start));
        }
        (missing, notes)
    }
}

/// Fails if the target's leader has records beyond `end`, the high watermark. Consumers cannot see them yet, and they may be copies from
/// a run that was killed.
async fn require_settled(
    target: &Cluster,
    topic_partition: &TopicPartition,
    end: Offset,
) -> Result<(), Failure> {
    let topic = target.topic(&topic_partition.topic).await?;
    let Some(epoch) = topic.partition(topic_partition.partition).and_then(|it| it.leader_epoch)
    else {
        return Ok(());
    };
    match target.end_of_epoch(&topic_partition.topic, topic_partition.partition, epoch).await? {
        Some(log_end) if log_end > end => Err(Failure::failed(format!(
            "{topic_partition} gets records at the target, or its replicas have not confirmed the last ones; try again"
        ))),
        _ => Ok(()),
    }
}
