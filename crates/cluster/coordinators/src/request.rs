//! Requests to a shard. They own their data: front ends copy it, so that a group never keeps a
//! receive buffer alive.

use crate::error::GroupError;
pub use crate::group::protocol::Protocol;
use crate::group::state::GroupState;
use crate::managed::kind::GroupType;
use crate::managed::messages::Heartbeat;
use crate::managed::share_topics::ShareChange;
use crate::member_list;
use crate::reply::{GroupDescription, GroupReply, JoinError, PartitionResult, TopicResult};
use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use std::sync::Arc;

/// A request to one group; `List` goes to the whole shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRequest {
    /// Joins the group, or its next generation.
    Join(JoinRequest),
    /// Fetches the member's assignment. The leader's request also brings the assignment of all
    /// members.
    Sync(SyncRequest),
    /// Keeps the session alive. The reply says whether the group is rebalancing.
    Heartbeat(HeartbeatRequest),
    /// Removes members.
    Leave(LeaveRequest),
    /// Describes a group and its members.
    Describe {
        /// The group.
        group_id: String,
    },
    /// Lists the groups of this shard.
    List(ListFilter),
    /// Deletes an empty group and its offsets.
    Delete {
        /// The group.
        group_id: String,
    },
    /// Commits offsets.
    CommitOffsets(CommitOffsets),
    /// Reads committed offsets.
    FetchOffsets(FetchOffsets),
    /// Deletes committed offsets.
    DeleteOffsets(DeleteOffsets),
    /// Joins, stays in or leaves a managed group.
    ManagedHeartbeat(Box<Heartbeat>),
    /// Describes a managed group.
    DescribeManaged {
        /// The group.
        group_id: String,
        /// The type that it must have.
        kind: GroupType,
    },
    /// Reads or changes the topics of a share group.
    ShareTopics {
        /// The group.
        group_id: String,
        /// The change.
        change: ShareChange,
    },
    /// Reads or changes the member list of a group.
    MemberList {
        /// The group.
        group_id: String,
        /// The request.
        call: Box<member_list::MemberListRequest>,
    },
}

/// JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// The group.
    pub group_id: String,
    /// The member id, empty for a member that has none yet.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client id, `""` if none was sent.
    pub client_id: String,
    /// The client's address as Kafka shows it (`/127.0.0.1`).
    pub client_host: String,
    /// The member is removed after this time without a heartbeat.
    pub session_timeout_ms: i32,
    /// How long a rebalance waits for the member. The session timeout in version 0.
    pub rebalance_timeout_ms: i32,
    /// `consumer`, `connect`, ...
    pub protocol_type: String,
    /// The member's protocols, in order of preference.
    pub protocols: Vec<Protocol>,
    /// From version 4: a new dynamic member first gets an id and has to join again with it.
    pub requires_known_member_id: bool,
    /// From version 9: the reply can tell a static leader that returns to keep the assignment.
    pub supports_skip_assignment: bool,
    /// Random bits for the id of a new member.
    pub random: u128,
}

/// One member's part of an assignment, opaque.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The member.
    pub member_id: String,
    /// Its assignment.
    pub assignment: Arc<[u8]>,
}

/// SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncRequest {
    /// The group.
    pub group_id: String,
    /// The member.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The generation the assignment is for.
    pub generation: i32,
    /// From version 5. Must match the group's.
    pub protocol_type: Option<String>,
    /// From version 5. Must match the group's.
    pub protocol_name: Option<String>,
    /// The assignment of all members. Ignored unless the leader sends it.
    pub assignments: Vec<Assignment>,
}

/// Heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatRequest {
    /// The group.
    pub group_id: String,
    /// The member.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's generation.
    pub generation: i32,
}

/// LeaveGroup. Versions 0 to 2 name one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaveRequest {
    /// The group.
    pub group_id: String,
    /// The members to remove.
    pub members: Vec<LeavingMember>,
}

/// Names a member by its member id, or by its instance id with an empty member id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeavingMember {
    /// The member id, empty when an administrator removes a static member.
    pub member_id: String,
    /// The instance id of a static member.
    pub instance_id: Option<String>,
}

/// ListGroups. An empty list matches everything. Case does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListFilter {
    /// State names as Kafka spells them.
    pub states: Vec<String>,
    /// Group types: `classic`, `consumer`, `share` or `streams`.
    pub types: Vec<String>,
    /// Whether to fill in what the members subscribe to.
    pub includes_subscriptions: bool,
}

/// OffsetCommit and TxnOffsetCommit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOffsets {
    /// The group.
    pub group_id: String,
    /// The member, empty from a simple consumer or an administrator.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The generation or member epoch, -1 from a simple consumer or an administrator.
    pub generation: i32,
    /// Versions 2 to 4: how long to keep these offsets, instead of the configured retention.
    pub retention_ms: Option<i64>,
    /// The client knows `GroupIdNotFound` and `StaleMemberEpoch`. Others get `IllegalGeneration`
    /// instead.
    pub knows_member_epochs: bool,
    /// TxnOffsetCommit: the offsets count once this producer's transaction is committed.
    pub transaction: Option<(ProducerId, ProducerEpoch)>,
    /// The offsets.
    pub topics: Vec<CommitTopic>,
}

/// The offsets of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitTopic {
    /// The topic's name.
    pub topic: String,
    /// The topic's id, if the front end knows it. It distinguishes topics of the same name.
    pub topic_id: Option<[u8; 16]>,
    /// The partitions.
    pub partitions: Vec<CommitPartition>,
}

