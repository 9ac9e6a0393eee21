//! Operations that the controller accepts, and their outcomes.
//!
//! The caller fills in defaults and checks configuration values. An operation carries final values,
//! so that a decision needs only the image.

use std::collections::BTreeMap;

use records::LeaderEpoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::controller_error::ControllerError;
use crate::ids::{NodeId, TopicId};
use crate::image::broker::{Directory, Endpoint};
use crate::image::settings::{ConfigResource, SharedValues};
use crate::image::topic::PartitionImage;
use crate::level::Level;
use crate::new_topic::NewTopic;
use crate::placement_control::PartitionAtEpoch;

/// A request to the controller. The items of a list are decided in order, and each one succeeds or
/// is refused on its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Write the first records of a new cluster. Does nothing once the cluster has an id.
    Bootstrap {
        /// The cluster's id.
        cluster_id: String,
        /// The initial finalized feature levels.
        features: BTreeMap<String, i16>,
    },
    /// Create topics.
    CreateTopics {
        /// The topics to create.
        topics: Vec<NewTopic>,
        /// The log directories of the requesting node; `None` if it has only one.
        directories: Option<DirectoryLoads>,
    },
    /// Adopt topics of another cluster with their ids. `node` becomes the only replica of each
    /// partition.
    AdoptTopics {
        /// The node that stores and leads the partitions.
        node: NodeId,
        /// The topics to adopt.
        topics: Vec<AdoptedTopic>,
        /// Producer ids below this one were handed out by the other cluster.
        next_producer_id: i64,
    },
    /// Delete topics.
    DeleteTopics {
        /// The ids of the topics.
        ids: Vec<TopicId>,
    },
    /// Add partitions to existing topics.
    CreatePartitions {
        /// The topics and their new partitions.
        topics: Vec<NewPartitions>,
        /// The time of the requesting node.
        now_ms: i64,
        /// The log directories of the requesting node; `None` if it has only one.
        directories: Option<DirectoryLoads>,
    },
    /// Set or delete configuration overrides.
    AlterConfigs {
        /// The changes, one per resource.
        alterations: Vec<ConfigAlteration>,
    },
    /// Register a broker process. If another process of the node is registered, this one takes
    /// over.
    RegisterBroker {
        /// The broker.
        node: NodeId,
        /// The epoch of the node's registration that this one follows; `None` if it has none. A
        /// delayed request of an earlier process names an older one and is refused.
        previous_epoch: Option<i64>,
        /// Identifies the broker process; drawn at random when the process starts.
        incarnation: Uuid,
        /// The broker's addresses, one per listener.
        endpoints: Vec<Endpoint>,
        /// The rack the broker is in.
        rack: Option<String>,
        /// All current log directories, and missing ones that may still hold partitions; the home
        /// directory first. An empty list leaves the recorded one as it is.
        directories: Vec<Directory>,
        /// Log directories that kept their id but lost their content.
        replaced_directories: Vec<Uuid>,
        /// Whether the broker stays fenced until [`Operation::UnfenceBroker`]. A broker that
        /// registers fenced loses its leaderships and leaves the in-sync sets. A cluster of one
        /// registers unfenced and keeps them.
        fenced: bool,
    },
    /// Fence a broker that is lost, which takes away its leaderships and ends its epoch.
    FenceBroker {
        /// The broker.
        node: NodeId,
        /// The broker epoch, so that a delayed request does not fence a newer process.
        epoch: i64,
    },
    /// Fence a broker that stops. It keeps its epoch, so its last writes are still accepted.
    ControlledShutdown {
        /// The broker.
        node: NodeId,
        /// The broker epoch.
        epoch: i64,
    },
    /// Unfence a broker, which lets it lead again.
    UnfenceBroker {
        /// The broker.
        node: NodeId,
        /// The broker epoch.
        epoch: i64,
    },
    /// Remove a broker from the cluster. It stays listed in the replicas of its partitions.
    UnregisterBroker {
        /// The broker.
        node: NodeId,
    },
    /// Allocate a block of producer ids to a node.
    AllocateProducerIds {
        /// The node.
        node: NodeId,
        /// The size of the block, at most [`crate::limits::PRODUCER_ID_BLOCK_MAX`].
        count: i32,
    },
    /// Finalize feature levels. The caller checks which levels this binary supports.
    UpdateFeatures {
        /// The new level of each feature.
        levels: BTreeMap<String, i16>,
    },
    /// Change the ISR of partitions, as reported by their leader.
    AlterPartitions {
        /// The leader.
        node: NodeId,
        /// The leader's broker epoch.
        broker_epoch: i64,
        /// The new ISR of each partition.
        changes: Vec<IsrChange>,
    },
    /// Elect leaders on request.
    ElectLeaders {
        /// The partitions; `None` means all that need an election.
        partitions: Option<Vec<(TopicId, i32)>>,
        /// `false` elects the preferred leader. `true` gives a partition without a leader a live
        /// replica that has all committed records. `ForceLeaders` elects others.
        unclean: bool,
    },
    /// Do what is due by itself: end moves, add replicas to topics without a fixed replication
    /// factor, and give leadership back to preferred leaders. Writes nothing if nothing is due. The
    /// decision depends on the image only, so there is no need to ask again before the image
    /// changes.
    Reconcile,
    /// Move partitions to other brokers, or cancel moves.
    Reassign {
        /// The partitions and their new replicas.
        partitions: Vec<NewReplicas>,
        /// Whether the number of replicas may change.
        may_change_factor: bool,
    },
    /// Record the log directory in which a node opens its replica again.
    ChangeDirectory(DirectoryChange),
    /// Change users, ACLs, quotas or delegation tokens.
    ChangePolicy(Vec<access::PolicyChange>),
    /// Raise the cluster's version to a level that all nodes know.
    Upgrade(Level),
    /// Take a node's replicas out of the in-sync and eligible sets, before its new process
    /// registers.
    ReportLoss {
        /// The node.
        node: NodeId,
        /// The epoch of its last registration, so that a delayed request is refused.
        previous_epoch: Option<i64>,
        /// What it has lost.
        loss: DataLossReport,
    },
    /// Depose leaders that lack committed records, as a follower has found.
    DeposeLeaders {
        /// The follower that has the records.
        node: NodeId,
        /// Its broker epoch.
        broker_epoch: i64,
        /// The partitions, each with the epoch of its leader.
        partitions: Vec<PartitionAtEpoch>,
    },
    /// Begin a new leader epoch with the same leader, which voids the requests that name this one.
    BumpLeaderEpoch(PartitionAtEpoch),
    /// Elect replicas that may lack committed records, for partitions without a leader.
    ForceLeaders(Vec<ForcedLeader>),
    /// Record that all replicas have passed an offset
    /// ([`crate::ElectionState::replicated_offset`]). Does nothing for a partition with a replica
    /// that is not in sync.
    RecordReplicatedOffsets(Vec<(PartitionAtEpoch, i64)>),
    /// The leader of these partitions confirms that all in-sync replicas have synced all committed
    /// records. That completes their moves to fewer than three replicas.
    ConfirmSync(Vec<PartitionAtEpoch>),
    /// Change where replicas and leaders are, or should be.
    ManagePlacement(crate::placement_control::PlacementCommand),
    /// Change exchanges, queues or bindings.
    ChangeTopology {
        /// What is wanted.
        request: crate::topology::request::TopologyRequest,
        /// The log directories of the requesting node, for the topic of a new queue.
        directories: Option<DirectoryLoads>,
        /// The user who asks for a route, unless that is a super user.
        author: Option<crate::topology::model::Author>,
    },
    /// Declare the service with this pattern, or delete its declaration.
    DeclareService(String, Option<subjects::service::Mode>),
    /// Change an application or a template of notices.
    ChangeCatalog(Box<templates::CatalogRequest>),
    /// Record the shared settings with which a node has started.
    AnnounceSettings(NodeId, SharedValues),
    /// Change what is in the bucket.
    Tier(crate::tiers::TierOperation),
    /// Give a new cluster of one a part of a backup's metadata, from
    /// [`crate::decide_topology_request::restoring`]. No other node reads this.
    Restore(Vec<crate::record::MetadataRecord>),
    /// Change a mirror.
    Mirror(crate::mirrors::MirrorOperation),
    /// [`Operation::ChangePolicy`], unless the author's login has ended, or the cluster would lose
    /// its last administrator.
    ChangePolicyAs {
        /// How the author has logged in, if it is a user.
        login: Option<access::Login>,
        /// `None` if the node checks no permissions.
        administrators: Option<access::AdministratorSettings>,
        /// The changes. They may end that login themselves.
        changes: Vec<access::PolicyChange>,
    },
    /// Takes, renews or ends a lease, unless another holder has it.
    Lease {
        /// What it is for.
        name: String,
        /// A random number of the holder.
        holder: u64,
        /// The time.
        now_ms: i64,
        /// The new end. `None` ends it now.
        until_ms: Option<i64>,
    },
    /// Reserves the stop of a node, unless another node has reserved one since the check.
    ReserveStop {
        /// The node.
        node: NodeId,
        /// The time of the check.
        now_ms: i64,
        /// The other nodes that were stopping then.
        known_stopping: Vec<NodeId>,
    },
    /// An operation, unless its author's login has ended.
    AsUser(access::Login, Box<Operation>),
    /// The outcome that an operation would have. Nothing is written.
    DryRun(Box<Operation>),
    /// Create a stream with its topic, or update one.
    DeclareStream {
        /// What is wanted.
        change: Box<crate::streams::StreamChange>,
        /// The log directories of the requesting node, for the topic of a new stream.
        directories: Option<DirectoryLoads>,
    },
}

