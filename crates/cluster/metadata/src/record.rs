//! The records of the metadata log and their encoding.
//!
//! A record states the new value, not the difference ("the ISR is 1, 2"), so that replay needs no
//! arithmetic. It is encoded as a format version followed by the postcard encoding of
//! [`MetadataRecord`] as of that version. Format version 1 allows new variants at the end of the
//! enum; an older broker refuses such a record. Changing the fields of a variant requires version
//! 2, whose readers must still accept version 1. The byte table is in `docs/format/metadata.md`.

use records::LeaderEpoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::{NodeId, TopicId};
use crate::image::broker::{Directory, Endpoint};
use crate::image::settings::{ConfigResource, SharedValues};
use crate::image::topic::{PartitionImage, Reassignment};
use crate::level::Level;
use crate::mirrors::{Mirror, MirroredPartition, MirroredTopic};
use crate::node_list::NodeList;
use crate::placement_control::{BalancerState, PlacementMode, ServiceState};
use crate::safety::{ElectionState, Identity, LossEpochs};
use crate::tiers::{RemoteLogRange, TierGeneration};

/// The format version of new records.
const FORMAT_VERSION: u8 = 1;

/// A fact about the cluster. The order of the variants is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataRecord {
    /// The cluster has this id. Written once.
    ClusterId {
        /// The id.
        id: String,
    },
    /// A topic was created. Records for its partitions follow.
    Topic {
        /// The topic id, which has never been used before.
        id: TopicId,
        /// The name, which no other topic has at this point.
        name: String,
        /// Whether the broker stores its own state in this topic.
        internal: bool,
    },
    /// A partition was added to a topic.
    Partition {
        /// The topic.
        topic: TopicId,
        /// The partition number, equal to the number of partitions before it.
        partition: i32,
        /// The leader, if there is one.
        leader: Option<NodeId>,
        /// Increases with every leader change.
        #[serde(with = "epoch_number")]
        leader_epoch: LeaderEpoch,
        /// Increases with every change to the partition.
        partition_epoch: i32,
        /// The nodes with a replica, preferred leader first.
        replicas: NodeList,
        /// The in-sync replicas.
        isr: NodeList,
    },
    /// A partition changed; the record holds its whole new state.
    PartitionChange {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The leader, if there is one.
        leader: Option<NodeId>,
        /// Increases with every leader change.
        #[serde(with = "epoch_number")]
        leader_epoch: LeaderEpoch,
        /// Increases with every change to the partition.
        partition_epoch: i32,
        /// The nodes with a replica, preferred leader first.
        replicas: NodeList,
        /// The in-sync replicas.
        isr: NodeList,
    },
    /// A topic was deleted, with its partitions and its configuration.
    RemoveTopic {
        /// The topic.
        id: TopicId,
    },
    /// A configuration override was set.
    SetConfig {
        /// The resource it applies to.
        resource: ConfigResource,
        /// The configuration key.
        key: String,
        /// The value.
        value: String,
    },
    /// A configuration override was deleted.
    RemoveConfig {
        /// The resource it applied to.
        resource: ConfigResource,
        /// The configuration key.
        key: String,
    },
    /// A broker process registered.
    RegisterBroker {
        /// The broker.
        node: NodeId,
        /// The epoch of this registration.
        epoch: i64,
        /// Identifies the broker process; drawn at random when the process starts.
        incarnation: Uuid,
        /// The broker's addresses, one per listener.
        endpoints: Vec<Endpoint>,
        /// The rack the broker is in.
        rack: Option<String>,
        /// Whether the broker starts out fenced.
        fenced: bool,
    },
    /// A broker was removed from the cluster.
    UnregisterBroker {
        /// The broker.
        node: NodeId,
    },
    /// A broker was fenced and may not lead.
    FenceBroker {
        /// The broker.
        node: NodeId,
    },
    /// A broker was unfenced and may lead.
    UnfenceBroker {
        /// The broker.
        node: NodeId,
    },
    /// Producer ids were handed out.
    ProducerIds {
        /// The lowest producer id that has not been handed out.
        next: i64,
    },
    /// A feature is finalized at a level.
    Feature {
        /// The feature.
        name: String,
        /// Its level.
        level: i16,
    },
    /// A node has these log directories. The first is its home directory.
    Directories {
        /// The node.
        node: NodeId,
        /// All current directories, and missing ones that may still hold partitions.
        directories: Vec<Directory>,
    },
    /// A node keeps its replica of a partition in a log directory other than its home directory.
    PartitionDirectory {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The node with the replica.
        node: NodeId,
        /// The id of the log directory.
        directory: Uuid,
    },
    /// The creator of a topic chose its number of replicas, and the cluster does not add any.
    FixedFactor {
        /// The topic.
        topic: TopicId,
    },
    /// A move of a partition began, got another target, or ended. It comes with a change of the
    /// partition.
    Reassignment {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The move; `None` if it ended.
        reassignment: Option<Reassignment>,
    },
    /// A user, an ACL, a quota or a delegation token changed.
    Policy(Box<access::PolicyChange>),
    /// The cluster has this identity. This kind and all later ones are written only when all nodes
    /// know them.
    Identity(Identity),
    /// What protects a partition's records. It comes after a change of the partition.
    Safety {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The new state.
        safety: ElectionState,
    },
    /// A topic with this id was deleted. Only snapshots have this record.
    DeletedTopic {
        /// The topic.
        id: TopicId,
    },
    /// An operator has drained a node, is removing it, or has reverted either.
    Service {
        /// The node.
        node: NodeId,
        /// What it does from now on.
        service: ServiceState,
    },
    /// These log directories of a node are full or have failed, and no others.
    Ailing {
        /// The node.
        node: NodeId,
        /// The ids of the directories.
        directories: Vec<Uuid>,
    },
    /// Sets whether the cluster or an operator assigns a topic's replicas.
    Placing {
        /// The topic.
        topic: TopicId,
        /// The new state.
        placing: PlacementMode,
    },
    /// The state of the balancer.
    Balancing(BalancerState),
    /// These replicas of a node have damage that could not be repaired at once, and no others.
    Damaged {
        /// The node.
        node: NodeId,
        /// Topics and partitions.
        replicas: Vec<(TopicId, i32)>,
    },
    /// A virtual host, an exchange, a queue or a binding changed.
    Topology(Box<crate::topology::state::Change>),
    /// A service was declared or changed, or its declaration was deleted.
    Declaration {
        /// Its pattern.
        pattern: String,
        /// `None` deletes it.
        mode: Option<subjects::service::Mode>,
    },
    /// An application or a template of notices changed.
    Catalog(Box<templates::CatalogChange>),
    /// The cluster has reached this version.
    Level(Level),
    /// A node has started with these values of the settings that all nodes share.
    StartSettings {
        /// The node.
        node: NodeId,
        /// All its values.
        values: SharedValues,
    },
    /// The nodes have agreed on these values.
    AgreedSettings(SharedValues),
    /// A partition may have lost its last records.
    Losses {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The leader epochs in which that may have happened.
        losses: LossEpochs,
    },
    /// The cluster's objects are under this key prefix of the bucket.
    BucketFolder(Uuid),
    /// The part of a partition that is in the bucket has changed.
    Remote {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The new state.
        remote: Box<RemoteLogRange>,
    },
    /// A topic begins this generation, with nothing in the bucket.
    Generation(TierGeneration),
    /// The objects of a generation are to be deleted, or are gone.
    Discarded {
        /// The generation.
        generation: TierGeneration,
        /// Whether some may be left.
        has_objects: bool,
    },
    /// A mirror was created, changed or deleted.
    Mirror {
        /// Its name.
        name: String,
        /// `None` deletes it.
        mirror: Option<Box<Mirror>>,
    },
    /// A mirror copies a topic, or no longer does.
    MirroredTopic {
        /// The topic.
        topic: TopicId,
        /// The new state.
        mirror: Option<Box<MirroredTopic>>,
    },
    /// The state of a mirrored partition changes.
    MirroredPartition {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The new state.
        mirror: Option<Box<MirroredPartition>>,
    },
    /// A topic with this name was deleted. Only snapshots have this record.
    DeletedName(String),
    /// A slow node is demoted, or is back in service.
    Demotion {
        /// The node.
        node: NodeId,
        /// `None` ends the demotion.
        symptom: Option<crate::latencies::Symptom>,
    },
    /// The newest complete backup has the cluster as it was at this time.
    BackedUp(i64),
    /// From this time on, a topic with this name can have other records at offsets that were used.
    OffsetsReused {
        /// The name of the topic, which may be deleted.
        topic: String,
        /// The time.
        time_ms: i64,
    },
    /// An epoch of a node begins or ends.
    NodeEpoch {
        /// The node.
        node: NodeId,
        /// Its epoch from now on.
        epoch: link::NodeEpoch,
    },
    /// A lease is taken, renewed or ended. It keeps two runs of a command from doing the same work.
    Lease {
        /// What it is for.
        name: String,
        /// A random number of its holder, and its end in milliseconds since 1970. `None` ends it.
        holder_and_end: Option<(u64, i64)>,
    },
    /// A node was told that it may stop. Until it is back, or the time is over, no other node
    /// counts on it.
    StopReserved {
        /// The node.
        node: NodeId,
        /// Its epoch. The next one begins when it is back.
        epoch: link::NodeEpoch,
        /// The end of the reservation, in milliseconds since 1970.
        until_ms: i64,
    },
    /// A user has added partitions to a topic.
    Growth(TopicId, crate::image::topic::PartitionIncrease),
    /// A topic holds a stream of JetStream, with this declaration from now on.
    Stream(Box<crate::streams::StreamDeclaration>),
}

