//! When the active segment is sealed for compaction, and how that limits the size of a log.

use std::sync::Arc;

use records::{BatchBuilder, Codec, LeaderEpoch, Offset};

use super::{EARLY_ROLL_BYTES_MIN, LOW_SPACE_ROLL_BYTES_MIN};
use crate::testing::Bench;
use crate::throttle::Unthrottled;
use crate::{
    AppendOrigin, Cleaner, CleanerCandidate, CleanerOutcome, CleanupPolicy, CompactionConfig, Log,
    LogConfig,
};

fn config() -> LogConfig {
    LogConfig {
        cleanup: CleanupPolicy {
            delete: false,
            compact: true,
        },
        ..LogConfig::default()
    }
}

/// Appends a record with a value of 100 bytes, and syncs it.
fn put(bench: &Bench, key: usize) {
    let mut builder = BatchBuilder::new(Codec::None);
    builder.push(
        bench.now(),
        Some(key.to_string().as_bytes()),
        Some(&[7; 100]),
        &[],
    );
    let bytes = builder.build().unwrap();
    bench
        .log
        .append_as_leader(&bytes, LeaderEpoch(0), AppendOrigin::Coordinator)
        .unwrap();
    bench.log.sync().unwrap();
}

fn clean(cleaner: &Cleaner, log: &Arc<Log>, is_sealed_early: bool) -> bool {
    let limit = log.durable_end();
    let candidate = CleanerCandidate {
        topic: "t".into(),
        partition: 0,
        log: log.clone(),
        high_watermark: limit,
        rolls_early: is_sealed_early,
    };
    match cleaner.compact_next(vec![candidate], &CompactionConfig::default(), &Unthrottled) {
        CleanerOutcome::NothingDue => false,
        CleanerOutcome::Done(..) => true,
        CleanerOutcome::Failed(_, error) => panic!("{error}"),
    }
}

#[test]
fn a_log_with_few_keys_stays_small() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    let mut runs = 0;
    let mut largest = 0;
    for n in 0..1000 {
        put(&bench, n % 5);
        runs += usize::from(clean(&cleaner, &bench.log, true));
        largest = largest.max(bench.log.size_bytes());
    }

    assert!(largest < 2 * EARLY_ROLL_BYTES_MIN, "{largest} bytes");
    assert!(runs > 10, "{runs} runs");
    let kept = bench
        .log
        .read(Offset(0), Offset::MAX, usize::MAX)
        .unwrap()
        .load()
        .unwrap();
    for key in 995..1000 {
        assert!(
            records::batches(&kept).any(|batch| batch.unwrap().header.base_offset == Offset(key))
        );
    }

    while clean(&cleaner, &bench.log, true) {}
    let before = bench.sim.disk.change_count();
    assert!(!clean(&cleaner, &bench.log, true));
    assert_eq!(
        bench.sim.disk.change_count(),
        before,
        "an idle log is left alone"
    );
}

/// Rewriting must be worth it: the more data is kept, the more new data is needed.
#[test]
fn a_log_with_many_keys_is_sealed_when_half_of_it_is_new() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    let run_after = |puts: usize| {
        (0..puts).position(|n| {
            put(&bench, n);
            clean(&cleaner, &bench.log, true)
        })
    };

    let first = run_after(1000).unwrap();
    assert!(run_after(first / 2 + 1).is_none());
    (0..200).for_each(|n| put(&bench, n));
    assert!(clean(&cleaner, &bench.log, true));

    let kept = bench.log.size_bytes();
    let next = run_after(1000).unwrap();
    let new = u64::try_from(next).unwrap() * kept / 200;
    assert!(new > kept * 9 / 10, "{new} new bytes for {kept} kept ones");
}

#[test]
fn other_logs_are_sealed_early_only_on_a_full_disk() {
    let bench = Bench::new(LogConfig {
        min_cleanable_dirty_ratio: 0.9,
        ..config()
    });
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    (0..100).for_each(|n| put(&bench, n % 5));
    assert!(bench.log.size_bytes() > 2 * EARLY_ROLL_BYTES_MIN);
    assert!(!clean(&cleaner, &bench.log, false));

    bench.dir.set_reserve(Some(1 << 20));
    bench.sim.disk.limit_space(1 << 19);
    bench.dir.measure_space();
    assert!(bench.dir.is_full());
    assert!(clean(&cleaner, &bench.log, false));
    assert!(bench.log.size_bytes() < EARLY_ROLL_BYTES_MIN);
    assert!(bench.log.size_bytes() > LOW_SPACE_ROLL_BYTES_MIN);
}

