//! A disk that another program has filled. The node still starts and accepts operations that free
//! space. It refuses all others until there is room, and needs no restart then.

use env::sim::{CrashLoss, Sim, SimDisk};

use super::*;

async fn start(disk: &Arc<SimDisk>) -> Quorum {
    // Each process draws other topic ids.
    static SEED: AtomicU32 = AtomicU32::new(1);
    let sim = Sim::new(SEED.fetch_add(1, Ordering::Relaxed).into());
    let env = Env {
        disk: Arc::new(disk.for_new_process()),
        ..sim.env()
    };
    let config = QuorumConfig {
        segment_bytes: 2000,
        ..QuorumConfig::default()
    };
    Quorum::start(env, PathBuf::from("/metadata"), NODE, config)
        .await
        .unwrap()
}

/// Starts like a broker: fences the previous process and registers this one.
async fn start_and_register(disk: &Arc<SimDisk>) -> Quorum {
    let quorum = start(disk).await;
    if let Some(before) = quorum.image().broker(NODE).filter(|before| !before.fenced) {
        let fence = Operation::FenceBroker {
            node: NODE,
            epoch: before.epoch,
        };
        quorum.submit(fence).await.unwrap();
    }

    // Each process has its own id.
    let incarnation = Uuid::from_u128(u128::from(quorum.image().version()) + 1000);
    let new = Operation::RegisterBroker {
        node: NODE,
        previous_epoch: quorum.image().broker(NODE).map(|before| before.epoch),
        incarnation,
        endpoints: vec![],
        rack: None,
        directories: vec![],
        replaced_directories: vec![],
        fenced: false,
    };
    quorum.submit(new).await.unwrap();
    quorum
}

/// A disk with some topics, left by a killed process.
async fn killed(topics: usize) -> Arc<SimDisk> {
    let disk = Arc::new(SimDisk::new());
    let quorum = start_and_register(&disk).await;
    for n in 0..topics {
        create_topic(&quorum, &format!("t{n}")).await;
    }
    quorum.shutdown().await;
    disk.crash(CrashLoss::Nothing);
    disk
}

fn topics(quorum: &Quorum) -> Vec<String> {
    quorum
        .image()
        .topics()
        .map(|topic| topic.name.to_string())
        .collect()
}

