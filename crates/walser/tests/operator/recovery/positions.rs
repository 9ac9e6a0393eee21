//! A recovery gives up the past. Whatever keeps a position or a fencing number still gets what is
//! acknowledged afterwards.

use std::io::BufRead;

use wire::ErrorCode;
use wire::messages::heartbeat::HeartbeatRequest;
use wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use wire::messages::sync_group::SyncGroupRequest;

use super::readers::{
    Follower, Kafka, Sharer, Stomp, cluster, follows, leader, metric, start, stream,
};
use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

/// Leaves a topic with one replica, and returns its node.
pub fn single_out(fleet: &Fleet, topic: &str) -> i32 {
    fleet.out(1, &format!("topic alter {topic} --replication-factor 1"));
    until("one replica is left", || {
        fleet.partition(1, topic)["replicas"]
            .as_array()
            .is_some_and(|it| it.len() == 1)
    });
    leader(fleet, 1, topic)
}

/// The node loses its disk, and a person recovers what only it had. Returns another node.
pub fn lose(fleet: &mut Fleet, node: i32) -> i32 {
    let other = node % 3 + 1;
    fleet.until_whole(other, 3);
    fleet.stop(node);
    fleet.wipe(node);
    start(fleet, &[node]);
    until("a recovery", || {
        fleet
            .run(other, "topic recover --yes")
            .out
            .contains("partitions recovered")
    });
    fleet.until_whole(other, 3);
    other
}

/// Writes numbers that also pass for dead letters.
fn write_letters(fleet: &Fleet, node: i32, numbers: std::ops::Range<u32>) {
    let lines: String = numbers.map(|number| format!("{number}\n")).collect();
    let line = "topic produce t -H __dlq.errors.topic=s -H __dlq.errors.partition=0 -H __dlq.errors.offset=0";
    assert_eq!(fleet.run_with(node, line, &lines).code, 0);
}

#[test]
fn letters_after_a_recovery_of_their_queue_are_open() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    fleet.out(1, "amqp queue declare t");
    fleet.out(
        1,
        "amqp queue declare s --arg x-dead-letter-exchange= --arg x-dead-letter-routing-key=t",
    );
    write_letters(&fleet, 1, 100..105);

    let mut queue = Stomp::subscribe(&fleet, 1, "t");
    queue.takes(100..105);
    queue.leave();
    let open = |fleet: &Fleet, node| {
        fleet
            .out(node, "dlq show t -o json")
            .matches("\"10")
            .count()
    };
    assert_eq!(open(&fleet, 1), 0);

    let lost = leader(&fleet, 1, "t");
    let node = lose(&mut fleet, lost);
    write_letters(&fleet, node, 105..108);
    assert_eq!(open(&fleet, node), 3);
}

