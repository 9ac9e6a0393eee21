//! Tests how the files of deleted partitions are removed, and what delays that.

use env::disk::OpenMode;
use env::sim::{CrashLoss, Sim};
use env::{Disk, File};

use super::*;
use crate::LogConfig;
use crate::testing::{Bench, TOPIC};

/// A partition with a sealed and an active segment. Each takes three truncation steps.
fn bench() -> Bench {
    let bench = Bench::new(LogConfig {
        segment_bytes: 200,
        ..LogConfig::default()
    });
    bench.append_times(2, &"x".repeat(90));
    bench.log.sync().unwrap();
    let sizes: Vec<u32> = bench
        .log
        .segments
        .load()
        .iter()
        .map(|segment| segment.end().size)
        .collect();
    assert!(
        sizes.len() == 2 && sizes.iter().all(|size| (150..200).contains(size)),
        "{sizes:?}"
    );
    bench
}

fn delete(bench: Bench) -> (Sim, Arc<LogDir>) {
    let Bench { sim, dir, log } = bench;
    drop(log);
    dir.delete_partitions("t", TOPIC, &[0]).unwrap();
    (sim, dir)
}

fn doomed(sim: &Sim) -> Vec<PathBuf> {
    let entries = sim.disk.read_dir(Path::new("/data")).unwrap();
    let doomed = entries
        .into_iter()
        .filter(|entry| entry.name.ends_with(names::DELETED_DIR));
    doomed
        .map(|entry| Path::new("/data").join(entry.name))
        .collect()
}

#[test]
fn files_of_a_deleted_partition_shrink_before_they_are_removed() {
    let (sim, dir) = delete(bench());
    assert!(!sim.disk.exists(Path::new("/data/t-0")));
    assert_eq!(
        doomed(&sim).len(),
        1,
        "the deletion itself removes no files"
    );
    let before = sim.disk.change_count();
    dir.remove_deleted_files().unwrap();
    assert_eq!(doomed(&sim), [] as [&Path; 0]);
    // Three steps and the removal for each of two files, and the removal of the directory.
    assert_eq!(sim.disk.change_count() - before, 9);
    dir.remove_deleted_files().unwrap();
    assert_eq!(
        sim.disk.change_count() - before,
        9,
        "nothing is left to remove"
    );
}

#[test]
fn files_of_a_partition_at_rest_shrink_too() {
    let bench = bench();
    bench.dir.close_idle_logs();
    bench.dir.close_idle_logs();
    assert!(bench.log.is_closed());
    let (sim, dir) = delete(bench);
    let before = sim.disk.change_count();
    dir.remove_deleted_files().unwrap();
    assert_eq!(sim.disk.change_count() - before, 9);
}

/// A reader that got a slice before the deletion can finish reading it.
#[test]
fn a_file_that_is_being_read_is_not_truncated() {
    for from in [0, 1] {
        let bench = bench();
        let read = bench.log.try_read(
            Offset(from)..Offset(from + 1),
            (1, true),
            crate::DiskWait::Allowed,
        );
        let slice = read.unwrap().unwrap();
        let whole = slice.load().unwrap();
        let (sim, dir) = delete(bench);
        let before = sim.disk.change_count();
        dir.remove_deleted_files().unwrap();
        assert_eq!(slice.load().unwrap(), whole, "from offset {from}");
        // The file that is being read is removed together with the directory.
        assert_eq!(sim.disk.change_count() - before, 5);
    }
}

/// The active segment is still open, so the log can read it.
#[test]
fn a_deleted_log_can_still_read_its_active_segment() {
    let bench = bench();
    let log = bench.log.clone();
    let (sim, dir) = delete(bench);
    dir.remove_deleted_files().unwrap();
    assert!(doomed(&sim).is_empty());
    let slice = log.read(Offset(1), Offset(2), 1).unwrap();
    assert_eq!(slice.load().unwrap().len(), 163);
}

#[test]
fn files_are_left_to_the_next_start_after_a_close_or_failure() {
    for fails in [false, true] {
        let (sim, dir) = delete(bench());
        if fails {
            dir.fatal_error.set(LogError::Closed).unwrap();
        } else {
            dir.close().unwrap();
        }

        let before = sim.disk.change_count();
        dir.remove_deleted_files().unwrap();
        assert_eq!((sim.disk.change_count(), doomed(&sim).len()), (before, 1));

        drop(dir);
        let dir = LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap();
        assert_eq!(doomed(&sim).len(), 1, "the start itself removes no files");

        let before = sim.disk.change_count();
        dir.remove_deleted_files().unwrap();
        assert!(doomed(&sim).is_empty());
        assert_eq!(
            sim.disk.change_count() - before,
            9,
            "the files shrink first"
        );
    }
}

#[test]
fn a_close_stops_the_removal_at_its_next_step() {
    let (sim, dir) = delete(bench());
    let file = doomed(&sim)[0].join(names::segment_file(Offset(0), names::LOG));
    let file: Arc<dyn File> = sim.disk.open(&file, OpenMode::Read).unwrap();
    let asked = std::cell::Cell::new(0);
    let path = doomed(&sim)[0].join(names::segment_file(Offset(0), names::LOG));
    files::shrink_while(&sim.env(), dir.disk_budget(), &path, || {
        asked.set(asked.get() + 1);
        if asked.get() == 2 {
            dir.close().unwrap();
        }
        dir.may_remove_files()
    });
    assert_eq!((asked.get(), file.len().unwrap()), (2, 150));
}

#[test]
fn the_next_start_finishes_a_removal_that_a_crash_interrupted() {
    for changes in 1..=9 {
        let (sim, dir) = delete(bench());
        sim.disk.stop_at(changes);
        dir.remove_deleted_files().unwrap_err();
        drop(dir);
        sim.disk.crash(CrashLoss::Random(changes));
        let dir = LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap();
        dir.remove_deleted_files().unwrap();
        assert!(doomed(&sim).is_empty(), "stopped at {changes}");
        assert!(
            !sim.disk.exists(Path::new("/data/t-0")),
            "stopped at {changes}"
        );
    }
}

/// Deleting many topics must not leave a waiting thread for each.
#[test]
fn a_second_removal_does_not_wait_for_the_first() {
    let (sim, dir) = delete(bench());
    let other = dir.deleted.removal_lock.lock();
    dir.remove_deleted_files().unwrap();
    assert_eq!(doomed(&sim).len(), 1);
    drop(other);
    dir.remove_deleted_files().unwrap();
    assert!(doomed(&sim).is_empty());
}

/// The log opens other segments by name, and another topic may use that name by then.
#[test]
fn a_deleted_log_never_reads_the_files_of_a_new_topic_with_its_name() {
    let Bench { sim, dir, log } = bench();
    dir.delete_partitions("t", TOPIC, &[0]).unwrap();
    let config = LogConfig {
        segment_bytes: 200,
        ..LogConfig::default()
    };
    let next = dir.open_log("t", 0, Uuid::from_u128(78), config).unwrap();
    let next = Bench {
        sim,
        dir,
        log: next,
    };
    next.append_times(2, &"y".repeat(90));

    let first = || {
        log.read(Offset(0), Offset(1), 1)
            .map(|slice| slice.load().unwrap())
    };
    let text = String::from_utf8_lossy(&first().unwrap()).into_owned();
    assert!(text.contains("xxx") && !text.contains("yyy"), "{text:?}");

    next.dir.remove_deleted_files().unwrap();
    first().unwrap_err();
}