async fn delete(quorum: &Quorum, name: &str) -> Result<Outcome, QuorumError> {
    let id = quorum.image().topic(name).unwrap().id;
    quorum
        .submit(Operation::DeleteTopics { ids: vec![id] })
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_may_become_full_at_every_change_of_a_start() {
    let killed = killed(12).await;
    let before = killed.change_count();
    let all = {
        let disk = Arc::new(killed.duplicate());
        let quorum = start_and_register(&disk).await;
        quorum.shutdown().await;
        topics(&quorum)
    };

    assert_eq!(all.len(), 12);
    for nth in 1..=before.min(40) {
        let disk = Arc::new(killed.duplicate());
        disk.fill_at(nth);
        let quorum = start_and_register(&disk).await;
        assert_eq!(topics(&quorum), all, "full at change {nth}");
        quorum.shutdown().await;
        disk.crash(CrashLoss::Random(nth));
        let quorum = start_and_register(&disk).await;
        assert_eq!(topics(&quorum), all, "full at change {nth}, after a crash");
        create_topic(&quorum, "later").await;
        quorum.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_deleted_on_a_full_disk_after_any_number_of_starts() {
    let disk = killed(3).await;
    for _ in 0..5 {
        disk.limit_space(0);
        let quorum = start_and_register(&disk).await;
        quorum.shutdown().await;
        disk.crash(CrashLoss::Nothing);
    }

    disk.limit_space(0);
    let quorum = start_and_register(&disk).await;
    delete(&quorum, "t1").await.unwrap();
    quorum.shutdown().await;
    disk.crash(CrashLoss::Everything);
    let quorum = start(&disk).await;
    assert_eq!(topics(&quorum), ["t0", "t2"]);
    quorum.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_wants_to_join_does_not_block_deletions_on_a_full_disk() {
    let disk = killed(3).await;
    disk.limit_space(0);
    let quorum = start_and_register(&disk).await;
    let node = &quorum.inner.node;
    crate::quorum::join::handle_hello(node, Some(NodeId(77)), "127.0.0.1:1");

    for name in ["t0", "t1"] {
        let deletion =
            env::clock::timeout(std::time::Duration::from_secs(60), delete(&quorum, name));
        deletion.await.expect("the deletion is blocked").unwrap();
    }
    quorum.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_that_free_space_are_refused_last() {
    let disk = killed(3).await;
    disk.limit_space(0);
    let quorum = start_and_register(&disk).await;
    let mut created = 0;
    let refused = loop {
        match quorum.submit(create(&format!("more{created}"), 500)).await {
            Ok(Outcome::TopicsCreated(done)) if done[0].is_ok() => created += 1,
            Ok(other) => panic!("{other:?}"),
            Err(error) => break error,
        }
        assert!(created < 1000, "never refused");
    };

    assert_eq!(refused, QuorumError::Full);
    delete(&quorum, "t0").await.unwrap();
    // Submitted together with a refused operation, a deletion is still accepted.
    let (deleted, others) = tokio::join!(delete(&quorum, "t1"), quorum.submit(create("no", 500)));
    deleted.unwrap();
    assert_eq!(others, Err(QuorumError::Full));

    disk.remove_space_limit();
    create_topic(&quorum, "later").await;
    let known = topics(&quorum);
    quorum.shutdown().await;
    disk.crash(CrashLoss::Everything);

    let quorum = start_and_register(&disk).await;
    assert_eq!(topics(&quorum), known);
    assert_eq!(known.len(), created + 2);
    quorum.shutdown().await;
}

/// A power loss may undo the allocation, and released versions do not allocate space.
#[tokio::test(flavor = "multi_thread")]
async fn without_allocated_space_a_node_starts_and_waits_for_room() {
    let disk = killed(3).await;
    disk.crash(CrashLoss::Everything);
    disk.limit_space(0);
    let quorum = start_and_register(&disk).await;
    assert_eq!(topics(&quorum).len(), 3);
    assert_eq!(delete(&quorum, "t0").await, Err(QuorumError::Full));

    disk.remove_space_limit();
    delete(&quorum, "t0").await.unwrap();
    quorum.shutdown().await;
    disk.crash(CrashLoss::Everything);

    let quorum = start(&disk).await;
    assert_eq!(topics(&quorum), ["t1", "t2"]);
    assert!(quorum.image().broker(NODE).is_some());
    quorum.shutdown().await;
}

/// openraft drops the entries that a snapshot covers, and asks for that snapshot when another node
/// needs them.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_without_room_is_still_there_for_other_nodes() {
    let disk = killed(3).await;
    let quorum = start_and_register(&disk).await;
    delete(&quorum, "t0").await.unwrap();
    disk.limit_space(0);

    let raft = &quorum.inner.raft;
    raft.trigger().snapshot().await.unwrap();
    let built = raft
        .wait(Some(START_TIMEOUT))
        .metrics(|now| now.snapshot.is_some(), "snapshot")
        .await
        .unwrap();
    assert!(
        snapshot::read_newest(&*disk, Path::new("/metadata"))
            .unwrap()
            .is_none(),
        "the disk had room"
    );

    let offered = raft
        .get_snapshot()
        .await
        .unwrap()
        .expect("a snapshot to send");
    assert_eq!(offered.meta.last_log_id, built.snapshot);
    assert_eq!(
        snapshot::Snapshot::decode(&offered.snapshot)
            .unwrap()
            .image
            .topic_count(),
        2
    );
    quorum.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_that_a_full_disk_has_cut_short_is_no_damage_after_a_power_loss() {
    // With some of these counts, the start's frame no longer fits into the newest segment.
    for count in 0..24 {
        let disk = killed(count).await;
        disk.crash(CrashLoss::Everything);
        disk.fill_at(1);
        let quorum = start_and_register(&disk).await;
        disk.remove_space_limit();
        create_topic(&quorum, "last").await;
        quorum.shutdown().await;

        for seed in 0..8 {
            let crashed = Arc::new(disk.duplicate());
            crashed.crash(CrashLoss::Random(seed));
            let quorum = start(&crashed).await;
            assert_eq!(
                topics(&quorum).len(),
                count + 1,
                "{count} topics, seed {seed}"
            );
            quorum.shutdown().await;
        }
    }
}
