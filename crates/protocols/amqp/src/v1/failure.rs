//! The errors that end a link, a session or a connection, or that reject a message.

use std::fmt::Display;

use super::frames::ERROR;
use super::types::Value;

/// An error for a client.
#[derive(Debug)]
pub struct Failure {
    /// One of the standard's names.
    pub condition: &'static str,
    /// Its cause, for people.
    pub text: String,
}

/// Clients answer this by connecting again, perhaps to another node.
pub(super) const FORCED: &str = "amqp:connection:forced";
pub(super) const INVALID_FIELD: &str = "amqp:invalid-field";
pub(super) const NOT_ALLOWED: &str = "amqp:not-allowed";
pub(super) const NOT_FOUND: &str = "amqp:not-found";
pub(super) const LIMIT_EXCEEDED: &str = "amqp:resource-limit-exceeded";
pub(super) const LOCKED: &str = "amqp:resource-locked";

pub(super) fn failure(condition: &'static str, text: impl Display) -> Failure {
    if condition.ends_with("-exceeded") {
        broker::refusals::note("amqp", &text);
    }
    Failure { condition, text: text.to_string() }
}

pub(super) fn require(
    holds: bool,
    condition: &'static str,
    text: impl Display,
) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(failure(condition, text)) }
}

impl Failure {
    /// The error as an AMQP value. Its text is truncated, so that it fits in the smallest frame size.
    pub(super) fn value(&self) -> Value<'_> {
        Value::composite(
            ERROR,
            [
                Value::Symbol(self.condition),
                Value::Text(&self.text[..self.text.floor_char_boundary(380)]),
            ],
        )
    }

    /// Returns `Err` for a failure that has to end the connection, and `Ok` for one that ends only a link or rejects a message.
    pub(super) fn unless_forced(self) -> Result<Failure, Failure> {
        if self.condition == FORCED { Err(self) } else { Ok(self) }
    }
}

impl From<fields::Malformed> for Failure {
    fn from(malformed: fields::Malformed) -> Failure {
        failure("amqp:decode-error", malformed)
    }
}
