//! Addresses: RabbitMQ's paths, and the bare names of JMS.

use std::fmt::Write;

use super::failure::{Failure, INVALID_FIELD, failure};

/// The exchange behind the topics of JMS.
pub(super) const TOPICS: &str = "amq.topic";
const QUEUES: &str = "/queues/";

#[derive(Clone, Debug)]
pub(super) enum Address {
    /// `/queues/NAME`, which has to exist.
    Queue(String),
    /// `/exchanges/NAME/KEY`.
    Exchange(String, String),
    /// A bare name of a queue, which is declared on demand.
    Bare(String),
    /// A bare name that is a key of `amq.topic`.
    Topic(String),
}

/// Percent-decodes a part of an address. `None` if it is malformed, or not UTF-8.
fn decoded(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.extend([u8::from_str_radix(digits, 16).ok()?].iter().chain(rest.as_bytes()));
    }
    String::from_utf8(bytes).ok()
}

/// Percent-encodes all bytes except ASCII letters, digits and those in `plain`.
pub(super) fn encoded(text: &str, plain: &[u8]) -> String {
    text.bytes().fold(String::new(), |mut text, byte| {
        if byte.is_ascii_alphanumeric() || plain.contains(&byte) {
            text.push(byte.into());
        } else {
            _ = write!(text, "%{byte:02X}");
        }
        text
    })
}

impl Address {
    /// Parses the address of a link: `/queues/NAME`, `/exchanges/NAME/KEY` or a bare name. `is_topic` makes a bare name that of a topic.
    pub(super) fn parse(text: &str, is_topic: bool) -> Result<Address, Failure> {
        let address = if let Some(name) = text.strip_prefix(QUEUES) {
            decoded(name).filter(|it| !it.is_empty() && !name.contains('/')).map(Address::Queue)
        } else if let Some(rest) = text.strip_prefix("/exchanges/") {
            let (exchange, key) = rest.split_once('/').unwrap_or((rest, ""));
            decoded(exchange)
                .filter(|it| !it.is_empty())
                .zip(decoded(key))
                .map(|(exchange, key)| Address::Exchange(exchange, key))
        } else {
            (!text.is_empty() && !text.starts_with('/'))
                .then(|| if is_topic { Address::Topic } else { Address::Bare }(text.to_owned()))
        };
        address.ok_or_else(|| failure(INVALID_FIELD, format_args!("'{text:.200}' is no address; use /queues/NAME, /exchanges/NAME/KEY or a bare name")))
    }

    /// The exchange and the routing key of a message that is sent there.
    pub(super) fn route(&self) -> (&str, &str) {
        match self {
            Address::Queue(name) | Address::Bare(name) => ("", name),
            Address::Exchange(exchange, key) => (exchange, key),
            Address::Topic(key) => (TOPICS, key),
        }
    }
}

/// The `reply-to` of AMQP 0-9-1 for an address.
pub(super) fn queue_of(address: &str) -> String {
    address.strip_prefix(QUEUES).and_then(decoded).unwrap_or_else(|| address.to_owned())
}

/// The inverse of [`queue_of`].
pub(super) fn of_queue(name: &str) -> String {
    format!("{QUEUES}{}", encoded(name, b"-._~"))
}
