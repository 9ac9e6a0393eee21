//! Applies metadata changes to this node: creates and removes partitions, and updates settings.
//!
//! One task applies all changes in the order of the metadata, so they never race with each other.
//! File work runs on blocking threads. Logs are opened later, when they are needed.

mod partitions;

use std::collections::BTreeSet;
use std::sync::Arc;

use log::LogConfig;
use metadata::{ConfigResource, Delta, Image, PartitionImage, TopicId, TopicImage};
use names::TopicSyntax;
use replication::{Partition, PartitionId, Peer};

use crate::key_filters::KeySyntax;
use crate::moves::LogDirMoves;
use crate::node::Node;
use crate::observer::Observer;
use crate::replicas::Replicas;
use crate::topic_table::{ReplicaLocation, Topic, TopicRef};
use crate::upkeep::MaintenanceRequests;
use config::TopicConfig;
use tokio::sync::Notify;

/// Makes the partitions of this node match the metadata.
#[derive(Debug)]
pub struct MetadataApplier {
    /// The node.
    pub node: Arc<Node>,
    /// Its partitions.
    pub replicas: Arc<Replicas>,
    /// What runs on top of them.
    pub observer: Arc<dyn Observer>,
    /// Their moves between directories.
    pub moves: Arc<LogDirMoves>,
    /// Requests a retention check before its interval has passed.
    pub maintenance: Arc<MaintenanceRequests>,
    /// Notified when the `flush.ms` of a topic may have changed.
    pub flush_interval_changed: Arc<Notify>,
}

impl MetadataApplier {
    /// Applies the whole metadata at startup: creates every partition of which this node has a
    /// replica according to `image`, and deletes leftover files. `stored_image` is the metadata
    /// that the node had on disk when it started.
    pub fn apply_initial_image(&self, image: &Image, stored_image: &Image) {
        self.remove_deleted_topics(image, stored_image);
        self.update_replication_peers(image);
        for topic in image.topics() {
            self.open_topic(image, topic);
        }

        for dir in self.replicas.log_dirs.dirs() {
            let topic_exists = |id| {
                self.replicas
                    .topics
                    .topic(TopicRef::Id(TopicId(id)))
                    .is_some()
            };
            let orphan_dirs = dir.find_orphaned_dirs(topic_exists);
            if let Some(first) = orphan_dirs.first() {
                tracing::warn!(
                    directories = orphan_dirs.len(), first = %first.display(),
                    "partition directories belong to no topic; check that you do not need them, \
                     and delete them"
                );
            }
        }

        self.delete_misplaced_replicas(image);
        self.delete_replaced_files(image);
        // A killed process may have left files of deleted topics.
        self.replicas.purge_deleted_files();
        self.node.applied_version.send_replace(image.version());
    }

    /// Deletes the files of topics that were deleted while this node was down. Either the current
    /// metadata `image` lists the topic as deleted, or `stored_image`, from before the restart, had
    /// it and `image` does not. That a topic is merely unknown proves nothing.
    fn remove_deleted_topics(&self, image: &Image, stored_image: &Image) {
        let vanished_ids = stored_image
            .topics()
            .map(|topic| topic.id)
            .filter(|id| image.topic_by_id(*id).is_none());
        let deleted_ids: BTreeSet<TopicId> = image.deleted_topics().chain(vanished_ids).collect();
        if deleted_ids.is_empty() {
            return;
        }

        for dir in self.replicas.log_dirs.dirs() {
            if let Err(error) = dir.delete_topics(|id| deleted_ids.contains(&TopicId(id))) {
                tracing::error!(%error, "cannot delete the files of a deleted topic");
            }
        }
    }

    /// Applies one metadata change to this node's topics, partitions and settings. `image` is the
    /// metadata after `delta`. It blocks, and changes must come in order.
    pub fn apply_delta(&self, image: &Image, delta: &Delta) {
        let mut pending_switch = self.moves.pending_switch.lock();
        for topic in &delta.topics_removed {
            // A replica that was moving between log directories has a second copy, which has to go
            // too.
            if let Some((replica, target_dir)) =
                pending_switch.take_if(|(replica, _)| replica.id().topic_id == topic.id)
            {
                self.delete_replica_files(&target_dir, topic, replica.id().index);
            }
            self.remove_topic(topic);
        }

        for topic in &delta.topics_created {
            self.open_topic(image, topic);
        }

        let mut grown_topics: Vec<&Arc<TopicImage>> = delta
            .partitions_added
            .iter()
            .map(|added| &added.topic)
            .collect();
        grown_topics.dedup_by_key(|topic| topic.id);
        for topic in grown_topics {
            self.add_new_partitions(topic);
        }

        // The changes of one topic are adjacent, and are applied together.
        let mut changed = delta.partitions_changed.as_slice();
        while let Some(first) = changed.first() {
            let len = changed.partition_point(|other| other.topic.id == first.topic.id);
            let (changes_of_topic, rest) = changed.split_at(len.max(1));
            self.configure_if_offsets_are_reused(image, &first.topic);
            self.apply_partition_changes(&first.topic, changes_of_topic, &mut pending_switch);
            changed = rest;
        }
        self.delete_replaced_files(image);

        // After the partitions: a broker that is registered again must not be served in an old
        // epoch.
        if !delta.brokers_changed.is_empty() {
            self.update_replication_peers(image);
        }

        for changed in &delta.configs_changed {
            if let ConfigResource::Group(group) = changed {
                self.node
                    .group_settings
                    .update(&self.node.config(), image, group);
            }
        }

        // Topics inherit their defaults from the broker's settings, so all of them may be affected.
        if delta.configs_changed.iter().any(is_broker_config) {
            self.apply_broker_config(image);
            for topic in self.replicas.topics.topics() {
                self.apply_topic_config(image, &topic);
            }
        } else {
            for changed in &delta.configs_changed {
                if let ConfigResource::Topic(name) = changed
                    && let Some(topic) = self.replicas.topics.topic(TopicRef::Name(name))
                {
                    self.apply_topic_config(image, &topic);
                }
            }
        }
    }

