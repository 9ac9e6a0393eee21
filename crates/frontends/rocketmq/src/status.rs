//! The status of a call, and how the broker's errors map to it.

use std::fmt::Display;

use broker::error::{PartitionError, ReadRefusal};
use broker::groups::GroupError;
use broker::queues::SettleError;
use broker::{AppendError, AppendRefusal, PendingRefusal};
use serde::{Deserialize, Serialize};

pub(crate) type Result<T> = std::result::Result<T, Status>;

/// RocketMQ's status codes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Code {
    Ok = 20000,
    Mixed = 30000,
    BadRequest = 40000,
    BadAccessPoint = 40001,
    BadTopic = 40002,
    BadGroup = 40003,
    BadTag = 40004,
    BadMessageGroup = 40006,
    BadProperty = 40007,
    BadTransaction = 40008,
    BadMessageId = 40009,
    BadFilter = 40010,
    BadInvisibleTime = 40011,
    BadDeliveryTime = 40012,
    BadReceipt = 40013,
    TypeConflict = 40014,
    BadClientType = 40015,
    NoClientId = 40017,
    BadOffset = 40019,
    BadLiteTopic = 40020,
    Unauthorized = 40100,
    Forbidden = 40300,
    NoMessage = 40401,
    NoTopic = 40402,
    NoOffset = 40404,
    BodyTooLarge = 41301,
    BodyEmpty = 41302,
    Busy = 42900,
    TooManyLiteTopics = 42902,
    PropertiesTooLarge = 43101,
    Failed = 50000,
    /// The only code after which a node repeats a task by itself.
    Unavailable = 50001,
    NotImplemented = 50100,
    TimedOut = 50400,
}

#[derive(Clone, prost::Message, Serialize, Deserialize)]
pub(crate) struct Status {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
}

impl Code {
    pub(crate) fn because(self, message: impl Display) -> Status {
        Status { code: self as i32, message: message.to_string() }
    }

    /// Fails with this code unless a condition holds.
    pub(crate) fn unless(self, holds: bool, message: impl Display) -> Result<()> {
        if holds { Ok(()) } else { Err(self.because(message)) }
    }
}

impl Status {
    pub(crate) fn ok() -> Status {
        Code::Ok.because("")
    }

    pub(crate) fn is(&self, code: Code) -> bool {
        self.code == code as i32
    }

    /// The status of a call with several entries.
    pub(crate) fn of_all<'a>(mut entries: impl Iterator<Item = &'a Status>) -> Status {
        let Some(first) = entries.next() else { return Status::ok() };
        match entries.all(|it| it.code == first.code) {
            true => first.clone(),
            false => Code::Mixed.because("the entries have different results"),
        }
    }
}

pub(crate) fn unavailable(why: impl Display) -> Status {
    Code::Unavailable.because(why)
}

/// The node that took the call knew the partition, so the metadata of one of the two nodes is behind.
impl From<PartitionError> for Status {
    fn from(error: PartitionError) -> Status {
        unavailable(error)
    }
}

impl From<AppendRefusal> for Status {
    fn from(refusal: AppendRefusal) -> Status {
        match refusal {
            AppendRefusal::Log(
                AppendError::BatchTooLarge { .. } | AppendError::LargerThanSegment { .. },
            ) => Code::BodyTooLarge,
            AppendRefusal::Log(
                AppendError::InvalidRecord { .. } | AppendError::InvalidTimestamp { .. },
            ) => Code::BadRequest,
            AppendRefusal::Log(_)
            | AppendRefusal::NotEnoughReplicas { .. }
            | AppendRefusal::NotLeader => Code::Unavailable,
        }
        .because(refusal)
    }
}

impl From<ReadRefusal> for Status {
    fn from(refusal: ReadRefusal) -> Status {
        match refusal {
            ReadRefusal::Partition(_) | ReadRefusal::NotInMemory => Code::Unavailable,
            ReadRefusal::OutOfRange { .. } => Code::BadOffset,
            ReadRefusal::Denied => Code::Forbidden,
            ReadRefusal::Damaged(_) | ReadRefusal::Storage(_) => Code::Failed,
        }
        .because(refusal)
    }
}

impl From<SettleError> for Status {
    fn from(error: SettleError) -> Status {
        match error {
            SettleError::Partition(_) => Code::Unavailable,
            SettleError::NotHeld(_) | SettleError::NoRenewal => Code::BadReceipt,
            SettleError::TimedOut => Code::TimedOut,
        }
        .because(error)
    }
}

impl From<PendingRefusal> for Status {
    fn from(refusal: PendingRefusal) -> Status {
        match refusal {
            PendingRefusal::Append(refusal) => return refusal.into(),
            PendingRefusal::Unavailable(_) => Code::Unavailable,
            PendingRefusal::Full => Code::Busy,
            PendingRefusal::NotWaiting => Code::BadRequest,
            PendingRefusal::Ended(_) => Code::BadTransaction,
        }
        .because(refusal)
    }
}

impl From<GroupError> for Status {
    fn from(error: GroupError) -> Status {
        match error {
            GroupError::NotCoordinator
            | GroupError::CoordinatorNotAvailable
            | GroupError::CoordinatorLoadInProgress => unavailable(error),
            GroupError::InvalidRequest => {
                Code::Busy.because("the coordinator of this group stores too many queues")
            }
            _ => Code::BadGroup.because(format_args!(
                "{error}; a group with offsets cannot also receive messages or have Kafka members"
            )),
        }
    }
}
