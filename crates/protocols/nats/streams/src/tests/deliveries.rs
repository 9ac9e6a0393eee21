//! What pull requests and push subscribers get. Clients compare the texts of the statuses.

use serde_json::json;

use super::harness::{Leader, NO_OUTPUTS, SECOND};
use crate::{LEADERSHIP_CHANGE, Output, status};

/// The status that ends a request of the inbox `i`, with what it has not used.
fn end_of_pull(line: &str, messages: u64, bytes: u64) -> String {
    format!("i {line}, Nats-Pending-Messages: {messages}, Nats-Pending-Bytes: {bytes}")
}

#[test]
fn a_pull_gets_its_batch_and_one_message_by_default() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a a a a");
    leader.pull("i", json!({"batch": 2}));
    leader.pull("j", "");
    assert_eq!(leader.take_sent(), ["i #1", "i #2", "j #3"]);
}

#[test]
fn a_pull_stays_within_its_bytes() {
    let mut leader = Leader::with_consumer(json!({}));
    // Each has 50 bytes with its reply subject.
    leader.publish("a a");
    leader.pull("i", json!({"batch": 5, "max_bytes": 70}));
    let end = end_of_pull("409 Message Size Exceeds MaxBytes", 4, 20);
    assert_eq!(leader.take_sent(), ["i #1", end.as_str()]);

    leader.pull("i", json!({"batch": 1, "max_bytes": 70}));
    let end = end_of_pull("409 Batch Completed", 0, 20);
    assert_eq!(leader.take_sent(), ["i #2", end.as_str()]);
}

#[test]
fn a_waiting_pull_gets_heartbeats_until_it_expires() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.pull(
        "i",
        json!({"batch": 3, "expires": 5 * SECOND, "idle_heartbeat": 2 * SECOND}),
    );
    leader.wait(1_500);
    leader.publish("a");
    leader.wait(1_999);
    assert_eq!(leader.take_sent(), ["i #1"]);

    leader.wait(1);
    let heartbeat = "i 100 Idle Heartbeat, Nats-Last-Consumer: 1, Nats-Last-Stream: 1";
    assert_eq!(leader.take_sent(), [heartbeat]);
    leader.wait(1_499);
    assert_eq!(leader.take_sent(), NO_OUTPUTS);
    leader.wait(1);
    assert_eq!(
        leader.take_sent(),
        [end_of_pull("408 Request Timeout", 2, 0)]
    );
}

#[test]
fn a_pull_with_no_wait_ends_with_the_messages() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.pull("i", json!({"no_wait": true}));
    leader.publish("a");
    leader.pull("j", json!({"batch": 2, "no_wait": true}));
    assert_eq!(
        leader.take_sent(),
        ["i 404 No Messages", "j #1", "j 404 No Messages"]
    );
}

#[test]
fn a_pull_with_no_wait_ends_at_the_ack_limit_if_nothing_is_pending() {
    let mut leader = Leader::with_consumer(json!({"max_ack_pending": 1}));
    leader.publish("a");
    leader.pull("i", 1);
    leader.pull("j", json!({"no_wait": true}));
    assert_eq!(leader.take_sent(), ["i #1", "j 404 No Messages"]);
}

#[test]
fn a_pull_beyond_a_limit_is_refused() {
    let limits = json!({"max_batch": 2, "max_expires": SECOND, "max_bytes": 100});
    let mut leader = Leader::with_consumer(limits);
    for (request, expected) in [
        (json!({"batch": 3}), "i 409 Exceeded MaxRequestBatch of 2"),
        (
            json!({"expires": 2 * SECOND}),
            "i 409 Exceeded MaxRequestExpires of 1s",
        ),
        (
            json!({"max_bytes": 101}),
            "i 409 Exceeded MaxRequestMaxBytes of 100",
        ),
        (
            json!({"idle_heartbeat": SECOND}),
            "i 400 Bad Request - heartbeat value too large",
        ),
    ] {
        leader.pull("i", request);
        assert_eq!(leader.take_sent(), [expected]);
    }
}

