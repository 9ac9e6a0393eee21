//! Nodes that ask at different speeds, and how many messages each gets.

use super::*;

const NOW: Duration = Duration::ZERO;
const NEAR: NodeId = NodeId(1);
const FAR: NodeId = NodeId(2);

fn demand(members: usize, credit: usize) -> Demand {
    Demand { members, credit }
}

/// Lets `node` lease its share of `available` messages, and ends its request.
fn lease(turns: &mut Turns, node: NodeId, available: usize) -> usize {
    let count = turns.share_of(node, available, NOW).min(available);
    turns.record_lease(node, count, NOW);
    turns.end_request(node, NOW);
    count
}

/// Deals messages in bursts. `NEAR` asks five times before `FAR` asks once.
fn deal(near: Demand, far: Demand, burst: usize) -> [usize; 2] {
    let mut turns = Turns::default();
    turns.begin_request(FAR, far);
    let mut counts = [0, 0];
    for _ in 0..120 / burst {
        let mut available = burst;
        for _ in 0..5 {
            turns.begin_request(NEAR, near);
            let count = lease(&mut turns, NEAR, available);
            counts[0] += count;
            available -= count;
        }
        counts[1] += lease(&mut turns, FAR, available);
        turns.begin_request(FAR, far);
    }
    counts
}

#[test]
fn each_member_gets_the_same_share_however_fast_its_node_asks() {
    for burst in [1, 3, 12] {
        assert_eq!(deal(demand(1, 20), demand(1, 20), burst), [60, 60]);
        assert_eq!(deal(demand(1, 20), demand(2, 40), burst), [40, 80]);
    }
}

#[test]
fn a_node_without_credit_holds_up_no_other() {
    assert_eq!(deal(demand(1, 20), demand(1, 1), 12), [110, 10]);
}

#[test]
fn a_node_that_does_not_return_loses_its_turns() {
    let mut turns = Turns::default();
    turns.begin_request(NEAR, demand(1, 20));
    turns.begin_request(FAR, demand(1, 20));
    turns.end_request(FAR, NOW);
    turns.record_lease(NEAR, 1, NOW);

    assert_eq!(turns.share_of(NEAR, 1, NOW), 0);
    assert_eq!(turns.wait_time(RETURN_GRACE / 4), RETURN_GRACE * 3 / 4);
    assert!(turns.share_of(NEAR, 1, RETURN_GRACE) > 0);
}

#[test]
fn a_node_saves_up_no_turns_while_it_is_away() {
    let mut turns = Turns::default();
    turns.begin_request(NEAR, demand(1, 1_000));
    turns.record_lease(NEAR, 500, NOW);

    turns.begin_request(FAR, demand(1, 1_000));
    assert_eq!(turns.share_of(FAR, 10, NOW), 5);
}
