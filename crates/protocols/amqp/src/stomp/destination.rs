//! RabbitMQ's destinations. In a name, `%2F` stands for a slash.

use super::error::{Error, error};

/// The exchange behind `/topic`.
const TOPIC_EXCHANGE: &str = "amq.topic";
pub(crate) const TEMP_QUEUE_PREFIX: &str = "/temp-queue/";
pub(crate) const REPLY_QUEUE_PREFIX: &str = "/reply-queue/";

pub(crate) enum Destination {
    /// A queue that is declared on demand.
    Queue(String),
    /// A queue that somebody else declares.
    ExistingQueue(String),
    /// An exchange, and a key or a pattern.
    Exchange(String, String),
}

impl Destination {
    /// Parses a `destination` header, such as `/queue/NAME` or `/exchange/NAME/KEY`. `%2F` stands
    /// for a slash in a name.
    pub(crate) fn parse(text: &str) -> Result<Destination, Error> {
        let decode = |encoded: &str| encoded.replace("%2F", "/").replace("%2f", "/");
        let (kind, rest) = match text.strip_prefix("/amq/queue") {
            Some(rest) => ("amq/queue", rest.strip_prefix('/').unwrap_or_default()),
            None => text
                .strip_prefix('/')
                .map(|path| path.split_once('/').unwrap_or((path, "")))
                .unwrap_or_default(),
        };

        let (first, second) = rest
            .split_once('/')
            .map_or((rest, None), |(first, second)| (first, Some(second)));
        Ok(match (kind, second) {
            ("queue", None) if !first.is_empty() => Destination::Queue(decode(first)),
            ("amq/queue", None) if !first.is_empty() => Destination::ExistingQueue(decode(first)),
            ("reply-queue", _) if !rest.is_empty() => Destination::ExistingQueue(rest.to_owned()),
            ("topic", None) if !first.is_empty() => {
                Destination::Exchange(TOPIC_EXCHANGE.to_owned(), decode(first))
            }
            ("exchange", key) if !first.is_empty() => {
                Destination::Exchange(decode(first), decode(key.unwrap_or_default()))
            }
            ("queue" | "amq/queue" | "reply-queue" | "topic" | "exchange" | "temp-queue", _) => {
                return Err(error(
                    "Invalid destination",
                    format_args!(
                        "'{text:.300}' is not a valid {kind} destination. Write a slash in a name as %2F."
                    ),
                ));
            }
            _ => {
                let kinds = "/temp-queue, /exchange, /topic, /queue, /amq/queue, /reply-queue/";
                return Err(error(
                    "Unknown destination",
                    format_args!(
                        "'{text:.300}' is not a valid destination. Valid destination types are: {kinds}."
                    ),
                ));
            }
        })
    }

    /// Returns the exchange and the routing key of a message that is sent to this destination.
    pub(crate) fn route(&self) -> (&str, &str) {
        match self {
            Destination::Queue(name) | Destination::ExistingQueue(name) => ("", name),
            Destination::Exchange(exchange, key) => (exchange, key),
        }
    }
}

/// Returns the STOMP `destination` header for a message that was published to `exchange` with
/// `key`, and is delivered from `queue`.
pub(crate) fn for_delivery(exchange: &str, key: &str, queue: &str) -> String {
    let encode = |plain: &str| plain.replace('/', "%2F");
    match (exchange, key) {
        ("", _) => format!("/queue/{}", encode(queue)),
        (TOPIC_EXCHANGE, _) => format!("/topic/{}", encode(key)),
        (_, "") => format!("/exchange/{}", encode(exchange)),
        _ => format!("/exchange/{}/{}", encode(exchange), encode(key)),
    }
}
