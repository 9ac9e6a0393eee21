//! Where a consumer starts, how it is changed, who may use it, and when it ends.

use serde_json::json;

use super::harness::{Leader, NO_OUTPUTS, SECOND, START_WALL_MS};
use crate::{Output, format_time};

#[test]
fn the_deliver_policy_and_the_filters_select_the_messages() {
    let between = format_time(START_WALL_MS + 500);
    for (settings, expected) in [
        (json!({}), vec![1, 2, 3, 4, 5, 6]),
        (json!({"filter_subjects": ["b", "c"]}), vec![2, 4, 5]),
        (json!({"deliver_policy": "new"}), vec![6]),
        (json!({"deliver_policy": "last"}), vec![5, 6]),
        (
            json!({"deliver_policy": "last", "filter_subject": "a"}),
            vec![3, 6],
        ),
        (
            json!({"deliver_policy": "last_per_subject", "filter_subject": ">"}),
            vec![3, 4, 5, 6],
        ),
        (
            json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 4}),
            vec![4, 5, 6],
        ),
        (
            json!({"deliver_policy": "by_start_time", "opt_start_time": between}),
            vec![3, 4, 5, 6],
        ),
    ] {
        let expected: Vec<u64> = expected;
        let case = settings.to_string();
        let mut leader = Leader::new(json!({}));
        leader.publish("a b");
        leader.wait(1_000);
        leader.publish("a b c");
        leader.put_consumer("C", settings).unwrap();
        leader.checkpoint();
        leader.publish("a");
        assert_eq!(
            leader.consumer_info("C")["num_pending"],
            expected.len(),
            "{case}"
        );

        leader.fail_over();
        assert_eq!(
            leader.consumer_info("C")["num_pending"],
            expected.len(),
            "{case}"
        );
        assert_eq!(leader.fetch("C", 10), expected, "{case}");
    }
}

#[test]
fn a_reply_subject_has_the_counters_and_the_exact_pending_count() {
    let mut leader = Leader::with_consumer(json!({"filter_subject": "a"}));
    leader.publish("b a a a b a");
    leader.delete(3).unwrap();
    leader.stage("a", "");
    leader.pull("i", 2);
    leader.acknowledge("C", 2, "-NAK");
    leader.pull("i", 1);

    let replies = leader.outputs.iter().filter_map(|output| match output {
        Output::Message { reply, .. } => Some(reply.as_str()),
        _ => None,
    });
    let expected = [
        "$JS.ACK.S.C.1.2.1.1700000000000000000.2",
        "$JS.ACK.S.C.1.4.2.1700000000000000000.1",
        "$JS.ACK.S.C.2.2.3.1700000000000000000.1",
    ];
    assert_eq!(Vec::from_iter(replies), expected);
}

#[test]
fn the_action_and_the_limit_decide_about_a_put() {
    let mut leader = Leader::new(json!({"max_consumers": 1}));
    for (action, config, err_code) in [
        ("update", json!({"durable_name": "C"}), Some(10149)),
        ("create", json!({"durable_name": "C"}), None),
        ("create", json!({"durable_name": "C"}), None),
        (
            "create",
            json!({"durable_name": "C", "description": "x"}),
            Some(10148),
        ),
        (
            "update",
            json!({"durable_name": "C", "description": "x"}),
            None,
        ),
        (
            "",
            json!({"durable_name": "C", "ack_policy": "all"}),
            Some(10012),
        ),
        ("", json!({"durable_name": "D"}), Some(10026)),
    ] {
        let body = json!({"stream_name": "S", "action": action, "config": config});
        assert_eq!(
            leader.request("CONSUMER.CREATE.S", &body).err(),
            err_code,
            "{body}"
        );
    }
}

