//! Applies changes of existing partitions: new roles, and replicas that come, go or change their
//! log directory.
//!
//! Files are deleted only if the metadata knows their topic id and has the records somewhere else.

use std::sync::Arc;

use config::TopicConfig;
use log::LogError;
use metadata::{Image, PartitionRef, TopicId, TopicImage};
use replication::PartitionThrottle;
use replication::{Partition, Storage};

use super::MetadataApplier;
use crate::moves::PendingSwitch;
use crate::topic_table::{ReplicaLocation, TopicRef};

impl MetadataApplier {
    /// Applies changes of leaders, epochs, replicas and in-sync sets to the partitions of one
    /// topic. Updates a local replica in place if it stays in its log directory. Otherwise closes
    /// it, and opens or deletes it as the metadata says.
    ///
    /// `pending_switch` is the replica, if any, that has stopped serving to finish a move between
    /// log directories.
    pub(super) fn apply_partition_changes(
        &self,
        topic_image: &TopicImage,
        changes: &[PartitionRef],
        pending_switch: &mut PendingSwitch,
    ) {
        let Some(topic) = self.replicas.topics.topic(TopicRef::Id(topic_image.id)) else {
            return;
        };
        let mut locations = topic.locations();
        let mut locations_changed = false;
        let mut old_copies = Vec::new();
        let config = topic.config();

        for change in changes {
            let partition_index = change.partition;
            let Some(partition) = change.image() else {
                continue;
            };
            let Some(location) = usize::try_from(partition_index)
                .ok()
                .and_then(|index| locations.get_mut(index))
            else {
                continue;
            };

            let is_assigned_here = partition.replicas.contains(&self.node.id);
            match location {
                ReplicaLocation::Local(local_replica) => {
                    let is_this_replica = |(replica, _): &mut (Arc<Partition>, _)| {
                        Arc::ptr_eq(replica, local_replica)
                    };
                    // A replica whose move has failed is opened again in its old directory. A
                    // leader has to wait for a new epoch first.
                    let awaits_epoch = partition.leader == Some(self.node.id)
                        && partition.leader_epoch < local_replica.leader_epoch();
                    let stays_open = !local_replica.is_stopped()
                        || awaits_epoch
                        || pending_switch.as_mut().is_some_and(is_this_replica);

                    if stays_open
                        && self.is_assigned_to_dir(
                            local_replica.storage(),
                            topic_image,
                            partition_index,
                        )
                    {
                        // A reassignment begins before its replicas apply, and ends after.
                        let is_reassigning =
                            topic_image.reassignments.contains_key(&partition_index);
                        local_replica
                            .set_reassigning(is_reassigning || local_replica.is_reassigning());
                        local_replica.set_throttled(self.replication_throttle(
                            topic_image,
                            partition_index,
                            &config,
                        ));
                        local_replica.set_min_in_sync(
                            config.min_in_sync(topic_image.replication_factor(partition_index)),
                        );
                        if let Err(error) = local_replica.apply_metadata(partition) {
                            tracing::error!(
                                topic = %topic_image.name, partition = partition_index, %error,
                                "cannot update the partition"
                            );
                        }
                        local_replica.set_reassigning(is_reassigning);
                        continue;
                    }

                    local_replica.resign_and_stop();
                    old_copies.push((local_replica.storage().clone(), partition_index));
                    old_copies.extend(
                        pending_switch
                            .take_if(is_this_replica)
                            .map(|(_, target_dir)| (target_dir, partition_index)),
                    );
                }
                ReplicaLocation::Elsewhere if !is_assigned_here => continue,
                ReplicaLocation::Offline if is_assigned_here => continue,
                ReplicaLocation::Elsewhere | ReplicaLocation::Offline => {}
            }

            let log_config = Arc::new(config.log.clone());
            *location = self.open_partition(
                topic_image,
                &config,
                &log_config,
                partition_index,
                partition,
            );
            locations_changed = true;
        }

        // The topic still has the replicas that have resigned, so that their coordinators resign
        // too.
        self.observer.on_topic_changed(&topic);
        if locations_changed {
            // The unused copies are deleted before clients append again, so that a crash leaves
            // only equal copies.
            for (storage, partition_index) in old_copies {
                if !self.is_assigned_to_dir(&storage, topic_image, partition_index) {
                    self.delete_replica_files(&storage, topic_image, partition_index);
                }
            }
            topic.set_locations(locations);
            self.observer.on_topic_changed(&topic);
            self.replicas.purge_deleted_files();
        }
    }

