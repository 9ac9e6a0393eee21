//! Hierarchical names such as the MQTT topic `plant/7/temp`, and filters that select them.
//!
//! A slash separates levels, and a level may be empty. In a filter, `+` stands for one level, and a
//! final `#` for any number of levels, also none. This is MQTT's syntax. Another [`TopicSyntax`]
//! has other characters for the same.

mod pattern;
mod rules;
mod syntax;
#[cfg(test)]
mod tests;
mod trie;

pub use pattern::AclPattern;
pub use rules::{
    LEVELS_MAX, NAME_BYTES_MAX, is_valid_filter, is_valid_mqtt_string, is_valid_topic,
    literal_prefix, matches, overlaps_prefix,
};
pub use syntax::{MqttSyntax, TopicSyntax};
pub use trie::FilterTrie;
