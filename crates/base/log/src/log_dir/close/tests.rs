//! Tests closing logs: many at once, during a checkpoint, and on a failing or full disk.

use std::path::Path;

use env::Disk;
use env::sim::{CrashLoss, Sim};
use parking_lot::Mutex;
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use uuid::Uuid;

use super::*;
use crate::{AppendOrigin, DurableListener, LogConfig};

const DATA: &str = "/data";
const TOPIC: Uuid = Uuid::from_u128(9);

fn open(sim: &Sim) -> Arc<LogDir> {
    Arc::new(LogDir::open(&sim.env(), Path::new(DATA), 1).unwrap())
}

fn log(dir: &LogDir, partition: i32) -> Arc<Log> {
    dir.open_log("t", partition, TOPIC, LogConfig::default())
        .unwrap()
}

fn append(sim: &Sim, log: &Log) {
    append_in(sim, log, 0);
}

fn append_in(sim: &Sim, log: &Log, epoch: i32) {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(Timestamp(sim.env().clock.wall_ms()), None, Some(b"v"), &[]);
    log.append_as_leader(
        &batch.build().unwrap(),
        LeaderEpoch(epoch),
        AppendOrigin::Client,
    )
    .unwrap();
}

/// Creates `count` partitions with one record each, which is durable only in the journal.
fn journaled(count: usize) -> (Sim, Arc<LogDir>) {
    let sim = Sim::new(1);
    let dir = open(&sim);
    for partition in 0..i32::try_from(count).unwrap() {
        append(&sim, &log(&dir, partition));
    }
    dir.commit_journal().unwrap();
    (sim, dir)
}

/// Checks that all partitions are undamaged after a restart and end at `end`.
fn check_whole(sim: &Sim, count: usize, end: Offset, story: &str) {
    let dir = open(sim);
    for partition in 0..i32::try_from(count).unwrap() {
        let log = log(&dir, partition);
        let known = (log.log_end(), log.damaged_ranges().len());
        assert_eq!(known, (end, 0), "{partition} of {count} {story}");
    }
}

/// Records the order in which logs are closed.
#[derive(Debug, Default)]
struct Order(Mutex<Vec<Arc<str>>>);

impl DurableListener for Order {
    fn on_durable(&self, _end: Offset) {}
    fn on_sync_failed(&self, _error: &LogError) {}
    fn on_idle_close(&self, log: &Log) {
        self.0.lock().push(log.dir().to_string_lossy().into());
    }
}

/// Closing or syncing many logs takes the locks of all of them. If two threads did so in different
/// orders, they would deadlock.
#[test]
fn the_locks_of_many_logs_are_taken_in_the_order_of_their_keys() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let order = Arc::new(Order::default());
    let listener: Arc<dyn DurableListener> = order.clone();

    // The log with the highest key was used least recently.
    for partition in (100..200).rev() {
        let log = log(&dir, partition);
        log.set_listener(Arc::downgrade(&listener));
        append(&sim, &log);
    }

    dir.close_least_recently_used((TOPIC, 0));
    let order = order.0.lock().clone();
    assert!(
        order.len() > INDIVIDUAL_SYNCS_MAX,
        "{} were closed",
        order.len()
    );
    assert!(order.is_sorted(), "{order:?}");
}

/// A thread that waits for an idle log serves nobody else. If the disk hangs, the node would go
/// silent.
#[test]
fn an_idle_log_takes_appends_until_it_is_synced() {
    for count in [1, INDIVIDUAL_SYNCS_MAX + 1] {
        for nth in 1.. {
            let (sim, dir) = journaled(count);
            dir.close_idle_logs();

            let other = dir.clone();
            let idle = dir.open_logs().remove(0);
            let was_blocked = Arc::new(Mutex::new(None));
            let noted = was_blocked.clone();
            sim.disk.stall_sync(
                nth,
                Box::new(move |_| {
                    let is_blocked =
                        idle.is_closed() || !other.logs.lock().in_transition.is_empty();
                    *noted.lock() = Some(is_blocked);
                    if !is_blocked {
                        append(&Sim::new(1), &log(&other, 0));
                    }
                }),
            );
            dir.close_idle_logs();

            let ends = Vec::from_iter(dir.open_logs().iter().map(|log| log.log_end()));
            let Some(was_blocked) = *was_blocked.lock() else {
                assert!(
                    nth > 1 && ends.is_empty(),
                    "{count} logs, {} syncs: {ends:?}",
                    nth - 1
                );
                break;
            };
            assert!(
                !was_blocked,
                "sync {nth} of {count} logs would hold up an append"
            );
            assert_eq!(ends, [Offset(2)], "only the log that was used stays open");

            dir.commit_journal().unwrap();
            drop(dir);
            sim.disk.crash(CrashLoss::Everything);
            check_whole(
                &sim,
                1,
                Offset(2),
                &format!("after an append in sync {nth}"),
            );
        }
    }
}

