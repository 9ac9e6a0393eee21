//! A crash or a lack of resources during a restart leaves the old log or the empty one.

use env::sim::{CrashLoss, Sim};

use super::*;
use crate::testing::{Bench, TOPIC};
use crate::{JournalConfig, LogConfig, LogDir};

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 200,
        ..LogConfig::default()
    }
}

/// A log with records from offset 100 to 110, in segments of two records. Every other commit needs
/// another file of the journal.
fn bench() -> Bench {
    let sim = Sim::new(1);
    let journal = JournalConfig {
        file_bytes: 8192,
        ..JournalConfig::default()
    };
    let dir = LogDir::open_with(&sim.env(), Path::new("/data"), 1, None, journal).unwrap();
    let log = dir.open_log("t", 0, TOPIC, config()).unwrap();
    let bench = Bench {
        sim,
        dir: Arc::new(dir),
        log,
    };
    bench.log.truncate_fully_and_start_at(Offset(100)).unwrap();
    for n in 100..110 {
        bench.copy(n, 3, &[&n.to_string()]).unwrap();
    }

    bench.log.commit().unwrap();
    assert_eq!(bench.log.segment_count(), 5);
    bench
}

fn crash(bench: Bench, loss: CrashLoss) -> Bench {
    let sim: Sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(loss);
    Bench::on(sim, config())
}

fn check_empty(bench: &Bench, at: Offset, story: &str) {
    let log = &bench.log;
    let offsets = [log.log_start(), log.log_end(), log.durable_end()];
    assert_eq!(offsets, [at; 3], "{story}");
    assert_eq!(log.latest_epoch(), None, "{story}");
    assert!(
        log.read(at, Offset::MAX, 100).unwrap().is_empty(),
        "{story}"
    );
}

/// Starts before the log, at its start, at the base of a segment, inside one, at its end, after it.
const STARTS: [i64; 7] = [0, 99, 100, 104, 105, 110, 5000];

#[test]
fn a_restarted_log_is_empty_and_continues_at_its_start() {
    for start in STARTS {
        let mut bench = bench();
        let story = format!("restarted at {start}");
        bench
            .log
            .truncate_fully_and_start_at(Offset(start))
            .unwrap();
        check_empty(&bench, Offset(start), &story);
        bench = crash(bench, CrashLoss::Everything);
        check_empty(&bench, Offset(start), &story);

        for round in 0..3 {
            // A lower epoch than before is fine, because the old records are gone.
            bench
                .copy(start + round * 4, 1, &[&"v".repeat(90)])
                .unwrap();
            bench.log.commit().unwrap();
            bench = crash(bench, CrashLoss::Everything);
        }

        assert_eq!(bench.values(), vec!["v".repeat(90); 3], "{story}");
        assert_eq!(bench.log.log_start(), Offset(start), "{story}");
        bench.dir.close().unwrap();
    }
}

#[test]
fn a_crash_leaves_the_old_log_or_the_empty_one() {
    let losses = [
        CrashLoss::Nothing,
        CrashLoss::Everything,
        CrashLoss::Random(3),
    ];
    let old: Vec<String> = (100..110).map(|n| n.to_string()).collect();
    for start in [0, 105, 5000] {
        for loss in losses {
            let mut kept = 0;
            let mut emptied = 0;
            for nth in 1.. {
                let bench = bench();
                bench.sim.disk.stop_at(nth);
                let done = bench.log.truncate_fully_and_start_at(Offset(start)).is_ok();
                let mut bench = crash(bench, loss);
                let story = format!("restart at {start}, stopped at {nth}, {loss:?}");

                for _ in 0..2 {
                    if !done && bench.log.log_start() < bench.log.log_end() {
                        assert_eq!(bench.values(), old, "{story}");
                        kept += 1;
                    } else {
                        check_empty(&bench, Offset(start), &story);
                        emptied += 1;
                    }
                    bench = crash(bench, loss);
                }

                if done {
                    break;
                }
            }
            assert!(
                kept > 0 && emptied > 2,
                "{start} {loss:?}: {kept} {emptied}"
            );
        }
    }
}

/// Lets `limit` apply from the `nth` sync on. The log keeps its records, or it is closed and the
/// next open finishes the restart.
fn lack_at(nth: u64, is_shifted: bool, crashes: bool, limit: fn(&Sim)) -> &'static str {
    let bench = bench();
    if is_shifted {
        // Now another one of the commits needs the next file of the journal.
        bench.log.persist_checkpoint_offsets().unwrap();
    }

    let sim = bench.sim.clone();
    match nth {
        0 => limit(&sim),
        nth => sim
            .clone()
            .disk
            .stall_sync(nth, Box::new(move |_| limit(&sim))),
    }

    let restarted = bench.log.truncate_fully_and_start_at(Offset(50));
    bench.sim.disk.stall_sync(u64::MAX, Box::new(|_| {}));
    bench.sim.disk.limit_open_files(1000);
    bench.sim.disk.limit_space(1 << 30);
    bench.dir.measure_space();
    assert!(bench.log.fatal_error().is_none(), "{nth}: {restarted:?}");

    let story = format!("{nth}");
    if bench.log.is_closed() {
        assert!(restarted.is_err());
        if crashes {
            check_empty(&crash(bench, CrashLoss::Everything), Offset(50), &story);
            return "closed";
        }

        let Bench { sim, dir, log } = bench;
        drop(log);
        let log = dir.open_log("t", 0, TOPIC, config()).unwrap();
        let bench = Bench { sim, dir, log };
        check_empty(&bench, Offset(50), &story);
        check_empty(&crash(bench, CrashLoss::Everything), Offset(50), &story);
        "closed"
    } else if restarted.is_ok() {
        check_empty(&crash(bench, CrashLoss::Everything), Offset(50), &story);
        "done"
    } else {
        assert_eq!(bench.values().len(), 10, "{story}");
        bench.copy(110, 3, &["110"]).unwrap();
        bench.log.commit().unwrap();
        assert_eq!(
            crash(bench, CrashLoss::Everything).values().len(),
            11,
            "{story}"
        );
        "refused"
    }
}