/// Bytes that this broker cannot read as a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// A newer broker wrote the record.
    #[error(
        "metadata record of format version {found}; this broker reads up to {FORMAT_VERSION}: \
         start the version that wrote it"
    )]
    NewerVersion {
        /// The format version of the record.
        found: u8,
    },
    /// The bytes are not a valid record.
    #[error("malformed metadata record: {reason}")]
    Malformed {
        /// The decoder's message.
        reason: String,
    },
}

impl MetadataRecord {
    /// Whether a single-node cluster writes this record again at every start. Losing it does no
    /// harm, so on a full disk its write may be deferred.
    pub(crate) fn is_rewritten_on_start(&self) -> bool {
        match self {
            MetadataRecord::PartitionChange { .. }
            | MetadataRecord::RegisterBroker { .. }
            | MetadataRecord::FenceBroker { .. }
            | MetadataRecord::UnfenceBroker { .. }
            | MetadataRecord::Safety { .. }
            | MetadataRecord::Losses { .. }
            | MetadataRecord::OffsetsReused { .. }
            | MetadataRecord::Ailing { .. }
            | MetadataRecord::Damaged { .. }
            | MetadataRecord::Demotion { .. }
            | MetadataRecord::NodeEpoch { .. }
            | MetadataRecord::Lease { .. }
            | MetadataRecord::StopReserved { .. }
            | MetadataRecord::StartSettings { .. }
            | MetadataRecord::AgreedSettings(_)
            | MetadataRecord::Directories { .. } => true,
            MetadataRecord::ClusterId { .. }
            | MetadataRecord::Topic { .. }
            | MetadataRecord::Partition { .. }
            | MetadataRecord::RemoveTopic { .. }
            | MetadataRecord::SetConfig { .. }
            | MetadataRecord::RemoveConfig { .. }
            | MetadataRecord::UnregisterBroker { .. }
            | MetadataRecord::ProducerIds { .. }
            | MetadataRecord::Feature { .. }
            | MetadataRecord::PartitionDirectory { .. }
            | MetadataRecord::Reassignment { .. }
            | MetadataRecord::Policy(_)
            | MetadataRecord::Topology(_)
            | MetadataRecord::Declaration { .. }
            | MetadataRecord::Catalog(_)
            | MetadataRecord::Identity(_)
            | MetadataRecord::Level(_)
            | MetadataRecord::DeletedTopic { .. }
            | MetadataRecord::DeletedName(_)
            | MetadataRecord::BackedUp(_)
            | MetadataRecord::Service { .. }
            | MetadataRecord::Placing { .. }
            | MetadataRecord::Balancing(_)
            | MetadataRecord::BucketFolder(_)
            | MetadataRecord::Remote { .. }
            | MetadataRecord::Generation(_)
            | MetadataRecord::Discarded { .. }
            | MetadataRecord::Mirror { .. }
            | MetadataRecord::MirroredTopic { .. }
            | MetadataRecord::MirroredPartition { .. }
            | MetadataRecord::Growth(..)
            | MetadataRecord::Stream(_)
            | MetadataRecord::FixedFactor { .. } => false,
        }
    }

