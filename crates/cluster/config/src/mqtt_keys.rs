//! The settings of MQTT, and the rules that map names to topics.

use std::sync::Arc;

use super::broker::Reader;
use super::error::{At, ConfigError};
use super::key::ConfigKey;
use super::key::Valid::{Any, Range};
use super::key::ValueType::{Int, List, Long, String as Text};
use super::value;

const NO_MQTT: &str = "Kafka serves no MQTT clients";
const INT_MAX: i64 = i32::MAX as i64;
/// Each message is compared with the rules one by one.
const RULES_MAX: usize = 1_000;

pub(crate) const MQTT_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("mqtt.listeners", List, Some(""), Any, "Where MQTT clients connect: HOST:PORT. Each port takes TCP, TLS and WebSocket. Empty means nowhere, unless protocols names mqtt.").high().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.connections", Int, Some("1000000"), Range(0, INT_MAX), "The most MQTT connections of a node. They never take more than three quarters of its limit on open files.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.inflight", Int, Some("256"), Range(1, 4_096), "The most messages that a subscriber has not acknowledged yet. An MQTT 5 client can ask for fewer.").live().low().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.packet.bytes", Int, Some("1048576"), Range(1_024, 16 << 20), "The largest packet that a client may send. The max.message.bytes of a topic applies too.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.retained.bytes", Long, Some("1073741824"), Range(0, i64::MAX), "The memory for the retained messages of the cluster. Beyond it, a message is still stored and delivered, but not retained.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.session.expiry.seconds", Long, Some("4294967295"), Range(0, u32::MAX as i64), "The longest time that a session outlives its connection. The default means for ever.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.sessions", Int, Some("2000000"), Range(0, INT_MAX), "About how many sessions the cluster holds, with and without a connection.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.rules", List, Some(""), Any, "Prefixes of names with their topics, such as orders/=orders,plant/=sensors. The longest prefix wins, and the rest of a name is the record's key.").live().high().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.state.topic.num.partitions", Int, Some("8"), Range(1, 256), "The partitions of __mqtt_state, which holds sessions and retained messages. It counts only when the topic is created.").low().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.topic", Text, Some("mqtt"), Any, "The topic for names that no rule maps.").live().not_in_kafka(NO_MQTT),
];

/// Maps the names below a prefix to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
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
    /// `mqtt.max.retained.bytes`.
    pub retained_bytes_max: usize,
    /// `mqtt.max.session.expiry.seconds`.
    pub expiry_seconds_max: u32,
    /// `mqtt.max.sessions`.
    pub sessions_max: usize,
    /// `mqtt.state.topic.num.partitions`.
    pub state_partitions: i32,
    /// `mqtt.rules`, the longest prefix first.
    rules: Vec<Rule>,
    /// `mqtt.topic`.
    default_rule: Rule,
}

impl MqttConfig {
    pub(crate) fn read(read: Reader<'_>, errors: &mut Vec<ConfigError>) -> MqttConfig {
        let text = |name| read.text(name).unwrap_or_default();
        let mut refuse = |key: &'static str, value: &str, expected: &str| {
            if let Some(setting) = read.settings.explicit(key).first() {
                let (value, expected) = (value.to_owned(), expected.to_owned());
                let at = At::source(setting.source.clone());
                errors.push(ConfigError::Value { key, value, expected, at });
            }
        };
        let default_rule = Rule { prefix: "".into(), topic: text("mqtt.topic").into() };
        if !is_topic(&default_rule.topic) {
            refuse("mqtt.topic", &default_rule.topic, "a topic name that does not begin with '__'");
        }
        let mut rules = Vec::new();
        for item in value::items(&text("mqtt.rules")) {
            match parse(item, &rules, &default_rule) {
                Ok(rule) => rules.push(rule),
                Err(expected) => refuse("mqtt.rules", item, expected),
            }
        }
        rules.sort_by_key(|it| std::cmp::Reverse(it.prefix.len()));
        MqttConfig {
            listeners: value::items(&text("mqtt.listeners")).map(str::to_owned).collect(),
            connections_max: read.parsed("mqtt.max.connections"),
            in_flight_max: read.parsed("mqtt.max.inflight"),
            packet_bytes_max: read.parsed("mqtt.max.packet.bytes"),
            retained_bytes_max: read.parsed("mqtt.max.retained.bytes"),
            expiry_seconds_max: read.parsed("mqtt.max.session.expiry.seconds"),
            sessions_max: read.parsed("mqtt.max.sessions"),
            state_partitions: read.parsed("mqtt.state.topic.num.partitions"),
            rules,
            default_rule,
        }
    }

    /// All rules. The last one has the empty prefix.
    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().chain([&self.default_rule])
    }

    /// The rule of a name, or the narrowest one that has all names of a filter below it.
    #[must_use]
    pub fn rule_for(&self, name: &str) -> &Rule {
        self.rules.iter().find(|it| name.starts_with(&*it.prefix)).unwrap_or(&self.default_rule)
    }
}

