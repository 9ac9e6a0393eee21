//! The mirrors in the image.

use std::sync::Arc;

use super::Image;
use super::topic::TopicImage;
use crate::ids::TopicId;
use crate::mirrors::{Mirror, MirroredPartition, Phase, Reversal, Stage};
use crate::record::MetadataRecord;
use crate::steering::PartitionAtEpoch;

impl Image {
    /// All mirrors, sorted by name.
    pub fn mirrors(&self) -> impl Iterator<Item = (&str, &Mirror)> {
        self.mirrors.iter().map(|(name, it)| (&**name, &**it))
    }

    /// A mirror by name.
    #[must_use]
    pub fn mirror(&self, name: &str) -> Option<&Mirror> {
        self.mirrors.get(name).map(|it| &**it)
    }

    /// Whether `walser backup restore` is still filling a topic.
    #[must_use]
    pub fn is_restoring(&self, topic: TopicId) -> bool {
        let mirror =
            self.topic_by_id(topic).and_then(|it| self.mirror(&it.mirror.as_ref()?.mirror));
        mirror.is_some_and(|it| {
            it.is_restore() && !matches!(it.stage, Stage::Opening | Stage::Promoted)
        })
    }

    /// The topics that a mirror copies or has copied, sorted by name.
    pub fn topics_of_mirror<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<TopicImage>> {
        self.topics().filter(move |it| it.mirror.as_ref().is_some_and(|it| it.mirror == name))
    }

    /// The partitions that mirror `name` copies or has copied, each with its current leader epoch.
    pub fn mirrored<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (PartitionAtEpoch, &'a MirroredPartition)> {
        self.topics_of_mirror(name).flat_map(|it| it.mirrored())
    }

    /// Whether a topic can follow its promoted copy. The error says why not.
    pub fn check_reversal(&self, topic: &TopicImage, copy: &Reversal) -> Result<(), String> {
        let refuse = |reason: &str| {
            Err(format!("The topic '{}' cannot follow its copy: {reason}.", topic.name))
        };
        if let Some(queue) = self.topology().queue_of(topic.id) {
            return refuse(&format!(
                "the queue {} reads it; delete that queue",
                queue.declared.name
            ));
        }

        if topic.internal || topic.is_read_only() {
            return refuse("it belongs to the broker or to a mirror");
        }
        if topic.partitions.len() != copy.partitions.len() {
            return refuse("it has other partitions than were copied; delete it to copy it anew");
        }

        for (local, (promoted, _)) in topic.partitions.iter().zip(&copy.partitions) {
            let (Phase::Open(seal), Some(_)) = (&promoted.phase, local.leader) else {
                return refuse("a partition has no leader here, or is not promoted there");
            };
            if local.leader_epoch.0 >= seal.epoch
                || local.in_bucket().is_some_and(|it| it.end > seal.end)
            {
                return refuse(
                    "it has gone on too far since the promotion; delete it to copy it anew",
                );
            }
        }
        Ok(())
    }
}

impl TopicImage {
    /// The topic's partitions that are or were mirrored, each with its current leader epoch.
    pub fn mirrored(&self) -> impl Iterator<Item = (PartitionAtEpoch, &MirroredPartition)> {
        (0..).zip(&self.partitions).filter_map(|(partition, it)| {
            let led =
                PartitionAtEpoch { topic: self.id, partition, leader_epoch: it.leader_epoch.0 };
            Some((led, it.mirror.as_deref()?))
        })
    }

    /// Whether only a mirror writes to some of its partitions.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.mirror.is_some() && self.mirrored().any(|it| it.1.is_read_only())
    }

    /// The records that mark it and its partitions as mirrored.
    pub(crate) fn mirror_records(&self) -> Vec<MetadataRecord> {
        let Some(mirror) = self.mirror.as_deref() else { return Vec::new() };
        let partitions = self.mirrored().map(|(led, it)| MetadataRecord::MirroredPartition {
            topic: self.id,
            partition: led.partition,
            mirror: Some(Box::new(it.clone())),
        });
        let mirror = Some(Box::new(mirror.clone()));
        partitions.chain([MetadataRecord::MirroredTopic { topic: self.id, mirror }]).collect()
    }
}
