//! Tests damage in a log of ten records, with one record per batch and four batches per segment.

mod timestamps;

use std::path::Path;

use env::disk::OpenMode;
use env::sim::{CrashLoss, Sim};
use records::batches;

use super::*;
use crate::catalogue::CheckpointOffsets;
use crate::names;
use crate::testing::{Bench, TOPIC};
use crate::throttle::Unthrottled;
use crate::{CleanupPolicy, CompactionConfig, LogConfig, LogDir};
use crate::{RangeRepair, RepairOutcome};

const PARTITION_DIR: &str = "/data/t-0";
/// The size of each batch.
const BATCH: u64 = 72;

fn config() -> LogConfig {
    let segment_bytes = u32::try_from(4 * BATCH).unwrap();
    LogConfig {
        segment_bytes,
        retention_ms: None,
        ..LogConfig::default()
    }
}

fn filled() -> Bench {
    let bench = Bench::new(config());
    for n in 0..10 {
        bench.append(&[&n.to_string()]);
    }
    bench.dir.checkpoint().unwrap();
    assert_eq!(bench.log.segment_count(), 3);
    bench
}

fn path(segment: i64) -> std::path::PathBuf {
    Path::new(PARTITION_DIR).join(names::segment_file(Offset(segment), names::LOG))
}

/// Flips a bit in the batch of a record.
fn flip(sim: &Sim, record: i64, byte: u64) {
    let segment = record / 4 * 4;
    let position = u64::try_from(record - segment).unwrap() * BATCH + byte;
    assert!(sim.disk.flip_bit(&path(segment), position, 3));
}

fn set_len(sim: &Sim, segment: i64, len: u64) {
    let disk = &*sim.disk as &dyn env::Disk;
    disk.open(&path(segment), OpenMode::Write)
        .unwrap()
        .set_len(len)
        .unwrap();
}

fn damaged(log: &Log) -> Vec<(i64, i64)> {
    log.damaged_ranges()
        .iter()
        .map(|range| (range.start_offset.0, range.end_offset.0))
        .collect()
}

/// The records that a reader gets if it continues after each damaged range. Checks that the size of
/// its reads does not matter.
fn readable(log: &Log) -> Vec<i64> {
    let read = |bytes_max| {
        let mut at = log.log_start();
        let mut found = Vec::new();
        while at < log.log_end() {
            match log.read(at, Offset::MAX, bytes_max) {
                Ok(slice) => {
                    let bytes = slice.load().unwrap();
                    for batch in batches(&bytes) {
                        let batch = batch.unwrap();
                        batch.check_crc().unwrap();
                        for record in batch.records(batch.record_section()) {
                            let value = String::from_utf8_lossy(record.unwrap().value.unwrap());
                            assert_eq!(value, batch.header.base_offset.to_string());
                            found.push(batch.header.base_offset.0);
                        }
                    }

                    assert!(slice.next_offset > at);
                    at = slice.next_offset;
                }
                Err(ReadError::Quarantined { from, damage, .. }) => {
                    assert_eq!(from, at);
                    at = damage.end_offset;
                }
                Err(error) => panic!("{at}: {error}"),
            }
        }
        found
    };
    let found = read(usize::MAX);
    assert_eq!(read(1), found);
    found
}

/// All records except those in `gone`.
fn without(gone: std::ops::Range<i64>) -> Vec<i64> {
    (0..10).filter(|n| !gone.contains(n)).collect()
}

#[test]
fn a_scrub_finds_damage_anywhere_and_reports_it_once() {
    // Positions in the payload, the length, the base offset and the leader epoch.
    for byte in [66, 10, 7, 15] {
        for record in 0..10 {
            let bench = filled();
            flip(&bench.sim, record, byte);
            let done = bench.log.scrub(&Unthrottled).unwrap();
            let expected = ScrubReport {
                segments: 3,
                bytes: 10 * BATCH,
                new_damaged_ranges: 1,
            };
            assert_eq!(done, expected, "byte {byte} of {record}");
            assert_eq!(
                damaged(&bench.log),
                [(record, record + 1)],
                "byte {byte} of {record}"
            );
            assert_eq!(readable(&bench.log), without(record..record + 1));
            assert_eq!(bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges, 0);

            // The same holds after a restart, clean or not.
            let sim = bench.sim.clone();
            if record % 2 == 0 {
                bench.dir.close().unwrap();
            }

            drop(bench);
            sim.disk.crash(CrashLoss::Everything);
            let bench = Bench::on(sim, config());
            assert_eq!(damaged(&bench.log), [(record, record + 1)]);
            assert_eq!(readable(&bench.log), without(record..record + 1));

            bench.append(&["10"]);
            assert_eq!(readable(&bench.log).last(), Some(&10));
        }
    }
}

