//! What counts as evidence that a leader has lost committed records.

use super::*;

/// Appends one batch for each pair of offset and epoch.
fn fill(node: &Node, batches: &[(i64, i32)]) {
    let log = node.partition(0).log().unwrap();
    for &(offset, epoch) in batches {
        let mut batch = BatchBuilder::new(Codec::None)
            .base_offset(Offset(offset))
            .leader_epoch(LeaderEpoch(epoch));
        batch.push(Timestamp(0), Some(b"key"), Some(b"value"), &[]);
        log.append_as_follower(&batch.build().unwrap()).unwrap();
    }
    log.sync().unwrap();
}

/// Node 1 has committed the offsets 0 to 3, the last two in epoch 1. Then node 2 leads with these
/// batches, and deletes the records before `log_start`.
async fn return_to_leader_with(batches: &[(i64, i32)], log_start: i64) -> Cluster {
    let mut cluster = Cluster::new(1);
    let nodes = cluster.nodes.clone();
    nodes[2].is_cut_off.store(true, Ordering::Release);
    nodes[0].append(0, "0").unwrap();
    nodes[0].append(0, "1").unwrap();
    cluster.elect(0, &[0, 1]);
    nodes[0].append(0, "2").unwrap();
    nodes[0].append(0, "3").unwrap();
    until("the commit", || {
        nodes[1].partition(0).high_watermark() == Offset(4)
    })
    .await;

    nodes[0].is_cut_off.store(true, Ordering::Release);
    nodes[2]
        .partition(0)
        .log()
        .unwrap()
        .truncate_fully_and_start_at(Offset::ZERO)
        .unwrap();
    fill(&nodes[2], batches);
    nodes[2]
        .partition(0)
        .log()
        .unwrap()
        .advance_log_start(Offset(log_start))
        .unwrap();
    nodes[2].is_cut_off.store(false, Ordering::Release);
    cluster.change(0, |image| {
        image.leader = Some(NodeId(2));
        image.leader_epoch = LeaderEpoch(3);
        image.isr = [NodeId(2)].into();
    });
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_copy_was_compacted_is_not_accused() {
    let moved_start = (&[(9, 2)][..], 1);
    let removed_epoch = (&[(0, 0), (9, 2)][..], 0);
    for (batches, log_start) in [moved_start, removed_epoch] {
        let cluster = return_to_leader_with(batches, log_start).await;
        let [_, follower, leader] = &cluster.nodes[..] else {
            panic!("three nodes")
        };
        let follows = || follower.partition(0).log().unwrap().log_end() == Offset(10);
        tokio::select! {
            _ = follower.replicator.context.wait_for_election_requests() => panic!("a healthy leader is accused"),
            () = until("the new copy", follows) => {}
        }

        // The follower may keep records that the leader's compaction has removed.
        let epoch_at = |node: &Node, at| {
            node.partition(0)
                .log()
                .unwrap()
                .epoch_for_offset(Offset(at))
        };
        assert_eq!(epoch_at(follower, 9), epoch_at(leader, 9));
        assert_ne!(
            epoch_at(follower, 2),
            Some(LeaderEpoch(1)),
            "it has not given way"
        );
        let entries = follower
            .sim
            .env()
            .disk
            .read_dir(Path::new("/data"))
            .unwrap();
        assert!(
            entries.iter().any(|entry| entry.name.ends_with("-stray")),
            "no copy is kept"
        );
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_records_are_no_evidence_against_a_leader() {
    let cluster = Cluster::new(1);
    let follower = cluster.nodes[1].clone();
    let appended = cluster.nodes[0].append(0, "damaged").unwrap();
    let replica = follower.partition(0);
    until("the commit", || {
        replica.high_watermark() == appended.end_offset
    })
    .await;
    assert!(
        follower
            .sim
            .disk
            .flip_bit(Path::new("/data/t-0/00000000000000000000.log"), 65, 1)
    );
    replica.log().unwrap().scrub(&log::Unthrottled).unwrap();

    let NextFetch::Ready(position) = replica.next_fetch_position(NodeId(0), DiskWait::Allowed)
    else {
        panic!("no position")
    };
    let answer = ReplicaRecords {
        high_watermark: Offset(1),
        log_start: Offset::ZERO,
        diverging: Some((LeaderEpoch(0), Offset::ZERO)),
        batches: Bytes::new(),
    };
    let outcome = replica.apply_fetch_response(&position, &answer, DiskWait::Allowed);
    assert_eq!(
        outcome,
        crate::partition::FetchOutcome::RetryLater,
        "the leader is accused"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_other_records_at_committed_offsets_is_accused() {
    let older_epoch = &[(0, 0), (1, 0), (2, 0), (3, 0), (4, 2)][..];
    let later_epoch_after_gap = &[(0, 0), (3, 2), (4, 2)][..];
    for batches in [older_epoch, later_epoch_after_gap] {
        let cluster = return_to_leader_with(batches, 0).await;
        let follower = &cluster.nodes[1];
        let disputes = follower.replicator.context.wait_for_election_requests();
        assert!(
            env::clock::timeout(Duration::from_secs(10), disputes)
                .await
                .is_some()
        );
        assert_eq!(follower.partition(0).log().unwrap().log_end(), Offset(4));
        cluster.stop().await;
    }
}
