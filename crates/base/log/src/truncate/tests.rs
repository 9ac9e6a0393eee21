//! Tests truncation without disk space or file descriptors, when the log must not be fenced if
//! nothing was truncated, and truncation of logs with gaps.

use env::sim::{CrashLoss, Sim};
use records::LeaderEpoch;

use super::*;
use crate::testing::Bench;
use crate::{AppendOrigin, LogConfig};

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 200,
        ..LogConfig::default()
    }
}

/// A synced log with five segments of two records each, and one leader epoch per record.
fn bench() -> Bench {
    let bench = Bench::new(config());
    (0..10).for_each(|n| append(&bench, n));
    bench.log.sync().unwrap();
    assert_eq!(bench.log.segment_count(), 5);
    bench
}

fn append(bench: &Bench, n: i32) {
    let batch = bench.builder(&[&n.to_string()]).build().unwrap();
    bench
        .log
        .append_as_leader(&batch, LeaderEpoch(n), AppendOrigin::Client)
        .unwrap();
}

fn values(to: i64) -> Vec<String> {
    (0..to).map(|n| n.to_string()).collect()
}

fn check(bench: &Bench, end: i64, story: &str) {
    assert!(bench.log.fatal_error().is_none(), "{story}");
    assert_eq!(bench.values(), values(end), "{story}");
    let ends = (bench.log.log_end(), bench.log.durable_end());
    assert_eq!(ends, (Offset(end), Offset(end)), "{story}");
    let last = i32::try_from(end - 1).unwrap();
    assert_eq!(bench.log.latest_epoch(), Some(LeaderEpoch(last)), "{story}");
}

/// Simulates a loss of power and a restart.
fn restart(bench: Bench) -> Bench {
    let sim: Sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Everything);
    Bench::on(sim, config())
}

/// Applies `limit` at the `nth` sync, or before the first one if `nth` is 0. Returns true if the
/// truncation succeeded anyway.
fn lack_at(nth: u64, limit: impl Fn(&Sim) + Send + Clone + 'static) -> bool {
    let story = format!("at sync {nth}");
    // State that the failed truncation left behind must not affect a second attempt or a restart.
    for crashes in [false, true] {
        let mut bench = bench();
        let sim = bench.sim.clone();
        let limit = limit.clone();
        match nth {
            0 => limit(&sim),
            nth => sim
                .clone()
                .disk
                .stall_sync(nth, Box::new(move |_| limit(&sim))),
        }

        let cut = bench.log.truncate_to(Offset(3));
        bench.sim.disk.stall_sync(u64::MAX, Box::new(|_| {}));
        bench.sim.disk.limit_open_files(1000);
        bench.sim.disk.limit_space(1 << 30);
        bench.dir.measure_space();

        if cut.is_ok() {
            check(&bench, 3, &story);
            check(&restart(bench), 3, &story);
            return true;
        }

        let error = cut.unwrap_err();
        assert!(error.is_transient(), "{story}: {error}");
        check(&bench, 10, &story);
        if crashes {
            bench = restart(bench);
            check(&bench, 10, &format!("{story}, after a crash"));
        } else {
            bench.dir.checkpoint().unwrap();
        }

        append(&bench, 10);
        bench.log.commit().unwrap();
        bench = restart(bench);
        assert_eq!(bench.values(), values(11), "{story}");

        bench.log.truncate_to(Offset(3)).unwrap();
        check(&bench, 3, &story);
        check(&restart(bench), 3, &story);
    }
    false
}

#[test]
fn without_descriptors_a_truncation_succeeds_or_changes_nothing() {
    let passed: Vec<bool> = (0..8)
        .map(|nth| lack_at(nth, |sim| sim.disk.limit_open_files(0)))
        .collect();
    // Only the preparation needs descriptors.
    assert_eq!(passed, [false, true, true, true, true, true, true, true]);
}

#[test]
fn on_a_full_disk_a_truncation_succeeds_or_changes_nothing() {
    let passed: Vec<bool> = (0..8)
        .map(|nth| lack_at(nth, |sim| sim.disk.limit_space(0)))
        .collect();
    assert!(
        passed.contains(&true) && passed.contains(&false),
        "{passed:?}"
    );
}

/// A follower's log with a batch of two records at each of these offsets.
fn with_gaps(bases: &[i64]) -> Bench {
    let bench = Bench::new(config());
    for base in bases {
        bench.copy(*base, 3, &[&base.to_string(), "b"]).unwrap();
    }
    bench
}

#[test]
fn a_log_with_gaps_ends_with_the_last_batch_that_stays() {
    let bases = [0, 2, 10, 12, 20, 30];
    for to in 0..=32 {
        let bench = with_gaps(&bases);
        bench.log.truncate_to(Offset(to)).unwrap();
        let left: Vec<i64> = bases
            .iter()
            .copied()
            .filter(|base| base + 2 <= to)
            .collect();
        let end = Offset(left.last().map_or(0, |base| base + 2));
        assert_eq!(
            (bench.log.log_end(), bench.log.durable_end() <= end),
            (end, true),
            "{to}"
        );

        // Other records follow at the same offsets.
        bench.copy(to, 4, &["new"]).unwrap();
        let mut expected: Vec<String> = left
            .iter()
            .flat_map(|base| [base.to_string(), "b".to_owned()])
            .collect();
        expected.push("new".to_owned());
        assert_eq!(bench.values(), expected, "{to}");

        bench.log.commit().unwrap();
        let bench = restart(bench);
        assert_eq!(bench.values(), expected, "{to}");
        assert_eq!(bench.log.log_end(), Offset(to + 1), "{to}");
    }
}

/// The log start can be inside a batch or a gap. If nothing is left after it, the log is empty.
#[test]
fn a_truncation_never_ends_before_the_log_start() {
    for (log_start, to) in [(3, 3), (11, 11), (5, 10), (7, 8), (4, 4), (13, 13)] {
        let bench = with_gaps(&[0, 2, 10, 12, 20]);
        bench.log.advance_log_start(Offset(log_start)).unwrap();
        bench.log.truncate_to(Offset(to)).unwrap();
        let ends = |log: &Log| (log.log_start(), log.log_end(), log.durable_end());
        let empty = (Offset(log_start), Offset(log_start), Offset(log_start));
        assert_eq!(ends(&bench.log), empty, "{to}");

        let bench = restart(bench);
        assert_eq!(ends(&bench.log), empty, "{to}");
        bench.copy(log_start, 9, &["new"]).unwrap();
        assert_eq!(bench.values(), ["new"]);

        let before = bench.log.truncate_to(Offset(log_start - 1));
        assert!(
            matches!(before, Err(LogError::OutOfRange { .. })),
            "{before:?}"
        );
    }
}

/// A replica that led without appending anything has an epoch that nobody else knows.
#[test]
fn an_epoch_without_records_is_forgotten() {
    let bench = bench();
    bench.log.begin_epoch(LeaderEpoch(12)).unwrap();
    bench.log.truncate_to(Offset(10)).unwrap();
    assert_eq!(bench.log.latest_epoch(), Some(LeaderEpoch(9)));
    bench.log.begin_epoch(LeaderEpoch(12)).unwrap();
    bench.copy(10, 10, &["10"]).unwrap();
    assert_eq!(bench.log.latest_epoch(), Some(LeaderEpoch(10)));
}
