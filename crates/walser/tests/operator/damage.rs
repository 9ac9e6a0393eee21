//! Files of replicas are damaged. Consumers notice nothing, and the files become whole again.

use std::io::IoSlice;
use std::path::PathBuf;

use env::disk::OpenMode;

use crate::operator::devices::{Line, PROTOCOLS};
use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

fn segment(fleet: &Fleet, node: i32) -> PathBuf {
    fleet.folder(node).join("t-0/00000000000000000000.log")
}

fn content(fleet: &Fleet, node: i32) -> Vec<u8> {
    disk()
        .read(&segment(fleet, node), 1 << 20)
        .unwrap_or_default()
}

/// Three nodes with six batches of the same size. Returns the content of their segments.
fn filled() -> (Fleet, Vec<u8>) {
    let fleet = Fleet::of(3, &[PROTOCOLS]);
    fleet.out(1, "topic create t");
    (10..16).for_each(|number| fleet.write(1, "t", number..number + 1));
    let intact = content(&fleet, 1);
    // The tests write through the page cache, which a node trusts for two seconds after its write.
    std::thread::sleep(std::time::Duration::from_secs(2));
    (fleet, intact)
}

/// Makes `node` the leader, and reads everything from it. No read may fail.
fn read_from(fleet: &Fleet, node: i32) {
    fleet.out(node, &format!("cluster undrain {node}"));
    (1..=3)
        .filter(|other| *other != node)
        .for_each(|other| drop(fleet.out(node, &format!("cluster drain {other}"))));
    until("it leads", || fleet.partition(node, "t")["leader"] == node);
    assert_eq!(
        fleet.out(node, "topic consume t --from start"),
        "10\n11\n12\n13\n14\n15\n"
    );
}

#[test]
fn flipped_bytes_on_all_nodes_are_repaired() {
    let (fleet, intact) = filled();
    let batch = intact.len() / 6;
    // A value, a base offset and a length.
    for (node, at) in [(1, 2 * batch - 2), (2, 2 * batch + 6), (3, 4 * batch + 11)] {
        let file = disk()
            .open(&segment(&fleet, node), OpenMode::Write)
            .unwrap();
        file.write_all_at(&[IoSlice::new(&[intact[at] ^ 4])], at as u64)
            .unwrap();
    }

    for node in 1..=3 {
        read_from(&fleet, node);
        assert_eq!(content(&fleet, node), intact, "node {node}");
    }

    assert!(fleet.problem(1, "repaired").is_some());
    assert!(
        fleet
            .get(2, "/metrics")
            .contains("walser_damage_repaired_total 1")
    );
}

#[test]
fn a_replica_that_has_lost_bytes_or_cannot_be_opened_is_copied_anew() {
    let (mut fleet, intact) = filled();
    for node in [2, 3] {
        fleet.stop(node);
        match node {
            2 => disk()
                .open(&segment(&fleet, 2), OpenMode::Write)
                .unwrap()
                .set_len(100)
                .unwrap(),
            _ => disk().remove_file(&segment(&fleet, 3)).unwrap(),
        }
        fleet.start(&[node]);
        until("it is whole", || content(&fleet, node) == intact);
        fleet.until_whole(1, 3);
    }
    read_from(&fleet, 3);
}

#[test]
fn a_file_that_loses_its_end_under_a_running_node_is_repaired() {
    let (fleet, intact) = filled();
    disk()
        .open(&segment(&fleet, 2), OpenMode::Write)
        .unwrap()
        .set_len(100)
        .unwrap();
    read_from(&fleet, 2);
    assert_eq!(content(&fleet, 2), intact);
}

#[test]
fn a_lower_factor_keeps_an_intact_copy() {
    let (fleet, intact) = filled();
    for (node, at) in (1..=3).zip((1..).map(|batch| batch * intact.len() / 6 - 2)) {
        let file = disk()
            .open(&segment(&fleet, node), OpenMode::Write)
            .unwrap();
        file.write_all_at(&[IoSlice::new(&[intact[at] ^ 4])], at as u64)
            .unwrap();
    }
    fleet.out(1, "topic alter t --replication-factor 1");
    let kept = fleet.partition(1, "t")["leader"].as_i64().unwrap();
    assert_eq!(content(&fleet, kept.try_into().unwrap()), intact);
}

