//! A client of Kafka's protocol: used between nodes, by the command line and by tests.
//!
//! From below: [`Connection`] (one node: negotiation, pipelining, deadlines), [`Cluster`] (many
//! nodes: metadata, leaders, coordinators, retries), and on it [`Producer`], [`Consumer`],
//! [`GroupConsumer`] and [`Admin`].
//!
//! Time, sockets and randomness come from `env`. Memory is bounded: the producer by a budget that
//! its callers wait for, the consumer by what it asks for, a connection by the frames in flight.
//!
//! Deliberately absent: transactions, login and TLS (they come with the issues that serve them),
//! and any state that outlives the process.

mod admin;
mod backoff;
mod bootstrap;
mod cluster;
mod connection;
mod consumer;
mod error;
mod group;
mod metadata;
mod murmur2;
mod node;
mod offsets;
mod options;
mod producer;
mod queues;
#[cfg(test)]
mod testing;
mod transactions;

pub use admin::{
    Admin, ClusterNodes, CommittedOffset, ConfigChange, ConfigEntry, ConfigResource,
    ConfigResourceKind, CreatedTopic, GroupDescription, GroupKind, GroupListing, GroupMember,
    LogDir, LogDirReplica, NewTopic, QuorumMembers, ShareOffset,
};
pub use cluster::{Cluster, CoordinatorKind};
pub use connection::{Connection, Login, Versions};
pub use consumer::{
    AbortFilter, ConsumedRecord, Consumer, ConsumerOptions, OffsetReset, PartitionState,
};
pub use error::ClientError;
pub use group::{GroupConsumer, GroupOptions, Subscriber, range_assignment};
pub use metadata::{Broker, ClusterInfo, Partition, Topic, TopicPartition};
pub use murmur2::{murmur2, partition_for_key};
pub use node::{
    ReplicaFault, ReplicaFetch, ReplicaFetchError, ReplicaFetched, ReplicaPart, ReplicaPlace,
    ReplicaRecords,
};
pub use offsets::{Isolation, ListedOffset, OffsetSpec};
pub use options::{ClientOptions, Pipes};
pub use producer::{Acks, Delivered, Delivery, NewRecord, Producer, ProducerOptions, RecordHeader};
pub use transactions::{EndOfTransaction, NoMember, TransactionMember};
