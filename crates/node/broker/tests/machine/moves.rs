//! Moves of a partition between log directories: under load, cancelled, and with a fault at every
//! step.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, LogDirMoveError, TopicRef};
use env::sim::{CrashLoss, Sim};
use log::{AppendOrigin, LogConfig, LogDir, PartitionTransfer, TransferProgress, Unthrottled};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};

use crate::log_dirs::{A, B, dir_of, start, write};
use crate::{broker, config, count, create};

async fn until(mut is_done: impl FnMut() -> bool) {
    let wait = async {
        while !is_done() {
            env::clock::sleep(Duration::from_millis(1)).await;
        }
    };
    env::clock::timeout(Duration::from_secs(120), wait)
        .await
        .expect("it happens in time");
}

fn is_moving(broker: &Broker) -> bool {
    let replica = broker
        .topic(TopicRef::Name("t"))
        .expect("the topic")
        .replica(0);
    replica.is_some_and(|replica| {
        broker.moves().pending_move_of(&replica).is_some() || replica.is_stopped()
    })
}

/// The number of directories of the partition, finished or not.
fn copies(sim: &Sim, dir: &str) -> usize {
    let entries = sim
        .env()
        .disk
        .read_dir(Path::new(dir))
        .expect("a directory");
    entries
        .iter()
        .filter(|entry| entry.name.starts_with("t-0"))
        .count()
}

