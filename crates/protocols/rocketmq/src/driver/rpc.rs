//! The requests between nodes for RocketMQ. The encoding identifies variants by position, so new variants go to the end.

use futures_util::future::BoxFuture;
use gateway::link::{self, Effect};
use gateway::{Pull, PullResult, Response};
use std::sync::Arc;

use broker::groups::member_list;
use bytes::Bytes;
use gateway::{Stored, TopicAndPartition};
use serde::{Deserialize, Serialize};

/// Passes a half message to a producer that is connected to the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckRequest {
    pub topic: Arc<str>,
    pub half: Stored,
    pub only_proven: bool,
}

link::request!(CheckRequest, "rocketmq.check", Conditional, Data => gateway::Result<Response>);

/// A request on behalf of consumers that pull.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    MemberList(Arc<str>, member_list::Call),
    Pull(Pull),
    Bounds(TopicAndPartition),
    Notify(Notification),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeReply {
    MemberList(member_list::Answer),
    Pulled(PullResult),
    Bounds(Bounds),
    /// Whether a client got the notification.
    Delivered(bool),
}

impl link::Request for NodeRequest {
    const NAME: &'static str = "rocketmq";
    type Response = gateway::Result<NodeReply>;

    fn effect(&self) -> Effect {
        match self {
            NodeRequest::Pull(_) | NodeRequest::Bounds(_) => Effect::Read,
            // A late one would move consumers that have gone on since.
            NodeRequest::Notify(Notification::Moved(..)) => Effect::Write,
            NodeRequest::MemberList(..) | NodeRequest::Notify(_) => Effect::Conditional,
        }
    }
}

impl NodeReply {
    /// Its messages, which count against the memory for deliveries.
    pub(crate) fn messages(&mut self) -> &mut [Stored] {
        match self {
            NodeReply::Pulled(pulled) => &mut pulled.messages,
            _ => &mut [],
        }
    }
}

/// The extent of a partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Bounds {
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
    Changed(Arc<str>, u64),
    /// An operator has moved a group to these offsets.
    Moved(Arc<str>, Vec<(TopicAndPartition, i64)>),
    /// Bytes for the connection with this number.
    Reply(u64, Bytes),
}

/// A front end whose clients get notifications.
pub trait NotificationSink: Send + Sync {
    /// Passes a notification on without waiting. Returns whether a client gets it.
    fn deliver(&self, notification: Notification) -> bool;
}

/// A front end whose producers can tell how a transaction has ended.
pub trait Checker: Send + Sync {
    /// Passes a half message to a producer that is connected to this node. Returns whether there was one.
    /// With `only_proven`, it has to be one that has used transactions.
    fn ask<'a>(
        &'a self,
        topic: &'a str,
        half: &'a Stored,
        only_proven: bool,
    ) -> BoxFuture<'a, bool>;
}
