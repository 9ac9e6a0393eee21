//! The in-sync set and the high watermark in hand-made histories.

use std::time::Duration;

use metadata::{NodeId, PartitionImage};
use records::{LeaderEpoch, Offset};

use super::ends::LogEnds;
use super::{
    CommittedRecords, EpochHistory, FetchPosition, FollowerAction, FollowerFetch, LeaderLogState,
    LogComparison, Replica, compare_logs,
};

mod straggler;

const LAG_MAX: Duration = Duration::from_secs(30);

fn image(leader: i32, epoch: i32, partition_epoch: i32, isr: &[i32]) -> PartitionImage {
    PartitionImage {
        election_state: Default::default(),
        remote: None,
        mirror: None,
        leader: Some(NodeId(leader)),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch,
        replicas: [NodeId(1), NodeId(2), NodeId(3)].into(),
        isr: isr.iter().map(|node| NodeId(*node)).collect(),
    }
}

/// Node 1, which leads and has ten records.
fn leader(isr: &[i32]) -> Replica {
    let mut replica = Replica::new(NodeId(1), Offset::ZERO);
    replica.set_min_in_sync(1);
    let ends = LogEnds {
        log_end: Offset(10),
        stored_end: Offset(10),
    };
    replica.apply_metadata(&image(1, 0, 0, isr), Some(ends));
    replica
}

fn fetched(node: i32, offset: i64) -> FollowerFetch {
    FollowerFetch {
        node: NodeId(node),
        broker_epoch: 5,
        offset: Offset(offset),
        written_end: Offset(offset),
        is_alive: true,
        starts_after_leader: false,
    }
}

#[test]
fn the_slowest_replica_in_sync_holds_the_high_watermark() {
    let mut replica = leader(&[1, 2, 3]);
    assert_eq!(
        replica.on_follower_fetch(fetched(2, 10), Offset(10)),
        None,
        "nothing is known of 3"
    );
    assert_eq!(
        replica.on_follower_fetch(fetched(3, 4), Offset(10)),
        Some(Offset(4))
    );
    assert!(!replica.is_high_watermark_current());
    assert_eq!(
        replica.on_follower_fetch(fetched(3, 10), Offset(10)),
        Some(Offset(10))
    );
    assert!(replica.is_high_watermark_current());
}

#[test]
fn a_replica_that_lacks_the_oldest_records_is_not_in_sync() {
    let mut replica = leader(&[1, 2]);
    let later = FollowerFetch {
        starts_after_leader: true,
        ..fetched(2, 10)
    };
    replica.on_follower_fetch(later, Offset(10));
    replica.set_starts_late(NodeId(2), true);
    assert_eq!(replica.propose_isr(|_, _| true), Some(Vec::new()));

    replica.apply_metadata(&image(1, 0, 1, &[1]), None);
    replica.on_follower_fetch(later, Offset(10));
    assert_eq!(
        replica.propose_isr(|_, _| true),
        None,
        "it is back, although it has caught up only at the end"
    );

    replica.set_starts_late(NodeId(2), false);
    assert_eq!(replica.propose_isr(|_, _| true), Some(vec![(NodeId(2), 5)]));
}

#[test]
fn a_replica_that_starts_later_joins_only_after_a_look_at_what_it_lacks() {
    let mut replica = leader(&[1]);
    replica.on_follower_fetch(
        FollowerFetch {
            starts_after_leader: true,
            ..fetched(2, 10)
        },
        Offset(10),
    );
    assert_eq!(
        replica.propose_isr(|_, _| true),
        None,
        "it could be elected before the look"
    );
    replica.set_starts_late(NodeId(2), false);
    assert_eq!(replica.propose_isr(|_, _| true), Some(vec![(NodeId(2), 5)]));
}

#[test]
fn too_few_replicas_in_sync_commit_nothing() {
    let mut replica = leader(&[1]);
    assert_eq!(replica.high_watermark(), Offset(10));
    replica.set_min_in_sync(2);
    assert_eq!(replica.on_stored(Offset(12)), None);
    assert_eq!(replica.set_min_in_sync(1), Some(Offset(12)));
}

#[test]
fn a_slow_replica_leaves_after_the_lag_and_counts_until_the_metadata_says_so() {
    let mut replica = leader(&[1, 2]);
    let at = Duration::from_secs;
    replica.on_follower_fetch(fetched(2, 7), Offset(10));
    replica.check_follower_lag(at(100), LAG_MAX, Offset(10));
    assert_eq!(replica.propose_isr(|_, _| true), None);
    replica.check_follower_lag(at(131), LAG_MAX, Offset(10));
    assert_eq!(
        replica.propose_isr(|_, _| true),
        Some(vec![]),
        "only the leader is left"
    );
    assert_eq!(replica.high_watermark(), Offset(7));
    assert_eq!(
        replica.apply_metadata(&image(1, 0, 1, &[1]), None),
        Some(Offset(10))
    );
}

