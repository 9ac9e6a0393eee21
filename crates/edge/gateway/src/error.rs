//! Why an operation fails, and how the errors of the layers below map to that.

use broker::topology::TopologyRefusal;
use std::fmt::Display;

use broker::error::{PartitionError, QuorumUnavailable, ReadRefusal};
use broker::groups::GroupError;
use broker::queues::SettleError;
use broker::{AppendError, AppendRefusal, PendingRefusal, Refusal, TopicRefusal};
use client::ClientError;
use serde::{Deserialize, Serialize};
use wire::ErrorCode;

/// The outcome of an operation.
pub type Result<T> = std::result::Result<T, Error>;

/// What a front end needs to choose its own error code.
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
    /// A leader is missing or changing. The gateway retries a request only after this kind of error.
    Unavailable,
    /// The replicas did not answer in time. The operation may have happened.
    TimedOut,
    /// The node does not know the request, because it lacks that protocol or runs an older release.
    Unsupported,
}

/// The number of each kind in an answer. A mirror reads those of another cluster, whose release may
/// differ, so the numbers never change.
const NUMBERS: [(Kind, i32); 19] = [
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
        NUMBERS.iter().find(|(_, known)| *known == number).map_or(Kind::Failed, |(kind, _)| *kind)
    }
}

impl From<Kind> for i32 {
    fn from(kind: Kind) -> i32 {
        NUMBERS.iter().find(|(known, _)| *known == kind).map_or(0, |(_, number)| *number)
    }
}

impl From<link::CallError> for Error {
    fn from(error: link::CallError) -> Error {
        use link::{CallError, Cause, Rejection};

        let kind = match error {
            CallError::Rejected(Rejection::Unsupported) => Kind::Unsupported,
            CallError::OutcomeUnknown(Cause::TimedOut | Cause::Aborted(Rejection::Expired)) => {
                Kind::TimedOut
            }
            CallError::NotSent(Cause::Malformed) | CallError::OutcomeUnknown(Cause::Malformed) => {
                Kind::Failed
            }
            _ => Kind::Unavailable,
        };
        kind.because(error)
    }
}

/// A failure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Error {
    /// Its kind.
    pub kind: Kind,
    /// Its cause, for people.
    pub message: String,
}

impl Kind {
    /// A failure of this kind.
    pub fn because(self, message: impl Display) -> Error {
        Error { kind: self, message: message.to_string() }
    }

    /// Fails with this kind unless a condition holds.
    pub fn unless(self, holds: bool, message: impl Display) -> Result<()> {
        if holds { Ok(()) } else { Err(self.because(message)) }
    }

    /// Maps a Kafka error code to a kind.
    ///
    /// An unknown topic counts as `Unavailable`: callers have found the topic in this node's metadata, so the other node is only behind.
    fn of(code: ErrorCode) -> Kind {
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
    /// Logs and counts the error if a limit caused it. A front end calls this when it reports the error to its client.
    pub fn note_limit(&self, protocol: &'static str) {
        if matches!(self.kind, Kind::TooLarge | Kind::Busy) {
            broker::refusals::note(protocol, &self.message);
        }
    }

    /// Whether it is of this kind.
    #[must_use]
    pub fn is(&self, kind: Kind) -> bool {
        self.kind == kind
    }
}

/// A failure after which the request may be repeated.
pub fn unavailable(why: impl Display) -> Error {
    Kind::Unavailable.because(why)
}

/// The failure to find something by its name.
pub fn no_such(what: &str, name: impl Display) -> Error {
    Kind::NotFound.because(format_args!("There is no {what} '{name}'."))
}

/// The error for a reply that has the wrong type or lacks a requested part.
#[must_use]
pub fn incomplete() -> Error {
    Kind::Failed.because("A node left out a part of its answer.")
}

/// Turns the error code in a node's answer into an error.
pub(crate) fn check(code: i16, message: Option<&str>) -> Result<()> {
    ErrorCode::from_wire(code)
        .ok()
        .map_err(|code| Kind::of(code).because(message.unwrap_or(code.message())))
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        let code = match &error {
            ClientError::UnknownTopic { .. } | ClientError::UnknownPartition { .. } => {
                Kind::NotFound
            }
            ClientError::RecordTooLarge { .. } => Kind::TooLarge,
            ClientError::Encode { .. } => Kind::Invalid,
            other => other.code().map_or(Kind::Unavailable, Kind::of),
        };
        code.because(error)
    }
}

impl From<dead_letters::Error> for Error {
    fn from(error: dead_letters::Error) -> Error {
        match error {
            dead_letters::Error::Client(error) => error.into(),
            dead_letters::Error::Stuck { .. } | dead_letters::Error::Late => {
                Kind::Unavailable.because(error)
            }
        }
    }
}

impl From<QuorumUnavailable> for Error {
    fn from(error: QuorumUnavailable) -> Error {
        Kind::Unavailable.because(error)
    }
}

