//! Typed settings of MQTT, and the rules that map MQTT topic names to Walser's topics.

pub(crate) mod keys;

use std::sync::Arc;

use crate::error::{ConfigError, ErrorLocation};
use crate::list;
use crate::reader::SettingsReader;

/// Each message is compared with the rules one by one.
const RULES_MAX: usize = 1_000;

/// A topic mapping: messages whose MQTT topic name begins with `prefix` are stored in `topic`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttMappingRule {
    /// Empty, or with a final slash.
    pub prefix: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
}

/// The broker's `mqtt.*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttConfig {
    /// `mqtt.listeners`.
    pub listeners: Vec<String>,
    /// `mqtt.max.connections`.
    pub connections_max: usize,
    /// `mqtt.max.inflight`.
    pub in_flight_max: u16,
    /// `mqtt.max.packet.bytes`.
    pub packet_bytes_max: u32,
    /// `mqtt.max.queued.ms`.
    pub queued_ms_max: u64,
    /// `mqtt.max.retained.bytes`.
    pub retained_bytes_max: usize,
    /// `mqtt.max.session.expiry.seconds`.
    pub expiry_seconds_max: u32,
    /// `mqtt.max.sessions`.
    pub sessions_max: usize,
    /// `mqtt.state.topic.num.partitions`.
    pub state_partitions: i32,
    /// `mqtt.max.subscriptions`.
    pub subscriptions_max: usize,
    /// `mqtt.drop.denied`.
    pub drops_denied: bool,
    /// `mqtt.amq.topic.filters`.
    exchange_filters: Vec<String>,
    /// `mqtt.rules`, the longest prefix first.
    rules: Vec<MqttMappingRule>,
    /// `mqtt.topic`.
    default_rule: MqttMappingRule,
}

impl MqttConfig {
    /// The `max.message.bytes` with which a topic takes packets of this size. A record adds the
    /// client id and other headers.
    #[must_use]
    pub fn batch_bytes_for(packet_bytes: u32) -> u32 {
        packet_bytes.saturating_add(64 << 10)
    }

    /// The `max.message.bytes` that a mapped topic needs, if `mqtt.max.packet.bytes` was raised
    /// above its default.
    #[must_use]
    pub fn raised_batch_bytes(&self) -> Option<u32> {
        const USUAL_PACKET_BYTES_MAX: u32 = 1 << 20;
        (self.packet_bytes_max > USUAL_PACKET_BYTES_MAX)
            .then(|| MqttConfig::batch_bytes_for(self.packet_bytes_max))
    }
    /// Reads the `mqtt.*` settings. Adds invalid topic mappings and filters to `errors`.
    pub(crate) fn read(reader: SettingsReader<'_>, errors: &mut Vec<ConfigError>) -> MqttConfig {
        let text = |name| reader.text(name).unwrap_or_default();
        let mut add_error = |key: &'static str, value: &str, expected: &str| {
            if let Some(setting) = reader.settings.explicit(key).first() {
                let value = value.to_owned();
                let expected = expected.to_owned();
                let location = ErrorLocation::from_source(setting.source.clone());
                errors.push(ConfigError::Value {
                    key,
                    value,
                    expected,
                    at: location,
                });
            }
        };

        let default_rule = MqttMappingRule {
            prefix: "".into(),
            topic: text("mqtt.topic").into(),
        };
        if !is_valid_log_topic(&default_rule.topic) {
            add_error(
                "mqtt.topic",
                &default_rule.topic,
                "a topic name that does not begin with '__'",
            );
        }

        let mut rules = Vec::new();
        for item in list::items(&text("mqtt.rules")) {
            match parse_rule(item, &rules, &default_rule) {
                Ok(rule) => rules.push(rule),
                Err(expected) => add_error("mqtt.rules", item, expected),
            }
        }

        rules.sort_by_key(|rule| std::cmp::Reverse(rule.prefix.len()));
        let exchange_filters =
            Vec::from_iter(list::items(&text("mqtt.amq.topic.filters")).map(str::to_owned));
        for filter in exchange_filters
            .iter()
            .filter(|filter| !names::is_valid_filter(filter))
        {
            add_error(
                "mqtt.amq.topic.filters",
                filter,
                "filters such as plant/#, with commas between them",
            );
        }

