//! The rules of compaction, tested on a single log.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use env::disk::OpenMode;
use env::sim::{CrashLoss, Sim};
use records::{
    Batch, BatchBuilder, BatchHeader, Codec, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch,
    ProducerId, batches,
};

use super::{CompactionConfig, CompactionStats};
use crate::error::CompactionError;
use crate::testing::{Bench, TOPIC};
use crate::throttle::{IoThrottle, Unthrottled};
use crate::{AppendError, AppendOrigin, CleanupPolicy, LogConfig, LogError};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 400,
        cleanup: CleanupPolicy {
            delete: false,
            compact: true,
        },
        ..LogConfig::default()
    }
}

/// A batch with one record per pair. A value of `None` makes a tombstone.
fn batch(bench: &Bench, codec: Codec, records: &[(&str, Option<&str>)]) -> BatchBuilder {
    let mut builder = BatchBuilder::new(codec);
    for (key, value) in records {
        builder.push(
            bench.now(),
            Some(key.as_bytes()),
            value.map(str::as_bytes),
            &[],
        );
    }
    builder
}

fn put(bench: &Bench, records: &[(&str, Option<&str>)]) {
    bench
        .produce(&batch(bench, Codec::None, records).build().unwrap())
        .unwrap();
}

/// Seals the active segment, so that everything before it can be compacted.
fn seal(bench: &Bench) {
    let mut writer = bench.log.writer.lock();
    bench.log.roll(&mut writer, bench.log.log_end()).unwrap();
    drop(writer);
    bench.log.sync().unwrap();
}

fn compact(bench: &Bench) -> Option<CompactionStats> {
    let limit = bench.log.durable_end();
    bench
        .log
        .compact(limit, &CompactionConfig::default(), &Unthrottled)
        .unwrap()
}

/// All records of the log, formatted as `offset key=value`.
fn shown(bench: &Bench) -> Vec<String> {
    let bytes = bench.bytes();
    let mut shown = Vec::new();
    for batch in batches(&bytes) {
        let batch: Batch<'_> = batch.unwrap();
        batch.check_crc().unwrap();
        let section = batch.uncompressed_records(1 << 20).unwrap();
        for record in batch.records(&section) {
            let record = record.unwrap();
            let offset = batch
                .header
                .base_offset
                .plus(i64::from(record.offset_delta));
            let text =
                |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
            shown.push(match batch.header.attributes.is_control() {
                true => format!("{offset} marker"),
                false => format!("{offset} {}={}", text(record.key), text(record.value)),
            });
        }
    }
    shown
}

fn headers(bench: &Bench) -> Vec<BatchHeader> {
    let bytes = bench.bytes();
    batches(&bytes).map(|batch| batch.unwrap().header).collect()
}

#[test]
fn the_last_record_of_each_key_keeps_its_offset() {
    let bench = Bench::new(config());
    put(
        &bench,
        &[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))],
    );
    put(&bench, &[("a", Some("2")), ("b", Some("2"))]);
    seal(&bench);
    put(&bench, &[("c", Some("active"))]);

    let done = compact(&bench).unwrap();
    assert_eq!(
        (done.start_offset, done.end_offset, done.key_count),
        (Offset(0), Offset(5), 3)
    );
    assert_eq!(shown(&bench), ["2 c=1", "3 a=2", "4 b=2", "5 c=active"]);

    // The batch keeps its offset range.
    let first = headers(&bench)[0];
    assert_eq!(
        (first.base_offset, first.last_offset(), first.record_count),
        (Offset(0), Offset(2), 1)
    );
    assert_eq!(compact(&bench), None, "nothing is left to compact");
}