impl From<broker::admin::ClusterRefusal> for Error {
    fn from(refusal: broker::admin::ClusterRefusal) -> Error {
        use broker::admin::ClusterRefusal::{Declined, Unavailable};
        match refusal {
            Declined(Refusal::UnknownBroker { node }) => no_such("node", node),
            Declined(Refusal::UnknownTopic { name }) => no_such("topic", name),
            Declined(refusal) => Kind::Invalid.because(refusal),
            Unavailable(error) => error.into(),
        }
    }
}

impl From<TopicRefusal> for Error {
    fn from(refusal: TopicRefusal) -> Error {
        let code = match &refusal {
            TopicRefusal::Declined(Refusal::TopicExists { .. })
            | TopicRefusal::DeletionDisabled => Kind::Conflict,
            TopicRefusal::Declined(
                Refusal::UnknownTopic { .. } | Refusal::UnknownTopicId { .. },
            ) => Kind::NotFound,
            TopicRefusal::Declined(_) | TopicRefusal::Config(_) => Kind::Invalid,
            TopicRefusal::Unavailable(_) => Kind::Unavailable,
        };
        code.because(refusal)
    }
}

impl From<broker::AlterRefusal> for Error {
    fn from(refusal: broker::AlterRefusal) -> Error {
        let kind = match &refusal {
            broker::AlterRefusal::Declined(Refusal::UnknownTopic { .. }) => Kind::NotFound,
            broker::AlterRefusal::Unavailable(_) => Kind::Unavailable,
            _ => Kind::Invalid,
        };
        kind.because(refusal)
    }
}

/// The node that took the call knew the partition, so the metadata of one of the two nodes is behind.
impl From<PartitionError> for Error {
    fn from(error: PartitionError) -> Error {
        unavailable(error)
    }
}

impl From<AppendRefusal> for Error {
    fn from(refusal: AppendRefusal) -> Error {
        match refusal {
            AppendRefusal::Log(
                AppendError::BatchTooLarge { .. } | AppendError::LargerThanSegment { .. },
            ) => Kind::TooLarge,
            AppendRefusal::Log(AppendError::InvalidRecord { .. }) => Kind::Invalid,
            AppendRefusal::Log(AppendError::InvalidTimestamp { .. }) => Kind::BadTime,
            AppendRefusal::Mirrored => Kind::Denied,
            AppendRefusal::Log(
                AppendError::OutOfOrderSequence { .. } | AppendError::ProducerFenced { .. },
            ) => Kind::OutOfSequence,
            AppendRefusal::Log(_)
            | AppendRefusal::NotEnoughReplicas { .. }
            | AppendRefusal::NotLeader => Kind::Unavailable,
        }
        .because(refusal)
    }
}

impl From<ReadRefusal> for Error {
    fn from(refusal: ReadRefusal) -> Error {
        match refusal {
            ReadRefusal::Partition(_)
            | ReadRefusal::NotInMemory
            | ReadRefusal::Repairing
            | ReadRefusal::Downloading(_)
            | ReadRefusal::BucketAway(_) => Kind::Unavailable,
            ReadRefusal::OutOfRange { .. } => Kind::OutOfRange,
            ReadRefusal::Denied => Kind::Denied,
            ReadRefusal::Damaged(_) | ReadRefusal::Storage(_) | ReadRefusal::LostInBucket(_) => {
                Kind::Failed
            }
        }
        .because(refusal)
    }
}

impl From<SettleError> for Error {
    fn from(error: SettleError) -> Error {
        match error {
            SettleError::Partition(_) => Kind::Unavailable,
            SettleError::NotHeld(_) | SettleError::NoRenewal => Kind::NotHeld,
            SettleError::TimedOut => Kind::TimedOut,
        }
        .because(error)
    }
}

impl From<PendingRefusal> for Error {
    fn from(refusal: PendingRefusal) -> Error {
        match refusal {
            PendingRefusal::Append(refusal) => return refusal.into(),
            PendingRefusal::Unavailable(_) => Kind::Unavailable,
            PendingRefusal::Full | PendingRefusal::NoShare => Kind::Busy,
            PendingRefusal::NotWaiting => Kind::Invalid,
            PendingRefusal::Ended(_) => Kind::Ended,
        }
        .because(refusal)
    }
}

impl From<GroupError> for Error {
    fn from(error: GroupError) -> Error {
        match error {
            GroupError::NotCoordinator
            | GroupError::CoordinatorNotAvailable
            | GroupError::CoordinatorLoadInProgress => unavailable(error),
            GroupError::InvalidRequest => {
                Kind::Busy.because("the coordinator of this group stores too many queues")
            }
            _ => Kind::BadGroup.because(format_args!(
                "{error}; a group with offsets cannot also receive messages or have Kafka members"
            )),
        }
    }
}

impl From<TopologyRefusal> for Error {
    fn from(objection: TopologyRefusal) -> Error {
        match objection {
            TopologyRefusal::NotFound(_) => Kind::NotFound,
            TopologyRefusal::Forbidden(_) => Kind::Denied,
            TopologyRefusal::Locked(_) => Kind::NotHeld,
            TopologyRefusal::Refused(_) => Kind::Conflict,
        }
        .because(objection)
    }
}
