//! Applies a topic's own values to the defaults of a broker.

use std::collections::BTreeMap;

use crate::broker::BrokerConfig;
use crate::error::{At, ConfigError};
use crate::key::Scope;
use crate::source::Source;
use crate::tables;
use crate::topic::TopicConfig;
use crate::value;

impl TopicConfig {
    /// The settings of an existing topic. Where its own compaction lag contradicts the broker's default, its own wins.
    ///
    /// This cannot fail, and a setting that is not understood (another release may have stored it) counts as not set. Otherwise
    /// the topic would lose its other settings: a compacted one would lose records to the default policy.
    #[must_use]
    pub fn in_force(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> TopicConfig {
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

    /// The broker's defaults with the overrides that are valid. Does not check whether two settings contradict each other.
    fn with_overrides(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> TopicConfig {
        if overrides.is_empty() {
            return broker.topic_defaults.clone();
        }

        let at = At::source(Source::DynamicTopic);
        let mut checked = BTreeMap::new();
        for (name, value) in overrides {
            let known = tables::find(Scope::Topic, name, &at)
                .and_then(|key| Ok((key.name, value::check(key, value, &at)?)));
            match known {
                Ok((name, value)) => {
                    checked.insert(name, value);
                }
                Err(error) => tracing::warn!(%error, "a stored topic setting is not understood"),
            }
        }
        TopicConfig::build(broker.settings(), &checked)
    }

    /// Applies `overrides`, the topic's own settings, over the broker's defaults. Refuses those that contradict each other.
    pub fn resolve(
        broker: &BrokerConfig,
        overrides: &BTreeMap<String, String>,
    ) -> Result<TopicConfig, ConfigError> {
        let built = TopicConfig::with_overrides(broker, overrides);
        let at = At::source(Source::DynamicTopic);
        if overrides.is_empty() {
            return Ok(built);
        }

        let min = built.log.min_compaction_lag_ms;
        let max = built.log.max_compaction_lag_ms;
        if min > max {
            return Err(ConfigError::Conflict {
                problem: format!(
                    "min.compaction.lag.ms={min} is above max.compaction.lag.ms={max}"
                ),
                fix: "lower the first or raise the second".to_owned(),
                at,
            });
        }

        if built.delivery_delay && built.log.cleanup.compact {
            return Err(ConfigError::Conflict {
                problem: "compaction would drop records that delivery.delay holds back".to_owned(),
                fix: "set cleanup.policy=delete".to_owned(),
                at,
            });
        }

        if built.log.tiering.is_some() {
            check_tiering(broker, &built, overrides).map_err(|(problem, fix)| {
                ConfigError::Conflict { problem, fix: fix.to_owned(), at: at.clone() }
            })?;
        }

        if built.dead_letter_enabled && (built.demands_key_schema || built.demands_value_schema) {
            return Err(ConfigError::Conflict {
                problem:
                    "a topic for dead letters has to take any record, so it cannot demand schemas"
                        .to_owned(),
                fix: "switch its schema validation off".to_owned(),
                at,
            });
        }
        Ok(built)
    }
}

/// Checks a topic with tiered storage: the broker needs a bucket, and local retention must not exceed total retention. The error has the
/// problem and its fix.
fn check_tiering(
    broker: &BrokerConfig,
    built: &TopicConfig,
    overrides: &BTreeMap<String, String>,
) -> Result<(), (String, &'static str)> {
    if broker.remote.bucket.is_none() {
        return Err((
            "remote.storage.enable needs a bucket".to_owned(),
            "start all nodes with remote.storage.url",
        ));
    }
    for (name, whole) in
        [("retention.ms", built.log.retention_ms), ("retention.bytes", built.log.retention_bytes)]
    {
        let local = overrides.get(&format!("local.{name}")).and_then(|it| it.parse::<i64>().ok());
        if let Some((local, whole)) = local.zip(whole)
            && u64::try_from(local).map_or(local == -1, |it| it > whole)
        {
            let problem = format!(
                "local.{name}={local} keeps more than {name}={whole}, which covers both tiers"
            );
            return Err((problem, "lower the first or raise the second"));
        }
    }
    Ok(())
}
