//! RabbitMQ's destinations. In a name, `%2F` stands for a slash.

use super::error::{Error, error};

/// The exchange behind `/topic`.
const TOPICS: &str = "amq.topic";
pub(crate) const TEMPORARY: &str = "/temp-queue/";
pub(crate) const REPLY: &str = "/reply-queue/";

pub(crate) enum Destination {
    /// A queue that is declared on demand.
    Queue(String),
    /// A queue that somebody else declares.
    Existing(String),
    /// An exchange, and a key or a pattern.
    Exchange(String, String),
}

impl Destination {
    /// Parses a `destination` header, such as `/queue/NAME` or `/exchange/NAME/KEY`. `%2F` stands for a slash in a name.
    pub(crate) fn parse(text: &str) -> Result<Destination, Error> {
        let name = |it: &str| it.replace("%2F", "/").replace("%2f", "/");
        let (kind, rest) = match text.strip_prefix("/amq/queue") {
            Some(rest) => ("amq/queue", rest.strip_prefix('/').unwrap_or_default()),
            None => text
                .strip_prefix('/')
                .map(|it| it.split_once('/').unwrap_or((it, "")))
                .unwrap_or_default(),
        };

        let (first, second) = rest.split_once('/').map_or((rest, None), |it| (it.0, Some(it.1)));
        Ok(match (kind, second) {
            ("queue", None) if !first.is_empty() => Destination::Queue(name(first)),
            ("amq/queue", None) if !first.is_empty() => Destination::Existing(name(first)),
            ("reply-queue", _) if !rest.is_empty() => Destination::Existing(rest.to_owned()),
            ("topic", None) if !first.is_empty() => {
                Destination::Exchange(TOPICS.to_owned(), name(first))
            }
            ("exchange", key) if !first.is_empty() => {
                Destination::Exchange(name(first), name(key.unwrap_or_default()))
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

    /// The exchange and the routing key of a message that is sent there.
    pub(crate) fn route(&self) -> (&str, &str) {
        match self {
            Destination::Queue(name) | Destination::Existing(name) => ("", name),
            Destination::Exchange(exchange, key) => (exchange, key),
        }
    }
}

/// The destination that a message was sent to.
pub(crate) fn of_message(exchange: &str, key: &str, queue: &str) -> String {
    let name = |it: &str| it.replace('/', "%2F");
    match (exchange, key) {
        ("", _) => format!("/queue/{}", name(queue)),
        (TOPICS, _) => format!("/topic/{}", name(key)),
        (_, "") => format!("/exchange/{}", name(exchange)),
        _ => format!("/exchange/{}/{}", name(exchange), name(key)),
    }
}