#[test]
fn a_tombstone_stays_until_its_delete_horizon() {
    let bench = Bench::new(config());
    put(&bench, &[("a", Some("1"))]);
    put(&bench, &[("a", None), ("b", Some("1"))]);
    let written = bench.now();
    seal(&bench);
    compact(&bench).unwrap();
    assert_eq!(shown(&bench), ["1 a=-", "2 b=1"]);
    let header = headers(&bench)[0];
    assert!(header.attributes.has_delete_horizon());
    assert_eq!(header.base_timestamp, bench.now().plus_ms(24 * 3_600_000));
    assert_eq!(header.max_timestamp, written);
    let found = bench
        .log
        .offset_for_time(written, Offset::MAX)
        .unwrap()
        .unwrap();
    assert_eq!((found.offset, found.timestamp), (Offset(1), written));

    // A run before the horizon keeps the tombstone, one after it removes it.
    for (wait, left) in [
        (DAY / 2, vec!["1 a=-", "2 b=1", "3 x=1"]),
        (DAY, vec!["2 b=1", "4 x=1"]),
    ] {
        bench.sim.clock.advance(wait);
        put(&bench, &[("x", Some("1"))]);
        seal(&bench);
        compact(&bench).unwrap();
        assert_eq!(shown(&bench), left);
    }
}

#[test]
fn a_compressed_batch_keeps_its_codec() {
    for codec in Codec::ALL {
        let bench = Bench::new(config());
        let records = [("a", Some("1")), ("b", Some("1")), ("a", Some("2"))];
        bench
            .produce(&batch(&bench, codec, &records).build().unwrap())
            .unwrap();
        seal(&bench);
        compact(&bench).unwrap();
        assert_eq!(shown(&bench), ["1 b=1", "2 a=2"], "{codec:?}");
        assert_eq!(headers(&bench)[0].codec(), codec);
    }
}

#[test]
fn the_last_batch_of_a_producer_keeps_its_sequence() {
    let bench = Bench::new(config());
    let of = |sequence| {
        let builder = batch(&bench, Codec::None, &[("a", Some("producer"))]);
        builder
            .producer(ProducerId(7), ProducerEpoch(0), sequence)
            .build()
            .unwrap()
    };
    bench.produce(&of(0)).unwrap();
    bench.produce(&of(1)).unwrap();
    put(&bench, &[("a", Some("another"))]);
    seal(&bench);
    compact(&bench).unwrap();
    assert_eq!(shown(&bench), ["2 a=another"]);
    let left: Vec<_> = headers(&bench)
        .iter()
        .map(|h| (h.base_offset.0, h.record_count))
        .collect();
    assert_eq!(left, [(1, 0), (2, 1)]);
    assert_eq!(headers(&bench)[0].base_sequence, 1);

    // After a crash that loses the snapshots, only this header preserves the sequence.
    bench.dir.close().unwrap();
    let directory = bench.log.dir().to_owned();
    let Bench { sim, dir, log } = bench;
    drop((dir, log));
    let disk = sim.env().disk;
    for entry in disk.read_dir(&directory).unwrap() {
        if entry.name.ends_with(".snapshot") {
            disk.remove_file(&directory.join(entry.name)).unwrap();
        }
    }
    let bench = Bench::on(sim, config());
    let refused = bench.produce(
        &batch(&bench, Codec::None, &[("a", Some("x"))])
            .producer(ProducerId(7), ProducerEpoch(0), 5)
            .build()
            .unwrap(),
    );
    assert!(
        matches!(
            refused,
            Err(AppendError::OutOfOrderSequence { expected: 2, .. })
        ),
        "{refused:?}"
    );
}

fn transactional(bench: &Bench, producer: i64, sequence: i32, records: &[(&str, Option<&str>)]) {
    let builder = batch(bench, Codec::None, records).transactional();
    let builder = builder.producer(ProducerId(producer), ProducerEpoch(0), sequence);
    bench.produce(&builder.build().unwrap()).unwrap();
}

fn end_transaction(bench: &Bench, producer: i64, committed: bool) {
    let marker = EndTxnMarker {
        committed,
        coordinator_epoch: 1,
    };
    let bytes =
        BatchBuilder::end_txn(marker, ProducerId(producer), ProducerEpoch(0), bench.now()).unwrap();
    bench
        .log
        .append_as_leader(&bytes, LeaderEpoch(0), AppendOrigin::Coordinator)
        .unwrap();
}