/// What a node's data directory may have lost since the node last ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataLossReport {
    /// The process did not shut down cleanly, so relaxed topics may lack their last records.
    Crash {
        /// Whether the node's own settings make topics relaxed.
        is_relaxed: bool,
    },
    /// Any replica may lack its last records, because the data directory was copied while it was in
    /// use.
    CopiedInUse,
    /// The replicas in these log directories lack records, because the directories are old copies.
    Directories(Vec<Uuid>),
    /// The data directory is empty, or older than what the node has acknowledged.
    Everything,
}

/// The replica that a comparison of the logs chose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedLeader {
    /// The partition as it was when the replicas were asked.
    pub partition: PartitionAtEpoch,
    /// The replica. `None` begins the partition again on another node, if all its nodes were
    /// removed.
    pub leader: Option<NodeId>,
    /// The end of its log.
    pub log_end: i64,
    /// The newest epoch in the log of any replica. After a recovery, the metadata may not know it.
    pub last_epoch: i32,
    /// A complete replica whose whole log the leader has. The election is then a clean one. `None`
    /// also if that replica has crashed, and the second one, which could rule out a rollback,
    /// cannot open its log.
    pub contains_log_of: Option<NodeId>,
}

/// Where a partition is to move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewReplicas {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The replicas, preferred leader first; `None` cancels a move.
    pub replicas: Option<Vec<NodeId>>,
}

