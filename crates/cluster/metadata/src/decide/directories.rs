//! Gives each new replica a log directory: the working one of its node that has the fewest partitions.
//!
//! The choice is part of the entry that adds the replica, so its directory is never unknown. A node with one directory needs no
//! record.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::ids::NodeId;
use crate::image::Image;
use crate::operation::DirectoryLoads;
use crate::record::MetadataRecord;

/// Appends to `records` the directory of each replica that they add to `image`. `asking` has the partition counts that the
/// requesting node reports for its own directories.
pub(super) fn place(
    image: &Image,
    records: &mut Vec<MetadataRecord>,
    asking: Option<&DirectoryLoads>,
) {
    let mut loads = BTreeMap::from_iter(asking.map(|it| (it.node, it.loads.clone())));
    let mut placed = Vec::new();
    for record in records.iter() {
        let (MetadataRecord::Partition { topic, partition, replicas, .. }
        | MetadataRecord::PartitionChange { topic, partition, replicas, .. }) = record
        else {
            continue;
        };

        let topic = *topic;
        let partition = *partition;
        let before = image.topic_by_id(topic).and_then(|it| it.partition(partition));
        let is_new = |node: &NodeId| before.is_none_or(|it| !it.replicas.contains(node));
        for node in replicas.iter().copied().filter(is_new) {
            let loads = loads.entry(node).or_insert_with(|| count(image, node));
            let Some((directory, load)) = loads.iter_mut().min_by_key(|(_, load)| *load) else {
                continue;
            };

            *load += 1;
            let directory = *directory;
            if image.directories(node).first().is_none_or(|home| home.id != directory) {
                placed.push(MetadataRecord::PartitionDirectory {
                    topic,
                    partition,
                    node,
                    directory,
                });
            }
        }
    }
    records.extend(placed);
}

/// The working directories of a node that has several, each with its number of partitions.
fn count(image: &Image, node: NodeId) -> Vec<(Uuid, u64)> {
    let all = image.directories(node);
    if all.len() < 2 {
        return Vec::new();
    }

    let working = all.iter().filter(|it| !image.ailing(node).contains(&it.id));
    let mut loads: Vec<(Uuid, u64)> = working.map(|it| (it.id, 0)).collect();
    for topic in image.topics_by_id() {
        let here = (0..).zip(&topic.partitions).filter(|(_, it)| it.replicas.contains(&node));
        for directory in here.filter_map(|(number, _)| image.directory_of(topic, number, node)) {
            loads.iter_mut().filter(|(id, _)| *id == directory).for_each(|(_, load)| *load += 1);
        }
    }
    loads
}
