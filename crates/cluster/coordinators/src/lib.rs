//! Groups, committed offsets and transactions, as state machines without I/O.
//!
//! One [`GroupShard`] owns all groups that hash to one partition of `__consumer_offsets`
//! ([`partition_for`]). A driver passes it requests and the time. The shard returns [`Effects`]:
//! records to append to that partition, and replies to release once those records are durable. The
//! shard parks requests that have to wait under the driver's [`RequestToken`]: a join waits for the
//! other members, a sync for the leader's assignment.
//!
//! Invariants:
//! - every token handed to [`GroupShard::handle`] is answered exactly once, unless the shard is
//!   dropped without [`GroupShard::close`];
//! - generations only go up, and each generation has one assignment;
//! - replaying the records in order rebuilds every offset, and every group as of its last completed
//!   rebalance;
//! - the state holds no reference to a receive buffer.
//!
//! [`managed`] has the groups whose work the coordinator assigns: consumer, share and streams
//! groups. [`member_list`] has the members of a group that divide the partitions themselves.
//! [`transactions`] has the transaction coordinator, which is built and driven in the same way.
//!
//! Not here: clocks (the time is an argument), randomness (the driver passes it with the join),
//! wire structs, tasks, logging.

pub mod accounts;
mod config;
pub mod delay;
mod effects;
mod error;
mod group;
mod hash;
pub mod limits;
pub mod managed;
pub mod member_list;
mod offsets;
pub mod queue;
mod reply;
mod request;
pub mod schema;
mod shard;
mod timers;
pub mod transactions;

pub use config::GroupConfig;
pub use effects::{CoordinatorRecord, Effects, RequestToken};
pub use error::GroupError;
pub use group::GroupState;
pub use hash::partition_for;
pub use managed::{ShareChange, ShareTopic, ShareTopics};
pub use reply::{
    CommittedOffset, DescribedMember, FetchedPartition, FetchedTopic, GroupDescription, GroupReply,
    GroupSubscriptions, JoinError, JoinResponse, JoinedMember, LeftMember, ListedGroup,
    PartitionResult, SubscriptionMismatch, SyncResponse, TopicResult,
};
pub use request::{
    Assignment, CommitOffsets, CommitPartition, CommitTopic, DeleteOffsets, FetchOffsets,
    GroupRequest, HeartbeatRequest, JoinRequest, LeaveRequest, LeavingMember, ListFilter, Protocol,
    SyncRequest, TopicPartitions,
};
pub use shard::{GroupShard, ReplayCounts};
