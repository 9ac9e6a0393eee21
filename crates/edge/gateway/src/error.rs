//! Why an operation fails, and how the errors of the layers below map to that.

use broker::topology::TopologyError;
use std::fmt::Display;

use broker::access::PolicyError;
use broker::admin::{AdminError, PolicyChangeError};
use broker::error::{PartitionError, PartitionReadError, QuorumUnavailable};
use broker::groups::GroupError;
use broker::queues::SettleError;
use broker::{AppendError, ControllerError, PartitionAppendError, PendingMessageError, TopicError};
use client::ClientError;
use serde::{Deserialize, Serialize};
use wire::ErrorCode;

/// The result of a gateway operation.
pub type Result<T> = std::result::Result<T, Error>;

/// The category of an error, from which each protocol chooses its own error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "i32", into = "i32")]
pub enum Kind {
    /// The request is malformed.
    Invalid,
    /// The group is of another kind.
    BadGroup,
    /// The half message was already committed or rolled back, with the opposite outcome.
    Ended,
    /// The filter cannot be read.
    BadFilter,
    /// The topic refuses the timestamp.
    BadTime,
    /// The lease has ended.
    NotHeld,
    /// The state of a topic or a group does not allow it.
    Conflict,
    /// The partition has no such offset.
    OutOfRange,
    /// The caller lacks a permission.
    Denied,
    /// There is no such group, partition or node.
    NotFound,
    /// There is no such topic.
    NoTopic,
    /// The group has committed no offset.
    NoOffset,
    /// The partition has other records of this producer id, or of this idempotency key.
    OutOfSequence,
    /// The records are above a limit.
    TooLarge,
    /// A quota or a limit is used up for now.
    Busy,
    /// Something is broken.
    Failed,
    /// A leader is missing or changing. The gateway retries a request only after this kind of
    /// error.
    Unavailable,
    /// The replicas did not respond in time. The operation may have happened.
    TimedOut,
    /// The node does not know the request, because it lacks that protocol or runs an older release.
    Unsupported,
}

/// The wire code of each error kind. A mirror reads the codes of another cluster, whose release may
/// differ, so they never change.
const WIRE_CODES: [(Kind, i32); 19] = [
    (Kind::Invalid, 40000),
    (Kind::BadGroup, 40003),
    (Kind::Ended, 40008),
    (Kind::BadFilter, 40010),
    (Kind::BadTime, 40012),
    (Kind::NotHeld, 40013),
    (Kind::Conflict, 40014),
    (Kind::OutOfRange, 40019),
    (Kind::Denied, 40300),
    (Kind::NotFound, 40400),
    (Kind::NoTopic, 40402),
    (Kind::NoOffset, 40404),
    (Kind::OutOfSequence, 40900),
    (Kind::TooLarge, 41301),
    (Kind::Busy, 42900),
    (Kind::Failed, 50000),
    (Kind::Unavailable, 50001),
    (Kind::Unsupported, 50100),
    (Kind::TimedOut, 50400),
];

impl From<i32> for Kind {
    fn from(number: i32) -> Kind {
        WIRE_CODES
            .iter()
            .find(|(_, wire_code)| *wire_code == number)
            .map_or(Kind::Failed, |(kind, _)| *kind)
    }
}

impl From<Kind> for i32 {
    fn from(kind: Kind) -> i32 {
        WIRE_CODES
            .iter()
            .find(|(listed_kind, _)| *listed_kind == kind)
            .map_or(0, |(_, number)| *number)
    }
}

impl From<link::CallError> for Error {
    /// Classifies a failed call to another node. Only `Unavailable` is retried, so a timeout, a
    /// malformed message or an unsupported request gets another kind.
    fn from(error: link::CallError) -> Error {
        use link::{CallError, FailureCause, Rejection};

        let kind = match error {
            CallError::Rejected(Rejection::Unsupported) => Kind::Unsupported,
            CallError::OutcomeUnknown(
                FailureCause::TimedOut | FailureCause::Aborted(Rejection::Expired),
            ) => Kind::TimedOut,
            CallError::NotSent(FailureCause::Malformed)
            | CallError::OutcomeUnknown(FailureCause::Malformed) => Kind::Failed,
            _ => Kind::Unavailable,
        };
        kind.error(error)
    }
}

/// The error of a gateway operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Error {
    /// Its kind.
    pub kind: Kind,
    /// Its cause, for people.
    pub message: String,
}

impl Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl Kind {
    /// Creates an error of this kind.
    pub fn error(self, message: impl Display) -> Error {
        Error {
            kind: self,
            message: message.to_string(),
        }
    }

    /// Fails with an error of this kind if `condition` is false.
    pub fn ensure(self, condition: bool, message: impl Display) -> Result<()> {
        if condition {
            Ok(())
        } else {
            Err(self.error(message))
        }
    }

