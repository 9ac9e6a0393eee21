//! Typed group settings: the group's own values over the broker's defaults.
//!
//! A value outside the broker's bounds is rejected when it is set. If the bounds change later, the
//! nearest value within them is in force.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::error::{ConfigError, ErrorLocation};
use super::key::{ConfigKey, Scope};
use super::list;
use super::settings::Settings;
use super::source::Source;
use super::value;
use crate::offset_reset::OffsetReset;
use crate::protocols::rocketmq::ConsumeOrder;
use crate::protocols::rocketmq::keys::LEASE_DEFAULTS;
use crate::reader::{SettingsReader, inherited_default};
use crate::tables::lookup;

type Overrides = BTreeMap<String, String>;

/// The settings in force for a group, whichever protocol its members use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// For the members of a consumer group.
    pub consumer: MemberSettings,
    /// For the members of a share group.
    pub share: MemberSettings,
    /// For the members of a streams group.
    pub streams: MemberSettings,
    /// For the records of a share group.
    pub queue: QueueSettings,
    /// For consumers that lease single records, which have defaults of their own.
    pub leases: QueueSettings,
    /// `rocketmq.consume.order`.
    pub consume_order: ConsumeOrder,
    /// For the tasks of a streams group.
    pub tasks: TaskSettings,
}

/// How a group keeps track of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSettings {
    /// `KIND.session.timeout.ms`.
    pub session_timeout: Duration,
    /// `KIND.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `KIND.assignment.interval.ms`.
    pub assignment_interval: Duration,
    /// The broker's `group.KIND.max.size`.
    pub size_max: u32,
}

/// How a share group delivers records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// `share.record.lock.duration.ms`.
    pub record_lock_duration: Duration,
    /// `share.delivery.count.limit`.
    pub delivery_count_limit: i16,
    /// `share.partition.max.record.locks`.
    pub record_locks_max: u32,
    /// `share.renew.acknowledge.enable`.
    pub renew_enabled: bool,
    /// `share.auto.offset.reset`.
    pub offset_reset: OffsetReset,
    /// `share.isolation.level`.
    pub read_committed: bool,
    /// `share.retry.backoff.ms`.
    pub retry_backoff: Duration,
    /// `share.retry.backoff.max.ms`; never below `retry_backoff`.
    pub retry_backoff_max: Duration,
    /// `errors.deadletterqueue.topic.name`.
    pub dead_letter_topic: Option<Arc<str>>,
    /// `errors.deadletterqueue.copy.record.enable`.
    pub dead_letter_copies_record: bool,
}

/// How a streams group assigns tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskSettings {
    /// `streams.num.standby.replicas`.
    pub standby_replicas: u32,
    /// `streams.acceptable.recovery.lag`.
    pub acceptable_recovery_lag: i64,
    /// `streams.task.offset.interval.ms`.
    pub task_offset_interval: Duration,
    /// `streams.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay: Duration,
}

/// In which directions a group with members may change its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationPolicy {
    /// From the classic protocol to the consumer protocol.
    pub upgrade: bool,
    /// Back to the classic protocol.
    pub downgrade: bool,
}

impl MigrationPolicy {
    pub(crate) fn read(reader: SettingsReader<'_>) -> MigrationPolicy {
        let policy: String = reader.parsed("group.consumer.migration.policy");
        let allows = |direction| policy == direction || policy == "bidirectional";
        MigrationPolicy {
            upgrade: allows("upgrade"),
            downgrade: allows("downgrade"),
        }
    }
}

