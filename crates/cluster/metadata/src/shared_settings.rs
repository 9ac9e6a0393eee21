//! The broker settings that have one value for the whole cluster, because they decide what is
//! retained or where a message goes.
//!
//! Each node announces its start settings. The *agreed* value changes when all nodes have announced
//! the same new one. If that retains less data, the last of them must have changed its own. Where a
//! cluster has none yet, the value that retains most wins.
//!
//! Omitting a setting destroys nothing: a default never replaces a value that retains more, and
//! start settings never take a topic away from MQTT.
//!
//! A change at run time for all brokers comes before the agreed value. A change for single brokers
//! counts if all have it, or if it retains more.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::{ConfigResource, SharedValues};
use crate::record::MetadataRecord;

/// How to choose, among differing values of a setting, the one that retains the most data.
#[derive(Clone, Copy, Debug)]
pub enum SafestValue {
    /// The highest number. A negative one sets no limit.
    Highest,
    /// This word.
    Word(&'static str),
    /// The cleanup policies that all values have in common.
    CommonPolicies,
    /// No value is safer than another. The most frequent one wins, and then the longest.
    Frequent,
}

/// The settings. `log.retention.ms` stands for those in minutes and hours too.
pub const SHARED_SETTINGS: [(&str, SafestValue); 24] = [
    ("crash.recovery.wait.ms", SafestValue::Highest),
    (
        "errors.deadletterqueue.topic.name.prefix",
        SafestValue::Frequent,
    ),
    ("group.share.delivery.count.limit", SafestValue::Highest),
    ("group.share.max.delivery.count.limit", SafestValue::Highest),
    ("log.cleaner.delete.retention.ms", SafestValue::Highest),
    ("log.cleaner.max.compaction.lag.ms", SafestValue::Highest),
    ("log.cleaner.min.compaction.lag.ms", SafestValue::Highest),
    ("log.cleanup.policy", SafestValue::CommonPolicies),
    ("log.durability", SafestValue::Word("fsync")),
    ("log.message.timestamp.type", SafestValue::Frequent),
    ("log.retention.bytes", SafestValue::Highest),
    ("log.retention.hold", SafestValue::Word("true")),
    ("log.retention.ms", SafestValue::Highest),
    ("log.sync.replicas", SafestValue::Word("all")),
    ("min.insync.replicas", SafestValue::Highest),
    ("mqtt.max.retained.bytes", SafestValue::Highest),
    ("mqtt.max.session.expiry.seconds", SafestValue::Highest),
    ("mqtt.rules", SafestValue::Frequent),
    ("mqtt.topic", SafestValue::Frequent),
    ("notify.retention.ms", SafestValue::Highest),
    ("offsets.retention.minutes", SafestValue::Highest),
    ("producer.id.expiration.ms", SafestValue::Highest),
    ("transactional.id.expiration.ms", SafestValue::Highest),
    ("unclean.leader.election.enable", SafestValue::Word("false")),
];

/// Under this key, an announcement lists the settings for which the node was given no value, with
/// commas between them.
pub const OMITTED_SETTINGS_KEY: &str = "left.out";

impl SafestValue {
    /// Chooses, among the brokers' differing `values` of a config, the one that retains the most
    /// data. `None` if there is no value.
    #[must_use]
    pub fn choose<'a>(self, values: &[&'a str]) -> Option<&'a str> {
        let all = || values.iter().copied();
        match self {
            _ if all().all(|value| Some(value) == all().next()) => all().next(),
            // Only `min.insync.replicas` can be empty. It then means 1 or 2, so it ranks between
            // them.
            SafestValue::Highest => all().max_by_key(|value| match value.parse::<i64>() {
                // A negative number means no limit, so it ranks highest.
                Ok(number) => (number < 0, number, false),
                Err(_) => (false, 1, true),
            }),
            // The values differ, so the setting's safe word wins.
            SafestValue::Word(word) => Some(word),
            SafestValue::CommonPolicies => {
                let is_common = |policy: &&str| all().all(|list| list.contains(policy));
                Some(
                    match ["compact", "delete"].map(|policy| is_common(&policy)) {
                        [true, true] => "compact,delete",
                        [true, false] => "compact",
                        [false, true] => "delete",
                        [false, false] => "",
                    },
                )
            }
            // The most frequent value wins, then the longest, then the first in order.
            SafestValue::Frequent => all().max_by_key(|value| {
                (
                    all().filter(|other| other == value).count(),
                    value.len(),
                    Reverse(*value),
                )
            }),
        }
    }
}

