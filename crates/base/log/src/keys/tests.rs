//! The index against a scan of the log, while everything else happens to the log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use env::sim::CrashLoss;
use proptest::prelude::*;
use records::{BatchBuilder, Codec, Offset, batches};

use super::lookup::Direction;
use super::runs::run_ranges_in;
use crate::testing::{Bench, TOPIC};
use crate::{
    CleanupPolicy, CompactionConfig, LogConfig, RangeRepair, RepairOutcome, Unthrottled, dump,
    names,
};

const ALL: Range<Offset> = Offset::ZERO..Offset::MAX;

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 3000,
        key_index: Some(&["id"]),
        ..LogConfig::default()
    }
}

/// Appends a batch whose records have the key `kN` and the id `iN+1`.
fn put(bench: &Bench, numbers: &[u8]) {
    let mut batch = BatchBuilder::new(if numbers.len() > 5 {
        Codec::Lz4
    } else {
        Codec::None
    });
    for number in numbers {
        let key = format!("k{number}");
        let id = format!("i{}", number + 1);
        let headers = [("other", Some(&b"k0"[..])), ("id", Some(id.as_bytes()))];
        batch.push(bench.now(), Some(key.as_bytes()), Some(b"value"), &headers);
    }
    bench.produce(&batch.build().unwrap()).unwrap();
}

/// A log whose record at each offset from 0 to 199 has that number. It is not indexed yet.
fn filled() -> Bench {
    let bench = Bench::new(config());
    (0..200).for_each(|number| put(&bench, &[number]));
    bench.log.sync().unwrap();
    bench
}

fn index(bench: &Bench) {
    while bench.log.index_keys(&Unthrottled).unwrap() {}
}

fn runs(bench: &Bench) -> Vec<Range<Offset>> {
    run_ranges_in(&bench.log.env.disk.read_dir(bench.log.dir()).unwrap()).collect()
}

fn path(bench: &Bench, run: &Range<Offset>) -> PathBuf {
    bench.log.dir().join(names::keys_file(run))
}

fn candidates(bench: &Bench, term: &str, direction: Direction) -> Vec<Range<Offset>> {
    let all = bench.log.log_start()..bench.log.log_end();
    bench
        .log
        .look_up_key(term.as_bytes(), &all, i64::MIN..=i64::MAX, direction)
        .collect()
}

/// The offsets that a search has to read.
fn cost(bench: &Bench, term: &str) -> i64 {
    candidates(bench, term, Direction::Forward)
        .iter()
        .map(|it| it.end - it.start)
        .sum()
}

/// Checks that the candidates are in order and have every record of every term.
#[track_caller]
fn check(bench: &Bench) {
    let bytes = bench.bytes();
    let mut places = BTreeMap::<String, Vec<Offset>>::new();
    for batch in batches(&bytes).map(Result::unwrap) {
        let section = batch.uncompressed_records(1 << 20).unwrap();
        for record in batch.records(&section).map(Result::unwrap) {
            let offset = batch.header.base_offset.plus(record.offset_delta.into());
            for term in [record.key, record.headers.last().unwrap().1] {
                let term = String::from_utf8(term.unwrap().to_vec()).unwrap();
                places.entry(term).or_default().push(offset);
            }
        }
    }

    for (term, offsets) in places {
        let mut backward = candidates(bench, &term, Direction::Backward);
        backward.reverse();
        for found in [backward, candidates(bench, &term, Direction::Forward)] {
            let found: Vec<_> = found.into_iter().filter(|it| !it.is_empty()).collect();
            assert!(
                found.is_sorted_by(|a, b| a.end <= b.start),
                "{term}: {found:?}"
            );
            for offset in offsets
                .iter()
                .filter(|offset| **offset >= bench.log.log_start())
            {
                assert!(
                    found.iter().any(|it| it.contains(offset)),
                    "{term} at {offset}: {found:?}"
                );
            }
        }
    }
}

fn reopen(bench: Bench, loss: CrashLoss) -> Bench {
    let sim = bench.sim.clone();
    let config = (*bench.log.config()).clone();
    sim.disk.crash(loss);
    drop(bench);
    Bench::on(sim, config)
}

