//! The mirrors in the image.

use std::sync::Arc;

use super::Image;
use super::topic::TopicImage;
use crate::ids::TopicId;
use crate::mirrors::{Mirror, MirrorPhase, MirrorStage, MirroredPartition, Reversal};
use crate::placement_control::PartitionAtEpoch;
use crate::record::MetadataRecord;

impl Image {
    /// All mirrors, sorted by name.
    pub fn mirrors(&self) -> impl Iterator<Item = (&str, &Mirror)> {
        self.mirrors
            .iter()
            .map(|(name, mirror)| (&**name, &**mirror))
    }

    /// A mirror by name.
    #[must_use]
    pub fn mirror(&self, name: &str) -> Option<&Mirror> {
        self.mirrors.get(name).map(|mirror| &**mirror)
    }

    /// Whether `walser backup restore` is still filling a topic.
    #[must_use]
    pub fn is_restoring(&self, topic: TopicId) -> bool {
        let mirror = self
            .topic_by_id(topic)
            .and_then(|topic| self.mirror(&topic.mirror.as_ref()?.mirror));
        mirror.is_some_and(|mirror| {
            mirror.is_restore()
                && !matches!(mirror.stage, MirrorStage::Opening | MirrorStage::Promoted)
        })
    }

    /// The topics that a mirror copies or has copied, sorted by name.
    pub fn topics_of_mirror<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<TopicImage>> {
        self.topics().filter(move |topic| {
            topic
                .mirror
                .as_ref()
                .is_some_and(|mirrored| mirrored.mirror == name)
        })
    }

    /// The partitions that mirror `name` copies or has copied, each with its current leader epoch.
    pub fn mirrored_partitions<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (PartitionAtEpoch, &'a MirroredPartition)> {
        self.topics_of_mirror(name)
            .flat_map(|topic| topic.mirrored_partitions())
    }

    /// Checks whether a mirror can be reversed: whether the local `topic` can follow its `copy`,
    /// which another cluster has promoted to take writes. The error says why not.
    pub fn check_reversal(&self, topic: &TopicImage, copy: &Reversal) -> Result<(), String> {
        let reject = |reason: &str| {
            Err(format!(
                "The topic '{}' cannot follow its copy: {reason}.",
                topic.name
            ))
        };
        // A stream queue removes nothing from its topic, and stores no progress.
        if let Some(queue) = self.topology().queue_of(topic.id)
            && !queue.arguments.is_stream()
        {
            return reject(&format!(
                "the queue {} reads it; delete that queue",
                queue.declaration.name
            ));
        }

        if self.streams.contains_key(&topic.name) {
            return reject("it holds a stream of JetStream; delete that stream");
        }
        if topic.internal || topic.is_read_only() {
            return reject("it belongs to the broker or to a mirror");
        }
        if topic.partitions.len() != copy.partitions.len() {
            return reject("it has other partitions than were copied; delete it to copy it anew");
        }

        for (local, (promoted, _)) in topic.partitions.iter().zip(&copy.partitions) {
            let (MirrorPhase::Open(seal), Some(_)) = (&promoted.phase, local.leader) else {
                return reject("a partition has no leader here, or is not promoted there");
            };
            // `seal` has the offset and leader epoch at which the copying ended. The local log
            // cannot be truncated to it once it has reached that epoch, or has uploaded later
            // records.
            if local.leader_epoch.0 >= seal.epoch
                || local
                    .remote_range()
                    .is_some_and(|range| range.end > seal.end)
            {
                return reject(
                    "it has gone on too far since the promotion; delete it to copy it anew",
                );
            }
        }
        Ok(())
    }
}

impl TopicImage {
    /// The topic's partitions that are or were mirrored, each with its current leader epoch.
    pub fn mirrored_partitions(
        &self,
    ) -> impl Iterator<Item = (PartitionAtEpoch, &MirroredPartition)> {
        (0..)
            .zip(&self.partitions)
            .filter_map(|(partition, state)| {
                let partition_at_epoch = PartitionAtEpoch {
                    topic: self.id,
                    partition,
                    leader_epoch: state.leader_epoch.0,
                };
                Some((partition_at_epoch, state.mirror.as_deref()?))
            })
    }

    /// Whether only a mirror writes to some of its partitions.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.mirror.is_some()
            && self
                .mirrored_partitions()
                .any(|(_, partition)| partition.is_read_only())
    }

    /// The records that mark this topic and its partitions as copies from another cluster. Empty if
    /// it is not mirrored.
    pub(crate) fn mirror_records(&self) -> Vec<MetadataRecord> {
        let Some(mirror) = self.mirror.as_deref() else {
            return Vec::new();
        };
        let partitions =
            self.mirrored_partitions()
                .map(|(target, state)| MetadataRecord::MirroredPartition {
                    topic: self.id,
                    partition: target.partition,
                    mirror: Some(Box::new(state.clone())),
                });
        let mirror = Some(Box::new(mirror.clone()));
        partitions
            .chain([MetadataRecord::MirroredTopic {
                topic: self.id,
                mirror,
            }])
            .collect()
    }
}