/// The log directory that has all records of a replica. The epochs make a delayed request void: by
/// then, the replica may be somewhere else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryChange {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The partition epoch that the request is based on.
    pub partition_epoch: i32,
    /// The node with the replica.
    pub node: NodeId,
    /// Its broker epoch.
    pub broker_epoch: i64,
    /// The id of the directory.
    pub directory: Uuid,
}

/// The log directories of a node that accept new partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryLoads {
    /// The node.
    pub node: NodeId,
    /// Each directory with its number of partitions. A new partition goes to the directory with the
    /// fewest.
    pub loads: Vec<(Uuid, u64)>,
}

/// A topic to adopt from another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedTopic {
    /// Its id, which it keeps.
    pub id: TopicId,
    /// Its name.
    pub name: String,
    /// The first leader epoch of each partition here. It must be higher than any epoch in the
    /// partition's records.
    #[serde(with = "crate::record::epoch_numbers")]
    pub leader_epochs: Vec<LeaderEpoch>,
    /// Configuration overrides, already checked by the caller.
    pub configs: BTreeMap<String, String>,
    /// Whether the broker stores its own state in this topic.
    pub internal: bool,
}

/// Partitions to add to a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPartitions {
    /// The topic's name.
    pub name: String,
    /// The total number of partitions afterwards.
    pub total: i32,
    /// The replicas of each new partition, in order; `None` spreads them over the live brokers.
    pub assignments: Option<Vec<Vec<NodeId>>>,
}

/// A change to one resource's configuration overrides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigAlteration {
    /// The resource.
    pub resource: ConfigResource,
    /// The change.
    pub change: ConfigChange,
}

