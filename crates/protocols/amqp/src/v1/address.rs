//! Addresses: RabbitMQ's paths, and the bare names of JMS.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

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

const IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
const IN_ADDRESSES: &AsciiSet = &IN_NAMES.remove(b'.').remove(b'~');

/// Percent-decodes a part of an address. `None` if it is malformed, or not UTF-8.
pub(super) fn decoded(text: &str) -> Option<String> {
    // The library keeps a stray `%`, and each real escape shortens the text by two bytes.
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    (decoded.len() + 2 * text.matches('%').count() == text.len()).then(|| decoded.into_owned())
}

/// Percent-encodes a name that becomes a part of a queue's name.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, IN_NAMES).to_string()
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
    format!("{QUEUES}{}", in_address(name))
}

/// Percent-encodes a name that becomes a part of an address.
pub(super) fn in_address(name: &str) -> impl std::fmt::Display {
    utf8_percent_encode(name, IN_ADDRESSES)
}
