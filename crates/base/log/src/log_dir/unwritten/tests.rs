//! Tests starts on a disk that another program fills. The disk becomes full at each possible
//! moment.

use std::path::Path;
use std::sync::Arc;

use env::sim::{CrashLoss, Sim, SimDisk};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};
use uuid::Uuid;

use crate::{AppendOrigin, JournalConfig, Log, LogConfig, LogDir, LogError};

const PARTITIONS: [(&str, u128); 4] = [("journaled", 1), ("synced", 2), ("rests", 3), ("large", 4)];

fn machine(disk: SimDisk) -> Sim {
    Sim {
        disk: Arc::new(disk),
        ..Sim::new(7)
    }
}

fn open(sim: &Sim) -> LogDir {
    let journal = JournalConfig {
        file_bytes: 64 << 10,
        ..JournalConfig::default()
    };
    let dir = LogDir::open_with(&sim.env(), Path::new("/data"), 1, None, journal);
    let dir = dir.unwrap_or_else(|error| panic!("cannot start: {error}"));
    dir.set_reserve(Some(0));
    dir
}

fn open_log(dir: &LogDir, topic: &str) -> Result<Arc<Log>, LogError> {
    let (_, id) = PARTITIONS
        .into_iter()
        .find(|(name, _)| *name == topic)
        .unwrap();
    dir.open_log(topic, 0, Uuid::from_u128(id), LogConfig::default())
}

fn append(log: &Log, value: &[u8]) {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(Timestamp(1), None, Some(value), &[]);
    let batch = batch.build().unwrap();
    log.append_as_leader(&batch, LeaderEpoch(0), AppendOrigin::Client)
        .unwrap();
    log.commit().unwrap();
}

/// The disk of a killed process. Each partition has three records, which were made durable in
/// different ways.
fn killed(loss: CrashLoss) -> SimDisk {
    let sim = machine(SimDisk::new());
    let dir = open(&sim);
    for (topic, _) in PARTITIONS {
        let log = open_log(&dir, topic).unwrap();
        let value = vec![b'x'; if topic == "large" { 20_000 } else { 100 }];
        append(&log, &value);
        append(&log, &value);
        match topic {
            "synced" => drop(log.sync().unwrap()),
            "rests" => log.close().unwrap(),
            _ => {}
        }

        let log = open_log(&dir, topic).unwrap();
        append(&log, &value);
    }

    sim.disk.crash(loss);
    sim.disk.duplicate()
}

fn check_all(dir: &LogDir, more: i64, story: &str) {
    for (topic, _) in PARTITIONS {
        let log = open_log(dir, topic).unwrap_or_else(|error| panic!("{story}: {topic}: {error}"));
        assert_eq!(log.log_end(), Offset(3 + more), "{story}: {topic}");
        let slice = log.read(Offset(0), Offset::MAX, usize::MAX).unwrap();
        let bytes = slice.load().unwrap();
        assert_eq!(
            records::batches(&bytes).count(),
            usize::try_from(3 + more).unwrap()
        );
        assert!(log.damaged_ranges().is_empty(), "{story}: {topic}");
    }
}

/// Counts the disk changes of a start and of the first use of every partition.
fn changes_of_a_start(killed: &SimDisk) -> u64 {
    let sim = machine(killed.duplicate());
    let before = sim.disk.change_count();
    let dir = open(&sim);
    check_all(&dir, 0, "with free space");
    sim.disk.change_count() - before
}

fn fill_at_each_change(loss: CrashLoss) {
    let killed = killed(loss);
    for nth in 1..=changes_of_a_start(&killed) + 1 {
        let story = format!("{loss:?}, full at change {nth}");
        let sim = machine(killed.duplicate());
        sim.disk.fill_at(nth);
        let dir = open(&sim);
        for (topic, _) in PARTITIONS {
            match open_log(&dir, topic) {
                Ok(log) => assert_eq!(log.log_end(), Offset(3), "{story}: {topic}"),
                Err(error) => assert!(error.is_full(), "{story}: {topic}: {error}"),
            }
        }
        let _ = dir.checkpoint();
        assert!(
            dir.fatal_error().is_none(),
            "{story}: {:?}",
            dir.fatal_error()
        );

        // Kill the process on the full disk, and start it again with free space.
        let again = machine(sim.disk.duplicate());
        again.disk.crash(CrashLoss::Random(nth));
        check_all(&open(&again), 0, &format!("{story}, again"));

        // Alternatively, free space without a restart.
        sim.disk.remove_space_limit();
        dir.measure_space();
        check_all(&dir, 0, &story);
        PARTITIONS
            .iter()
            .for_each(|(topic, _)| append(&open_log(&dir, topic).unwrap(), b"more"));
        dir.checkpoint().unwrap();
        drop(dir);
        sim.disk.crash(CrashLoss::Everything);
        check_all(&open(&sim), 1, &format!("{story}, later"));
    }
}

#[test]
fn a_start_on_a_full_disk_loses_nothing_after_a_kill() {
    fill_at_each_change(CrashLoss::Nothing);
}

#[test]
fn a_start_on_a_full_disk_loses_nothing_after_a_power_loss() {
    fill_at_each_change(CrashLoss::Everything);
}

#[test]
fn deletion_works_if_the_disk_was_full_before_the_start() {
    for loss in [CrashLoss::Nothing, CrashLoss::Everything] {
        let sim = machine(killed(loss));
        sim.disk.limit_space(0);
        let dir = open(&sim);
        dir.delete_partition("large", 0).unwrap();
        assert!(dir.fatal_error().is_none());

        match open_log(&dir, "journaled") {
            Ok(_) => {}
            // The loss of power already took everything that the deletion would have freed.
            Err(error) => assert!(error.is_full() && loss == CrashLoss::Everything, "{error}"),
        }

        sim.disk.remove_space_limit();
        dir.measure_space();
        append(&open_log(&dir, "journaled").unwrap(), b"more");
        drop(dir);
        sim.disk.crash(CrashLoss::Everything);
        let dir = open(&sim);
        assert!(
            dir.is_unused("large", Uuid::from_u128(4), 0),
            "it is gone for good"
        );
        assert_eq!(open_log(&dir, "journaled").unwrap().log_end(), Offset(4));
    }
}