/// A change to a set of overrides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigChange {
    /// Edits the listed keys and leaves the others as they are.
    Incremental(Vec<(String, ConfigEdit)>),
    /// Replaces all overrides with these.
    Replace(BTreeMap<String, String>),
    /// Replaces the overrides, but keeps some.
    ReplaceExcept {
        /// The new overrides.
        overrides: BTreeMap<String, String>,
        /// The keys whose overrides stay, unless `named` has them.
        retained_keys: Vec<String>,
    },
}

/// An edit of one configuration key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigEdit {
    /// Overrides the key.
    Set(String),
    /// Deletes the override.
    Delete,
    /// Adds items to a list, skipping those it already contains.
    Append {
        /// The items, separated by commas.
        items: String,
        /// The key's default, to start from if the key has no override.
        default: String,
    },
    /// Removes items from a list.
    Subtract {
        /// The items, separated by commas.
        items: String,
        /// The key's default, to start from if the key has no override.
        default: String,
    },
}

/// A leader's request to change one partition's ISR.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrChange {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
    /// The leader epoch of the sender.
    pub leader_epoch: i32,
    /// The partition epoch that the request is based on.
    pub partition_epoch: i32,
    /// The new ISR, including the leader. Each replica comes with the broker epoch in which the
    /// leader saw it catch up, because it may have lost records when it restarted.
    pub isr: Vec<(NodeId, i64)>,
}

/// The result of an operation, with one variant per operation. Lists hold one result per item, in
/// order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The result of `Bootstrap`.
    Bootstrapped,
    /// The result of `CreateTopics`.
    TopicsCreated(Vec<Result<CreatedTopic, ControllerError>>),
    /// The result of `AdoptTopics`.
    TopicsAdopted(Vec<Result<(), ControllerError>>),
    /// The result of `DeleteTopics`: the topic names.
    TopicsDeleted(Vec<Result<String, ControllerError>>),
    /// The result of `CreatePartitions`.
    PartitionsCreated(Vec<Result<(), ControllerError>>),
    /// The result of `AlterConfigs`: all overrides of the resource after the change. A validation
    /// returns what they would be.
    ConfigsAltered(Vec<Result<BTreeMap<String, String>, ControllerError>>),
    /// The result of `RegisterBroker`: the broker epoch.
    BrokerRegistered(Result<i64, ControllerError>),
    /// The result of `FenceBroker` and `UnfenceBroker`.
    BrokerFenced(Result<(), ControllerError>),
    /// The result of `UnregisterBroker`.
    BrokerUnregistered(Result<(), ControllerError>),
    /// The result of `AllocateProducerIds`.
    ProducerIds(Result<ProducerIdBlock, ControllerError>),
    /// The result of `UpdateFeatures`, by feature.
    FeaturesUpdated(BTreeMap<String, Result<(), ControllerError>>),
    /// The result of `AlterPartitions`: the current state of each partition.
    PartitionsAltered(Vec<Result<PartitionImage, ControllerError>>),
    /// The result of `ElectLeaders` and `ForceLeaders` for each partition. If all were asked for,
    /// those that needed no election are left out.
    LeadersElected(Vec<(TopicId, i32, Result<(), ControllerError>)>),
    /// The result of `Reconcile`.
    Tended,
    /// The result of `Reassign`.
    Reassigned(Vec<Result<(), ControllerError>>),
    /// The result of `ChangeDirectory`.
    DirectoryChanged(Result<(), ControllerError>),
    /// The result of `ChangePolicy` and `ChangePolicyAs`.
    PolicyChanged(Vec<Result<(), access::PolicyError>>),
    /// The result of an operation that only succeeds or fails.
    Noted(Result<(), ControllerError>),
    /// The result of `ChangeTopology`.
    TopologyChanged(Result<(), crate::topology::error::TopologyError>),
    /// The result of an `AsUser` whose login has ended.
    LoginEnded,
}

/// A topic that was created, or that a validation found could be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedTopic {
    /// Its id.
    pub id: TopicId,
    /// Its name.
    pub name: String,
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas of the first partition.
    pub replication_factor: i16,
}

/// The producer ids `first .. first + count`, reserved for the node that asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    /// The first id.
    pub first: i64,
    /// The number of ids.
    pub count: i32,
}

