//! Replies of a shard. Each says whether the request succeeded, and the front end translates it.

use crate::error::GroupError;
use crate::group::state::GroupState;
use crate::managed::description::ManagedGroupDescription;
use crate::managed::error::DetailedGroupError;
use crate::managed::messages::HeartbeatReply;
use crate::managed::share_topics::ShareTopics;
use crate::member_list;
use records::{LeaderEpoch, Offset, Timestamp};
use std::sync::Arc;

/// The reply to the [`GroupRequest`](crate::GroupRequest) of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupReply {
    /// To a join.
    Join(Result<JoinResponse, JoinError>),
    /// To a sync.
    Sync(Result<SyncResponse, GroupError>),
    /// To a heartbeat.
    Heartbeat(Result<(), GroupError>),
    /// To a leave: one outcome per named member, in their order.
    Leave(Result<Vec<LeftMember>, GroupError>),
    /// To a describe.
    Describe(GroupDescription),
    /// To a list.
    List(Result<Vec<ListedGroup>, GroupError>),
    /// To the deletion of a group.
    Delete(Result<(), GroupError>),
    /// To a commit: one outcome per partition, in their order.
    CommitOffsets(Vec<TopicResult>),
    /// To a fetch: listed topics in their order, or everything.
    FetchOffsets(Result<Vec<FetchedTopic>, GroupError>),
    /// To the deletion of offsets.
    DeleteOffsets(Result<Vec<TopicResult>, GroupError>),
    /// To a heartbeat in a managed group.
    ManagedHeartbeat(Result<HeartbeatReply, DetailedGroupError>),
    /// To the describe of a managed group.
    DescribeManaged(Result<ManagedGroupDescription, DetailedGroupError>),
    /// To a request about the topics of a share group.
    ShareTopics(Result<ShareTopics, GroupError>),
    /// To a call to a member list.
    MemberList(Result<member_list::MemberListResponse, GroupError>),
}

/// A member joined a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    /// The generation.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: Option<Arc<str>>,
    /// The protocol all members use in this generation.
    pub protocol_name: Option<Arc<str>>,
    /// The leader's member id.
    pub leader: Arc<str>,
    /// This member's id.
    pub member_id: Arc<str>,
    /// All members, for the leader; empty for others.
    pub members: Vec<JoinedMember>,
    /// From version 9: the leader must not assign again.
    pub skip_assignment: bool,
}

/// A member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// The member.
    pub member_id: Arc<str>,
    /// Its instance id if it is static.
    pub instance_id: Option<Arc<str>>,
    /// Its metadata under the chosen protocol.
    pub metadata: Arc<[u8]>,
}

/// A join that was rejected, or has to be repeated with the given member id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinError {
    /// The reason.
    pub error: GroupError,
    /// The member id for the response: a new one with `MemberIdRequired`, else that of the request.
    pub member_id: Arc<str>,
}

/// A member's part of the assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncResponse {
    /// The group's protocol type.
    pub protocol_type: Option<Arc<str>>,
    /// The protocol of this generation.
    pub protocol_name: Option<Arc<str>>,
    /// The member's assignment, opaque; empty if the leader gave none.
    pub assignment: Arc<[u8]>,
}

/// The outcome for one member of a leave request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftMember {
    /// As it was sent.
    pub member_id: String,
    /// As it was sent.
    pub instance_id: Option<String>,
    /// Why it was not removed.
    pub error: Option<GroupError>,
}

/// The description of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group.
    pub group_id: String,
    /// Why there is no description. With `GroupIdNotFound` the state is `Dead`, which
    /// DescribeGroups shows without an error before version 6.
    pub error: Option<GroupError>,
    /// Its state.
    pub state: GroupState,
    /// Its protocol type; none for a simple group.
    pub protocol_type: Option<Arc<str>>,
    /// The protocol; `None` unless the group is stable.
    pub protocol_name: Option<Arc<str>>,
    /// Its members.
    pub members: Vec<DescribedMember>,
}

/// The description of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// The member id.
    pub member_id: Arc<str>,
    /// The instance id of a static member.
    pub instance_id: Option<Arc<str>>,
    /// The client id it joined with.
    pub client_id: Arc<str>,
    /// The address it joined from.
    pub client_host: Arc<str>,
    /// Its metadata under the chosen protocol; empty unless the group is stable.
    pub metadata: Arc<[u8]>,
    /// Its assignment of the last generation that was completed.
    pub assignment: Arc<[u8]>,
}

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group.
    pub group_id: Arc<str>,
    /// Its protocol type; none (`""` on the wire) for a simple group.
    pub protocol_type: Option<Arc<str>>,
    /// Its state.
    pub state: GroupState,
    /// Its type: `classic`, `consumer`, `share` or `streams`.
    pub group_type: &'static str,
    /// The number of its members.
    pub members: usize,
    /// Empty unless the filter has asked for them.
    pub subscriptions: GroupSubscriptions,
}

