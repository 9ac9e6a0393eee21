//! What nodes ask of each other about sessions and shared subscriptions.

use std::sync::Arc;

use gateway::rpc::{self, Effect, Rpc};
use gateway::{Disposition, Eviction, PartitionId, Response};
use serde::{Deserialize, Serialize};

use crate::machine::{Reply, Request};

impl rpc::Reply for Reply {
    const ID: &'static [u8] = &[4];
}

/// A request to a shard of the sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AskShard(pub i32, pub Request);

impl Rpc for AskShard {
    const ID: &'static [u8] = &[18, 0];
    type Reply = Reply;

    /// A late claim or deletion would end the session that the client has begun at another node. Other changes name their holder.
    fn effect(&self) -> Effect {
        match self.1.plain() {
            Request::Claim(..) | Request::Delete(_) => Effect::Write(None),
            _ => Effect::Other,
        }
    }
}

/// Ends the connections with these tokens, and waits until they have released their sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Evict(pub Vec<u64>, pub Eviction);

impl Rpc for Evict {
    const ID: &'static [u8] = &[18, 1];
    type Reply = Response;
}

/// The queue of a shared subscription in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SharedQueue {
    pub name: Arc<str>,
    pub partition: PartitionId,
}

/// Leases the records that a filter selects, and waits for the first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseShared {
    pub queue: SharedQueue,
    pub token: i64,
    pub count: usize,
    pub prefix: Arc<str>,
    pub filter: Arc<str>,
}

impl Rpc for LeaseShared {
    const ID: &'static [u8] = &[18, 3];
    type Reply = Response;

    fn effect(&self) -> Effect {
        Effect::Lease
    }
}

/// Decides about leases, given their offsets and tokens.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settle {
    pub queue: SharedQueue,
    pub dispositions: Vec<(i64, i64, Disposition)>,
}

impl Rpc for Settle {
    const ID: &'static [u8] = &[18, 4];
    type Reply = Response;
}

/// Asks which names of a topic the node's members of a share take.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AskReadiness {
    pub generation: u64,
    pub topic: Arc<str>,
    pub names: Vec<Box<str>>,
}

impl Rpc for AskReadiness {
    const ID: &'static [u8] = &[18, 6];
    type Reply = Reply;
}

/// Tells a node that the shared subscription with this generation has a new member, or one that takes messages again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberReturned(pub u64);

impl Rpc for MemberReturned {
    const ID: &'static [u8] = &[18, 7];
    type Reply = Response;
}
