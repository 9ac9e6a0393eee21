//! Log and snapshot storage as openraft uses them, including openraft's own test suite.

use openraft::testing::log::{StoreBuilder, Suite};

use tokio::sync::oneshot;

use super::*;
use crate::quorum::opened::{OpenedFiles, StoredFiles};

#[tokio::test]
async fn snapshots_replace_the_log() {
    let test_dir = TestDir::new("snapshot");
    let config = QuorumConfig {
        snapshot_entries: 40,
        ..QuorumConfig::default()
    };
    let quorum = test_dir.try_start(config.clone()).await.unwrap();
    quorum.submit(register()).await.unwrap();
    for round in 0..100 {
        let id = create_topic(&quorum, "t").await;
        if round < 99 {
            quorum
                .submit(Operation::DeleteTopics { ids: vec![id] })
                .await
                .unwrap();
        }
        snapshots_done(&quorum, &config).await.unwrap();
    }
    let before = content(&quorum);
    quorum.shutdown().await;
    let snapshots = || -> Vec<String> {
        test_dir
            .names()
            .into_iter()
            .filter(|name| name.ends_with(".snapshot"))
            .collect()
    };
    assert_eq!(snapshots().len(), 2, "{:?}", test_dir.names());

    let quorum = test_dir.try_start(config.clone()).await.unwrap();
    assert_eq!(content(&quorum), before);
    quorum.shutdown().await;

    // With the newest snapshot damaged, the one before it and the log must give the same image.
    let newest = snapshots().pop().unwrap();
    test_dir.write(&newest, 100, b"damage");
    let quorum = test_dir.try_start(config).await.unwrap();
    assert_eq!(content(&quorum), before);
    quorum.shutdown().await;
}

#[tokio::test]
async fn log_size_triggers_a_snapshot() {
    let test_dir = TestDir::new("bytes");
    let config = QuorumConfig {
        snapshot_log_bytes: 50_000,
        ..QuorumConfig::default()
    };
    let quorum = test_dir.try_start(config).await.unwrap();
    for round in 0..5 {
        quorum
            .submit(alter(&round.to_string().repeat(20_000)))
            .await
            .unwrap();
    }

    quorum
        .inner
        .raft
        .wait(Some(START_TIMEOUT))
        .metrics(|now| now.snapshot.is_some(), "snapshot")
        .await
        .unwrap();
    quorum.shutdown().await;
}

struct Stores;

impl StoreBuilder<types::Types, LogStore, StateMachine, TestDir> for Stores {
    async fn build(
        &self,
    ) -> Result<(TestDir, LogStore, StateMachine), openraft::StorageError<types::Types>> {
        let test_dir = TestDir::new("suite");
        let opened = open_files(&test_dir);
        Ok((test_dir, opened.log, opened.state_machine))
    }
}

#[tokio::test]
async fn openraft_accepts_the_storage() {
    Suite::test_all(Stores).await.unwrap();
}

/// Recovery after truncations and after a snapshot past the end of the log.
#[tokio::test]
async fn truncated_entries_stay_truncated() {
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
    let test_dir = TestDir::new("taken-back");
    let blank = |term, index| types::Entry {
        log_id: types::log_id(term, NODE, index),
        payload: openraft::EntryPayload::Blank,
    };
    let ids = |log: &recovery::RecoveredLog| -> Vec<(u64, u64)> {
        log.entries
            .iter()
            .map(|entry| (entry.log_id.leader_id.term, entry.log_id.index))
            .collect()
    };
    let recovered = || recovery::recover(&*test_dir.env.disk, &test_dir.dir).unwrap();
    let mut opened = open_files(&test_dir);
    let log = &mut opened.log;
    log.blocking_append((0..10).map(|index| blank(1, index)))
        .await
        .unwrap();
    log.truncate_after(Some(types::log_id(1, NODE, 5)))
        .await
        .unwrap();
    assert_eq!(
        ids(&recovered()),
        (0..6).map(|index| (1, index)).collect::<Vec<_>>()
    );

    log.blocking_append((6..8).map(|index| blank(2, index)))
        .await
        .unwrap();
    log.truncate_after(Some(types::log_id(1, NODE, 2)))
        .await
        .unwrap();
    log.blocking_append([blank(3, 3)]).await.unwrap();
    assert_eq!(ids(&recovered()), [(1, 0), (1, 1), (1, 2), (3, 3)]);

    log.purge(types::log_id(3, NODE, 50)).await.unwrap();
    assert_eq!(ids(&recovered()), []);
    assert_eq!(recovered().last_log_id(), Some(types::log_id(3, NODE, 50)));

    log.blocking_append([blank(3, 51)]).await.unwrap();
    assert_eq!(ids(&recovered()), [(3, 51)]);
    // A missing segment in the middle is detected.
    test_dir
        .env
        .disk
        .remove_file(&segment::path(&test_dir.dir, 2))
        .unwrap();
    let missing = recovery::recover(&*test_dir.env.disk, &test_dir.dir);
    assert!(missing.is_err(), "{missing:?}");
    opened
        .writer
        .run(|done| WriterCommand::Stop { done })
        .await
        .unwrap();
}