#[test]
fn aborted_records_are_removed_first_and_their_marker_later() {
    let bench = Bench::new(config());
    put(&bench, &[("a", Some("1"))]);
    transactional(&bench, 1, 0, &[("a", Some("aborted"))]);
    transactional(&bench, 2, 0, &[("b", Some("committed"))]);
    end_transaction(&bench, 1, false);
    end_transaction(&bench, 2, true);
    transactional(&bench, 1, 1, &[("c", Some("committed"))]);
    end_transaction(&bench, 1, true);
    seal(&bench);
    compact(&bench).unwrap();
    // This run still found a batch of the aborted transaction before the marker, so the marker
    // stays.
    let marked = [
        "0 a=1",
        "2 b=committed",
        "3 marker",
        "4 marker",
        "5 c=committed",
        "6 marker",
    ];
    assert_eq!(shown(&bench), marked);

    // No batch is left of the aborted transaction, so the next run sets the marker's delete
    // horizon.
    let round = |expected: &[&str]| {
        put(&bench, &[("x", Some("1"))]);
        seal(&bench);
        compact(&bench).unwrap();
        let left: Vec<_> = shown(&bench)
            .into_iter()
            .filter(|r| !r.contains("x="))
            .collect();
        assert_eq!(left, expected);
    };
    round(&marked);
    bench.sim.clock.advance(DAY * 2);
    round(&[
        "0 a=1",
        "2 b=committed",
        "4 marker",
        "5 c=committed",
        "6 marker",
    ]);
}

#[test]
fn nothing_above_the_limit_is_compacted() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 100,
        ..config()
    });
    for n in 0..8 {
        put(&bench, &[("a", Some(&n.to_string()))]);
    }
    bench.log.sync().unwrap();
    assert_eq!(bench.log.segment_count(), 8);
    // Each segment holds one record. The segment with offset 4 does not end below the limit.
    bench
        .log
        .compact(Offset(4), &CompactionConfig::default(), &Unthrottled)
        .unwrap()
        .unwrap();
    assert_eq!(shown(&bench), ["3 a=3", "4 a=4", "5 a=5", "6 a=6", "7 a=7"]);

    bench.log.set_config(LogConfig {
        segment_bytes: 100,
        min_compaction_lag_ms: 60_000,
        ..config()
    });
    assert_eq!(compact(&bench), None, "all records are too young");
    bench.sim.clock.advance(Duration::from_secs(61));
    transactional(&bench, 1, 0, &[("a", Some("open"))]);
    seal(&bench);
    put(&bench, &[("a", Some("after the transaction"))]);
    seal(&bench);
    compact(&bench).unwrap();
    assert_eq!(
        shown(&bench),
        ["7 a=7", "8 a=open", "9 a=after the transaction"]
    );
}

#[test]
fn a_transaction_is_not_compacted_while_its_marker_may_be_truncated() {
    for committed in [false, true] {
        let bench = Bench::new(config());
        put(&bench, &[("a", Some("1"))]);
        seal(&bench);
        transactional(&bench, 1, 0, &[("a", Some("2")), ("b", Some("3"))]);
        seal(&bench);

        let limit = bench.log.log_end();
        end_transaction(&bench, 1, committed);
        seal(&bench);
        let all = ["0 a=1", "1 a=2", "2 b=3", "3 marker"];
        bench
            .log
            .compact(limit, &CompactionConfig::default(), &Unthrottled)
            .unwrap();
        assert_eq!(
            shown(&bench),
            all,
            "a new leader may lack the marker and end the transaction the other way"
        );

        compact(&bench).unwrap();
        let left: &[&str] = if committed {
            &all[1..]
        } else {
            &["0 a=1", "3 marker"]
        };
        assert_eq!(shown(&bench), left);
    }
}

#[test]
fn a_small_key_map_needs_several_runs() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1500,
        ..config()
    });
    for round in 0..3 {
        for n in 0..40 {
            put(&bench, &[(&format!("key-{n}"), Some(&format!("{round}")))]);
        }
    }

    seal(&bench);
    let small = CompactionConfig {
        map_bytes_max: 16 * 20,
        load_factor: 0.9,
    };
    let mut runs = 0;
    while bench
        .log
        .compact(bench.log.durable_end(), &small, &Unthrottled)
        .unwrap()
        .is_some()
    {
        runs += 1;
    }

    assert_eq!(bench.log.cleaned_end(), Some(Offset(120)));
    assert!(runs >= 6, "{runs} runs for 120 records, 18 keys at a time");
    let left = shown(&bench);
    assert_eq!(left.len(), 40, "{left:?}");
    assert!(left.iter().all(|record| record.ends_with("=2")), "{left:?}");
}

