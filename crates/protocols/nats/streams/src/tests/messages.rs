//! Which messages a stream takes, and what removes them.

use serde_json::json;

use super::harness::Published::{Duplicate, Rejected, Stored};
use super::harness::{Leader, NO_SEQUENCES, SECOND, START_WALL_MS};
use crate::{Urgency, format_time};

/// A decision must not depend on whether the earlier messages are committed.
const AFTER_EACH_MESSAGE: [fn(&mut Leader); 2] = [Leader::serve, Leader::commit];

#[test]
fn conditions_see_staged_and_committed_messages() {
    let last_of_keys = |sequence: u64| {
        let name = "Nats-Expected-Last-Subject-Sequence";
        format!("{name}: {sequence}\n{name}-Subject: k.*")
    };
    for after_each in AFTER_EACH_MESSAGE {
        let mut leader = Leader::new(json!({}));
        for (subject, headers, expected) in [
            ("a", "Nats-Expected-Last-Sequence: 0", Stored(1)),
            (
                "a",
                "Nats-Expected-Last-Subject-Sequence: 0",
                Rejected(10071),
            ),
            ("b", "Nats-Expected-Last-Subject-Sequence: 0", Stored(2)),
            ("a", "Nats-Expected-Last-Subject-Sequence: 1", Stored(3)),
            ("a", "Nats-Expected-Last-Sequence: 2", Rejected(10071)),
            (
                "a",
                "Nats-Expected-Last-Sequence: 3\nNats-Msg-Id: x",
                Stored(4),
            ),
            (
                "a",
                "Nats-Expected-Last-Sequence: 3\nNats-Msg-Id: x",
                Duplicate(4),
            ),
            ("a", "Nats-Expected-Last-Msg-Id: y", Rejected(10070)),
            ("a", "Nats-Expected-Last-Msg-Id: x", Stored(5)),
            ("a", "Nats-Expected-Stream: T", Rejected(10060)),
            ("k.1", "Nats-Expected-Stream: S", Stored(6)),
            ("k.2", last_of_keys(0).as_str(), Rejected(10071)),
            ("k.2", last_of_keys(6).as_str(), Stored(7)),
            (
                "a",
                "Nats-Expected-Last-Subject-Sequence-Subject: b",
                Rejected(10193),
            ),
            ("a", "Nats-Rollup: sub", Rejected(10111)),
            ("a", "Nats-TTL: 5", Rejected(10166)),
            ("a", "Nats-Incr: +1", Rejected(10003)),
        ] {
            assert_eq!(leader.stage(subject, headers), expected, "{headers}");
            after_each(&mut leader);
        }
    }
}

#[test]
fn an_id_counts_for_its_whole_window_even_without_its_message() {
    let mut leader = Leader::new(json!({"duplicate_window": SECOND}));
    leader.stage("a", "Nats-Msg-Id: x");
    leader.commit();
    leader.delete(1).unwrap();
    leader.checkpoint();
    leader.fail_over();

    leader.wait(999);
    assert_eq!(leader.stage("b", "Nats-Msg-Id: x"), Duplicate(1));
    leader.wait(1);
    assert_eq!(leader.stage("b", "Nats-Msg-Id: x"), Stored(2));
}

#[test]
fn an_unstaged_message_leaves_no_trace() {
    let mut leader = Leader::new(json!({"max_msgs": 2, "discard": "new"}));
    leader.stage("a", "");
    assert_eq!(leader.stage("a", "Nats-Msg-Id: x"), Stored(2));
    leader.stream.unstage(2);
    leader.truncate_log(1);

    let headers = "Nats-Msg-Id: x\nNats-Expected-Last-Subject-Sequence: 1";
    assert_eq!(leader.stage("a", headers), Stored(2));
    assert_eq!(leader.messages(), NO_SEQUENCES, "nothing is committed");
    leader.commit();
    assert_eq!(leader.messages(), [1, 2]);
}