/// Each further segment after the start of an open transaction would be one more file, without any
/// benefit.
#[test]
fn at_most_one_segment_is_sealed_after_an_open_transaction() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    let first = bench.log.durable_end();
    (0..200).for_each(|n| {
        put(&bench, n % 5);
        let limit = first;
        let log = bench.log.clone();
        let candidate = CleanerCandidate {
            topic: "t".into(),
            partition: 0,
            log,
            high_watermark: limit,
            rolls_early: true,
        };
        let round =
            cleaner.compact_next(vec![candidate], &CompactionConfig::default(), &Unthrottled);
        assert!(matches!(round, CleanerOutcome::NothingDue));
    });
    assert_eq!(bench.log.segment_count(), 2);
}

fn delete(bench: &Bench, key: &[u8]) {
    let mut tombstone = BatchBuilder::new(Codec::None);
    tombstone.push(bench.now(), Some(key), None, &[]);
    bench
        .log
        .append_as_leader(
            &tombstone.build().unwrap(),
            LeaderEpoch(0),
            AppendOrigin::Coordinator,
        )
        .unwrap();
    bench.log.sync().unwrap();
}

/// The offsets that can be read after so many days, each with one round of the cleaner.
fn offsets_after(days: usize, bench: &Bench, cleaner: &Cleaner) -> Vec<i64> {
    for _ in 0..days {
        bench
            .sim
            .clock
            .advance(std::time::Duration::from_secs(86_401));
        clean(cleaner, &bench.log, true);
    }
    let has_record = |offset: &i64| {
        let Ok(read) = bench
            .log
            .read(Offset(*offset), Offset(offset + 1), usize::MAX)
        else {
            return false;
        };
        let bytes = read.load().unwrap();
        records::batches(&bytes)
            .flatten()
            .any(|it| it.header.base_offset.0 == *offset && it.header.record_count > 0)
    };
    (0..bench.log.log_end().0).filter(has_record).collect()
}

#[test]
fn a_value_in_a_damaged_segment_never_outlives_its_tombstone() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    (0..3).for_each(|key| put(&bench, key));
    assert_eq!(offsets_after(2, &bench, &cleaner), [0, 1, 2]);
    delete(&bench, b"2");

    let intact = bench
        .log
        .read(Offset(0), Offset(1), usize::MAX)
        .unwrap()
        .load()
        .unwrap();
    assert!(
        bench
            .sim
            .disk
            .flip_bit("/data/t-0/00000000000000000000.log".as_ref(), 100, 0)
    );
    bench.log.scrub(&Unthrottled).unwrap();
    assert_eq!(offsets_after(4, &bench, &cleaner), [1, 2, 3]);

    let mut repair = crate::RangeRepair::new(bench.log.damaged_ranges().remove(0));
    assert_eq!(
        bench.log.repair(&mut repair, &intact).unwrap(),
        crate::RepairOutcome::Complete
    );
    assert_eq!(offsets_after(1, &bench, &cleaner), [0, 1]);
}

#[test]
fn a_quiet_log_loses_deleted_values_and_then_the_tombstones_that_no_replica_needs() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    let offsets_after_days = |days| offsets_after(days, &bench, &cleaner);

    put(&bench, 0);
    put(&bench, 1);
    delete(&bench, b"1");
    bench.log.retain_tombstones_from(Offset(2));
    assert!(!clean(&cleaner, &bench.log, true));

    assert_eq!(offsets_after_days(5), [0, 2]);
    bench.log.retain_tombstones_from(Offset(3));
    assert_eq!(offsets_after_days(2), [0]);

    let before = bench.sim.disk.change_count();
    offsets_after_days(2);
    assert_eq!(bench.sim.disk.change_count(), before, "the runs end");
}