#[test]
fn a_read_that_finds_damage_schedules_an_examination() {
    let bench = filled();
    flip(&bench.sim, 5, 16);
    assert_eq!(
        bench
            .log
            .read(Offset(4), Offset(7), 100)
            .unwrap()
            .next_offset,
        Offset(5)
    );
    let error = bench.log.read(Offset(5), Offset(7), 100).unwrap_err();
    assert!(error.is_damage(), "{error}");
    assert!(
        damaged(&bench.log).is_empty(),
        "the reader does not examine the segment itself"
    );
    assert_eq!(bench.dir.scrub_suspect_segments(&Unthrottled), 1);
    assert_eq!(damaged(&bench.log), [(5, 6)]);
    assert_eq!(
        bench.dir.scrub_suspect_segments(&Unthrottled),
        0,
        "it is examined only once"
    );

    let slice = bench.log.read(Offset(4), Offset(10), usize::MAX).unwrap();
    assert_eq!(
        slice.next_offset,
        Offset(5),
        "a read stops before the damage"
    );
    let error = bench
        .log
        .read(Offset(5), Offset(10), usize::MAX)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("/data/t-0") && error.contains("go on from 6"),
        "{error}"
    );
    assert_eq!(readable(&bench.log), without(5..6));
}

#[test]
fn recovery_continues_after_damage() {
    // Recovery does not read the first two segments. Damage there is found by a read or by the
    // scrub.
    for (record, byte) in [(8, 16), (9, 16), (8, 10), (9, 10)] {
        for clean in [false, true] {
            let bench = filled();
            if clean {
                bench.dir.close().unwrap();
            }

            let sim = bench.sim.clone();
            drop(bench);
            sim.disk.crash(CrashLoss::Nothing);
            flip(&sim, record, byte);
            if clean {
                // Without this, the index would lead past the damage.
                set_len(&sim, 8, 2 * BATCH - 1);
            }

            let last = if clean { 8..10 } else { record..record + 1 };
            let last = if clean && record == 9 { 9..10 } else { last };
            let bench = Bench::on(sim, config());
            assert_eq!(bench.log.log_end(), Offset(10), "nothing was truncated");
            assert_eq!(
                damaged(&bench.log),
                [(last.start, last.end)],
                "{record} {byte} {clean}"
            );
            assert_eq!(readable(&bench.log), without(last));
            assert_eq!(bench.append(&["10"]).first_offset, Offset(10));
            assert_eq!(readable(&bench.log).last(), Some(&10));
            assert_eq!(bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges, 0);
        }
    }
}

/// After a gap, the offsets of a damaged batch are unknown, and may reach past the durable end.
#[test]
fn a_damaged_header_before_a_gap_leaves_the_later_batches_readable() {
    let cleanup = CleanupPolicy {
        delete: false,
        compact: true,
    };
    let config = LogConfig {
        cleanup,
        uses_journal: false,
        ..LogConfig::default()
    };
    let durable_to = |end| CheckpointOffsets {
        durable_end: Offset(end),
        ..CheckpointOffsets::default()
    };
    // The base offset, the length and the format version.
    for byte in [1, 10, 16] {
        let bench = Bench::new(config.clone());
        for base in [0, 3, 6, 9] {
            bench.copy(base, 0, &[&base.to_string()]).unwrap();
            if base == 3 {
                bench
                    .log
                    .journal
                    .as_ref()
                    .unwrap()
                    .commit_offsets(durable_to(4))
                    .unwrap();
            }
        }
        bench.log.sync().unwrap();

        let sim = bench.sim.clone();
        drop(bench);
        sim.disk.crash(CrashLoss::Everything);
        assert!(sim.disk.flip_bit(&path(0), BATCH + byte, 3));

        let bench = Bench::on(sim, config.clone());
        bench.log.scrub(&Unthrottled).unwrap();
        assert_eq!(damaged(&bench.log), [(1, 6)], "byte {byte}");
        assert_eq!(readable(&bench.log), [0, 6, 9], "byte {byte}");
    }
}