#[test]
fn letters_at_settled_offsets_count_as_open_after_a_recovery() {
    let mut fleet = cluster(3, &[]);
    let enabled = "--config errors.deadletterqueue.group.enable=true";
    fleet.out(
        1,
        &format!("topic create t --partitions 1 --replication-factor 1 {enabled}"),
    );
    let until_open = |fleet: &Fleet, count| {
        until(&format!("{count} letters are open"), || {
            metric(fleet, &[1, 2, 3], r#"walser_dead_letters_open{topic="t"}"#) == count
        });
    };
    write_letters(&fleet, 1, 0..5);
    fleet.out(1, "dlq discard t");
    write_letters(&fleet, 1, 5..6);
    until_open(&fleet, 1);

    let lost = leader(&fleet, 1, "t");
    let node = lose(&mut fleet, lost);
    write_letters(&fleet, node, 100..108);
    until_open(&fleet, 8);
}

#[test]
fn every_reader_gets_the_records_after_a_recovery_of_their_topic() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    fleet.out(1, "amqp queue declare t");
    write_letters(&fleet, 1, 0..5);
    let lost = leader(&fleet, 1, "t");
    // This consumer stays through the recovery.
    let mut queue = Stomp::subscribe(&fleet, lost % 3 + 1, "t");
    queue.takes(0..5);
    let mut sharer = Sharer::join(&fleet, 1, "sharers", "earliest", "t");
    sharer.gets(0..5);
    assert!(sharer.accept(0..2) && sharer.accept(4..5));
    fleet.out(1, "group seek readers t --to end");
    fleet.out(1, "dlq discard t");
    let id = follows(&fleet, 1, "t", "0:0", 0..5);
    assert!(id.ends_with("/0:5"), "{id}");

    let node = lose(&mut fleet, lost);
    // The log grows past all positions before most readers look again.
    write_letters(&fleet, node, 100..108);

    queue.takes(100..108);
    let mut sharer = Sharer::join(&fleet, node, "sharers", "earliest", "t");
    sharer.gets(0..8);
    assert_eq!(
        metric(
            &fleet,
            &[lost],
            r#"walser_group_dropped_total{reason="recovery"}"#
        ),
        2
    );
    let committed = |fleet: &Fleet| fleet.out(node, "topic consume t --group readers --max 1");
    assert_eq!(committed(&fleet), "100\n");
    assert_eq!(
        fleet
            .out(node, "dlq show t -o json")
            .matches("\"10")
            .count(),
        8
    );
    let id = follows(&fleet, node, "t", &id, 100..103);
    follows(&fleet, node, "t", &id, 103..108);

    // Positions from after the recovery stay where they are.
    assert!(sharer.accept(0..6));
    queue.leave();
    fleet.stop(lost);
    start(&mut fleet, &[lost]);
    write_letters(&fleet, node, 108..109);
    Stomp::subscribe(&fleet, node, "t").takes(108..109);
    Sharer::join(&fleet, node, "sharers", "earliest", "t").gets(6..9);
    assert_eq!(committed(&fleet), "101\n");
}

#[test]
fn a_stream_goes_back_to_the_first_of_two_recoveries() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    let only = leader(&fleet, 1, "t");
    fleet.write(only, "t", 0..1);

    let undated = follows(&fleet, only, "t", "0:0", 0..1);
    let node = lose(&mut fleet, only);
    fleet.write(node, "t", 10..13);
    let id = follows(&fleet, node, "t", "0:0", 10..13);
    lose(&mut fleet, only);
    fleet.write(node, "t", 20..25);

    // The last recovery loses nothing: the node comes back from a copy of its folder.
    fleet.stop(only);
    fleet.back_up(only);
    fleet.restore(only);
    start(&mut fleet, &[only]);
    follows(&fleet, node, "t", &id, 20..25);
    follows(&fleet, node, "t", &undated, 20..25);
}

/// Runs `lost` on a single node, and takes what it wrote from the relaxed topic `t`, as a loss of
/// power does.
fn lose_power(fleet: &mut Fleet, lost: impl FnOnce(&Fleet)) {
    let segment = fleet.folder(1).join("t-0/00000000000000000000.log");
    let kept = disk().read(&segment, 1 << 20).unwrap();
    lost(fleet);
    fleet.kill(&[1]);
    disk().replace(&segment, &kept).unwrap();
    start(fleet, &[1]);
}

