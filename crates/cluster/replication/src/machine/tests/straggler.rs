//! Commits that leave out the sync of one replica.

use metadata::SyncReplicas;

use super::*;

/// Node 1, which began to lead `replica_count` replicas when its log ended at `epoch_start`. The
/// first `isr_size` are in sync.
fn majority_leader(
    replica_count: i32,
    isr_size: i32,
    min_in_sync: usize,
    epoch_start: i64,
) -> Replica {
    let mut replica = Replica::new(NodeId(1), Offset::ZERO);
    replica.set_min_in_sync(min_in_sync);
    replica.set_sync_replicas(SyncReplicas::Majority);
    let image = PartitionImage {
        replicas: (1..=replica_count).map(NodeId).collect(),
        ..image(1, 0, 0, &Vec::from_iter(1..=isr_size))
    };
    let ends = LogEnds {
        log_end: Offset(epoch_start),
        stored_end: Offset::ZERO,
    };
    replica.apply_metadata(&image, Some(ends));
    replica
}

fn report(replica: &mut Replica, node: i32, written_end: i64, stored_end: i64) {
    let fetch = FollowerFetch {
        written_end: Offset(written_end),
        ..fetched(node, stored_end)
    };
    replica.on_follower_fetch(fetch, Offset(10));
}

/// All replicas have written ten records, and have stored these many, the leader first.
fn high_watermark_after(mut replica: Replica, stored_ends: &[i64]) -> i64 {
    replica.on_stored(Offset(stored_ends[0]));
    for (node, stored_end) in (2..).zip(&stored_ends[1..]) {
        report(&mut replica, node, 10, *stored_end);
    }
    replica.high_watermark().0
}

#[test]
fn one_replica_need_not_sync_if_the_others_are_a_majority_and_the_minimum() {
    for (replica_count, min_in_sync, stored_ends, expected) in [
        (3, 2, &[10, 8, 2][..], 8),
        (3, 2, &[2, 8, 10], 8),
        (3, 2, &[10, 2], 2),
        (3, 1, &[10, 8, 2], 2),
        (3, 3, &[10, 8, 2], 2),
        (2, 2, &[10, 2], 2),
        (4, 2, &[10, 8, 2], 2),
        (5, 2, &[10, 8, 2], 2),
        (5, 3, &[10, 8, 6, 4, 2], 4),
    ] {
        let isr_size = i32::try_from(stored_ends.len()).unwrap();
        let replica = majority_leader(replica_count, isr_size, min_in_sync, 0);
        assert_eq!(
            high_watermark_after(replica, stored_ends),
            expected,
            "{stored_ends:?} of {replica_count} replicas, with a minimum of {min_in_sync}"
        );
    }
}

#[test]
fn the_straggler_has_to_write_a_record() {
    let mut replica = majority_leader(3, 3, 2, 0);
    replica.on_stored(Offset(10));
    report(&mut replica, 2, 10, 10);
    report(&mut replica, 3, 7, 0);
    assert_eq!(replica.high_watermark(), Offset(7));
    assert_eq!(replica.fully_stored_end(), Some(Offset::ZERO));
}

#[test]
fn all_replicas_sync_the_records_of_earlier_epochs() {
    let after = |stored_ends| high_watermark_after(majority_leader(3, 3, 2, 5), stored_ends);
    assert_eq!(after(&[10, 10, 4]), 4);
    assert_eq!(after(&[10, 10, 5]), 10);
}

#[test]
fn a_joining_replica_is_never_the_straggler() {
    let mut replica = majority_leader(4, 3, 2, 0);
    report(&mut replica, 4, 10, 0);
    assert_eq!(high_watermark_after(replica, &[10, 10, 10]), 0);
}

#[test]
fn a_straggler_is_gone_only_once_none_is_allowed_and_it_has_synced() {
    let mut replica = majority_leader(3, 3, 2, 0);
    assert!(!replica.has_no_straggler(), "the next commit may have one");

    replica.on_stored(Offset(10));
    report(&mut replica, 2, 10, 10);
    report(&mut replica, 3, 10, 0);
    replica.set_sync_replicas(SyncReplicas::All);
    assert!(!replica.has_no_straggler());

    report(&mut replica, 3, 10, 10);
    assert!(replica.has_no_straggler());
}

#[test]
fn only_the_straggler_is_dropped_and_it_returns_after_its_sync() {
    let mut replica = majority_leader(3, 3, 2, 0);
    report(&mut replica, 2, 10, 0);
    report(&mut replica, 3, 10, 0);
    replica.drop_straggler(NodeId(3), Duration::ZERO, Offset(10));
    assert_eq!(replica.propose_isr(|_, _| true), None, "all disks are slow");

    replica.on_stored(Offset(10));
    report(&mut replica, 2, 10, 10);
    replica.drop_straggler(NodeId(2), Duration::ZERO, Offset(10));
    replica.drop_straggler(NodeId(3), Duration::ZERO, Offset(10));
    assert_eq!(replica.propose_isr(|_, _| true), Some(vec![(NodeId(2), 5)]));

    replica.apply_metadata(&image(1, 0, 1, &[1, 2]), None);
    report(&mut replica, 3, 10, 10);
    assert_eq!(
        replica.propose_isr(|_, _| true).map(|isr| isr.len()),
        Some(2)
    );
}

#[test]
fn a_leader_that_cannot_commit_has_no_straggler_once_it_has_synced() {
    let mut replica = majority_leader(3, 1, 2, 10);
    replica.set_sync_replicas(SyncReplicas::All);
    assert!(!replica.has_no_straggler());
    replica.on_stored(Offset(10));
    assert!(replica.has_no_straggler());
}
