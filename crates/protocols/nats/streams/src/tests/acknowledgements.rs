//! What acknowledgements settle, when a message is delivered again, and what retention removes.

use serde_json::{Value, json};

use super::harness::{Leader, NO_OUTPUTS, NO_SEQUENCES, SECOND};
use crate::Output;

/// Checks that `C` repeats the first message after exactly this time.
#[track_caller]
fn assert_repeated_after(leader: &mut Leader, delay_ms: i64) {
    leader.wait(delay_ms - 1);
    assert_eq!(leader.fetch("C", 1), NO_SEQUENCES);
    leader.wait(1);
    assert_eq!(leader.fetch("C", 1), [1]);
}

#[test]
fn the_ack_policy_decides_what_is_delivered_again() {
    for (policy, floor, repeated) in [
        ("explicit", 0, vec![1, 3]),
        ("all", 2, vec![3]),
        ("none", 3, vec![]),
    ] {
        let repeated: Vec<u64> = repeated;
        let mut leader = Leader::with_consumer(json!({"ack_policy": policy}));
        leader.publish("a a a");
        leader.fetch("C", 3);
        leader.acknowledge("C", 2, "");
        let info = leader.consumer_info("C");
        assert_eq!(info["ack_floor"]["stream_seq"], floor, "{policy}");
        assert_eq!(info["num_ack_pending"], repeated.len(), "{policy}");

        leader.wait(30_000);
        assert_eq!(leader.fetch("C", 3), repeated, "{policy}");
    }
}

#[test]
fn a_delay_or_a_renewal_moves_the_next_delivery() {
    for (payload, delay_ms) in [
        (r#"-NAK {"delay":2000000000}"#, 2_000),
        ("-NAK 1m30s", 90_000),
        ("+WPI", 30_000),
    ] {
        let mut leader = Leader::with_consumer(json!({}));
        leader.publish("a");
        leader.fetch("C", 1);
        leader.wait(20_000);
        leader.acknowledge("C", 1, payload);
        assert_repeated_after(&mut leader, delay_ms);
    }
}

#[test]
fn backoff_spaces_the_deliveries_and_the_last_one_ends_with_an_advisory() {
    let mut leader =
        Leader::with_consumer(json!({"backoff": [SECOND, 5 * SECOND], "max_deliver": 5}));
    leader.publish("a");
    leader.fetch("C", 1);
    for delay_ms in [1_000, 5_000, 5_000] {
        assert_repeated_after(&mut leader, delay_ms);
    }
    leader.acknowledge("C", 1, "-NAK");
    assert_eq!(leader.fetch("C", 1), [1], "a plain NAK has no backoff");

    leader.wait(5_000);
    let [Output::Advisory(subject, body)] = leader.outputs.as_slice() else {
        panic!("{:?}", leader.outputs);
    };
    assert_eq!(subject, "$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.S.C");
    let body: Value = serde_json::from_str(body).unwrap();
    assert_eq!(body["stream_seq"], 1);
    assert_eq!(body["deliveries"], 5);

    leader.checkpoint();
    leader.fail_over();
    leader.wait(60_000);
    assert_eq!(leader.fetch("C", 1), NO_SEQUENCES);
    assert_eq!(leader.messages(), [1]);
}

#[test]
fn each_way_to_settle_a_message_makes_room_for_the_next() {
    let mut leader = Leader::with_consumer(json!({"max_ack_pending": 1}));
    leader.publish("a a a a a");
    leader.pull("i", 4);
    assert_eq!(leader.take_sent(), ["i #1"]);
    leader.acknowledge("C", 1, "nonsense");
    assert_eq!(leader.take_sent(), NO_OUTPUTS);

    leader.acknowledge("C", 1, "+ACK");
    assert_eq!(leader.take_sent(), ["i #2"]);
    leader.acknowledge("C", 2, "+TERM broken");
    assert_eq!(
        leader.take_sent(),
        ["$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.S.C", "i #3"]
    );
    leader.delete(3).unwrap();
    assert_eq!(leader.take_sent(), ["i #4"]);
    leader.send("$JS.ACK.S.C.1.4.4.0.1", "j", b"+NXT");
    assert_eq!(leader.take_sent(), ["j #5"]);
}

#[test]
fn a_work_queue_gives_each_message_to_one_consumer_and_removes_it_when_settled() {
    let mut leader = Leader::new(json!({"retention": "workqueue"}));
    leader.publish("a a b");
    leader
        .put_consumer("C", json!({"filter_subject": "a"}))
        .unwrap();
    for (settings, err_code) in [
        (json!({}), 10099),
        (json!({"filter_subject": "*"}), 10100),
        (json!({"filter_subject": "b", "ack_policy": "none"}), 10084),
        (json!({"filter_subject": "b", "ack_policy": "all"}), 10098),
        (
            json!({"filter_subject": "b", "deliver_policy": "new"}),
            10101,
        ),
    ] {
        assert_eq!(leader.put_consumer("D", settings), Err(err_code));
    }

    leader.fetch("C", 2);
    leader.acknowledge("C", 2, "+ACK");
    leader.acknowledge("C", 3, "+ACK");
    leader.request("CONSUMER.DELETE.S.C", "").unwrap();
    assert_eq!(leader.messages(), [1, 3]);
}

#[test]
fn interest_retention_keeps_a_message_while_a_consumer_needs_it() {
    let mut leader = Leader::new(json!({"retention": "interest"}));
    leader.publish("a");
    leader
        .put_consumer("C", json!({"filter_subjects": ["a", "b"]}))
        .unwrap();
    leader
        .put_consumer("D", json!({"filter_subject": "a", "ack_policy": "none"}))
        .unwrap();
    leader.publish("a b c a");
    assert_eq!(leader.messages(), [2, 3, 5]);

    for sequence in leader.fetch("C", 3) {
        leader.acknowledge("C", sequence, "+ACK");
    }
    assert_eq!(leader.messages(), [2, 5]);
    leader.fetch("D", 1);
    assert_eq!(leader.messages(), [5]);
    leader.request("CONSUMER.DELETE.S.D", "").unwrap();
    assert_eq!(leader.messages(), NO_SEQUENCES);
}
