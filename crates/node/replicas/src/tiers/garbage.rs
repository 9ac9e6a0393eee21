//! The objects that a cluster's metadata no longer needs, as the content of an announcement in the
//! bucket (docs/format/bucket.md).

use std::collections::{BTreeMap, BTreeSet};

use metadata::{Image, PartitionImage, TierGeneration};
use serde::{Deserialize, Serialize};

/// A partition needs no object that ends at or before `start`, and no manifest before `revision`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeletionBounds {
    pub(super) start: i64,
    pub(super) revision: u64,
}

impl DeletionBounds {
    /// The start offset and the manifest revision that the metadata has for a partition in tiered
    /// storage. Everything below them may be deleted.
    fn from_partition(partition: &PartitionImage) -> DeletionBounds {
        partition
            .remote
            .as_ref()
            .map(|remote_log| DeletionBounds {
                start: remote_log.start,
                revision: remote_log.revision,
            })
            .unwrap_or_default()
    }

    /// Whether these bounds allow deleting anything that `other` does not.
    fn exceed(self, other: DeletionBounds) -> bool {
        self.start > other.start || self.revision > other.revision
    }
}

/// The objects in the bucket that a cluster no longer needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Garbage {
    pub(super) partitions: BTreeMap<(TierGeneration, i32), DeletionBounds>,
    /// The prefixes of deleted topics, all of whose objects are deleted.
    pub(super) generations: BTreeSet<TierGeneration>,
}

impl Garbage {
    /// Collects what the cluster with this metadata no longer needs in the bucket: the objects and
    /// manifests below each tiered partition's start, and those of deleted topics.
    pub(super) fn from_image(image: &Image) -> Garbage {
        let mut garbage = Garbage {
            generations: image.discarded_generations().clone(),
            ..Garbage::default()
        };
        for topic in image.topics() {
            let generation = TierGeneration {
                topic: topic.id,
                number: topic.tier_generation,
            };
            let tiered_partitions = (0..)
                .zip(&topic.partitions)
                .filter(|(_, partition)| partition.remote.is_some());
            garbage
                .partitions
                .extend(tiered_partitions.map(|(partition_index, partition)| {
                    (
                        (generation, partition_index),
                        DeletionBounds::from_partition(partition),
                    )
                }));
        }
        garbage
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.generations.is_empty()
    }

    /// Removes the deletions that `other` already covers.
    pub(super) fn subtract(&mut self, other: &Garbage) {
        self.partitions.retain(|key, bounds| {
            bounds.exceed(other.partitions.get(key).copied().unwrap_or_default())
        });
        self.generations
            .retain(|generation| !other.generations.contains(generation));
    }

    /// Whether the cluster with this metadata still needs any of these objects in the bucket. That
    /// happens if a clone of the cluster has announced their deletion.
    pub(super) fn is_needed_by(&self, image: &Image) -> bool {
        let live_topic = |generation: &TierGeneration| {
            image
                .topic_by_id(generation.topic)
                .filter(|topic| topic.tier_generation == generation.number)
        };
        let exceeds_a_partition =
            self.partitions
                .iter()
                .any(|((generation, partition_index), bounds)| {
                    live_topic(generation)
                        .and_then(|topic| topic.partition(*partition_index))
                        .is_some_and(|partition| {
                            bounds.exceed(DeletionBounds::from_partition(partition))
                        })
                });
        exceeds_a_partition
            || self
                .generations
                .iter()
                .any(|generation| live_topic(generation).is_some())
    }

    /// Whether deleting these objects would remove records that the cluster with this metadata has
    /// in tiered storage. Manifests do not count, because a listing rebuilds them.
    pub(super) fn covers_records_of(&self, image: &Image) -> bool {
        for topic in image.topics() {
            let generation = TierGeneration {
                topic: topic.id,
                number: topic.tier_generation,
            };
            let is_discarded = self.generations.contains(&generation);
            for (partition_index, partition) in (0_i32..).zip(&topic.partitions) {
                let Some(remote) = &partition.remote else {
                    continue;
                };
                let bounds = self.partitions.get(&(generation, partition_index));
                let is_trimmed = bounds.is_some_and(|bounds| bounds.start > remote.start);
                if remote.start < remote.end && (is_discarded || is_trimmed) {
                    return true;
                }
            }
        }
        false
    }
}