/// A node whose partition has moved from A to B, with one record from each. A's journal still knows
/// it.
async fn moved_once(sim: &Sim) -> Arc<Broker> {
    let broker = start(sim, &[A, B]).await;
    create(&broker, "t", 1, &[("segment.bytes", "1048576")]).await;
    write(&broker, "t", 0, "in a").await.expect("taken");
    broker
        .moves()
        .move_replica("t", 0, Path::new(B))
        .expect("it begins");
    until(|| !is_moving(&broker) && copies(sim, A) == 0).await;
    write(&broker, "t", 0, "in b").await.expect("taken");
    broker
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_acknowledged_during_moves_survive_a_crash() {
    let sim = Sim::new(71);
    let broker = moved_once(&sim).await;
    let large = "x".repeat(600_000);
    let mut end = 2;
    for dir in [A, B, A] {
        write(&broker, "t", 0, &large).await.expect("taken");
        broker
            .moves()
            .move_replica("t", 0, Path::new(dir))
            .expect("it begins");
        while is_moving(&broker) {
            match write(&broker, "t", 0, "meanwhile").await {
                Ok(offset) => end = offset.0 + 1,
                Err(_) => env::clock::sleep(Duration::from_millis(1)).await,
            }
        }

        assert_eq!(dir_of(&broker, "t", 0).as_deref(), Some(dir));
        let next = write(&broker, "t", 0, "after").await.expect("taken").0;
        assert!(next >= end, "offset {next} was acknowledged twice");
        end = next + 1;
    }

    sim.disk.crash(CrashLoss::Everything);
    broker.stop().await;
    let broker = start(&sim, &[A, B]).await;
    assert_eq!(
        (count(&broker, "t", 0), dir_of(&broker, "t", 0).as_deref()),
        (end, Some(A))
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_at_any_step_of_a_move_loses_nothing() {
    for step in 1.. {
        let sim = Sim::new(step);
        let broker = moved_once(&sim).await;
        sim.disk.stop_at(step);
        let _ = broker.moves().move_replica("t", 0, Path::new(A));
        until(|| sim.disk.stopped() || copies(&sim, B) == 0).await;

        let has_stopped = sim.disk.stopped();
        sim.disk.crash(if step % 2 == 0 {
            CrashLoss::Everything
        } else {
            CrashLoss::Random(step)
        });
        broker.stop().await;
        let broker = start(&sim, &[A, B]).await;
        until(|| !is_moving(&broker)).await;
        assert_eq!(count(&broker, "t", 0), 2, "step {step}");
        assert_eq!(
            write(&broker, "t", 0, "next").await.ok(),
            Some(Offset(2)),
            "step {step}"
        );

        until(|| copies(&sim, A) + copies(&sim, B) == 1).await;
        broker.stop().await;
        if !has_stopped {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_that_is_cancelled_or_fails_leaves_the_partition_in_use() {
    let sim = Sim::new(72);
    let slow = ("replica.alter.log.dirs.io.max.bytes.per.second", "1");
    let config = config(&[("log.dirs", &[A, B].join(",")), slow]);
    let broker = Broker::start(sim.env(), config, Vec::new())
        .await
        .expect("the node starts");
    create(&broker, "t", 1, &[]).await;
    assert_eq!(
        broker.moves().move_replica("t", 1, Path::new(B)),
        Err(LogDirMoveError::NoReplica)
    );
    assert_eq!(
        broker.moves().move_replica("t", 0, Path::new("/x")),
        Err(LogDirMoveError::UnknownDirectory)
    );
    write(&broker, "t", 0, "small").await.expect("taken");
    // This fails the last step of the copy, after the replica has resigned.
    let blocker = Path::new(B).join("catalogue.tmp");
    sim.env().disk.create_dir_all(&blocker).expect("created");
    broker
        .moves()
        .move_replica("t", 0, Path::new(B))
        .expect("it begins");
    until(|| !is_moving(&broker) && copies(&sim, B) == 0).await;
    sim.env().disk.remove_dir_all(&blocker).expect("removed");

    write(&broker, "t", 0, &"x".repeat(1_000_000))
        .await
        .expect("taken");
    broker
        .moves()
        .move_replica("t", 0, Path::new(B))
        .expect("it begins");
    until(|| copies(&sim, B) == 1).await;
    broker
        .moves()
        .move_replica("t", 0, Path::new(A))
        .expect("it is cancelled");
    until(|| copies(&sim, B) == 0).await;
    assert_eq!(
        (count(&broker, "t", 0), dir_of(&broker, "t", 0).as_deref()),
        (2, Some(A))
    );
    broker.stop().await;
}

#[test]
fn a_copy_follows_a_log_that_is_truncated_and_written_again() {
    let env = Sim::new(73).env();
    let [source, target] = [A, B].map(|dir| LogDir::open(&env, Path::new(dir), 1).expect("opened"));
    let id = uuid::Uuid::from_u128(1);
    let config = LogConfig {
        segment_bytes: 250,
        ..LogConfig::default()
    };
    let log = source.open_log("t", 0, id, config.clone()).expect("opened");
    let append = |epoch, times| {
        let mut batch = BatchBuilder::new(Codec::None);
        let batch = batch
            .push(Timestamp(env.clock.wall_ms()), None, Some(b"v"), &[])
            .build()
            .expect("a batch");
        for _ in 0..times {
            log.append_as_leader(&batch, LeaderEpoch(epoch), AppendOrigin::Client)
                .expect("taken");
        }
        log.sync().expect("synced");
    };

    append(1, 12);
    let mut transfer = PartitionTransfer::begin(&target, "t", id, 0).expect("it begins");
    assert_eq!(
        transfer
            .catch_up(&log, &Unthrottled, &TransferProgress::default())
            .ok(),
        Some(0)
    );

    log.truncate_to(Offset(4)).expect("truncated");
    append(2, 3);
    log.advance_log_start(Offset(1)).expect("advanced");
    transfer.finish(&source, &log).expect("finished");

    let files = |dir: &str| {
        let dir = Path::new(dir).join("t-0");
        let entries = env.disk.read_dir(&dir).expect("listed").into_iter();
        entries
            .map(|entry| (env.disk.read(&dir.join(&entry.name), 1000).ok(), entry.name))
            .collect::<Vec<_>>()
    };

    assert_eq!(files(A), files(B));
    let copy = target.open_log("t", 0, id, config).expect("opened");
    assert_eq!((copy.log_start(), copy.log_end()), (Offset(1), Offset(7)));
    assert_eq!(
        copy.end_offset_for_epoch(LeaderEpoch(1)),
        Some((LeaderEpoch(1), Offset(4)))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_goes_on_after_a_crash() {
    let sim = Sim::new(74);
    let slow = ("replica.alter.log.dirs.io.max.bytes.per.second", "1");
    let config = config(&[("log.dirs", &[A, B].join(",")), slow]);
    let broker = Broker::start(sim.env(), config, Vec::new())
        .await
        .expect("the node starts");
    create(&broker, "t", 1, &[]).await;
    write(&broker, "t", 0, &"x".repeat(1_000_000))
        .await
        .expect("taken");
    broker
        .moves()
        .move_replica("t", 0, Path::new(B))
        .expect("it begins");
    until(|| copies(&sim, B) == 1).await;
    sim.disk.crash(CrashLoss::Everything);
    broker.stop().await;

    let broker = start(&sim, &[A, B]).await;
    until(|| copies(&sim, A) == 0 && !sim.env().disk.exists(&Path::new(B).join("moves"))).await;
    assert_eq!(
        (count(&broker, "t", 0), dir_of(&broker, "t", 0).as_deref()),
        (1, Some(B))
    );
    broker.stop().await;
}
