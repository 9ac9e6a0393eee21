//! Replay of metadata records, the only way to get from one image to the next.
//!
//! A record that does not fit the image means that the log belongs to another image or that a
//! decision was wrong. Replay does not guess: it stops, and the node stops with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::delta::{Delta, TouchedItems};
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::broker::BrokerImage;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::level::Level;
use crate::limits::DELETED_TOPICS_MAX;
use crate::placement_control::{PlacementMode, ServiceState};
use crate::record::MetadataRecord;
use crate::safety::ElectionState;
use crate::shared_list::SharedList;
use crate::tiers::TierGeneration;

/// A record that does not fit the image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("metadata record does not fit the image at version {version}: {reason}")]
pub struct ReplayError {
    /// The image's version.
    pub version: u64,
    /// What does not fit.
    pub reason: String,
}

impl Image {
    /// Applies the records of one log entry. Returns the new image and what changed.
    ///
    /// # Panics
    /// If a record does not fit the image. Use [`Image::try_apply`] for records that may not.
    #[must_use]
    pub fn apply(&self, records: &[MetadataRecord]) -> (Image, Delta) {
        match self.try_apply(records) {
            Ok(next) => next,
            Err(error) => panic!("{error}"),
        }
    }

    /// A copy of this image in which a node counts as down. Its partitions have no new leaders.
    #[must_use]
    pub fn with_fenced(&self, node: NodeId) -> Image {
        let mut image = self.clone();
        Arc::make_mut(&mut image.brokers)
            .entry(node)
            .and_modify(|broker| broker.fenced = true);
        image
    }

    /// Applies the records of one log entry. Returns the new image and what changed.
    pub fn try_apply(&self, records: &[MetadataRecord]) -> Result<(Image, Delta), ReplayError> {
        let mut next = self.clone();
        let mut touched = TouchedItems::default();
        for record in records {
            next.replay(record, &mut touched)
                .map_err(|reason| ReplayError {
                    version: self.version,
                    reason,
                })?;
        }
        next.version += 1;
        let delta = Delta::between_touched(self, &next, &touched);
        Ok((next, delta))
    }

    /// Applies records of a decision that is not complete. They end up in one log entry, so the
    /// version stays the same.
    ///
    /// # Panics
    /// If a record does not fit the image.
    pub(crate) fn apply_in_place(&mut self, records: &[MetadataRecord]) {
        let mut touched = TouchedItems::default();
        for record in records {
            if let Err(reason) = self.replay(record, &mut touched) {
                panic!(
                    "{}",
                    ReplayError {
                        version: self.version,
                        reason
                    }
                );
            }
        }
    }

