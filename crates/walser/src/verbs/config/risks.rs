//! Asks before a change of a setting can drop waiting messages.

use client::{Admin, Cluster, ConfigChange, ConfigEntry, ConfigResource, ConfigResourceKind};
use insight::Backlog;

use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::LossConsent;
use crate::failure::Failure;
use crate::verbs::backlogs::Backlogs;

/// Settings with which a lower value retains fewer messages. A negative value sets no limit.
const RETENTION_LIMITS: [&str; 9] = [
    "mqtt.max.queued.ms",
    "retention.ms",
    "retention.bytes",
    "log.retention.ms",
    "log.retention.minutes",
    "log.retention.hours",
    "log.retention.bytes",
    "mqtt.max.session.expiry.seconds",
    "share.delivery.count.limit",
];

/// Asks for confirmation before config `changes` to `resource` can drop unconsumed messages. For
/// each such change, prints the consumers that still have a backlog there.
#[env::boxed(?Send)]
pub(crate) async fn confirm_message_loss(
    connection: &ConnectionArgs,
    cluster: &Cluster,
    resource: &ConfigResource,
    changes: &[(&str, ConfigChange)],
    consent: LossConsent,
) -> Result<(), Failure> {
    // The defaults for all brokers list only what was set at run time.
    let described_resource = match cluster.info().brokers.first() {
        Some(broker) if resource.name.is_empty() => &ConfigResource::broker(broker.id),
        _ => resource,
    };
    let entries = Admin::new(cluster)
        .describe_configs(described_resource, None)
        .await
        .unwrap_or_default();

    for (key, change) in changes {
        let Some(entry) = entries.iter().find(|entry| entry.name == *key) else {
            continue;
        };
        let new_value = if let ConfigChange::Set(value) = change {
            Some(value.trim())
        } else {
            None
        };
        // A change of the MQTT topic mappings can cut topics off from their MQTT subscribers.
        let unmapped_topics = metadata::unmapped_topics(
            key,
            entry.value.as_deref().unwrap_or_default(),
            new_value.unwrap_or_default(),
        );
        if unmapped_topics.is_empty() && !may_retain_less(entry, new_value) {
            continue;
        }

        let is_affected = |backlog: &Backlog| match resource.kind {
            ConfigResourceKind::Topic => backlog.topic.as_ref() == Some(&resource.name),
            ConfigResourceKind::Group => {
                backlog.reader == resource.name && backlog.kind.ends_with("group")
            }
            _ if !unmapped_topics.is_empty() => {
                backlog.kind.starts_with("mqtt-")
                    && backlog
                        .topic
                        .as_deref()
                        .is_some_and(|topic| unmapped_topics.contains(&topic))
            }
            _ if key.starts_with("mqtt.") => backlog.kind.starts_with("mqtt-"),
            _ if *key == "log.retention.hold" => backlog.topic.is_some(),
            // The default retention spares what waits for AMQP's queues and for MQTT.
            _ => {
                backlog.topic.is_some()
                    && backlog.kind != "queue"
                    && !backlog.kind.starts_with("mqtt-")
            }
        };
        let old_value = entry.value.as_deref().unwrap_or_default();
        Backlogs::fetch_all(connection)
            .await
            .filter(is_affected)
            .with_messages()
            .warn_and_confirm(
                &format!("changing {key} from '{old_value}' can drop messages of"),
                consent,
            )?;
    }
    Ok(())
}

/// Whether changing the setting `entry` to `new` can retain fewer messages than now. `new` is
/// `None` for a return to the default, which may be any value.
fn may_retain_less(entry: &ConfigEntry, new: Option<&str>) -> bool {
    let old = entry.value.as_deref().unwrap_or_default();
    // A negative value does not parse, and means no limit.
    let limit = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);

    match entry.name.as_str() {
        name if RETENTION_LIMITS.contains(&name) => new.is_none_or(|new| limit(new) < limit(old)),
        "cleanup.policy" | "log.cleanup.policy" => {
            new.is_none_or(|new| new.split(',').any(|policy| !old.contains(policy.trim())))
        }
        "log.retention.hold" => old == "true" && new != Some("true"),
        "errors.deadletterqueue.topic.name" => !old.is_empty() && new.is_none_or(str::is_empty),
        _ => false,
    }
}
