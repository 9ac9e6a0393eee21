//! One node: owns its parts, starts and stops them, and administers settings, users and the
//! cluster.
//!
//! `replicas` has the partitions, and `drivers` the state machines on top of them. Front ends call
//! these parts through [`Broker`]; it knows no protocol.

pub mod admin;
mod admin_dispatcher;
mod balance;
mod balancer;
mod broker;
mod cluster;
mod complete_at_start;
mod configs;
mod disk_probes;
mod health;
mod health_problem;
mod integrity_checks;
mod membership;
mod messages;
mod node_keys;
mod policy;
pub mod questions;
mod recovery;
mod starting;
mod tokens;
mod waiting;

pub use admin_dispatcher::{ADMIN_REQUEST_PREFIX, AdminDispatcher};
pub use balance::{BalanceCommand, BalanceOverview, NodeBalance, PartitionMove};
pub use broker::Broker;
pub use cluster::{Cluster, ElectionResults};
pub use configs::{AlterConfigError, AlterConfigRequest, RequestedChange, RequestedEdit, Settings};
pub use drivers::transactions::VerificationError;
pub use health::{ClusterHealth, HealthProblem};
pub use link;
pub use membership::Membership;
pub use messages::NodeMessageHandler;
pub use policy::Accounts;
pub use recovery::cluster::{ClusterRecoveryPlan, DataLossRisk, PartitionRisk};
pub use recovery::leader_choice::{PartitionRecoveryPlan, ReplicaState};
pub use replicas::SubmitMode;
pub use replication::AppendBlocker;
pub use starting::PreparedStart;
pub use tokens::TokenError;
pub use waiting::NodeInStartup;

// Types of the layers below for front ends, which do not depend on those layers.
pub use drivers::delay::{Delays, PendingMessageError};
pub use drivers::{Drivers, claims, coordinator, groups, queues, transactions};
pub use log::{
    AppendError, DiskWait, FirstBatch, LogDir, LogError, LogSlice, OffsetSet, ProducedBatch,
    ProducerEntry, Region, RejectedRecord, TransactionMarker,
};
pub use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
pub use metadata::{
    BrokerImage, ConfigResource, ControllerError, CreatedTopic, Downgrade, Endpoint, Feature,
    Image, Level, MemberStatus, MetadataRecord, MoveReason, NewReplicas, NodeId, Operation,
    PartitionAtEpoch, PartitionImage, PlacementMode, QuorumStatus, SecurityProtocol, ServiceState,
    TopicId, TopicImage, check_topic_name,
};
pub use metadata::{internal, mirrors, streams, topology};
pub use replicas::conditional::ConditionalAppendError;
pub use replicas::log_dirs::{LogDirs, METADATA_DIR, ReplicaHealth};
pub use replicas::moves::{LogDirMove, LogDirMoveError};
pub use replicas::offsets::OffsetError;
pub use replicas::positions::{LogPosition, PositionValidation};
pub use replicas::topics::{CreateTopic, GrowTopic, TopicError, is_internal};
pub use replicas::{
    ColdReads, DeadLetterTopicCreation, Node, OfflineLogDir, Replicas, StartError, Topic, TopicRef,
    TopicTable,
};
pub use replicas::{
    append, budget, counting, endpoint_address, entries, error, filtered, key_filters, limits,
    offsets, pauses, read, refusals, schema_gate, search, sources, stored,
};
pub use replication::{
    AppendedBatches, ClientTraffic, FollowerBatches, FollowerFetchError, FollowerResponse,
    FollowerStream, OPEN_STREAM, Partition, PartitionAppendError, ReplicaPosition, Storage,
    StreamOwner, encode_response_header,
};
pub use {access, activity, bucket, config, security};
