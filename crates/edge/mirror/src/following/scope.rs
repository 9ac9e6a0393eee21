//! Narrows the source's ACLs to what the mirrors of that source copy.
//!
//! [`MirrorScope`] knows the topics that exist. This file adds what the mirrors will copy, and the
//! ACLs that reach topics without naming them: those for MQTT, NATS and AMQP.

use std::collections::BTreeSet;

use broker::Image;
use broker::access::{Acl, COPIES_ACL_PREFIX, Resource, SCHEMA_ACL_PREFIX, WILDCARD};
use broker::config::MqttConfig;
use metadata::mirror_scope::MirrorScope;
use metadata::mirrors::{Choice, Mirror};

use crate::patterns::{selects_all_with_prefix, selects_topic};

/// What one source's ACLs may cover in this cluster.
pub(crate) struct AclScope<'a> {
    image: &'a Image,
    mqtt: &'a MqttConfig,
    /// What each mirror of the source copies.
    choices: Vec<&'a Choice>,
    topics: MirrorScope<'a>,
}

impl<'a> AclScope<'a> {
    pub(crate) fn new(image: &'a Image, mqtt: &'a MqttConfig, mirror: &'a Mirror) -> AclScope<'a> {
        let mirrors = image.mirrors().map(|(_, other)| other).chain([mirror]);
        let same_source = mirrors.filter(|other| other.cluster_id == mirror.cluster_id);
        let choices = same_source.map(|other| &other.choice).collect();
        AclScope {
            image,
            mqtt,
            choices,
            topics: MirrorScope::new(image, &mirror.cluster_id),
        }
    }

    /// Adds a topic that the source has, so that its denials are in force before its copy exists.
    pub(crate) fn add_source_topic(&mut self, topic: &'a str) {
        if self.image.topic(topic).is_some() {
            return;
        }
        if self.is_topic_mirrored(topic) {
            self.topics.mirrored.insert(topic);
        } else {
            self.topics.sources.insert(topic);
        }
    }

    /// Adds a topic of this cluster that is about to follow the source.
    pub(crate) fn add_reversed_topic(&mut self, topic: &'a str) {
        self.topics.local.remove(topic);
        self.topics.mirrored.insert(topic);
    }

    /// Narrows the source's ACLs, so that none allows access to what this cluster does not mirror
    /// from that source.
    pub(crate) fn narrow_to_mirrored(&self, acls: &BTreeSet<Acl>) -> BTreeSet<Acl> {
        self.topics
            .narrow_acls(acls, |acl| acl.allows && !self.covers_only_mirrored(acl))
    }

    /// Whether everything that an allow ACL on topics could grant access to, now or later, is
    /// mirrored from the source cluster. If not, copying it would open this cluster's own data.
    ///
    /// ACLs for MQTT, NATS, AMQP, schemas and Walser's other services are topic ACLs with a special
    /// name prefix. Most of those pass only on a standby, which mirrors all topics.
    fn covers_only_mirrored(&self, acl: &Acl) -> bool {
        let name = acl.name.as_str();
        let is_standby = self.choices.iter().any(|choice| {
            choice
                .topics
                .iter()
                .any(|pattern| matches!(pattern.as_str(), "*" | ".*"))
        });
        let is_local = |topic: &str| self.topics.local.contains(topic);

        if let Some(mqtt_filter) = acl.mqtt_filter() {
            // A filter with wildcards also reaches the topics of narrower mappings.
            let literal_prefix = mqtt_filter
                .split(['+', '#', '%'])
                .next()
                .unwrap_or_default();
            let narrower = self
                .mqtt
                .mapping_rules()
                .filter(|mapping| mapping.prefix.starts_with(literal_prefix));
            let mut mappings = narrower.chain([self.mqtt.rule_for(mqtt_filter)]);
            mappings.all(|mapping| self.is_topic_mirrored(&mapping.topic))
        } else if acl.nats_filter().is_some() {
            let services = self.image.services();
            is_standby
                && !services
                    .iter()
                    .any(|(pattern, _)| is_local(services.topic_of(pattern)))
        } else if acl.amqp_pattern().is_some() || Resource::topic(name).amqp_exchange().is_some() {
            let is_local_queue = |topic| {
                self.image
                    .topic_by_id(topic)
                    .is_some_and(|topic| is_local(&topic.name))
            };
            is_standby
                && !self
                    .image
                    .topology()
                    .queues()
                    .any(|queue| is_local_queue(queue.topic))
        } else if name.starts_with(SCHEMA_ACL_PREFIX) {
            is_standby || self.choices.iter().any(|choice| choice.schemas)
        } else if let Some(topic) = name.strip_prefix(COPIES_ACL_PREFIX) {
            // This ACL lets a user read the copied records in `topic`, such as dead letters, so
            // that topic has to be mirrored.
            self.pattern_is_mirrored(&Acl {
                name: topic.to_owned(),
                ..acl.clone()
            })
        } else if name.starts_with('@') {
            is_standby
        } else {
            self.pattern_is_mirrored(acl)
        }
    }

    /// Whether every topic that the ACL's name, prefix or wildcard can match is mirrored from the
    /// source.
    fn pattern_is_mirrored(&self, acl: &Acl) -> bool {
        let prefix = match &*acl.name {
            name if acl.is_prefix => name,
            WILDCARD => "",
            topic => return self.is_topic_mirrored(topic),
        };
        self.choices
            .iter()
            .any(|choice| selects_all_with_prefix(choice, prefix))
    }

    fn is_topic_mirrored(&self, topic: &str) -> bool {
        let is_chosen = || {
            self.choices
                .iter()
                .any(|choice| selects_topic(choice, topic))
        };
        self.topics.mirrored.contains(topic) || (!self.topics.local.contains(topic) && is_chosen())
    }
}

#[cfg(test)]
mod tests {
    use broker::access::Action;
    use broker::config::BrokerConfig;
    use metadata::mirrors::MirrorStage;

