//! Applies changes of existing partitions: new roles, and replicas that come, go or change their log directory.
//!
//! Files are deleted only if the metadata knows their topic id and has the records somewhere else.

use std::sync::Arc;

use config::TopicConfig;
use log::LogError;
use metadata::{Image, PartitionRef, TopicId, TopicImage};
use replication::Throttled;
use replication::{Partition, Storage};

use super::Applier;
use crate::moves::Switching;
use crate::topic_table::{ReplicaLocation, TopicRef};

impl Applier {
    /// Applies changes of leaders, epochs, replicas and in-sync sets to the partitions of one topic.
    pub(super) fn change_partitions(
        &self,
        image: &TopicImage,
        changed: &[PartitionRef],
        switching: &mut Switching,
    ) {
        let Some(topic) = self.replicas.topics.topic(TopicRef::Id(image.id)) else { return };
        let mut locations = topic.locations();
        let mut have_moved = false;
        let mut unused = Vec::new();
        let config = topic.config();

        for changed in changed {
            let number = changed.partition;
            let Some(partition) = changed.image() else { continue };
            let Some(location) = usize::try_from(number).ok().and_then(|at| locations.get_mut(at))
            else {
                continue;
            };

            let is_here = partition.replicas.contains(&self.node.id);
            match location {
                ReplicaLocation::Here(here) => {
                    let is_this =
                        |(replica, _): &mut (Arc<Partition>, _)| Arc::ptr_eq(replica, here);
                    // A replica whose move has failed is opened again in its old directory. A leader has to wait for a new epoch first.
                    let awaits_epoch = partition.leader == Some(self.node.id)
                        && partition.leader_epoch < here.leader_epoch();
                    let goes_on = !here.is_retired()
                        || awaits_epoch
                        || switching.as_mut().is_some_and(is_this);

                    if goes_on && self.belongs(here.storage(), image, number) {
                        here.set_moving(image.reassignments.contains_key(&number));
                        here.set_throttled(self.throttled(image, number, &config));
                        here.set_min_in_sync(config.min_in_sync(image.factor(number)));
                        if let Err(error) = here.update(partition) {
                            tracing::error!(
                                topic = %image.name, partition = number, %error,
                                "cannot update the partition"
                            );
                        }
                        continue;
                    }

                    here.resign();
                    unused.push((here.storage().clone(), number));
                    unused.extend(switching.take_if(is_this).map(|(_, second)| (second, number)));
                }
                ReplicaLocation::Elsewhere if !is_here => continue,
                ReplicaLocation::Offline if is_here => continue,
                ReplicaLocation::Elsewhere | ReplicaLocation::Offline => {}
            }

            let log = Arc::new(config.log.clone());
            *location = self.open_partition(image, &config, &log, number, partition);
            have_moved = true;
        }

        // The topic still has the replicas that have resigned, so that their coordinators resign too.
        self.observer.follow(&topic);
        if have_moved {
            // The unused copies are deleted before clients append again, so that a crash leaves only equal copies.
            for (storage, number) in unused {
                if !self.belongs(&storage, image, number) {
                    self.delete_copy(&storage, image, number);
                }
            }
            topic.set_partitions(locations);
            self.observer.follow(&topic);
            self.replicas.remove_deleted();
        }
    }

    /// Which replicas of a partition copy at a limited rate. None is throttled while too few replicas are in sync to accept writes.
    pub(super) fn throttled(
        &self,
        topic: &TopicImage,
        number: i32,
        config: &TopicConfig,
    ) -> Throttled {
        let has_enough = |it: &&metadata::PartitionImage| {
            it.isr.len() >= config.min_in_sync(topic.factor(number))
        };
        let Some(partition) =
            topic.partition(number).filter(|it| !it.is_whole()).filter(has_enough)
        else {
            return Throttled::default();
        };

        let this_node = self.node.id;
        let is_added = |node| {
            topic.reassignments.get(&number).is_some_and(|moving| !moving.origin.contains(&node))
        };
        let is_sent = |node: &metadata::NodeId| {
            partition.leader == Some(this_node)
                && !partition.isr.contains(node)
                && (is_added(*node) || config.throttled_leaders.contains(number, this_node.0))
        };
        let is_behind = !partition.isr.contains(&this_node);
        Throttled {
            sent: partition.replicas.iter().copied().filter(is_sent).collect(),
            is_behind,
            is_received: is_behind
                && (is_added(this_node)
                    || config.throttled_followers.contains(number, this_node.0)),
        }
    }

    /// Whether the metadata has a replica of the partition in this log directory.
    fn belongs(&self, storage: &Arc<Storage>, topic: &TopicImage, number: i32) -> bool {
        topic.partition(number).is_some_and(|partition| partition.replicas.contains(&self.node.id))
            && self
                .replicas
                .log_dirs
                .of(topic, number)
                .is_some_and(|proper| Arc::ptr_eq(proper, storage))
    }