    /// Maps a Kafka error code to a kind.
    ///
    /// An unknown topic counts as `Unavailable`: callers have found the topic in this node's
    /// metadata, so the other node is only behind.
    fn from_kafka_code(code: ErrorCode) -> Kind {
        use ErrorCode as Kafka;
        match code {
            Kafka::GroupIdNotFound => Kind::NotFound,
            Kafka::NonEmptyGroup | Kafka::UnknownMemberId | Kafka::RebalanceInProgress => {
                Kind::Conflict
            }
            Kafka::MessageTooLarge | Kafka::RecordListTooLarge => Kind::TooLarge,
            Kafka::UnknownServerError | Kafka::CorruptMessage => Kind::Failed,
            code if code.is_retriable() => Kind::Unavailable,
            _ => Kind::Invalid,
        }
    }
}

impl Error {
    /// Logs and counts the error if a limit caused it. A protocol calls this when it reports the
    /// error to its client.
    pub fn record_if_limit_exceeded(&self, protocol: &'static str) {
        if matches!(self.kind, Kind::TooLarge | Kind::Busy) {
            broker::refusals::record_limit_hit(protocol, &self.message);
        }
    }

    /// Whether it is of this kind.
    #[must_use]
    pub fn is(&self, kind: Kind) -> bool {
        self.kind == kind
    }

    /// Whether an append has certainly stored nothing, and a retry would fail too.
    #[must_use]
    pub fn is_permanent_rejection(&self) -> bool {
        matches!(
            self.kind,
            Kind::TooLarge | Kind::Invalid | Kind::BadTime | Kind::Conflict
        )
    }
}

/// Creates a retriable error of kind [`Kind::Unavailable`].
pub fn unavailable(reason: impl Display) -> Error {
    Kind::Unavailable.error(reason)
}

/// Creates the error for a resource that does not exist.
pub fn not_found(resource_type: &str, name: impl Display) -> Error {
    Kind::NotFound.error(format_args!("There is no {resource_type} '{name}'."))
}

/// Creates the error for a response that has the wrong type or lacks a requested part.
#[must_use]
pub fn incomplete_response() -> Error {
    Kind::Failed.error("A node left out a part of its answer.")
}

/// Converts the Kafka error code in a node's response into a result.
pub(crate) fn check_error_code(code: i16, message: Option<&str>) -> Result<()> {
    ErrorCode::from_wire(code)
        .ok()
        .map_err(|code| Kind::from_kafka_code(code).error(message.unwrap_or(code.message())))
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        let kind = match &error {
            ClientError::UnknownTopic { .. } | ClientError::UnknownPartition { .. } => {
                Kind::NotFound
            }
            ClientError::RecordTooLarge { .. } => Kind::TooLarge,
            ClientError::Encode { .. } => Kind::Invalid,
            other => other
                .code()
                .map_or(Kind::Unavailable, Kind::from_kafka_code),
        };
        kind.error(error)
    }
}

impl From<dead_letters::Error> for Error {
    fn from(error: dead_letters::Error) -> Error {
        match error {
            dead_letters::Error::Client(error) => error.into(),
            dead_letters::Error::FetchStalled { .. } => Kind::Unavailable.error(error),
        }
    }
}

impl From<QuorumUnavailable> for Error {
    fn from(error: QuorumUnavailable) -> Error {
        Kind::Unavailable.error(error)
    }
}

impl From<broker::admin::ClusterOperationError> for Error {
    fn from(cause: broker::admin::ClusterOperationError) -> Error {
        use broker::admin::ClusterOperationError::{Rejected, Unavailable};
        match cause {
            Rejected(ControllerError::UnknownBroker { node }) => not_found("node", node),
            Rejected(ControllerError::UnknownTopic { name }) => not_found("topic", name),
            Rejected(cause) => Kind::Invalid.error(cause),
            Unavailable(error) => error.into(),
        }
    }
}

impl<R: Into<Error>> From<AdminError<R>> for Error {
    fn from(error: AdminError<R>) -> Error {
        match error {
            AdminError::Denied { message, .. } => Kind::Denied.error(message),
            AdminError::Throttled => Kind::Busy.error("The throttling quota has been exceeded."),
            AdminError::Rejected(rejection) => rejection.into(),
        }
    }
}

impl From<PolicyChangeError> for Error {
    fn from(error: PolicyChangeError) -> Error {
        let kind = match error {
            PolicyChangeError::Rejected(PolicyError::NotFound) => Kind::NotFound,
            PolicyChangeError::Rejected(_) => Kind::Invalid,
            PolicyChangeError::Unavailable(_) => Kind::Unavailable,
        };
        kind.error(error)
    }
}

