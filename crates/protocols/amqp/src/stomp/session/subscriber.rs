//! One subscription of a connection.

use std::sync::Arc;

use crate::stomp::codec::Frame;
use crate::stomp::destination::Destination;
use crate::stomp::error::{Error, error};

pub(super) struct Subscriber {
    /// Its id, or else its destination.
    pub(super) name: String,
    pub(super) has_id: bool,
    pub(super) ack_mode: AckMode,
    /// The queue of a durable subscription.
    pub(super) durable_queue: Option<Arc<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AckMode {
    Auto,
    Cumulative,
    Individual,
}

impl Subscriber {
    pub(super) fn for_replies(destination: &str) -> Subscriber {
        Subscriber {
            name: destination.to_owned(),
            has_id: true,
            ack_mode: AckMode::Auto,
            durable_queue: None,
        }
    }
}

/// Parses the `destination` header of a frame. Fails if it is missing.
pub(super) fn parse_destination(frame: &Frame<'_>) -> Result<Destination, Error> {
    let missing = || {
        error(
            "Missing destination",
            format_args!("{} must include a 'destination' header.", frame.command),
        )
    };
    Destination::parse(frame.header("destination").ok_or_else(missing)?)
}
