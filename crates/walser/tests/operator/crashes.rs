//! Replicas that have lost records without knowing it, and folders that are only partly old.

use crate::operator::fleet::{Fleet, until};
use crate::operator::folders::three;
use crate::support::disk;

/// All nodes are down, and `old` lack the records 10 to 19 of a snapshot that nothing shows to be
/// old. No node has saved a high watermark above 10.
fn rolled_back(settings: &str, old: &[i32]) -> Fleet {
    let mut fleet = three(settings);
    old.iter()
        .for_each(|&node| fleet.freeze(node, |fleet| fleet.back_up(node)));
    fleet.until_whole(1, 3);
    fleet.write(1, "t", 10..20);
    fleet.kill(&[1, 2, 3]);
    old.iter().for_each(|&node| fleet.restore_unnoticed(node));
    for node in 1..=3 {
        // It may not exist yet.
        let _ = disk().remove_file(&fleet.folder(node).join("high-watermarks"));
    }
    fleet
}

#[test]
fn after_a_crash_of_all_the_longest_log_leads() {
    for (intact, old, settings) in [
        (1, 2, ""),
        (2, 1, ""),
        (3, 1, "--config durability=relaxed"),
    ] {
        let mut fleet = rolled_back(settings, &[old]);
        fleet.start(&[intact, old]);
        fleet.until_holds(old, "t", 0..20);
    }
}

#[test]
fn a_replica_that_missed_the_comparison_keeps_what_it_cuts() {
    let mut fleet = rolled_back("", &[1, 2]);
    fleet.start(&[1, 2]);
    fleet.write(1, "t", 100..101);
    fleet.start(&[3]);
    until("it keeps a copy", || fleet.set_aside(3).contains("19"));
}

#[test]
fn a_leader_that_cannot_open_its_log_gives_way() {
    let mut fleet = three("");
    let [leader, second, third] = fleet.replicas("t");
    [third, second, leader]
        .into_iter()
        .for_each(|node| fleet.stop(node));
    disk()
        .remove_dir_all(&fleet.folder(leader).join("t-0"))
        .unwrap();
    fleet.start(&[1, 2, 3]);
    fleet.until_holds(second, "t", 0..10);
}

#[test]
fn an_old_disk_beside_that_of_the_metadata_does_not_lead() {
    let mut fleet = Fleet::joining(&[1, 2, 3]);
    fleet.has_metadata_apart = true;
    fleet.start(&[1, 2, 3]);
    until("all vote", || fleet.voters(1).len() == 3);
    fleet.out(1, "topic create t --replication-factor 2");

    let [first, second]: [i32; 2] =
        serde_json::from_value(fleet.partition(1, "t")["replicas"].take()).unwrap();
    fleet.write(1, "t", 0..10);
    fleet.stop(first);
    fleet.back_up(first);
    fleet.start(&[first]);
    fleet.until_whole(first, 3);
    fleet.write(first, "t", 10..20);
    fleet.stop(second);
    fleet.stop(first);
    fleet.restore_records(first);
    fleet.start(&[first]);
    assert!(
        fleet.problem(first, "no_safe_leader").is_some(),
        "{}",
        fleet.status(first)
    );

    fleet.start(&[second]);
    fleet.out(first, "topic recover t --yes");
    fleet.until_holds(first, "t", 0..20);
}

/// Node 3 was away while the others stored the records 10 to 19. It runs again beside node 1, which
/// has lost them.
fn back_from_a_snapshot_beside_a_node_that_is_behind(settings: &str) -> Fleet {
    let mut fleet = three(settings);
    fleet.stop(3);
    fleet.until_in_sync(1, &[1, 2]);
    fleet.freeze(1, |fleet| fleet.back_up(1));
    fleet.write(1, "t", 10..20);

    // An entry of the file ends with the partition and the offset.
    let entry_end = [&0_i32.to_be_bytes()[..], &20_i64.to_be_bytes()[..]].concat();
    until("node 2 saves its high watermark", || {
        let path = fleet.folder(2).join("high-watermarks");
        let saved = disk().read(&path, 1 << 20).unwrap_or_default();
        saved
            .windows(entry_end.len())
            .any(|bytes| bytes == entry_end.as_slice())
    });
    fleet.kill(&[1, 2]);
    fleet.restore_unnoticed(1);

    fleet.start(&[1, 3]);
    env::thread::pause(std::time::Duration::from_secs(2));
    until("it waits for node 2", || {
        fleet
            .problem(1, "offline")
            .is_some_and(|it| it.contains("node 2"))
    });
    fleet
}

#[test]
fn a_crashed_replica_waits_for_a_second_one() {
    for settings in ["", "--config min.insync.replicas=1"] {
        let mut fleet = back_from_a_snapshot_beside_a_node_that_is_behind(settings);
        fleet.start(&[2]);
        fleet.until_holds(1, "t", 0..20);
    }
}

#[test]
fn a_longer_history_that_appears_after_the_wait_is_set_aside() {
    let mut fleet = back_from_a_snapshot_beside_a_node_that_is_behind("");
    assert!(fleet.problem(1, "crash_wait").is_some());
    let checked = fleet.run(1, "cluster check");
    assert!(
        checked.out.contains("walser topic recover"),
        "{}",
        checked.out
    );
    fleet.out(1, "config set crash.recovery.wait.ms=100");
    fleet.write(1, "t", 100..101);

    fleet.start(&[2]);
    fleet.until_whole(1, 3);
    fleet.until_holds(2, "t", (0..10).chain([100]));
    assert!(fleet.set_aside(2).contains("19"));
}

#[test]
fn check_and_trace_name_a_dead_node() {
    let mut fleet = three("");
    fleet.kill(&[3]);
    until("the check passes, and names it", || {
        let checked = fleet.run(1, "cluster check");
        checked.code == 0 && checked.err.contains("Node 3 is down")
    });

    fleet.out(
        1,
        "topic create single --partitions 2 --replication-factor 1",
    );
    fleet.kill(&[2]);
    let traced = fleet.run(1, "message trace order-7 --topic single");
    assert!(
        traced.err.contains("may be stored") && traced.err.contains("node 2"),
        "{}",
        traced.err
    );
}
