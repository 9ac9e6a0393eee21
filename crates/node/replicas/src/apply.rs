//! Applies metadata changes to this node: creates and removes partitions, and updates settings.
//!
//! One task applies all changes in the order of the metadata, so they never race with each other.
//! File work runs on blocking threads. Logs are opened later, when they are needed.

mod partitions;

use std::collections::BTreeSet;
use std::sync::Arc;

use log::LogConfig;
use metadata::{ConfigResource, Delta, Image, PartitionImage, TopicId, TopicImage};
use replication::{Partition, PartitionId, Peer};

use crate::moves::Moves;
use crate::node::Node;
use crate::observer::Observer;
use crate::replicas::Replicas;
use crate::topic_table::{ReplicaLocation, Topic, TopicRef};
use crate::upkeep::UpkeepRequests;
use config::TopicConfig;
use tokio::sync::Notify;

/// Makes the partitions of this node match the metadata.
#[derive(Debug)]
pub struct Applier {
    /// The node.
    pub node: Arc<Node>,
    /// Its partitions.
    pub replicas: Arc<Replicas>,
    /// What runs on top of them.
    pub observer: Arc<dyn Observer>,
    /// Their moves between directories.
    pub moves: Arc<Moves>,
    /// Requests retention before it is due.
    pub upkeep: Arc<UpkeepRequests>,
    /// Notified when the `flush.ms` of a topic may have changed.
    pub flush_changed: Arc<Notify>,
}

impl Applier {
    /// Creates every partition of which this node has a replica according to `image`, and deletes leftover files. `known_before` is the
    /// metadata that the node had stored when it started.
    pub fn open_all(&self, image: &Image, known_before: &Image) {
        self.remove_deleted_topics(image, known_before);
        self.introduce_nodes(image);
        for topic in image.topics() {
            self.open_topic(image, topic);
        }

        for dir in self.replicas.log_dirs.dirs() {
            let is_known = |id| self.replicas.topics.topic(TopicRef::Id(TopicId(id))).is_some();
            let left = dir.forget_missing(is_known);
            if let Some(first) = left.first() {
                tracing::warn!(
                    directories = left.len(), first = %first.display(),
                    "partition directories belong to no topic; check that you do not need them, \
                     and delete them"
                );
            }
        }

        self.remove_misplaced(image);
        self.remove_replaced(image);
        // A killed process may have left files of deleted topics.
        self.replicas.remove_deleted();
        self.node.applied.send_replace(image.version());
    }

    /// Deletes the files of topics that were deleted while this node was down. Either `image` lists the topic as deleted, or
    /// `known_before` had it and `image` does not. That a topic is merely unknown proves nothing.
    fn remove_deleted_topics(&self, image: &Image, known_before: &Image) {
        let gone = known_before
            .topics()
            .map(|topic| topic.id)
            .filter(|id| image.topic_by_id(*id).is_none());
        let deleted: BTreeSet<TopicId> = image.deleted_topics().chain(gone).collect();
        if deleted.is_empty() {
            return;
        }

        for dir in self.replicas.log_dirs.dirs() {
            if let Err(error) = dir.delete_topics(|id| deleted.contains(&TopicId(id))) {
                tracing::error!(%error, "cannot delete the files of a deleted topic");
            }
        }
    }

