//! A cluster that grows, is drained, shrinks, loses a node for good, and fills a disk.

use serde_json::Value;

use crate::operator::fleet::{Fleet, until};

/// A column of `walser cluster rebalance --dry-run`, as node 1 sees it.
fn column(fleet: &Fleet, name: &str) -> Vec<u64> {
    let overview: Value =
        serde_json::from_str(&fleet.run(1, "cluster rebalance --dry-run -o json").out)
            .unwrap_or_default();
    overview["nodes"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|node| node[name].as_u64().unwrap_or(0))
        .collect()
}

#[test]
fn a_node_is_filled_drained_and_removed() {
    let mut fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create t --partitions 8 --replication-factor 3");
    fleet.write(1, "t", 0..100);
    fleet.out(1, "cluster rebalance --pause");
    fleet.start(&[4]);
    until("the plan shows its share", || {
        column(&fleet, "replicas_after") == [6; 4]
    });
    assert_eq!(column(&fleet, "replicas"), [8, 8, 8, 0]);
    fleet.out(1, "cluster rebalance --resume");
    until("it has its share", || {
        column(&fleet, "replicas") == [6; 4] && column(&fleet, "leaders") == [2; 4]
    });

    assert_eq!(
        fleet.out(1, "cluster drain 2"),
        "node 2 is drained, and leads nothing\n"
    );
    assert_eq!(fleet.status(1)["nodes"][1]["state"], "drained");
    fleet.out(1, "cluster undrain 2");
    until("it leads again", || column(&fleet, "leaders") == [2; 4]);

    fleet.out(1, "topic alter t --replication-factor 1");
    assert_eq!(fleet.run(1, "topic alter t --replication-factor 5").code, 1);
    assert_eq!(fleet.out(3, "cluster remove 3"), "removed node 3\n");
    assert_eq!(fleet.ended(3), Some(0));
    fleet.out(1, "topic alter t --replication-factor 3");
    assert_eq!(column(&fleet, "replicas"), [8; 3]);
    fleet.until_holds(1, "t", 0..100);
}

#[test]
fn replicas_of_a_node_that_stays_dead_are_rebuilt_and_it_is_filled_when_it_returns() {
    let mut fleet = Fleet::of(4, &["balance.dead.node.ms=1000"]);
    fleet.out(1, "topic create t --partitions 4 --replication-factor 3");
    fleet.write(1, "t", 0..100);
    fleet.kill(&[4]);
    until("its replicas are elsewhere", || {
        column(&fleet, "replicas") == [4, 4, 4, 0]
    });
    fleet.start(&[4]);
    until("it has its share again", || {
        column(&fleet, "replicas") == [3; 4]
    });
    fleet.until_holds(1, "t", 0..100);
}

#[test]
fn a_throttle_holds_a_move_back_until_it_is_lifted() {
    let fleet = Fleet::of(2, &["balance.bytes.per.second=20000"]);
    fleet.out(1, "topic create t --replication-factor 1");
    // One fetch can pass before the leader has applied the throttle, so the log holds several:
    // minutes at this rate. The leader counts a piece that does not arrive, too. The first one is
    // small, so that it can soon be sent again.
    fleet.write(1, "t", 0..1);
    (0..4).for_each(|part| fleet.write(1, "t", part * 50_000..(part + 1) * 50_000));
    fleet.out(1, "topic alter t --replication-factor 2 --no-wait");
    until("the move has begun", || {
        column(&fleet, "bytes").iter().all(|bytes| *bytes > 0)
    });
    fleet.write(1, "t", 200_000..200_001);

    let bytes = column(&fleet, "bytes");
    assert_ne!(bytes[0], bytes[1]);
    fleet.out(1, "config set balance.bytes.per.second=100000000");
    fleet.until_whole(1, 2);
}

#[test]
fn a_node_with_a_full_disk_leads_nothing() {
    let fleet = Fleet::of(3, &[]);
    fleet.out(1, "topic create t --partitions 3");
    let leader = fleet.partition(1, "t")["leader"].as_i64().unwrap();
    fleet.out(
        1,
        &format!(
            "config set --broker {leader} log.dir.reserve.bytes={}",
            1_u64 << 60
        ),
    );
    fleet.write(1, "t", 0..10);
    assert_eq!(
        column(&fleet, "leaders")[usize::try_from(leader - 1).unwrap()],
        0
    );
    fleet.out(
        1,
        &format!("config set --broker {leader} log.dir.reserve.bytes=0"),
    );
    until("it leads again", || column(&fleet, "leaders") == [1; 3]);
}