#[test]
fn a_limit_removes_old_messages_or_refuses_new_ones() {
    let full = Rejected(10077);
    let bucket = json!({"discard": "new", "max_msgs": 2, "max_msgs_per_subject": 1});
    let per_subject =
        json!({"discard": "new", "max_msgs_per_subject": 1, "discard_new_per_subject": true});
    // Each message counts 41 bytes in a file, and 27 in memory.
    for (settings, third, remaining) in [
        (json!({"max_msgs": 2}), Stored(3), vec![2, 3]),
        (json!({"max_bytes": 82}), Stored(3), vec![2, 3]),
        (json!({"max_bytes": 81}), Stored(3), vec![3]),
        (
            json!({"max_bytes": 81, "storage": "memory"}),
            Stored(3),
            vec![1, 2, 3],
        ),
        (json!({"max_msgs_per_subject": 1}), Stored(3), vec![1, 3]),
        (json!({"max_msg_size": 9}), Rejected(10054), vec![]),
        (json!({"discard": "new", "max_msgs": 2}), full, vec![1, 2]),
        (
            json!({"discard": "new", "max_bytes": 100}),
            full,
            vec![1, 2],
        ),
        (bucket, Stored(3), vec![1, 3]),
        (per_subject, full, vec![1, 2]),
    ] {
        let remaining: Vec<u64> = remaining;
        for after_each in AFTER_EACH_MESSAGE {
            let mut leader = Leader::new(settings.clone());
            for subject in ["a", "b"] {
                leader.stage(subject, "");
                after_each(&mut leader);
            }
            assert_eq!(leader.stage("b", ""), third, "{settings}");
            leader.commit();
            assert_eq!(leader.messages(), remaining, "{settings}");
        }
    }
}

#[test]
fn a_lowered_limit_applies_at_once_and_a_raised_one_brings_nothing_back() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a b b c");
    leader.update(json!({"max_msgs_per_subject": 1})).unwrap();
    assert_eq!(leader.messages(), [1, 3, 4]);
    leader.update(json!({"max_msgs": 2})).unwrap();
    assert!(!leader.stream.is_config_stored());
    leader.checkpoint();
    leader.publish("a");

    leader.update(json!({})).unwrap();
    leader.fail_over();
    assert_eq!(leader.messages(), [4, 5]);
}

#[test]
fn a_rollup_replaces_its_subject_or_the_stream() {
    let mut leader = Leader::new(json!({"allow_rollup_hdrs": true}));
    leader.publish("a b a");
    assert_eq!(leader.stage("a", "Nats-Rollup: some"), Rejected(10111));
    leader.stage("a", "Nats-Rollup: sub");
    assert_eq!(leader.messages(), [1, 2, 3], "the rollup is not committed");
    leader.commit();
    assert_eq!(leader.messages(), [2, 4]);

    leader.stage("c", "Nats-Rollup: all");
    leader.commit();
    assert_eq!(leader.messages(), [5]);
}

#[test]
fn a_message_ends_with_its_ttl_or_the_maximum_age() {
    let mut leader = Leader::new(json!({"allow_msg_ttl": true, "max_age": 10 * SECOND}));
    for invalid in ["Nats-TTL: 500ms", "Nats-TTL: -1", "Nats-TTL: soon"] {
        assert_eq!(leader.stage("a", invalid), Rejected(10165), "{invalid}");
    }
    for headers in ["Nats-TTL: never", "Nats-TTL: 2", "Nats-TTL: 1m", ""] {
        leader.stage("a", headers);
    }
    leader.commit();

    leader.wait(1_999);
    assert_eq!(leader.messages(), [1, 2, 3, 4]);
    leader.wait(1);
    assert_eq!(leader.messages(), [1, 3, 4]);
    leader.wait(7_999);
    assert_eq!(leader.messages(), [1, 3, 4]);
    leader.wait(1);
    assert_eq!(leader.messages(), [1]);
}

#[test]
fn only_the_last_expired_message_of_a_subject_leaves_a_marker() {
    let settings = json!({"max_age": 5 * SECOND, "subject_delete_marker_ttl": 2 * SECOND});
    let mut leader = Leader::new(settings);
    leader.publish("a");
    leader.wait(1_000);
    leader.publish("a");
    leader.wait(4_000);
    assert_eq!(leader.messages(), [2]);

    leader.wait(1_000);
    assert_eq!(leader.messages(), [3]);
    let reason = subjects::headers::get(&leader.log[&3].headers, "Nats-Marker-Reason");
    assert_eq!(reason, Some("MaxAge"));
    leader.wait(2_000);
    assert_eq!(leader.messages(), NO_SEQUENCES, "a marker leaves no marker");
}