impl Image {
    /// The value of a shared setting in this cluster. `None` until all nodes have announced theirs.
    #[must_use]
    pub fn shared_setting(&self, key: &str) -> Option<&str> {
        self.shared_setting_among(key, |_| true)
    }

    /// The value that a cluster-wide setting would have if `node` were given `value`. Among all
    /// brokers' values, the one that retains the most data counts.
    ///
    /// `None` if `key` is no cluster-wide setting, or until the brokers have agreed on a value.
    #[must_use]
    pub fn shared_setting_with_override<'a>(
        &'a self,
        node: NodeId,
        key: &str,
        value: &'a str,
    ) -> Option<&'a str> {
        let (_, safest) = SHARED_SETTINGS.iter().find(|(name, _)| *name == key)?;
        let agreed = self.agreed_settings.get(key)?;
        let others = self
            .brokers()
            .map(|broker| broker.id)
            .filter(|other| *other != node);
        let values = others.map(|other| self.dynamic_override(other, key).unwrap_or(agreed));
        safest.choose(&Vec::from_iter(values.chain([value])))
    }

    /// The value of a cluster-wide setting if only the brokers that pass `is_counted` were in the
    /// cluster. Each has its dynamic override, or else the value that all have agreed on. The one
    /// that retains the most data counts.
    fn shared_setting_among(
        &self,
        key: &str,
        is_counted: impl Fn(&NodeId) -> bool,
    ) -> Option<&str> {
        let (_, safest) = SHARED_SETTINGS.iter().find(|(name, _)| *name == key)?;
        let agreed = self.agreed_settings.get(key)?;
        let nodes = self.brokers().map(|broker| broker.id).filter(is_counted);
        safest.choose(&Vec::from_iter(
            nodes.map(|node| self.dynamic_override(node, key).unwrap_or(agreed)),
        ))
    }

    /// For each setting that has one value for the whole cluster, the nodes whose own configuration
    /// differs from it. Settings without such nodes are left out.
    #[must_use]
    pub fn differing_settings(&self) -> BTreeMap<&'static str, Vec<NodeId>> {
        let differing = SHARED_SETTINGS.iter().filter_map(|&(key, _)| {
            let shared = self.shared_setting(key)?;
            let differs = |node: &NodeId| {
                let node_value = self
                    .dynamic_override(*node, key)
                    .or_else(|| self.start_setting(*node, key));
                node_value.is_some_and(|node_value| node_value != shared)
            };
            Some((
                key,
                Vec::from_iter(self.brokers().map(|broker| broker.id).filter(differs)),
            ))
        });
        differing.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }

    /// Whether [`crate::Operation::AnnounceSettings`] would change anything.
    #[must_use]
    pub fn needs_announcement(&self, node: NodeId, values: &SharedValues) -> bool {
        !announce_settings(self, node, values).is_empty()
    }

    /// The value that was set at run time for a node, or for all.
    fn dynamic_override(&self, node: NodeId, key: &str) -> Option<&str> {
        let of = |resource| self.config(&resource)?.get(key).map(String::as_str);
        of(ConfigResource::Broker(node)).or_else(|| of(ConfigResource::ClusterDefault))
    }

    fn start_setting(&self, node: NodeId, key: &str) -> Option<&str> {
        self.start_settings.get(&node)?.get(key).map(String::as_str)
    }
}

