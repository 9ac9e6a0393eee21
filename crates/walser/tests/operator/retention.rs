//! No single node decides a deletion: not one with other settings, and not one whose log starts
//! later.

use log::{LogConfig, LogDir};
use records::Offset;

use crate::operator::fleet::{Fleet, until};
use crate::support::{Mounted, disk};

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
    until("a node with the short retention leads", || {
        fleet.partition(1, "t")["leader"] == leader
    });
    // Its retention has run when a topic that asks for it is empty.
    fleet.out(
        1,
        "topic create short --partitions 3 --replication-factor 3 --config retention.ms=1",
    );
    fleet.write(1, "short", 0..1);
    until("retention runs", || {
        fleet
            .run(1, "topic consume short --from start")
            .out
            .is_empty()
    });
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
fn a_shorter_retention_for_one_node_reports_the_value_in_force() {
    let fleet = Fleet::of(3, &["log.retention.ms=-1"]);
    let lower = |node: i32| {
        let line = format!("config set --broker {node} log.retention.ms=50000 -o json");
        let preview = fleet.run(node, &format!("{line} --dry-run"));
        let done = fleet.run(node, &line);
        assert!(
            !preview.err.contains("not in force") || preview.out == done.out,
            "{preview:?}"
        );
        assert!(
            node != 2 || preview.err.contains("not in force"),
            "{preview:?}"
        );
        let rows: serde_json::Value = serde_json::from_str(&done.out).unwrap();
        (
            rows[0]["to"].as_str().unwrap().to_owned(),
            done.err.contains("not in force"),
        )
    };

    let kept = ("-1".to_owned(), true);
    until("the nodes have agreed on a value", || lower(1) == kept);
    assert_eq!(lower(2), kept);
    assert_eq!(lower(3), ("50000".to_owned(), false));
}

#[test]
fn a_follower_that_lacks_the_oldest_records_copies_them_again() {
    let mut fleet = Fleet::of(3, &["replica.lag.time.max.ms=2000"]);
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.write(1, "t", 0..10);
    let [first, second, late] = fleet.replicas("t");
    fleet.until_whole(first, 3);
    fleet.stop(late);
    // Release 4a70d7a left such a follower behind if its clock was wrong.
    let dir = LogDir::open(&env::Env::system(), &fleet.folder(late), late).unwrap();
    let (id, _) = dir.stored_partitions()[0];
    dir.open_log("t", 0, id, LogConfig::default())
        .unwrap()
        .advance_log_start(Offset(7))
        .unwrap();
    dir.close().unwrap();
    drop(dir);
    let mark = fleet.folder(late).join("t-0/mark");
    disk().replace(&mark, b"").unwrap();

    // While another node is down, the follower has the only second copy of the newer records.
    fleet.stop(second);
    fleet.start(&[late]);
    fleet.until_in_sync(first, &[first, late]);
    env::thread::pause(std::time::Duration::from_secs(5));
    assert!(disk().exists(&mark), "the second-last copy was deleted");

    fleet.start(&[second]);
    until("the follower is replaced", || !disk().exists(&mark));
    until("it is back", || {
        fleet.partition(first, "t")["in_sync"]
            .as_array()
            .is_some_and(|it| it.len() == 3)
    });
    for node in [first, second] {
        fleet.out(late, &format!("cluster drain {node}"));
    }
    until("it leads", || fleet.partition(late, "t")["leader"] == late);
    fleet.until_holds(late, "t", 0..10);
}

#[test]
fn a_leader_does_not_pass_on_the_start_that_an_earlier_release_gave_it() {
    let mut fleet = Fleet::of(3, &[OFTEN]);
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.write(1, "t", 0..10);
    let [first, second, late] = fleet.replicas("t");
    fleet.until_whole(first, 3);
    fleet.stop(late);
    // What the retention of release 4a70d7a left: no record, and no `.start` file.
    let dir = LogDir::open(&env::Env::system(), &fleet.folder(late), late).unwrap();
    let (id, _) = dir.stored_partitions()[0];
    dir.open_log("t", 0, id, LogConfig::default())
        .unwrap()
        .truncate_fully_and_start_at(Offset(10))
        .unwrap();
    dir.close().unwrap();
    drop(dir);

    fleet.stop(second);
    fleet.start(&[late]);
    fleet.until_in_sync(first, &[first, late]);
    let lead = |fleet: &Fleet, from: i32, to: i32| {
        fleet.run(to, &format!("cluster undrain {to}"));
        fleet.run(to, &format!("cluster drain {from}"));
        until("it leads", || fleet.partition(to, "t")["leader"] == to);
    };
    lead(&fleet, first, late);
    fleet.write(late, "t", 10..11);
    fleet.write(late, "t", 11..12);
    fleet.start(&[second]);
    until("the node that was away keeps a copy", || {
        fleet.names(second).iter().any(|it| it.ends_with("-stray"))
    });
    fleet.stop(second);
    lead(&fleet, late, first);
    fleet.until_holds(first, "t", 0..12);
}

#[test]
fn a_follower_on_a_full_disk_frees_what_its_leader_has_deleted() {
    let mut fleet = Fleet::joining(&[1, 2, 3]);
    let small = Mounted::tmpfs(fleet.folder(3));
    fleet.settings = vec![OFTEN];
    fleet.start(&[1, 2, 3]);
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.write(1, "t", 0..10);
    fleet.until_whole(1, 3);

    // The node gives up its ballast on the way.
    let mut fillers = (0..).map(|number| small.0.join(format!("t-0/filler-{number}")));
    until("the disk is full for good", || {
        let spare = disk()
            .space(&small.0)
            .unwrap()
            .available
            .saturating_sub(1 << 20);
        disk()
            .replace(
                &fillers.next().unwrap(),
                &vec![0; spare.try_into().unwrap()],
            )
            .unwrap();
        spare == 0 && fleet.problem(1, "ailing").is_some() && fleet.partition(1, "t")["leader"] != 3
    });
    fleet.write(1, "t", 10..20);
    fleet.until_in_sync(1, &[1, 2]);

    let segment = fleet.folder(3).join("t-0/00000000000000000000.log");
    assert!(disk().exists(&segment));
    fleet.out(1, "topic trim t --before 10 --yes");
    until("the follower deletes its segment", || {
        !disk().exists(&segment)
    });
}
