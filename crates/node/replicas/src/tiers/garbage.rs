//! The objects that a cluster's metadata no longer needs, as the content of an announcement in the bucket (docs/format/bucket.md).

use std::collections::{BTreeMap, BTreeSet};

use metadata::{Generation, Image, PartitionImage};
use serde::{Deserialize, Serialize};

/// A partition needs no object that ends at or before `start`, and no manifest before `revision`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bounds {
    pub(super) start: i64,
    pub(super) revision: u64,
}

impl Bounds {
    fn of(partition: &PartitionImage) -> Bounds {
        partition
            .remote
            .as_ref()
            .map(|it| Bounds { start: it.start, revision: it.revision })
            .unwrap_or_default()
    }

    fn exceed(self, other: Bounds) -> bool {
        self.start > other.start || self.revision > other.revision
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Garbage {
    pub(super) partitions: BTreeMap<(Generation, i32), Bounds>,
    /// The folders of deleted topics, all of whose objects are deleted.
    pub(super) generations: BTreeSet<Generation>,
}

impl Garbage {
    /// Everything that the cluster with this image no longer needs.
    pub(super) fn of(image: &Image) -> Garbage {
        let mut garbage = Garbage { generations: image.discarded().clone(), ..Garbage::default() };
        for topic in image.topics() {
            let generation = Generation { topic: topic.id, number: topic.generation };
            let tiered = (0..).zip(&topic.partitions).filter(|(_, it)| it.remote.is_some());
            garbage
                .partitions
                .extend(tiered.map(|(number, it)| ((generation, number), Bounds::of(it))));
        }
        garbage
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.generations.is_empty()
    }

    /// Removes what `other` already covers.
    pub(super) fn subtract(&mut self, other: &Garbage) {
        self.partitions.retain(|key, bounds| {
            bounds.exceed(other.partitions.get(key).copied().unwrap_or_default())
        });
        self.generations.retain(|it| !other.generations.contains(it));
    }

    /// Whether the cluster with this image still needs any of these objects.
    pub(super) fn is_needed_by(&self, image: &Image) -> bool {
        let live = |generation: &Generation| {
            image.topic_by_id(generation.topic).filter(|it| it.generation == generation.number)
        };
        let cuts_a_partition = self.partitions.iter().any(|((generation, number), bounds)| {
            live(generation)
                .and_then(|it| it.partition(*number))
                .is_some_and(|it| bounds.exceed(Bounds::of(it)))
        });
        cuts_a_partition || self.generations.iter().any(|it| live(it).is_some())
    }

    /// Whether this covers uploaded records of the cluster with this image. Manifests do not count, because a listing rebuilds them.
    pub(super) fn covers_records_of(&self, image: &Image) -> bool {
        for topic in image.topics() {
            let generation = Generation { topic: topic.id, number: topic.generation };
            let is_discarded = self.generations.contains(&generation);
            for (number, partition) in (0_i32..).zip(&topic.partitions) {
                let Some(remote) = &partition.remote else { continue };
                let bounds = self.partitions.get(&(generation, number));
                let is_trimmed = bounds.is_some_and(|it| it.start > remote.start);
                if remote.start < remote.end && (is_discarded || is_trimmed) {
                    return true;
                }
            }
        }
        false
    }
}
