//! Applies a topic's own values to the defaults of a broker.

use std::collections::BTreeMap;

use crate::broker::BrokerConfig;
use crate::error::{ConfigError, ErrorLocation};
use crate::key::Scope;
use crate::source::Source;
use crate::tables;
use crate::topic::TopicConfig;
use crate::value;

impl TopicConfig {
    /// The effective settings of an existing topic. If the minimum compaction lag is above the
    /// maximum, the one that the topic has set wins.
    ///
    /// This cannot fail, and a setting that is not understood (another release may have stored it)
    /// counts as not set. Otherwise the topic would lose its other settings: a compacted one would
    /// lose records to the default policy.
    #[must_use]
    pub fn effective(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> TopicConfig {
        let mut config = TopicConfig::with_overrides(broker, overrides);
        let min = config.log.min_compaction_lag_ms;
        let max = config.log.max_compaction_lag_ms;
        if overrides.contains_key("min.compaction.lag.ms") {
            config.log.max_compaction_lag_ms = max.max(min);
        } else {
            config.log.min_compaction_lag_ms = min.min(max);
        }
        config
    }

    /// The broker's defaults with the overrides that are valid. Does not check whether two settings
    /// contradict each other.
    fn with_overrides(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> TopicConfig {
        if overrides.is_empty() {
            return broker.topic_defaults.clone();
        }

        let location = ErrorLocation::from_source(Source::DynamicTopic);
        let mut valid_overrides = BTreeMap::new();
        for (name, value) in overrides {
            let result = tables::find(Scope::Topic, name, &location)
                .and_then(|key| Ok((key.name, value::validate(key, value, &location)?)));
            match result {
                Ok((name, value)) => {
                    valid_overrides.insert(name, value);
                }
                Err(error) => tracing::warn!(%error, "a stored topic setting is not understood"),
            }
        }
        TopicConfig::build(broker.settings(), &valid_overrides)
    }

    /// Applies a topic's `overrides` over the broker's defaults. Rejects those that contradict each
    /// other.
    pub fn resolve(
        broker: &BrokerConfig,
        overrides: &BTreeMap<String, String>,
    ) -> Result<TopicConfig, ConfigError> {
        let config = TopicConfig::with_overrides(broker, overrides);
        let location = ErrorLocation::from_source(Source::DynamicTopic);
        if overrides.is_empty() {
            return Ok(config);
        }

        let min = config.log.min_compaction_lag_ms;
        let max = config.log.max_compaction_lag_ms;
        if min > max {
            return Err(ConfigError::Conflict {
                problem: format!(
                    "min.compaction.lag.ms={min} is above max.compaction.lag.ms={max}"
                ),
                fix: "lower the first or raise the second".to_owned(),
                at: location,
            });
        }

        if config.delivery_delay && config.log.cleanup.compact {
            return Err(ConfigError::Conflict {
                problem: "compaction would drop records that delivery.delay holds back".to_owned(),
                fix: "set cleanup.policy=delete".to_owned(),
                at: location,
            });
        }

        if config.log.tiering.is_some() {
            check_tiering(broker, &config, overrides).map_err(|(problem, fix)| {
                ConfigError::Conflict {
                    problem,
                    fix: fix.to_owned(),
                    at: location.clone(),
                }
            })?;
        }

        if config.dead_letter_enabled
            && (config.requires_key_schema || config.requires_value_schema)
        {
            return Err(ConfigError::Conflict {
                problem:
                    "a topic for dead letters has to take any record, so it cannot demand schemas"
                        .to_owned(),
                fix: "switch its schema validation off".to_owned(),
                at: location,
            });
        }
        Ok(config)
    }
}

/// Checks a topic with tiered storage: the broker needs a bucket, and local retention must not
/// exceed total retention. The error has the problem and its fix.
fn check_tiering(
    broker: &BrokerConfig,
    config: &TopicConfig,
    overrides: &BTreeMap<String, String>,
) -> Result<(), (String, &'static str)> {
    if broker.remote.bucket.is_none() {
        return Err((
            "remote.storage.enable needs a bucket".to_owned(),
            "start all nodes with remote.storage.url",
        ));
    }
    for (name, total) in [
        ("retention.ms", config.log.retention_ms),
        ("retention.bytes", config.log.retention_bytes),
    ] {
        let local = overrides
            .get(&format!("local.{name}"))
            .and_then(|value| value.parse::<i64>().ok());
        if let Some((local, total)) = local.zip(total)
            // -1 means no local limit, which exceeds any total one. -2 means the same as the total.
            && u64::try_from(local).map_or(local == -1, |limit| limit > total)
        {
            let problem = format!(
                "local.{name}={local} keeps more than {name}={total}, which covers both tiers"
            );
            return Err((problem, "lower the first or raise the second"));
        }
    }
    Ok(())
}
