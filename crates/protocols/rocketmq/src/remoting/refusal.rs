//! The codes of answers, and how the gateway's errors map to them.
//!
//! Codes 10 to 12 would say that a message is stored but not safe. Clients raise no error for them, so they never occur.

use std::fmt::Display;

use gateway::Kind;

use super::frame::{Frame, Request};

pub(crate) type Result<T> = std::result::Result<T, Refusal>;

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
pub(crate) struct Refusal {
    pub code: Code,
    pub remark: String,
}

impl Code {
    pub(crate) fn because(self, remark: impl Display) -> Refusal {
        Refusal { code: self, remark: remark.to_string() }
    }

    /// Makes a refusal because a limit is reached, and logs and counts it.
    pub(crate) fn at_limit(self, remark: impl Display) -> Refusal {
        broker::refusals::note("remoting", &remark);
        self.because(remark)
    }

    /// Fails with [`Code::at_limit`] unless a condition holds.
    pub(crate) fn limit(self, holds: bool, remark: impl Display) -> Result<()> {
        if holds { Ok(()) } else { Err(self.at_limit(remark)) }
    }

    /// Fails with this code unless a condition holds.
    pub(crate) fn unless(self, holds: bool, remark: impl Display) -> Result<()> {
        if holds { Ok(()) } else { Err(self.because(remark)) }
    }
}

impl From<Refusal> for Frame {
    fn from(Refusal { code, remark }: Refusal) -> Frame {
        Frame { remark, ..Frame::new(code as i16) }
    }
}

impl From<gateway::Error> for Refusal {
    fn from(error: gateway::Error) -> Refusal {
        error.note_limit("remoting");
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
        Refusal { code, remark: message }
    }
}

/// Whether the client would take a refusal for an answer. A timeout makes it try again.
pub(crate) fn misreads_refusals(request: &Request) -> bool {
    match (request.language, request.code) {
        // Before 5.0, Java's client takes a refused offset query for "no committed offset", and skips its backlog.
        ("JAVA", 14) => request.version < 413,
        // After a refusal, Go's client commits past the message that it has sent back, or drops its queues.
        ("GO", 36 | 38) => true,
        _ => false,
    }
}