    /// Decides which replication traffic of a partition is throttled: to which out-of-sync
    /// followers this node sends at a limited rate, and whether it fetches at a limited rate
    /// itself. That applies to replicas that a reassignment adds, and to those in the topic's lists
    /// of throttled replicas. None is throttled while too few replicas are in sync to accept
    /// writes.
    pub(super) fn replication_throttle(
        &self,
        topic: &TopicImage,
        partition_index: i32,
        config: &TopicConfig,
    ) -> PartitionThrottle {
        let has_min_isr = |partition: &&metadata::PartitionImage| {
            partition.isr.len() >= config.min_in_sync(topic.replication_factor(partition_index))
        };
        let Some(partition) = topic
            .partition(partition_index)
            .filter(|partition| !partition.is_fully_in_sync())
            .filter(has_min_isr)
        else {
            return PartitionThrottle::default();
        };

        let this_node = self.node.id;
        let is_added_by_reassignment = |node| {
            topic
                .reassignments
                .get(&partition_index)
                .is_some_and(|reassignment| !reassignment.origin.contains(&node))
        };
        let is_throttled_follower = |node: &metadata::NodeId| {
            partition.leader == Some(this_node)
                && !partition.isr.contains(node)
                && (is_added_by_reassignment(*node)
                    || config
                        .throttled_leaders
                        .contains(partition_index, this_node.0))
        };
        let is_out_of_sync = !partition.isr.contains(&this_node);
        PartitionThrottle {
            followers: partition
                .replicas
                .iter()
                .copied()
                .filter(is_throttled_follower)
                .collect(),
            is_out_of_sync,
            is_follower_throttled: is_out_of_sync
                && (is_added_by_reassignment(this_node)
                    || config
                        .throttled_followers
                        .contains(partition_index, this_node.0)),
        }
    }

    /// Whether the metadata assigns a replica of the partition to this node, and to the log
    /// directory `storage`.
    fn is_assigned_to_dir(
        &self,
        storage: &Arc<Storage>,
        topic: &TopicImage,
        partition_index: i32,
    ) -> bool {
        topic
            .partition(partition_index)
            .is_some_and(|partition| partition.replicas.contains(&self.node.id))
            && self
                .replicas
                .log_dirs
                .dir_of_replica(topic, partition_index)
                .is_some_and(|assigned_dir| Arc::ptr_eq(assigned_dir, storage))
    }

    /// Deletes a replica's files from one log directory, after quarantining records that may exist
    /// nowhere else. Logs a failure.
    pub(super) fn delete_replica_files(
        &self,
        storage: &Storage,
        topic: &TopicImage,
        partition_index: i32,
    ) {
        // If the partition comes back, its records may be less compacted than these.
        self.replicas.cleaners.forget_topic(&topic.name);
        let result = self
            .quarantine_if_diverged(storage, topic, partition_index)
            .and_then(|()| {
                if self.is_last_spare_copy(topic, partition_index) {
                    // Only sets the files aside. They are deleted once the new copy is in sync.
                    storage
                        .dir
                        .replace_partition(&topic.name, topic.id.0, partition_index)
                } else {
                    storage
                        .dir
                        .delete_partitions(&topic.name, topic.id.0, &[partition_index])
                }
            });
        if let Err(error) = result {
            tracing::error!(
                topic = %topic.name, partition = partition_index, %error,
                "cannot delete the files of a replica that has moved; the next start tries again"
            );
        }
    }

    /// Whether this node's replica was dropped to be copied from scratch while at most one other is
    /// in sync, so that its old files are the only spare copy.
    fn is_last_spare_copy(&self, topic: &TopicImage, partition_index: i32) -> bool {
        let Some(partition) = topic.partition(partition_index) else {
            return false;
        };
        self.is_awaiting_new_copy(topic, partition_index)
            && !partition.replicas.contains(&self.node.id)
            && partition.isr.len() < 2
    }

