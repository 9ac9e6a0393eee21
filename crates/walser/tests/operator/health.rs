//! All views of a cluster's health show the same findings.

use crate::operator::fleet::{Fleet, until};

/// Waits until each view shows `text`, and the metrics have a finding with `id`.
#[track_caller]
fn until_all_show(fleet: &Fleet, id: &str, text: &str) {
    let command = |line| {
        let done = fleet.run(1, line);
        done.out + &done.err
    };
    until(&format!("the status has {id}"), || {
        command("cluster status").contains(text)
    });
    until(&format!("the check has {id}"), || {
        command("cluster check").contains(text)
    });
    until(&format!("the API has {id}"), || {
        fleet.get(1, "/api/v1/health").contains(text)
    });
    let series = format!("walser_problems{{id=\"{id}\"}}");
    until(&format!("the metrics have {id}"), || {
        fleet.get(1, "/metrics").contains(&series)
    });
}

#[test]
fn all_views_name_a_duty_that_the_cluster_has_stopped() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(
        1,
        "topic create strict --replication-factor 1 --config min.insync.replicas=2",
    );
    until_all_show(
        &fleet,
        "under_min_in_sync",
        "refuse records for lack of replicas",
    );
    assert_eq!(fleet.run(1, "cluster check").code, 1);
    fleet.out(1, "topic delete strict --yes");

    fleet.out(1, "cluster rebalance --pause");
    until_all_show(&fleet, "balancer_paused", "The balancer is paused");
    assert_eq!(
        fleet.run(1, "cluster check").code,
        0,
        "a warning stops no script"
    );

    fleet.kill(&[2, 3]);
    until_all_show(&fleet, "no_majority", "cannot reach a majority");
    assert_eq!(fleet.status(1)["problems"][0]["id"], "no_majority");
    until("the dead nodes are not up", || {
        fleet
            .get(1, "/api/v1/cluster")
            .contains(r#""nodes_alive":1,"#)
    });
}

#[test]
fn the_command_line_notes_that_two_nodes_survive_no_loss() {
    let fleet = Fleet::of(2, &[]);
    let note = "note: A cluster of two nodes can stop when one fails.";
    until("the status has the note", || {
        fleet.out(1, "cluster status").contains(note)
    });
    assert!(fleet.run(1, "cluster check").err.contains(note));
}

#[test]
fn a_status_right_after_two_nodes_freeze_fails_and_shows_no_stale_state() {
    let fleet = Fleet::of(3, &[]);
    fleet.freeze(2, |fleet| {
        fleet.freeze(3, |fleet| {
            let status = fleet.run(1, "cluster status");
            assert!(status.out.contains("controller  none"), "{status:?}");
            assert_eq!(status.code, 1, "{status:?}");
        });
    });
}
