//! Consumers whose node lacks the bucket or memory, and what limits take from them.

use serde_json::json;

use super::harness::{Leader, NO_OUTPUTS, NO_SEQUENCES};
use crate::limits::UNACKED_WITHOUT_MEMORY_MAX;

#[test]
fn a_message_in_a_broken_bucket_stops_only_its_consumers() {
    let mut leader = Leader::with_consumer(json!({"max_deliver": 1}));
    leader.publish("a b");
    leader
        .put_consumer("D", json!({"filter_subject": "b"}))
        .unwrap();
    leader.node.tiered.insert(1);

    leader.pull("i", 1);
    assert_eq!(leader.fetch("D", 9), [2]);
    leader.wait(60_000);
    assert_eq!(leader.take_sent(), NO_OUTPUTS, "it has used up no delivery");

    leader.node.tiered.clear();
    leader.stream.wake("C");
    leader.serve();
    assert_eq!(leader.take_sent(), ["i #1"]);
}

#[test]
fn consumers_do_not_grow_without_memory() {
    let mut leader = Leader::with_consumer(json!({"max_ack_pending": -1}));
    let idle_bytes = leader.stream.consumer_memory_bytes();
    leader.publish(&"a ".repeat(UNACKED_WITHOUT_MEMORY_MAX + 1));
    leader.node.lacks_memory = true;

    assert_eq!(leader.put_consumer("D", json!({})), Err(10026));
    assert_eq!(leader.fetch("C", 9_999).len(), UNACKED_WITHOUT_MEMORY_MAX);
    assert!(leader.stream.consumer_memory_bytes() > idle_bytes + 50_000);
    assert_eq!(leader.fetch("C", 1), NO_SEQUENCES);
    leader.acknowledge("C", 1, "+ACK");
    leader.wait(1_000);
    assert_eq!(leader.consumer_info("C")["num_pending"], 0);

    leader.request("CONSUMER.DELETE.S.C", "").unwrap();
    assert_eq!(leader.stream.consumer_memory_bytes(), 0);
}

#[test]
fn a_limit_counts_the_messages_that_it_takes_from_a_durable_consumer() {
    let mut leader = Leader::new(json!({"max_msgs": 1}));
    leader
        .put_consumer("C", json!({"filter_subject": "a"}))
        .unwrap();
    leader
        .put_consumer("E", json!({"durable_name": ""}))
        .unwrap();
    leader.checkpoint();
    leader.publish("a b a a");
    assert_eq!(leader.stream.take_dropped_count(), 2);

    leader.fail_over();
    assert_eq!(leader.stream.take_dropped_count(), 0);
}

#[test]
fn updates_pulls_and_exhausted_messages_take_no_memory_that_is_missing() {
    let mut leader = Leader::with_consumer(json!({"max_deliver": 1}));
    leader.node.lacks_memory = true;
    let larger = json!({"max_deliver": 1, "description": "longer"});
    assert_eq!(leader.put_consumer("C", larger), Err(10026));

    leader.publish(&"a ".repeat(UNACKED_WITHOUT_MEMORY_MAX + 1));
    leader.fetch("C", UNACKED_WITHOUT_MEMORY_MAX);
    leader.wait(30_000);
    assert_eq!(leader.fetch("C", 9), [1_001]);
    assert!(leader.stream.consumer_memory_bytes() < 20_000);

    for inbox in ["1", "2", "3", "4", "5"] {
        leader.pull(inbox, 1);
    }
    assert_eq!(leader.take_sent(), ["5 409 Exceeded MaxWaiting"]);
}