    /// Applies one record in place, and notes what it changes in `touched`. The error says why the
    /// record does not fit.
    fn replay(
        &mut self,
        record: &MetadataRecord,
        touched: &mut TouchedItems,
    ) -> Result<(), String> {
        match record {
            MetadataRecord::ClusterId { id } => {
                if self.cluster_id.is_some() {
                    return Err(format!(
                        "cannot set cluster id {id}: the cluster already has an id"
                    ));
                }
                self.cluster_id = Some(id.as_str().into());
            }
            MetadataRecord::Topic { id, name, internal } => {
                touched.topics.insert(*id);
                self.add_topic(*id, name, *internal)?;
            }
            MetadataRecord::Partition {
                topic,
                partition,
                leader,
                leader_epoch,
                partition_epoch,
                replicas,
                isr,
            } => {
                touched.topics.insert(*topic);
                let partitions = &mut self.topic_mut(*topic)?.partitions;
                if usize::try_from(*partition) != Ok(partitions.len()) {
                    return Err(format!(
                        "cannot add partition {partition} to topic {topic}, which has {} partitions",
                        partitions.len()
                    ));
                }

                partitions.push(PartitionImage {
                    leader: *leader,
                    leader_epoch: *leader_epoch,
                    partition_epoch: *partition_epoch,
                    replicas: replicas.clone(),
                    isr: isr.clone(),
                    election_state: ElectionState::default(),
                    remote: None,
                    mirror: None,
                });
            }
            MetadataRecord::PartitionChange {
                topic,
                partition,
                leader,
                leader_epoch,
                partition_epoch,
                replicas,
                isr,
            } => {
                touched.topics.insert(*topic);
                let unknown = || format!("change of unknown partition {topic}-{partition}");
                let image = self.topic_mut(*topic).map_err(|_| unknown())?;
                if !image.directories.is_empty() {
                    // A node that has no replica any more has no directory for it either.
                    image
                        .directories
                        .retain(|(other, node), _| other != partition || replicas.contains(node));
                }

                let index = usize::try_from(*partition).map_err(|_| unknown())?;
                let image = image.partitions.get_mut(index).ok_or_else(unknown)?;
                *image = PartitionImage {
                    leader: *leader,
                    leader_epoch: *leader_epoch,
                    partition_epoch: *partition_epoch,
                    replicas: replicas.clone(),
                    isr: isr.clone(),
                    election_state: std::mem::take(&mut image.election_state),
                    remote: image.remote.take(),
                    mirror: image.mirror.take(),
                };
            }
            MetadataRecord::Safety {
                topic,
                partition,
                safety,
            } => {
                touched.topics.insert(*topic);
                let current = &mut self.partition_mut(*topic, *partition)?.election_state;
                *current = ElectionState {
                    losses: current.losses,
                    ..safety.clone()
                };
            }
            MetadataRecord::Losses {
                topic,
                partition,
                losses,
            } => {
                touched.topics.insert(*topic);
                self.partition_mut(*topic, *partition)?
                    .election_state
                    .losses = *losses;
            }
            MetadataRecord::BackedUp(time_ms) => self.backed_up_ms = Some(*time_ms),
            MetadataRecord::BucketFolder(id) => self.bucket_prefix = Some(*id),
            MetadataRecord::Remote {
                topic,
                partition,
                remote,
            } => {
                touched.topics.insert(*topic);
                self.partition_mut(*topic, *partition)?.remote = Some(Arc::new((**remote).clone()));
            }
            MetadataRecord::Generation(TierGeneration { topic, number }) => {
                touched.topics.insert(*topic);
                let image = self.topic_mut(*topic)?;
                image.tier_generation = *number;
                for index in 0..image.partitions.len() {
                    if let Some(partition) = image.partitions.get_mut(index) {
                        partition.remote = None;
                    }
                }
            }
            MetadataRecord::Discarded {
                generation,
                has_objects,
            } => {
                let entries = Arc::make_mut(&mut self.discarded_generations);
                if *has_objects {
                    entries.insert(*generation)
                } else {
                    entries.remove(generation)
                };
            }
            MetadataRecord::Mirror { name, mirror } => {
                let entries = Arc::make_mut(&mut self.mirrors);
                match mirror {
                    Some(mirror) => entries.insert(name.clone(), mirror.clone().into()),
                    None => entries.remove(name),
                };
            }
            MetadataRecord::MirroredTopic { topic, mirror } => {
                touched.topics.insert(*topic);
                self.topic_mut(*topic)?.mirror = mirror.clone().map(Arc::from);
            }
            MetadataRecord::MirroredPartition {
                topic,
                partition,
                mirror,
            } => {
                touched.topics.insert(*topic);
                self.partition_mut(*topic, *partition)?.mirror = mirror.clone().map(Arc::from);
            }
            MetadataRecord::Identity(identity) => self.identity = Some(identity.clone()),
            MetadataRecord::Level(level) if *level > Level::NEWEST => {
                return Err(format!(
                    "the cluster has version {level}, and this release knows up to {}; start a newer one",
                    Level::NEWEST
                ));
            }
            MetadataRecord::Level(level) => self.level = Some(*level),
            MetadataRecord::StartSettings { node, values } => {
                Arc::make_mut(&mut self.start_settings).insert(*node, values.clone());
            }
            MetadataRecord::AgreedSettings(values) => {
                self.agreed_settings = Arc::new(values.clone());
            }
            MetadataRecord::DeletedName(name) => {
                Arc::make_mut(&mut self.deleted_names).push_back(name.as_str().into());
            }
            MetadataRecord::OffsetsReused { topic, time_ms } => {
                let newest_ms = self
                    .offsets_reused_ms(topic)
                    .unwrap_or(*time_ms)
                    .max(*time_ms);
                self.offsets_reused_ms
                    .insert(topic.as_str().into(), newest_ms);
            }
            MetadataRecord::DeletedTopic { id } => self.remember_deleted_id(*id),
            MetadataRecord::Service { node, service } => self.set_service_state(*node, *service),
            MetadataRecord::Ailing { node, directories } => {
                self.set_unwritable_directories(*node, directories);
            }
            MetadataRecord::Damaged { node, replicas } => {
                self.set_damaged_replicas(*node, replicas.clone());
            }
            MetadataRecord::Balancing(balancing) => self.balancer_state = *balancing,
            MetadataRecord::Placing { topic, placing } => {
                touched.topics.insert(*topic);
                self.topic_mut(*topic)?.placement_mode = *placing;
            }
            MetadataRecord::Reassignment {
                topic,
                partition,
                reassignment,
            } => {
                touched.topics.insert(*topic);
                let entries = &mut self.topic_mut(*topic)?.reassignments;
                match reassignment {
                    Some(reassignment) => entries.insert(*partition, reassignment.clone()),
                    None => entries.remove(partition),
                };
            }
            MetadataRecord::Policy(change) => Arc::make_mut(&mut self.policy).apply(change),
            MetadataRecord::Topology(change) => Arc::make_mut(&mut self.topology).apply(change),
            MetadataRecord::Catalog(change) => Arc::make_mut(&mut self.catalog).apply(change),
            MetadataRecord::Declaration { pattern, mode } => {
                Arc::make_mut(&mut self.declared_services).set(pattern, mode.clone());
            }
            MetadataRecord::Stream(stream) => {
                let name = self.topic_mut(stream.topic)?.name.clone();
                self.streams.insert(name, Arc::new((**stream).clone()));
            }
            MetadataRecord::Growth(topic, growth) => {
                touched.topics.insert(*topic);
                self.topic_mut(*topic)?.partition_increases.push(*growth);
            }
            MetadataRecord::FixedFactor { topic } => {
                touched.topics.insert(*topic);
                self.topic_mut(*topic)?.has_fixed_replication_factor = true;
            }
            MetadataRecord::PartitionDirectory {
                topic,
                partition,
                node,
                directory,
            } => {
                touched.topics.insert(*topic);
                let image = self.topic_mut(*topic)?;
                if image.partition(*partition).is_none() {
                    return Err(format!(
                        "directory of unknown partition {topic}-{partition}"
                    ));
                }
                image.directories.insert((*partition, *node), *directory);
            }
            MetadataRecord::Directories { node, directories } => {
                Arc::make_mut(&mut self.directories).insert(*node, directories.clone());
            }
            MetadataRecord::RemoveTopic { id } => {
                touched.topics.insert(*id);
                let topic = self
                    .topics
                    .remove(id)
                    .ok_or_else(|| format!("removal of unknown {id}"))?;
                self.topic_ids.remove(&*topic.name);
                self.streams.remove(&*topic.name);
                self.offsets_reused_ms.remove(&*topic.name);
                self.remember_deleted_name(&topic);
                if self.policy.acls().copy_sources().has_target(&topic.name) {
                    Arc::make_mut(&mut self.policy).remove_copy_sources(&topic.name);
                }
                if self.bucket_prefix.is_some() && self.is_tiered(&topic) {
                    Arc::make_mut(&mut self.discarded_generations).insert(TierGeneration {
                        topic: *id,
                        number: topic.tier_generation,
                    });
                }
                if self.topology.queue_of(*id).is_some()
                    || self.topology.queue_starts(*id).is_some()
                {
                    Arc::make_mut(&mut self.topology)
                        .apply(&crate::topology::state::Change::RemoveQueue(*id));
                }

                self.configs
                    .remove(&crate::image::settings::ConfigResource::Topic(
                        topic.name.to_string(),
                    ));
                if crate::legacy::remembers_deleted_ids(self) {
                    self.remember_deleted_id(*id);
                }
            }
            MetadataRecord::SetConfig {
                resource,
                key,
                value,
            } => {
                touched.configs.insert(resource.clone());
                match self.configs.get_mut(resource) {
                    Some(overrides) => {
                        Arc::make_mut(overrides).insert(key.clone(), value.clone());
                    }
                    None => {
                        let overrides = BTreeMap::from([(key.clone(), value.clone())]);
                        self.configs.insert(resource.clone(), Arc::new(overrides));
                    }
                }
            }
            MetadataRecord::RemoveConfig { resource, key } => {
                touched.configs.insert(resource.clone());
                if let Some(overrides) = self.configs.get_mut(resource) {
                    let overrides = Arc::make_mut(overrides);
                    overrides.remove(key);
                    if overrides.is_empty() {
                        self.configs.remove(resource);
                    }
                }
            }
            MetadataRecord::RegisterBroker {
                node,
                epoch,
                incarnation,
                endpoints,
                rack,
                fenced,
            } => {
                touched.brokers.insert(*node);
                let broker = BrokerImage {
                    id: *node,
                    epoch: *epoch,
                    incarnation: *incarnation,
                    endpoints: endpoints.clone(),
                    rack: rack.clone(),
                    fenced: *fenced,
                };
                Arc::make_mut(&mut self.brokers).insert(*node, broker);
            }
            MetadataRecord::UnregisterBroker { node } => {
                touched.brokers.insert(*node);
                Arc::make_mut(&mut self.brokers)
                    .remove(node)
                    .ok_or_else(|| format!("removal of unknown broker {node}"))?;
                Arc::make_mut(&mut self.start_settings).remove(node);
                self.set_service_state(*node, ServiceState::Serving);
                self.set_unwritable_directories(*node, &[]);
                self.set_damaged_replicas(*node, Vec::new());
                Arc::make_mut(&mut self.demotions).remove(node);
            }
            MetadataRecord::NodeEpoch { node, epoch } => {
                Arc::make_mut(&mut self.node_epochs).insert(*node, *epoch);
            }
            MetadataRecord::Lease {
                name,
                holder_and_end,
            } => {
                let leases = Arc::make_mut(&mut self.leases);
                match holder_and_end {
                    Some(holder_and_end) => leases.insert(name.clone(), *holder_and_end),
                    None => leases.remove(name),
                };
            }
            MetadataRecord::StopReserved {
                node,
                epoch,
                until_ms,
            } => {
                Arc::make_mut(&mut self.reserved_stops).insert(*node, (*epoch, *until_ms));
            }
            MetadataRecord::Demotion { node, symptom } => {
                touched.brokers.insert(*node);
                let demotions = Arc::make_mut(&mut self.demotions);
                demotions.remove(node);
                demotions.extend(symptom.map(|symptom| (*node, symptom)));
            }
            MetadataRecord::FenceBroker { node } | MetadataRecord::UnfenceBroker { node } => {
                let is_fenced = matches!(record, MetadataRecord::FenceBroker { .. });
                self.set_fenced(*node, is_fenced, touched)?;
            }
            MetadataRecord::ProducerIds { next } => {
                if *next < self.next_producer_id {
                    return Err(format!("the next producer id would go back to {next}"));
                }
                self.next_producer_id = *next;
            }
            MetadataRecord::Feature { name, level } => {
                Arc::make_mut(&mut self.features).insert(name.clone(), *level);
            }
        }
        Ok(())
    }

