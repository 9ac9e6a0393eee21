//! What a supervisor without a shell needs: probes, stop hooks, and commands that it can repeat.

use crate::operator::fleet::{Fleet, until};
use crate::support::{Sandbox, disk};

#[test]
fn a_stop_hook_waits_only_for_what_can_change() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(
        1,
        "topic create single --partitions 3 --replication-factor 1",
    );
    fleet.out(1, "topic create triple --replication-factor 3");
    fleet.until_whole(1, 3);
    assert_eq!(fleet.run(1, "cluster check --can-stop 2").code, 1);
    fleet.out(1, "cluster check --can-stop 2 --stop-hook --wait 30");
    assert_eq!(
        fleet.out(1, "cluster check --can-stop 7 --stop-hook"),
        "the node is no member\n"
    );

    fleet.stop(3);
    assert_eq!(
        fleet.run(1, "cluster check --can-stop 2 --stop-hook").code,
        1
    );
    assert_eq!(
        fleet.out(3, "cluster check --can-stop --stop-hook --wait 40"),
        "no broker answers\n"
    );
}

#[test]
fn a_restarted_node_is_ready_once_it_is_in_sync() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create t --replication-factor 3");
    fleet.stop(3);
    fleet.write(1, "t", 0..1000);

    fleet.start(&[3]);
    until("node 3 is ready", || {
        fleet
            .get(3, "/readyz?caught_up=true")
            .starts_with("HTTP/1.1 200")
    });
    assert_eq!(
        fleet.status(3)["under_replicated_partitions"],
        serde_json::json!([])
    );
}

#[test]
fn a_check_waits_until_all_replicas_are_in_sync() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 3");
    fleet.stop(3);
    fleet.until_in_sync(1, &[1, 2]);
    fleet.out(1, "cluster check --wait 30");

    let refused = fleet.run(1, "cluster check --in-sync");
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(
        refused
            .out
            .contains("problem: Under-replicated partitions: "),
        "{refused:?}"
    );

    fleet.start(&[3]);
    fleet.out(1, "cluster check --in-sync --wait 40");
    assert_eq!(
        fleet.status(1)["under_replicated_partitions"],
        serde_json::json!([])
    );
}

#[test]
fn a_check_waits_for_replicas_on_new_nodes_and_notices_a_crash_at_once() {
    let mut fleet = Fleet::joining(&[1]);
    fleet.start(&[1]);
    fleet.out(1, "topic create t --partitions 1");
    fleet.start(&[2, 3]);
    fleet.out(1, "cluster check --in-sync --wait 40");
    let partition = fleet.partition(1, "t");
    assert_eq!(
        partition["in_sync"].as_array().map(Vec::len),
        Some(3),
        "{partition}"
    );

    fleet.kill(&[3]);
    assert_eq!(fleet.run(1, "cluster check --in-sync").code, 1);
}

/// The balancer can move a partition's only replica to any node, until the partition has grown.
#[test]
fn the_first_node_cannot_stop_until_all_partitions_have_grown() {
    let mut fleet = Fleet::joining(&[1]);
    fleet.start(&[1]);
    fleet.out(1, "topic create t --partitions 50");
    fleet.start(&[2, 3]);

    let count_small = || {
        let topic: serde_json::Value =
            serde_json::from_str(&fleet.out(1, "topic describe t -o json")).unwrap();
        let partitions = topic[0]["partitions"].as_array().unwrap().iter();
        partitions
            .filter(|it| it["replicas"].as_array().unwrap().len() < 2)
            .count()
    };
    until("all partitions have grown", || {
        let can_stop = fleet.run(1, "cluster check --can-stop 1").code == 0;
        let may_restart = fleet.run(1, "cluster check --can-stop 1 --stop-hook").code == 0;
        let is_in_sync = fleet
            .out(1, "cluster status")
            .contains("all its replicas in sync");
        let small = count_small();
        assert!(
            small == 0 || !can_stop,
            "node 1 can stop while {small} partitions have one replica"
        );
        assert!(
            small == 0 || !may_restart,
            "the hook ends while {small} partitions have one replica"
        );
        assert!(
            small == 0 || !is_in_sync,
            "the status hides {small} partitions with one replica"
        );
        can_stop && is_in_sync
    });
}

#[test]
fn a_new_node_cannot_stop_while_single_replicas_move_to_it() {
    let mut fleet = Fleet::joining(&[1]);
    fleet.start(&[1]);
    fleet.out(1, "topic create t --partitions 30 --replication-factor 1");
    fleet.start(&[2, 3]);

    until("node 3 has the only replica of a partition", || {
        let check = fleet.run(1, "cluster check --can-stop 3");
        assert_eq!(check.code, 1, "{check:?}");
        check.out.contains("of 't' would have 0 replicas in sync")
    });
}