    /// Whether the record may lead to free disk space: it deletes a topic, may shorten a retention,
    /// lets records move to tiered storage, or erases a user's data. Such records may use the space
    /// that is reserved for a full disk.
    pub(crate) fn may_free_space(&self) -> bool {
        if let MetadataRecord::Catalog(change) = self {
            return matches!(
                **change,
                templates::CatalogChange::Erasure(..) | templates::CatalogChange::ForgetErasures(_)
            );
        }
        matches!(
            self,
            MetadataRecord::RemoveTopic { .. }
                | MetadataRecord::SetConfig { .. }
                | MetadataRecord::RemoveConfig { .. }
                | MetadataRecord::BucketFolder(_)
                | MetadataRecord::Remote { .. }
        )
    }

    /// Appends the encoded record to `bytes`.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.push(FORMAT_VERSION);
        let before = std::mem::take(bytes);
        // Encoding to memory cannot fail for the types in this enum: every length is known up
        // front.
        *bytes = postcard::serialize_with_flavor(self, before).unwrap_or_else(|error| {
            unreachable!("a metadata record cannot be encoded: {error}");
        });
    }

    /// Decodes a record that takes up all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<MetadataRecord, RecordError> {
        let malformed = |reason: String| RecordError::Malformed { reason };
        match bytes.split_first() {
            None => Err(malformed("no bytes".to_owned())),
            Some((&FORMAT_VERSION, body)) => {
                let (record, rest) = postcard::take_from_bytes(body)
                    .map_err(|error| malformed(error.to_string()))?;
                if rest.is_empty() {
                    Ok(record)
                } else {
                    Err(malformed(format!("{} extra bytes", rest.len())))
                }
            }
            Some((0, _)) => Err(malformed("format version 0".to_owned())),
            Some((&version, _)) => Err(RecordError::NewerVersion { found: version }),
        }
    }

    /// The record that adds a partition in this state.
    pub(crate) fn partition(
        topic: TopicId,
        partition_index: i32,
        image: &PartitionImage,
    ) -> MetadataRecord {
        MetadataRecord::Partition {
            topic,
            partition: partition_index,
            leader: image.leader,
            leader_epoch: image.leader_epoch,
            partition_epoch: image.partition_epoch,
            replicas: image.replicas.clone(),
            isr: image.isr.clone(),
        }
    }

    /// The record that changes a partition to this state.
    pub(crate) fn partition_change(
        topic: TopicId,
        partition_index: i32,
        image: PartitionImage,
    ) -> MetadataRecord {
        MetadataRecord::PartitionChange {
            topic,
            partition: partition_index,
            leader: image.leader,
            leader_epoch: image.leader_epoch,
            partition_epoch: image.partition_epoch,
            replicas: image.replicas,
            isr: image.isr,
        }
    }
}