#[test]
fn small_segments_are_merged() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 100,
        ..config()
    });
    for n in 0..20 {
        put(&bench, &[("a", Some(&n.to_string()))]);
    }

    bench.log.set_config(LogConfig {
        segment_bytes: 10_000,
        ..config()
    });
    seal(&bench);
    assert_eq!(bench.log.segment_count(), 21);

    let done = compact(&bench).unwrap();
    assert_eq!((done.segments_before, done.segments_after), (20, 1));
    assert_eq!(bench.log.segment_count(), 2);
    assert_eq!(shown(&bench), ["19 a=19"]);

    // A reader whose offset was removed continues with the next record.
    let slice = bench.log.read(Offset(3), Offset::MAX, 1000).unwrap();
    assert_eq!(
        (slice.start_offset, slice.next_offset),
        (Offset(19), Offset(20))
    );
}

#[test]
fn readers_of_a_replaced_segment_can_continue() {
    let bench = Bench::new(config());
    for n in 0..20 {
        put(&bench, &[("a", Some(&n.to_string()))]);
    }
    seal(&bench);
    let before = bench.log.read(Offset(0), Offset::MAX, usize::MAX).unwrap();
    compact(&bench).unwrap();
    let bytes = before.load().unwrap();
    assert_eq!(batches(&bytes).count(), 20);
    assert_eq!(shown(&bench).len(), 1);
}

#[test]
fn damage_ends_the_run_without_any_change() {
    let bench = Bench::new(config());
    for n in 0..20 {
        put(&bench, &[("a", Some(&n.to_string()))]);
    }

    seal(&bench);
    let count = bench.log.segment_count();
    let path = bench.log.segments.load()[1].path();

    // Damage a record, the length, and the base offset, which no checksum covers. The base offset
    // is made too high once, and once lower than that of the batch before.
    for (position, bit) in [(65, 0), (10, 0), (7, 7), (7, 2)] {
        assert!(bench.sim.disk.flip_bit(&path, position, bit));
        let result = bench
            .log
            .compact(Offset::MAX, &CompactionConfig::default(), &Unthrottled);
        let Err(CompactionError::Storage(LogError::Damaged { path: found, .. })) = result else {
            panic!("{position}: {result:?}");
        };
        assert_eq!(found, path);
        assert_eq!(bench.log.segment_count(), count);
        assert!(bench.sim.disk.flip_bit(&path, position, bit));
    }
    assert!(bench.log.fatal_error().is_none());
}

struct StopAfter(std::sync::atomic::AtomicU64);

impl IoThrottle for StopAfter {
    fn continue_after(&self, _bytes: u64) -> bool {
        self.0.fetch_sub(1, std::sync::atomic::Ordering::Relaxed) > 1
    }
}

#[test]
fn a_stopped_run_leaves_no_files() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1 << 20,
        ..config()
    });
    let value = "v".repeat(300_000);
    for n in 0..12 {
        put(
            &bench,
            &[(if n % 2 == 0 { "a" } else { "b" }, Some(&value))],
        );
    }

    seal(&bench);
    for steps in 1..6 {
        let pace = StopAfter(steps.into());
        let result = bench
            .log
            .compact(Offset::MAX, &CompactionConfig::default(), &pace);
        assert!(
            matches!(result, Err(CompactionError::Stopped)),
            "{result:?}"
        );
        let names = bench.sim.env().disk.read_dir(bench.log.dir()).unwrap();
        assert!(
            !names.iter().any(|entry| entry.name.contains("cleaned")),
            "{names:?}"
        );
    }

    compact(&bench).unwrap();
    assert_eq!(shown(&bench).len(), 2);
}

#[test]
fn a_full_disk_does_not_fence_the_log() {
    let bench = Bench::new(config());
    for n in 0..20 {
        put(&bench, &[("a", Some(&n.to_string())), ("b", Some("x"))]);
    }

    seal(&bench);
    bench.sim.disk.limit_space(0);
    let result = bench
        .log
        .compact(Offset::MAX, &CompactionConfig::default(), &Unthrottled);
    assert!(
        matches!(result, Err(CompactionError::Storage(LogError::Io { .. }))),
        "{result:?}"
    );
    assert!(bench.log.fatal_error().is_none());

    bench.sim.disk.limit_space(1 << 20);
    compact(&bench).unwrap();
    assert_eq!(shown(&bench).len(), 2);
}

