//! Settings as `DescribeConfigs` reports them: the value, its source, and the weaker values behind
//! it.

use std::collections::BTreeMap;

use super::broker::BrokerConfig;
use super::error::ErrorLocation;
use super::group;
use super::key::{ConfigKey, Scope, UpdateMode, ValueType};
use super::source::Source;
use super::tables;
use super::value;
use crate::broker_keys::BROKER_KEYS;
use crate::group_keys::GROUP_KEYS;
use crate::reader::inherited_default;
use crate::topic_keys::TOPIC_KEYS;

/// One setting with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConfig {
    /// The key.
    pub name: &'static str,
    /// The value in its normal form; `None` if it is not set or must not be shown.
    pub value: Option<String>,
    /// Whether the value is the default.
    pub is_default: bool,
    /// The source of the value.
    pub source: Source,
    /// Whether it is shown as one that cannot be changed on a running broker.
    pub read_only: bool,
    /// Whether the value is hidden.
    pub sensitive: bool,
    /// The type of the value.
    pub value_type: ValueType,
    /// What it does.
    pub documentation: &'static str,
    /// All values for the setting, strongest first, including the one in force.
    pub synonyms: Vec<DescribedSynonym>,
}

impl DescribedConfig {
    /// A read-only pseudo-setting with this broker's release. Kafka's protocol has no field for the
    /// release.
    pub fn walser_version() -> DescribedConfig {
        DescribedConfig {
            name: "walser.version",
            value: Some(env!("CARGO_PKG_VERSION").to_owned()),
            is_default: true,
            source: Source::Default,
            read_only: true,
            sensitive: false,
            value_type: ValueType::String,
            documentation: "The release of Walser that this broker runs.",
            synonyms: Vec::new(),
        }
    }

    /// A read-only pseudo-setting with the time at which the first of this broker's certificates
    /// expires.
    #[must_use]
    pub fn certificate_expiry(expires_ms: i64) -> DescribedConfig {
        DescribedConfig {
            name: "walser.certificate.expires.ms",
            value: Some(expires_ms.to_string()),
            value_type: ValueType::Long,
            documentation: "When the first of this broker's certificates expires.",
            ..DescribedConfig::walser_version()
        }
    }
}

/// One of the values behind a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedSynonym {
    /// The key that was set.
    pub name: &'static str,
    /// Its value in its normal form, in the unit of that key; `None` if it must not be shown.
    pub value: Option<String>,
    /// Where it was set.
    pub source: Source,
}

/// Whether Kafka's clients are told that they cannot change a setting.
fn is_shown_read_only(key: &ConfigKey) -> bool {
    match key.scope {
        Scope::Broker => key.update == UpdateMode::Restart,
        // MirrorMaker copies what is not read-only to clusters that know Kafka's settings alone,
        // and loses all settings of a topic when one is unknown there. It can be changed anyway.
        Scope::Topic => !key.in_kafka,
        Scope::Group => false,
    }
}

/// The settings that a client cannot read and write back, because it sees them as read-only or
/// without their values. If such a client leaves one out, that does not mean "reset it".
#[must_use]
pub fn keys_not_written_back(scope: Scope) -> Vec<String> {
    let keys = match scope {
        Scope::Broker => BROKER_KEYS.iter().collect::<Vec<_>>(),
        Scope::Topic => TOPIC_KEYS.iter().collect(),
        Scope::Group => GROUP_KEYS.iter().collect(),
    };
    let hidden = keys
        .into_iter()
        .filter(|key| is_shown_read_only(key) || key.is_sensitive());
    hidden.map(|key| key.name.to_owned()).collect()
}

