//! One node: owns its parts, starts and stops them, and administers settings, users and the cluster.
//!
//! `replicas` has the partitions, and `drivers` the state machines on top of them. Front ends call these parts through
//! [`Broker`]; it knows no protocol.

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

pub use admin_dispatcher::{ADMINISTERED, Inbox};
pub use balance::{BalanceCommand, MoveView, NodeView, Overview};
pub use broker::Broker;
pub use cluster::{Cluster, ElectionResults};
pub use configs::{AlterRefusal, AlterRequest, RequestedChange, RequestedEdit, Settings};
pub use drivers::transactions::NotInTransaction;
pub use health::{Condition, Problem};
pub use link;
pub use membership::Membership;
pub use messages::NodeMessages;
pub use policy::Accounts;
pub use recovery::cluster::{ClusterPlan, PartitionRisk, Risk};
pub use recovery::leader_choice::{PartitionPlan, ReplicaState};
pub use replicas::Intent;
pub use replication::Seal;
pub use starting::Starting;
pub use tokens::TokenRefusal;
pub use waiting::WaitingNode;

// Types of the layers below for front ends, which do not depend on those layers.
pub use drivers::delay::{Delays, PendingRefusal};
pub use drivers::{Drivers, claims, coordinator, groups, queues, transactions};
pub use log::{
    AppendError, LogDir, LogError, Marker, ProducedBatch, ProducerEntry, RecordFault, Region,
    Slice, Wait,
};
pub use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
pub use metadata::{
    BrokerImage, ConfigResource, CreatedTopic, Endpoint, Feature, Image, Level, MemberStatus,
    MetadataRecord, NewReplicas, NodeId, Operation, PartitionAtEpoch, PartitionImage, Placing,
    QuorumStatus, Reason, Refusal, Security, Service, TopicId, TopicImage, check_topic_name,
};
pub use metadata::{internal, mirrors, topology};
pub use replicas::conditional::NotAppended;
pub use replicas::log_dirs::{LogDirs, METADATA_DIR, ReplicaHealth};
pub use replicas::moves::{Move, MoveRefusal};
pub use replicas::offsets::OffsetRefusal;
pub use replicas::positions::{LogPosition, Validation};
pub use replicas::topics::{CreateTopic, GrowTopic, TopicRefusal, is_internal};
pub use replicas::{
    ColdReads, Node, OfflineLogDir, Replicas, StartError, Topic, TopicRef, TopicTable,
};
pub use replicas::{
    address, append, budget, counting, entries, error, limits, offsets, pauses, read, refusals,
    schema_gate, search, sources, stored,
};
pub use replication::{
    AnswerFault, AnswerPart, AnswerRecords, AppendRefusal, Appended, FollowerStream, OPEN_STREAM,
    Partition, ReplicaPosition, Storage, Traffic, answer_head,
};
pub use {access, activity, bucket, config, security};
