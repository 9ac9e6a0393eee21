//! Records without a time: their segment is as old as the last write to it. Also the roll that a
//! compaction needs.

use std::path::Path;
use std::time::Duration;

use env::sim::{CrashLoss, Sim};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};

use super::RetentionReport;
use crate::config::CleanupPolicy;
use crate::testing::{Bench, TOPIC};
use crate::{AppendOrigin, Log, LogConfig};

/// No time, and the year 1, which is the zero time of Go.
const UNTIMED: [Timestamp; 2] = [Timestamp::NONE, Timestamp(-62_135_596_800_000)];

const HOUR: Duration = Duration::from_secs(3600);

fn config() -> LogConfig {
    LogConfig {
        retention_ms: Some(2 * 3_600_000),
        ..LogConfig::default()
    }
}

fn append(log: &Log, timestamp: Timestamp) {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(timestamp, Some(b"key"), Some(b"value"), &[]);
    log.append_as_leader(
        &batch.build().unwrap(),
        LeaderEpoch(0),
        AppendOrigin::Client,
    )
    .unwrap();
    log.commit().unwrap();
}

/// How many segments go.
fn deleted(log: &Log) -> usize {
    log.apply_retention().unwrap().segments_deleted
}

/// How a process ends, and whether it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    None,
    Stop,
    Kill,
    LossOfPower,
}

fn restarted(bench: Bench, end: End) -> Bench {
    match end {
        End::None => return bench,
        End::Stop => bench.dir.close().unwrap(),
        End::Kill | End::LossOfPower => {}
    }

    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(match end {
        End::LossOfPower => CrashLoss::Everything,
        _ => CrashLoss::Nothing,
    });
    Bench::on(sim, config())
}

#[test]
fn records_without_a_time_go_when_their_retention_is_over() {
    for timestamp in UNTIMED {
        for end in [End::None, End::Stop, End::Kill, End::LossOfPower] {
            let bench = Bench::new(config());
            append(&bench.log, timestamp);
            bench.log.sync().unwrap();
            append(&bench.log, timestamp);
            bench.sim.clock.advance(HOUR);
            let bench = restarted(bench, end);
            assert_eq!(deleted(&bench.log), 0, "{timestamp}, {end:?}");
            bench.sim.clock.advance(HOUR + HOUR / 2);
            assert_eq!(deleted(&bench.log), 1, "{timestamp}, {end:?}");
            assert_eq!(bench.log.log_start(), Offset(2));
        }
    }
}

#[test]
fn a_log_that_rests_is_not_opened_for_them_before_that() {
    for timestamp in UNTIMED {
        let Bench { sim, dir, log } = Bench::new(config());
        append(&log, timestamp);
        dir.close_idle_logs();
        dir.close_idle_logs();
        let resting = dir.closed_log_state(TOPIC, 0).unwrap();
        let may_be_deleted =
            |sim: &Sim| resting.may_exceed_retention(&config(), sim.env().clock.wall_ms());
        assert!(!may_be_deleted(&sim), "{timestamp}");
        sim.clock.advance(3 * HOUR);
        assert!(may_be_deleted(&sim), "{timestamp}");
    }
}

#[test]
fn they_are_compacted_when_the_lag_is_over() {
    for timestamp in UNTIMED {
        let cleanup = CleanupPolicy {
            delete: false,
            compact: true,
        };
        let config = LogConfig {
            cleanup,
            min_compaction_lag_ms: 3_600_000,
            ..config()
        };
        let bench = Bench::new(config.clone());
        append(&bench.log, timestamp);
        append(&bench.log, timestamp);

        let mut writer = bench.log.writer.lock();
        bench.log.roll(&mut writer, Offset(2)).unwrap();
        drop(writer);
        let dirty = || bench.log.cleanable_range(Offset(2)).unwrap().dirty_bytes;
        assert_eq!(dirty(), 0, "{timestamp}");

        bench.sim.clock.advance(2 * HOUR);
        assert!(dirty() > 0, "{timestamp}");
        bench.log.set_config(LogConfig {
            max_compaction_lag_ms: 3_600_000,
            ..config
        });
        assert!(
            bench.log.cleanable_range(Offset(2)).unwrap().is_overdue,
            "{timestamp}"
        );
    }
}

#[test]
fn a_copy_of_a_file_is_as_old_as_the_original() {
    let bench = Bench::new(config());
    append(&bench.log, Timestamp::NONE);
    bench.sim.clock.advance(3 * HOUR);
    let disk = bench.sim.env().disk;
    let copy = Path::new("/data/copy");
    disk.copy(&bench.log.dir().join("00000000000000000000.log"), copy)
        .unwrap();
    let modified = disk
        .open(copy, env::disk::OpenMode::Read)
        .unwrap()
        .modified_ms()
        .unwrap();
    assert_eq!(bench.now().0 - modified, 3 * 3_600_000);
}

#[test]
fn a_quiet_log_is_rolled_for_an_overdue_compaction_however_recently_it_was_opened() {
    let bench = Bench::new(config());
    append(&bench.log, bench.now());
    bench.sim.clock.advance(2 * HOUR);
    let bench = restarted(bench, End::Stop);
    for (hours, is_rolled) in [(3, false), (1, true)] {
        let cleanup = CleanupPolicy {
            delete: false,
            compact: true,
        };
        let lag = hours * 3_600_000;
        bench.log.set_config(LogConfig {
            cleanup,
            max_compaction_lag_ms: lag,
            segment_ms: lag,
            ..config()
        });
        assert_eq!(
            bench.log.apply_retention().unwrap().rolled,
            is_rolled,
            "a lag of {hours} hours"
        );
    }
}

#[test]
fn the_newest_record_does_not_keep_a_trimmed_segment_for_ever() {
    let bench = Bench::new(LogConfig::default());
    for count in [1_500, 1] {
        (0..count).for_each(|_| append(&bench.log, bench.now()));
        bench
            .log
            .advance_log_start(bench.log.log_end() - 1)
            .unwrap();
        assert!(bench.log.has_retention_work());
        bench.log.apply_retention().unwrap();
    }
    assert!(
        bench.log.size_bytes() < 1_000,
        "{} bytes",
        bench.log.size_bytes()
    );
}

#[test]
fn a_record_that_arrives_during_retention_stays() {
    for is_rolled_meanwhile in [false, true] {
        let bench = Bench::new(config());
        let log = &bench.log;
        bench.append(&["consumed"]);
        log.advance_log_start(log.log_end()).unwrap();
        let deletable = log
            .find_deletable_prefix(&config(), log.log_end())
            .unwrap()
            .unwrap();

        bench.append(&["new"]);
        if is_rolled_meanwhile {
            log.roll(&mut log.writer.lock(), log.log_end()).unwrap();
        }

        log.delete_segments(
            deletable.end_offset,
            &config(),
            &mut RetentionReport::default(),
        )
        .unwrap();
        assert_eq!(bench.values(), ["new"], "rolled: {is_rolled_meanwhile}");
    }
}
