//! The state of the cluster as one immutable value.
//!
//! An [`Image`] never changes. [`Image::apply`] creates a new one that shares everything it did not
//! change. A reader can hold an image as long as it likes and sees a consistent state.
//!
//! Invariants:
//! - `topics` and `names` hold the same topics.
//! - The partitions of a topic are numbered from 0 without gaps. Each has at least one replica. Its
//!   ISR is a subset of the replicas, and its leader, when there is one, is alive and in the ISR.
//! - The ISR is empty only if all of its members lost their data, or the cluster was recovered.
//!   Then an eligible replica leads, or an unclean election chooses one.
//! - `version` is the log index of the last replayed entry and never decreases.

pub(crate) mod broker;
mod mirrors;
pub(crate) mod placement_control;
pub(crate) mod settings;
mod streams;
pub(crate) mod topic;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use access::Policy;
use shared_map::SharedMap;
use subjects::service::Services;
use templates::TemplateCatalog;
use uuid::Uuid;

use self::broker::{BrokerImage, Directory};
use self::settings::{ConfigResource, SharedValues};
use self::topic::TopicImage;
use crate::ids::{NodeId, TopicId};
use crate::level::Level;
use crate::mirrors::Mirror;
use crate::placement_control::{BalancerState, PlacementMode, ServiceState};
use crate::record::MetadataRecord;
use crate::safety::{ElectionState, Identity};
use crate::tiers::{self, TierGeneration};
use crate::topology::state::Topology;

/// The cluster's state; see the module documentation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Image {
    pub(crate) cluster_id: Option<Arc<str>>,
    pub(crate) identity: Option<Identity>,
    /// `None` in the metadata of the first releases.
    pub(crate) level: Option<Level>,
    /// The shared settings with which each node last started, and those that the cluster has agreed
    /// on.
    pub(crate) start_settings: Arc<BTreeMap<NodeId, SharedValues>>,
    pub(crate) agreed_settings: Arc<SharedValues>,
    /// The topics that were deleted last, the oldest first.
    pub(crate) deleted_ids: Arc<VecDeque<TopicId>>,
    /// The names of the topics that were deleted last, each once, the oldest first.
    pub(crate) deleted_names: Arc<VecDeque<Arc<str>>>,
    /// By the name of a topic that exists or is in `deleted_names`.
    pub(crate) offsets_reused_ms: SharedMap<Arc<str>, i64>,
    pub(crate) topics: SharedMap<TopicId, Arc<TopicImage>>,
    pub(crate) topic_ids: SharedMap<Arc<str>, TopicId>,
    pub(crate) brokers: Arc<BTreeMap<NodeId, BrokerImage>>,
    pub(crate) directories: Arc<BTreeMap<NodeId, Vec<Directory>>>,
    pub(crate) configs: SharedMap<ConfigResource, Arc<BTreeMap<String, String>>>,
    /// The nodes that are drained or leaving.
    pub(crate) service_states: Arc<BTreeMap<NodeId, ServiceState>>,
    /// The nodes with a log directory that is full or has failed.
    pub(crate) unwritable_directories: Arc<BTreeMap<NodeId, Vec<Uuid>>>,
    /// The damaged replicas of each node, as a sorted list of topic and partition.
    pub(crate) damaged_replicas: Arc<BTreeMap<NodeId, Vec<(TopicId, i32)>>>,
    pub(crate) demotions: Arc<BTreeMap<NodeId, crate::latencies::Symptom>>,
    /// A removed node keeps its entry, so that its id never gets an earlier epoch again.
    pub(crate) node_epochs: Arc<BTreeMap<NodeId, link::NodeEpoch>>,
    /// See [`MetadataRecord::Lease`].
    pub(crate) leases: Arc<BTreeMap<String, (u64, i64)>>,
    /// See [`MetadataRecord::StopReserved`].
    pub(crate) reserved_stops: Arc<BTreeMap<NodeId, (link::NodeEpoch, i64)>>,
    pub(crate) balancer_state: BalancerState,
    pub(crate) features: Arc<BTreeMap<String, i16>>,
    pub(crate) policy: Arc<Policy>,
    pub(crate) topology: Arc<Topology>,
    pub(crate) declared_services: Arc<Services>,
    pub(crate) streams: crate::streams::Streams,
    pub(crate) catalog: Arc<TemplateCatalog>,
    pub(crate) bucket_prefix: Option<Uuid>,
    pub(crate) backed_up_ms: Option<i64>,
    pub(crate) discarded_generations: Arc<BTreeSet<TierGeneration>>,
    pub(crate) mirrors: Arc<BTreeMap<String, Arc<Mirror>>>,
    pub(crate) next_producer_id: i64,
    pub(crate) version: u64,
    pub(crate) controller: Option<NodeId>,
}