#[test]
fn a_lookup_reads_one_record_and_the_tail() {
    let bench = filled();
    assert_eq!(cost(&bench, "k7"), 200);
    index(&bench);
    check(&bench);

    let tail = cost(&bench, "absent");
    assert!(tail < 4, "{tail}");
    for term in ["k0", "k7", "i7", "k150"] {
        assert_eq!(cost(&bench, term), tail + 1, "{term}");
    }

    let later = bench.now().0 + 1..=i64::MAX;
    let all = Offset::ZERO..bench.log.log_end();
    assert_eq!(
        bench
            .log
            .look_up_key(b"k7", &all, later, Direction::Forward)
            .count(),
        0
    );

    let before = bench.sim.disk.change_count();
    index(&bench);
    assert_eq!(
        bench.sim.disk.change_count(),
        before,
        "nothing is written twice"
    );
}

#[test]
fn small_runs_are_merged() {
    let bench = Bench::new(LogConfig {
        segment_bytes: 1 << 20,
        ..config()
    });
    for number in 0..120 {
        put(&bench, &[number]);
        index(&bench);
    }
    check(&bench);
    assert!(
        runs(&bench).len() <= 8,
        "30 were written: {:?}",
        runs(&bench)
    );
}

#[test]
fn no_flipped_bit_hides_a_record_and_the_run_is_built_again() {
    let bench = filled();
    index(&bench);
    let before = runs(&bench);
    let tail = cost(&bench, "absent");
    let file = path(&bench, &before[0]);
    let disk = &*bench.log.env.disk;
    let intact = disk.read(&file, 1 << 20).unwrap();

    for position in 0..intact.len() as u64 {
        assert!(bench.sim.disk.flip_bit(&file, position, 3));
        let mut dumped = dump::open(disk, &file).unwrap();
        assert!(
            matches!(dumped.next(), Some(dump::DumpEntry::Damage { .. })),
            "{position}"
        );

        for number in 0..before[0].end.0 {
            for term in [format!("k{number}"), format!("i{}", number + 1)] {
                let found = candidates(&bench, &term, Direction::Backward);
                assert!(
                    found.iter().any(|it| it.contains(&Offset(number))),
                    "{position}"
                );
            }
        }

        index(&bench);
        assert_eq!(disk.read(&file, 1 << 20).unwrap(), intact, "{position}");
    }

    disk.remove_file(&file).unwrap();
    check(&bench);
    index(&bench);
    assert_eq!((runs(&bench), cost(&bench, "absent")), (before, tail));
}

#[test]
fn a_run_does_not_count_for_other_records_at_its_offsets() {
    let bench = filled();
    index(&bench);
    bench.log.truncate_to(Offset(100)).unwrap();
    // The batches have the sizes of those before them, so their positions are the same.
    (100..200).rev().for_each(|number| put(&bench, &[number]));
    bench.log.sync().unwrap();
    check(&reopen(bench, CrashLoss::Nothing));
}

#[test]
fn repaired_records_are_indexed() {
    let bench = filled();
    let intact = bench.bytes();
    let segment = bench
        .log
        .dir()
        .join(names::segment_file(Offset::ZERO, names::LOG));
    assert!(bench.sim.disk.flip_bit(&segment, 1000, 0));

    bench.log.scrub(&Unthrottled).unwrap();
    index(&bench);
    let damage = bench.log.damaged_ranges().remove(0);
    let number = damage.start_offset.0;
    let tail = cost(&bench, "absent") - 1;
    let bytes = &intact[damage.position as usize..damage.end_position as usize];
    assert_eq!(
        bench
            .log
            .repair(&mut RangeRepair::new(damage), bytes)
            .unwrap(),
        RepairOutcome::Complete
    );

    check(&bench);
    index(&bench);
    assert!(tail < 4, "the records after the damage were indexed");
    assert_eq!(
        (cost(&bench, "absent"), cost(&bench, &format!("k{number}"))),
        (tail, tail + 1)
    );
}

#[test]
fn a_log_at_rest_is_opened_only_to_build_or_remove_its_index() {
    let mut bench = filled();
    let due = |bench: &Bench| {
        bench.dir.close_log(&bench.log);
        [true, false].map(|is_indexed| bench.dir.needs_key_indexing("t", TOPIC, 0, is_indexed))
    };
    assert_eq!(due(&bench), [true, false]);

    bench.log = bench.dir.open_log("t", 0, TOPIC, config()).unwrap();
    index(&bench);
    assert_eq!(due(&bench), [false, true]);

    bench.log = bench
        .dir
        .open_log("t", 0, TOPIC, LogConfig::default())
        .unwrap();
    index(&bench);
    assert_eq!(runs(&bench), []);
}

