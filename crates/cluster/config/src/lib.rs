//! The configuration registry: every setting, defined once.
//!
//! It owns the tables of keys ([`BROKER_KEYS`], [`TOPIC_KEYS`], [`GROUP_KEYS`]), the checks of
//! values, the source of each value, and the typed views ([`BrokerConfig`], [`TopicConfig`],
//! [`GroupSettings`]). Parsing, `DescribeConfigs`, `walser config explain` and the reference page
//! all read the same rows.
//!
//! Invariants: a key is in a table only if setting it changes what the broker does, or if it is a
//! topic setting of Kafka, which topics keep; a value inside [`Settings`] has passed its key's
//! check; of several sources the strongest wins (default < file < environment < flag < changed at
//! run time for all < for this node). Other settings of Kafka are accepted where that is harmless
//! ([`kafka_names`]).
//!
//! Not here: reading files or the environment (callers pass the text), and storing what was changed
//! at run time (that is metadata).

mod auth_requirements;
mod balance;
mod balance_keys;
mod broker;
mod broker_keys;
mod describe;
mod environment;
mod error;
mod file;
mod group;
mod group_keys;
mod group_table;
mod kafka_names;
mod key;
mod list;
mod listener;
mod listener_security;
mod listeners;
mod log_keys;
mod memory;
mod mirror_keys;
mod offset_reset;
mod protocol_keys;
mod protocol_listeners;
mod protocols;
mod reader;
mod remote;
mod remote_keys;
mod security;
mod security_keys;
mod settings;
mod shared;
mod slow_nodes;
mod source;
mod tables;
mod tls;
mod topic;
mod topic_keys;
mod topic_overrides;
mod value;

#[cfg(test)]
mod tests;

pub use auth_requirements::{AuthRequirements, FrontEnd};
pub use balance::{BalanceConfig, ThrottledReplicas};
pub use broker::{BrokerConfig, StateTopic};
pub use broker_keys::BROKER_KEYS;
pub use describe::{DescribedConfig, DescribedSynonym, keys_not_written_back};
pub use environment::RESERVED_VARIABLES;
pub use error::ConfigError;
pub use file::{Format, read_plain_properties, read_properties};
pub use group::{GroupSettings, MemberSettings, MigrationPolicy, QueueSettings, TaskSettings};
pub use group_keys::GROUP_KEYS;
pub use group_table::GroupSettingsTable;
pub use key::{ConfigKey, Importance, Scope, Synonym, UpdateMode, ValidValues, ValueType};
pub use list::{list_append, list_subtract};
pub use listener::Listener;
pub use listener_security::{ClientAuth, ListenerSecurity, OauthSettings};
pub use metadata::unmapped_topics;
pub use offset_reset::OffsetReset;
pub use protocols::Protocol;
pub use protocols::amqp::AmqpConfig;
pub use protocols::http::HttpConfig;
pub use protocols::mqtt::{MqttConfig, MqttMappingRule};
pub use protocols::nats::NatsConfig;
pub use protocols::notify::NotifyConfig;
pub use protocols::rocketmq::{ConsumeOrder, RocketMqConfig};
pub use remote::{BucketConfig, BucketCredentials, RemoteStorageConfig};
pub use security::SecurityConfig;
pub use settings::{Setting, Settings};
pub use slow_nodes::SlowNodeConfig;
pub use source::Source;
pub use tables::{lookup, nearest_name};
pub use tls::{KeyStoreSource, TlsSettings, jaas_options};
pub use topic::{TopicConfig, default_min_in_sync, describe_acknowledgement};
pub use topic_keys::{AMQP_ONLY, TOPIC_KEYS};

use error::ErrorLocation;

/// Finds the definitions of the setting `name`, one for each scope (broker, topic, group) that has
/// it. If none has, returns the more helpful of the broker's and the topic's errors.
pub fn find_in_all_scopes(name: &str) -> Result<Vec<&'static ConfigKey>, ConfigError> {
    let keys: Vec<_> = Scope::ALL
        .into_iter()
        .filter_map(|scope| lookup(scope, name))
        .collect();
    if !keys.is_empty() {
        return Ok(keys);
    }

    let location = ErrorLocation::from_source(Source::Default);
    let broker_result = tables::find(Scope::Broker, name, &location);
    match (broker_result, tables::find(Scope::Topic, name, &location)) {
        // Prefer the scope in which Kafka has the name, or one that has a similar name.
        (Err(ConfigError::Unknown { .. }), Err(error @ ConfigError::Unsupported { .. }))
        | (Err(ConfigError::Unknown { nearest: None, .. }), Err(error))
        | (Err(error), _) => Err(error),
        (Ok(key), _) => Ok(vec![key]),
    }
}

/// Checks a value for a topic setting and returns it in its normal form.
pub fn validate_topic_override(name: &str, value: &str) -> Result<String, ConfigError> {
    let location = ErrorLocation::from_source(Source::DynamicTopic);
    let key = tables::find(Scope::Topic, name, &location)?;
    value::validate(key, value, &location)
}

/// Checks a value for a group setting and returns it in its normal form.
pub fn validate_group_override(name: &str, value: &str) -> Result<String, ConfigError> {
    let location = ErrorLocation::from_source(Source::DynamicGroup);
    value::validate(
        tables::find(Scope::Group, name, &location)?,
        value,
        &location,
    )
}

/// Whether `name` is a topic setting of an older or newer Kafka release than the one that Walser
/// follows. Mirrored topics bring such settings along. They are accepted and not stored. Returns
/// false if the value sets a limit that would be lost.
#[must_use]
pub fn is_from_other_kafka_release(name: &str, value: Option<&str>) -> bool {
    if name == "message.timestamp.difference.max.ms" {
        return value.is_none_or(|limit| limit.trim().parse() == Ok(i64::MAX));
    }
    kafka_names::TOPIC_NAMES_OF_OTHER_RELEASES
        .binary_search(&name)
        .is_ok()
}

/// Whether a topic setting with this value asks for something that Walser does not do. Its value is
/// in its normal form.
#[must_use]
pub fn is_without_effect(name: &str, value: &str) -> bool {
    lookup(Scope::Topic, name).is_some_and(|key| !key.has_effect && key.default != Some(value))
}

/// Checks a value for a dynamic broker config and returns it in its normal form. Rejects keys that
/// take effect only at the next start, also with a `listener.name.` prefix.
pub fn validate_broker_override(name: &str, value: &str) -> Result<String, ConfigError> {
    let location = ErrorLocation::from_source(Source::DynamicBroker);
    let listener_setting = kafka_names::ListenerKey::parse(name)
        .and_then(|listener_key| lookup(Scope::Broker, listener_key.key));
    let key = match listener_setting.filter(|key| key.update == UpdateMode::Restart) {
        Some(key) => key,
        None => tables::find(Scope::Broker, name, &location)?,
    };
    if key.update == UpdateMode::Restart {
        return Err(ConfigError::NeedsRestart { key: key.name });
    }
    value::validate(key, value, &location)
}
