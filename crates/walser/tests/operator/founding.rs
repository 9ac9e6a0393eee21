//! One configuration for all nodes gives one cluster, whatever starts first and whichever disk is
//! lost.

use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

#[test]
fn a_node_says_whom_it_waits_for_and_founds_nothing_alone() {
    let mut fleet = Fleet::joining(&[1, 2, 3]);
    fleet.sets_ids = false;
    fleet.launch(&[3, 1]);
    let missing = fleet.address(2);
    until("node 1 names node 2", || {
        fleet
            .problem(1, "no_cluster")
            .is_some_and(|it| it.contains(&missing))
    });
    assert_eq!(fleet.run(1, "cluster status").code, 1);
    assert!(fleet.get(1, "/livez").starts_with("HTTP/1.1 200"));
    assert!(fleet.get(1, "/readyz").starts_with("HTTP/1.1 503"));
    assert!(fleet.get(1, "/api/v1/health").contains(&missing));
    assert!(fleet.get(1, "/metrics").contains("walser_majority 0"));
    fleet.stop(1);
    assert!(
        !fleet.folder(1).exists(),
        "a node that waits has written something"
    );

    fleet.start(&[2, 1]);
    until("three voters", || fleet.voters(3) == [1, 2, 3]);
    fleet.out(2, "topic create t --replication-factor 3");
    fleet.write(3, "t", 0..10);

    // The founder loses its disk, and starts before the others.
    fleet.kill(&[1, 2, 3]);
    fleet.wipe(1);
    fleet.launch(&[1]);
    until("node 1 waits", || {
        fleet
            .problem(1, "no_cluster")
            .is_some_and(|it| it.contains(&missing))
    });
    fleet.start(&[2, 3]);
    fleet.until_whole(1, 3);
    assert_eq!(
        fleet.voters(1),
        [1, 2, 3],
        "it has its old id, by its address"
    );
    fleet.until_holds(1, "t", 0..10);
}

#[test]
fn the_only_node_on_the_list_joins_the_members_that_call_it() {
    let mut fleet = Fleet::joining(&[1]);
    fleet.start(&[3, 2, 1]);
    until("three voters", || fleet.voters(1) == [1, 2, 3]);
    fleet.out(1, "topic create t");
    fleet.write(1, "t", 0..10);
    fleet.kill(&[1]);
    fleet.wipe(1);
    fleet.start(&[1]);
    fleet.write(1, "t", 10..20);
    fleet.until_holds(2, "t", 0..20);
}

#[test]
fn a_second_cluster_stops_when_the_first_one_calls() {
    for settings in [vec![], vec!["cluster.id=AAAAAAAAAAAAAAAAAAAATQ"]] {
        let mut fleet = Fleet::joining(&[1]);
        fleet.settings = settings;
        fleet.start(&[1, 2, 3]);
        until("three voters", || {
            fleet.voters(2) == [1, 2, 3] && fleet.voters(3) == [1, 2, 3]
        });
        fleet.out(1, "topic create t");
        fleet.write(1, "t", 0..10);
        fleet.kill(&[1, 2, 3]);
        fleet.wipe(1);

        // Nobody can tell it that there is a cluster.
        fleet.start(&[1]);
        fleet.start(&[2, 3]);
        assert_eq!(fleet.ended(1), Some(7));

        let again = fleet.refused(1);
        let folder = fleet.folder(1).display().to_string();
        assert!(
            again.code == 7 && again.err.contains(&folder) && !again.out.contains("ready"),
            "{again:?}"
        );
        fleet.until_holds(2, "t", 0..10);
    }
}

/// A cluster of three with ten records in `t`. Node 1 has founded it without a join list.
fn founded_without_a_join_list() -> Fleet {
    let mut fleet = Fleet::joining(&[]);
    fleet.start(&[1]);
    fleet.join = vec![1];
    fleet.start(&[2, 3]);
    until("three voters", || {
        fleet.voters(2) == [1, 2, 3] && fleet.voters(3) == [1, 2, 3]
    });
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.write(1, "t", 0..10);
    fleet.join.clear();
    fleet
}

#[test]
fn a_member_with_an_empty_directory_founds_no_cluster_even_if_nobody_calls() {
    let mut fleet = founded_without_a_join_list();
    fleet.kill(&[1, 2, 3]);
    fleet.wipe_data(1);

    let refused = fleet.refused(1);
    assert!(
        refused.err.contains("--join") && !refused.out.contains("ready"),
        "{refused:?}"
    );

    fleet.join = vec![1, 2, 3];
    fleet.start(&[1, 2, 3]);
    fleet.until_whole(1, 3);
}

#[test]
fn a_founder_without_a_join_list_stops_after_it_has_lost_its_disk() {
    let mut fleet = founded_without_a_join_list();
    fleet.stop(1);
    fleet.wipe(1);

    // The second start is that of a service manager.
    for _ in 0..2 {
        let ended = fleet.refused(1);
        assert!(
            ended.code == 7 && ended.err.contains("walser dump"),
            "{ended:?}"
        );
        assert!(!ended.out.contains("cluster recover"), "{ended:?}");
    }

    fleet.wipe(1);
    fleet.join = vec![2, 3];
    fleet.start(&[1]);
    fleet.until_holds(1, "t", 0..10);
}

#[test]
fn a_new_founder_also_stops_after_a_restart() {
    let mut fleet = founded_without_a_join_list();
    fleet.kill(&[1, 2, 3]);
    fleet.wipe(1);
    fleet.start(&[1]);
    fleet.stop(1);

    fleet.launch(&[2]);
    let ended = fleet.refused(1);
    assert!(
        ended.code == 7 && ended.err.contains("walser dump"),
        "{ended:?}"
    );
}

#[test]
fn a_forgotten_node_stops_neither_an_established_node_nor_its_copy() {
    let mut fleet = founded_without_a_join_list();
    fleet.kill(&[1, 2, 3]);
    fleet.wipe(1);
    fleet.start(&[1]);
    fleet.out(1, "topic create own");
    fleet.stop(1);
    fleet.back_up(1);

    // A test cannot wait ten minutes. Without this file, the directory has no age, and counts as
    // established.
    disk()
        .remove_file(&fleet.folder(1).join("__cluster_metadata/incarnation"))
        .unwrap();
    fleet.launch(&[2]);
    fleet.start_beside_waiting(1);
    until("node 2 calls", || {
        fleet.problem(1, "other_cluster").is_some()
    });
    fleet.write(1, "own", 0..10);

    fleet.stop(1);
    fleet.restore(1);
    fleet.start_beside_waiting(1);
    until("node 2 calls the copy", || {
        fleet.problem(1, "other_cluster").is_some()
    });
    fleet.write(1, "own", 0..10);
}