fn is_topic(name: &str) -> bool {
    metadata::check_topic_name(name).is_ok() && !name.starts_with("__")
}

/// Whether the text after an equals sign is a topic and then something that people take for a separator.
fn ends_a_rule(text: &str) -> bool {
    let is_separator = |it: char| it.is_whitespace() || ";|，；、".contains(it);
    text.trim_start().split_once(is_separator).is_some_and(|(topic, _)| is_topic(topic))
}

/// `orders`, `orders/` and `orders/#` are the same prefix. The error says what was expected.
fn parse(item: &str, earlier: &[Rule], default_rule: &Rule) -> Result<Rule, &'static str> {
    const FORM: &str = "PREFIX/=TOPIC, with no wildcard in the prefix and no '__' before the topic";
    let (prefix, topic) = item.rsplit_once('=').ok_or(FORM)?;
    let (prefix, topic) = (prefix.trim(), topic.trim());
    let stem = prefix.strip_suffix("/#").or(prefix.strip_suffix('/')).unwrap_or(prefix);
    if !names::is_name(stem) || !is_topic(topic) {
        return Err(FORM);
    }
    if stem.split('=').skip(1).any(ends_a_rule) {
        return Err("a comma between two rules");
    }
    let rule = Rule { prefix: format!("{stem}/").into(), topic: topic.into() };
    let mut others = earlier.iter().chain([default_rule]);
    if others.any(|it| it.prefix == rule.prefix || it.topic == rule.topic) {
        return Err("a prefix and a topic that no other rule has, and not the topic of mqtt.topic");
    }
    if earlier.len() < RULES_MAX { Ok(rule) } else { Err("at most 1,000 rules") }
}

#[cfg(test)]
mod tests {
    use crate::{BrokerConfig, Format, Settings};

    fn read(rules: &str) -> Option<BrokerConfig> {
        let mut settings = Settings::new();
        assert_eq!(
            settings.add_file("file", Format::Properties, format!("mqtt.rules={rules}")),
            []
        );
        BrokerConfig::from_settings(settings).ok()
    }

    #[test]
    fn the_longest_prefix_wins_however_it_is_written() {
        let config = read("a=one, a/b/# = two,c/=three").unwrap().mqtt;
        for (name, topic) in
            [("a/x", "one"), ("a/b/", "two"), ("a/b", "one"), ("a", "mqtt"), ("c/#", "three")]
        {
            assert_eq!(&*config.rule_for(name).topic, topic, "{name}");
        }
    }

    #[test]
    fn rules_with_another_separator_do_not_become_one() {
        for separator in [";", " ", " ; ", "|", "，", "；", "、"] {
            assert!(read(&format!("a/=one{separator}b/=two")).is_none(), "{separator}");
        }
        assert_eq!(&*read("site=a/=one").unwrap().mqtt.rule_for("site=a/x").topic, "one");
    }

    #[test]
    fn ambiguous_rules_and_internal_topics_are_refused() {
        for rules in
            ["a", "=t", "a/+/=t", "a=__mqtt_state", "a=b c", "a=t,b=t", "a=t,a/=u", "a=mqtt"]
        {
            assert!(read(rules).is_none(), "{rules}");
        }
    }
}
