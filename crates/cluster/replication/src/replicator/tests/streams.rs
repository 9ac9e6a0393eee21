//! The window, acknowledgements, and commits with a straggler.

use metadata::SyncReplicas;

use super::*;
use crate::partition::session::FetchSession;
use crate::partition::window::FollowerAck;

/// Stalls the syncs of a node while it lives.
struct Stall(Arc<Node>);

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.sim.disk.stall_syncs(false);
    }
}

/// The last follower stalls after the first record.
async fn with_stalled_follower() -> (Cluster, Stall) {
    let cluster = Cluster::new(1);
    let first = cluster.nodes[0].append(0, "first").unwrap();
    assert_eq!(
        outcome(&cluster.nodes[0].partition(0), &first).await,
        Ok(())
    );

    let stall = Stall(cluster.nodes[2].clone());
    stall.0.sim.disk.stall_syncs(true);
    (cluster, stall)
}

fn log_end(node: &Node) -> Offset {
    node.partition(0).log().unwrap().log_end()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_copies_during_a_sync_and_acknowledges_after_it() {
    let (cluster, stall) = with_stalled_follower().await;
    let leader = &cluster.nodes[0];
    for _ in 0..5 {
        leader.append(0, "more").unwrap();
        until("the copy", || log_end(&stall.0) == log_end(leader)).await;
    }
    assert_eq!(leader.partition(0).high_watermark(), Offset(1));

    drop(stall);
    until("the acknowledgement", || {
        leader.partition(0).high_watermark() == Offset(6)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_acknowledges_nothing_gets_only_its_window() {
    let (cluster, stall) = with_stalled_follower().await;
    let leader = &cluster.nodes[0];
    for _ in 0..10 {
        leader.append(0, &"x".repeat(1_000_000)).unwrap();
    }
    until("the other follower", || {
        log_end(&cluster.nodes[1]) == Offset(11)
    })
    .await;
    until("the window", || log_end(&stall.0) >= Offset(6)).await;
    assert_eq!(
        log_end(&stall.0),
        Offset(6),
        "four megabytes, and the batch that passes them"
    );

    drop(stall);
    until("the rest", || {
        leader.partition(0).high_watermark() == Offset(11)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_is_stuck_while_its_records_wait_in_vain() {
    let (cluster, stall) = with_stalled_follower().await;
    let leader = &cluster.nodes[0];
    let stuck_later = || {
        leader.replicator.check_watched_partitions();
        leader.sim.clock.advance(Duration::from_secs(6));
        leader.replicator.check_watched_partitions();
        leader.replicator.stuck_partitions().len()
    };
    assert_eq!(stuck_later(), 0, "it is only idle");

    let waiting = leader.append(0, "waits").unwrap();
    assert_eq!(stuck_later(), 1);

    drop(stall);
    assert_eq!(outcome(&leader.partition(0), &waiting).await, Ok(()));
    assert_eq!(stuck_later(), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn an_acknowledgement_counts_only_for_what_was_sent_after_its_position() {
    let mut cluster = Cluster::new(1);
    cluster.change(0, |image| image.isr = [NodeId(0), NodeId(1)].into());
    let leader = &cluster.nodes[0];
    let partition = leader.partition(0);
    leader.is_cut_off.store(true, Ordering::Release);

    let NextFetch::Ready(position) = cluster.nodes[1]
        .partition(0)
        .next_fetch_position(NodeId(0), DiskWait::Allowed)
    else {
        panic!("no position")
    };
    let session = FetchSession::new(NodeId(1), 0);
    partition.attach_follower(
        &session,
        client::ReplicaPosition {
            serial: 7,
            ..position
        },
    );
    leader.append(0, "sent").unwrap();
    session
        .next_response(&leader.replicator.context, 1 << 20, async {}, &|_, _| None)
        .await
        .unwrap();
    leader.append(0, "not sent").unwrap();
    log::DurableListener::on_durable(&*partition, partition.log().unwrap().commit().unwrap());

    for (serial, held, high_watermark) in [(6, 1, 0), (7, 2, 0), (7, 1, 1)] {
        partition.handle_follower_ack(
            &session,
            FollowerAck {
                serial,
                stored_end: Offset(held),
                written_end: Offset(held),
                log_start: Offset::ZERO,
            },
        );
        assert_eq!(
            partition.high_watermark(),
            Offset(high_watermark),
            "{held} after position {serial}"
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_follower_that_names_its_position_again_hears_the_offsets_again() {
    let cluster = Cluster::new(1);
    let leader = &cluster.nodes[0];
    leader.is_cut_off.store(true, Ordering::Release);
    let NextFetch::Ready(position) = cluster.nodes[1]
        .partition(0)
        .next_fetch_position(NodeId(0), DiskWait::Allowed)
    else {
        panic!("no position")
    };

    let session = FetchSession::new(NodeId(1), 0);
    for serial in 1..=2 {
        leader
            .partition(0)
            .attach_follower(&session, client::ReplicaPosition { serial, ..position });
        let parts = session
            .next_response(&leader.replicator.context, 1 << 20, async {}, &|_, _| None)
            .await;
        assert_eq!(
            Vec::from_iter(parts.unwrap().iter().map(|it| it.position.serial)),
            [serial]
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_replicates_and_acknowledges_nothing() {
    let cluster = Cluster::new(1);
    let leader = cluster.nodes[0].partition(0);
    leader.set_paused(true);

    let appended = cluster.nodes[0].append(0, "late").unwrap();
    for node in &cluster.nodes {
        until("the copies", || {
            node.partition(0).stored_end() == appended.end_offset
        })
        .await;
    }
    assert_eq!(
        leader.leader_ack_outcome(appended.end_offset, appended.epoch),
        None
    );

    leader.set_paused(false);
    assert_eq!(outcome(&leader, &appended).await, Ok(()));
    cluster.stop().await;
}

/// The syncs of `node` stall after the first record, and the leader allows a straggler.
async fn with_straggler(node: usize) -> (Cluster, Stall) {
    let cluster = Cluster::new(1);
    let leader = cluster.nodes[0].partition(0);
    let first = cluster.nodes[0].append(0, "first").unwrap();
    assert_eq!(outcome(&leader, &first).await, Ok(()));
    leader.set_min_in_sync(2);
    leader.set_sync_replicas(SyncReplicas::Majority);

    let stall = Stall(cluster.nodes[node].clone());
    stall.0.sim.disk.stall_syncs(true);
    (cluster, stall)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_sync_of_the_leader_or_a_follower_delays_no_acknowledgement() {
    for node in [0, 2] {
        let (cluster, stall) = with_straggler(node).await;
        let leader = cluster.nodes[0].partition(0);
        for _ in 0..3 {
            let appended = cluster.nodes[0].append(0, "more").unwrap();
            assert_eq!(outcome(&leader, &appended).await, Ok(()));
        }

        let straggler = stall.0.partition(0);
        assert_eq!(straggler.stored_end(), Offset(1), "node {node}");
        assert_eq!(leader.fully_stored_end(), Some(Offset(1)));
        drop(stall);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_wakes_a_producer_that_waits_for_the_stalled_leader() {
    struct Woken(AtomicBool);
    impl std::task::Wake for Woken {
        fn wake(self: Arc<Woken>) {
            self.0.store(true, Ordering::Release);
        }
    }

    let (cluster, stall) = with_straggler(0).await;
    let leader = cluster.nodes[0].partition(0);
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waiter = leader
        .leader_ack_waiters()
        .wait(Offset(2), &woken.clone().into());
    let appended = cluster.nodes[0].append(0, "acks=1").unwrap();

    until("the wake-up", || woken.0.load(Ordering::Acquire)).await;
    until("the acknowledgement", || {
        leader.leader_ack_outcome(appended.end_offset, appended.epoch) == Some(Ok(()))
    })
    .await;
    drop(waiter);
    drop(stall);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_straggler_whose_window_fills_leaves_the_in_sync_set() {
    let (cluster, stall) = with_straggler(2).await;
    let leader = &cluster.nodes[0];
    let partition = leader.partition(0);
    let isr_change_after_a_second = || {
        leader.replicator.check_watched_partitions();
        leader.sim.clock.advance(Duration::from_secs(1));
        leader.replicator.check_watched_partitions();
        let change = partition.take_isr_change()?;
        Some(Vec::from_iter(change.isr.iter().map(|(node, _)| node.0)))
    };
    let mut changes = Vec::new();
    for size in [1_000, 1_000_000] {
        for _ in 0..3 {
            let appended = leader.append(0, &"x".repeat(size)).unwrap();
            assert_eq!(outcome(&partition, &appended).await, Ok(()));
        }
        changes.push(isr_change_after_a_second());
    }

    assert_eq!(changes, [None, Some(vec![0, 1])]);
    drop(stall);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reassignment_waits_until_the_straggler_has_synced() {
    let (cluster, stall) = with_straggler(2).await;
    let leader = cluster.nodes[0].partition(0);
    let appended = cluster.nodes[0].append(0, "unsynced").unwrap();
    assert_eq!(outcome(&leader, &appended).await, Ok(()));

    leader.set_reassigning(true);
    assert!(!leader.has_no_straggler());
    drop(stall);
    until("the sync", || leader.has_no_straggler()).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_behind_a_slow_link_gets_a_response_that_takes_eight_seconds() {
    let cluster = Cluster::with(1, Durability::Relaxed);
    let leader = &cluster.nodes[0];
    leader.is_slow.store(true, Ordering::Release);
    let appended = leader.append(0, &"x".repeat(1_000_000)).unwrap();
    assert_eq!(outcome(&leader.partition(0), &appended).await, Ok(()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_straggler_goes_on_copying_while_it_stores_a_log_start() {
    let (cluster, stall) = with_straggler(2).await;
    let leader = cluster.nodes[0].partition(0);
    let second = cluster.nodes[0].append(0, "second").unwrap();
    assert_eq!(outcome(&leader, &second).await, Ok(()));

    leader.log().unwrap().advance_log_start(Offset(2)).unwrap();
    for _ in 0..3 {
        let appended = cluster.nodes[0].append(0, "more").unwrap();
        assert_eq!(outcome(&leader, &appended).await, Ok(()));
    }

    drop(stall);
    let straggler = cluster.nodes[2].partition(0);
    until("the log start", || straggler.local_start() == Offset(2)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_start_is_replicated_once_all_in_sync_followers_have_stored_it() {
    let (cluster, stall) = with_stalled_follower().await;
    let partition = cluster.nodes[0].partition(0);
    let log = partition.log().unwrap();
    log.advance_log_start(Offset(1)).unwrap();

    let waiting = partition.clone();
    let waiting = tokio::spawn(async move { waiting.wait_until_log_start_is_replicated().await });
    until("the healthy follower's log start", || {
        cluster.nodes[1].partition(0).local_start() == Offset(1)
    })
    .await;
    // The stalled follower reports this record as written, together with a log start.
    until("the unsynced log start", || {
        stall.0.partition(0).local_start() == Offset(1)
    })
    .await;
    cluster.nodes[0].append(0, "second").unwrap();
    until("the copy", || log_end(&stall.0) == Offset(2)).await;
    env::clock::sleep(Duration::from_millis(100)).await;
    assert!(!waiting.is_finished(), "a follower has not synced it");

    let stalled = stall.0.clone();
    drop(stall);
    assert_eq!(waiting.await.unwrap(), Ok(()));
    assert_eq!(stalled.partition(0).local_start(), Offset(1));
    cluster.stop().await;
}