#[test]
fn a_purge_removes_what_it_selects_for_good() {
    for (request, remaining) in [
        (json!({}), vec![]),
        (json!({"seq": 3}), vec![3, 4, 5]),
        (json!({"keep": 2}), vec![4, 5]),
        (json!({"filter": "a"}), vec![2, 4]),
        (json!({"filter": "a", "seq": 3}), vec![2, 3, 4, 5]),
        (json!({"filter": "a", "keep": 1}), vec![2, 4, 5]),
    ] {
        let remaining: Vec<u64> = remaining;
        let mut leader = Leader::new(json!({}));
        leader.publish("a b a b a");
        let answer = leader.request("STREAM.PURGE.S", &request).unwrap();
        assert_eq!(answer["purged"], 5 - remaining.len(), "{request}");
        assert_eq!(leader.stream.urgency(), Urgency::Awaited);

        leader.checkpoint();
        leader.fail_over();
        assert_eq!(leader.messages(), remaining, "{request}");
        assert_eq!(
            leader.stage("a", "Nats-Expected-Last-Sequence: 5"),
            Stored(6)
        );
    }
}

#[test]
fn deleted_messages_are_gaps() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a b a b a");
    leader.delete(2).unwrap();
    leader.delete(5).unwrap();
    assert!(leader.delete(2).is_err());
    assert_eq!(leader.stream.gaps_in(1..6), [2..3, 5..6]);

    let request = json!({"deleted_details": true, "subjects_filter": ">"});
    let info = leader.request("STREAM.INFO.S", request).unwrap();
    let state = &info["state"];
    assert_eq!(state["deleted"], json!([2, 5]));
    assert_eq!(state["subjects"], json!({"a": 2, "b": 1}));
    assert_eq!(state["bytes"], 123);
    assert_eq!(state["last_seq"], 5);
}

#[test]
fn a_stream_refuses_the_removals_that_it_denies() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a");
    assert_eq!(
        leader.request("STREAM.PURGE.S", json!({"seq": 2, "keep": 1})),
        Err(10003)
    );
    assert_eq!(
        leader.request("STREAM.MSG.DELETE.S", json!({"seq": 1})),
        Err(10057),
        "erasure"
    );

    leader
        .update(json!({"deny_delete": true, "deny_purge": true}))
        .unwrap();
    assert_eq!(leader.delete(1), Err(10057));
    assert_eq!(leader.request("STREAM.PURGE.S", ""), Err(10110));

    leader.update(json!({"sealed": true})).unwrap();
    assert_eq!(leader.delete(1), Err(10109));
    assert_eq!(leader.stage("a", ""), Rejected(10109));
    assert_eq!(leader.messages(), [1]);
}

#[test]
fn a_get_finds_a_message_by_sequence_subject_or_time() {
    let mut leader = Leader::new(json!({}));
    leader.publish("k.1 a");
    leader.wait(1_000);
    leader.publish("k.2 a");
    for (request, expected) in [
        (json!({"seq": 2}), Ok(json!(2))),
        (json!({"seq": 5}), Ok(json!(null))),
        (json!({"last_by_subj": "a"}), Ok(json!(4))),
        (json!({"last_by_subj": "k.*"}), Ok(json!(3))),
        (json!({"next_by_subj": "k.*", "seq": 2}), Ok(json!(3))),
        (
            json!({"start_time": format_time(START_WALL_MS + 1)}),
            Ok(json!(3)),
        ),
        (json!({"last_by_subj": "a", "seq": 2}), Err(10003)),
        (json!({}), Err(10003)),
    ] {
        assert_eq!(
            leader.request("STREAM.MSG.GET.S", &request),
            expected,
            "{request}"
        );
    }
}

#[test]
fn a_lower_limit_removes_nothing_from_a_stream_that_discards_new_messages() {
    let mut leader = Leader::new(json!({"discard": "new"}));
    leader.publish("a b c");
    leader
        .update(json!({"discard": "new", "max_msgs": 2}))
        .unwrap();
    assert_eq!(leader.messages(), [1, 2, 3]);
    assert_eq!(leader.stage("a", ""), Rejected(10077));
}

#[test]
fn a_full_stream_accepts_a_message_that_no_consumer_wants() {
    let mut leader = Leader::new(json!({"retention": "interest", "discard": "new", "max_msgs": 1}));
    leader
        .put_consumer("C", json!({"filter_subject": "a"}))
        .unwrap();
    leader.publish("a b");
    assert_eq!(leader.messages(), [1]);
    assert_eq!(leader.stage("a", ""), Rejected(10077));
}