    /// Adds a topic without partitions. Fails if its name or its id is taken.
    fn add_topic(&mut self, id: TopicId, name: &str, internal: bool) -> Result<(), String> {
        let name: Arc<str> = name.into();
        let topic = TopicImage {
            id,
            name: name.clone(),
            internal,
            partitions: SharedList::default(),
            has_fixed_replication_factor: false,
            partition_increases: Vec::new(),
            placement_mode: PlacementMode::Automatic,
            directories: BTreeMap::new(),
            reassignments: BTreeMap::new(),
            tier_generation: 0,
            mirror: None,
        };
        if self.topic_ids.insert(name.clone(), id).is_some() {
            return Err(format!("topic {name} already exists"));
        }
        if self.topics.insert(id, Arc::new(topic)).is_some() {
            return Err(format!("topic id {id} already exists"));
        }
        Ok(())
    }

    /// Stores whether a node is drained or leaving. Serving is the default, and has no entry.
    fn set_service_state(&mut self, node: NodeId, service: ServiceState) {
        let states = Arc::make_mut(&mut self.service_states);
        if service == ServiceState::Serving {
            states.remove(&node)
        } else {
            states.insert(node, service)
        };
    }

    /// Replaces a node's damaged replicas, sorted for binary search. An empty list removes its
    /// entry.
    fn set_damaged_replicas(
        &mut self,
        node: NodeId,
        mut replicas: Vec<(crate::ids::TopicId, i32)>,
    ) {
        replicas.sort_unstable();
        let by_node = Arc::make_mut(&mut self.damaged_replicas);
        if replicas.is_empty() {
            by_node.remove(&node);
        } else {
            by_node.insert(node, replicas);
        }
    }