    /// Applies one change. It blocks, and changes must come in order.
    pub fn apply(&self, image: &Image, delta: &Delta) {
        let mut switching = self.moves.switching.lock();
        for topic in &delta.topics_removed {
            if let Some((replica, second)) =
                switching.take_if(|(replica, _)| replica.id().topic_id == topic.id)
            {
                self.delete_copy(&second, topic, replica.id().index);
            }
            self.remove_topic(topic);
        }

        for topic in &delta.topics_created {
            self.open_topic(image, topic);
        }

        let mut grown: Vec<&Arc<TopicImage>> =
            delta.partitions_added.iter().map(|added| &added.topic).collect();
        grown.dedup_by_key(|topic| topic.id);
        for topic in grown {
            self.grow_topic(topic);
        }

        let mut changed = delta.partitions_changed.as_slice();
        while let Some(first) = changed.first() {
            let len = changed.partition_point(|other| other.topic.id == first.topic.id);
            let (of_topic, rest) = changed.split_at(len.max(1));
            self.configure_if_offsets_are_reused(image, &first.topic);
            self.change_partitions(&first.topic, of_topic, &mut switching);
            changed = rest;
        }
        self.remove_replaced(image);

        // After the partitions: a broker that is registered again must not be served in an old epoch.
        if !delta.brokers_changed.is_empty() {
            self.introduce_nodes(image);
        }

        for changed in &delta.configs_changed {
            if let ConfigResource::Group(group) = changed {
                self.node.group_settings.update(&self.node.config(), image, group);
            }
        }

        if delta.configs_changed.iter().any(is_for_brokers) {
            self.take_over_configuration(image);
            for topic in self.replicas.topics.topics() {
                self.configure(image, &topic);
            }
        } else {
            for changed in &delta.configs_changed {
                if let ConfigResource::Topic(name) = changed
                    && let Some(topic) = self.replicas.topics.topic(TopicRef::Name(name))
                {
                    self.configure(image, &topic);
                }
            }
        }
    }

    /// Merges the settings of the metadata into the current configuration.
    pub fn take_over_configuration(&self, image: &Image) {
        let (config, errors) = self.node.config_at_start.in_cluster(image);
        for dir in self.replicas.log_dirs.dirs() {
            dir.set_reserve(config.log_dir_reserve_bytes);
            dir.budget().set_percent_min(config.log_background_percent_min);
        }

        self.replicas.replicator.set_rates(config.balance.send_rate, config.balance.receive_rate);
        self.node.quorum.set_latency_limits(config.slow_nodes.limits);
        self.replicas.topics.expect_of_broker(&config);
        self.node.config.store(Arc::new(config));
        for error in errors {
            tracing::error!(%error, "a setting of the cluster contradicts this node's start settings, and is left out");
        }
        self.node.group_settings.update_all(&self.node.config(), image);
    }

    /// Creates this node's partitions of a topic, adds the topic to the table, and tells the observer.
    fn open_topic(&self, image: &Image, topic: &TopicImage) {
        let config = self.topic_config(image, &topic.name);
        let partitions = self.open_partitions(topic, &config, 0);
        let opened =
            Arc::new(Topic::new(topic.id, topic.name.clone(), topic.internal, config, partitions));
        self.replicas.topics.insert(opened.clone());
        if crate::flush::interval(&opened.config()).is_some() {
            self.flush_changed.notify_one();
        }
        self.observer.follow(&opened);
    }

    fn grow_topic(&self, image: &TopicImage) {
        let Some(topic) = self.replicas.topics.topic(TopicRef::Id(image.id)) else { return };
        let mut partitions = topic.locations();
        let added = self.open_partitions(image, &topic.config(), partitions.len());
        partitions.extend(added);
        topic.set_partitions(partitions);
        self.observer.follow(&topic);
    }

    /// Removes a deleted topic from the table, retires its partitions, and deletes their files.
    fn remove_topic(&self, image: &TopicImage) {
        let Some(topic) = self.replicas.topics.remove(image.id) else { return };
        let partitions = topic.partitions();
        for partition in &partitions {
            partition.retire();
        }
        self.observer.forget(&topic);

        for storage in self.replicas.log_dirs.online() {
            let there = partitions.iter().filter(|it| Arc::ptr_eq(it.storage(), storage));
            let numbers: Vec<i32> = there.map(|partition| partition.id().index).collect();
            if numbers.is_empty() {
                continue;
            }
            if let Err(error) = storage.dir.delete_all(&topic.name, topic.id.0, &numbers) {
                tracing::error!(
                    topic = %topic.name, %error, "cannot delete the files of a deleted topic"
                );
            }
        }

        self.replicas.cleaners.forget(&topic.name);
        // From here on, only readers still hold the partitions. They can finish reading.
        drop((partitions, topic));
        self.replicas.remove_deleted();
    }