impl Operation {
    /// Classifies the operation for the RPC layer between nodes. A `Write` is void once its sender
    /// is fenced, and is not retried if its outcome is unknown. An `IdempotentWrite` may be
    /// retried. A `Read` or a `Conditional` operation may be retried, and a fenced node may send
    /// it.
    pub(crate) fn effect(&self) -> link::Effect {
        use crate::placement_control::PlacementCommand;
        use link::Effect;

        match self {
            Operation::DryRun(_) => Effect::Read,
            Operation::AsUser(_, operation) => operation.effect(),
            Operation::ChangePolicy(changes) if changes.is_empty() => Effect::Read,
            // These name the broker epoch or the leader epoch that they are meant for, or depend on
            // the image alone. A node needs them also while it is fenced.
            Operation::Bootstrap { .. }
            | Operation::RegisterBroker { .. }
            | Operation::FenceBroker { .. }
            | Operation::ControlledShutdown { .. }
            | Operation::UnfenceBroker { .. }
            | Operation::AllocateProducerIds { .. }
            | Operation::Reconcile
            | Operation::Upgrade(_)
            | Operation::ReportLoss { .. }
            | Operation::DeposeLeaders { .. }
            | Operation::RecordReplicatedOffsets(_)
            | Operation::ConfirmSync(_)
            | Operation::BumpLeaderEpoch(_)
            | Operation::ManagePlacement(
                PlacementCommand::ReportProblem(..) | PlacementCommand::Demote(..),
            ) => Effect::Conditional,
            Operation::ManagePlacement(_)
            | Operation::ChangeTopology { .. }
            | Operation::DeclareService(..)
            | Operation::Lease { .. }
            | Operation::ReserveStop { .. }
            | Operation::ChangeCatalog(_) => Effect::IdempotentWrite,
            _ => Effect::Write,
        }
    }
    /// The operation that makes the bucket of tiered storage read-only. It keeps a copy of a
    /// cluster from deleting or replacing the objects of the original.
    #[must_use]
    pub fn protect_bucket() -> Operation {
        let edit = (
            "remote.storage.read.only".to_owned(),
            ConfigEdit::Set("true".to_owned()),
        );
        let alteration = ConfigAlteration {
            resource: ConfigResource::ClusterDefault,
            change: ConfigChange::Incremental(vec![edit]),
        };
        Operation::AlterConfigs {
            alterations: vec![alteration],
        }
    }

    /// The operation that records where a node runs, as a broker config. If its data directory
    /// `has_moved`, it may be a copy, and the original cluster may still need the objects in tiered
    /// storage. So their deletion is paused too.
    #[must_use]
    pub fn record_location(node: NodeId, location: String, has_moved: bool) -> Operation {
        let set_config = |resource, key: &str, value| ConfigAlteration {
            resource,
            change: ConfigChange::Incremental(vec![(key.to_owned(), ConfigEdit::Set(value))]),
        };
        let pause = set_config(
            ConfigResource::ClusterDefault,
            "remote.storage.delete.paused",
            "true".to_owned(),
        );
        let mut alterations = vec![set_config(
            ConfigResource::Broker(node),
            crate::tiers::LOCATION_SETTING,
            location,
        )];
        alterations.extend(has_moved.then_some(pause));
        Operation::AlterConfigs { alterations }
    }

    /// The operation that pauses the deletion of objects in tiered storage, because the bucket has
    /// uploads that the metadata does not know. It also records the wall time `found_ms`, so that
    /// uploads up to then cause no further pause.
    #[must_use]
    pub fn pause_deletions(found_ms: i64) -> Operation {
        let edits = vec![
            (
                "remote.storage.delete.paused".to_owned(),
                ConfigEdit::Set("true".to_owned()),
            ),
            (
                "remote.storage.ahead.found.ms".to_owned(),
                ConfigEdit::Set(found_ms.to_string()),
            ),
        ];
        let alteration = ConfigAlteration {
            resource: ConfigResource::ClusterDefault,
            change: ConfigChange::Incremental(edits),
        };
        Operation::AlterConfigs {
            alterations: vec![alteration],
        }
    }

    /// The operation without the condition on its author's login.
    pub(crate) fn without_user(&self) -> &Operation {
        match self {
            Operation::AsUser(_, operation) => operation,
            operation => operation,
        }
    }

    /// Whether the operation is a dry run that writes nothing.
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        matches!(self, Operation::DryRun(_))
    }
}