    /// Merges the dynamic broker settings in the metadata into this node's configuration, and
    /// passes the result to the parts that cache settings.
    pub fn apply_broker_config(&self, image: &Image) {
        let (config, errors) = self.node.config_at_start.with_cluster_configs(image);
        for log_dir in self.replicas.log_dirs.dirs() {
            log_dir.set_reserve(config.log_dir_reserve_bytes);
            log_dir
                .disk_budget()
                .set_min_time_percent(config.log_background_percent_min);
        }

        self.replicas
            .replicator
            .set_throttle_rates(config.balance.send_rate, config.balance.receive_rate);
        self.node
            .quorum
            .set_latency_limits(config.slow_nodes.limits);
        self.replicas.topics.enable_schema_check_for_broker(&config);
        self.node.config.store(Arc::new(config));
        for error in errors {
            tracing::error!(%error, "a setting of the cluster contradicts this node's start settings, and is left out");
        }
        self.node
            .group_settings
            .update_all(&self.node.config(), image);
    }

    /// Creates this node's partitions of a topic and adds the topic to the topic table. Then
    /// notifies the observer, which runs the coordinators on top of the partitions.
    fn open_topic(&self, image: &Image, topic: &TopicImage) {
        let config = self.topic_config(image, &topic.name);
        let partitions = self.open_partitions(topic, &config, 0);
        let local_topic = Arc::new(Topic::new(
            topic.id,
            topic.name.clone(),
            topic.internal,
            config,
            partitions,
        ));
        self.replicas.topics.insert(local_topic.clone());
        if crate::flush::flush_interval(&local_topic.config()).is_some() {
            self.flush_interval_changed.notify_one();
        }
        self.observer.on_topic_changed(&local_topic);
    }

    /// Creates this node's replicas of the partitions that were added to a topic.
    fn add_new_partitions(&self, topic_image: &TopicImage) {
        let Some(topic) = self.replicas.topics.topic(TopicRef::Id(topic_image.id)) else {
            return;
        };
        let mut partitions = topic.locations();
        let added = self.open_partitions(topic_image, &topic.config(), partitions.len());
        partitions.extend(added);
        topic.set_locations(partitions);
        self.observer.on_topic_changed(&topic);
    }

    /// Removes a deleted topic from the topic table, takes its partitions out of service, and
    /// deletes their files.
    fn remove_topic(&self, topic_image: &TopicImage) {
        let Some(topic) = self.replicas.topics.remove(topic_image.id) else {
            return;
        };
        self.observer.before_topic_deleted(&topic);
        let partitions = topic.local_partitions();
        for partition in &partitions {
            partition.stop_replica();
        }
        self.observer.on_topic_deleted(&topic);

        for storage in self.replicas.log_dirs.online() {
            let partitions_in_dir = partitions
                .iter()
                .filter(|partition| Arc::ptr_eq(partition.storage(), storage));
            let partition_indexes: Vec<i32> = partitions_in_dir
                .map(|partition| partition.id().index)
                .collect();
            if partition_indexes.is_empty() {
                continue;
            }
            if let Err(error) =
                storage
                    .dir
                    .delete_partitions(&topic.name, topic.id.0, &partition_indexes)
            {
                tracing::error!(
                    topic = %topic.name, %error, "cannot delete the files of a deleted topic"
                );
            }
        }

        self.replicas.cleaners.forget_topic(&topic.name);
        // From here on, only readers still hold the partitions. They can finish reading.
        drop((partitions, topic));
        self.replicas.purge_deleted_files();
    }

    /// Applies the current settings to a topic and its partitions, and wakes the background work
    /// that depends on them.
    fn apply_topic_config(&self, image: &Image, topic: &Topic) {
        let Some(topic_image) = image.topic_by_id(topic.id) else {
            return;
        };
        let config = self.topic_config(image, &topic.name);
        self.replicas.topics.enable_schema_check_for_topic(&config);
        topic.set_config(config, |index| topic_image.replication_factor(index));

        let config = topic.config();
        for replica in topic.local_partitions() {
            replica.set_throttled(self.replication_throttle(
                topic_image,
                replica.id().index,
                &config,
            ));
        }

        self.observer.on_topic_changed(topic);
        self.flush_interval_changed.notify_one();
        if topic.needs_maintenance() {
            self.maintenance.request_for_changed_topics();
        }
    }