/// A log that is used while an earlier batch is being closed is not idle any more.
#[test]
fn logs_can_be_opened_while_others_are_being_closed() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let count = i32::try_from(2 * IDLE_CLOSE_BATCH_MIN + 10).unwrap();
    (0..count).for_each(|partition| append(&sim, &log(&dir, partition)));
    dir.commit_journal().unwrap();
    dir.close_idle_logs();
    assert_eq!(
        dir.open_logs().len(),
        2 * IDLE_CLOSE_BATCH_MIN + 10,
        "they were just used"
    );

    // While the first batch is being closed, use a log of a later batch.
    let other = dir.clone();
    sim.disk.stall_sync(
        1,
        Box::new(move |_| append(&Sim::new(1), &log(&other, count - 1))),
    );
    dir.close_idle_logs();
    let left = dir.open_logs();
    assert_eq!(
        left.len(),
        1,
        "the log that was used in the meantime stays open"
    );
    assert_eq!(left[0].log_end(), Offset(2));
    dir.close_idle_logs();
    assert_eq!(dir.open_logs().len(), 0);
}

/// The journal is needed until a log that is being closed is synced.
#[test]
fn a_checkpoint_during_a_close_does_not_release_the_journal() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let closing = log(&dir, 0);
    append(&sim, &closing);
    assert_eq!(closing.commit().unwrap(), Offset(1));
    let other = dir.clone();
    let disk = sim.disk.clone();
    sim.disk.stall_sync(
        1,
        Box::new(move |_| {
            other.checkpoint().unwrap();
            disk.crash(CrashLoss::Everything);
        }),
    );
    dir.close_log(&closing);
    drop((closing, dir));

    let log = log(&open(&sim), 0);
    assert_eq!((log.log_end(), log.damaged_ranges().len()), (Offset(1), 0));
}

type Close = fn(&LogDir);

/// Few logs and many, closed because they are idle, and without the sync ahead that idle logs get.
const CLOSES: [(usize, Close); 4] = [
    (1, LogDir::close_idle_logs),
    (INDIVIDUAL_SYNCS_MAX + 1, LogDir::close_idle_logs),
    (1, |dir| dir.close_and_unload(dir.open_logs_with_keys())),
    (INDIVIDUAL_SYNCS_MAX + 1, |dir| {
        dir.close_and_unload(dir.open_logs_with_keys());
    }),
];

/// The journal is also needed if a log could not be closed.
#[test]
fn a_log_that_cannot_be_closed_is_synced_by_the_next_checkpoint() {
    for (count, close) in CLOSES {
        let (sim, dir) = journaled(count);
        dir.close_idle_logs();
        // There is no space for index files.
        sim.disk.limit_space(0);
        close(&dir);
        sim.disk.limit_space(1 << 30);
        dir.checkpoint().unwrap();
        drop(dir);
        sim.disk.crash(CrashLoss::Everything);

        check_whole(&sim, count, Offset(1), "");
    }
}

/// After a failed sync, the page cache looks fine, but only the journal has the records.
#[test]
fn a_close_that_fences_the_directory_keeps_the_journal() {
    for (count, close) in CLOSES {
        let (sim, dir) = journaled(count);
        dir.close_idle_logs();
        sim.disk.fail_sync(1);
        close(&dir);
        assert!(dir.fatal_error().is_some());
        // Periodic work continues. It may fail, but must not lose anything.
        let _ = dir.checkpoint();
        let _ = dir.close();
        drop(dir);
        sim.disk.crash(CrashLoss::Everything);

        check_whole(&sim, count, Offset(1), "");
    }
}