#[test]
fn extra_bytes_at_the_end_of_a_segment_are_not_served() {
    let bench = filled();
    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Nothing);

    let disk = &*sim.disk as &dyn env::Disk;
    let stray = disk.read(&path(0), 1000).unwrap();
    let file = disk.open(&path(4), OpenMode::Write).unwrap();
    file.write_all_at(&[std::io::IoSlice::new(&stray[..72])], 4 * BATCH)
        .unwrap();
    file.sync_data().unwrap();

    let bench = Bench::on(sim, config());
    bench.log.scrub(&Unthrottled).unwrap();
    let damages = bench.log.damaged_ranges();
    let places: Vec<_> = damages
        .iter()
        .map(|range| {
            (
                range.segment_base_offset.0,
                range.start_offset.0,
                range.end_offset.0,
            )
        })
        .collect();
    assert_eq!(places, [(4, 8, 8)], "the range has bytes but no offsets");

    let slice = bench.log.read(Offset(5), Offset::MAX, usize::MAX).unwrap();
    assert_eq!((slice.next_offset, slice.len()), (Offset(8), 3 * 72));
    assert_eq!(readable(&bench.log), without(0..0));
}

#[test]
fn offsets_of_a_lost_durable_end_are_not_reused() {
    for (len, first) in [(2 * BATCH - 1, 9), (BATCH, 9), (BATCH - 1, 8), (0, 8)] {
        let bench = filled();
        let sim = bench.sim.clone();
        drop(bench);
        sim.disk.crash(CrashLoss::Nothing);
        set_len(&sim, 8, len);

        for round in 0..2 {
            let bench = Bench::on(sim.clone(), config());
            assert_eq!(damaged(&bench.log), [(first, 10)], "{len} bytes left");
            assert_eq!(bench.log.log_end(), Offset(10 + round));
            assert_eq!(
                bench.append(&[&(10 + round).to_string()]).first_offset,
                Offset(10 + round)
            );
            bench.log.sync().unwrap();
            assert_eq!(bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges, 0);
            drop(bench);
            sim.disk.crash(CrashLoss::Everything);
        }

        let bench = Bench::on(sim, config());
        let expected: Vec<i64> = (0..12).filter(|n| !(first..10).contains(n)).collect();
        assert_eq!(readable(&bench.log), expected);
    }
}

#[test]
fn a_missing_segment_leaves_the_others_readable() {
    for (segment, gone) in [(0, 0..4), (4, 4..8), (8, 8..10)] {
        let bench = filled();
        let sim = bench.sim.clone();
        drop(bench);
        sim.disk.crash(CrashLoss::Nothing);
        (&*sim.disk as &dyn env::Disk)
            .remove_file(&path(segment))
            .unwrap();

        let bench = Bench::on(sim, config());
        assert_eq!(
            (bench.log.log_start(), bench.log.log_end()),
            (Offset(0), Offset(10))
        );
        let found = bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges;
        assert!(found == 1 || !damaged(&bench.log).is_empty());
        assert_eq!(damaged(&bench.log), [(gone.start, gone.end)]);
        assert_eq!(readable(&bench.log), without(gone));
        assert_eq!(bench.append(&["10"]).first_offset, Offset(10));
    }
}

/// An operator has to look at this, because the disk may not be mounted.
#[test]
fn a_directory_without_segments_is_not_taken_for_an_empty_log() {
    let bench = filled();
    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Nothing);
    (&*sim.disk as &dyn env::Disk)
        .remove_dir_all(Path::new(PARTITION_DIR))
        .unwrap();
    for start in 1..=3 {
        let dir = LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap();
        let error = dir
            .open_log("t", 0, TOPIC, config())
            .map(|log| log.log_end())
            .unwrap_err();
        assert!(
            matches!(error, LogError::TailMissing { .. }),
            "start {start}: {error}"
        );
    }
}

#[test]
fn a_damaged_list_of_damage_is_rebuilt() {
    let bench = filled();
    flip(&bench.sim, 2, 66);
    flip(&bench.sim, 9, 66);
    bench.log.scrub(&Unthrottled).unwrap();

    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Nothing);
    let list = Path::new(PARTITION_DIR).join(names::QUARANTINE);
    assert!(sim.disk.flip_bit(&list, 20, 1));

    let bench = Bench::on(sim, config());
    assert_eq!(damaged(&bench.log), [(2, 3), (9, 10)]);
    assert_eq!(readable(&bench.log).len(), 8);
}