#[test]
fn damage_on_all_replicas_does_not_make_other_damage_count_as_hopeless() {
    let (fleet, intact) = filled();
    let flip = |node: i32, batch: usize| {
        let at = batch * intact.len() / 6 - 2;
        let file = disk()
            .open(&segment(&fleet, node), OpenMode::Write)
            .unwrap();
        file.write_all_at(&[IoSlice::new(&[content(&fleet, node)[at] ^ 4])], at as u64)
            .unwrap();
    };
    (1..=3).for_each(|node| flip(node, 1));
    fleet.out(1, "amqp queue declare t");
    let mut queue = Line::stomp(&fleet, 1);
    queue.send("SUBSCRIBE\nid:1\ndestination:/amq/queue/t\n\n\0");
    queue.expect("\n\n15\0");
    queue.send("UNSUBSCRIBE\nid:1\nreceipt:r\n\n\0");
    queue.expect("RECEIPT");

    fleet.write(1, "t", 16..17);
    fleet.write(1, "t", 17..18);
    flip(
        serde_json::from_value(fleet.partition(1, "t")["leader"].take()).unwrap(),
        7,
    );
    queue.send("SUBSCRIBE\nid:2\ndestination:/amq/queue/t\n\n\0");
    queue.expect("\n\n16\0");
    queue.expect("\n\n17\0");

    // A reader of Kafka gets no error for damage that nobody has examined yet.
    env::thread::pause(std::time::Duration::from_secs(2));
    flip(
        serde_json::from_value(fleet.partition(1, "t")["leader"].take()).unwrap(),
        8,
    );
    assert_eq!(fleet.out(1, "topic consume t --from 6"), "16\n17\n");
}

#[test]
fn a_compaction_that_fails_is_reported_and_repeated() {
    let fleet = Fleet::of(1, &["log.cleaner.backoff.ms=50"]);
    fleet.out(
        1,
        "topic create t --config cleanup.policy=compact --config segment.ms=1",
    );
    let produce = |value: &str| {
        let produced = fleet.run_with(1, "topic produce t -k :", &format!("key:{value}\n"));
        assert_eq!(produced.code, 0, "{produced:?}");
    };
    let is_reported = || fleet.get(1, "/api/v1/health").contains("compaction_fails");

    fleet.out(1, "config set --topic t min.compaction.lag.ms=3600000");
    ["first", "second", "third"].into_iter().for_each(produce);
    let obstacle = segment(&fleet, 1).with_extension("log.cleaned");
    disk().create_dir_all(&obstacle).unwrap();
    fleet.out(1, "config set --topic t min.compaction.lag.ms=0");
    until("health reports the failure", is_reported);

    disk().remove_dir_all(&obstacle).unwrap();
    until("health recovers", || !is_reported());
    assert!(
        !fleet
            .out(1, "topic consume t --from start")
            .contains("first")
    );
}

#[test]
fn an_only_replica_whose_files_are_gone_is_reported() {
    let mut fleet = Fleet::of(1, &[]);
    fleet.out(1, "topic create t");
    fleet.write(1, "t", 0..3);
    fleet.stop(1);
    disk().remove_file(&segment(&fleet, 1)).unwrap();
    fleet.start(&[1]);

    assert!(fleet.out(1, "topic describe t").contains("offline"));
    assert!(fleet.problem(1, "damaged").is_some());
    assert_eq!(fleet.run(1, "cluster check").code, 1);
}