/// A checkpoint keeps the journal if none of many logs can be synced.
#[test]
fn a_checkpoint_that_syncs_nothing_keeps_the_journal() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let count = i32::try_from(INDIVIDUAL_SYNCS_MAX).unwrap() + 2;
    let logs: Vec<_> = (0..count).map(|partition| log(&dir, partition)).collect();
    logs.iter().for_each(|log| append(&sim, log));
    dir.commit_journal().unwrap();
    sim.disk.fail_sync(1);
    assert!(logs[0].sync().is_err());
    assert!(dir.checkpoint().is_err(), "the log directory is fenced");
    drop((logs, dir));
    sim.disk.crash(CrashLoss::Everything);

    let dir = open(&sim);
    for partition in 0..count {
        assert_eq!(log(&dir, partition).log_end(), Offset(1), "{partition}");
    }
}

/// Running out of file descriptors during a sync is not a disk failure. The next sync does what is
/// left.
#[test]
fn a_sync_without_free_descriptors_is_completed_by_the_next() {
    let config = LogConfig {
        segment_bytes: 100,
        ..LogConfig::default()
    };
    let many = i32::try_from(INDIVIDUAL_SYNCS_MAX).unwrap() + 2;
    for (count, opened) in (0..25).map(|n| (1, n)).chain((0..25).map(|n| (many, n))) {
        let sim = Sim::new(1);
        let dir = open(&sim);
        let open = |n| dir.open_log("t", n, TOPIC, config.clone()).unwrap();
        let logs: Vec<_> = (0..count).map(open).collect();
        logs.iter().for_each(|log| append(&sim, log));
        dir.commit_journal().unwrap();
        dir.checkpoint().unwrap();

        // Each log has another segment now.
        logs.iter().for_each(|log| append(&sim, log));
        dir.commit_journal().unwrap();
        // Hold files open, so that only a few more can be opened.
        let path = Path::new(DATA).join("t-0/partition.metadata");
        let held: Vec<_> = (0..300 - count - opened)
            .map_while(|_| sim.disk.open(&path, env::disk::OpenMode::Read).ok())
            .collect();
        sim.disk.limit_open_files(300 / 5 * 3);

        let failed = dir.checkpoint().is_err();
        assert!(
            dir.fatal_error().is_none(),
            "{count} logs, {opened} files: {:?}",
            dir.fatal_error()
        );
        drop(held);
        sim.disk.limit_open_files(1000);
        dir.checkpoint().unwrap();
        drop((logs, dir));
        sim.disk.crash(CrashLoss::Everything);
        let logs = usize::try_from(count).unwrap();
        check_whole(&sim, logs, Offset(2), &format!("{opened} files, {failed}"));
    }
}

/// Anyone who holds a log that could not be closed can continue to use it.
#[test]
fn a_log_that_cannot_be_closed_stays_open() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let log = log(&dir, 0);
    append(&sim, &log);
    sim.disk.limit_space(0);
    assert!(log.close().unwrap_err().is_full());

    sim.disk.limit_space(1 << 40);
    dir.measure_space();
    append(&sim, &log);
    assert!(Arc::ptr_eq(&log, &self::log(&dir, 0)));

    dir.close().unwrap();
    drop((log, dir));
    let dir = open(&sim);
    assert!(dir.was_clean());
    assert_eq!(self::log(&dir, 0).log_end(), Offset(2));
}

/// Otherwise the files would stay until the partition is used again.
#[test]
fn closing_a_log_removes_the_files_of_deleted_segments() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let config = LogConfig {
        segment_bytes: 100,
        retention_bytes: Some(1),
        ..LogConfig::default()
    };
    let partitions = i32::try_from(INDIVIDUAL_SYNCS_MAX).unwrap() + 5;
    let logs: Vec<_> = (0..partitions)
        .map(|partition| dir.open_log("t", partition, TOPIC, config.clone()).unwrap())
        .collect();

    for log in &logs {
        (0..3).for_each(|_| append(&sim, log));
        assert_eq!(log.sync().unwrap(), Offset(3));
        assert!(log.apply_retention().unwrap().segments_deleted > 0);
    }

    let left = || -> Vec<String> {
        let files = |n: i32| {
            sim.disk
                .read_dir(&Path::new(DATA).join(format!("t-{n}")))
                .unwrap()
        };
        let names = (0..partitions).flat_map(files).map(|entry| entry.name);
        names
            .filter(|name| name.ends_with(crate::names::DELETED))
            .collect()
    };
    assert!(!left().is_empty(), "the files are removed after a delay");

    // Close one log alone, and all others together.
    dir.close_log(&logs[0]);
    drop(logs);
    dir.close().unwrap();
    assert_eq!(left(), Vec::<String>::new());
}

