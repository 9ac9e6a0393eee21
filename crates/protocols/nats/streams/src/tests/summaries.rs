//! A new leader takes old messages from the summaries, and not from the log.

use serde_json::{Value, json};

use super::harness::{Leader, Published, SECOND};
use crate::checkpoint::Key;
use crate::limits::SUMMARY_DELAY_MS;
use crate::{Change, Urgency};

/// Waits until all summaries are due, and stores them.
fn summarize(leader: &mut Leader) {
    leader.wait(SUMMARY_DELAY_MS);
    leader.wait(SUMMARY_DELAY_MS);
    while leader.stream.urgency() != Urgency::None {
        leader.checkpoint();
    }
}

fn summary_key(page: u64) -> Vec<u8> {
    let (Change::Delete(key) | Change::Put(key, _)) = Key::Summary(page).delete();
    key
}

fn state(leader: &mut Leader) -> Value {
    let request = json!({"subjects_filter": ">", "deleted_details": true});
    leader.request("STREAM.INFO.S", request).unwrap()["state"].clone()
}

#[test]
fn a_replay_needs_no_old_record() {
    let mut leader = Leader::new(json!({"allow_msg_ttl": true, "duplicate_window": SECOND}));
    leader.stage("a", "Nats-TTL: 60");
    leader.publish(&"b c k.1 ".repeat(7_000));
    leader.stage("b", "Nats-Msg-Id: last");
    leader.commit();
    leader.delete(1_500).unwrap();
    summarize(&mut leader);
    assert_eq!(
        leader.stream.next_work_ms(leader.now),
        Some(leader.now.ms + 40_000)
    );

    let before = state(&mut leader);
    leader.node.tiered.extend(leader.log.keys());
    leader.fail_over();
    assert_eq!(state(&mut leader), before);
    let published = leader.stage("b", "Nats-Expected-Last-Msg-Id: last");
    assert_eq!(published, Published::Stored(21_003));

    leader.commit();
    leader.wait(39_999);
    assert_eq!(state(&mut leader)["first_seq"], 1);
    leader.wait(1);
    assert_eq!(state(&mut leader)["first_seq"], 2, "its TTL is over");
}

#[test]
fn a_message_gets_no_summary_while_its_id_counts() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a");
    leader.stage("a", "Nats-Msg-Id: x");
    leader.commit();
    summarize(&mut leader);

    leader.node.tiered.insert(1);
    leader.fail_over();
    assert_eq!(leader.stage("a", "Nats-Msg-Id: x"), Published::Duplicate(2));
}

#[test]
fn the_log_replaces_a_lost_summary() {
    let mut leader = Leader::new(json!({}));
    leader.publish(&"a ".repeat(3_000));
    summarize(&mut leader);
    let before = state(&mut leader);

    leader.checkpoints.remove(&summary_key(1)).unwrap();
    leader.fail_over();
    assert_eq!(state(&mut leader), before);

    summarize(&mut leader);
    leader.node.tiered.extend(1..=3_000);
    leader.fail_over();
    assert_eq!(state(&mut leader), before);
}

#[test]
fn a_summary_shrinks_and_ends_with_its_page() {
    let mut leader = Leader::new(json!({}));
    leader.publish(&String::from_iter((0..900).map(|key| format!("k.{key} "))));
    summarize(&mut leader);
    let full_len = leader.checkpoints[&summary_key(0)].len();

    leader
        .request("STREAM.PURGE.S", json!({"keep": 9}))
        .unwrap();
    leader.checkpoint();
    assert!(leader.checkpoints[&summary_key(0)].len() < full_len / 10);

    leader.request("STREAM.PURGE.S", "").unwrap();
    leader.checkpoint();
    assert!(!leader.checkpoints.contains_key(&summary_key(0)));
}

#[test]
fn a_summary_does_not_describe_the_records_that_reuse_its_sequences() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a a a");
    summarize(&mut leader);

    leader.truncate_log(1);
    leader.write_log("b", b"");
    for _ in 0..2 {
        leader.fail_over();
        assert_eq!(state(&mut leader)["subjects"], json!({"a": 1, "b": 1}));
        summarize(&mut leader);
    }
}