/// A start purges up to a snapshot, if the crash came before openraft had truncated the log.
#[tokio::test]
async fn a_snapshot_of_a_later_term_replaces_a_longer_log() {
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
    let test_dir = TestDir::new("stale-tail");
    let blank = |term, index| types::Entry {
        log_id: types::log_id(term, NODE, index),
        payload: openraft::EntryPayload::Blank,
    };
    let mut opened = open_files(&test_dir);
    opened
        .log
        .blocking_append((0..10).map(|index| blank(1, index)))
        .await
        .unwrap();

    opened.log.purge(types::log_id(2, NODE, 5)).await.unwrap();
    opened.log.blocking_append([blank(2, 6)]).await.unwrap();

    let recovered = recovery::recover(&*test_dir.env.disk, &test_dir.dir).unwrap();
    let ids = Vec::from_iter(recovered.entries.iter().map(|entry| entry.log_id));
    assert_eq!(ids, [types::log_id(2, NODE, 6)]);
    opened
        .writer
        .run(|done| WriterCommand::Stop { done })
        .await
        .unwrap();
}

/// The files after a crash between writing a leader's snapshot and truncating the log.
#[tokio::test]
async fn a_node_starts_with_a_snapshot_of_a_later_term_inside_its_log() {
    let test_dir = TestDir::new("interrupted-install");
    let disk = &*test_dir.env.disk;
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let image = quorum.image();
    let voters = quorum
        .inner
        .raft
        .with_raft_state(|state| (**state.membership_state.effective()).clone())
        .await
        .unwrap();
    create_topic(&quorum, "revoked").await;
    quorum.shutdown().await;

    let snapshot = snapshot::Snapshot {
        last_log_id: Some(types::log_id(2, NODE, image.version())),
        voters,
        image,
    };
    crate::files::vote::write(disk, &test_dir.dir, &types::Vote::new(2, NODE)).unwrap();
    snapshot::write(
        disk,
        &test_dir.dir,
        snapshot.last_log_id,
        &snapshot.encode(),
    )
    .unwrap();

    let quorum = test_dir.start().await;
    assert!(quorum.image().topic("revoked").is_none());
    create_topic(&quorum, "t").await;
    quorum.shutdown().await;
}

/// Only a node that is alone may have deferred its vote.
#[tokio::test]
async fn a_vote_older_than_the_log_is_damage_once_there_are_other_members() {
    let test_dir = TestDir::new("old-vote");
    let disk = &*test_dir.env.disk;
    let stored_vote = || crate::files::vote::read(disk, &test_dir.dir).unwrap();
    let first_vote = types::Vote::new_committed(1, NODE);
    let set_back = || crate::files::vote::write(disk, &test_dir.dir, &first_vote).unwrap();
    for term in 1..=2 {
        test_dir.start().await.shutdown().await;
        assert_eq!(stored_vote(), Some(types::Vote::new_committed(term, NODE)));
    }

    set_back();
    let quorum = test_dir.start().await;
    assert_eq!(stored_vote(), Some(types::Vote::new_committed(3, NODE)));
    let raft = &quorum.inner.raft;
    raft.add_learner(
        NodeId(2),
        types::Voter::default(),
        /* blocking */ false,
    )
    .await
    .unwrap();
    quorum.shutdown().await;

    set_back();
    let refusal = StoredFiles::read(&test_dir.env, &test_dir.dir)
        .err()
        .unwrap();
    assert!(refusal.to_string().contains("vote is older"), "{refusal}");
}

