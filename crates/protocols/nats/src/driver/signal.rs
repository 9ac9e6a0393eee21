//! What the routers of two nodes tell each other.
//!
//! Signals go one way, and arrive in order or not at all. They travel by position, so new variants
//! go to the end.

use std::net::IpAddr;
use std::sync::Arc;

use actors::{Call, ServiceStats};
use gateway::PartitionId;
use serde::{Deserialize, Serialize};
use subjects::Message;

use super::group_progress::PartitionProgress;

/// Where a message goes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Address<'a> {
    /// The subject that selects its subscribers. A consumer's delivery shows them another one.
    pub target: &'a str,
    /// The topic of its stream, or else empty.
    pub topic: &'a str,
}

impl<'a> Address<'a> {
    /// That of a message which no stream has.
    pub fn plain(message: &Message<'a>) -> Address<'a> {
        Address {
            target: message.subject,
            topic: "",
        }
    }
}

/// Whether an interest is added or removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InterestChange {
    Added,
    Removed,
}

/// The name of signals on the link.
pub(crate) const SIGNAL: &str = "subjects";

impl gateway::link::Signal for Signal<'_> {
    const NAME: &'static str = SIGNAL;
}

/// A user at an address, for checking the ACLs on subjects.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub principal: Arc<str>,
    pub address: IpAddr,
}

/// A member of a queue group, or all other subscriptions of one node with one filter.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Interest {
    pub id: u64,
    pub filter: Arc<str>,
    pub queue: Option<Arc<str>>,
    /// The connection of the member, or of the first subscriber.
    pub client: u64,
    pub identity: Arc<Identity>,
}

/// A message for the subscribers of another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedMessage<'a> {
    #[serde(borrow)]
    pub message: Message<'a>,
    /// Set for a message of a stream.
    #[serde(borrow)]
    pub address: Option<Address<'a>>,
    /// Whether the subscribers outside of queue groups get it.
    pub includes_ungrouped: bool,
    /// The queue groups in which one member gets it.
    pub groups: Vec<&'a str>,
    /// It was passed on once, because a group had no member left.
    pub is_second_leg: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Signal<'a> {
    /// Asks for a `Snapshot`.
    RequestSnapshot,
    /// All interests of the sender with their version, and its address for clients.
    Snapshot(u64, Vec<Arc<Interest>>, Option<String>),
    /// One change, which leads to this version.
    AddInterest(u64, Arc<Interest>),
    RemoveInterest(u64, u64),
    /// The current version, which shows whether changes were lost.
    Heartbeat(u64),
    Message(#[serde(borrow)] ForwardedMessage<'a>),
    /// The result of a tick.
    TickResult(Message<'a>),
    /// An earlier result, for a node that has none.
    LastValue(Message<'a>),
    /// A call for the leader of this partition.
    ActorCall(i32, Call),
    /// A call or a tick for this connection of the receiver.
    WorkerCall(u64, Message<'a>),
    /// A notice for this connection of the receiver.
    Notice(u64, Message<'a>),
    /// The response of this connection of the sender.
    WorkerResponse(u64, Message<'a>),
    /// This connection of the sender has not received the work with this reply subject.
    Undelivered(u64, &'a str),
    /// This connection of the sender has ended.
    Disconnected(u64),
    Request(u64, NodeRequest),
    Response(u64, NodeResponse),
    /// How far the queue groups have got in a partition that the sender leads.
    GroupProgress(PartitionId, PartitionProgress),
    /// A user's pull, acknowledgement or answer of flow control, for the stream of this topic.
    Consume(broker::TopicId, Arc<Identity>, Message<'a>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    /// Whether the receiver knows the sender's interests up to this version.
    HasInterestVersion(u64),
    /// Waits until the receiver acts on this version of the metadata.
    AwaitMetadataVersion(u64),
    ServiceStats,
    /// So many live actors of a service.
    LiveActors(String, usize),
    /// Deletes what a service has stored in this partition.
    Purge(String, i32),
    /// Waits until the receiver follows the stored events that overlap this filter.
    AwaitFeeds(String),
}

/// A node's response to a [`NodeRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeResponse {
    Confirmed(bool),
    /// A purge is committed. Whether it has found anything.
    Purged(bool),
    /// By pattern, with the calls and errors in a second.
    ServiceStats(Vec<(Arc<str>, ServiceStats, [f64; 2])>),
    /// The key, the worker, and the calls that wait or run.
    LiveActors(Vec<(String, subjects::Peer, usize)>),
}
