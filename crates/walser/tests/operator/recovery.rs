//! Going on without a majority, or without a complete replica, when a person has said so.

#[cfg(all(feature = "stomp", feature = "http"))]
mod drops;
#[cfg(all(feature = "stomp", feature = "http"))]
mod positions;
#[cfg(all(feature = "stomp", feature = "http"))]
mod readers;
#[cfg(all(feature = "stomp", feature = "http"))]
mod transactions;

use serde_json::{Value, json};

use crate::operator::fleet::{Fleet, until};
use crate::operator::folders::three;
use crate::support::disk;

#[test]
fn a_survivor_tells_the_truth_and_becomes_a_cluster() {
    let mut fleet = three("");
    fleet.out(
        1,
        "topic create single --partitions 3 --replication-factor 1",
    );
    let refused = fleet.run(1, "cluster recover --yes");
    assert!(
        refused.code == 1 && refused.err.contains("needs no recovery"),
        "{refused:?}"
    );
    fleet.kill(&[1, 2]);
    until("node 3 knows", || {
        fleet
            .problem(3, "no_majority")
            .is_some_and(|it| it.matches("does not answer").count() == 2)
    });
    let status = fleet.run(3, "cluster status");
    assert!(
        status.code == 1
            && status.out.contains("walser cluster recover")
            && !status.out.contains("alive"),
        "{status:?}"
    );
    assert!(
        fleet
            .get(3, "/api/v1/health")
            .contains("walser cluster recover")
    );
    assert!(fleet.get(3, "/metrics").contains("walser_majority 0"));

    let unconfirmed = fleet.run(3, "cluster recover");
    assert_eq!(
        (
            unconfirmed.code,
            unconfirmed.out.matches("all records").count()
        ),
        (2, 2),
        "{unconfirmed:?}"
    );
    assert!(
        fleet.problem(3, "no_majority").is_some(),
        "it went on without a confirmation"
    );
    fleet.out(3, "cluster recover --yes");
    fleet.write(3, "t", 10..20);
    fleet.write(3, "single", 0..1);
    assert_eq!(fleet.run(3, "cluster recover --yes").code, 1);

    let left_behind = fleet.refused(1);
    assert!(
        left_behind.code == 7 && left_behind.err.contains("recovered without node 1"),
        "{left_behind:?}"
    );
    [1, 2].into_iter().for_each(|node| fleet.wipe(node));
    fleet.start(&[1, 2]);
    until("three voters", || fleet.voters(3) == [1, 2, 3]);
    until("three replicas", || {
        fleet.names(1).contains(&"t-0".to_owned()) && fleet.names(2).contains(&"t-0".to_owned())
    });
    fleet.until_whole(1, 3);
    fleet.kill(&[3]);
    fleet.until_holds(1, "t", 0..20);
}

