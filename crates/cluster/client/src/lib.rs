//! A client of Kafka's protocol: used between nodes, by the command line and by tests.
//!
//! The layers, from the bottom: [`Connection`] (one node: negotiation, pipelining, deadlines),
//! [`Cluster`] (many nodes: metadata, leaders, coordinators, retries), and on top of that
//! [`Producer`], [`Consumer`], [`GroupConsumer`] and [`Admin`].
//!
//! Time, sockets and randomness come from `env`. Memory is bounded: the producer by a budget that
//! its callers wait for, the consumer by what it asks for, a connection by the frames in flight.
//!
//! Deliberately absent: a transactional producer, and any state that outlives the process.

mod admin;
mod batches;
mod bootstrap;
mod cluster;
mod connection;
mod consumer;
mod error;
mod group;
mod metadata;
mod node;
mod offsets;
mod options;
mod producer;
mod ranges;
#[cfg(test)]
mod testing;

pub use admin::Admin;
pub use admin::configs::{ConfigChange, ConfigEntry, ConfigResource, ConfigResourceKind};
pub use admin::description::{GroupDescription, GroupKind, GroupMember};
pub use admin::group_kinds::ShareOffset;
pub use admin::group_offsets::CommittedOffset;
pub use admin::groups::GroupListing;
pub use admin::log_dirs::{LogDir, LogDirReplica};
pub use admin::nodes::{ClusterNodes, QuorumMembers};
pub use admin::reset::{PlannedOffset, ResetTarget};
pub use admin::topics::{CreatedTopic, NewTopic};
pub use batches::{AppendError, Appended};
pub use cluster::{Cluster, CoordinatorKind};
pub use connection::Connection;
pub use connection::versions::Versions;
pub use consumer::options::{ConsumerOptions, OffsetReset};
pub use consumer::partition::{ConsumedRecord, PartitionState};
pub use consumer::{AbortFilter, Consumer};
pub use error::ClientError;
pub use group::options::GroupOptions;
pub use group::{GroupConsumer, Subscriber, range_assignment};
pub use metadata::{Broker, ClusterInfo, Partition, Topic, TopicPartition};
pub use node::{
    ReplicaFetchError, ReplicaPartitionResponse, ReplicaPosition, ReplicaRecords, open_node_stream,
};
pub use offsets::{Isolation, ListedOffset, OffsetSpec};
pub use options::{ClientOptions, Dialer, Login, PendingToken, Pipes, TokenSource};
pub use producer::Producer;
pub use producer::delivery::{Delivered, Delivery};
pub use producer::options::{Acks, ProducerOptions};
pub use producer::record::{NewRecord, RecordHeader};
pub use ranges::{OffsetRanges, RangeReadError, RangeReader, resolve_ranges};
pub use records::murmur2::{murmur2, partition_for_key};