    /// Whether this node is to have a replica of the partition once any reassignment is complete,
    /// and is not in the in-sync set yet.
    fn is_awaiting_new_copy(&self, topic: &TopicImage, partition_index: i32) -> bool {
        let Some(partition) = topic.partition(partition_index) else {
            return false;
        };
        let reassignment = topic.reassignments.get(&partition_index);
        let replicas =
            reassignment.map_or(&partition.replicas, |reassignment| &reassignment.target);
        replicas.contains(&self.node.id) && !partition.isr.contains(&self.node.id)
    }

    /// Deletes the old files that replicas have kept while they were copied from scratch, once the
    /// new copy is in sync or no longer assigned.
    pub(super) fn delete_replaced_files(&self, image: &Image) {
        let is_obsolete = |topic_id, partition_index| {
            image
                .topic_by_id(TopicId(topic_id))
                .is_none_or(|topic| !self.is_awaiting_new_copy(topic, partition_index))
        };
        for dir in self.replicas.log_dirs.dirs() {
            if dir.delete_replaced(is_obsolete) {
                self.replicas.purge_deleted_files();
            }
        }
    }

    /// Before the files of a replica that was reassigned to another node are deleted: moves its
    /// records to a quarantine directory if it has missed an unclean election. They may be the only
    /// copy of what that election discarded.
    fn quarantine_if_diverged(
        &self,
        storage: &Storage,
        topic: &TopicImage,
        partition_index: i32,
    ) -> Result<(), LogError> {
        let reassigned_partition = topic
            .partition(partition_index)
            .filter(|partition| !partition.replicas.contains(&self.node.id));
        // Epoch 0 means that there has been no unclean election.
        let Some(unclean_epoch) = reassigned_partition
            .map(|partition| partition.election_state.unclean_epoch())
            .filter(|epoch| epoch.0 > 0)
        else {
            return Ok(());
        };

        let config = self.node.config().topic_defaults.log.clone();
        let log = storage
            .dir
            .open_log(&topic.name, partition_index, topic.id.0, config)?;
        if log.log_start() < log.log_end()
            && log.epoch_for_offset(log.log_end() - 1) < Some(unclean_epoch)
        {
            let dir = log.save_stray_copy(log.log_start())?;
            tracing::warn!(
                topic = %topic.name, partition = partition_index, dir = %dir.display(),
                "this replica is not needed, but may hold records that an unclean election gave up. Delete the copy when \
                 you do not need it"
            );
        }
        Ok(())
    }

    /// At startup, deletes the files of replicas that the metadata does not have in that log
    /// directory: those that were reassigned while this node was down, and second copies that a
    /// crash has left. Only warns if the records may exist nowhere else.
    pub(super) fn delete_misplaced_replicas(&self, image: &Image) {
        for storage in self.replicas.log_dirs.online() {
            for (topic_id, partition_index) in storage.dir.stored_partitions() {
                let topic = image.topic_by_id(TopicId(topic_id));
                let Some(topic) =
                    topic.filter(|topic| !self.is_assigned_to_dir(storage, topic, partition_index))
                else {
                    continue;
                };

                let Some(partition) = topic.partition(partition_index) else {
                    continue;
                };
                let is_redundant = if partition.replicas.contains(&self.node.id) {
                    let replica = self
                        .replicas
                        .topics
                        .topic(TopicRef::Id(topic.id))
                        .and_then(|topic| topic.replica(partition_index));
                    // An interrupted move leaves two equal copies. A copy that differs may be one
                    // that an operator has put there.
                    let log = replica.and_then(|replica| replica.log().ok());
                    log.is_some_and(|log| {
                        storage.dir.is_absent_or_ends_at(
                            &topic.name,
                            partition_index,
                            log.log_end(),
                        )
                    })
                } else {
                    // An in-sync replica on another node has all committed records.
                    !partition.isr.is_empty()
                };

                if is_redundant {
                    self.delete_replica_files(storage, topic, partition_index);
                } else {
                    tracing::warn!(
                        topic = %topic.name, partition = partition_index, dir = %storage.dir.path().display(),
                        "this copy of a partition is not used; delete it unless you need it"
                    );
                }
            }
        }
    }
}
