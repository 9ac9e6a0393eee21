//! Applies metadata changes to this node: creates and removes partitions, and updates settings.
//!
//! One task applies all changes in the order of the metadata, so they never race with each other.
//! File work runs on blocking threads. Logs are opened later, when they are needed.

mod replicas;

use std::collections::BTreeSet;
use std::sync::Arc;

use log::LogConfig;
use metadata::{Change, ConfigResource, Delta, Image, PartitionImage, TopicId, TopicImage, Watch};
use replication::{Partition, PartitionId, Peer};

use crate::broker::Broker;
use crate::config::TopicConfig;
use crate::groups::OFFSETS_TOPIC;
use crate::topic_table::{Place, Topic, TopicRef};
use crate::topics::{SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};

impl Broker {
    /// Creates every partition of which this node has a replica according to the image.
    pub(crate) fn open_all(&self, image: &Image, known_before: &Image) {
        self.remove_deleted_topics(image, known_before);
        self.introduce_nodes(image);
        for topic in image.topics() {
            self.open_topic(image, topic);
        }
        for dir in self.log_dirs.dirs() {
            let is_known = |id| self.topics.topic(TopicRef::Id(TopicId(id))).is_some();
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
        // A killed process may have left files of deleted topics.
        self.remove_deleted();
        self.applied.send_replace(image.version());
    }

    /// Deletes the files of topics that were deleted while this node was down. The metadata has to say so, or to have had
    /// the topic when this node started. An unknown topic alone is no proof.
    fn remove_deleted_topics(&self, image: &Image, known_before: &Image) {
        let gone = known_before
            .topics()
            .map(|topic| topic.id)
            .filter(|id| image.topic_by_id(*id).is_none());
        let deleted: BTreeSet<TopicId> = image.deleted_topics().chain(gone).collect();
        for dir in self.log_dirs.dirs().filter(|_| !deleted.is_empty()) {
            if let Err(error) = dir.delete_topics(|id| deleted.contains(&TopicId(id))) {
                tracing::error!(%error, "cannot delete the files of a deleted topic");
            }
        }
    }

    /// Applies metadata changes until the quorum stops.
    pub(crate) async fn follow_metadata(self: Arc<Broker>, mut changes: Watch) {
        while let Some(Change { image, delta, .. }) = changes.next().await {
            if image.version() <= *self.applied.borrow() {
                continue;
            }
            self.guard.set_policy(image.policy());
            if delta.is_empty() {
                self.applied.send_replace(image.version());
                continue;
            }
            let broker = self.clone();
            let done = tokio::task::spawn_blocking(move || {
                broker.apply(&image, &delta);
                broker.applied.send_replace(image.version());
            });
            if let Err(error) = done.await {
                tracing::error!(%error, "cannot apply a metadata change");
            }
        }
    }

    fn apply(&self, image: &Image, delta: &Delta) {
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
            self.change_partitions(&first.topic, of_topic, &mut switching);
            changed = rest;
        }
        // After the partitions: a broker that is registered again must not be served in an old epoch.
        if !delta.brokers_changed.is_empty() {
            self.introduce_nodes(image);
            self.watch_membership(image);
        }
        for changed in &delta.configs_changed {
            if let ConfigResource::Group(group) = changed {
                self.group_settings.update(&self.config(), image, group);
            }
        }
        if delta.configs_changed.iter().any(is_for_brokers) {
            self.take_over_configuration(image);
            for topic in self.topics.topics() {
                self.configure(image, &topic);
            }
        } else {
            for changed in &delta.configs_changed {
                if let ConfigResource::Topic(name) = changed
                    && let Some(topic) = self.topics.topic(TopicRef::Name(name))
                {
                    self.configure(image, &topic);
                }
            }
        }
    }

    /// Merges settings changed at run time into the current configuration.
    pub(crate) fn take_over_configuration(&self, image: &Image) {
        let of = |resource| image.config(&resource).map(|all| (**all).clone()).unwrap_or_default();
        let every_broker = of(ConfigResource::ClusterDefault);
        let this_broker = of(ConfigResource::Broker(self.node));
        match self.config_at_start.with_dynamic(&every_broker, &this_broker) {
            Ok(config) => {
                for dir in self.log_dirs.dirs() {
                    dir.set_reserve(config.log_dir_reserve_bytes);
                }
                self.config.store(Arc::new(config));
            }
            Err(errors) => {
                for error in errors {
                    tracing::error!(%error, "cannot use the settings changed at run time");
                }
            }
        }
        self.group_settings.update_all(&self.config(), image);
    }

    fn open_topic(&self, image: &Image, topic: &TopicImage) {
        let config = self.topic_config(image, &topic.name);
        let partitions = self.open_partitions(topic, &config, 0);
        let opened =
            Arc::new(Topic::new(topic.id, topic.name.clone(), topic.internal, config, partitions));
        self.topics.insert(opened.clone());
        if crate::flush::interval(&opened.config()).is_some() {
            self.flush_changed.notify_one();
        }
        self.lead_coordinators(&opened);
    }

    fn grow_topic(&self, image: &TopicImage) {
        let Some(topic) = self.topics.topic(TopicRef::Id(image.id)) else { return };
        let mut partitions = topic.places();
        let added = self.open_partitions(image, &topic.config(), partitions.len());
        partitions.extend(added);
        topic.set_partitions(partitions);
        self.lead_coordinators(&topic);
    }

