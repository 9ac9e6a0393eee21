//! How RocketMQ's names of topics and groups map to Walser's, for both protocols.
//!
//! RocketMQ's clients refuse a dot, and Kafka refuses a percent sign. So one stands for the other.

use std::collections::BTreeMap;

use broker::{CreateTopic, check_topic_name};

use crate::limits::{NAME_BYTES_MAX, SEND_BYTES_MAX};

/// What RocketMQ puts before a group to name its dead-letter topic.
pub(crate) const DEAD_LETTER_PREFIX: &str = "%DLQ%";

/// The name of the cluster, and of its one broker.
pub(crate) const BROKER: &str = "walser";

/// Walser's name of a topic or a group, or why there is none.
pub(crate) fn translate(namespace: &str, name: &str) -> Result<String, String> {
    if name.is_empty() || namespace.len() + name.len() > NAME_BYTES_MAX {
        return Err(format!("a name has 1 to {NAME_BYTES_MAX} characters"));
    }
    let name =
        [namespace, if namespace.is_empty() { "" } else { "." }, name].concat().replace('%', ".");
    check_topic_name(&name).map_err(|refusal| refusal.to_string())?;
    Ok(name)
}

/// How a client spells one of Walser's names.
pub(crate) fn spelled(name: &str) -> String {
    name.replace('.', "%")
}

/// A topic as RocketMQ's clients expect it: with room for their largest message, and with an index of keys.
pub(crate) fn new_topic(name: &str, partitions: Option<i32>) -> CreateTopic {
    let configs = BTreeMap::from([
        ("max.message.bytes".to_owned(), SEND_BYTES_MAX.to_string()),
        ("key.index.enable".to_owned(), "true".to_owned()),
    ]);
    CreateTopic { name: name.to_owned(), partitions, configs, ..CreateTopic::default() }
}
