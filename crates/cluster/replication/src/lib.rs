//! Replication of partitions: which node has which records, and when they are committed.
//!
//! [`machine`] is the state machine, without I/O. A [`Partition`] is the replica on this node: it
//! runs that state machine over one [`log::Log`], as leader or follower. The [`Replicator`] has the
//! streams to followers, and the tasks that copy from leaders. A partition never calls it, but
//! leaves work for it in the [`ReplicationContext`].
//!
//! A partition with one replica is a leader without followers. Its high watermark follows its own
//! durable end offset, and the [`Replicator`] does nothing for it.
//!
//! This crate does not know what a record means, who may write, or how a client is answered.

pub mod machine;
mod partition;
mod replicator;
mod throttle;
mod waiters;

pub use client::ReplicaPosition;
pub use partition::append_blocker::AppendBlocker;
pub use partition::context::{Peer, ReplicationContext};
pub use partition::response::{FollowerBatches, FollowerFetchError, FollowerResponse};
pub use partition::session::PartitionLookup;
pub use partition::traffic::ClientTraffic;
pub use partition::{
    AckError, AppendedBatches, LeadershipLost, LogSummary, Partition, PartitionAppendError,
    PartitionId, Storage, StreamOwner,
};
pub use replicator::{
    FollowerStream, OPEN_STREAM, Replicator, ReportReader, encode_response_header,
};
pub use throttle::PartitionThrottle;
pub use waiters::{WaiterGuard, WaiterKey, Waiters};

pub use partition::{CountedRange, RangeCache};