#[test]
fn only_pulls_with_a_subscriber_count_against_max_waiting() {
    let mut leader = Leader::with_consumer(json!({"max_waiting": 1}));
    leader.pull("i", 1);
    leader.pull("j", 1);
    assert_eq!(leader.take_sent(), ["j 409 Exceeded MaxWaiting"]);

    leader.clients.absent.insert("i");
    leader.pull("j", 1);
    leader.publish("a");
    assert_eq!(leader.take_sent(), ["j #1"]);
}

#[test]
fn pulls_take_even_turns_and_a_lagging_one_waits() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.clients.lagging.insert("slow");
    for inbox in ["i", "slow", "j"] {
        leader.pull(inbox, 2);
    }
    leader.publish("a a a a a");
    assert_eq!(leader.take_sent(), ["i #1", "j #2", "i #3", "j #4"]);

    leader.clients.lagging.clear();
    leader.wait(10);
    assert_eq!(leader.take_sent(), ["slow #5"]);
}

#[test]
fn a_waiting_pull_learns_that_its_consumer_or_leader_has_ended() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.pull("i", 1);
    leader.request("CONSUMER.DELETE.S.C", "").unwrap();
    leader.pull("j", 1);
    assert_eq!(leader.take_sent(), ["i 409 Consumer Deleted", "j 503"]);

    leader.put_consumer("C", json!({})).unwrap();
    leader.pull("i", 1);
    let expected = Output::status(&"i".into(), status(LEADERSHIP_CHANGE, &[]));
    assert_eq!(leader.stream.close(false), [expected]);
}

#[test]
fn a_push_consumer_sends_only_while_it_has_a_subscriber() {
    let mut leader = Leader::new(json!({}));
    leader.clients.absent.insert("d");
    leader
        .put_consumer(
            "C",
            json!({"deliver_subject": "d", "idle_heartbeat": SECOND}),
        )
        .unwrap();
    assert_eq!(leader.outputs, [Output::Watch("d".into(), "C".into())]);
    leader.publish("a");
    leader.wait(5_000);
    leader.pull("i", 1);
    assert_eq!(leader.take_sent(), ["i 409 Consumer is push based"]);

    leader.clients.absent.clear();
    leader.stream.wake("C");
    leader.serve();
    leader.wait(999);
    assert_eq!(leader.take_sent(), ["d #1"]);
    leader.wait(1);
    let heartbeat = "d 100 Idle Heartbeat, Nats-Last-Consumer: 1, Nats-Last-Stream: 1";
    assert_eq!(leader.take_sent(), [heartbeat]);
}

#[test]
fn flow_control_stalls_a_push_consumer_until_its_answer() {
    let settings = json!({"deliver_subject": "d", "flow_control": true, "idle_heartbeat": SECOND});
    let mut leader = Leader::with_consumer(settings);
    leader.payload_len = 1 << 20;
    leader.publish("a a a a a");
    let request = "d 100 FlowControl Request $JS.FC.S.C.2";
    assert_eq!(
        leader.take_sent(),
        ["d #1", "d #2", request, "d #3", "d #4"]
    );

    leader.send("$JS.FC.S.C.1", "", b"");
    leader.wait(1_000);
    let heartbeat = "d 100 Idle Heartbeat, Nats-Last-Consumer: 4, Nats-Last-Stream: 4, \
                     Nats-Consumer-Stalled: $JS.FC.S.C.2";
    assert_eq!(leader.take_sent(), [heartbeat]);

    leader.send("$JS.FC.S.C.2", "", b"");
    assert_eq!(
        leader.take_sent(),
        ["d 100 FlowControl Request $JS.FC.S.C.4", "d #5"]
    );
}

#[test]
fn the_original_replay_keeps_the_pauses_between_messages() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a");
    leader.wait(1_000);
    leader.publish("a");
    leader
        .put_consumer(
            "C",
            json!({"deliver_subject": "d", "replay_policy": "original"}),
        )
        .unwrap();
    leader.wait(999);
    assert_eq!(leader.take_sent(), ["d #1"]);
    leader.wait(1);
    assert_eq!(leader.take_sent(), ["d #2"]);
}