#[test]
fn votes_and_log_ids_are_ordered_by_term_and_then_by_node() {
    use types::{Vote, log_id};
    let low = NodeId(1);
    let high = NodeId(2);
    assert!(Vote::new(1, low) < Vote::new_committed(1, low));
    assert!(Vote::new_committed(1, low) < Vote::new(1, high));
    assert!(Vote::new_committed(1, high) < Vote::new(2, low));
    assert!(log_id(1, low, 9) < log_id(1, high, 1));
    assert!(log_id(1, high, 9) < log_id(2, low, 1));
}

#[tokio::test]
async fn nothing_is_acknowledged_after_a_failed_sync() {
    let mut test_dir = TestDir::new("failing");
    let fails = Arc::new(std::sync::atomic::AtomicBool::new(false));
    test_dir.env.disk = Arc::new(Faulty {
        fails: fails.clone(),
        ..Faulty::new(test_dir.env.disk.clone())
    });

    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let before = content(&quorum);
    fails.store(true, Ordering::Relaxed);

    let result = quorum.submit(create("t", 1)).await;
    assert!(
        matches!(&result, Err(QuorumError::Storage { reason }) if reason.contains("the disk is gone")),
        "{result:?}"
    );

    fails.store(false, Ordering::Relaxed);
    let result = quorum.submit(create("u", 1)).await;
    assert!(
        matches!(result, Err(QuorumError::Storage { .. })),
        "{result:?}"
    );
    assert_eq!(
        content(&quorum),
        before,
        "an operation that was not durable became visible"
    );

    quorum.shutdown().await;
    // The disk works again. The failed entry may be there, but the later one was never written.
    let quorum = test_dir.start().await;
    assert!(quorum.image().topic("u").is_none());
    quorum.shutdown().await;
}

/// openraft does not wait for a snapshot in progress when it stops, and the thread that writes it
/// keeps running. Without the wait in `shutdown`, that thread could write into the directory of the
/// next process.
#[tokio::test]
async fn shutdown_waits_for_a_snapshot_in_progress() {
    let mut test_dir = TestDir::new("under-way");
    let (begun, is_written) = oneshot::channel();
    let (go_on, may_go_on) = oneshot::channel();
    let holding = Faulty::new(test_dir.env.disk.clone());
    *holding.hold.lock() = Some((begun, may_go_on));
    test_dir.env.disk = Arc::new(holding);
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    quorum.inner.raft.trigger().snapshot().await.unwrap();
    is_written.await.unwrap();

    // Everything else has stopped, and `shutdown` has had a chance to run.
    let the_rest = async {
        let probe = || {
            let (done, _) = oneshot::channel();
            WriterCommand::Purge {
                upto: types::log_id(0, NODE, 0),
                done,
            }
        };
        while quorum.inner.writer.send(probe()).is_ok() {
            tokio::task::yield_now().await;
        }
        tokio::task::yield_now().await;
    };
    let mut stop = std::pin::pin!(quorum.shutdown());
    tokio::select! {
        biased;
        () = &mut stop => panic!("shutdown returned while a snapshot was being written"),
        () = the_rest => {}
    }
    let snapshots = || {
        test_dir
            .names()
            .iter()
            .filter(|name| name.ends_with(".snapshot"))
            .count()
    };
    assert_eq!(snapshots(), 0);
    go_on.send(()).unwrap();
    stop.await;
    assert_eq!(snapshots(), 1, "{:?}", test_dir.names());

    // Work that arrives later finds the files closed.
    let late = quorum.inner.node.snapshots.run(|_| Ok(())).await;
    assert!(late.is_err());
}

/// An old snapshot that someone has already deleted is not an error.
#[test]
fn deleting_a_missing_snapshot_is_not_an_error() {
    let test_dir = TestDir::new("gone");
    let env = &test_dir.env;
    env.disk.create_dir_all(&test_dir.dir).unwrap();
    let vanishing = Faulty {
        vanishes: true,
        ..Faulty::new(env.disk.clone())
    };
    for index in 1..=4 {
        let last = Some(types::log_id(1, NODE, index));
        let kept = snapshot::write(&vanishing, &test_dir.dir, last, b"content").unwrap();
        assert_eq!(kept, (index > 1).then(|| index - 1));
    }
    assert_eq!(test_dir.names().len(), 2, "{:?}", test_dir.names());
}

fn open_files(TestDir { env, dir, .. }: &TestDir) -> OpenedFiles {
    let stored = StoredFiles::read(env, dir).unwrap();
    OpenedFiles::open(env, dir, stored, &QuorumConfig::default()).unwrap()
}
