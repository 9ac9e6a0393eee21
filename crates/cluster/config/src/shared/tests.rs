//! Nodes whose start settings differ from those of their cluster.

use metadata::{Level, MetadataRecord};

use super::*;
use crate::tables;

fn started_with(assignments: &[&str]) -> BrokerConfig {
    let mut settings = Settings::new();
    assignments
        .iter()
        .for_each(|it| settings.set_flag(it).unwrap());
    BrokerConfig::from_settings(settings).unwrap()
}

/// A node with `own` settings, in a cluster that has agreed on `agreed`.
fn joined(own: &[&str], agreed: &[&str]) -> BrokerConfig {
    let (config, errors) = started_with(own).with_cluster_configs(&cluster(agreed));
    assert!(errors.is_empty(), "{errors:?}");
    config
}

fn cluster(agreed: &[&str]) -> Image {
    let records = [
        MetadataRecord::Level(Level::NEWEST),
        MetadataRecord::RegisterBroker {
            node: NodeId(1),
            epoch: 1,
            incarnation: Default::default(),
            endpoints: Vec::new(),
            rack: None,
            fenced: false,
        },
        MetadataRecord::AgreedSettings(started_with(agreed).shared_values()),
    ];
    Image::default().apply(&records).0
}

#[test]
fn a_conflict_in_another_setting_leaves_the_retention_of_the_cluster() {
    let agreed = ["log.retention.ms=-1", "mqtt.topic=devices"];
    for (key, value, conflicts) in [
        ("mqtt.rules", "legacy/=mqtt", false),
        ("group.consumer.heartbeat.interval.ms", "50000", true),
    ] {
        let change = MetadataRecord::SetConfig {
            resource: ConfigResource::ClusterDefault,
            key: key.into(),
            value: value.into(),
        };
        let (node, errors) =
            started_with(&[]).with_cluster_configs(&cluster(&agreed).apply(&[change]).0);
        assert_eq!(
            node.topic_defaults,
            started_with(&agreed).topic_defaults,
            "with {key}"
        );
        assert_eq!(!errors.is_empty(), conflicts, "{key}: {errors:?}");
    }
}

#[test]
fn every_shared_setting_is_a_setting() {
    for (name, _) in SHARED_SETTINGS {
        assert!(tables::lookup(Scope::Broker, name).is_some(), "{name}");
    }
}

#[test]
fn a_node_uses_the_values_of_its_cluster() {
    let chosen = [
        "log.retention.hours=-1",
        "log.cleanup.policy=compact",
        "min.insync.replicas=3",
        "mqtt.rules=plant/=sensors",
    ];
    for (own, agreed) in [(&[][..], &chosen[..]), (&chosen, &[])] {
        let node = joined(own, agreed);
        let expected = started_with(agreed);
        assert_eq!(
            node.topic_defaults, expected.topic_defaults,
            "a node with {own:?}"
        );
        assert_eq!(node.mqtt, expected.mqtt, "a node with {own:?}");
    }
}

#[test]
fn a_retention_in_another_unit_is_the_same_value() {
    let hours = started_with(&["log.retention.hours=2"]);
    assert_eq!(
        hours.shared_values(),
        started_with(&["log.retention.ms=7200000"]).shared_values()
    );
    assert_eq!(
        joined(&["log.retention.hours=2"], &["log.retention.minutes=120"]),
        hours
    );
}

#[test]
fn a_setting_that_needs_a_restart_keeps_the_longer_time() {
    let short = ["offsets.retention.minutes=1"];
    let long = ["offsets.retention.minutes=2"];
    assert_eq!(joined(&short, &long).offsets_retention_ms, 120_000);
    assert_eq!(joined(&long, &short).offsets_retention_ms, 120_000);
}

#[test]
fn a_default_that_contradicts_a_topic_leaves_it_its_own_settings() {
    let broker = started_with(&["log.cleaner.min.compaction.lag.ms=2000"]);
    let own = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1000"),
    ];
    let own = own
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    let log = crate::TopicConfig::effective(&broker, &own).log;
    assert!(log.cleanup.compact && !log.cleanup.delete, "{log:?}");
    assert_eq!(
        (log.min_compaction_lag_ms, log.max_compaction_lag_ms),
        (1_000, 1_000)
    );
}
