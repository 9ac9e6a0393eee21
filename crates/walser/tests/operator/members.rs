//! The choice of voters, and what the removal of a node does.

use crate::operator::fleet::{Fleet, until};

#[test]
fn five_nodes_survive_two_failures_and_a_removed_one_has_no_vote() {
    let mut fleet = Fleet::of(5, &[]);
    fleet.out(
        1,
        "topic create fixed --partitions 5 --replication-factor 3",
    );
    fleet.write(1, "fixed", 0..10);
    fleet.kill(&[1, 2]);
    until("the others go on", || {
        fleet.run(3, "topic create later").code == 0
    });
    fleet.start(&[1]);
    until("only node 2 is missing", || {
        fleet.run(3, "cluster remove 2").code == 0
    });
    let leader = fleet.status(3)["controller"]
        .as_i64()
        .unwrap()
        .try_into()
        .unwrap();
    // Any node may answer, and one that does not lead hears of the voters with the next ping.
    until("three others vote", || {
        let voters = fleet.voters(leader);
        voters.len() == 3 && !voters.contains(&2)
    });
    fleet.until_whole(3, 4);

    // The leader removes itself.
    fleet.out(leader, &format!("cluster remove {leader}"));
    assert_eq!(fleet.ended(leader), Some(0));
    let other = if leader == 5 { 4 } else { 5 };
    fleet.until_whole(other, 3);
    fleet.until_holds(other, "fixed", 0..10);
    assert_eq!(fleet.run(other, "cluster remove 2").code, 5);
}

#[test]
fn a_cluster_shrinks_to_one_node() {
    let mut fleet = Fleet::of(2, &[]);
    fleet.out(1, "topic create t --partitions 2");
    fleet.out(
        1,
        "topic create single --partitions 2 --replication-factor 1",
    );
    fleet.until_whole(1, 2);
    fleet.write(1, "t", 0..10);
    fleet.write(1, "single", 0..10);
    fleet.stop(2);

    let refused = fleet.run(1, "cluster remove 2");
    assert!(
        refused.code == 1 && refused.err.contains("no other node than 2 is in sync"),
        "{refused:?}"
    );

    fleet.start(&[2]);
    fleet.until_whole(1, 2);
    fleet.out(2, "cluster remove 1");
    assert_eq!(fleet.ended(1), Some(0));

    fleet.write(2, "t", 10..20);
    fleet.stop(2);
    fleet.start(&[2]);
    fleet.write(2, "t", 20..30);
    fleet.until_holds(2, "t", 0..30);
    fleet.until_holds(2, "single", 0..10);
}
