//! One subscription of a connection.

use std::sync::Arc;

use crate::stomp::codec::Frame;
use crate::stomp::destination::Destination;
use crate::stomp::error::{Error, error};

pub(super) struct Subscriber {
    /// Its id, or else its destination.
    pub(super) name: String,
    pub(super) has_id: bool,
    pub(super) acks: Acks,
    /// The queue of a durable subscription.
    pub(super) durable: Option<Arc<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Acks {
    None,
    Cumulative,
    Individual,
}

impl Subscriber {
    pub(super) fn of_replies(destination: &str) -> Subscriber {
        Subscriber { name: destination.to_owned(), has_id: true, acks: Acks::None, durable: None }
    }
}

pub(super) fn destination_of(frame: &Frame<'_>) -> Result<Destination, Error> {
    let missing = || {
        error(
            "Missing destination",
            format_args!("{} must include a 'destination' header.", frame.command),
        )
    };
    Destination::parse(frame.get("destination").ok_or_else(missing)?)
}