/// Reads `group.consumer.assignors` as short names. Files written for Kafka may have class names.
/// Adds an error if an item is unknown, or if there is none.
pub(crate) fn read_assignors(
    reader: SettingsReader<'_>,
    errors: &mut Vec<ConfigError>,
) -> Vec<String> {
    let key = "group.consumer.assignors";
    let value: String = reader.parsed(key);
    let short_name = |name: &str| match name
        .trim_start_matches("org.apache.kafka.coordinator.group.assignor.")
    {
        "uniform" | "UniformAssignor" => Some("uniform".to_owned()),
        "range" | "RangeAssignor" => Some("range".to_owned()),
        _ => None,
    };

    let names = list::items(&value)
        .map(short_name)
        .collect::<Option<Vec<_>>>()
        .unwrap_or_default();
    if names.is_empty()
        && let Some(setting) = reader.settings.explicit(key).first()
    {
        let expected = "uniform, range or both".to_owned();
        let location = ErrorLocation::from_source(setting.source.clone());
        errors.push(ConfigError::Value {
            key,
            value,
            expected,
            at: location,
        });
    }
    names
}

impl QueueSettings {
    /// Builds the typed settings of a share group from their values.
    fn resolve(values: &GroupValues<'_>) -> QueueSettings {
        let ms = |name: &str| Duration::from_millis(values.get(name));
        let text = |name: &str| values.get::<String>(name);
        let retry_backoff = ms("share.retry.backoff.ms");
        let dead_letter_topic = text("errors.deadletterqueue.topic.name");
        QueueSettings {
            record_lock_duration: ms("share.record.lock.duration.ms"),
            delivery_count_limit: values.get("share.delivery.count.limit"),
            record_locks_max: values.get("share.partition.max.record.locks"),
            renew_enabled: values.get("share.renew.acknowledge.enable"),
            offset_reset: OffsetReset::parse(&text("share.auto.offset.reset"))
                .unwrap_or(OffsetReset::Latest),
            read_committed: text("share.isolation.level") == "read_committed",
            retry_backoff,
            retry_backoff_max: ms("share.retry.backoff.max.ms").max(retry_backoff),
            dead_letter_topic: (!dead_letter_topic.is_empty()).then(|| dead_letter_topic.into()),
            dead_letter_copies_record: values.get("errors.deadletterqueue.copy.record.enable"),
        }
    }
}

impl GroupSettings {
    /// Builds a group's typed settings from its dynamic `overrides` and the broker's defaults. An
    /// override that is not understood counts as not set: another release may have stored it.
    pub(crate) fn resolve(settings: &Settings, overrides: &Overrides) -> GroupSettings {
        let values = GroupValues {
            settings,
            overrides,
            defaults: &[],
        };
        let ms = |name: &str| Duration::from_millis(values.get(name));
        let member_settings = |kind: &str| MemberSettings {
            session_timeout: ms(&format!("{kind}.session.timeout.ms")),
            heartbeat_interval: ms(&format!("{kind}.heartbeat.interval.ms")),
            assignment_interval: ms(&format!("{kind}.assignment.interval.ms")),
            size_max: SettingsReader { settings }.parsed(&format!("group.{kind}.max.size")),
        };

        GroupSettings {
            consumer: member_settings("consumer"),
            share: member_settings("share"),
            streams: member_settings("streams"),
            queue: QueueSettings::resolve(&values),
            // RocketMQ's consumers, which lease single records, have other defaults than share
            // groups.
            leases: QueueSettings::resolve(&GroupValues {
                defaults: LEASE_DEFAULTS,
                ..values
            }),
            consume_order: ConsumeOrder::parse(&values.get::<String>("rocketmq.consume.order")),
            tasks: TaskSettings {
                standby_replicas: values.get("streams.num.standby.replicas"),
                acceptable_recovery_lag: values.get("streams.acceptable.recovery.lag"),
                task_offset_interval: ms("streams.task.offset.interval.ms"),
                initial_rebalance_delay: ms("streams.initial.rebalance.delay.ms"),
            },
        }
    }

