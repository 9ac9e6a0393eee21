//! How RocketMQ's names of topics and groups map to Walser's, for both protocols.
//!
//! RocketMQ's clients reject a dot, and Kafka rejects a percent sign. So one stands for the other.

use std::collections::BTreeMap;

use broker::{CreateTopic, check_topic_name};

use crate::limits::{NAME_BYTES_MAX, SEND_BYTES_MAX};

/// What RocketMQ puts before a group to name its dead-letter topic.
pub(crate) const DEAD_LETTER_PREFIX: &str = "%DLQ%";

/// The name of the cluster, and of its one broker.
pub(crate) const BROKER_NAME: &str = "walser";

/// Converts a RocketMQ topic or group name to the broker's: `namespace.name`, with dots for percent
/// signs, which Kafka forbids. An error says why the name is invalid.
pub(crate) fn to_broker_name(namespace: &str, name: &str) -> Result<String, String> {
    if name.is_empty() || namespace.len() + name.len() > NAME_BYTES_MAX {
        return Err(format!("a name has 1 to {NAME_BYTES_MAX} characters"));
    }
    let name = [namespace, if namespace.is_empty() { "" } else { "." }, name]
        .concat()
        .replace('%', ".");
    check_topic_name(&name).map_err(|error| error.to_string())?;
    Ok(name)
}

/// Converts one of the broker's names to the form that RocketMQ clients use.
pub(crate) fn to_client_name(name: &str) -> String {
    name.replace('.', "%")
}

/// Builds the request to create a topic as RocketMQ's clients expect it: it accepts their largest
/// message, and has an index of keys.
pub(crate) fn create_topic_request(name: &str, partitions: Option<i32>) -> CreateTopic {
    let configs = BTreeMap::from([
        ("max.message.bytes".to_owned(), SEND_BYTES_MAX.to_string()),
        ("key.index.enable".to_owned(), "true".to_owned()),
    ]);
    CreateTopic {
        name: name.to_owned(),
        partitions,
        configs,
        ..CreateTopic::default()
    }
}