impl From<TopicError> for Error {
    fn from(error: TopicError) -> Error {
        let kind = match &error {
            TopicError::Rejected(ControllerError::TopicExists { .. })
            | TopicError::DeletionDisabled => Kind::Conflict,
            TopicError::Rejected(
                ControllerError::UnknownTopic { .. } | ControllerError::UnknownTopicId { .. },
            ) => Kind::NotFound,
            TopicError::Rejected(_) | TopicError::Config(_) => Kind::Invalid,
            TopicError::Unavailable(_) => Kind::Unavailable,
        };
        kind.error(error)
    }
}

impl From<broker::AlterConfigError> for Error {
    fn from(error: broker::AlterConfigError) -> Error {
        let kind = match &error {
            broker::AlterConfigError::Rejected(ControllerError::UnknownTopic { .. }) => {
                Kind::NotFound
            }
            broker::AlterConfigError::Unavailable(_) => Kind::Unavailable,
            _ => Kind::Invalid,
        };
        kind.error(error)
    }
}

/// Retriable: the calling node has the partition in its metadata, so the metadata of one of the two
/// nodes is stale.
impl From<PartitionError> for Error {
    fn from(error: PartitionError) -> Error {
        unavailable(error)
    }
}

impl From<PartitionAppendError> for Error {
    fn from(error: PartitionAppendError) -> Error {
        match error {
            PartitionAppendError::Log(
                AppendError::BatchTooLarge { .. } | AppendError::LargerThanSegment { .. },
            ) => Kind::TooLarge,
            PartitionAppendError::Log(AppendError::InvalidRecord { .. }) => Kind::Invalid,
            PartitionAppendError::Log(AppendError::InvalidTimestamp { .. }) => Kind::BadTime,
            // A mirror's topic is read-only for clients.
            PartitionAppendError::Mirrored => Kind::Denied,
            PartitionAppendError::Log(
                AppendError::OutOfOrderSequence { .. } | AppendError::ProducerFenced { .. },
            ) => Kind::OutOfSequence,
            PartitionAppendError::Log(_)
            | PartitionAppendError::NotEnoughReplicas { .. }
            | PartitionAppendError::NotLeader => Kind::Unavailable,
        }
        .error(error)
    }
}

impl From<PartitionReadError> for Error {
    fn from(error: PartitionReadError) -> Error {
        match error {
            PartitionReadError::Partition(_)
            | PartitionReadError::NotInMemory
            | PartitionReadError::Repairing
            | PartitionReadError::Downloading(_)
            | PartitionReadError::BucketUnavailable(_) => Kind::Unavailable,
            PartitionReadError::OutOfRange { .. } => Kind::OutOfRange,
            PartitionReadError::Denied => Kind::Denied,
            PartitionReadError::Damaged(_)
            | PartitionReadError::Storage(_)
            | PartitionReadError::LostInBucket(_) => Kind::Failed,
        }
        .error(error)
    }
}

impl From<SettleError> for Error {
    fn from(error: SettleError) -> Error {
        match error {
            SettleError::Partition(_) => Kind::Unavailable,
            // `NotHeld` tells the consumer that it no longer has the message's lease.
            SettleError::NotHeld(_) | SettleError::RenewalDisabled => Kind::NotHeld,
            SettleError::TimedOut => Kind::TimedOut,
        }
        .error(error)
    }
}

impl From<PendingMessageError> for Error {
    /// Classifies the failure to store, commit or cancel a message that consumers cannot see yet: a
    /// delayed one, or a RocketMQ half (transactional) message.
    fn from(error: PendingMessageError) -> Error {
        match error {
            PendingMessageError::Append(error) => return error.into(),
            PendingMessageError::Unavailable(_) => Kind::Unavailable,
            PendingMessageError::PartitionLimitReached | PendingMessageError::UserLimitReached => {
                Kind::Busy
            }
            PendingMessageError::NotWaiting => Kind::Invalid,
            PendingMessageError::AlreadyEnded(_) => Kind::Ended,
        }
        .error(error)
    }
}

impl From<GroupError> for Error {
    fn from(error: GroupError) -> Error {
        match error {
            GroupError::NotCoordinator
            | GroupError::CoordinatorNotAvailable
            | GroupError::CoordinatorLoadInProgress => unavailable(error),
            GroupError::InvalidRequest => {
                Kind::Busy.error("the coordinator of this group stores too many queues")
            }
            _ => Kind::BadGroup.error(format_args!(
                "{error}; a group with offsets cannot also receive messages or have Kafka members"
            )),
        }
    }
}

impl From<TopologyError> for Error {
    fn from(error: TopologyError) -> Error {
        match error {
            TopologyError::NotFound(_) => Kind::NotFound,
            TopologyError::Forbidden(_) => Kind::Denied,
            TopologyError::Locked(_) => Kind::NotHeld,
            TopologyError::PreconditionFailed(_) => Kind::Conflict,
        }
        .error(error)
    }
}