/// The records for a node's announcement of the cluster-wide settings that it started with: those
/// settings, and any newly agreed values.
///
/// A value is agreed once all nodes have announced it, unless it could lose data without an
/// operator having meant that. The first agreed value is the one that retains the most data.
pub(crate) fn announce_settings(
    image: &Image,
    node: NodeId,
    values: &SharedValues,
) -> Vec<MetadataRecord> {
    if image.broker(node).is_none() {
        return Vec::new();
    }

    let mut agreed = (*image.agreed_settings).clone();
    let announced_by = |other: NodeId, key: &str| {
        if other == node {
            values.get(key).map(String::as_str)
        } else {
            image.start_setting(other, key)
        }
    };

    for (key, safest) in SHARED_SETTINGS {
        let Some(announced_values) = image
            .brokers()
            .map(|broker| announced_by(broker.id, key))
            .collect::<Option<Vec<_>>>()
        else {
            continue;
        };

        let Some(safest_value) = safest.choose(&announced_values) else {
            continue;
        };
        let is_agreed = agreed.get(key).is_none_or(|old| {
            // A node that has always differed may be the last one left, after a removal or a
            // recovery.
            let is_edited = image
                .start_setting(node, key)
                .is_some_and(|before| before != safest_value);
            let retains_more = safest.choose(&[old, safest_value]) == Some(safest_value);
            let has_omitted = |other| {
                announced_by(other, OMITTED_SETTINGS_KEY).is_some_and(|list| has_item(list, key))
            };
            let was_omitted = image
                .start_setting(node, OMITTED_SETTINGS_KEY)
                .is_some_and(|list| has_item(list, key));

            let is_intended = if image.brokers().all(|broker| has_omitted(broker.id)) {
                retains_more && !matches!(safest, SafestValue::Frequent)
            } else {
                retains_more || ((is_edited || was_omitted) && !has_omitted(node))
            };
            announced_values.iter().all(|value| *value == safest_value)
                && is_intended
                && !unmaps_topic(image, key, old, safest_value)
        });
        if is_agreed {
            agreed.insert(key.to_owned(), safest_value.to_owned());
        }
    }

    let start_record =
        (image.start_settings.get(&node) != Some(values)).then(|| MetadataRecord::StartSettings {
            node,
            values: values.clone(),
        });
    start_record
        .into_iter()
        .chain((agreed != *image.agreed_settings).then_some(MetadataRecord::AgreedSettings(agreed)))
        .collect()
}

fn has_item(list: &str, item: &str) -> bool {
    list.split(',').any(|entry| entry == item)
}

/// Whether a new value of a setting ends or renames the mapping of an existing topic to MQTT, which
/// drops its waiting messages.
fn unmaps_topic(image: &Image, key: &str, old: &str, new: &str) -> bool {
    let mut topics = unmapped_topics(key, old, new).into_iter();
    topics.any(|topic| image.topic(topic).is_some())
}

/// The topics that lose their mapping from an MQTT topic prefix when the setting `key` changes from
/// `old` to `new`.
#[must_use]
pub fn unmapped_topics<'a>(key: &str, old: &'a str, new: &str) -> Vec<&'a str> {
    fn prefix_by_topic(rules: &str) -> BTreeMap<&str, &str> {
        let pairs = rules.split(',').filter_map(|rule| rule.rsplit_once('='));
        pairs
            .map(|(prefix, topic)| (topic.trim(), trim_mqtt_prefix(prefix)))
            .collect()
    }

    match key {
        "mqtt.topic" if old != new => vec![old],
        "mqtt.rules" => {
            let new_prefixes = prefix_by_topic(new);
            let mut old_prefixes = prefix_by_topic(old);
            old_prefixes.retain(|topic, prefix| new_prefixes.get(topic) != Some(prefix));
            old_prefixes.into_keys().collect()
        }
        _ => Vec::new(),
    }
}

/// A prefix of `mqtt.rules` without its end: `orders`, `orders/` and `orders/#` are the same.
#[must_use]
pub fn trim_mqtt_prefix(prefix: &str) -> &str {
    let prefix = prefix.trim();
    prefix
        .strip_suffix("/#")
        .or(prefix.strip_suffix('/'))
        .unwrap_or(prefix)
}

/// The records that keep cluster-wide settings in force when the brokers that do not pass `stays`
/// leave. If a setting's value comes from an override of such a broker, that value becomes the
/// default for all.
pub(crate) fn preserve_shared_settings(
    image: &Image,
    stays: impl Fn(&NodeId) -> bool,
) -> Vec<MetadataRecord> {
    let records = SHARED_SETTINGS.iter().filter_map(|&(key, _)| {
        let value = image.shared_setting(key)?;
        let mut broker_overrides = image
            .brokers()
            .map(|broker| image.config(&ConfigResource::Broker(broker.id)));
        let is_set = broker_overrides.any(|config| {
            config
                .and_then(|overrides| overrides.get(key))
                .is_some_and(|configured| configured == value)
        });
        (is_set && image.shared_setting_among(key, &stays)? != value).then(|| {
            MetadataRecord::SetConfig {
                resource: ConfigResource::ClusterDefault,
                key: key.to_owned(),
                value: value.to_owned(),
            }
        })
    });
    records.collect()
}