    /// Applies the current settings to a topic and its partitions, and wakes the background work that depends on them.
    fn configure(&self, image: &Image, topic: &Topic) {
        let Some(known) = image.topic_by_id(topic.id) else { return };
        let config = self.topic_config(image, &topic.name);
        self.replicas.topics.expect(&config);
        topic.set_config(config, |index| known.factor(index));

        let config = topic.config();
        for replica in topic.partitions() {
            replica.set_throttled(self.throttled(known, replica.id().index, &config));
        }

        self.observer.follow(topic);
        self.flush_changed.notify_one();
        if topic.is_due() {
            self.upkeep.ask_for_topics();
        }
    }

    fn topic_config(&self, image: &Image, name: &str) -> TopicConfig {
        let config = self.node.config();
        let overrides = image.config(&ConfigResource::Topic(name.to_owned()));
        let mut in_force = match overrides {
            Some(overrides) => TopicConfig::in_force(&config, overrides),
            None => config.topic_defaults.clone(),
        };
        in_force.log.offsets_reused_at = image.offsets_reused_ms(name).map(records::Timestamp);
        in_force
    }

    /// Tells the logs of a topic that its offsets have become free again. They have to know before
    /// a new leader takes its first record.
    fn configure_if_offsets_are_reused(&self, image: &Image, changed: &TopicImage) {
        let reused_at = image.offsets_reused_ms(&changed.name).map(records::Timestamp);
        if let Some(topic) = self.replicas.topics.topic(TopicRef::Id(changed.id))
            && topic.config().log.offsets_reused_at != reused_at
        {
            self.configure(image, &topic);
        }
    }

    /// Creates the partitions of a topic from the number `from` on, and returns where each one is.
    fn open_partitions(
        &self,
        topic: &TopicImage,
        config: &TopicConfig,
        from: usize,
    ) -> Vec<ReplicaLocation> {
        let log = Arc::new(config.log.clone());
        let numbered = (0..).zip(&topic.partitions).skip(from);
        numbered
            .map(|(index, image)| self.open_partition(topic, config, &log, index, image))
            .collect()
    }

    /// Creates this node's replica of one partition, if it has one and its log directory is online. Does not open the log.
    fn open_partition(
        &self,
        topic: &TopicImage,
        config: &TopicConfig,
        log: &Arc<LogConfig>,
        index: i32,
        image: &PartitionImage,
    ) -> ReplicaLocation {
        if !image.replicas.contains(&self.node.id) {
            return ReplicaLocation::Elsewhere;
        }

        let id = PartitionId { topic_id: topic.id, topic: topic.name.clone(), index };
        let Some(storage) = self.replicas.log_dirs.of(topic, index).cloned() else {
            return ReplicaLocation::Offline;
        };

        let context = &self.replicas.replicator.context;
        let partition =
            Partition::new(id, storage, log.clone(), config.delivery_delay, image, context);
        partition.set_min_in_sync(config.min_in_sync(topic.factor(index)));
        partition.set_moving(topic.reassignments.contains_key(&index));
        partition.set_throttled(self.throttled(topic, index, config));
        partition.set_unclean_allowed(config.unclean_leader_election_enable);
        ReplicaLocation::Here(partition)
    }

    /// Tells replication where the other nodes are, and in which epoch this one is registered.
    fn introduce_nodes(&self, image: &Image) {
        let own_epoch = image.broker(self.node.id).map_or(-1, |broker| broker.epoch);
        let listener = &self.node.config_at_start.node_listener;
        let peers =
            image.brokers().filter(|broker| broker.id != self.node.id).filter_map(|broker| {
                let named = broker.endpoints.iter().find(|endpoint| endpoint.name == *listener);
                let endpoint = named.or(broker.endpoints.first())?;
                let address = crate::node::address(endpoint);
                Some((
                    broker.id,
                    Peer {
                        address,
                        epoch: broker.epoch,
                        alive: !broker.fenced,
                        is_demoted: image.is_kept_out_of_sync(broker.id),
                    },
                ))
            });

        self.replicas.replicator.set_nodes(own_epoch, peers.collect());
    }
}

fn is_for_brokers(resource: &ConfigResource) -> bool {
    match resource {
        ConfigResource::Broker(_) | ConfigResource::ClusterDefault => true,
        ConfigResource::Topic(_) | ConfigResource::Group(_) | ConfigResource::ClientMetrics(_) => {
            false
        }
    }
}