#[test]
fn retention_removes_the_damage_of_deleted_segments() {
    let bench = filled();
    flip(&bench.sim, 2, 66);
    flip(&bench.sim, 5, 66);
    bench.log.scrub(&Unthrottled).unwrap();
    assert_eq!(damaged(&bench.log), [(2, 3), (5, 6)]);

    bench.log.set_config(LogConfig {
        retention_bytes: Some(6 * BATCH),
        ..config()
    });
    assert_eq!(bench.log.apply_retention().unwrap().segments_deleted, 1);
    assert_eq!(damaged(&bench.log), [(5, 6)]);

    bench.log.set_config(LogConfig {
        retention_bytes: Some(0),
        ..config()
    });
    bench.log.apply_retention().unwrap();
    assert!(damaged(&bench.log).is_empty());

    let list = Path::new(PARTITION_DIR).join(names::QUARANTINE);
    assert!(!bench.sim.env().disk.exists(&list));
}

#[test]
fn deleted_segments_that_a_crash_restores_are_not_damage() {
    let bench = filled();
    bench.log.commit().unwrap();
    bench.log.advance_log_start(Offset(9)).unwrap();
    bench.dir.checkpoint().unwrap();

    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Nothing);

    // Of two deletions, only the second reached the disk. Without a snapshot, the first segment is
    // left to retention.
    (&*sim.disk as &dyn env::Disk)
        .remove_file(&path(4))
        .unwrap();
    let snapshot = Path::new(PARTITION_DIR).join(names::segment_file(Offset(8), names::SNAPSHOT));
    (&*sim.disk as &dyn env::Disk)
        .remove_file(&snapshot)
        .unwrap();
    let bench = Bench::on(sim, config());
    let bases: Vec<i64> = bench
        .log
        .segments
        .load()
        .iter()
        .map(|one| one.base_offset.0)
        .collect();
    assert_eq!(bases, [0, 8]);
    assert_eq!(bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges, 0);
    assert_eq!(readable(&bench.log), [9]);
}

#[test]
fn a_truncation_forgets_damage_after_the_new_end() {
    for (to, end, left) in [(9, 9, 1), (6, 6, 1), (5, 5, 0), (3, 3, 0)] {
        let bench = filled();
        flip(&bench.sim, 5, 66);
        bench.log.scrub(&Unthrottled).unwrap();
        bench.log.truncate_to(Offset(to)).unwrap();
        assert_eq!(
            (bench.log.log_end(), damaged(&bench.log).len()),
            (Offset(end), left),
            "{to}"
        );

        for n in end..12 {
            assert_eq!(bench.append(&[&n.to_string()]).first_offset, Offset(n));
        }

        let lost = if left > 0 { 5..6 } else { 0..0 };
        let expected: Vec<i64> = (0..12).filter(|n| !lost.contains(n)).collect();
        assert_eq!(readable(&bench.log), expected);

        bench.log.sync().unwrap();
        let sim = bench.sim.clone();
        drop(bench);
        sim.disk.crash(CrashLoss::Everything);
        assert_eq!(readable(&Bench::on(sim, config()).log), expected);
    }

    // Truncate inside a damaged range.
    let bench = filled();
    flip(&bench.sim, 5, 66);
    flip(&bench.sim, 6, 66);
    flip(&bench.sim, 7, 66);
    bench.log.scrub(&Unthrottled).unwrap();
    assert_eq!(damaged(&bench.log), [(5, 8)]);

    bench.log.truncate_to(Offset(7)).unwrap();
    assert_eq!(
        (bench.log.log_end(), damaged(&bench.log)),
        (Offset(5), Vec::new())
    );
    assert_eq!(bench.append(&["5"]).first_offset, Offset(5));
    assert_eq!(readable(&bench.log), [0, 1, 2, 3, 4, 5]);
}

/// All records have the same key. The damaged segment is kept, and outdated records in the others
/// are removed.
#[test]
fn compaction_leaves_a_damaged_segment_alone() {
    let bench = filled();
    flip(&bench.sim, 5, 66);
    bench.log.scrub(&Unthrottled).unwrap();
    let cleanup = crate::CleanupPolicy {
        compact: true,
        delete: false,
    };
    bench.log.set_config(LogConfig {
        cleanup,
        ..config()
    });
    let done = bench
        .log
        .compact(Offset::MAX, &CompactionConfig::default(), &Unthrottled)
        .unwrap();
    assert_eq!(done.map(|done| done.segments_before), Some(1));
    assert_eq!(readable(&bench.log), [4, 6, 7, 8, 9]);
    assert_eq!(bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges, 0);
}

