//! A name that is used again inherits nothing from its earlier owner.

use serde_json::{Value, json};

use crate::support::{Broker, Sandbox};

fn out(broker: &Broker, line: &str) -> String {
    broker.out(&Vec::from_iter(line.split(' ')))
}

#[test]
fn a_deleted_group_takes_its_retries_and_settings_with_it() {
    let sandbox = Sandbox::new("identities");
    let broker = sandbox.start(&["--set=offsets.topic.num.partitions=1"]);
    out(&broker, "topic create orders --partitions 1");
    for group in ["used", "kept", "interrupted"] {
        out(
            &broker,
            &format!("topic create walser-retry.{group} --partitions 1"),
        );
        out(
            &broker,
            &format!("config set --group {group} share.record.lock.duration.ms=17777"),
        );
    }
    out(&broker, "group seek used orders --to start");

    out(&broker, "group delete used interrupted");
    for (group, remains) in [("used", false), ("kept", true), ("interrupted", false)] {
        let has_retries = out(&broker, "topic list").contains(&format!("walser-retry.{group}"));
        let preview = "share.record.lock.duration.ms=20000 --dry-run";
        let settings = out(&broker, &format!("config set --group {group} {preview}"));
        assert_eq!(
            (has_retries, settings.contains("17777")),
            (remains, remains),
            "{group}"
        );
    }
    assert_ne!(
        broker.run(&["group", "delete", "used"]).code,
        0,
        "nothing of it is left"
    );

    out(
        &broker,
        "config set --group future share.record.lock.duration.ms=17777",
    );
    assert_ne!(
        broker.run(&["group", "delete", "future"]).code,
        0,
        "it does not exist yet"
    );
    let preview = "config set --group future share.record.lock.duration.ms=20000 --dry-run";
    assert!(out(&broker, preview).contains("17777"));
}

/// Writes the same message with the same timestamp, and returns what its id is computed from.
pub fn produce_dated(broker: &Broker, topic: &str) -> Value {
    let line = json!({ "value": "pay 100", "timestamp": 1_700_000_000_000_i64 });
    broker.out_with(&["topic", "produce", topic, "--json"], &format!("{line}\n"));
    let records = out(broker, &format!("topic consume {topic} -o json"));
    serde_json::from_str(records.lines().last().unwrap()).unwrap()
}

#[test]
fn equal_messages_in_a_recreated_topic_get_different_ids() {
    let sandbox = Sandbox::new("identities");
    let mut broker = sandbox.start(&[]);
    let mut seen = Vec::new();
    for _ in 0..3 {
        out(&broker, "topic create payments --partitions 1");
        let record = produce_dated(&broker, "payments");
        assert!(!seen.contains(&record), "an inbox would skip {record}");
        seen.push(record);

        broker.out_with(&["topic", "produce", "payments"], "current\n");
        let records = out(&broker, "topic consume payments -o json");
        let current = records.lines().last().unwrap();
        assert!(
            !current.contains("walser-reused"),
            "a current record is changed: {current}"
        );
        out(&broker, "topic delete payments --yes");
        broker.stop();
        broker = sandbox.start(&[]);
    }
    assert!(
        !seen[0].to_string().contains("walser-reused"),
        "a new topic changes {}",
        seen[0]
    );
}
