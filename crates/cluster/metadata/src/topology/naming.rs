//! The names of queues as topics, and of exchanges in ACLs. Different names never give the same
//! result.

use std::fmt::Write;

use access::{ScramHash, Secret};

use super::model::DEFAULT_HOST;
use crate::topic_name::check_topic_name;

/// The topics of queues with escaped names begin with this. No usual prefix ACL covers it.
const ESCAPED_TOPIC_PREFIX: &str = "_amqp-";
/// A longer escaped name ends with a digest.
const ESCAPED_CHARS_MAX: usize = 200;

/// Replaces each byte other than an ASCII letter, a digit or `.` with `-` and two hex digits.
fn escaped(name: &str) -> String {
    name.bytes().fold(String::new(), |mut text, byte| {
        if byte.is_ascii_alphanumeric() || byte == b'.' {
            text.push(byte.into());
        } else {
            let _ = write!(text, "-{byte:02X}");
        }
        text
    })
}

/// A virtual host as it appears in the names of topics and in ACLs.
#[must_use]
pub fn escaped_host(host: &str) -> String {
    if host == DEFAULT_HOST {
        String::new()
    } else {
        escaped(host)
    }
}

/// The name of the topic that stores an AMQP queue of the virtual host `host`; that topic's ACLs
/// are the queue's. It is the queue's name where possible, and otherwise an escaped name, shortened
/// with a digest if too long.
#[must_use]
pub fn queue_topic_name(host: &str, queue: &str) -> String {
    // These prefixes belong to escaped names and to the broker's own topics.
    let is_reserved = [ESCAPED_TOPIC_PREFIX, "__", "walser-"]
        .iter()
        .any(|prefix| queue.starts_with(prefix));
    if host == DEFAULT_HOST && !is_reserved && check_topic_name(queue).is_ok() {
        return queue.to_owned();
    }

    let mut topic = format!(
        "{ESCAPED_TOPIC_PREFIX}{}--{}",
        escaped_host(host),
        escaped(queue)
    );
    if topic.len() > ESCAPED_CHARS_MAX {
        // The digest keeps two long names with the same beginning apart. Its key is no secret.
        let digest = ScramHash::Sha256.sign(&Secret::new(ESCAPED_TOPIC_PREFIX), topic.as_bytes());
        topic.truncate(ESCAPED_CHARS_MAX);
        topic += &hex::encode(&digest.expose()[..16]);
    }
    topic
}

/// The topic resource that stands for an exchange in ACLs. No real topic has an `@`, and Kafka's
/// tools can manage such ACLs.
#[must_use]
pub fn exchange_resource(host: &str, exchange: &str) -> String {
    format!("@{}/{exchange}", escaped_host(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_cannot_reach_the_topic_of_another_or_of_the_broker() {
        let long = "ü".repeat(120);
        for (host, queue, expected) in [
            ("/", "orders.eu_1", "orders.eu_1"),
            ("/", "a b", "_amqp---a-20b"),
            ("/", "_amqp---a-20b", "_amqp----5Famqp-2D-2D-2Da-2D20b"),
            (
                "/",
                "__consumer_offsets",
                "_amqp----5F-5Fconsumer-5Foffsets",
            ),
            ("prod", "a", "_amqp-prod--a"),
            ("prod--a", "b", "_amqp-prod-2D-2Da--b"),
        ] {
            assert_eq!(queue_topic_name(host, queue), expected);
        }

        assert!(check_topic_name(&queue_topic_name(&long, "a")).is_ok());
        assert_ne!(queue_topic_name(&long, "a"), queue_topic_name(&long, "b"));
    }
}
