//! The response codes, and how the gateway's errors map to them.
//!
//! Codes 10 to 12 would say that a message is stored but not safe. Clients raise no error for them,
//! so they never occur.

use std::fmt::Display;

use gateway::Kind;

use super::frame::{Frame, Request};
use super::request_code;

pub(crate) type Result<T> = std::result::Result<T, RemotingError>;

/// The version number of RocketMQ 5.0.0 in request headers.
const VERSION_5_0_0: i32 = 413;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i16)]
pub(crate) enum Code {
    Failed = 1,
    Busy = 2,
    Unsupported = 3,
    /// Clients do not repeat such a request.
    Illegal = 13,
    Unavailable = 14,
    Forbidden = 16,
    NoTopic = 17,
    NothingNew = 19,
    PullAgain = 20,
    OffsetMoved = 21,
    NotFound = 22,
    BadFilter = 23,
    NoSubscription = 24,
    OldSubscription = 25,
    NoMembers = 206,
}

#[derive(Clone, Debug)]
pub(crate) struct RemotingError {
    pub code: Code,
    pub remark: String,
}

impl Code {
    pub(crate) fn with_message(self, remark: impl Display) -> RemotingError {
        RemotingError {
            code: self,
            remark: remark.to_string(),
        }
    }

    /// Builds the error for a limit that was reached, and logs and counts it.
    pub(crate) fn limit_error(self, remark: impl Display) -> RemotingError {
        broker::refusals::record_limit_hit("remoting", &remark);
        self.with_message(remark)
    }

    /// Fails with [`Code::limit_error`] unless a condition holds.
    pub(crate) fn ensure_within_limit(self, condition: bool, remark: impl Display) -> Result<()> {
        if condition {
            Ok(())
        } else {
            Err(self.limit_error(remark))
        }
    }

    /// Fails with this code unless a condition holds.
    pub(crate) fn ensure(self, condition: bool, remark: impl Display) -> Result<()> {
        if condition {
            Ok(())
        } else {
            Err(self.with_message(remark))
        }
    }
}

impl From<RemotingError> for Frame {
    fn from(RemotingError { code, remark }: RemotingError) -> Frame {
        Frame {
            remark,
            ..Frame::new(code as i16)
        }
    }
}

impl From<gateway::Error> for RemotingError {
    /// Maps a broker error to RocketMQ's response code. Clients do not retry `Illegal`.
    fn from(error: gateway::Error) -> RemotingError {
        error.record_if_limit_exceeded("remoting");
        let gateway::Error { kind, message } = error;
        let code = match kind {
            Kind::Invalid
            | Kind::BadTime
            | Kind::TooLarge
            | Kind::Conflict
            | Kind::BadGroup
            | Kind::Ended => Code::Illegal,
            Kind::BadFilter => Code::BadFilter,
            Kind::Denied => Code::Forbidden,
            Kind::NoTopic => Code::NoTopic,
            Kind::Busy => Code::Busy,
            Kind::Unavailable | Kind::OutOfSequence => Code::Unavailable,
            Kind::NotFound
            | Kind::NoOffset
            | Kind::NotHeld
            | Kind::OutOfRange
            | Kind::Failed
            | Kind::Unsupported
            | Kind::TimedOut => Code::Failed,
        };
        RemotingError {
            code,
            remark: message,
        }
    }
}

/// Whether the client would mistake an error response to this request for a valid one. It then gets
/// no response, since a timeout makes it try again.
pub(crate) fn client_misreads_errors(request: &Request) -> bool {
    match (request.language, request.code) {
        // Before 5.0, Java's client takes a failed offset query for "no committed offset", and
        // skips its backlog.
        ("JAVA", request_code::QUERY_CONSUMER_OFFSET) => request.version < VERSION_5_0_0,
        // After an error, Go's client commits past the message that it has sent back, or drops its
        // queues.
        ("GO", request_code::CONSUMER_SEND_MSG_BACK | request_code::GET_CONSUMER_LIST_BY_GROUP) => {
            true
        }
        _ => false,
    }
}
