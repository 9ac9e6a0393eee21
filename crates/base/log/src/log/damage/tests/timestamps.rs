//! Tests what a damaged timestamp does to lookups by time and to retention.

use super::*;

#[test]
fn a_lookup_by_time_skips_no_damaged_record() {
    // The offset, the last offset's delta, and the highest timestamp.
    for byte in [7, 26, 41, 42] {
        let bench = Bench::new(config());
        let mut times = Vec::new();
        for n in 0..4 {
            bench.sim.clock.advance(std::time::Duration::from_secs(10));
            times.push(bench.now());
            bench.append(&[&n.to_string()]);
        }
        bench.dir.checkpoint().unwrap();
        bench.sim.clock.advance(crate::fresh::FRESH_FOR);
        flip(&bench.sim, 1, byte);

        let find = || bench.log.offset_for_time(times[1], Offset::MAX);
        assert!(
            matches!(find(), Err(LogError::Damaged { .. })),
            "byte {byte}: {:?}",
            find()
        );
        bench.dir.scrub_suspect_segments(&Unthrottled);
        assert_eq!(find().unwrap().unwrap().offset, Offset(1), "byte {byte}");
    }
}

/// The position of the byte in a batch's highest timestamp whose flip changes it by a year.
const YEAR_BYTE: u64 = 38;

/// Makes the highest timestamp of a batch years older.
fn backdate(bench: &Bench, record: i64) {
    let byte = bench.now().0.to_be_bytes()[3];
    let position = u64::try_from(record).unwrap() * BATCH + YEAR_BYTE;

    assert!(bench.sim.disk.flip_bit(&path(0), position, byte.ilog2()));
}

/// Retention deletes on all replicas, so one damaged copy must not decide it.
#[test]
fn a_damaged_timestamp_expires_nothing() {
    let day = std::time::Duration::from_hours(24);
    let config = || LogConfig {
        retention_ms: Some(86_400_000),
        segment_ms: u64::MAX,
        ..config()
    };
    let deleted = |bench: &Bench| bench.log.apply_retention().unwrap().segments_deleted;

    for is_clean in [false, true] {
        let bench = Bench::new(config());
        bench.append(&["0"]);
        bench.sim.clock.advance(2 * day);
        bench.append(&["1"]);
        let intact = bench.bytes();
        bench.dir.checkpoint().unwrap();
        if is_clean {
            bench.dir.close().unwrap();
        }
        bench.sim.disk.crash(CrashLoss::Nothing);
        backdate(&bench, 1);

        let sim = bench.sim.clone();
        drop(bench);
        let bench = Bench::on(sim, config());
        assert_eq!(deleted(&bench), 0, "damaged; clean: {is_clean}");

        let mut repair = RangeRepair::new(bench.log.damaged_ranges().remove(0));
        let outcome = bench.log.repair(&mut repair, &intact[72..]);
        assert_eq!(outcome.unwrap(), RepairOutcome::Complete);
        assert_eq!(deleted(&bench), 0, "repaired; clean: {is_clean}");

        bench.sim.clock.advance(2 * day);
        assert_eq!(deleted(&bench), 1, "expired; clean: {is_clean}");
    }
}

#[test]
fn a_truncation_and_a_rebuilt_index_take_no_damaged_timestamp() {
    let expiring = LogConfig {
        retention_ms: Some(86_400_000),
        ..config()
    };
    let keeps_records = |bench: &Bench| {
        bench.log.set_config(expiring.clone());
        _ = bench.log.apply_retention();
        bench.log.log_start() == Offset::ZERO
    };

    let bench = filled();
    backdate(&bench, 0);
    _ = bench.log.truncate_to(Offset(1));
    assert!(keeps_records(&bench), "after a truncation");

    let bench = filled();
    bench.dir.close().unwrap();
    (0..4).for_each(|record| backdate(&bench, record));
    let sim = bench.sim.clone();
    drop(bench);
    let index = path(0).with_extension(names::TIME_INDEX);
    crate::files::remove(&*sim.disk, &index).unwrap();
    assert!(keeps_records(&Bench::on(sim, config())), "without an index");
}

#[test]
fn a_repaired_batch_that_is_newer_than_later_ones_counts_after_a_restart() {
    let config = || LogConfig {
        retention_ms: Some(86_400_000),
        segment_ms: u64::MAX,
        index_interval_bytes: 1,
        ..config()
    };
    let bench = Bench::new(config());
    let old_batch = bench.builder(&["1"]).build().unwrap();
    bench.sim.clock.advance(std::time::Duration::from_hours(48));
    bench.append(&["0"]);
    let intact = bench.bytes();
    for _ in 0..3 {
        bench.produce(&old_batch).unwrap();
    }
    bench.dir.checkpoint().unwrap();
    bench.sim.disk.crash(CrashLoss::Nothing);
    backdate(&bench, 0);

    let restart = |bench: Bench| {
        let sim = bench.sim.clone();
        drop(bench);
        Bench::on(sim, config())
    };
    let bench = restart(bench);
    bench.append(&["4"]);
    bench.dir.checkpoint().unwrap();
    let mut repair = RangeRepair::new(bench.log.damaged_ranges().remove(0));
    let outcome = bench.log.repair(&mut repair, &intact);
    assert_eq!(outcome.unwrap(), RepairOutcome::Complete);
    bench.dir.close().unwrap();

    let report = restart(bench).log.apply_retention().unwrap();
    assert_eq!(report.segments_deleted, 0);
}