/// The journal is still needed for its records, but its earlier marks are outdated. Those of a
/// truncation would lower newer ones.
#[test]
fn a_catalogue_that_keeps_the_journal_overrides_its_older_marks() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let log = log(&dir, 0);
    (0..3).for_each(|_| append(&sim, &log));
    log.sync().unwrap();
    log.truncate_to(Offset(1)).unwrap();
    append(&sim, &log);
    log.commit().unwrap();
    log.sync().unwrap();
    dir.write_catalogue(dir.journal.begin_replay_point(), JournalEntries::Retain)
        .unwrap();

    // Another truncation is newer than the catalogue.
    append(&sim, &log);
    log.sync().unwrap();
    let marks = |dir: &LogDir| dir.logs.lock().catalogue.get((TOPIC, 0)).unwrap().offsets;
    let restarted = |sim: &Sim| {
        let copy = Sim {
            disk: Arc::new(sim.disk.duplicate()),
            ..Sim::new(2)
        };
        copy.disk.crash(CrashLoss::Nothing);
        open(&copy)
    };
    let known = marks(&restarted(&sim));
    assert_eq!(
        (known.recovery_point, known.durable_end),
        (Offset(2), Offset(3))
    );

    log.truncate_to(Offset(1)).unwrap();
    let known = marks(&restarted(&sim));
    assert_eq!(
        (known.recovery_point, known.durable_end),
        (Offset(1), Offset(1))
    );
}

/// A log that was closed before the failure is intact and can be opened for reading.
#[test]
fn logs_closed_before_a_failure_can_still_be_read() {
    let mut read = 0;
    for nth in 1..30 {
        let (sim, dir) = journaled(2);
        sim.disk.fail_write(nth);
        dir.close_and_unload(dir.open_logs_with_keys());
        if dir.fatal_error().is_none() {
            break;
        }

        for key in [0, 1].map(|partition| (TOPIC, partition)) {
            if dir.log(key.0, key.1).is_none() {
                let log = log(&dir, key.1);
                let slice = log.read(Offset(0), Offset(1), 1 << 20).unwrap();
                assert!(!slice.load().unwrap().is_empty(), "at write {nth}");
                read += 1;
            }
        }
    }
    assert!(
        read > 0,
        "the log directory never failed between two closes"
    );
}

/// Describes the producers, epochs and timestamp lookups of a log.
fn describe(log: &Log) -> String {
    let producers = log.active_producers();
    let epochs = log.epochs.read().clone();
    let now = log.env.clock.wall_ms();
    let time = |ago: i64| {
        log.offset_for_time(Timestamp(now - ago * 1000), log.log_end())
            .unwrap()
    };
    let times: Vec<_> = (0..12).map(time).collect();
    let all = log
        .read(Offset(0), Offset::MAX, usize::MAX)
        .unwrap()
        .load()
        .unwrap();
    format!("{producers:?} {epochs:?} {times:?} {}", all.len())
}

/// The next open scans the few batches of a small log, which is cheaper than writing three files.
#[test]
fn closing_a_small_log_writes_no_files() {
    let config = LogConfig {
        close_index_bytes: 1500,
        index_interval_bytes: 100,
        ..LogConfig::default()
    };
    let open_log = |dir: &LogDir, n| dir.open_log("t", n, TOPIC, config.clone()).unwrap();
    for count in [1, i32::try_from(INDIVIDUAL_SYNCS_MAX).unwrap() + 1] {
        let sim = Sim::new(1);
        let names = || {
            let names = sim.disk.read_dir(&Path::new(DATA).join("t-0")).unwrap();
            names
                .into_iter()
                .map(|entry| entry.name)
                .collect::<Vec<_>>()
        };
        let mut sequence = 0;
        let mut append_each = |dir: &LogDir| {
            for n in 0..count {
                let builder = BatchBuilder::new(Codec::None);
                let mut batch = builder.producer(ProducerId(7), ProducerEpoch(0), sequence);
                batch.push(
                    Timestamp(sim.env().clock.wall_ms()),
                    None,
                    Some(&[7; 200]),
                    &[],
                );
                let batch = batch.build().unwrap();
                let epoch = LeaderEpoch(sequence / 2);
                open_log(dir, n)
                    .append_as_leader(&batch, epoch, AppendOrigin::Client)
                    .unwrap();
            }
            sim.clock.advance(std::time::Duration::from_secs(1));
            sequence += 1;
        };

        let mut appended = 0;
        let mut snapshots = std::collections::BTreeSet::new();
        for life in 0..12 {
            let dir = open(&sim);
            assert!(dir.was_clean() || life == 0);
            append_each(&dir);
            appended += 1;
            let before = describe(&open_log(&dir, 0));
            dir.close().unwrap();
            drop(dir);
            sim.disk.crash(CrashLoss::Everything);
            let names = names();
            snapshots.extend(
                names
                    .iter()
                    .filter(|name| name.ends_with(".snapshot"))
                    .cloned(),
            );
            assert_eq!(names.len() == 2, life < 5, "{life}: {names:?}");

            let dir = open(&sim);
            let log = open_log(&dir, 0);
            assert_eq!(
                (log.log_end(), describe(&log)),
                (Offset(appended), before),
                "{life}"
            );
            // Closing a log that was only read writes nothing new.
            dir.close().unwrap();
            assert!(
                sim.disk.read_dir(&log.dir).unwrap().len() <= names.len(),
                "{life}"
            );
        }
        // A snapshot is written each time the log has grown enough.
        assert_eq!(snapshots.len(), 2, "{snapshots:?}");
    }
}