/// What the members of a group subscribe to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSubscriptions {
    /// The topics that any member names, in order.
    pub topics: Vec<Arc<str>>,
    /// How the members differ.
    pub mismatch: Option<SubscriptionMismatch>,
    /// The topics and the texts of their filters.
    pub filters: Vec<(Arc<str>, String)>,
}

/// How the subscriptions of a group's members differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionMismatch {
    /// Observers (consumers of queues) use the same group id as the members, but store their
    /// progress elsewhere.
    Protocols,
    /// They have different filters for one topic.
    Filters,
    /// They subscribe to different topics, and divide the partitions as if they did not.
    UnassignedTopics,
    /// They subscribe to different topics, and their assignor knows that.
    Topics,
}

/// Outcomes for some partitions of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicResult {
    /// The topic, as it was sent.
    pub topic: String,
    /// Its id, as it was sent.
    pub topic_id: Option<[u8; 16]>,
    /// The partitions, in the order they were sent.
    pub partitions: Vec<PartitionResult>,
}

/// The outcome for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionResult {
    /// The partition.
    pub partition: i32,
    /// Why it failed, if it did.
    pub error: Option<GroupError>,
}

/// Stored offsets of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedTopic {
    /// The topic.
    pub topic: String,
    /// Its id, as it was sent. In a fetch of all topics, the id of the last commit.
    pub topic_id: Option<[u8; 16]>,
    /// The partitions.
    pub partitions: Vec<FetchedPartition>,
}

/// The stored offset of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedPartition {
    /// The partition.
    pub partition: i32,
    /// The offset, if there is one.
    pub offset: Option<CommittedOffset>,
    /// An open transaction may change the offset, and the request asked for stable ones.
    pub is_unstable: bool,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, `LeaderEpoch::NONE` if unknown.
    pub leader_epoch: LeaderEpoch,
    /// The epoch that the partition was in at the commit, `LeaderEpoch::NONE` if unknown. Clients
    /// never see it.
    pub commit_leader_epoch: LeaderEpoch,
    /// The client's metadata string.
    pub metadata: Box<str>,
    /// When it was committed.
    pub commit_timestamp: Timestamp,
    /// When it expires, if the commit set that (versions 2 to 4).
    pub expire_timestamp: Option<Timestamp>,
    /// The topic's id at the time of the commit, if it was known.
    pub topic_id: Option<[u8; 16]>,
}

impl GroupReply {
    /// Replaces a successful outcome by `error`, because the request's records could not be made
    /// durable. An outcome that is an error already stays.
    #[must_use]
    pub fn into_error(self, error: GroupError) -> Self {
        match self {
            Self::Join(Ok(joined)) => Self::Join(Err(JoinError {
                error,
                member_id: joined.member_id,
            })),
            Self::Sync(Ok(_)) => Self::Sync(Err(error)),
            Self::Heartbeat(Ok(())) => Self::Heartbeat(Err(error)),
            Self::Leave(Ok(_)) => Self::Leave(Err(error)),
            Self::Describe(description) if description.error.is_none() => {
                Self::Describe(GroupDescription {
                    error: Some(error),
                    state: GroupState::Dead,
                    protocol_type: None,
                    protocol_name: None,
                    members: Vec::new(),
                    ..description
                })
            }
            Self::List(Ok(_)) => Self::List(Err(error)),
            Self::Delete(Ok(())) => Self::Delete(Err(error)),
            Self::CommitOffsets(mut topics) => {
                for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    partition.error.get_or_insert(error);
                }
                Self::CommitOffsets(topics)
            }
            Self::FetchOffsets(Ok(_)) => Self::FetchOffsets(Err(error)),
            Self::DeleteOffsets(Ok(_)) => Self::DeleteOffsets(Err(error)),
            Self::ManagedHeartbeat(outcome) => {
                Self::ManagedHeartbeat(outcome.and(Err(error.into())))
            }
            Self::DescribeManaged(outcome) => Self::DescribeManaged(outcome.and(Err(error.into()))),
            Self::ShareTopics(outcome) => Self::ShareTopics(outcome.and(Err(error))),
            Self::MemberList(outcome) => Self::MemberList(outcome.and(Err(error))),
            failed @ (Self::Join(Err(_))
            | Self::Sync(Err(_))
            | Self::Heartbeat(Err(_))
            | Self::Leave(Err(_))
            | Self::Describe(_)
            | Self::List(Err(_))
            | Self::Delete(Err(_))
            | Self::FetchOffsets(Err(_))
            | Self::DeleteOffsets(Err(_))) => failed,
        }
    }
}