    /// The effective settings of the topic `name`: the broker's defaults with the topic's overrides
    /// from the metadata.
    fn topic_config(&self, image: &Image, name: &str) -> TopicConfig {
        let config = self.node.config();
        let overrides = image.config(&ConfigResource::Topic(name.to_owned()));
        let mut effective = match overrides {
            Some(overrides) => TopicConfig::effective(&config, overrides),
            None => config.topic_defaults.clone(),
        };
        effective.log.offsets_reused_at = image.offsets_reused_ms(name).map(records::Timestamp);
        // Sessions that return find their messages through the index.
        if config.mqtt.mapping_rules().any(|rule| *rule.topic == *name) {
            effective.index_key_levels(KeySyntax::SEPARATOR);
        }
        effective
    }

    /// Reapplies a topic's settings if the metadata says that its offsets will be assigned a second
    /// time, as in a recreated topic. The logs have to know that before a new leader takes its
    /// first record.
    fn configure_if_offsets_are_reused(&self, image: &Image, topic_image: &TopicImage) {
        let reused_at = image
            .offsets_reused_ms(&topic_image.name)
            .map(records::Timestamp);
        if let Some(topic) = self.replicas.topics.topic(TopicRef::Id(topic_image.id))
            && topic.config().log.offsets_reused_at != reused_at
        {
            self.apply_topic_config(image, &topic);
        }
    }

    /// Creates this node's replicas of a topic's partitions from `first_index` on. Returns for each
    /// partition whether it is here, offline or on other nodes.
    fn open_partitions(
        &self,
        topic: &TopicImage,
        config: &TopicConfig,
        first_index: usize,
    ) -> Vec<ReplicaLocation> {
        let log_config = Arc::new(config.log.clone());
        let indexed_partitions = (0..).zip(&topic.partitions).skip(first_index);
        indexed_partitions
            .map(|(index, partition_image)| {
                self.open_partition(topic, config, &log_config, index, partition_image)
            })
            .collect()
    }

    /// Creates this node's replica of one partition, if it has one and its log directory is online.
    /// Does not open the log.
    fn open_partition(
        &self,
        topic: &TopicImage,
        config: &TopicConfig,
        log_config: &Arc<LogConfig>,
        index: i32,
        partition_image: &PartitionImage,
    ) -> ReplicaLocation {
        if !partition_image.replicas.contains(&self.node.id) {
            return ReplicaLocation::Elsewhere;
        }

        let id = PartitionId {
            topic_id: topic.id,
            topic: topic.name.clone(),
            index,
        };
        let Some(storage) = self.replicas.log_dirs.dir_of_replica(topic, index).cloned() else {
            return ReplicaLocation::Offline;
        };

        let context = &self.replicas.replicator.context;
        let partition = Partition::new(
            id,
            storage,
            log_config.clone(),
            config.delivery_delay,
            partition_image,
            context,
        );
        let image = self.node.image();
        if image
            .streams()
            .get(&topic.name)
            .is_some_and(|stream| stream.topic == topic.id)
        {
            partition.mark_as_stream();
        }
        partition.set_min_in_sync(config.min_in_sync(topic.replication_factor(index)));
        partition.set_reassigning(topic.reassignments.contains_key(&index));
        partition.set_sync_replicas(config.sync_replicas);
        partition.set_throttled(self.replication_throttle(topic, index, config));
        partition.set_unclean_election_allowed(config.unclean_leader_election_enable);
        ReplicaLocation::Local(partition)
    }

    /// Gives the replicator this node's broker epoch, and the address, epoch and state of every
    /// other broker.
    fn update_replication_peers(&self, image: &Image) {
        let local_broker_epoch = image.broker(self.node.id).map_or(-1, |broker| broker.epoch);
        let inter_broker_listener = &self.node.config_at_start.node_listener;
        let peers = image
            .brokers()
            .filter(|broker| broker.id != self.node.id)
            .filter_map(|broker| {
                let inter_broker_endpoint = broker
                    .endpoints
                    .iter()
                    .find(|endpoint| endpoint.name == *inter_broker_listener);
                let endpoint = inter_broker_endpoint.or(broker.endpoints.first())?;
                let address = crate::node::endpoint_address(endpoint);
                Some((
                    broker.id,
                    Peer {
                        address,
                        epoch: broker.epoch,
                        alive: !broker.fenced,
                        is_demoted: image.is_excluded_from_isr(broker.id),
                    },
                ))
            });

        self.replicas
            .replicator
            .set_nodes(local_broker_epoch, peers.collect());
    }
}

fn is_broker_config(resource: &ConfigResource) -> bool {
    match resource {
        ConfigResource::Broker(_) | ConfigResource::ClusterDefault => true,
        ConfigResource::Topic(_) | ConfigResource::Group(_) | ConfigResource::ClientMetrics(_) => {
            false
        }
    }
}