impl Image {
    /// The cluster id; empty until the first start has written it.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        self.cluster_id.as_deref().unwrap_or_default()
    }

    /// The cluster's identity; `None` before the cluster is founded, and in metadata of the first
    /// release.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The epoch in which the cluster accepts a node's writes, or has last done so.
    #[must_use]
    pub fn node_epoch(&self, node: NodeId) -> link::NodeEpoch {
        self.node_epochs.get(&node).copied().unwrap_or_default()
    }

    /// The nodes other than `node` that have reserved a shutdown, and are not back yet.
    #[must_use]
    pub fn other_stopping_nodes(&self, node: NodeId, now_ms: i64) -> Vec<NodeId> {
        let reservations = self
            .reserved_stops
            .iter()
            .filter(|(other, (epoch, until_ms))| {
                **other != node && *epoch == self.node_epoch(**other) && now_ms < *until_ms
            });
        reservations.map(|(other, _)| *other).collect()
    }

    /// Whether an earlier topic had this name. The image knows the last
    /// [`crate::limits::DELETED_TOPICS_MAX`] names.
    #[must_use]
    pub fn had_topic(&self, name: &str) -> bool {
        self.deleted_names
            .iter()
            .any(|deleted_name| **deleted_name == *name)
    }

    /// The topics that were deleted last, up to [`crate::limits::DELETED_TOPICS_MAX`].
    pub fn deleted_topics(&self) -> impl Iterator<Item = TopicId> {
        self.deleted_ids
            .iter()
            .copied()
            .filter(|id| self.topics.get(id).is_none())
    }

    /// A topic by name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.topics.get(self.topic_ids.get(name)?)
    }

    /// A topic by id.
    #[must_use]
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topics.get(&id)
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.topic_ids
            .iter()
            .filter_map(|(_, id)| self.topics.get(id))
    }

    /// The names of all topics in their order, each with its id. Unlike [`Image::topics`], this
    /// looks no topic up.
    pub fn topic_names_and_ids(&self) -> impl Iterator<Item = (&str, TopicId)> {
        self.topic_ids.iter().map(|(name, id)| (&**name, *id))
    }

    /// All topics, sorted by id. That is the fastest order to visit them, and to replay changes.
    pub fn topics_by_id(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.topics.iter().map(|(_, topic)| topic)
    }

    /// All topic names, sorted.
    pub fn topic_names(&self) -> impl Iterator<Item = &str> {
        self.topic_ids.iter().map(|(name, _)| &**name)
    }

    /// The number of topics.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// A broker by id, fenced or not.
    #[must_use]
    pub fn broker(&self, id: NodeId) -> Option<&BrokerImage> {
        self.brokers.get(&id)
    }

    /// All registered brokers, fenced or not, sorted by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerImage> {
        self.brokers.values()
    }

    /// The log directories of a node, including missing ones that may still hold partitions. The
    /// first is the home directory, which holds every replica without a recorded directory. Empty
    /// until the node has reported its directories.
    #[must_use]
    pub fn directories(&self, node: NodeId) -> &[Directory] {
        self.directories
            .get(&node)
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    /// Whether a broker is registered and not fenced.
    #[must_use]
    pub fn is_alive(&self, id: NodeId) -> bool {
        self.broker(id).is_some_and(|broker| !broker.fenced)
    }

    /// The overrides of a resource; `None` if it has none. The image does not know defaults.
    #[must_use]
    pub fn config(&self, resource: &ConfigResource) -> Option<&Arc<BTreeMap<String, String>>> {
        self.configs.get(resource)
    }

    /// Every resource with overrides, sorted.
    pub fn configs(
        &self,
    ) -> impl Iterator<Item = (&ConfigResource, &Arc<BTreeMap<String, String>>)> {
        self.configs.iter()
    }

    /// The groups with overrides, sorted.
    pub fn configured_groups(&self) -> impl Iterator<Item = &str> {
        self.configs().filter_map(|(resource, _)| match resource {
            ConfigResource::Group(group) => Some(group.as_str()),
            _ => None,
        })
    }

    /// The users, ACLs, quotas and delegation tokens.
    #[must_use]
    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// The exchanges, queues and bindings.
    #[must_use]
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The declared services.
    #[must_use]
    pub fn services(&self) -> &Arc<Services> {
        &self.declared_services
    }

    /// The applications and templates of notices.
    #[must_use]
    pub fn catalog(&self) -> &Arc<TemplateCatalog> {
        &self.catalog
    }

    /// The id of the key prefix under which the bucket has this cluster's objects, once a node has
    /// claimed one.
    #[must_use]
    pub fn bucket_prefix(&self) -> Option<Uuid> {
        self.bucket_prefix
    }

    /// The point in time whose state the last complete backup holds.
    #[must_use]
    pub fn backed_up_ms(&self) -> Option<i64> {
        self.backed_up_ms
    }

    /// Whether a topic has `remote.storage.enable`.
    #[must_use]
    pub fn is_tiered(&self, topic: &TopicImage) -> bool {
        let overrides = self.config(&ConfigResource::Topic(topic.name.to_string()));
        overrides
            .and_then(|overrides| overrides.get(tiers::TIERING_ENABLE_KEY))
            .is_some_and(|value| value == "true")
    }

    /// The generations whose objects are still to be deleted.
    #[must_use]
    pub fn discarded_generations(&self) -> &BTreeSet<TierGeneration> {
        &self.discarded_generations
    }

    /// The lowest producer id that has not been handed out.
    #[must_use]
    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }

    /// The feature levels that were set. [`crate::Feature::level`] knows the others too.
    #[must_use]
    pub fn features(&self) -> &BTreeMap<String, i16> {
        &self.features
    }

    /// The epoch of the feature levels. As in Kafka, it is the image's version.
    #[must_use]
    pub fn feature_epoch(&self) -> i64 {
        i64::try_from(self.version).unwrap_or(i64::MAX)
    }

    /// The log index of the last replayed entry.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The quorum leader that wrote the last replayed entry.
    #[must_use]
    pub fn controller(&self) -> Option<NodeId> {
        self.controller
    }

    /// Sets the version and controller, and keeps the content.
    pub(crate) fn with_version(mut self, version: u64, controller: Option<NodeId>) -> Image {
        self.version = version;
        self.controller = controller;
        self
    }

    /// Returns records that rebuild this image from an empty one, for a snapshot. They do not
    /// contain the version and the controller.
    #[must_use]
    pub fn to_records(&self) -> Vec<MetadataRecord> {
        let mut records = Vec::with_capacity(16 + 2 * self.topics.len());
        if let Some(id) = &self.cluster_id {
            records.push(MetadataRecord::ClusterId { id: id.to_string() });
        }

        if let Some(identity) = &self.identity {
            records.push(MetadataRecord::Identity(identity.clone()));
            records.extend(
                self.deleted_ids
                    .iter()
                    .map(|id| MetadataRecord::DeletedTopic { id: *id }),
            );
            records.extend(
                self.deleted_names
                    .iter()
                    .map(|name| MetadataRecord::DeletedName(name.to_string())),
            );
        }

        for (name, &time_ms) in self.offsets_reused_ms.iter() {
            records.push(MetadataRecord::OffsetsReused {
                topic: name.to_string(),
                time_ms,
            });
        }

        records.extend(self.level.map(MetadataRecord::Level));
        for (&node, values) in self.start_settings.iter() {
            records.push(MetadataRecord::StartSettings {
                node,
                values: values.clone(),
            });
        }

        if !self.agreed_settings.is_empty() {
            records.push(MetadataRecord::AgreedSettings(
                (*self.agreed_settings).clone(),
            ));
        }

        for (name, level) in self.features.iter() {
            records.push(MetadataRecord::Feature {
                name: name.clone(),
                level: *level,
            });
        }

        for broker in self.brokers.values() {
            records.push(MetadataRecord::RegisterBroker {
                node: broker.id,
                epoch: broker.epoch,
                incarnation: broker.incarnation,
                endpoints: broker.endpoints.clone(),
                rack: broker.rack.clone(),
                fenced: broker.fenced,
            });
        }

        for (node, directories) in self.directories.iter() {
            let directories = directories.clone();
            records.push(MetadataRecord::Directories {
                node: *node,
                directories,
            });
        }

        records.extend(
            self.service_states
                .iter()
                .map(|(&node, &service)| MetadataRecord::Service { node, service }),
        );
        for (&node, directories) in self.unwritable_directories.iter() {
            records.push(MetadataRecord::Ailing {
                node,
                directories: directories.clone(),
            });
        }

        for (&node, replicas) in self.damaged_replicas.iter() {
            records.push(MetadataRecord::Damaged {
                node,
                replicas: replicas.clone(),
            });
        }

        for (&node, &symptom) in self.demotions.iter() {
            records.push(MetadataRecord::Demotion {
                node,
                symptom: Some(symptom),
            });
        }

        for (&node, &epoch) in self.node_epochs.iter() {
            records.push(MetadataRecord::NodeEpoch { node, epoch });
        }
        for (name, holder_and_end) in self.leases.iter() {
            records.push(MetadataRecord::Lease {
                name: name.clone(),
                holder_and_end: Some(*holder_and_end),
            });
        }
        for (&node, &(epoch, until_ms)) in self.reserved_stops.iter() {
            records.push(MetadataRecord::StopReserved {
                node,
                epoch,
                until_ms,
            });
        }
        if self.balancer_state != BalancerState::default() {
            records.push(MetadataRecord::Balancing(self.balancer_state));
        }
        if self.next_producer_id > 0 {
            records.push(MetadataRecord::ProducerIds {
                next: self.next_producer_id,
            });
        }

        records.extend(self.bucket_prefix.map(MetadataRecord::BucketFolder));
        records.extend(self.backed_up_ms.map(MetadataRecord::BackedUp));
        records.extend(self.discarded_generations.iter().map(|&generation| {
            MetadataRecord::Discarded {
                generation,
                has_objects: true,
            }
        }));

        for topic in self.topics() {
            records.push(MetadataRecord::Topic {
                id: topic.id,
                name: topic.name.to_string(),
                internal: topic.internal,
            });
            if topic.has_fixed_replication_factor {
                records.push(MetadataRecord::FixedFactor { topic: topic.id });
            }
            records.extend(topic.partition_increase_records());
            if topic.placement_mode != PlacementMode::Automatic {
                records.push(MetadataRecord::Placing {
                    topic: topic.id,
                    placing: topic.placement_mode,
                });
            }

            if topic.tier_generation > 0 {
                records.push(MetadataRecord::Generation(TierGeneration {
                    topic: topic.id,
                    number: topic.tier_generation,
                }));
            }

            for (partition_index, partition) in (0..).zip(&topic.partitions) {
                records.push(MetadataRecord::partition(
                    topic.id,
                    partition_index,
                    partition,
                ));
                records.extend(partition.election_state.change_records(
                    &ElectionState::default(),
                    topic.id,
                    partition_index,
                ));
                records.extend(
                    partition
                        .remote
                        .as_deref()
                        .map(|range| MetadataRecord::Remote {
                            topic: topic.id,
                            partition: partition_index,
                            remote: Box::new(range.clone()),
                        }),
                );
            }

            records.extend(topic.mirror_records());
            for (&partition, reassignment) in &topic.reassignments {
                let reassignment = Some(reassignment.clone());
                records.push(MetadataRecord::Reassignment {
                    topic: topic.id,
                    partition,
                    reassignment,
                });
            }

            for (&(partition, node), &directory) in &topic.directories {
                let topic = topic.id;
                records.push(MetadataRecord::PartitionDirectory {
                    topic,
                    partition,
                    node,
                    directory,
                });
            }
        }

        for (resource, overrides) in self.configs.iter() {
            for (key, value) in overrides.iter() {
                records.push(MetadataRecord::SetConfig {
                    resource: resource.clone(),
                    key: key.clone(),
                    value: value.clone(),
                });
            }
        }

        records.extend(self.mirrors().map(|(name, mirror)| MetadataRecord::Mirror {
            name: name.to_owned(),
            mirror: Some(Box::new(mirror.clone())),
        }));
        records.extend(
            self.policy
                .to_changes()
                .map(Box::new)
                .map(MetadataRecord::Policy),
        );
        records.extend(
            self.topology
                .to_changes()
                .map(Box::new)
                .map(MetadataRecord::Topology),
        );
        records.extend(
            self.catalog
                .to_changes()
                .map(Box::new)
                .map(MetadataRecord::Catalog),
        );
        records.extend(self.declared_services.iter().map(|(pattern, mode)| {
            MetadataRecord::Declaration {
                pattern: pattern.to_string(),
                mode: Some(mode.clone()),
            }
        }));
        let streams = self.streams.values();
        records.extend(streams.map(|stream| MetadataRecord::Stream(Box::new((**stream).clone()))));
        records
    }
}

#[cfg(test)]
mod tests;