#[test]
fn concurrent_writes_are_not_taken_for_damage() {
    let bench = filled();
    std::thread::scope(|scope| {
        let scrubs = scope.spawn(|| {
            (0..200)
                .map(|_| bench.log.scrub(&Unthrottled).unwrap().new_damaged_ranges)
                .sum::<u64>()
        });
        for n in 0..300 {
            bench.append(&["x"]);
            if n % 7 == 0 {
                bench.log.truncate_to(bench.log.log_end() - 3).unwrap();
            }
            if n % 50 == 0 {
                bench.log.begin_epoch(records::LeaderEpoch(0)).unwrap();
            }
        }
        assert_eq!(scrubs.join().unwrap(), 0);
    });
    assert!(damaged(&bench.log).is_empty());
}

#[test]
fn damage_is_not_served_once_it_is_reported() {
    let bench = filled();
    flip(&bench.sim, 5, 66);
    let seen = Arc::new(std::sync::OnceLock::new());
    let log = bench.log.clone();
    let looked = seen.clone();
    // Read while the list of damaged ranges is being written.
    bench
        .sim
        .disk
        .stall_sync(1, Box::new(move |_| looked.set(readable(&log)).unwrap()));
    bench.log.scrub(&Unthrottled).unwrap();
    assert_eq!(seen.get(), Some(&without(5..6)));
}

/// The values that checked reads return, up to the first error.
fn checked(log: &Log, bytes_max: usize) -> Vec<u8> {
    let mut at = log.log_start();
    let mut found = Vec::new();
    while let Ok(Some(slice)) = log.try_read(
        at..log.log_end(),
        (bytes_max, true),
        crate::DiskWait::Allowed,
    ) {
        if slice.is_empty() {
            assert_eq!(
                at,
                log.log_end(),
                "a read returns nothing, and does not say why"
            );
            break;
        }
        found.extend(slice.load().unwrap());
        at = slice.next_offset;
    }
    found
}

#[test]
fn no_flipped_bit_passes_a_checked_read_and_each_is_repaired() {
    for (record, byte) in (0..10).flat_map(|record| (0..BATCH).map(move |byte| (record, byte))) {
        let bench = filled();
        let case = format!("byte {byte} of {record}");
        let intact = bench.bytes();
        flip(&bench.sim, record, byte);
        if byte % 2 == 1 {
            bench.sim.disk.drop_page_cache();
        }

        for bytes_max in [1, usize::MAX] {
            let served = checked(&bench.log, bytes_max);
            assert!(
                served == intact[..usize::try_from(record).unwrap() * 72],
                "{case}"
            );
        }

        assert_eq!(bench.dir.scrub_suspect_segments(&Unthrottled), 1, "{case}");
        let damage = bench.log.damaged_ranges().remove(0);
        let range = usize::try_from(damage.start_offset.0).unwrap() * 72
            ..usize::try_from(damage.end_offset.0).unwrap() * 72;
        let repaired = bench
            .log
            .repair(&mut RangeRepair::new(damage), &intact[range]);
        assert_eq!(repaired.unwrap(), RepairOutcome::Complete, "{case}");

        bench.sim.disk.crash(CrashLoss::Everything);
        let sim = bench.sim.clone();
        drop(bench);
        let bench = Bench::on(sim, config());
        assert_eq!(
            (checked(&bench.log, usize::MAX), damaged(&bench.log)),
            (intact, vec![]),
            "{case}"
        );
    }
}

#[test]
fn a_wrong_leader_epoch_is_found_in_the_only_batch_of_a_segment() {
    let bench = filled();
    bench.append_times(3, "x");
    bench.log.sync().unwrap();
    flip(&bench.sim, 12, 15);
    assert!(
        bench
            .log
            .read(Offset(12), Offset::MAX, 1)
            .unwrap_err()
            .is_damage()
    );
    assert_eq!(bench.dir.scrub_suspect_segments(&Unthrottled), 1);
    assert_eq!(damaged(&bench.log), [(12, 13)]);
}