#[test]
fn a_replica_that_keeps_up_with_a_steady_load_stays_although_it_is_always_behind() {
    let mut replica = leader(&[1, 2]);
    for second in 0..200 {
        let log_end = Offset(10 + second * 5);
        replica.on_follower_fetch(fetched(2, log_end.0 - 3), log_end);
        replica.check_follower_lag(Duration::from_secs(second.unsigned_abs()), LAG_MAX, log_end);
        assert_eq!(replica.propose_isr(|_, _| true), None, "after {second} s");
    }
}

#[test]
fn the_last_fetches_of_a_node_that_stops_hold_nothing_up() {
    let mut replica = leader(&[1, 2]);
    replica.on_follower_fetch(fetched(2, 10), Offset(10));
    assert_eq!(replica.high_watermark(), Offset(10));
    replica.apply_metadata(&image(1, 0, 1, &[1]), None);
    // The node is known to be gone only afterwards.
    replica.on_follower_fetch(fetched(2, 10), Offset(10));
    assert_eq!(replica.on_stored(Offset(20)), Some(Offset(20)));
    replica.check_follower_lag(Duration::ZERO, LAG_MAX, Offset(20));
    replica.on_follower_fetch(
        FollowerFetch {
            is_alive: false,
            ..fetched(2, 20)
        },
        Offset(20),
    );
    assert_eq!(replica.on_stored(Offset(30)), Some(Offset(30)));
}

#[test]
fn a_replica_joins_under_a_steady_load() {
    let mut replica = leader(&[1]);
    // The high watermark has moved on each time the follower returns.
    replica.on_follower_fetch(fetched(2, 8), Offset(10));
    replica.on_stored(Offset(20));
    assert_eq!(replica.high_watermark(), Offset(20));

    replica.on_follower_fetch(fetched(2, 10), Offset(20));
    assert_eq!(
        replica.on_stored(Offset(30)),
        None,
        "it waits for the replica that is about to join"
    );
    assert_eq!(
        replica.propose_isr(|_, _| true),
        None,
        "it does not have all committed records"
    );

    replica.on_follower_fetch(fetched(2, 20), Offset(30));
    assert_eq!(
        replica.propose_isr(|_, epoch| epoch == 4),
        None,
        "another process of the node is registered"
    );
    assert_eq!(
        replica.propose_isr(|_, epoch| epoch == 5),
        Some(vec![(NodeId(2), 5)])
    );
    assert_eq!(
        replica.on_stored(Offset(40)),
        None,
        "it may be in the set already"
    );

    replica.on_isr_change_rejected();
    replica.check_follower_lag(Duration::ZERO, LAG_MAX, Offset(40));
    assert_eq!(
        replica.check_follower_lag(Duration::ZERO, LAG_MAX, Offset(40)),
        Some(Offset(40))
    );
}

#[test]
fn the_controller_is_never_asked_for_the_set_that_it_has() {
    let mut replica = leader(&[1, 3]);
    replica.on_follower_fetch(fetched(2, 10), Offset(10));
    // Node 2 dies after the first look at it. The set without it would be the present one.
    let looks = std::cell::Cell::new(0);
    let dies = |node, _| node == NodeId(2) && looks.replace(looks.get() + 1) == 0;
    assert_eq!(
        replica.propose_isr(dies),
        Some(vec![(NodeId(2), 5), (NodeId(3), -1)])
    );
}

#[test]
fn an_unanswered_change_counts_until_the_metadata_says_more() {
    let mut replica = leader(&[1]);
    replica.on_follower_fetch(fetched(2, 10), Offset(10));
    let asked = replica.propose_isr(|_, _| true);
    assert_eq!(asked, Some(vec![(NodeId(2), 5)]));

    replica.on_isr_change_unanswered();
    for _ in 0..5 {
        replica.check_follower_lag(Duration::ZERO, LAG_MAX, Offset(10));
    }

    assert_eq!(replica.on_stored(Offset(20)), None);
    assert_eq!(replica.propose_isr(|_, _| false), asked, "the same again");
    assert_eq!(
        replica.apply_metadata(&image(1, 0, 1, &[1]), None),
        Some(Offset(20))
    );
}

/// A log with records of epoch 0 up to 5, and of another epoch after that.
struct Log {
    end: i64,
    last_epoch: i32,
}

impl EpochHistory for Log {
    fn log_start(&self) -> Offset {
        Offset::ZERO
    }

    fn log_end(&self) -> Offset {
        Offset(self.end)
    }

    fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        Some(LeaderEpoch::ZERO)
    }

    fn last_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.last_epoch)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        match epoch.0 {
            epoch if epoch > self.last_epoch => None,
            epoch if epoch == self.last_epoch => Some((LeaderEpoch(epoch), Offset(self.end))),
            _ => Some((LeaderEpoch(0), Offset(5))),
        }
    }
}

#[test]
fn a_follower_truncates_but_not_what_is_committed() {
    let leader = Log {
        end: 8,
        last_epoch: 2,
    };
    let mut follower = Log {
        end: 9,
        last_epoch: 1,
    };
    let epoch = LeaderEpoch(2);
    let standing = compare_logs(&leader, epoch, Offset(9), LeaderEpoch(1));
    assert_eq!(standing, LogComparison::Diverges(LeaderEpoch(0), Offset(5)));

    let state = LeaderLogState {
        high_watermark: Offset(5),
        log_start: Offset::ZERO,
        diverging: Some((LeaderEpoch(0), Offset(5))),
    };
    let answered = |high_watermark, log: &Log, committed_records| {
        let mut replica = Replica::new(NodeId(2), Offset(high_watermark));
        replica.apply_metadata(&image(1, 2, 0, &[1]), None);
        let asked = FetchPosition {
            log_end: Offset(9),
            last_epoch: LeaderEpoch(1),
        };
        replica
            .on_fetch_response(log, asked, &state, committed_records)
            .0
    };
    assert_eq!(
        answered(5, &follower, CommittedRecords::Keep),
        FollowerAction::Truncate(Offset(5))
    );
    assert_eq!(
        answered(6, &follower, CommittedRecords::Keep),
        FollowerAction::KeepCommitted(Offset(5))
    );
    assert_eq!(
        answered(6, &follower, CommittedRecords::MayDiscard),
        FollowerAction::QuarantineAndTruncate(Offset(5))
    );

    follower.end = 10;
    assert_eq!(
        answered(5, &follower, CommittedRecords::Keep),
        FollowerAction::Ignore,
        "the log has changed since"
    );
    // Nobody but the leader of epoch 2 writes records of epoch 2.
    assert_eq!(
        compare_logs(&leader, epoch, Offset(9), epoch),
        LogComparison::Ahead
    );
}

#[test]
fn a_follower_deposes_a_leader_that_lacks_its_epoch_only_with_evidence() {
    let follower = Log {
        end: 9,
        last_epoch: 1,
    };
    let answered = |settled, diverging| {
        let mut image = image(1, 2, 0, &[1]);
        image.election_state = image.election_state.with_replicated_offset(Offset(settled));
        let mut replica = Replica::new(NodeId(2), Offset(9));
        replica.apply_metadata(&image, None);

        let asked = FetchPosition {
            log_end: Offset(9),
            last_epoch: LeaderEpoch(1),
        };
        let diverging = Some(diverging);
        let leader = LeaderLogState {
            high_watermark: Offset(0),
            log_start: Offset(0),
            diverging,
        };
        replica
            .on_fetch_response(&follower, asked, &leader, CommittedRecords::Keep)
            .0
    };

    let gap_until = |end| (LeaderEpoch::NONE, Offset(end));
    assert_eq!(
        answered(10, gap_until(12)),
        FollowerAction::TruncateFully(Offset::ZERO)
    );
    assert_eq!(
        answered(9, gap_until(12)),
        FollowerAction::QuarantineAndTruncate(Offset(5))
    );
    assert_eq!(
        answered(10, gap_until(8)),
        FollowerAction::KeepCommitted(Offset(5)),
        "8 has a later epoch"
    );
    let other_records = (LeaderEpoch(0), Offset(12));
    assert_eq!(
        answered(10, other_records),
        FollowerAction::KeepCommitted(Offset(5))
    );
}

/// A copy that begins at offset 100. Compaction had removed everything before its first batch,
/// which is at 150 and has epoch 2.
struct CompactedCopy;

impl EpochHistory for CompactedCopy {
    fn log_start(&self) -> Offset {
        Offset(100)
    }

    fn log_end(&self) -> Offset {
        Offset(200)
    }

    fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        Some(LeaderEpoch(2))
    }

    fn last_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(2)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let mut epochs = log::LeaderEpochCache::default();
        epochs.assign(LeaderEpoch(2), Offset(150));
        epochs.end_offset_for(epoch, self.log_end())
    }
}

#[test]
fn a_leader_does_not_vouch_for_an_epoch_that_is_older_than_all_its_own() {
    let standing = |epoch| {
        compare_logs(
            &CompactedCopy,
            LeaderEpoch(2),
            Offset(120),
            LeaderEpoch(epoch),
        )
    };
    assert_eq!(
        standing(1),
        LogComparison::Diverges(LeaderEpoch(1), Offset(100))
    );
    assert_eq!(standing(2), LogComparison::Matches);
}
