//! The requests between nodes for RocketMQ. The encoding identifies variants by position, so new
//! variants go to the end.

use futures_util::future::BoxFuture;
use gateway::link::{self, Effect};
use gateway::{Pull, PullResult, Response};
use std::sync::Arc;

use broker::groups::member_list;
use bytes::Bytes;
use gateway::{StoredRecord, TopicAndPartition};
use serde::{Deserialize, Serialize};

/// Passes a half message to a producer that is connected to the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckRequest {
    pub topic: Arc<str>,
    pub half_message: StoredRecord,
    pub requires_checker: bool,
}

/// Which producers may get a transaction check.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ProducerFilter {
    /// Any producer of the topic or group.
    Any,
    /// Only those that have sent a transactional message, and so must have a transaction checker.
    WithChecker,
}

impl ProducerFilter {
    pub(crate) fn accepts(self, has_checker: bool) -> bool {
        has_checker || self == ProducerFilter::Any
    }
}

link::request!(CheckRequest, "rocketmq.check", Conditional, Data => gateway::Result<Response>);

/// A request on behalf of consumers that pull.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    MemberList(Arc<str>, member_list::MemberListRequest),
    Pull(Pull),
    Bounds(TopicAndPartition),
    Notify(Notification),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeReply {
    MemberList(member_list::MemberListResponse),
    Pulled(PullResult),
    Bounds(PartitionBounds),
    /// Whether a client got the notification.
    Delivered(bool),
}

impl link::Request for NodeRequest {
    const NAME: &'static str = "rocketmq";
    type Response = gateway::Result<NodeReply>;

    /// Classifies the request by what a repeated or late delivery between nodes could change.
    fn effect(&self) -> Effect {
        match self {
            NodeRequest::Pull(_) | NodeRequest::Bounds(_) => Effect::Read,
            // A late offset reset would move consumers that have continued since.
            NodeRequest::Notify(Notification::OffsetsReset(..)) => Effect::Write,
            NodeRequest::MemberList(..) | NodeRequest::Notify(_) => Effect::Conditional,
        }
    }
}

impl NodeReply {
    /// The messages of a pull response, which count against the memory for deliveries.
    pub(crate) fn messages(&mut self) -> &mut [StoredRecord] {
        match self {
            NodeReply::Pulled(pulled) => &mut pulled.messages,
            _ => &mut [],
        }
    }
}

/// The offset range and size of a partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct PartitionBounds {
    /// The first offset of the log.
    pub start: i64,
    /// The end of what consumers can read.
    pub end: i64,
    /// Its size on disk.
    pub bytes: u64,
}

/// A notification for clients, at whichever node they are.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Notification {
    /// A group has other members now, with this fingerprint.
    MembersChanged(Arc<str>, u64),
    /// An operator has moved a group to these offsets.
    OffsetsReset(Arc<str>, Vec<(TopicAndPartition, i64)>),
    /// A reply frame for the requester's connection with this id.
    Reply(u64, Bytes),
}

/// A front end whose clients get notifications.
pub trait NotificationSink: Send + Sync {
    /// Passes a notification on without waiting. Returns whether a client gets it.
    fn deliver(&self, notification: Notification) -> bool;
}

/// A front end whose producers can tell how a transaction has ended.
pub trait TransactionChecker: Send + Sync {
    /// Sends a transaction check for a half message to a producer on this node that passes
    /// `filter`. Returns whether there was one.
    fn send_check<'a>(
        &'a self,
        topic: &'a str,
        half: &'a StoredRecord,
        filter: ProducerFilter,
    ) -> BoxFuture<'a, bool>;
}

/// What a request shows about a producer's ability to answer transaction checks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckerSupport {
    /// The producer has only announced itself.
    Unknown,
    /// The producer has sent a transactional message, so it has a transaction checker.
    Confirmed,
}