#[test]
fn truncating_to_a_removed_offset_ends_after_the_remaining_records() {
    let bench = Bench::new(config());
    put(&bench, &[("a", Some("1"))]);
    put(&bench, &[("b", Some("1"))]);
    put(&bench, &[("b", Some("2"))]);
    put(&bench, &[("c", Some("1"))]);
    seal(&bench);
    compact(&bench).unwrap();
    assert_eq!(shown(&bench), ["0 a=1", "2 b=2", "3 c=1"]);

    bench.log.truncate_to(Offset(1)).unwrap();
    assert_eq!(bench.log.log_end(), Offset(1));
    assert_eq!(bench.log.cleaned_end(), Some(Offset(1)));

    bench.dir.close().unwrap();
    let Bench { sim, dir, log } = bench;
    drop((dir, log));
    let bench = Bench::on(sim, config());
    assert_eq!(
        (shown(&bench), bench.log.log_end()),
        (vec!["0 a=1".to_owned()], Offset(1))
    );
}

#[test]
fn empty_batches_do_not_hold_up_retention() {
    let both = CleanupPolicy {
        delete: true,
        compact: true,
    };
    let config = LogConfig {
        cleanup: both,
        retention_ms: Some(60_000),
        segment_bytes: 100,
        ..config()
    };
    let bench = Bench::new(config);
    put(&bench, &[("a", Some("1"))]);
    put(&bench, &[("a", Some("2"))]);
    seal(&bench);
    compact(&bench).unwrap();
    assert_eq!(headers(&bench)[0].record_count, 0);

    bench.sim.clock.advance(Duration::from_secs(120));
    bench.log.apply_retention().unwrap();
    assert_eq!(bench.log.log_start(), Offset(2));
}

#[test]
fn recovery_removes_unfinished_files_and_finishes_swaps() {
    let bench = Bench::on(Sim::new(3), config());
    for n in 0..6 {
        put(&bench, &[("a", Some(&n.to_string()))]);
    }

    seal(&bench);
    bench.dir.checkpoint().unwrap();
    let path = bench.log.segments.load()[0].path();
    let disk: std::sync::Arc<dyn env::Disk> = bench.sim.disk.clone();
    let old = disk.read(&path, 1 << 20).unwrap();

    for (name, content) in [
        ("00000000000000000000.log.cleaned", &b"half"[..]),
        ("00000000000000000000.index.cleaned", b""),
        ("00000000000000000000.log.swap", &old),
    ] {
        let file = disk
            .open(&bench.log.dir().join(name), OpenMode::Create)
            .unwrap();
        file.write_all_at(&[std::io::IoSlice::new(content)], 0)
            .unwrap();
        file.sync_data().unwrap();
    }

    disk.sync_dir(bench.log.dir()).unwrap();
    let Bench { sim, dir, log } = bench;
    drop((dir, log));
    sim.disk.crash(env::sim::CrashLoss::Everything);

    let bench = Bench::on(sim, config());
    assert_eq!(bench.log.topic_id(), TOPIC);
    assert_eq!(shown(&bench).len(), 6);

    let names = disk.read_dir(bench.log.dir()).unwrap();
    let left = names
        .iter()
        .any(|e| e.name.ends_with(".swap") || e.name.ends_with(".cleaned"));
    assert!(!left, "{names:?}");
}

/// A pace that calls a function at the first step of a run.
struct AtFirst<F: Fn()>(F, std::sync::atomic::AtomicBool);

impl<F: Fn() + Send + Sync> IoThrottle for AtFirst<F> {
    fn continue_after(&self, _bytes: u64) -> bool {
        if !self.1.swap(true, std::sync::atomic::Ordering::AcqRel) {
            (self.0)();
        }
        true
    }
}