    /// Deletes a replica's files from one log directory, after quarantining records that may exist nowhere else. Logs a failure.
    pub(super) fn delete_copy(&self, storage: &Storage, topic: &TopicImage, number: i32) {
        // If the partition comes back, its records may be less compacted than these.
        self.replicas.cleaners.forget(&topic.name);
        let deleted = self.quarantine_if_diverged(storage, topic, number).and_then(|()| {
            if self.is_last_spare(topic, number) {
                storage.dir.replace(&topic.name, topic.id.0, number)
            } else {
                storage.dir.delete_all(&topic.name, topic.id.0, &[number])
            }
        });
        if let Err(error) = deleted {
            tracing::error!(
                topic = %topic.name, partition = number, %error,
                "cannot delete the files of a replica that has moved; the next start tries again"
            );
        }
    }

    /// Whether this node's replica was dropped to be copied anew, and only one other is in sync.
    fn is_last_spare(&self, topic: &TopicImage, number: i32) -> bool {
        let Some(partition) = topic.partition(number) else { return false };
        self.awaits_copy(topic, number)
            && !partition.replicas.contains(&self.node.id)
            && partition.isr.len() < 2
    }

    /// Whether this node is to have a replica of the partition, and that is not in sync yet.
    fn awaits_copy(&self, topic: &TopicImage, number: i32) -> bool {
        let Some(partition) = topic.partition(number) else { return false };
        let moving = topic.reassignments.get(&number);
        let replicas = moving.map_or(&partition.replicas, |moving| &moving.target);
        replicas.contains(&self.node.id) && !partition.isr.contains(&self.node.id)
    }

    /// Deletes the old files of replicas whose new copy is complete, or is not wanted any more.
    pub(super) fn remove_replaced(&self, image: &Image) {
        let is_needless = |id, number| {
            image.topic_by_id(TopicId(id)).is_none_or(|topic| !self.awaits_copy(topic, number))
        };
        for dir in self.replicas.log_dirs.dirs() {
            if dir.delete_replaced(is_needless) {
                self.replicas.remove_deleted();
            }
        }
    }

    /// Quarantines the records of a replica that has moved to another node and has missed an unclean election. They may be the only
    /// copy of what that election discarded.
    fn quarantine_if_diverged(
        &self,
        storage: &Storage,
        topic: &TopicImage,
        number: i32,
    ) -> Result<(), LogError> {
        let gone = topic.partition(number).filter(|it| !it.replicas.contains(&self.node.id));
        let Some(forced) = gone.map(|it| it.safety.forced_epoch()).filter(|epoch| epoch.0 > 0)
        else {
            return Ok(());
        };

        let config = self.node.config().topic_defaults.log.clone();
        let log = storage.dir.open_log(&topic.name, number, topic.id.0, config)?;
        if log.log_start() < log.log_end() && log.epoch_of(log.log_end() - 1) < Some(forced) {
            let dir = log.set_aside_from(log.log_start())?;
            tracing::warn!(
                topic = %topic.name, partition = number, dir = %dir.display(),
                "this replica is not needed, but may hold records that an unclean election gave up. Delete the copy when \
                 you do not need it"
            );
        }
        Ok(())
    }

    /// Deletes replicas that moved away while this node was down, and second copies that a crash has left.
    pub(super) fn remove_misplaced(&self, image: &Image) {
        for storage in self.replicas.log_dirs.online() {
            for (id, number) in storage.dir.stored_partitions() {
                let topic = image.topic_by_id(TopicId(id));
                let Some(topic) = topic.filter(|topic| !self.belongs(storage, topic, number))
                else {
                    continue;
                };

                let Some(partition) = topic.partition(number) else { continue };
                let is_redundant = if partition.replicas.contains(&self.node.id) {
                    let replica = self
                        .replicas
                        .topics
                        .topic(TopicRef::Id(topic.id))
                        .and_then(|topic| topic.replica(number));
                    // An interrupted move leaves two equal copies. A copy that differs may be one that an operator has put there.
                    let log = replica.and_then(|replica| replica.log().ok());
                    log.is_some_and(|log| {
                        storage.dir.is_absent_or_ends_at(&topic.name, number, log.log_end())
                    })
                } else {
                    !partition.isr.is_empty()
                };

                if is_redundant {
                    self.delete_copy(storage, topic, number);
                } else {
                    tracing::warn!(
                        topic = %topic.name, partition = number, dir = %storage.dir.path().display(),
                        "this copy of a partition is not used; delete it unless you need it"
                    );
                }
            }
        }
    }
}
