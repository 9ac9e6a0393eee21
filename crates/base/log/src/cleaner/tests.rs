//! Which log is chosen, what is remembered, and what follows a failure.

use std::time::Duration;

use records::{BatchBuilder, Codec, LeaderEpoch};
use uuid::Uuid;

use super::*;
use crate::testing::Bench;
use crate::throttle::Unthrottled;
use crate::{AppendOrigin, CleanupPolicy, LogConfig};

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 200,
        cleanup: CleanupPolicy {
            delete: false,
            compact: true,
        },
        ..LogConfig::default()
    }
}

fn fill(bench: &Bench, log: &Log, batches: usize) {
    for _ in 0..batches {
        let mut builder = BatchBuilder::new(Codec::None);
        builder.push(bench.now(), Some(b"key"), Some(b"a value"), &[]);
        let bytes = builder.build().unwrap();
        log.append_as_leader(&bytes, LeaderEpoch(0), AppendOrigin::Client)
            .unwrap();
    }
    log.sync().unwrap();
}

fn candidate(topic: &str, log: &Arc<Log>) -> CleanerCandidate {
    CleanerCandidate {
        topic: topic.into(),
        partition: 0,
        log: log.clone(),
        high_watermark: log.durable_end(),
        rolls_early: false,
    }
}

fn round(cleaner: &Cleaner, candidates: &[CleanerCandidate]) -> Option<String> {
    match cleaner.compact_next(
        candidates.to_vec(),
        &CompactionConfig::default(),
        &Unthrottled,
    ) {
        CleanerOutcome::NothingDue => None,
        CleanerOutcome::Done(chosen, _) => Some(chosen.topic.to_string()),
        CleanerOutcome::Failed(chosen, error) => Some(format!("{}: {error}", chosen.topic)),
    }
}

#[test]
fn the_dirtiest_log_is_compacted_first_and_progress_is_saved() {
    let bench = Bench::new(config());
    let other = bench
        .dir
        .open_log("u", 0, Uuid::from_u128(8), config())
        .unwrap();
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    fill(&bench, &other, 10);
    assert!(round(&cleaner, &[candidate("t", &bench.log)]).is_some());
    // A part of `t` is clean now and a little more is dirty. All of `u` is dirty.
    fill(&bench, &bench.log, 4);
    let both = || [candidate("t", &bench.log), candidate("u", &other)];
    assert_eq!(round(&cleaner, &both()).as_deref(), Some("u"));
    assert_eq!(round(&cleaner, &both()).as_deref(), Some("t"));
    assert_eq!(round(&cleaner, &both()), None);

    let path = bench.dir.path().join("cleaner-offset-checkpoint");
    let text = bench.sim.env().disk.read(&path, 1000).unwrap();
    assert!(
        text.starts_with(b"0\n3\nt 0 12\nu 0 8\n#crc32c 0 "),
        "{text:?}"
    );
    bench.dir.close().unwrap();
    let Bench { sim, dir, log } = bench;
    drop((dir, log));
    let bench = Bench::on(sim, config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    assert_eq!(round(&cleaner, &[candidate("t", &bench.log)]), None);
    assert_eq!(bench.log.cleaned_end(), Some(Offset(12)));

    cleaner.forget_topic("u");
    let text = bench.sim.env().disk.read(&path, 1000).unwrap();
    assert!(text.starts_with(b"0\n2\nt 0 12\n#crc32c 0 "), "{text:?}");
}

#[test]
fn a_log_below_the_dirty_ratio_is_compacted_after_the_maximum_lag() {
    let bench = Bench::new(LogConfig {
        max_compaction_lag_ms: 60_000,
        ..config()
    });
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    bench.log.set_config(LogConfig {
        min_cleanable_dirty_ratio: 1.0,
        max_compaction_lag_ms: 60_000,
        ..config()
    });
    assert_eq!(round(&cleaner, &[candidate("t", &bench.log)]), None);

    bench.sim.clock.advance(Duration::from_secs(61));
    assert_eq!(
        round(&cleaner, &[candidate("t", &bench.log)]).as_deref(),
        Some("t")
    );
}

#[test]
fn a_damaged_log_is_skipped_and_the_others_are_compacted() {
    let bench = Bench::new(config());
    let other = bench
        .dir
        .open_log("u", 0, Uuid::from_u128(8), config())
        .unwrap();
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    fill(&bench, &other, 4);

    let path = bench.log.segments.load()[2].path();
    bench.sim.env().disk.remove_file(&path).unwrap();
    let both = [candidate("t", &bench.log), candidate("u", &other)];
    let failed = round(&cleaner, &both).unwrap();
    assert!(failed.starts_with("t: cannot open"), "{failed}");
    assert_eq!(cleaner.failures().len(), 1);
    assert_eq!(round(&cleaner, &both).as_deref(), Some("u"));
    assert_eq!(round(&cleaner, &both), None);
}

#[test]
fn a_failed_compaction_is_repeated_with_growing_pauses_and_reported_until_it_works() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    let one = [candidate("t", &bench.log)];
    bench.sim.disk.drop_page_cache();
    bench.sim.disk.fail_reads(true);

    let mut attempts = Vec::new();
    for second in 0..40 {
        round(&cleaner, &one);
        let [failure] = &cleaner.failures()[..] else {
            panic!("no failure after {second} s")
        };
        if usize::try_from(failure.attempts).unwrap() > attempts.len() {
            attempts.push(second);
        }
        bench.sim.clock.advance(Duration::from_secs(1));
    }
    assert_eq!(attempts, [0, 5, 15, 35]);

    bench.sim.disk.fail_reads(false);
    bench.sim.clock.advance(Duration::from_secs(40));
    assert_eq!(
        round(&cleaner, &one).as_deref(),
        Some("t"),
        "compaction has stopped for good"
    );
    assert_eq!(cleaner.failures(), []);
}

#[test]
fn a_failed_write_does_not_keep_the_next_compaction_from_working() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    let one = [candidate("t", &bench.log)];
    bench.sim.disk.fail_write(1);
    round(&cleaner, &one);
    assert_eq!(cleaner.failures().len(), 1);

    bench.sim.clock.advance(Duration::from_secs(5));
    assert_eq!(round(&cleaner, &one).as_deref(), Some("t"));
}

#[test]
fn damaged_records_are_quarantined_and_skipped_by_the_next_run() {
    let bench = Bench::new(config());
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    let path = bench.log.segments.load()[2].path();
    assert!(bench.sim.disk.flip_bit(&path, 65, 1));

    let one = [candidate("t", &bench.log)];
    let failed = round(&cleaner, &one).unwrap();
    assert!(
        failed.starts_with("t: ") && failed.contains("is damaged"),
        "{failed}"
    );
    assert!(cleaner.failures().is_empty());
    assert_eq!(bench.log.damaged_ranges().len(), 1);
    assert_eq!(round(&cleaner, &one).as_deref(), Some("t"));
    assert_eq!(round(&cleaner, &one), None);
}

#[test]
fn a_damaged_checkpoint_only_costs_a_run() {
    let bench = Bench::new(config());
    let path = bench.dir.path().join("cleaner-offset-checkpoint");
    bench.sim.env().disk.replace(&path, b"0\nnonsense").unwrap();
    let cleaner = Cleaner::open(&bench.sim.env(), &bench.dir);
    fill(&bench, &bench.log, 10);
    assert_eq!(
        round(&cleaner, &[candidate("t", &bench.log)]).as_deref(),
        Some("t")
    );
}