    /// Replaces a node's full or failed log directories. An empty list removes its entry.
    fn set_unwritable_directories(&mut self, node: NodeId, directories: &[uuid::Uuid]) {
        let by_node = Arc::make_mut(&mut self.unwritable_directories);
        if directories.is_empty() {
            by_node.remove(&node)
        } else {
            by_node.insert(node, directories.to_vec())
        };
    }

    /// Adds a topic's name to the bounded list of recently deleted ones. Leaves out the topics of
    /// exclusive AMQP queues, whose many random names would push the others out.
    fn remember_deleted_name(&mut self, topic: &TopicImage) {
        let is_exclusive = self
            .topology
            .queue_of(topic.id)
            .is_some_and(|queue| queue.owns_topic && queue.declaration.owner.is_some());
        // The log of an old release has to replay to the image that it had then.
        if is_exclusive || !crate::legacy::remembers_deleted_names(self) {
            return;
        }

        let names = Arc::make_mut(&mut self.deleted_names);
        names.retain(|name| *name != topic.name);
        // The time at which a topic's offsets were reused is dropped with its name, unless the
        // topic exists again.
        if names.len() >= DELETED_TOPICS_MAX
            && let Some(forgotten) = names.pop_front()
            && self.topic_ids.get(&*forgotten).is_none()
        {
            self.offsets_reused_ms.remove(&*forgotten);
        }
        names.push_back(topic.name.clone());
    }

