//! Folders that are old, empty or were away: the cluster notices, and keeps every acknowledged
//! record.

use std::time::Duration;

use crate::operator::fleet::{Fleet, until};

/// Three nodes with the records 0 to 9 in `t`.
pub fn three(options: &str) -> Fleet {
    let fleet = Fleet::of(3, &[]);
    fleet.out(
        1,
        format!("topic create t --partitions 1 {options}").trim_end(),
    );
    fleet.until_whole(1, 3);
    fleet.write(1, "t", 0..10);
    fleet
}

/// Stops the nodes so that node 3 is the last one in sync.
fn stop_in_order(fleet: &mut Fleet) {
    fleet.stop(1);
    fleet.until_in_sync(3, &[2, 3]);
    fleet.stop(2);
    fleet.kill(&[3]);
}

#[test]
fn the_last_node_in_sync_comes_back_from_an_old_copy() {
    let mut fleet = three("");
    fleet.stop(3);
    fleet.back_up(3);
    fleet.start(&[3]);
    fleet.until_whole(1, 3);
    fleet.write(1, "t", 10..20);
    stop_in_order(&mut fleet);
    fleet.restore_in_place(3);
    fleet.start(&[3, 1, 2]);
    fleet.until_whole(3, 3);
    fleet.until_holds(3, "t", 0..20);
}

#[test]
fn a_single_node_applies_retention_after_a_start_from_a_copy() {
    let mut fleet = Fleet::of(1, &["log.retention.check.interval.ms=100"]);
    fleet.out(1, "topic create t --partitions 1 --config retention.ms=1");
    fleet.stop(1);
    fleet.back_up(1);
    fleet.restore(1);
    fleet.start(&[1]);
    fleet.write(1, "t", 0..10);
    until("retention", || {
        let read = fleet.run(1, "topic consume t --from start");
        read.code == 0 && read.out.is_empty()
    });
}

#[test]
fn a_snapshot_of_a_running_node_counts_as_old() {
    let mut fleet = three("");
    fleet.freeze(3, |fleet| fleet.back_up(3));
    for number in 10..13 {
        fleet.write(1, "t", number..number + 1);
        env::thread::pause(Duration::from_secs(1));
    }

    fleet.until_whole(1, 3);
    stop_in_order(&mut fleet);
    fleet.restore_in_place(3);

    // Only node 1 can tell, and it left before the others.
    fleet.launch(&[3, 1]);
    until("node 3 does not vote", || {
        fleet
            .problem(1, "no_majority")
            .is_some_and(|it| it.contains("does not vote"))
    });
    fleet.start(&[2]);
    fleet.until_holds(3, "t", 0..13);
}

#[test]
fn a_snapshot_counts_as_old_if_only_a_partition_with_one_replica_was_written() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    fleet.write(1, "t", 0..10);
    let leader = i32::try_from(fleet.partition(1, "t")["leader"].as_i64().unwrap()).unwrap();
    let witness = leader % 3 + 1;

    // The changes of the metadata raise the incarnation too.
    env::thread::pause(Duration::from_secs(3));
    fleet.freeze(leader, |fleet| fleet.back_up(leader));
    for number in 10..13 {
        fleet.write(leader, "t", number..number + 1);
        env::thread::pause(Duration::from_secs(1));
    }

    fleet.kill(&[leader]);
    fleet.restore_in_place(leader);
    fleet.start(&[leader]);
    until("all nodes are alive", || {
        let nodes = fleet.status(leader)["nodes"].take();
        nodes
            .as_array()
            .is_some_and(|all| all.iter().all(|it| it["state"] == "alive"))
    });
    let led_by = fleet.partition(leader, "t")["leader"].take();
    assert_ne!(
        led_by, leader,
        "the partition has gone on without its last records"
    );

    until("the operator recovers the partition", || {
        fleet
            .run(witness, "topic recover --yes")
            .out
            .contains("nothing to recover")
    });
    fleet.until_holds(witness, "t", 0..10);
}

#[test]
fn a_copy_makes_no_majority_with_a_node_that_is_behind() {
    let mut fleet = three("");
    fleet.stop(3);
    fleet.back_up(3);

    // Node 2 never hears that node 3 has run again.
    fleet.kill(&[2]);
    fleet.start(&[3]);
    fleet.until_in_sync(1, &[1, 3]);
    fleet.out(1, "topic create later");
    fleet.write(1, "t", 10..20);

    // Node 1 stores in the background that node 3 has run again.
    env::thread::pause(std::time::Duration::from_secs(2));
    fleet.kill(&[1, 3]);
    fleet.restore(3);
    fleet.launch(&[2, 3]);
    until("node 3 does not vote", || {
        fleet
            .problem(2, "no_majority")
            .is_some_and(|it| it.contains("does not vote"))
    });
    fleet.start(&[1]);
    fleet.until_holds(2, "t", 0..20);
    fleet.out(3, "topic describe later");
}

#[test]
fn a_node_that_went_on_from_an_old_snapshot_stops_and_the_intact_one_keeps_its_history() {
    let mut fleet = three("");
    fleet.stop(3);
    fleet.back_up(3);
    fleet.kill(&[2]);
    fleet.start(&[3]);
    fleet.until_in_sync(1, &[1, 3]);
    fleet.write(1, "t", 10..20);
    fleet.kill(&[1, 3]);

    // Nothing that nodes 2 and 3 have can show what happened.
    fleet.restore_in_place(3);
    fleet.start(&[2, 3]);
    fleet.kill(&[3]);
    let intact = fleet.refused(1);
    assert!(
        intact.code == 7 && intact.err.contains("has committed metadata"),
        "{intact:?}"
    );

    fleet.kill(&[2]);
    fleet.launch(&[1]);
    until("node 1 waits", || fleet.problem(1, "no_majority").is_some());
    fleet.out(1, "cluster recover --yes");
    fleet.until_holds(1, "t", 0..20);
}