#[test]
fn a_consumer_without_a_reader_ends_after_its_threshold() {
    let mut leader = Leader::with_consumer(json!({"durable_name": ""}));
    leader.put_consumer("DURABLE", json!({})).unwrap();
    leader
        .put_consumer("PUSH", json!({"durable_name": "", "deliver_subject": "d"}))
        .unwrap();
    leader.pull("i", json!({"expires": 60 * SECOND}));
    leader.wait(59_000);
    leader.wait(1_000);
    leader.clients.absent.insert("d");
    leader.stream.wake("PUSH");
    leader.serve();

    leader.wait(4_999);
    assert_eq!(leader.stream.consumer_count(), 3);
    leader.wait(1_001);
    let names = leader.request("CONSUMER.NAMES.S", "").unwrap();
    assert_eq!(names["consumers"], json!(["DURABLE"]));
}

#[test]
fn a_negative_threshold_of_the_stream_ends_no_durable_consumer() {
    let mut leader = Leader::new(json!({}));
    // The stream may refuse the value or ignore it.
    _ = leader.update(json!({"consumer_limits": {"inactive_threshold": -SECOND}}));
    leader.put_consumer("C", json!({})).unwrap();
    leader.wait(60_000);
    assert_eq!(leader.stream.consumer_count(), 1);
}

#[test]
fn a_pause_outlasts_a_failover_and_ends_by_itself() {
    let mut leader = Leader::with_consumer(json!({}));
    let pause = json!({"pause_until": format_time(START_WALL_MS + 1_000)});
    let answer = leader.request("CONSUMER.PAUSE.S.C", pause).unwrap();
    assert_eq!(answer["pause_remaining"], SECOND);
    leader.checkpoint();
    leader.fail_over();

    leader.publish("a a");
    leader.pull("i", 1);
    leader.wait(999);
    assert_eq!(leader.take_sent(), NO_OUTPUTS);
    leader.wait(1);
    assert_eq!(leader.take_sent(), ["i #1"]);

    let pause = json!({"pause_until": format_time(START_WALL_MS + 9_000)});
    leader.request("CONSUMER.PAUSE.S.C", pause).unwrap();
    leader.pull("i", 1);
    assert_eq!(leader.take_sent(), NO_OUTPUTS);
    leader.request("CONSUMER.PAUSE.S.C", "").unwrap();
    assert_eq!(leader.take_sent(), ["i #2"]);
}

#[test]
fn a_reset_goes_to_the_ack_floor_or_to_a_sequence() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a a a");
    leader.fetch("C", 3);
    leader.acknowledge("C", 1, "+ACK");
    assert_eq!(
        leader.request("CONSUMER.RESET.S.C", "").unwrap()["reset_seq"],
        2
    );
    assert_eq!(leader.fetch("C", 3), [2, 3]);
    leader
        .request("CONSUMER.RESET.S.C", json!({"seq": 1}))
        .unwrap();
    assert_eq!(leader.fetch("C", 3), [1, 2, 3]);

    leader
        .put_consumer("NEW", json!({"deliver_policy": "new"}))
        .unwrap();
    assert_eq!(
        leader.request("CONSUMER.RESET.S.NEW", json!({"seq": 1})),
        Err(10204)
    );
}

#[test]
fn a_user_reaches_only_the_consumers_whose_messages_it_may_read() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a b");
    leader.fetch("C", 1);
    leader.clients.denied.extend(["b", "d", "GROUP"]);

    for (name, settings, err_code) in [
        ("A", json!({}), Some(10003)),
        ("A", json!({"filter_subjects": ["a", "b"]}), Some(10003)),
        (
            "A",
            json!({"filter_subject": "a", "deliver_subject": "d"}),
            Some(10003),
        ),
        ("GROUP", json!({"filter_subject": "a"}), Some(10003)),
        ("C", json!({"filter_subject": "a"}), Some(10003)),
        ("A", json!({"filter_subject": "a"}), None),
    ] {
        let case = format!("{name} {settings}");
        assert_eq!(
            leader.put_consumer(name, settings).err(),
            err_code,
            "{case}"
        );
    }
    for verb in ["INFO", "DELETE", "PAUSE", "RESET"] {
        assert_eq!(
            leader.request(&format!("CONSUMER.{verb}.S.C"), ""),
            Err(10003),
            "{verb}"
        );
    }
    assert_eq!(
        leader.request("STREAM.INFO.S", json!({"subjects_filter": ">"})),
        Err(10003)
    );
    assert_eq!(
        leader.request("CONSUMER.NAMES.S", "").unwrap()["consumers"],
        json!(["A"])
    );

    leader.pull("i", 1);
    assert_eq!(leader.take_sent(), ["i 403 Permission Denied"]);
    leader.acknowledge("C", 1, "+ACK");
    leader.clients.denied.clear();
    assert_eq!(leader.consumer_info("C")["num_ack_pending"], 1);
}

