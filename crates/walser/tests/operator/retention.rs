//! No single node decides a deletion: not one with other settings, and not one whose log starts later.

use log::{LogConfig, LogDir};
use records::Offset;

use crate::fleet::{Fleet, until};
use crate::support::disk;

const OFTEN: &str = "log.retention.check.interval.ms=100";

#[test]
fn a_retention_holds_once_all_nodes_start_with_it() {
    let mut fleet = Fleet::of(3, &[OFTEN, "log.retention.ms=-1"]);
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.write(1, "t", 0..10);
    fleet.settings = vec![OFTEN, "log.retention.ms=1"];
    let [leader, second, third] = fleet.replicas("t");
    for node in [second, leader] {
        fleet.stop(node);
        fleet.start(&[node]);
        fleet.until_whole(node, 3);
    }
    until("a node with the short retention leads", || fleet.partition(1, "t")["leader"] == leader);
    // Its retention has run when a topic that asks for it is empty.
    fleet
        .out(1, "topic create short --partitions 3 --replication-factor 3 --config retention.ms=1");
    fleet.write(1, "short", 0..1);
    until("retention runs", || fleet.run(1, "topic consume short --from start").out.is_empty());
    fleet.until_holds(1, "t", 0..10);
    let warning = fleet.problem(third, "settings").unwrap();
    assert!(
        warning.contains("log.retention.ms") && warning.contains(&format!("node {leader}")),
        "{warning}"
    );

    fleet.stop(third);
    fleet.start(&[third]);
    until("the records are deleted", || {
        let read = fleet.run(1, "topic consume t --from start");
        read.code == 0 && read.out.is_empty()
    });
    assert_eq!(fleet.problem(third, "settings"), None);
}

#[test]
fn a_follower_that_lacks_the_oldest_records_copies_them_again() {
    let mut fleet = Fleet::of(3, &[OFTEN, "replica.lag.time.max.ms=2000"]);
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.write(1, "t", 0..10);
    let [first, second, late] = fleet.replicas("t");
    fleet.until_whole(first, 3);
    fleet.stop(late);
    // Release 4a70d7a left such a follower behind if its clock was wrong.
    let dir = LogDir::open(&env::Env::system(), &fleet.folder(late), late).unwrap();
    let (id, _) = dir.stored_partitions()[0];
    dir.open_log("t", 0, id, LogConfig::default()).unwrap().advance_log_start(Offset(7)).unwrap();
    dir.close().unwrap();
    drop(dir);
    let mark = fleet.folder(late).join("t-0/mark");
    disk().replace(&mark, b"").unwrap();

    fleet.start(&[late]);
    until("the follower is replaced", || !disk().exists(&mark));
    until("it is back", || {
        fleet.partition(first, "t")["in_sync"].as_array().is_some_and(|it| it.len() == 3)
    });
    for node in [first, second] {
        fleet.out(late, &format!("cluster drain {node}"));
    }
    until("it leads", || fleet.partition(late, "t")["leader"] == late);
    fleet.until_holds(late, "t", 0..10);
}
