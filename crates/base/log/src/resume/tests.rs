//! Counts the pages that opening a log reads, and checks that a point changes nothing else.

use std::path::Path;
use std::sync::Arc;

use env::disk::{OpenMode, PAGE_BYTES};
use env::sim::{CrashLoss, Sim};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::names::{self, RESUME_POINTS};
use crate::testing::{Bench, produce};
use crate::{Log, LogConfig};

const START_MS: i64 = 1_700_000_000_000;

fn config() -> LogConfig {
    LogConfig {
        // As outside the tests, a close leaves a small segment without index files.
        close_index_bytes: 2 << 20,
        preallocate_bytes: 0,
        ..LogConfig::default()
    }
}

/// A batch of an idempotent producer that is too large for the journal. Each offset has its own
/// timestamp, and the highest is at offset 3.
fn batch(offset: i64, fill: u8) -> Vec<u8> {
    let sequence = i32::try_from(offset).unwrap();
    let mut builder =
        BatchBuilder::new(Codec::None).producer(ProducerId(5), ProducerEpoch(0), sequence);
    let time = Timestamp(START_MS + if offset == 3 { 1000 } else { offset });
    builder.push(time, None, Some(&vec![fill; 40_000]), &[]);
    builder.build().unwrap().to_vec()
}

/// Appends and syncs batches until the log ends at `end`. The leader epoch rises at offset 10.
fn fill(log: &Log, end: i64, fill: u8) {
    for offset in log.log_end().0..end {
        let epoch = LeaderEpoch(i32::from(offset >= 10));
        produce(log, &batch(offset, fill), epoch).unwrap();
        log.commit().unwrap();
    }
}

fn filled(end: i64) -> Bench {
    let bench = Bench::new(config());
    fill(&bench.log, end, 0);
    bench.dir.write_proof_if_due().unwrap();
    bench
}

fn kill(bench: Bench) -> Sim {
    let Bench { sim, .. } = { bench };
    sim.disk.crash(CrashLoss::Nothing);
    sim
}

/// Kills the process, and opens the log with an empty page cache.
fn restart(bench: Bench) -> Bench {
    let sim = kill(bench);
    sim.disk.drop_page_cache();
    Bench::on(sim, config())
}

/// How many pages of the first segment were read since the restart.
fn pages_read(bench: &Bench) -> usize {
    let path = bench.log.segments.load()[0].path();
    let file = bench.sim.env().disk.open(&path, OpenMode::Read).unwrap();
    (0..file.len().unwrap())
        .step_by(PAGE_BYTES)
        .filter(|position| file.read_in_memory_at(&mut [0], *position).is_ok())
        .count()
}

/// Everything that the opening restores.
fn state(log: &Log) -> String {
    let segment = log.segments.load()[0].clone();
    let epochs = log.epochs.read().clone();
    let writer = log.writer.lock();
    format!(
        "{:?} {:?} {:?} {epochs:?} {:?}",
        segment.end(),
        segment.known_max_timestamp(),
        writer.first_timestamp,
        writer.producers.encode(),
    )
}

#[test]
fn a_restart_reads_the_same_however_large_the_segment_is() {
    for end in [20, 80] {
        let bench = filled(end);
        let before = state(&bench.log);

        let bench = restart(bench);
        assert!(pages_read(&bench) <= 2, "{}", pages_read(&bench));
        assert_eq!(state(&bench.log), before);

        let retry = produce(&bench.log, &batch(end - 4, 0), LeaderEpoch(1)).unwrap();
        assert!(retry.is_duplicate);
    }
}

#[test]
fn a_restart_reads_the_batches_after_the_point() {
    let bench = filled(40);
    fill(&bench.log, 42, 0);
    let before = state(&bench.log);

    let bench = restart(bench);
    assert!((20..=24).contains(&pages_read(&bench)));
    assert_eq!(state(&bench.log), before);
}

#[test]
fn a_log_that_was_closed_without_index_files_is_not_read_either() {
    let bench = Bench::new(config());
    fill(&bench.log, 40, 0);
    bench.dir.close().unwrap();

    assert!(pages_read(&restart(bench)) <= 2);
}