#[test]
fn a_push_consumer_waits_for_a_subscriber_that_may_read_its_message() {
    let mut leader = Leader::with_consumer(json!({"deliver_subject": "out"}));
    leader.clients.denied.insert("a");
    leader.publish("a");
    assert_eq!(leader.take_sent(), NO_OUTPUTS);

    leader.clients.denied.clear();
    leader.wait(1_000);
    assert_eq!(leader.take_sent(), ["out #1"]);
}

#[test]
fn a_refused_acknowledgement_gets_no_answer() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a");
    leader.fetch("C", 1);
    leader.send("$JS.ACK.S.C.1.1.1.0.0", "i", b"nonsense");
    leader.clients.denied.insert("C");
    leader.send("$JS.ACK.S.C.1.1.1.0.0", "i", b"+ACK");

    assert_eq!(leader.take_sent(), NO_OUTPUTS);
    assert_eq!(leader.checkpoint(), NO_OUTPUTS);
}

#[test]
fn a_consumer_that_removes_messages_needs_its_group() {
    for (retention, is_allowed) in [("limits", true), ("workqueue", false), ("interest", false)] {
        let mut leader = Leader::new(json!({"retention": retention}));
        leader.clients.denied.insert("C");
        let created = leader.put_consumer("C", json!({"durable_name": "", "filter_subject": "a"}));
        assert_eq!(created.is_ok(), is_allowed, "{retention}");
    }
}

#[test]
fn an_update_keeps_a_consumer_durable() {
    let mut leader = Leader::with_consumer(json!({}));
    let updated = leader.put_consumer("C", json!({"durable_name": ""}));
    assert_eq!(updated, Err(10012));
}

#[test]
fn a_stop_ends_the_pulls_and_stores_the_progress() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a");
    leader.checkpoint();
    leader.fetch("C", 1);
    leader.acknowledge("C", 1, "+ACK");
    leader.pull("i", 1);

    leader.outputs = leader.stream.announce_shutdown();
    assert_eq!(leader.take_sent(), ["i 409 Server Shutdown"]);
    leader.stream.flush_progress();
    assert_eq!(leader.stream.urgency(), crate::Urgency::Awaited);
}

#[test]
fn another_user_needs_the_group_of_an_ephemeral_consumer() {
    let mut leader = Leader::with_consumer(json!({"durable_name": ""}));
    leader.publish("a");
    leader.checkpoint();
    leader.fail_over();
    leader.clients.denied.insert("C");

    leader.clients.principal = "other";
    assert_eq!(leader.fetch("C", 1), [0; 0]);
    assert_eq!(leader.request("CONSUMER.DELETE.S.C", ""), Err(10003));
    assert_eq!(
        leader.put_consumer("C", json!({"durable_name": ""})),
        Err(10003)
    );

    leader.clients.principal = "";
    assert_eq!(leader.fetch("C", 1), [1]);
}

#[test]
fn a_push_consumer_sends_only_while_its_creator_may() {
    let settings = json!({"deliver_subject": "out"});
    let mut leader = Leader::with_consumer(settings.clone());
    leader.clients.revoked.insert("");
    leader.publish("a");
    assert_eq!(leader.take_sent(), NO_OUTPUTS);

    leader.clients.principal = "other";
    leader.put_consumer("C", settings).unwrap();
    assert_eq!(leader.take_sent(), ["out #1"]);
}
