//! Protocol-neutral operations: append, read, topics, groups, configuration, delayed operations.
//!
//! [`Broker`] ties one node together: the metadata quorum, the log directories, the partitions that this
//! node leads, its groups and its transactions. Front ends call it; it knows none of them. The state machines
//! are in the layers below. This crate connects them and reacts to metadata changes.

pub mod append;
mod apply;
mod broker;
pub mod budget;
mod cleaner;
mod cluster;
mod cold_reads;
mod condition;
mod configs;
mod coordinator;
mod delay;
pub mod entries;
pub mod error;
mod flush;
mod full_disk;
pub mod groups;
pub mod limits;
mod log_dirs;
mod membership;
mod moves;
mod notifier;
pub mod offsets;
mod pace;
mod policy;
mod producer_ids;
pub mod questions;
pub mod queues;
pub mod read;
mod recovery;
mod registration;
mod relay;
mod scrub;
mod starting;
mod tokens;
mod topic_table;
mod topics;
pub mod transactions;
mod upkeep;
mod watermarks;

pub use broker::{Broker, METADATA_DIR, StartError};
pub use cluster::Elected;
pub use cold_reads::ColdReads;
pub use condition::{Condition, Problem};
pub use configs::{AlterRefusal, AlterRequest, RequestedChange, RequestedEdit};
pub use delay::pending::PendingRefusal;
pub use log_dirs::{LogDirs, OfflineLogDir, ReplicaHealth};
pub use moves::{Move, MoveRefusal};
pub use offsets::OffsetRefusal;
pub use relay::RELAYED;
pub use starting::{NodeMessages, Starting, Waiting};
pub use tokens::TokenRefusal;
pub use topic_table::{Topic, TopicRef, TopicTable};
pub use topics::{CreateTopic, GrowTopic, TopicRefusal, is_internal};

// Types of the layers below for front ends, which do not depend on those layers.
pub use log::{
    AppendError, LogDir, LogError, Marker, ProducerEntry, RecordFault, Region, Slice, Wait,
};
pub use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
pub use metadata::{
    BrokerImage, ConfigResource, CreatedTopic, Endpoint, Feature, Image, MemberStatus, NewReplicas,
    NodeId, PartitionImage, QuorumStatus, Refusal, Security, TopicId, TopicImage, check_topic_name,
};
pub use replication::{
    AnswerFault, AnswerPart, AnswerRecords, AppendRefusal, Appended, FollowerAnswer,
    FollowerRefusal, NoMember, Partition, ReplicaFetch, ReplicaPlace, Storage, Traffic,
};
pub use {access, config, security};