#[test]
fn without_resources_a_restart_is_refused_or_finished_later() {
    let limits: [fn(&Sim); 2] = [
        |sim| sim.disk.limit_open_files(0),
        |sim| sim.disk.limit_space(0),
    ];
    for limit in limits {
        let cases = (0..120).map(|case| (case / 4, case % 2 == 0, case % 4 < 2));
        let outcomes: Vec<_> = cases
            .map(|(nth, shifted, crashes)| lack_at(nth, shifted, crashes, limit))
            .collect();
        for expected in ["refused", "closed", "done"] {
            assert!(
                outcomes.contains(&expected),
                "{expected} is missing: {outcomes:?}"
            );
        }
    }
}

#[test]
fn a_follower_that_begins_at_its_leaders_start_recognizes_earlier_batches() {
    let leader = Bench::new(config());
    let batches = [0, 1, 2].map(|sequence| {
        let builder = leader.builder(&["v"]).producer(
            records::ProducerId(7),
            records::ProducerEpoch(0),
            sequence,
        );
        builder.build().unwrap()
    });
    for batch in &batches {
        leader.produce(batch).unwrap();
    }
    assert_eq!(leader.log.encode_producers_below(Offset::ZERO), None);

    let follower = Bench::new(config());
    follower.log.truncate_fully_and_start_at(Offset(2)).unwrap();
    follower
        .log
        .inherit_producers(&leader.log.encode_producers_below(Offset(2)).unwrap())
        .unwrap();
    let follower = crash(follower, CrashLoss::Everything);

    let outcomes = batches.map(|batch| {
        follower
            .produce(&batch)
            .map(|info| (info.first_offset.0, info.is_duplicate))
            .unwrap()
    });
    assert_eq!(outcomes, [(0, true), (1, true), (2, false)]);
}

/// A leader with a batch of two records from each of these producers, in these epochs.
fn leader_with(batches: &[(records::ProducerId, records::LeaderEpoch)]) -> Bench {
    let leader = Bench::new(config());
    for (producer, epoch) in batches {
        leader.log.begin_epoch(*epoch).unwrap();
        crate::testing::produce(&leader.log, &first_batch_of(&leader, *producer), *epoch).unwrap();
    }
    leader
}

fn first_batch_of(bench: &Bench, producer: records::ProducerId) -> bytes::Bytes {
    bench
        .builder(&["a", "b"])
        .producer(producer, records::ProducerEpoch(0), 0)
        .build()
        .unwrap()
}

/// Whether a follower that has copied from `start` on takes a producer's first batch for a
/// duplicate.
fn heir_knows(leader: &Bench, start: Offset, producer: records::ProducerId) -> bool {
    let follower = Bench::new(config());
    follower.log.truncate_fully_and_start_at(start).unwrap();
    follower
        .log
        .inherit_producers(&leader.log.encode_producers_below(start).unwrap())
        .unwrap();
    while follower.log.log_end() < leader.log.log_end() {
        let slice = leader
            .log
            .read(follower.log.log_end(), Offset::MAX, 1 << 20)
            .unwrap();
        follower
            .log
            .append_as_follower(&slice.load().unwrap())
            .unwrap();
    }

    let epoch = leader.log.latest_epoch().unwrap();
    crate::testing::produce(&follower.log, &first_batch_of(leader, producer), epoch)
        .unwrap()
        .is_duplicate
}

#[test]
fn a_start_inside_a_batch_keeps_the_inherited_producers() {
    let leader = leader_with(&[7, 8].map(|id| (records::ProducerId(id), records::LeaderEpoch(0))));
    assert!(heir_knows(&leader, Offset(3), records::ProducerId(7)));
}

#[test]
fn a_new_follower_of_a_promoted_mirror_forgets_the_producers_of_the_source() {
    let gateway = records::ProducerId(i64::MAX);
    let of_source = records::ProducerId(7);
    let mirrored = records::LeaderEpoch(0);
    let promoted = records::LeaderEpoch(i32::MAX / 2);

    let leader = leader_with(&[
        (gateway, mirrored),
        (of_source, mirrored),
        (records::ProducerId(8), promoted),
    ]);
    assert!(heir_knows(&leader, Offset(2), gateway));
    assert!(
        !heir_knows(&leader, Offset(2), of_source),
        "a new producer's batch would be lost"
    );
}

#[test]
fn a_log_that_was_only_trimmed_keeps_its_own_producers() {
    let [leader, follower] =
        [7, 8].map(|id| leader_with(&[(records::ProducerId(id), records::LeaderEpoch(0))]));
    follower.log.advance_log_start(Offset(2)).unwrap();
    follower
        .log
        .inherit_producers(&leader.log.encode_producers_below(Offset(2)).unwrap())
        .unwrap();

    assert!(
        follower
            .produce(&first_batch_of(&follower, records::ProducerId(8)))
            .unwrap()
            .is_duplicate
    );
}