/// The run ends with [`CompactionError::SegmentsChanged`], and the next run can compact the rest.
#[test]
fn retention_during_a_run_is_not_a_storage_error() {
    let config = LogConfig {
        segment_bytes: 800_000,
        cleanup: CleanupPolicy {
            delete: true,
            compact: true,
        },
        retention_ms: Some(60_000),
        ..config()
    };

    let delay = Duration::from_millis(config.file_delete_delay_ms);
    let bench = Bench::new(config);
    let value = "v".repeat(390_000);
    for n in 0..6 {
        put(
            &bench,
            &[(&n.to_string(), Some(&value)), ("all", Some("1"))],
        );
        seal(&bench);
    }

    let retention = || {
        bench.sim.clock.advance(Duration::from_secs(61));
        assert!(bench.log.apply_retention().unwrap().segments_deleted > 0);
        bench.sim.clock.advance(delay);
        assert!(bench.log.apply_retention().unwrap().files_removed > 0);
    };

    let limit = bench.log.durable_end();
    let pace = AtFirst(retention, std::sync::atomic::AtomicBool::new(false));
    let result = bench
        .log
        .compact(limit, &CompactionConfig::default(), &pace);
    assert!(
        matches!(result, Err(CompactionError::SegmentsChanged)),
        "{result:?}"
    );
}

/// Neither before the point of no return of a swap nor after it.
#[test]
fn running_out_of_descriptors_does_not_fence_the_log() {
    let mut unchanged = 0;
    for nth in 0..10 {
        let bench = Bench::new(config());
        for n in 0..8 {
            put(&bench, &[("a", Some(&n.to_string())), ("b", Some("x"))]);
        }

        seal(&bench);
        // The journal must open its file before descriptors run out.
        bench.log.persist_checkpoint_offsets().unwrap();
        let sim = bench.sim.clone();
        let first = bench.log.segments.load()[0].clone();

        match nth {
            0 => sim.disk.limit_open_files(0),
            nth => {
                let limited = sim.clone();
                let limit = move |_: &Path| limited.disk.limit_open_files(0);
                sim.disk.stall_sync(nth, Box::new(limit));
            }
        }

        let done = bench
            .log
            .compact(Offset::MAX, &CompactionConfig::default(), &Unthrottled);
        assert!(bench.log.fatal_error().is_none(), "at sync {nth}: {done:?}");
        sim.disk.stall_sync(u64::MAX, Box::new(|_| {}));
        sim.disk.limit_open_files(1000);
        unchanged += usize::from(Arc::ptr_eq(&first, &bench.log.segments.load()[0]));
        if done.is_err() {
            compact(&bench).unwrap();
        }

        assert_eq!(shown(&bench).len(), 2, "at sync {nth}");
        drop(bench);
        sim.disk.crash(CrashLoss::Everything);
        assert_eq!(
            shown(&Bench::on(sim, config())).len(),
            2,
            "at sync {nth}, after a crash"
        );
    }
    assert_eq!(
        unchanged, 5,
        "the first swap should fail only before its point of no return"
    );
}

/// Appends a record at each step of a run.
struct Appending<'a>(&'a Bench);

impl IoThrottle for Appending<'_> {
    fn continue_after(&self, _bytes: u64) -> bool {
        put(self.0, &[("new", Some("meanwhile"))]);
        true
    }
}

/// An empty active segment ends where the last sealed one does. It must not be taken for a sealed
/// one, as what comes into it during the run would go with its old file.
#[test]
fn what_is_appended_during_a_run_stays() {
    let config = LogConfig {
        segment_bytes: 1 << 20,
        ..config()
    };
    let bench = Bench::new(config.clone());
    let value = "x".repeat(50_000);
    (0..15).for_each(|_| put(&bench, &[("old", Some(&value))]));
    seal(&bench);

    let limit = bench.log.durable_end();
    bench
        .log
        .compact(limit, &CompactionConfig::default(), &Appending(&bench))
        .unwrap()
        .unwrap();
    assert!(
        bench.log.log_end() > limit,
        "nothing was appended meanwhile"
    );

    put(&bench, &[("new", Some("after"))]);
    let end = bench.log.sync().unwrap();
    let expected = shown(&bench);
    assert_eq!(expected.len(), 1 + usize::try_from(end - limit).unwrap());

    let Bench { sim, dir, log } = bench;
    drop((log, dir));
    sim.disk.crash(CrashLoss::Everything);
    let bench = Bench::on(sim, config);
    assert_eq!(bench.log.log_end(), end);
    assert_eq!(shown(&bench), expected);
}

fn needed(ranges: &[(i64, i64)]) -> crate::OffsetSet {
    ranges
        .iter()
        .map(|(start, end)| Offset(*start)..Offset(*end))
        .collect()
}