        MqttConfig {
            listeners: list::items(&text("mqtt.listeners"))
                .map(str::to_owned)
                .collect(),
            connections_max: reader.parsed("mqtt.max.connections"),
            in_flight_max: reader.parsed("mqtt.max.inflight"),
            packet_bytes_max: reader.parsed("mqtt.max.packet.bytes"),
            queued_ms_max: reader.parsed("mqtt.max.queued.ms"),
            retained_bytes_max: reader.parsed("mqtt.max.retained.bytes"),
            expiry_seconds_max: reader.parsed("mqtt.max.session.expiry.seconds"),
            sessions_max: reader.parsed("mqtt.max.sessions"),
            state_partitions: reader.parsed("mqtt.state.topic.num.partitions"),
            subscriptions_max: reader.parsed("mqtt.max.subscriptions"),
            drops_denied: reader.boolean("mqtt.drop.denied"),
            exchange_filters,
            rules,
            default_rule,
        }
    }

    /// All topic mappings, the longest prefix first. The last one is the default, with the empty
    /// prefix.
    pub fn mapping_rules(&self) -> impl Iterator<Item = &MqttMappingRule> {
        self.rules.iter().chain([&self.default_rule])
    }

    /// The mapping with the longest prefix that matches an MQTT topic name. For a topic filter,
    /// that is the narrowest mapping that covers all names which the filter matches.
    #[must_use]
    pub fn rule_for(&self, name: &str) -> &MqttMappingRule {
        self.rules
            .iter()
            .find(|rule| name.starts_with(&*rule.prefix))
            .unwrap_or(&self.default_rule)
    }

    /// Converts an MQTT topic name to its routing key at AMQP's exchange `amq.topic`. `None` if
    /// `mqtt.amq.topic.filters` does not match the name, or if it is too long for a routing key.
    #[must_use]
    pub fn routing_key_of(&self, mqtt_topic: &str) -> Option<String> {
        let is_bridged = self
            .exchange_filters
            .iter()
            .any(|filter| names::matches(filter, mqtt_topic));
        (is_bridged && mqtt_topic.len() <= u8::MAX.into()).then(|| swap_separators(mqtt_topic))
    }

    /// Converts a routing key at AMQP's exchange `amq.topic` to its MQTT topic name. `None` if that
    /// is no valid name, or if `mqtt.amq.topic.filters` does not match it.
    #[must_use]
    pub fn mqtt_topic_of_routing_key(&self, key: &str) -> Option<String> {
        if self.exchange_filters.is_empty() {
            return None;
        }

        let is_bridged = |name: &str| {
            self.exchange_filters
                .iter()
                .any(|filter| names::matches(filter, name))
        };
        Some(swap_separators(key)).filter(|name| names::is_valid_topic(name) && is_bridged(name))
    }
}

/// Swaps slashes and dots. RabbitMQ converts between MQTT topic names and routing keys in the same
/// way.
fn swap_separators(text: &str) -> String {
    let swap = |character| match character {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    text.chars().map(swap).collect()
}

fn is_valid_log_topic(name: &str) -> bool {
    metadata::check_topic_name(name).is_ok() && !name.starts_with("__")
}

/// Whether `text`, which follows an equals sign, is a topic name and then a space, a semicolon or
/// the like. That suggests two mappings with another separator than a comma.
fn has_wrong_separator(text: &str) -> bool {
    let is_separator =
        |character: char| character.is_whitespace() || ";|，；、".contains(character);
    text.trim_start()
        .split_once(is_separator)
        .is_some_and(|(topic, _)| is_valid_log_topic(topic))
}

/// Parses one `PREFIX=TOPIC` of `mqtt.rules`, which maps a prefix of MQTT topics to a Kafka topic.
/// `orders`, `orders/` and `orders/#` are the same prefix. The prefix and the topic must differ
/// from those of the `earlier` mappings and of the default. The error says what was expected.
fn parse_rule(
    item: &str,
    earlier: &[MqttMappingRule],
    default_rule: &MqttMappingRule,
) -> Result<MqttMappingRule, &'static str> {
    const FORM: &str = "PREFIX/=TOPIC, with no wildcard in the prefix and no '__' before the topic";
    let (prefix, topic) = item.rsplit_once('=').ok_or(FORM)?;
    let topic = topic.trim();
    let bare_prefix = metadata::trim_mqtt_prefix(prefix);
    if !names::is_valid_topic(bare_prefix) || !is_valid_log_topic(topic) {
        return Err(FORM);
    }
    if bare_prefix.split('=').skip(1).any(has_wrong_separator) {
        return Err("a comma between two mappings");
    }

    let rule = MqttMappingRule {
        prefix: format!("{bare_prefix}/").into(),
        topic: topic.into(),
    };
    let mut others = earlier.iter().chain([default_rule]);
    if others.any(|other| other.prefix == rule.prefix || other.topic == rule.topic) {
        return Err(
            "a prefix and a topic that no other mapping has, and not the topic of mqtt.topic",
        );
    }
    if earlier.len() < RULES_MAX {
        Ok(rule)
    } else {
        Err("at most 1,000 mappings")
    }
}