/// Serde support for `LeaderEpoch`, which `records` does not provide.
pub(crate) mod epoch_number {
    use records::LeaderEpoch;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        epoch: &LeaderEpoch,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        epoch.0.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<LeaderEpoch, D::Error> {
        i32::deserialize(deserializer).map(LeaderEpoch)
    }
}

/// Serializes a list of leader epochs as plain numbers.
pub(crate) mod epoch_numbers {
    use records::LeaderEpoch;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        epochs: &[LeaderEpoch],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(epochs.iter().map(|epoch| epoch.0))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<LeaderEpoch>, D::Error> {
        Vec::<i32>::deserialize(deserializer)
            .map(|epochs| epochs.into_iter().map(LeaderEpoch).collect())
    }
}

impl ElectionState {
    /// The metadata records that turn a partition's election state `before` into this one: one for
    /// the epochs with possible data loss and one for all other fields, each only if it differs.
    pub(crate) fn change_records(
        &self,
        before: &ElectionState,
        topic: TopicId,
        partition: i32,
    ) -> impl Iterator<Item = MetadataRecord> + use<> {
        let without_losses = |state: &ElectionState| ElectionState {
            losses: LossEpochs::default(),
            ..state.clone()
        };
        let safety = without_losses(self);
        let losses = self.losses;
        let state_record = (safety != without_losses(before)).then_some(MetadataRecord::Safety {
            topic,
            partition,
            safety,
        });
        state_record
            .into_iter()
            .chain((losses != before.losses).then_some(MetadataRecord::Losses {
                topic,
                partition,
                losses,
            }))
    }
}

#[cfg(test)]
mod tests;

impl crate::image::topic::TopicImage {
    /// The records that restore the topic's history of added partitions.
    pub(crate) fn partition_increase_records(&self) -> impl Iterator<Item = MetadataRecord> {
        self.partition_increases
            .iter()
            .map(|growth| MetadataRecord::Growth(self.id, *growth))
    }
}