#[test]
fn a_wrong_list_of_epochs_neither_stops_reads_nor_ends_the_checks() {
    let bench = filled();
    bench.log.epochs.assign(records::LeaderEpoch(9), Offset(6));
    assert_eq!(readable(&bench.log), without(0..0));

    flip(&bench.sim, 2, 15);
    assert!(
        bench
            .log
            .read(Offset(2), Offset::MAX, 1)
            .unwrap_err()
            .is_damage()
    );
}

#[test]
fn a_damaged_header_makes_no_reader_skip_records() {
    let bench = Bench::new(LogConfig::default());
    bench.append(&["x"; 9]);
    bench.append(&["9"]);
    // The last offset delta falls from 8 to 0, which looks like a gap from compaction.
    assert!(bench.sim.disk.flip_bit(&path(0), 26, 3));
    assert!(
        bench
            .log
            .read(Offset(4), Offset::MAX, 1)
            .unwrap_err()
            .is_damage()
    );
}

#[test]
fn a_repair_takes_only_the_batches_that_were_there() {
    let bench = filled();
    let intact = bench.bytes();
    flip(&bench.sim, 5, 66);
    flip(&bench.sim, 6, 66);
    bench.log.scrub(&Unthrottled).unwrap();

    let mut repair = RangeRepair::new(bench.log.damaged_ranges().remove(0));
    let mut step = |bytes: &[u8]| bench.log.repair(&mut repair, bytes).unwrap();
    let other_epoch = bench.copied(5, 1, &["5"]);
    let other_size = bench.copied(5, 0, &["55", "66"]);
    for wrong in [
        &intact[4 * 72..5 * 72],
        &intact[5 * 72..8 * 72],
        &intact[6 * 72..7 * 72],
        &other_epoch,
        &other_size,
        &[],
    ] {
        assert_eq!(step(wrong), RepairOutcome::Rejected);
    }

    assert_eq!(step(&intact[5 * 72..6 * 72]), RepairOutcome::Incomplete);
    assert_eq!(readable(&bench.log), without(5..7));
    assert_eq!(step(&intact[6 * 72..7 * 72]), RepairOutcome::Complete);
    assert_eq!(step(&intact[6 * 72..7 * 72]), RepairOutcome::RangeGone);
    assert_eq!(readable(&bench.log), without(0..0));
}

#[test]
fn an_earlier_batch_of_the_same_size_repairs_nothing() {
    let bench = filled();
    flip(&bench.sim, 5, 66);
    bench.log.scrub(&Unthrottled).unwrap();
    // As if compaction had removed offset 5 here, and the damaged batch were offset 6.
    let damage = DamagedRange {
        end_offset: Offset(7),
        ..bench.log.damaged_ranges().remove(0)
    };
    let mut quarantine = crate::quarantine::Quarantine::default();
    quarantine.add(&damage);
    bench
        .log
        .quarantine
        .store(Some(std::sync::Arc::new(quarantine)));
    let repaired = bench
        .log
        .repair(&mut RangeRepair::new(damage), &bench.copied(5, 0, &["5"]));
    assert_eq!(repaired.unwrap(), RepairOutcome::Rejected);
}

#[test]
fn damage_at_the_durable_end_spares_the_batches_after_a_gap() {
    let cleanup = CleanupPolicy {
        delete: false,
        compact: true,
    };
    let config = || LogConfig {
        cleanup,
        ..config()
    };
    let bench = Bench::new(config());
    bench.copy(0, 0, &["0"]).unwrap();
    bench.dir.checkpoint().unwrap();

    // Three more batches reach the segment without the journal. Only the first one is marked as
    // durable.
    let later = [1, 5, 6]
        .map(|base| bench.copied(base, 0, &[&base.to_string()]))
        .concat();
    let marks = CheckpointOffsets {
        log_start: Offset(0),
        recovery_point: Offset(1),
        durable_end: Offset(2),
    };
    bench
        .log
        .journal
        .as_ref()
        .unwrap()
        .commit_offsets(marks)
        .unwrap();
    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Nothing);
    let disk = &*sim.disk as &dyn env::Disk;
    let file = disk.open(&path(0), OpenMode::Write).unwrap();
    file.write_all_at(&[std::io::IoSlice::new(&later)], BATCH)
        .unwrap();
    file.sync_data().unwrap();

    flip(&sim, 1, 66);
    let bench = Bench::on(sim, config());
    assert_eq!(damaged(&bench.log), [(1, 2)]);
    assert_eq!(readable(&bench.log), [0, 5, 6]);
}