/// Each start begins an epoch in every log that is opened. An epoch without records is not written,
/// and is unknown to the next start.
#[test]
fn a_stop_without_new_records_writes_nothing() {
    for count in [1, INDIVIDUAL_SYNCS_MAX + 1] {
        let (sim, dir) = journaled(count);
        dir.close().unwrap();
        let each = |dir: &LogDir, see: &dyn Fn(&Log)| {
            (0..i32::try_from(count).unwrap()).for_each(|partition| see(&log(dir, partition)));
        };

        for epoch in 1..3 {
            let dir = open(&sim);
            let before = sim.disk.change_count();
            each(&dir, &|log| log.begin_epoch(LeaderEpoch(epoch)).unwrap());
            dir.close().unwrap();
            // The stop removes `.in-use`, and syncs the directory.
            assert_eq!(
                sim.disk.change_count() - before,
                2,
                "{count} logs, epoch {epoch}"
            );
        }

        let dir = open(&sim);
        each(&dir, &|log| {
            log.begin_epoch(LeaderEpoch(3)).unwrap();
            append_in(&sim, log, 3);
        });
        dir.commit_journal().unwrap();
        dir.close().unwrap();
        drop(dir);
        sim.disk.crash(CrashLoss::Everything);
        each(&open(&sim), &|log| {
            let known: Vec<_> = (0..2)
                .map(|offset| log.epoch_for_offset(Offset(offset)))
                .collect();
            assert_eq!(known, [Some(LeaderEpoch(0)), Some(LeaderEpoch(3))]);
        });
    }
}

#[test]
fn no_more_logs_are_opened_while_room_is_being_made() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    sim.disk.limit_open_files(60);
    (0..60).for_each(|partition| append(&sim, &log(&dir, partition)));
    sim.disk.stall_syncs(true);

    let opened = std::thread::scope(|scope| {
        scope.spawn(|| log(&dir, 60));
        while dir.logs.lock().closing_batches == 0 {
            env::thread::yield_now();
        }
        scope.spawn(|| (61..70).for_each(|partition| drop(log(&dir, partition))));
        env::thread::pause(std::time::Duration::from_millis(200));
        let opened = dir.open_count();
        sim.disk.stall_syncs(false);
        opened
    });
    assert_eq!(opened, 61);
}

#[test]
fn a_crash_is_noticed_when_only_a_reopened_relaxed_log_has_changed() {
    for (loss, rolls) in [
        (CrashLoss::Everything, false),
        (CrashLoss::Nothing, false),
        (CrashLoss::Nothing, true),
    ] {
        let keeps_record = matches!(loss, CrashLoss::Nothing);
        let (sim, dir) = journaled(2);
        dir.close().unwrap();

        let dir = open(&sim);
        let segment_bytes = if rolls { 100 } else { 1_000 };
        let relaxed = LogConfig {
            durability: crate::Durability::Relaxed,
            segment_bytes,
            ..LogConfig::default()
        };
        append(&sim, &dir.open_log("t", 0, TOPIC, relaxed).unwrap());
        drop(dir);
        sim.disk.crash(loss);

        let dir = open(&sim);
        assert!(!dir.was_clean());
        assert_eq!(
            dir.needs_recovery(TOPIC, 0),
            keeps_record,
            "the reopened log, with rolls: {rolls}"
        );
        assert!(
            dir.closed_log_state(TOPIC, 1).is_some(),
            "the other log needs no recovery"
        );
    }
}