#[test]
fn survivors_with_empty_directories_keep_nothing() {
    let mut fleet = Fleet::of(5, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 5");
    fleet.out(
        1,
        "topic create single --partitions 5 --replication-factor 1",
    );
    fleet.write(1, "t", 0..10);
    fleet.out(1, "cluster check --in-sync --wait 40");
    until("five voters", || {
        (1..=2).all(|node| fleet.voters(node).len() == 5)
    });
    fleet.kill(&[1, 2, 3, 4, 5]);

    // Node 2 has only the metadata, like a new disk that has joined just before the majority was
    // lost.
    let records = fleet
        .names(2)
        .into_iter()
        .filter(|it| it == "journal" || it.starts_with("t-") || it.starts_with("single-"));
    records.for_each(|it| disk().remove_dir_all(&fleet.folder(2).join(it)).unwrap());
    fleet.launch(&[1, 2]);

    let mut plan = Value::Null;
    until("both survive", || {
        let planned = fleet.run(1, "cluster recover --dry-run -o json");
        plan = serde_json::from_str(&planned.out).unwrap_or_default();
        plan["survivors"] == json!([1, 2])
    });
    let partitions = plan["partitions"].as_array().unwrap();
    let replicated = partitions.iter().find(|it| it["topic"] == "t").unwrap();
    assert_eq!(replicated["kept_by"], json!([1]), "{plan}");
    let keeps_any = |it: &Value| it["kept_by"].as_array().unwrap().contains(&json!(2));
    assert!(!partitions.iter().any(keeps_any), "{plan}");

    fleet.out(1, "cluster recover --yes");
    fleet.start(&[]);
    fleet.until_holds(1, "t", 0..10);
}

#[test]
fn waiting_survivors_keep_the_newest_metadata_and_the_longest_logs() {
    let mut fleet = Fleet::of(5, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 5");
    fleet.write(1, "t", 0..10);
    fleet.kill(&[1]);
    fleet.until_in_sync(2, &[2, 3, 4, 5]);
    fleet.write(2, "t", 10..20);
    fleet.out(2, "topic create later");
    fleet.kill(&[2, 3, 4, 5]);
    fleet.launch(&[1, 2]);
    until("both wait", || {
        [1, 2]
            .iter()
            .all(|node| fleet.problem(*node, "no_majority").is_some())
    });
    fleet.out(1, "cluster recover --yes");
    fleet.start(&[]);
    fleet.write(1, "t", 20..30);
    fleet.until_holds(1, "t", 0..30);
    fleet.out(1, "topic describe later");
}

#[test]
fn a_single_replica_that_was_lost_waits_for_a_person() {
    let mut fleet = three("");
    fleet.out(
        1,
        "topic create single --partitions 3 --replication-factor 1",
    );
    fleet.kill(&[1]);
    fleet.wipe(1);
    fleet.start(&[1]);
    assert!(
        fleet.problem(1, "no_safe_leader").is_some(),
        "it starts empty, although its disk may only be unmounted"
    );
    assert_eq!(fleet.run(1, "topic recover single").code, 2);
    assert!(
        fleet
            .out(1, "topic recover single --yes")
            .contains("partitions recovered: 1")
    );
    assert!(fleet.out(1, "topic recover").contains("nothing to recover"));
    assert_eq!(fleet.run(1, "topic recover absent").code, 5);
    fleet.until_whole(1, 3);
}

/// Checks that a recovery's plan names delayed records for the topic `t`, and not for the topic
/// `plain`.
#[track_caller]
fn check_names_delayed_records(plan: &str) {
    let is_named = |topic: &str| {
        let row = plan
            .lines()
            .find(|line| line.split_whitespace().next() == Some(topic));
        row.map(|row| row.ends_with("; also waiting delayed records at any offset"))
    };
    assert_eq!(is_named("t"), Some(true), "{plan}");
    assert_eq!(is_named("plain"), Some(false), "{plan}");
}

#[test]
fn the_plan_for_a_partition_names_its_delayed_records() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(
        1,
        "topic create plain --partitions 3 --replication-factor 1",
    );
    fleet.out(
        1,
        "topic create t --partitions 3 --replication-factor 1 --config delivery.delay=true",
    );
    fleet.kill(&[1]);
    fleet.wipe(1);
    fleet.start(&[1]);
    until("the partitions wait", || {
        fleet.problem(1, "no_safe_leader").is_some()
    });

    check_names_delayed_records(&fleet.out(1, "topic recover --dry-run"));
}

#[test]
fn the_plan_for_a_cluster_names_its_delayed_records() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(3, "topic create plain --partitions 1");
    fleet.out(
        3,
        "topic create t --partitions 1 --config delivery.delay=true",
    );
    fleet.write(3, "t", 0..1);
    fleet.kill(&[1, 2]);
    until("node 3 knows", || {
        fleet
            .problem(3, "no_majority")
            .is_some_and(|it| it.matches("does not answer").count() == 2)
    });

    check_names_delayed_records(&fleet.out(3, "cluster recover --dry-run"));
}

