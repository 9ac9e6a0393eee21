//! Gives each new replica a log directory: the working one of its node that has the fewest
//! partitions.
//!
//! The choice is part of the entry that adds the replica, so its directory is never unknown. A node
//! with one directory needs no record.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::ids::NodeId;
use crate::image::Image;
use crate::operation::DirectoryLoads;
use crate::record::MetadataRecord;

/// Assigns each replica that `records` add to the log directory with the fewest partitions, and
/// appends the assignments to `records`. `requester_loads` has the partition counts that the
/// requesting node reports for its own directories.
pub(super) fn assign_directories(
    image: &Image,
    records: &mut Vec<MetadataRecord>,
    requester_loads: Option<&DirectoryLoads>,
) {
    let mut loads = BTreeMap::from_iter(
        requester_loads.map(|requester| (requester.node, requester.loads.clone())),
    );
    let mut assignments = Vec::new();
    for record in records.iter() {
        let (MetadataRecord::Partition {
            topic,
            partition,
            replicas,
            ..
        }
        | MetadataRecord::PartitionChange {
            topic,
            partition,
            replicas,
            ..
        }) = record
        else {
            continue;
        };

        let topic = *topic;
        let partition = *partition;
        let old_state = image
            .topic_by_id(topic)
            .and_then(|topic| topic.partition(partition));
        let is_new =
            |node: &NodeId| old_state.is_none_or(|partition| !partition.replicas.contains(node));
        for node in replicas.iter().copied().filter(is_new) {
            let loads = loads
                .entry(node)
                .or_insert_with(|| directory_loads(image, node));
            let Some((directory, load)) = loads.iter_mut().min_by_key(|(_, load)| *load) else {
                continue;
            };

            *load += 1;
            let directory = *directory;
            // A replica without a record is in its node's first directory.
            if image
                .directories(node)
                .first()
                .is_none_or(|first_directory| first_directory.id != directory)
            {
                assignments.push(MetadataRecord::PartitionDirectory {
                    topic,
                    partition,
                    node,
                    directory,
                });
            }
        }
    }
    records.extend(assignments);
}

/// The writable log directories of a node, each with its number of partitions. Empty if the node
/// has only one, so that there is no choice.
fn directory_loads(image: &Image, node: NodeId) -> Vec<(Uuid, u64)> {
    let directories = image.directories(node);
    if directories.len() < 2 {
        return Vec::new();
    }

    let writable = directories
        .iter()
        .filter(|directory| !image.unwritable_directories(node).contains(&directory.id));
    let mut loads: Vec<(Uuid, u64)> = writable.map(|directory| (directory.id, 0)).collect();
    for topic in image.topics_by_id() {
        let local_partitions = (0..)
            .zip(&topic.partitions)
            .filter(|(_, partition)| partition.replicas.contains(&node));
        for directory in local_partitions
            .filter_map(|(partition_index, _)| image.directory_of(topic, partition_index, node))
        {
            loads
                .iter_mut()
                .filter(|(id, _)| *id == directory)
                .for_each(|(_, load)| *load += 1);
        }
    }
    loads
}