    use super::*;

    /// `-` makes a denial, and `…` a prefix.
    fn acls(text: &str) -> BTreeSet<Acl> {
        let acl = |word: &str| {
            let name = word.trim_start_matches('-').trim_end_matches('…');
            let allowing = Acl::allowing("User:a", Action::Read, Resource::topic(name));
            Acl {
                allows: !word.starts_with('-'),
                is_prefix: word.ends_with('…'),
                ..allowing
            }
        };
        text.split_whitespace().map(acl).collect()
    }

    #[test]
    fn a_copied_acl_opens_only_what_the_mirror_copies() {
        let image = Image::default();
        let config = BrokerConfig::default();
        for (topics, excluded, theirs, expected) in [
            ("orders*", "", "* pay -pay ord…", "orders orders.eu -pay"),
            ("orders*", "", "orders.… orders.us", "orders.… orders.us"),
            ("orders*", "*.eu", "orders…", "orders"),
            (
                "orders*",
                "",
                "mqtt:# nats:> amqp:/.* @/x @notify:a @schema:s",
                "",
            ),
            ("mqtt", "", "mqtt:#", "mqtt:#"),
            (
                "*",
                "",
                "* mqtt:# nats:> amqp:/.* @/x",
                "* mqtt:# nats:> amqp:/.* @/x",
            ),
        ] {
            let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let mirror = Mirror {
                source: "main".to_owned(),
                cluster_id: "id".to_owned(),
                choice: Choice {
                    topics: list(topics),
                    excluded: list(excluded),
                    ..Choice::default()
                },
                stage: MirrorStage::Copying,
                acls: BTreeSet::new(),
            };
            let mut scope = AclScope::new(&image, &config.mqtt, &mirror);
            for topic in ["orders", "orders.eu", "pay"] {
                scope.add_source_topic(topic);
            }
            assert_eq!(
                scope.narrow_to_mirrored(&acls(theirs)),
                acls(expected),
                "{topics}: {theirs}"
            );
        }
    }
}