#[test]
fn readers_go_back_to_where_a_relaxed_log_first_lost_its_end() {
    let mut fleet = cluster(1, &[]);
    fleet.out(
        1,
        "topic create t --partitions 1 --config durability=relaxed",
    );
    fleet.write(1, "t", 0..2);
    let mut follower = Follower::of(&fleet, "t");
    lose_power(&mut fleet, |fleet| {
        fleet.write(1, "t", 2..5);
        assert_eq!(follower.next_offset(), 0);
        fleet.out(1, "group seek plain t --to end");
        let mut sharer = Sharer::join(fleet, 1, "sharers", "earliest", "t");
        sharer.gets(0..5);
        assert!(sharer.accept(0..5));

        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset: 5,
            ..Default::default()
        }];
        let request = OffsetCommitRequest {
            group_id: "expiring".into(),
            retention_time_ms: 3_600_000,
            topics: vec![OffsetCommitRequestTopic {
                name: "t".into(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        assert_eq!(
            coordinator(fleet).call(2, &request).topics[0].partitions[0].error_code,
            0
        );
    });
    fleet.write(1, "t", 100..108);
    lose_power(&mut fleet, |_| ());
    fleet.out(1, "topic alter t --config durability=fsync");
    Sharer::join(&fleet, 1, "sharers", "earliest", "t").gets(2..10);
    assert_eq!(follower.next_offset(), 2, "our own consumer");

    for group in ["plain", "expiring"] {
        let next = || fleet.out(1, &format!("topic consume t --group {group} --max 1"));
        assert_eq!([next(), next()], ["100\n", "101\n"], "{group}");
    }
    follows(&fleet, 1, "t", "0:5", 100..108);
}

#[test]
fn a_stream_reads_a_topic_that_was_made_again_from_its_start() {
    let fleet = cluster(1, &[]);
    fleet.out(1, "topic create t --partitions 1");
    fleet.write(1, "t", 0..5);
    let id = follows(&fleet, 1, "t", "0:0", 0..5);
    let (topic_id, _) = id
        .split_once('/')
        .expect("an event id names its topic by default");
    let named = follows(&fleet, 1, "t", &format!("{:032}/0:3", 1), 0..5);
    let search = |cursor: &str| fleet.get(1, &format!("/api/v1/topics/t/records?limit=1{cursor}"));
    assert!(
        search("").contains(&format!(r#""cursor":"{topic_id}/0:4""#)),
        "{}",
        search("")
    );
    assert!(
        search("&cursor=0:4").contains(r#""value":"3""#),
        "a cursor of an earlier release"
    );
    let mut open = stream(&fleet, 1, "t", &id);
    open.read_line(&mut String::new()).unwrap();
    fleet.out(1, "topic delete t --yes");
    fleet.out(1, "topic create t --partitions 1");
    fleet.write(1, "t", 100..102);
    follows(&fleet, 1, "t", &id, 100..102);
    follows(&fleet, 1, "t", "0:1", 100..102);
    assert!(search(&format!("&cursor={topic_id}/0:4")).contains("the topic was recreated"));

    // Once the new topic has grown past the position, only an id that names its topic tells them
    // apart.
    fleet.write(1, "t", 102..110);
    let named = follows(&fleet, 1, "t", &named, 100..107);
    follows(&fleet, 1, "t", &named, 107..110);
    let failure = String::from_iter(
        open.lines()
            .map(Result::unwrap)
            .skip_while(|it| it != "event: failure"),
    );
    assert!(
        failure.contains("not_found") && !failure.contains("id: "),
        "{failure}"
    );
}

#[test]
fn a_share_group_that_has_lost_its_state_skips_nothing() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1");
    fleet.out(
        1,
        "topic create __share_group_state --partitions 1 --replication-factor 1",
    );
    fleet.out(1, "topic create __consumer_offsets --partitions 1");
    let subscribe = |fleet: &Fleet, group: &str| {
        let request = ShareGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: "member".into(),
            subscribed_topic_names: Some(vec!["t".into()]),
            ..Default::default()
        };
        until("a member", || {
            coordinator(fleet).call(1, &request).error_code == 0
        });
    };
    subscribe(&fleet, "old");
    let lost = leader(&fleet, 1, "__share_group_state");
    let node = lose(&mut fleet, lost);
    fleet.out(node, &format!("cluster drain {lost}"));
    until("another node leads", || leader(&fleet, node, "t") != lost);
    fleet.write(node, "t", 0..3);
    Sharer::join(&fleet, node, "old", "latest", "t").gets(0..3);

    subscribe(&fleet, "new");
    let mut new = Sharer::join(&fleet, node, "new", "latest", "t");
    let mut got = Vec::new();
    until("a new group gets a record", || {
        fleet.write(node, "t", 3..4);
        got = new.acquire();
        !got.is_empty()
    });
    assert!(
        got[0] >= 3,
        "a group that is younger than the recovery got {got:?}"
    );
}

fn coordinator(fleet: &Fleet) -> Kafka {
    Kafka::to(fleet, leader(fleet, 1, "__consumer_offsets"))
}

#[test]
fn a_running_consumer_has_to_join_again_after_a_recovery_and_only_once() {
    let mut fleet = cluster(3, &["group.initial.rebalance.delay.ms=0"]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    fleet.write(1, "t", 0..5);
    fleet.out(1, "group seek g t --to end");
    let join = |fleet: &Fleet| {
        let metadata = b"\0\0\0\0\0\x01\0\x01t\0\0\0\0"[..].into();
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".into(),
                metadata,
            }],
            ..Default::default()
        };

        let mut beat = HeartbeatRequest {
            group_id: "g".into(),
            ..Default::default()
        };
        until("a stable group", || {
            let joined = coordinator(fleet).call(2, &request);
            beat.member_id = joined.member_id;
            beat.generation_id = joined.generation_id;
            let HeartbeatRequest {
                group_id,
                member_id,
                generation_id,
                ..
            } = beat.clone();
            let sync = SyncGroupRequest {
                group_id,
                member_id,
                generation_id,
                ..Default::default()
            };
            coordinator(fleet).call(1, &sync).error_code == 0
        });
        beat
    };
    let until_answered = |fleet: &Fleet, beat: &HeartbeatRequest, code: ErrorCode| {
        until(&format!("{code:?}"), || {
            coordinator(fleet).call(1, beat).error_code == code.number()
        });
    };
    let before = join(&fleet);
    let lost = leader(&fleet, 1, "t");
    until_answered(&fleet, &before, ErrorCode::None);
    let node = lose(&mut fleet, lost);
    until_answered(&fleet, &before, ErrorCode::UnknownMemberId);

    // A new coordinator would find the offset still outdated.
    let keeper = leader(&fleet, node, "__consumer_offsets");
    let after = join(&fleet);
    fleet.out(keeper, "topic create other");
    let answer = Kafka::to(&fleet, keeper).call(1, &after).error_code;
    assert_ne!(
        answer,
        ErrorCode::UnknownMemberId.number(),
        "any change removes the members"
    );
}

#[test]
fn a_share_group_keeps_its_place_through_a_recovery_of_its_state() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create first --partitions 1");
    Sharer::join(&fleet, 1, "g", "latest", "first").acquire();
    leader(&fleet, 1, "__share_group_state");
    let lost = single_out(&fleet, "__share_group_state");
    let elsewhere = |topic: &String| {
        fleet.out(
            1,
            &format!("topic create {topic} --partitions 1 --replication-factor 1"),
        );
        leader(&fleet, 1, topic) != lost
    };
    let topic = (0..20).map(|it| format!("t{it}")).find(elsewhere).unwrap();
    fleet.write(1, &topic, 0..2);
    let mut sharer = Sharer::join(&fleet, 1, "g", "earliest", &topic);
    sharer.gets(0..2);
    assert!(sharer.accept(0..2));
    Sharer::join(&fleet, 1, "g", "latest", "first");

    let node = lose(&mut fleet, lost);
    fleet.write(node, &topic, 2..4);
    sharer.gets(2..4);
    // The first write finds the state gone. The record that is not accepted has to come again.
    let again = if sharer.accept(2..3) { 3..4 } else { 2..4 };
    let mut got = Vec::new();
    until("the last record comes again", || {
        got.extend(sharer.acquire());
        got.contains(&3)
    });
    assert!(got.iter().all(|it| again.contains(it)), "{got:?}");
}

#[cfg(feature = "registry")]
#[test]
fn a_schema_id_is_not_given_again_after_a_recovery() {
    let mut fleet = cluster(3, &[]);
    let register = |fleet: &Fleet, node: i32, subject: &str, schema: &str| {
        until("the registry answers", || {
            fleet
                .run_with(node, &format!("schema register {subject}"), schema)
                .code
                == 0
        });
        let versions = fleet.out(node, &format!("schema versions {subject} -o json"));
        serde_json::from_str::<serde_json::Value>(&versions).unwrap()[0]["id"]
            .as_i64()
            .unwrap()
    };

    let first = register(
        &fleet,
        1,
        "a",
        r#"{"type":"record","name":"A","fields":[]}"#,
    );
    let lost = single_out(&fleet, "__schemas");
    let node = lose(&mut fleet, lost);
    assert!(
        register(
            &fleet,
            node,
            "b",
            r#"{"type":"record","name":"B","fields":[]}"#
        ) > first
    );
}