#[test]
fn an_idle_log_stays_open_until_its_index_has_caught_up() {
    let bench = filled();
    let rests = || {
        (0..2).for_each(|_| bench.dir.close_idle_logs());
        bench.log.is_closed()
    };
    assert!(!rests(), "it has no index yet");

    index(&bench);
    put(&bench, &[7; 50]);
    assert!(!rests(), "it has new records");

    index(&bench);
    bench.log.set_config(LogConfig::default());
    assert!(!rests(), "it still has the files");

    bench.log.set_config(config());
    assert!(rests());
}

#[derive(Clone, Debug)]
enum Event {
    Put(Vec<u8>),
    IndexOnce,
    Truncate(i64),
    Trim(i64),
    Compact,
    Restart,
    Crash(CrashLoss),
    Switch,
    Flip(usize, u64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        30 => prop::collection::vec(0..12_u8, 1..9).prop_map(Event::Put),
        12 => Just(Event::IndexOnce),
        2 => (0..40_i64).prop_map(Event::Truncate),
        1 => (0..60_i64).prop_map(Event::Trim),
        2 => Just(Event::Compact),
        1 => prop_oneof![Just(Event::Restart), Just(Event::Switch)],
        1 => Just(Event::Crash(CrashLoss::Nothing)),
        1 => Just(Event::Crash(CrashLoss::Everything)),
        1 => any::<u64>().prop_map(|seed| Event::Crash(CrashLoss::Random(seed))),
        1 => (0..20_usize, 0..200_u64).prop_map(|(run, position)| Event::Flip(run, position)),
    ]
}

fn apply(bench: Bench, event: Event) -> Bench {
    let log = &bench.log;
    let start = bench.log.log_start();
    let end = bench.log.log_end();
    match event {
        Event::Put(numbers) => put(&bench, &numbers),
        Event::IndexOnce => drop(log.index_keys(&Unthrottled).unwrap()),
        Event::Truncate(back) => log.truncate_to(end.plus(-back).max(start)).unwrap(),
        Event::Trim(count) => {
            log.advance_log_start(start.plus(count).min(end)).unwrap();
            log.apply_retention().unwrap();
        }
        Event::Compact => {
            log.sync().unwrap();
            let config = CompactionConfig {
                map_bytes_max: 1 << 16,
                load_factor: 0.9,
            };
            log.compact(end, &config, &Unthrottled).unwrap();
        }
        Event::Restart => log.truncate_fully_and_start_at(start).unwrap(),
        Event::Crash(loss) => return reopen(bench, loss),
        Event::Switch => {
            let key_index = config()
                .key_index
                .filter(|_| log.config().key_index.is_none());
            log.set_config(LogConfig {
                key_index,
                ..(*log.config()).clone()
            });
        }
        Event::Flip(run, position) => {
            if let Some(run) = runs(&bench).get(run) {
                bench.sim.disk.flip_bit(&path(&bench, run), position, 0);
            }
        }
    }

    // Two batches of a log differ at least in their times.
    bench.sim.clock.advance(std::time::Duration::from_millis(1));
    bench
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_record_is_missed_and_the_index_catches_up(
        events in prop::collection::vec((event(), prop::bool::weighted(0.15)), 1..150),
    ) {
        let cleanup = CleanupPolicy { delete: true, compact: true };
        let config = LogConfig { cleanup, segment_bytes: 1500, ..config() };
        let mut bench = Bench::new(config.clone());
        for (event, is_checked) in events {
            bench = apply(bench, event);
            // A check notices what has changed, so most events go without.
            if is_checked {
                check(&bench);
            }
        }
        bench.log.set_config(config);
        for _ in 0..2 {
            check(&bench);
            index(&bench);
        }
        let (runs, active) = (runs(&bench), bench.log.active_base_offset());
        prop_assert!(runs.is_sorted_by(|a, b| a.end <= b.start), "void files are left: {runs:?}");
        let first = bench.log.segments.load()[0].base_offset;
        prop_assert!(runs.iter().all(|it| first <= it.start && it.end <= bench.log.log_end()));
        for gap in super::uncovered_ranges(ALL, runs.into_iter()) {
            let sealed = gap.start.max(bench.log.log_start())..gap.end.min(active);
            if !sealed.is_empty() {
                let slice = bench.log.read(sealed.start, sealed.end, 1).unwrap();
                prop_assert!(slice.is_empty(), "{sealed:?} is not indexed");
            }
        }
    }
}

mod selecting;
