//! The status of a call, and how the gateway's errors map to it.

use std::fmt::Display;

use gateway::Kind;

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
    Unavailable = 50001,
    NotImplemented = 50100,
    TimedOut = 50400,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Status {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
}

impl Code {
    /// Builds a status with this code. A code that stands for an exceeded limit is also logged and
    /// counted.
    pub(crate) fn with_message(self, message: impl Display) -> Status {
        if matches!(
            self,
            Code::BodyTooLarge | Code::PropertiesTooLarge | Code::TooManyLiteTopics | Code::Busy
        ) {
            broker::refusals::record_limit_hit("rocketmq", &message);
        }
        Status {
            code: self as i32,
            message: message.to_string(),
        }
    }

    /// Fails with this code unless a condition holds.
    pub(crate) fn ensure(self, condition: bool, message: impl Display) -> Result<()> {
        if condition {
            Ok(())
        } else {
            Err(self.with_message(message))
        }
    }
}

impl Status {
    pub(crate) fn ok() -> Status {
        Code::Ok.with_message("")
    }

    pub(crate) fn is(&self, code: Code) -> bool {
        self.code == code as i32
    }

    /// Combines the statuses of a call's entries: their common status, or `Mixed` if the codes
    /// differ.
    pub(crate) fn combine<'a>(mut entries: impl Iterator<Item = &'a Status>) -> Status {
        let Some(first) = entries.next() else {
            return Status::ok();
        };
        if entries.all(|entry| entry.code == first.code) {
            first.clone()
        } else {
            Code::Mixed.with_message("the entries have different results")
        }
    }
}

impl From<gateway::Error> for Status {
    fn from(gateway::Error { kind, message }: gateway::Error) -> Status {
        let code = match kind {
            Kind::Invalid | Kind::BadTime | Kind::NotFound => Code::BadRequest,
            Kind::BadGroup => Code::BadGroup,
            Kind::Ended => Code::BadTransaction,
            Kind::BadFilter => Code::BadFilter,
            Kind::NotHeld => Code::BadReceipt,
            Kind::Conflict => Code::TypeConflict,
            Kind::OutOfRange => Code::BadOffset,
            Kind::Denied => Code::Forbidden,
            Kind::NoTopic => Code::NoTopic,
            Kind::NoOffset => Code::NoOffset,
            Kind::TooLarge => Code::BodyTooLarge,
            Kind::Busy => Code::Busy,
            Kind::Unsupported | Kind::Failed => Code::Failed,
            Kind::Unavailable | Kind::OutOfSequence => Code::Unavailable,
            Kind::TimedOut => Code::TimedOut,
        };
        code.with_message(message)
    }
}
