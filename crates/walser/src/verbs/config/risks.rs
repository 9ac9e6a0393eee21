//! Asks before a change of a setting can drop waiting messages.

use client::{Admin, Cluster, ConfigChange, ConfigEntry, ConfigResource, ConfigResourceKind};
use insight::Backlog;

use crate::cli::preview::LossConsent;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::verbs::waiting::Backlogs;

/// Settings with which a lower value retains fewer messages. A negative value sets no limit.
const LIMITS: [&str; 9] = [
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

/// For each of `changes` that can drop messages, prints the consumers of `resource` that still have such messages waiting, and
/// asks for consent if there are any.
#[env::boxed(?Send)]
pub(crate) async fn confirm(
    remote: &Remote,
    cluster: &Cluster,
    resource: &ConfigResource,
    changes: &[(&str, ConfigChange)],
    consent: LossConsent,
) -> Result<(), Failure> {
    // The defaults for all brokers list only what was set at run time.
    let described = match cluster.info().brokers.first() {
        Some(broker) if resource.name.is_empty() => &ConfigResource::broker(broker.id),
        _ => resource,
    };
    let with_documentation = false;
    let entries = Admin::new(cluster)
        .describe_configs(described, None, with_documentation)
        .await
        .unwrap_or_default();

    for (key, change) in changes {
        let Some(entry) = entries.iter().find(|entry| entry.name == *key) else { continue };
        let new = if let ConfigChange::Set(value) = change { Some(value.trim()) } else { None };
        let unmapped = metadata::unmapped_topics(
            key,
            entry.value.as_deref().unwrap_or_default(),
            new.unwrap_or_default(),
        );
        if unmapped.is_empty() && !keeps_less(entry, new) {
            continue;
        }

        let is_affected = |it: &Backlog| match resource.kind {
            ConfigResourceKind::Topic => it.topic.as_ref() == Some(&resource.name),
            ConfigResourceKind::Group => it.reader == resource.name && it.kind.ends_with("group"),
            _ if !unmapped.is_empty() => {
                it.kind.starts_with("mqtt-")
                    && it.topic.as_deref().is_some_and(|topic| unmapped.contains(&topic))
            }
            _ if key.starts_with("mqtt.") => it.kind.starts_with("mqtt-"),
            _ if *key == "log.retention.hold" => it.topic.is_some(),
            // The default retention spares what waits for AMQP's queues and for MQTT.
            _ => it.topic.is_some() && it.kind != "queue" && !it.kind.starts_with("mqtt-"),
        };
        let old = entry.value.as_deref().unwrap_or_default();
        Backlogs::all(remote)
            .await
            .filter(is_affected)
            .with_messages()
            .confirm(&format!("changing {key} from '{old}' can drop messages of"), consent)?;
    }
    Ok(())
}

/// Whether changing the setting `entry` to `new` can retain fewer messages than now. `new` is `None` for a return to the default, which
/// may be any value.
fn keeps_less(entry: &ConfigEntry, new: Option<&str>) -> bool {
    let old = entry.value.as_deref().unwrap_or_default();
    let limit = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);

    match entry.name.as_str() {
        name if LIMITS.contains(&name) => new.is_none_or(|new| limit(new) < limit(old)),
        "cleanup.policy" | "log.cleanup.policy" => {
            new.is_none_or(|new| new.split(',').any(|policy| !old.contains(policy.trim())))
        }
        "log.retention.hold" => old == "true" && new != Some("true"),
        "errors.deadletterqueue.topic.name" => !old.is_empty() && new.is_none_or(str::is_empty),
        _ => false,
    }
}