    /// Checks a change of a group's dynamic configs: each new value against the broker's bounds,
    /// and the heartbeat intervals against the session timeouts.
    pub fn validate_change(
        settings: &Settings,
        before: &Overrides,
        after: &Overrides,
    ) -> Result<(), ConfigError> {
        for (name, value) in after
            .iter()
            .filter(|(name, value)| before.get(*name) != Some(value))
        {
            if let Some((bound, limit)) = violated_bound(settings, name, value) {
                return Err(ConfigError::Conflict {
                    problem: format!("{name}={value} is beyond the broker's {bound}={limit}"),
                    fix: "change that setting first".to_owned(),
                    at: ErrorLocation::from_source(Source::DynamicGroup),
                });
            }
        }
        GroupSettings::resolve(settings, after).check_heartbeats("")
    }

    /// Fails if a heartbeat interval is not below its session timeout. `prefix` goes before the
    /// names of the settings in the error.
    pub(crate) fn check_heartbeats(&self, prefix: &str) -> Result<(), ConfigError> {
        for (kind, members) in [
            ("consumer", self.consumer),
            ("share", self.share),
            ("streams", self.streams),
        ] {
            let interval = members.heartbeat_interval.as_millis();
            let timeout = members.session_timeout.as_millis();
            if interval >= timeout {
                return Err(ConfigError::Conflict {
                    problem: format!(
                        "{prefix}{kind}.heartbeat.interval.ms={interval} is not below \
                         {prefix}{kind}.session.timeout.ms={timeout}"
                    ),
                    fix: "lower the first or raise the second".to_owned(),
                    at: ErrorLocation::from_source(Source::Default),
                });
            }
        }
        Ok(())
    }
}

/// The values in force for one group.
struct GroupValues<'a> {
    settings: &'a Settings,
    overrides: &'a Overrides,
    /// Names and values that replace the usual defaults.
    defaults: &'a [(&'a str, &'a str)],
}

impl GroupValues<'_> {
    /// Parses the effective value of a group setting: the group's override, or else the entry in
    /// `defaults`, or else the broker's default.
    fn get<T: FromStr>(&self, name: &str) -> T {
        let value = lookup(Scope::Group, name).and_then(|key| {
            let value = override_value(self.settings, key, self.overrides)
                .or_else(|| {
                    let (_, default) = self.defaults.iter().find(|(other, _)| *other == name)?;
                    Some((*default).to_owned())
                })
                .unwrap_or_else(|| inherited_default(self.settings, key).0);
            value.parse().ok()
        });
        value.unwrap_or_else(|| unreachable!("{name} is in the registry and was checked"))
    }
}

/// The value that a group has set for `key`, clamped to the broker's bounds. `None` if it has set
/// none, or an invalid one.
pub(crate) fn override_value(
    settings: &Settings,
    key: &'static ConfigKey,
    overrides: &Overrides,
) -> Option<String> {
    let value = value::validate(
        key,
        overrides.get(key.name)?,
        &ErrorLocation::from_source(Source::DynamicGroup),
    )
    .ok()?;
    Some(violated_bound(settings, key.name, &value).map_or(value, |(_, limit)| limit.to_string()))
}

/// If `value` is outside the broker's bounds for the group setting `name`, returns the name and the
/// value of the violated bound.
fn violated_bound(settings: &Settings, name: &str, value: &str) -> Option<(&'static str, i64)> {
    let value = value.parse::<i64>().ok()?;
    let (kind, rest) = name.split_once('.')?;
    // `KIND.NAME` is bounded by `group.KIND.min.NAME` and `group.KIND.max.NAME`, without a leading
    // `num.`.
    let bound = |side: &str| {
        let key = lookup(
            Scope::Broker,
            &format!("group.{kind}.{side}.{}", rest.trim_start_matches("num.")),
        )?;
        Some((
            key.name,
            SettingsReader { settings }.parsed::<i64>(key.name),
        ))
    };
    let below = bound("min").filter(|(_, min)| value < *min);
    below.or_else(|| bound("max").filter(|(_, max)| value > *max))
}