/// The offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitPartition {
    /// The partition.
    pub partition: i32,
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, `LeaderEpoch::NONE` if unknown.
    pub leader_epoch: LeaderEpoch,
    /// The client's metadata string; null on the wire becomes an empty string.
    pub metadata: String,
}

/// OffsetFetch, for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchOffsets {
    /// The group.
    pub group_id: String,
    /// The partitions to read; `None` for all.
    pub topics: Option<Vec<TopicPartitions>>,
    /// Whether offsets that an open transaction may change are rejected.
    pub require_stable: bool,
    /// The id and epoch of the member that asks. Only managed groups check them.
    pub member: Option<(String, i32)>,
}

/// OffsetDelete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteOffsets {
    /// The group.
    pub group_id: String,
    /// The partitions whose offsets are deleted.
    pub topics: Vec<TopicPartitions>,
}

/// Some partitions of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPartitions {
    /// The topic's name.
    pub topic: String,
    /// The topic's id, if the front end knows it. Offsets committed under another id are ignored.
    pub topic_id: Option<[u8; 16]>,
    /// The partitions.
    pub partitions: Vec<i32>,
}

impl GroupRequest {
    /// The group; `None` for `List`.
    #[must_use]
    pub fn group_id(&self) -> Option<&str> {
        match self {
            Self::Join(request) => Some(&request.group_id),
            Self::Sync(request) => Some(&request.group_id),
            Self::Heartbeat(request) => Some(&request.group_id),
            Self::Leave(request) => Some(&request.group_id),
            Self::Describe { group_id }
            | Self::DescribeManaged { group_id, .. }
            | Self::ShareTopics { group_id, .. }
            | Self::MemberList { group_id, .. }
            | Self::Delete { group_id } => Some(group_id),
            Self::ManagedHeartbeat(request) => Some(&request.group_id),
            Self::List(_) => None,
            Self::CommitOffsets(request) => Some(&request.group_id),
            Self::FetchOffsets(request) => Some(&request.group_id),
            Self::DeleteOffsets(request) => Some(&request.group_id),
        }
    }

    /// Whether the request may write records.
    #[must_use]
    pub const fn may_write(&self) -> bool {
        match self {
            Self::ShareTopics { change, .. } => !matches!(change, ShareChange::None),
            Self::MemberList { call, .. } => !matches!(
                **call,
                member_list::MemberListRequest::Members
                    | member_list::MemberListRequest::Filters
                    | member_list::MemberListRequest::Observers
            ),
            Self::Heartbeat(_)
            | Self::Describe { .. }
            | Self::DescribeManaged { .. }
            | Self::List(_)
            | Self::FetchOffsets(_) => false,
            Self::Join(_)
            | Self::Sync(_)
            | Self::Leave(_)
            | Self::ManagedHeartbeat(_)
            | Self::Delete { .. }
            | Self::CommitOffsets(_)
            | Self::DeleteOffsets(_) => true,
        }
    }

    /// The reply that rejects the request with `error`. It is also used while the coordinator is
    /// loading or closed.
    #[must_use]
    pub fn error_reply(&self, error: GroupError) -> GroupReply {
        match self {
            Self::Join(request) => GroupReply::Join(Err(JoinError {
                error,
                member_id: request.member_id.as_str().into(),
            })),
            // As in Kafka: the members have to rejoin anyway, and older clients treat
            // `CoordinatorLoadInProgress` as fatal.
            Self::Sync(_) if error == GroupError::CoordinatorLoadInProgress => {
                GroupReply::Sync(Err(GroupError::RebalanceInProgress))
            }
            Self::Sync(_) => GroupReply::Sync(Err(error)),
            // As in Kafka: the member is probably still in the group, and clients treat
            // `CoordinatorLoadInProgress` as a failure.
            Self::Heartbeat(_) if error == GroupError::CoordinatorLoadInProgress => {
                GroupReply::Heartbeat(Ok(()))
            }
            Self::Heartbeat(_) => GroupReply::Heartbeat(Err(error)),
            Self::Leave(_) => GroupReply::Leave(Err(error)),
            Self::Describe { group_id } => GroupReply::Describe(GroupDescription {
                group_id: group_id.clone(),
                error: Some(error),
                state: GroupState::Dead,
                protocol_type: None,
                protocol_name: None,
                members: Vec::new(),
            }),
            Self::List(_) => GroupReply::List(Err(error)),
            Self::Delete { .. } => GroupReply::Delete(Err(error)),
            Self::CommitOffsets(request) => {
                GroupReply::CommitOffsets(commit_error_results(request, error))
            }
            Self::FetchOffsets(_) => GroupReply::FetchOffsets(Err(error)),
            Self::DeleteOffsets(_) => GroupReply::DeleteOffsets(Err(error)),
            Self::ManagedHeartbeat(_) => GroupReply::ManagedHeartbeat(Err(error.into())),
            Self::DescribeManaged { .. } => GroupReply::DescribeManaged(Err(error.into())),
            Self::ShareTopics { .. } => GroupReply::ShareTopics(Err(error)),
            Self::MemberList { .. } => GroupReply::MemberList(Err(error)),
        }
    }
}

/// The results of a rejected offset commit. Sets `error` for every partition, as the response has
/// no error for the whole request.
pub(crate) fn commit_error_results(request: &CommitOffsets, error: GroupError) -> Vec<TopicResult> {
    request
        .topics
        .iter()
        .map(|topic| TopicResult {
            topic: topic.topic.clone(),
            topic_id: topic.topic_id,
            partitions: topic
                .partitions
                .iter()
                .map(|requested| PartitionResult {
                    partition: requested.partition,
                    error: Some(error),
                })
                .collect(),
        })
        .collect()
}