fn free(bench: &Bench, needed: &crate::OffsetSet) -> CompactionStats {
    bench
        .log
        .remove_unneeded_records(
            needed,
            bench.log.durable_end(),
            bench.log.log_end(),
            &Unthrottled,
        )
        .unwrap()
}

#[test]
fn a_transaction_is_freed_once_its_marker_in_the_active_segment_is_committed() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1_000,
        ..LogConfig::default()
    });
    for sequence in 0..30 {
        transactional(&bench, 7, sequence, &[("a", Some(&"1".repeat(100)))]);
    }
    seal(&bench);
    let marker = bench.log.log_end();
    end_transaction(&bench, 7, true);
    let needed = needed(&[(0, 1), (30, i64::MAX)]);
    let free = |committed| {
        bench
            .log
            .remove_unneeded_records(&needed, Offset(30), committed, &Unthrottled)
            .unwrap()
    };

    assert_eq!(
        free(marker).segments_before,
        0,
        "the marker may still be truncated"
    );
    assert_eq!(free(marker.next()).segments_after, 1);
}

#[test]
fn freeing_keeps_the_needed_records_at_their_offsets() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1_000,
        ..LogConfig::default()
    });
    for _ in 0..30 {
        put(
            &bench,
            &[("a", Some("1")), ("b", None), ("c", Some(&"3".repeat(100)))],
        );
    }
    seal(&bench);
    let needed = needed(&[(1, 2), (45, 47), (90, i64::MAX)]);

    let freed = free(&bench, &needed);

    assert_eq!(shown(&bench), ["1 b=-", "45 a=1", "46 b=-"]);
    assert_eq!(freed.segments_after, 1, "sparse segments are merged");
    assert_eq!(
        bench.log.removed_ranges_in(&(Offset(40)..Offset(50))),
        [Offset(40)..Offset(45), Offset(47)..Offset(50)]
    );
    assert_eq!(
        free(&bench, &needed).segments_before,
        0,
        "a second run has nothing to gain"
    );
}

#[test]
fn a_log_that_is_needed_from_its_start_on_is_not_rewritten() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1_000,
        ..LogConfig::default()
    });
    bench.append_times(60, "a message");
    seal(&bench);

    for start in 0..60 {
        bench.log.advance_log_start(Offset(start)).unwrap();
        assert_eq!(
            free(&bench, &needed(&[(start, i64::MAX)])).segments_before,
            0,
            "from {start}"
        );
    }
}

#[test]
fn a_freed_log_takes_at_most_twice_its_needed_bytes_and_outlasts_a_crash() {
    const SEGMENT_BYTES: u32 = 4_000;
    for seed in 0..20 {
        let config = LogConfig {
            segment_bytes: SEGMENT_BYTES,
            ..LogConfig::default()
        };
        let bench = Bench::on(Sim::new(seed), config.clone());
        let random = bench.sim.env().random;
        let value = "x".repeat(200);
        let mut stuck = Vec::new();

        for _ in 0..200 {
            let values = vec![value.as_str(); 1 + (random.next_u64() % 8) as usize];
            let appended = bench.append(&values);
            let offsets = appended.first_offset.0..=appended.last_offset.0;
            stuck.extend(offsets.filter(|_| random.next_u64().is_multiple_of(5 + 10 * seed)));
        }
        seal(&bench);
        let ranges = Vec::from_iter(stuck.iter().map(|offset| (*offset, offset + 1)));
        free(&bench, &needed(&ranges));

        let needed_bytes = 300 * stuck.len() as u64;
        let size = bench.log.size_bytes();
        assert!(
            size <= 2 * needed_bytes + 2 * u64::from(SEGMENT_BYTES),
            "seed {seed}: {size} bytes for {needed_bytes}"
        );

        let Bench { sim, log, .. } = bench;
        sim.disk.crash(CrashLoss::Random(seed));
        drop(log);
        let kept = shown(&Bench::on(sim, config));
        let is_kept = |offset: &i64| {
            kept.iter()
                .any(|it| it.starts_with(&format!("{offset} ")) && it.ends_with(&value))
        };
        assert!(
            stuck.iter().all(is_kept),
            "seed {seed} has lost a needed record"
        );
    }
}
