//! The errors that close a channel or a connection.

use std::fmt::Display;

/// A reply code with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyCode(pub u16, &'static str);

/// An error for a client.
#[derive(Debug)]
pub struct Exception {
    /// Its code.
    pub code: ReplyCode,
    /// It begins with the name of the code.
    pub text: String,
    /// The class and the method that have caused it, or zeros.
    pub cause: (u16, u16),
}

impl ReplyCode {
    pub(crate) const CONNECTION_FORCED: ReplyCode = ReplyCode(320, "CONNECTION_FORCED");
    pub(crate) const ACCESS_REFUSED: ReplyCode = ReplyCode(403, "ACCESS_REFUSED");
    pub(crate) const NOT_FOUND: ReplyCode = ReplyCode(404, "NOT_FOUND");
    pub(crate) const RESOURCE_LOCKED: ReplyCode = ReplyCode(405, "RESOURCE_LOCKED");
    pub(crate) const PRECONDITION_FAILED: ReplyCode = ReplyCode(406, "PRECONDITION_FAILED");
    pub(crate) const FRAME_ERROR: ReplyCode = ReplyCode(501, "FRAME_ERROR");
    pub(crate) const COMMAND_INVALID: ReplyCode = ReplyCode(503, "COMMAND_INVALID");
    pub(crate) const CHANNEL_ERROR: ReplyCode = ReplyCode(504, "CHANNEL_ERROR");
    pub(crate) const UNEXPECTED_FRAME: ReplyCode = ReplyCode(505, "UNEXPECTED_FRAME");
    pub(crate) const RESOURCE_ERROR: ReplyCode = ReplyCode(506, "RESOURCE_ERROR");
    pub(crate) const NOT_ALLOWED: ReplyCode = ReplyCode(530, "NOT_ALLOWED");
    pub(crate) const NOT_IMPLEMENTED: ReplyCode = ReplyCode(540, "NOT_IMPLEMENTED");

    pub(crate) fn exception(self, reason: impl Display) -> Exception {
        Exception {
            code: self,
            text: format!("{} - {reason}", self.1),
            cause: (0, 0),
        }
    }

    /// Like [`ReplyCode::ensure`], for a condition that enforces a limit. A violation is also
    /// logged and counted.
    pub(crate) fn ensure_within_limit(
        self,
        condition: bool,
        reason: impl Display,
    ) -> Result<(), Exception> {
        self.ensure(condition, reason)
            .inspect_err(|exception| broker::refusals::record_limit_hit("amqp", &exception.text))
    }

    pub(crate) fn ensure(self, condition: bool, reason: impl Display) -> Result<(), Exception> {
        if condition {
            Ok(())
        } else {
            Err(self.exception(reason))
        }
    }
}

impl Exception {
    /// Whether this is a connection error. The codes 403 to 406 close only their channel.
    pub(crate) fn closes_connection(&self) -> bool {
        !(403..=406).contains(&self.code.0)
    }

    pub(crate) fn caused_by(self, cause: (u16, u16)) -> Exception {
        Exception { cause, ..self }
    }
}

impl From<fields::Malformed> for Exception {
    fn from(malformed: fields::Malformed) -> Exception {
        ReplyCode::FRAME_ERROR.exception(format_args!("cannot decode: {malformed}"))
    }
}