#[test]
fn a_directory_without_points_is_read_in_full() {
    let bench = filled(20);
    let before = state(&bench.log);
    let path = Path::new("/data").join(RESUME_POINTS);
    bench.sim.env().disk.remove_file(&path).unwrap();

    let bench = restart(bench);
    assert!(pages_read(&bench) > 190);
    assert_eq!(state(&bench.log), before);
}

#[test]
fn only_a_read_of_skipped_batches_indexes_them() {
    let bench = filled(40);
    let index = bench.log.segments.load()[0].index_snapshot();

    let bench = restart(bench);
    let read = |offset| {
        let slice = bench.log.read(Offset(offset), Offset::MAX, 50_000).unwrap();
        records::BatchHeader::parse(&slice.load().unwrap()).unwrap()
    };
    assert_eq!(read(39).base_offset, Offset(39));
    assert!(pages_read(&bench) <= 12);

    assert_eq!(read(17).base_offset, Offset(17));
    let filled_index = bench.log.segments.load()[0].index_snapshot();
    assert_eq!(filled_index, index);
}

#[test]
fn index_files_have_the_skipped_batches() {
    let bench = filled(40);
    let index = bench.log.segments.load()[0].index_snapshot();

    let bench = restart(bench);
    let log = &bench.log;
    log.roll(&mut log.writer.lock(), Offset(40)).unwrap();
    log.sync().unwrap();
    let stored = log.segments.load()[0].load_index(&*bench.sim.disk);
    assert_eq!(stored, Some(index));
}

#[test]
fn a_point_does_not_count_after_its_batches_were_replaced() {
    let bench = filled(20);
    let disk = bench.sim.env().disk;
    let path = Path::new("/data").join(RESUME_POINTS);
    let old_points = disk.read(&path, u64::MAX).unwrap();

    // The new batches have the same sizes and offsets, but none has the highest timestamp.
    bench.log.truncate_to(Offset(2)).unwrap();
    for _ in 2..20 {
        let mut builder = BatchBuilder::new(Codec::None);
        builder.push(Timestamp(START_MS), None, Some(&vec![1; 40_000]), &[]);
        produce(&bench.log, &builder.build().unwrap(), LeaderEpoch(1)).unwrap();
    }
    bench.dir.checkpoint().unwrap();
    let before = state(&bench.log);
    disk.replace(&path, &old_points).unwrap();

    assert_eq!(state(&restart(bench).log), before);
}

#[test]
fn a_checkpoint_writes_the_index_files_of_a_synced_log() {
    let bench = filled(20);
    bench.log.set_config(Arc::new(LogConfig {
        checkpoint_index_bytes: 100_000,
        ..config()
    }));
    assert!(!bench.log.is_unsynced());

    bench.dir.checkpoint().unwrap();
    let path = bench.log.segments.load()[0].path_with_extension(names::INDEX);
    assert!(bench.sim.env().disk.exists(&path));
}

#[test]
fn a_checkpoint_leaves_skipped_batches_to_the_background() {
    let bench = restart(filled(40));
    bench.log.set_config(Arc::new(LogConfig {
        checkpoint_index_bytes: 100_000,
        close_index_bytes: 100_000,
        ..config()
    }));
    let path = bench.log.segments.load()[0].path_with_extension(names::INDEX);
    let has_index_files = || bench.sim.env().disk.exists(&path);

    bench.dir.checkpoint().unwrap();
    assert!(pages_read(&bench) <= 12);
    assert!(!has_index_files());

    bench.dir.fill_index_gaps(&crate::Unthrottled);
    bench.dir.checkpoint().unwrap();
    assert!(has_index_files());
}

#[test]
fn a_checkpoint_drops_outdated_points_from_the_file() {
    let bench = Bench::new(config());
    for end in 1..30 {
        fill(&bench.log, end, 0);
        bench.dir.write_proof_if_due().unwrap();
    }
    let path = Path::new("/data").join(RESUME_POINTS);
    let file_len = || bench.sim.env().disk.read(&path, u64::MAX).unwrap().len();
    assert!(file_len() > 5000);

    bench.dir.checkpoint().unwrap();
    assert!(file_len() < 400);
    assert!(pages_read(&restart(bench)) <= 2);
}
