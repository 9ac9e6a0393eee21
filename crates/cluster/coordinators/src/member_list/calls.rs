//! The requests to a member list, and their response.
//!
//! They are sent between nodes in a positional encoding, and [`ManagedMember`] and [`Filter`] are
//! stored in it. So add new variants at the end.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A topic and a partition.
pub type RocketMqQueue = (Arc<str>, i32);

/// Topics, each with some partitions.
pub type Queues = Vec<(Arc<str>, Vec<i32>)>;

/// Topics, each with a filter.
pub type Filters = Vec<(Arc<str>, Filter)>;

/// A request about the member list of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberListRequest {
    /// Adds a member, or renews its membership.
    Register(MemberRegistration),
    /// Removes the member with this id and this connection.
    Leave(Arc<str>, u64),
    /// Reads the members.
    Members,
    /// Reads the filters.
    Filters,
    /// Takes or renews locks for a client.
    Lock(Arc<str>, Vec<RocketMqQueue>),
    /// Ends locks of a client.
    Unlock(Arc<str>, Vec<RocketMqQueue>),
    /// Commits offsets, also while the group has members.
    Commit(Vec<Commit>),
    /// Reads the observers, as [`MemberListResponse::members`]. It needs `Level::FRAMES`.
    Observers,
}

/// A node's report that one of its clients is in the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRegistration {
    /// The client.
    pub member: Member,
    /// The partitions that it reads, for tools.
    pub queues: Queues,
    /// Its filter for each topic. An observer gives only a checksum of each text.
    pub filters: Filters,
    /// A random number that stands for its connection.
    pub connection: u64,
    /// The node only repeats what the client has said before.
    pub is_renewal: bool,
    /// The client consumes the queues of a share group, and only appears in descriptions.
    pub is_observer: bool,
}

/// A client in a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its client id.
    pub id: Arc<str>,
    /// Its address.
    pub host: Arc<str>,
    /// What else its front end shows of it.
    pub profile: Arc<str>,
}

/// The filter of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Filter {
    /// Whether the text is a condition in SQL. Otherwise it lists tags.
    pub is_sql: bool,
    /// The expression.
    pub text: Arc<str>,
}

/// An offset to commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// Its partition.
    pub queue: RocketMqQueue,
    /// The id of the topic.
    pub topic_id: [u8; 16],
    /// The next offset to read.
    pub offset: i64,
}

/// The response to any request. Only the fields that the request asks for are filled in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberListResponse {
    /// After [`MemberListRequest::Register`] and [`MemberListRequest::Leave`], a number that
    /// changes with the set of members.
    pub fingerprint: u64,
    /// The call has changed that set.
    pub is_changed: bool,
    /// The members.
    pub members: Vec<Member>,
    /// The filters of the members. A topic occurs again if they disagree.
    pub filters: Filters,
    /// The locks that were granted.
    pub locked: Vec<RocketMqQueue>,
}
