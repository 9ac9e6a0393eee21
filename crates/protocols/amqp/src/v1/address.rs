//! Addresses: RabbitMQ's paths, and the bare names of JMS.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::failure::{AmqpError, INVALID_FIELD, amqp_error};

/// The exchange behind the topics of JMS.
pub(super) const TOPIC_EXCHANGE: &str = "amq.topic";
const QUEUES_PREFIX: &str = "/queues/";

#[derive(Clone, Debug)]
pub(super) enum Address {
    /// `/queues/NAME`, which has to exist.
    Queue(String),
    /// `/exchanges/NAME/KEY`.
    Exchange(String, String),
    /// A bare name of a queue, which is declared on demand.
    BareQueue(String),
    /// A bare name that is a key of `amq.topic`.
    Topic(String),
}

const ESCAPED_IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
const ESCAPED_IN_ADDRESSES: &AsciiSet = &ESCAPED_IN_NAMES.remove(b'.').remove(b'~');

/// Percent-decodes a part of an address. `None` if it is malformed, or not UTF-8.
pub(super) fn percent_decode(text: &str) -> Option<String> {
    // The library keeps a stray `%`, and each real escape shortens the text by two bytes.
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    (decoded.len() + 2 * text.matches('%').count() == text.len()).then(|| decoded.into_owned())
}

/// Percent-encodes a name that becomes a part of a queue's name.
pub(super) fn encode_for_queue_name(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED_IN_NAMES).to_string()
}

impl Address {
    /// Parses the address of a link: `/queues/NAME`, `/exchanges/NAME/KEY` or a bare name.
    /// `is_topic` makes a bare name that of a topic.
    pub(super) fn parse(text: &str, is_topic: bool) -> Result<Address, AmqpError> {
        let address = if let Some(name) = text.strip_prefix(QUEUES_PREFIX) {
            percent_decode(name)
                .filter(|queue| !queue.is_empty() && !name.contains('/'))
                .map(Address::Queue)
        } else if let Some(rest) = text.strip_prefix("/exchanges/") {
            let (exchange, key) = rest.split_once('/').unwrap_or((rest, ""));
            percent_decode(exchange)
                .filter(|exchange| !exchange.is_empty())
                .zip(percent_decode(key))
                .map(|(exchange, key)| Address::Exchange(exchange, key))
        } else {
            let is_bare_name = !text.is_empty() && !text.starts_with('/');
            is_bare_name.then(|| {
                if is_topic {
                    Address::Topic(text.to_owned())
                } else {
                    Address::BareQueue(text.to_owned())
                }
            })
        };
        address.ok_or_else(|| amqp_error(INVALID_FIELD, format_args!("'{text:.200}' is no address; use /queues/NAME, /exchanges/NAME/KEY or a bare name")))
    }

    /// Returns the exchange and the routing key of a message that is sent to this address.
    pub(super) fn route(&self) -> (&str, &str) {
        match self {
            Address::Queue(name) | Address::BareQueue(name) => ("", name),
            Address::Exchange(exchange, key) => (exchange, key),
            Address::Topic(key) => (TOPIC_EXCHANGE, key),
        }
    }
}

/// Converts an AMQP 1.0 address to the `reply-to` of AMQP 0-9-1, which is the name of a queue.
pub(super) fn to_queue_name(address: &str) -> String {
    address
        .strip_prefix(QUEUES_PREFIX)
        .and_then(percent_decode)
        .unwrap_or_else(|| address.to_owned())
}

/// Returns the AMQP 1.0 address of the queue `name`.
pub(super) fn from_queue_name(name: &str) -> String {
    format!("{QUEUES_PREFIX}{}", encode_for_address(name))
}

/// Percent-encodes a name that becomes a part of an address.
pub(super) fn encode_for_address(name: &str) -> impl std::fmt::Display {
    utf8_percent_encode(name, ESCAPED_IN_ADDRESSES)
}