#[test]
fn a_follower_deposes_a_leader_that_lacks_committed_records() {
    let mut fleet = three("");
    fleet.stop(3);
    fleet.back_up(3);
    fleet.start(&[3]);
    fleet.until_whole(1, 3);
    fleet.write(1, "t", 10..20);

    // The followers hear of the high watermark with their next answer, and save it when they stop.
    env::thread::pause(Duration::from_secs(1));
    stop_in_order(&mut fleet);
    fleet.restore_unnoticed(3);
    fleet.start(&[3, 1]);
    fleet.start(&[2]);
    until("a complete replica leads, or a person is asked", || {
        fleet.run(2, "topic recover t --yes");
        fleet.partition(2, "t")["end"] == 20
    });
    fleet.until_whole(1, 3);
    fleet.until_holds(3, "t", 0..20);
}

#[test]
fn two_nodes_go_on_after_a_power_cut() {
    let mut fleet = three("");
    fleet.out(
        1,
        "topic create lax --partitions 3 --config min.insync.replicas=1",
    );
    fleet.out(
        1,
        "topic create relaxed --partitions 3 --config durability=relaxed",
    );
    fleet.until_whole(1, 3);
    fleet.kill(&[1, 2, 3]);
    fleet.start(&[1, 2]);
    fleet.write(1, "t", 10..20);
    fleet.until_holds(2, "t", 0..20);
    until("every partition has a leader", || {
        fleet.problem(1, "offline").is_none()
    });
}

#[test]
fn a_replica_that_left_when_nothing_could_be_committed_leads_and_knows_its_high_watermark() {
    let mut fleet = Fleet::of(5, &[]);
    fleet.out(1, "topic create t --partitions 1");
    fleet.write(1, "t", 0..10);
    let [last, eligible, behind] = fleet.replicas("t");
    fleet.kill(&[behind]);
    fleet.until_in_sync(last, &[last, eligible]);
    fleet.write(last, "t", 10..20);
    env::thread::pause(Duration::from_secs(1));
    fleet.stop(eligible);
    fleet.until_in_sync(last, &[last]);
    fleet.kill(&[last]);
    fleet.start(&[eligible]);
    fleet.until_holds(eligible, "t", 0..20);
}

#[test]
fn a_topic_that_was_deleted_meanwhile_leaves_the_disk() {
    let mut fleet = three("");
    fleet.out(1, "topic create again --partitions 1");
    fleet.write(1, "again", 0..10);
    fleet.stop(3);
    fleet.out(1, "topic delete t again --yes");
    fleet.out(
        1,
        "topic create again --partitions 1 --replication-factor 2",
    );
    fleet.start(&[3]);
    until("the files are gone", || {
        !fleet
            .names(3)
            .iter()
            .any(|name| name.starts_with("t-") || name.starts_with("again-"))
    });
}

#[test]
fn tombstones_stay_until_every_replica_has_them() {
    let mut fleet = Fleet::of(3, &["log.cleaner.backoff.ms=100"]);
    let settings = [
        "cleanup.policy=compact",
        "segment.ms=50",
        "delete.retention.ms=1",
        "min.cleanable.dirty.ratio=0",
    ];
    fleet.out(
        1,
        &format!(
            "topic create t --partitions 1 --config {}",
            settings.join(" --config ")
        ),
    );
    fleet.until_whole(1, 3);
    let put = |fleet: &Fleet, key: &str, value: &str| {
        let done = fleet.run_with(
            1,
            "topic produce t --json",
            &format!(r#"{{"key":"{key}","value":{value}}}"#),
        );
        assert_eq!(done.code, 0, "{}", done.err);
    };
    // Writes a record, so that the cleaner has work, and returns whether the log has a record with
    // this text.
    let has = |fleet: &Fleet, text: &str| {
        put(fleet, "filler", "\"x\"");
        fleet
            .out(1, "topic consume t --from start -o json")
            .contains(text)
    };
    put(&fleet, "account", "\"balance\"");
    fleet.stop(3);
    fleet.back_up(3);
    put(&fleet, "account", "null");
    until("the value is compacted away", || !has(&fleet, "balance"));
    for _ in 0..10 {
        env::thread::pause(Duration::from_millis(100));
        assert!(
            has(&fleet, "account"),
            "the tombstone is gone while node 3 has the value"
        );
    }
    fleet.start(&[3]);
    until("the tombstone goes", || !has(&fleet, "account"));

    // The old copy has the value, and no node has the tombstone.
    fleet.stop(3);
    fleet.restore(3);
    fleet.start(&[3]);
    fleet.until_whole(1, 3);
    fleet.stop(3);
    let dir = fleet.folder(3).join("t-0");
    for file in crate::support::disk()
        .read_dir(&dir)
        .unwrap()
        .iter()
        .filter(|it| it.name.ends_with(".log"))
    {
        let bytes = crate::support::disk()
            .read(&dir.join(&file.name), 1 << 20)
            .unwrap();
        assert!(
            !bytes.windows(7).any(|it| it == b"balance"),
            "the deleted key is back in {}",
            file.name
        );
    }
}