/// Five nodes, and the replicas of a partition with 10, 20 and 30 records. The last one is down,
/// and was alone in sync. The first one is down too.
fn without_a_safe_leader(settings: &[&'static str]) -> (Fleet, [i32; 3]) {
    let mut fleet = Fleet::of(5, settings);
    fleet.out(
        1,
        "topic create t --partitions 1 --config min.insync.replicas=1",
    );
    let replicas @ [short, long, last] = fleet.replicas("t");
    fleet.write(last, "t", 0..10);
    fleet.kill(&[short]);
    fleet.until_in_sync(last, &[long, last]);
    fleet.write(last, "t", 10..20);
    fleet.kill(&[long]);
    fleet.until_in_sync(last, &[last]);
    fleet.write(last, "t", 20..30);
    fleet.kill(&[last]);
    fleet.start(&[long]);
    (fleet, replicas)
}

#[test]
fn an_unclean_election_takes_the_longest_log_and_sets_aside_what_it_gives_up() {
    let (mut fleet, [short, long, last]) = without_a_safe_leader(&[]);
    fleet.start(&[short]);
    until("the partition waits", || {
        fleet
            .problem(short, "offline")
            .is_some_and(|it| it.contains(&format!("node {last}")))
    });

    let plan = fleet.out(short, "topic recover t --dry-run");
    assert!(
        plan.contains(&format!(
            "records from offset 20 on, if node {last} had any"
        )),
        "{plan}"
    );
    fleet.out(short, "topic recover t --yes");
    fleet.write(long, "t", 100..105);
    fleet.start(&[last]);
    fleet.until_whole(last, 5);
    fleet.until_holds(last, "t", (0..20).chain(100..105));
    assert!(
        fleet.set_aside(last).contains("29"),
        "{:?}",
        fleet.names(last)
    );
}

#[test]
fn the_start_settings_allow_unclean_elections() {
    let (fleet, [_, long, _]) = without_a_safe_leader(&["unclean.leader.election.enable=true"]);
    fleet.until_holds(long, "t", 0..20);
}

#[test]
fn a_removed_node_sets_aside_what_only_it_had() {
    let (mut fleet, [_, long, last]) = without_a_safe_leader(&[]);
    fleet.out(long, &format!("cluster remove {last} --force"));
    fleet.out(long, "topic recover t --yes");
    fleet.start(&[last]);
    until("it keeps a copy", || fleet.set_aside(last).contains("29"));
}

#[test]
fn a_replica_that_compacted_what_is_given_up_starts_again() {
    let mut fleet = Fleet::of(3, &["log.cleaner.backoff.ms=100"]);
    let settings =
        "cleanup.policy=compact --config segment.ms=50 --config min.cleanable.dirty.ratio=0";
    fleet.out(
        1,
        &format!("topic create t --replication-factor 2 --config {settings}"),
    );

    let [first, second]: [i32; 2] =
        serde_json::from_value(fleet.partition(1, "t")["replicas"].take()).unwrap();
    let put = |fleet: &Fleet, node: i32, record: &str| {
        assert_eq!(
            fleet.run_with(node, "topic produce t --json", record).code,
            0
        );
    };
    let has_old = |fleet: &Fleet, node: i32| {
        fleet
            .out(node, "topic consume t --from start")
            .contains("old")
    };
    put(&fleet, first, r#"{"key":"k","value":"old"}"#);
    fleet.stop(second);
    until("the old value is compacted away", || {
        put(&fleet, first, r#"{"key":"k","value":"new"}"#);
        !has_old(&fleet, first)
    });
    fleet.stop(first);
    fleet.start(&[second]);
    fleet.out(second, "topic recover t --yes");
    fleet.start(&[first]);
    fleet.until_whole(first, 3);
    fleet.stop(second);
    assert!(has_old(&fleet, first), "the key is gone");
}