impl BrokerConfig {
    /// Describes every setting of a topic with `overrides`, for DescribeConfigs. Ignores unknown
    /// keys and invalid values in the map; they cannot have been set.
    #[must_use]
    pub fn describe_topic(&self, overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
        let location = ErrorLocation::from_source(Source::DynamicTopic);
        let override_of = |key: &'static ConfigKey| {
            value::validate(key, overrides.get(key.name)?, &location).ok()
        };
        TOPIC_KEYS
            .iter()
            .map(|key| self.describe_key(key, override_of(key), &Source::DynamicTopic))
            .collect()
    }

    /// Describes every setting of a group with `overrides`.
    #[must_use]
    pub fn describe_group(&self, overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
        let override_of = |key| group::override_value(self.settings(), key, overrides);
        GROUP_KEYS
            .iter()
            .map(|key| self.describe_key(key, override_of(key), &Source::DynamicGroup))
            .collect()
    }

    /// Describes every setting of this broker, for DescribeConfigs. A setting's synonyms are its
    /// values from all sources, and the first is in force.
    #[must_use]
    pub fn describe_broker(&self) -> Vec<DescribedConfig> {
        BROKER_KEYS
            .iter()
            .map(|key| {
                let synonyms = self.synonyms_of(key);
                let strongest = synonyms.first();
                DescribedConfig {
                    name: key.name,
                    value: strongest.and_then(|synonym| synonym.value.clone()),
                    is_default: self.settings().explicit(key.name).is_empty(),
                    source: strongest.map_or(Source::Default, |synonym| synonym.source.clone()),
                    read_only: is_shown_read_only(key),
                    sensitive: key.is_sensitive(),
                    value_type: key.value_type,
                    documentation: key.doc,
                    synonyms,
                }
            })
            .collect()
    }

    /// Describes the settings that were changed at run time for all brokers. Kafka reports them for
    /// the broker with an empty name.
    #[must_use]
    pub fn describe_cluster_defaults(overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
        overrides
            .iter()
            .filter_map(|(name, value)| {
                let key = tables::lookup(Scope::Broker, name)?;
                let value = (!key.is_sensitive()).then(|| value.clone());
                let source = Source::DynamicDefaultBroker;
                Some(DescribedConfig {
                    name: key.name,
                    value: value.clone(),
                    is_default: false,
                    source: source.clone(),
                    read_only: is_shown_read_only(key),
                    sensitive: key.is_sensitive(),
                    value_type: key.value_type,
                    documentation: key.doc,
                    synonyms: vec![DescribedSynonym {
                        name: key.name,
                        value,
                        source,
                    }],
                })
            })
            .collect()
    }

    /// Describes one setting of a topic or group. `override_value` is the value that the topic or
    /// group has set, if any. Otherwise it inherits the broker's default.
    fn describe_key(
        &self,
        key: &'static ConfigKey,
        override_value: Option<String>,
        override_source: &Source,
    ) -> DescribedConfig {
        let (default, _, default_source) = inherited_default(self.settings(), key);
        let (value, source) = match &override_value {
            Some(value) => (value.clone(), override_source.clone()),
            None => (default, default_source),
        };
        let mut synonyms: Vec<DescribedSynonym> = override_value
            .into_iter()
            .map(|value| DescribedSynonym {
                name: key.name,
                value: Some(value),
                source: override_source.clone(),
            })
            .collect();

        for synonym in key.synonyms {
            let Some(broker_key) = tables::lookup(Scope::Broker, synonym.name) else {
                continue;
            };
            synonyms.extend(self.synonyms_of(broker_key));
        }

        synonyms.extend(key.default.map(|value| DescribedSynonym {
            name: key.name,
            value: Some(value.to_owned()),
            source: Source::Default,
        }));

        // Values that were set come before defaults. The sort is stable and keeps the order of the
        // keys.
        synonyms.sort_by_key(|synonym| synonym.source == Source::Default);
        DescribedConfig {
            name: key.name,
            value: Some(value),
            is_default: source == Source::Default,
            source,
            read_only: is_shown_read_only(key),
            sensitive: key.is_sensitive(),
            value_type: key.value_type,
            documentation: key.doc,
            synonyms,
        }
    }

    /// All values of a broker setting with their sources, from the highest precedence to the
    /// default. Secret values are hidden.
    fn synonyms_of(&self, key: &'static ConfigKey) -> Vec<DescribedSynonym> {
        let unless_secret = |value: &str| (!key.is_sensitive()).then(|| value.to_owned());
        let mut synonyms: Vec<DescribedSynonym> = self
            .settings()
            .explicit(key.name)
            .iter()
            .map(|setting| DescribedSynonym {
                name: key.name,
                value: unless_secret(&setting.value),
                source: setting.source.clone(),
            })
            .collect();

        synonyms.extend(
            self.settings()
                .default_of(key)
                .map(|value| DescribedSynonym {
                    name: key.name,
                    value: unless_secret(&value),
                    source: Source::Default,
                }),
        );
        synonyms
    }
}
