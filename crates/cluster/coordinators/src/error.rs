//! Errors of group requests. The variants are named after Kafka's error codes, and the front end
//! maps them one to one.

/// Why a group request, or a part of it, was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum GroupError {
    /// The shard cannot answer now: its log failed, or the shard is being closed.
    #[error("the coordinator is not available")]
    CoordinatorNotAvailable,
    /// The shard is still being replayed.
    #[error("the coordinator is loading the group")]
    CoordinatorLoadInProgress,
    /// This broker does not coordinate the group, or no longer does.
    #[error("this broker does not coordinate the group")]
    NotCoordinator,
    /// The group has no such member.
    #[error("the group has no such member")]
    UnknownMemberId,
    /// The request names another generation than the current one.
    #[error("the request names another generation than the current one")]
    IllegalGeneration,
    /// The group is rebalancing: the member must join again.
    #[error("the group is rebalancing")]
    RebalanceInProgress,
    /// The member has another protocol type than the group, or shares no protocol with all members.
    #[error("the member shares no protocol with the other members")]
    InconsistentGroupProtocol,
    /// The session timeout is outside of the configured range.
    #[error("the session timeout is outside of the configured range")]
    InvalidSessionTimeout,
    /// The member must join again with the id that came with this answer.
    #[error("join again with the given member id")]
    MemberIdRequired,
    /// The group is full.
    #[error("the group is full")]
    GroupMaxSizeReached,
    /// Another member has taken over the instance id.
    #[error("the instance id was taken over by another member")]
    FencedInstanceId,
    /// There is no such group.
    #[error("there is no such group")]
    GroupIdNotFound,
    /// The group still has members.
    #[error("the group still has members")]
    NonEmptyGroup,
    /// The metadata string of a committed offset is too long.
    #[error("the metadata of the committed offset is too long")]
    OffsetMetadataTooLarge,
    /// The commit is too large for the offsets log, or the shard holds too many offsets.
    #[error("the offset commit is too large")]
    InvalidCommitOffsetSize,
    /// The group id is empty, which this request does not allow.
    #[error("the group id is not valid")]
    InvalidGroupId,
    /// The group is subscribed to the topic, so its offsets cannot be deleted.
    #[error("the group is subscribed to the topic")]
    GroupSubscribedToTopic,
    /// The heartbeat has another epoch than the member, which must join again.
    #[error("the member epoch is fenced")]
    FencedMemberEpoch,
    /// The request about offsets has another epoch than the member.
    #[error("the member epoch is stale")]
    StaleMemberEpoch,
    /// The member that has the instance id has not left.
    #[error("another member still uses the instance id")]
    UnreleasedInstanceId,
    /// The broker does not offer the assignor.
    #[error("there is no such assignor")]
    UnsupportedAssignor,
    /// The regular expression does not compile, or is too large.
    #[error("the regular expression is not valid")]
    InvalidRegularExpression,
    /// The topology contradicts itself, or is too large.
    #[error("the topology is not valid")]
    StreamsInvalidTopology,
    /// The request breaks a rule of its protocol, or is too large.
    #[error("the request is not valid")]
    InvalidRequest,
    /// A member of a managed group commits in a version without member epochs.
    #[error("the version of the request is too old for this group")]
    UnsupportedVersion,
    /// The protocol has no error for the reason: the group's metadata no longer fits into one
    /// record, or a pending member claims an instance id.
    #[error("the request cannot be carried out")]
    UnknownServerError,
}

impl GroupError {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_retriable(self) -> bool {
        matches!(
            self,
            Self::CoordinatorNotAvailable | Self::CoordinatorLoadInProgress | Self::NotCoordinator
        )
    }
}