    fn remove_topic(&self, image: &TopicImage) {
        let Some(topic) = self.topics.remove(image.id) else { return };
        match &*topic.name {
            OFFSETS_TOPIC => self.groups.resign(),
            TRANSACTION_STATE_TOPIC => self.transactions.resign(),
            SHARE_STATE_TOPIC => self.queues.coordinator.resign(),
            name => self.groups.forget_topic(name, topic.id.0.into_bytes()),
        }
        let partitions = topic.partitions();
        partitions.iter().for_each(|partition| partition.retire());
        self.delays.drop_resigned();
        for storage in self.log_dirs.online() {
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
        self.cleaners.forget(&topic.name);
        // From here on, only readers still hold the partitions. They can finish reading.
        drop((partitions, topic));
        self.remove_deleted();
    }

    /// Removes the files of deleted topics in the background. Large files take a while, and neither
    /// the next metadata change nor the start should wait for them.
    pub(crate) fn remove_deleted(&self) {
        for dir in self.log_dirs.dirs() {
            let dir = dir.clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = dir.remove_deleted() {
                    tracing::warn!(
                        %error,
                        "cannot remove the files of a deleted topic; the next start tries again"
                    );
                }
            });
        }
    }

    fn configure(&self, image: &Image, topic: &Topic) {
        let Some(known) = image.topic_by_id(topic.id) else { return };
        topic.set_config(self.topic_config(image, &topic.name), |index| known.factor(index));
        self.delays.follow_leadership(topic);
        self.flush_changed.notify_one();
        if topic.is_due() {
            self.upkeep.ask_for_topics();
        }
    }

    fn topic_config(&self, image: &Image, name: &str) -> TopicConfig {
        let config = self.config.load();
        let overrides = image.config(&ConfigResource::Topic(name.to_owned()));
        let Some(overrides) = overrides else { return config.topic_defaults.clone() };
        TopicConfig::resolve(&config, overrides).unwrap_or_else(|error| {
            tracing::error!(
                topic = name, %error, "cannot use the settings of this topic; it runs with defaults"
            );
            config.topic_defaults.clone()
        })
    }

    fn open_partitions(&self, topic: &TopicImage, config: &TopicConfig, from: usize) -> Vec<Place> {
        let log = Arc::new(config.log.clone());
        let numbered = (0..).zip(&topic.partitions).skip(from);
        numbered.map(|partition| self.open_partition(topic, config, &log, partition)).collect()
    }

    fn open_partition(
        &self,
        topic: &TopicImage,
        config: &TopicConfig,
        log: &Arc<LogConfig>,
        (index, image): (i32, &PartitionImage),
    ) -> Place {
        if !image.replicas.contains(&self.node) {
            return Place::Elsewhere;
        }
        let id = PartitionId { topic_id: topic.id, topic: topic.name.clone(), index };
        let Some(storage) = self.log_dirs.of(topic, index).cloned() else { return Place::Offline };
        let partition = Partition::new(id, storage, log.clone(), image, &self.replicator);
        partition.set_min_in_sync(config.min_in_sync(topic.factor(index)));
        partition.set_moving(topic.reassignments.contains_key(&index));
        partition.set_unclean_allowed(config.unclean_leader_election_enable);
        partition.set_delays_delivery(config.delivery_delay);
        Place::Here(partition)
    }

    /// Tells replication where the other nodes are, and in which epoch this one is registered.
    fn introduce_nodes(&self, image: &Image) {
        let own_epoch = image.broker(self.node).map_or(-1, |broker| broker.epoch);
        let listener = &self.config_at_start.node_listener;
        let peers = image.brokers().filter(|broker| broker.id != self.node).filter_map(|broker| {
            let named = broker.endpoints.iter().find(|endpoint| endpoint.name == *listener);
            let endpoint = named.or(broker.endpoints.first())?;
            let address = crate::starting::address(endpoint);
            Some((broker.id, Peer { address, epoch: broker.epoch, alive: !broker.fenced }))
        });
        self.replicator.set_nodes(own_epoch, peers.collect());
    }

    /// Opens the logs that were in use when the last process died. So no request has to wait for
    /// their recovery later, and damage is reported now.
    pub(crate) fn recover(&self) {
        for topic in self.topics.topics() {
            for partition in topic.partitions() {
                if partition.storage().dir.is_unrecovered(topic.id.0, partition.id().index) {
                    // The partition has already logged a failure.
                    let _ = partition.log();
                }
            }
        }
    }

    /// Coordinates what the partitions of an internal topic hold, or delivers delayed records.
    pub(crate) fn lead_coordinators(&self, topic: &Topic) {
        let count = u32::try_from(topic.partition_count()).unwrap_or(u32::MAX);
        match &*topic.name {
            OFFSETS_TOPIC => self.groups.follow_leadership(&topic.partitions(), count),
            SHARE_STATE_TOPIC => {
                self.queues.coordinator.follow_leadership(&topic.partitions(), count);
            }
            TRANSACTION_STATE_TOPIC => {
                self.transactions.follow_leadership(&topic.partitions(), count);
            }
            _ => self.delays.follow_leadership(topic),
        }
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
