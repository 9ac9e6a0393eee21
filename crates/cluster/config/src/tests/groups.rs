//! Settings of groups: their bounds, and values with a syntax of their own.

use std::time::Duration;

use super::*;

#[test]
fn every_bound_limits_a_group_setting() {
    let config = BrokerConfig::default();
    let mut refusals = String::new();
    for (key, value) in GROUP_KEYS
        .iter()
        .flat_map(|key| [(key, "-1"), (key, "2147483647")])
    {
        let checked = GroupSettings::validate_change(
            config.settings(),
            &map(&[]),
            &map(&[(key.name, value)]),
        );
        refusals.extend(checked.err().map(|error| error.to_string()));
    }
    for bound in BROKER_KEYS
        .iter()
        .filter(|key| key.doc.ends_with("may set for itself."))
    {
        assert!(
            refusals.contains(bound.name),
            "{} bounds nothing",
            bound.name
        );
    }
}

#[test]
fn stored_values_follow_bounds_that_changed() {
    let config = broker(&["group.share.max.delivery.count.limit=6"]);
    let stored = map(&[
        ("share.delivery.count.limit", "9"),
        ("of.another.release", "1"),
    ]);
    assert_eq!(
        GroupSettings::resolve(config.settings(), &stored)
            .queue
            .delivery_count_limit,
        6
    );
    assert_eq!(
        GroupSettings::validate_change(config.settings(), &stored, &stored),
        Ok(())
    );
}

#[test]
fn durations_are_those_of_iso_8601() {
    let parse = |text| OffsetReset::parse(&format!("by_duration:{text}"));
    for (text, ms) in [
        ("P2D", 172_800_000),
        ("pt1m", 60_000),
        ("P1DT1H1M1.5S", 90_061_500),
    ] {
        assert_eq!(
            parse(text),
            Some(OffsetReset::ByDuration(Duration::from_millis(ms)))
        );
    }
    for text in [
        "",
        "P",
        "PT",
        "P1M",
        "PT-1S",
        "PT1S1M",
        "PT1",
        "PT1E3S",
        "P999999999999D",
    ] {
        assert_eq!(parse(text), None, "{text}");
    }
}

#[test]
fn values_written_for_kafka_are_understood() {
    let config = broker(&[
        "group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor",
        "group.consumer.migration.policy=UPGRADE",
    ]);
    assert_eq!(config.group_consumer_assignors, ["range"]);
    assert_eq!(
        config.group_consumer_migration,
        MigrationPolicy {
            upgrade: true,
            downgrade: false
        }
    );
    assert!(complaints("group.consumer.assignors=range,mine").contains("uniform, range or both"));
    assert!(complaints("group.share.session.timeout.ms=5000").contains("is not below"));
}