#[test]
fn a_node_can_stop_while_a_partition_cannot_grow() {
    let mut fleet = Fleet::joining(&[1]);
    fleet.start(&[1]);
    fleet.start(&[2]);
    fleet.out(
        1,
        "topic create t --partitions 1 --config min.insync.replicas=2",
    );
    fleet.out(1, "cluster check --in-sync --wait 40");
    fleet.stop(2);
    // If node 4 came first, it could become a voter beside the stopped node 2.
    fleet.start(&[3]);
    fleet.start(&[4]);

    fleet.out(1, "cluster check --can-stop 4 --wait 40");
    fleet.out(1, "cluster check --can-stop 2 --wait 40");
}

#[test]
fn the_status_does_not_call_the_replicas_of_a_frozen_node_in_sync() {
    let fleet = Fleet::of(3, &["broker.session.timeout.ms=60000"]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 3");
    fleet.out(1, "cluster check --in-sync --wait 40");

    let controller = fleet.status(1)["controller"].as_i64().unwrap();
    let frozen = if controller == 3 { 2 } else { 3 };
    fleet.freeze(frozen, |fleet| {
        let status = fleet.out(1, "cluster status");
        assert!(!status.contains("all its replicas in sync"), "{status}");
    });
}

#[test]
fn a_check_warns_of_a_missing_bucket() {
    let sandbox = Sandbox::new("bucket");
    let mut fleet = Fleet::joining(&[1]);
    let url = format!(
        "remote.storage.url=file://{}",
        sandbox.path("bucket").display()
    );
    disk().create_dir_all(&sandbox.path("bucket")).unwrap();
    fleet.settings.push(url.leak());
    fleet.start(&[1]);
    fleet.out(
        1,
        "topic create t --partitions 1 --config remote.storage.enable=true",
    );

    fleet.stop(1);
    fleet.settings.clear();
    fleet.start(&[1]);
    until("the check passes with a warning", || {
        let checked = fleet.run(1, "cluster check");
        checked.code == 0 && checked.err.contains("warning: Node 1 has no bucket")
    });
    until("a rollout gets the warning too", || {
        fleet
            .run(1, "cluster check --can-stop -o json")
            .out
            .contains("Node 1 has no bucket")
    });

    if cfg!(feature = "http") {
        until("the check of the nodes passes", || {
            let health = fleet.get(1, "/api/v1/health");
            health.contains("Node 1 has no bucket")
                && health.contains(r#""passed":["All nodes answer"#)
        });
    }
}

#[test]
fn surplus_nodes_leave_and_stay_away() {
    let mut fleet = Fleet::joining(&[1, 2, 3]);
    fleet.marks_removals = true;
    fleet.start(&[1, 2, 3, 4, 5]);
    fleet.out(
        1,
        "topic create single --partitions 5 --replication-factor 1",
    );
    fleet.write(1, "single", 0..10);
    assert_eq!(fleet.run(1, "cluster remove 1 --and-higher").code, 2);

    assert_eq!(
        fleet.out(1, "cluster remove 4 --and-higher"),
        "removed node 5\nremoved node 4\n"
    );
    assert_eq!(fleet.ended(4), Some(0));
    let again = fleet.refused(4);
    assert!(
        again.code == 1 && again.err.contains("was removed"),
        "{again:?}"
    );

    fleet.until_whole(1, 3);
    assert_eq!(fleet.out(1, "cluster remove 4 --and-higher"), "");
    fleet.until_holds(1, "single", 0..10);

    fleet.stop(3);
    until("node 3 counts as down", || {
        fleet.status(1)["nodes"][2]["state"] == "down"
    });
    let refused = fleet.run(1, "cluster remove 3 --and-higher");
    assert!(
        refused.code == 1 && refused.err.contains("is down"),
        "{refused:?}"
    );
}

#[test]
fn a_user_is_set_from_a_file_whether_it_exists_or_not() {
    let fleet = Fleet::of(1, &[]);
    let sandbox = Sandbox::new("password");
    let file = sandbox.write("password", "correct-horse\n");
    let line = format!("user password app --password-file {}", file.display());

    assert_eq!(fleet.run(1, &line).code, 5);
    assert_eq!(
        fleet.out(1, &format!("{line} --create")),
        "created user 'app'\n"
    );
    assert_eq!(
        fleet.out(1, &format!("{line} --create")),
        "changed the password of user 'app'\n"
    );
}

#[test]
fn nodes_that_ask_together_get_one_yes() {
    let mut fleet = Fleet::of(3, &[]);
    let hook = "cluster check --can-stop --stop-hook";
    until("all know the voters", || {
        (1..=3).all(|node| fleet.voters(node).len() == 3)
    });
    let answers = std::thread::scope(|scope| {
        let fleet = &fleet;
        let asking = [1, 2, 3].map(|node| scope.spawn(move || (node, fleet.run(node, hook))));
        asking.map(|thread| thread.join().unwrap())
    });
    let may_stop = Vec::from_iter(answers.iter().filter(|(_, done)| done.code == 0));
    let [&(first, _)] = may_stop[..] else {
        panic!("one node has to get a yes: {answers:?}")
    };

    let second = first % 3 + 1;
    assert!(
        fleet
            .run(second, hook)
            .out
            .contains(&format!("Node {first} is stopping"))
    );
    fleet.stop(first);
    fleet.start(&[first]);
    fleet.out(second, &format!("{hook} --wait 30"));
}
