//! The errors that end a link, a session or a connection, or that reject a message.

use std::fmt::Display;

use super::frames::ERROR;
use super::types::Value;

/// An error for a client.
#[derive(Debug)]
pub struct AmqpError {
    /// One of the standard's names.
    pub condition: &'static str,
    /// Its cause, for people.
    pub description: String,
}

/// Clients react to this by connecting again, perhaps to another node.
pub(super) const CONNECTION_FORCED: &str = "amqp:connection:forced";
pub(super) const INVALID_FIELD: &str = "amqp:invalid-field";
pub(super) const NOT_ALLOWED: &str = "amqp:not-allowed";
pub(super) const NOT_FOUND: &str = "amqp:not-found";
pub(super) const LIMIT_EXCEEDED: &str = "amqp:resource-limit-exceeded";
pub(super) const RESOURCE_LOCKED: &str = "amqp:resource-locked";

/// Creates an AMQP 1.0 error. One about an exceeded limit is also logged and counted.
pub(super) fn amqp_error(condition: &'static str, text: impl Display) -> AmqpError {
    if condition.ends_with("-exceeded") {
        broker::refusals::record_limit_hit("amqp", &text);
    }
    AmqpError {
        condition,
        description: text.to_string(),
    }
}

/// Fails with the AMQP 1.0 error `condition` unless `is_satisfied`.
pub(super) fn require(
    is_satisfied: bool,
    condition: &'static str,
    text: impl Display,
) -> Result<(), AmqpError> {
    if is_satisfied {
        Ok(())
    } else {
        Err(amqp_error(condition, text))
    }
}

impl AmqpError {
    /// The error as an AMQP value. Its text is truncated, so that it fits in the smallest frame
    /// size.
    pub(super) fn to_value(&self) -> Value<'_> {
        Value::composite(
            ERROR,
            [
                Value::Symbol(self.condition),
                Value::Text(&self.description[..self.description.floor_char_boundary(380)]),
            ],
        )
    }

    /// Returns `Err` for an error that has to end the connection, and `Ok` for one that ends only a
    /// link or rejects a message.
    pub(super) fn propagate_if_fatal(self) -> Result<AmqpError, AmqpError> {
        if self.condition == CONNECTION_FORCED {
            Err(self)
        } else {
            Ok(self)
        }
    }
}

impl From<fields::Malformed> for AmqpError {
    fn from(malformed: fields::Malformed) -> AmqpError {
        amqp_error("amqp:decode-error", malformed)
    }
}