    fn remember_deleted_id(&mut self, id: TopicId) {
        let deleted = Arc::make_mut(&mut self.deleted_ids);
        if deleted.len() >= DELETED_TOPICS_MAX {
            deleted.pop_front();
        }
        deleted.push_back(id);
    }

    fn partition_mut(
        &mut self,
        topic: TopicId,
        partition: i32,
    ) -> Result<&mut PartitionImage, String> {
        let partitions = &mut self.topic_mut(topic)?.partitions;
        let image = usize::try_from(partition)
            .ok()
            .and_then(|index| partitions.get_mut(index));
        image.ok_or_else(|| format!("unknown partition {topic}-{partition}"))
    }

    fn topic_mut(&mut self, id: TopicId) -> Result<&mut TopicImage, String> {
        let topic = self
            .topics
            .get_mut(&id)
            .ok_or_else(|| format!("unknown topic {id}"))?;
        Ok(Arc::make_mut(topic))
    }

    /// Sets whether a broker is fenced. Fails if it is not registered.
    fn set_fenced(
        &mut self,
        node: NodeId,
        fenced: bool,
        touched: &mut TouchedItems,
    ) -> Result<(), String> {
        touched.brokers.insert(node);
        let broker = Arc::make_mut(&mut self.brokers)
            .get_mut(&node)
            .ok_or_else(|| format!("fencing of unknown broker {node}"))?;
        broker.fenced = fenced;
        Ok(())
    }
}