#[test]
fn a_backup_has_the_records_around_damage_and_names_the_gaps() {
    let mut fleet = Fleet::of(1, &[]);
    let bucket = fleet.folder(1).with_extension("backups");
    let create = format!("backup create {}", bucket.display());
    let write = |fleet: &Fleet, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| fleet.write(1, "t", number..number + 1));
    };
    fleet.out(1, "topic create t");
    write(&fleet, 10..13);
    fleet.out(1, &create);
    write(&fleet, 13..16);

    // The first backup has the first of these intact.
    fleet.stop(1);
    let intact = content(&fleet, 1);
    let file = disk().open(&segment(&fleet, 1), OpenMode::Write).unwrap();
    for at in [2, 4, 6].map(|batch| batch * intact.len() / 6 - 2) {
        file.write_all_at(&[IoSlice::new(&[intact[at] ^ 4])], at as u64)
            .unwrap();
    }
    fleet.start(&[1]);
    for _ in 0..2 {
        let done = fleet.run(1, &create);
        assert!(
            done.err
                .contains("t-0 lacks the damaged offsets 3 to 3, 5 to 5\n"),
            "{done:?}"
        );
    }

    let restore = format!("backup restore {} --topics t --as", bucket.display());
    assert!(
        fleet
            .run(1, &format!("{restore} part"))
            .err
            .contains("--incomplete")
    );
    fleet.run(1, &format!("{restore} part --incomplete"));
    assert_eq!(
        fleet.out(1, "topic consume part --from start"),
        "10\n11\n12\n14\n"
    );

    fleet.stop(1);
    file.write_all_at(&[IoSlice::new(&intact)], 0).unwrap();
    disk()
        .remove_file(&segment(&fleet, 1).with_file_name("quarantine"))
        .unwrap();
    fleet.start(&[1]);
    fleet.out(1, &create);
    fleet.out(1, &format!("{restore} whole"));
    assert_eq!(
        fleet.out(1, "topic consume whole --from start"),
        "10\n11\n12\n13\n14\n15\n"
    );
}

#[test]
fn damage_does_not_hide_from_a_backup_that_the_log_went_back() {
    let mut fleet = Fleet::of(1, &[]);
    let bucket = fleet.folder(1).with_extension("backups");
    let create = format!("backup create {}", bucket.display());
    let write = |fleet: &Fleet, numbers: &[u32]| {
        numbers
            .iter()
            .for_each(|number| fleet.write(1, "t", *number..number + 1));
    };
    fleet.out(1, "topic create t");
    write(&fleet, &[10]);
    fleet.stop(1);
    fleet.back_up(1);
    fleet.start(&[1]);
    write(&fleet, &[11, 12]);
    fleet.out(1, &create);

    fleet.stop(1);
    fleet.restore_unnoticed(1);
    fleet.start(&[1]);
    write(&fleet, &[21, 22, 23]);
    fleet.stop(1);
    let intact = content(&fleet, 1);
    let at = 3 * intact.len() / 4 - 2;
    let file = disk().open(&segment(&fleet, 1), OpenMode::Write).unwrap();
    file.write_all_at(&[IoSlice::new(&[intact[at] ^ 4])], at as u64)
        .unwrap();
    fleet.start(&[1]);

    assert!(
        fleet
            .run(1, &create)
            .err
            .contains("t-0 lacks the damaged offsets 2 to 2")
    );
    fleet.run(
        1,
        &format!(
            "backup restore {} --topics t --as copy --incomplete",
            bucket.display()
        ),
    );
    assert_eq!(
        fleet.out(1, "topic consume copy --from start"),
        "10\n21\n23\n"
    );
}

#[test]
fn damage_in_an_idle_only_replica_is_reported() {
    let mut fleet = Fleet::of(1, &["log.scrub.interval.ms=1000"]);
    fleet.out(1, "topic create t");
    (10..13).for_each(|number| fleet.write(1, "t", number..number + 1));
    fleet.stop(1);
    let intact = content(&fleet, 1);
    let at = intact.len() / 3 - 2;
    let file = disk().open(&segment(&fleet, 1), OpenMode::Write).unwrap();
    file.write_all_at(&[IoSlice::new(&[intact[at] ^ 4])], at as u64)
        .unwrap();
    fleet.start(&[1]);

    let quarantine = segment(&fleet, 1).with_file_name("quarantine");
    until("the periodic check finds it", || disk().exists(&quarantine));
    until("the node reports it", || {
        fleet.problem(1, "damaged").is_some()
    });
}
