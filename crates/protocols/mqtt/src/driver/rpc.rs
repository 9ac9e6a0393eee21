//! The requests between nodes about sessions and shared subscriptions.

use std::sync::Arc;

use gateway::link::{self, Effect};
use gateway::{Disposition, Eviction, PartitionId, Response, Result};
use serde::{Deserialize, Serialize};

use super::turns::Demand;
use crate::machine::{Reply, Request};

/// A request to a shard of the sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShardRequest(pub i32, pub Request);

impl link::Request for ShardRequest {
    const NAME: &'static str = "mqtt.shard";
    type Response = Result<Reply>;

    /// A late claim or deletion would end the session that the client has begun at another node.
    /// Other changes name their holder.
    fn effect(&self) -> Effect {
        let ShardRequest(_, request) = self;
        match request.without_epochs() {
            Request::Claim(..) | Request::Delete(_) => Effect::IdempotentWrite,
            _ => Effect::Conditional,
        }
    }
}

/// Ends the connections with these tokens, and waits until they have released their sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Evict(pub Vec<u64>, pub Eviction);

link::request!(Evict, "mqtt.evict", Conditional, Data => Result<Response>);

/// The queue of a shared subscription in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct SharedQueue {
    pub name: Arc<str>,
    pub partition: PartitionId,
}

/// What a node wants from the queue of a shared subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SharedInterest {
    pub queue: SharedQueue,
    pub demand: Demand,
    /// The prefix of the partition's mapping.
    pub prefix: Arc<str>,
    pub filter: Arc<str>,
}

/// Leases the records that a filter selects, and waits briefly for the first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseShared {
    pub interest: SharedInterest,
    pub token: i64,
}

link::request!(LeaseShared, "mqtt.lease", Conditional, Data => Result<Response>);

/// Waits long for a record that the sender could lease, and replies whether there is one. It leases
/// nothing, so no message is locked for a sender that has died or lost interest meanwhile.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AwaitShared(pub SharedInterest);

link::request!(AwaitShared, "mqtt.await_shared", Read, Data => Result<bool>);

/// Settles leases, given their offsets and tokens.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settle {
    pub queue: SharedQueue,
    pub dispositions: Vec<(i64, i64, Disposition)>,
}

link::request!(Settle, "mqtt.settle", Conditional, Data => Result<Response>);

/// Asks for which MQTT topics a node has members of a shared subscription that are ready to
/// receive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadinessRequest {
    pub generation: u64,
    pub topic: Arc<str>,
    pub names: Vec<Box<str>>,
}

link::request!(ReadinessRequest, "mqtt.readiness", Read, Data => Result<Reply>);

/// Tells a node that the shared subscription with this generation has a new member, or one that
/// takes messages again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberReturned(pub u64);

link::request!(MemberReturned, "mqtt.member_returned", Conditional, Data => Result<Response>);
