//! Tests that a log keeps its leader epochs, whether they are restored from the catalogue, from the
//! file of an older version or from the batches.

use std::path::Path;

use env::Disk;
use env::sim::{CrashLoss, Sim};
use records::LeaderEpoch;

use super::*;
use crate::catalogue::Catalogue;
use crate::journal::JournalConfig;
use crate::testing::{Bench, TOPIC};
use crate::{AppendOrigin, LogConfig, LogDir};

/// Older versions wrote the file for logs with this many epochs.
const MANY: i32 = 12;

const FILE: &str = "/data/t-0/leader-epoch-checkpoint";

/// Starts a log. Small appends go into the journal. Each larger one is synced in its segment, and
/// the journal records that each time.
fn start(sim: Sim) -> Bench {
    let journal = JournalConfig {
        partition_bytes_max: 200,
        unrecorded_bytes_max: 1,
        ..JournalConfig::default()
    };
    let dir = LogDir::open_with(&sim.env(), Path::new("/data"), 1, None, journal).unwrap();
    let log = dir.open_log("t", 0, TOPIC, LogConfig::default()).unwrap();
    Bench {
        sim,
        dir: Arc::new(dir),
        log,
    }
}

fn stop(bench: Bench) -> Sim {
    bench.dir.close().unwrap();
    bench.sim
}

/// Simulates a loss of power.
fn crash(bench: Bench) -> Sim {
    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Everything);
    sim
}

fn append(bench: &Bench, epoch: i32) {
    append_value(bench, epoch, "v");
}

fn append_value(bench: &Bench, epoch: i32, value: &str) {
    let batch = bench.builder(&[value]).build().unwrap();
    bench
        .log
        .append_as_leader(&batch, LeaderEpoch(epoch), AppendOrigin::Client)
        .unwrap();
    bench.log.commit().unwrap();
}

/// Appends a batch that is too large for the journal.
fn append_large(bench: &Bench, epoch: i32) {
    append_value(bench, epoch, &"v".repeat(300));
}

fn check(bench: &Bench, expected: &[(i32, i64)], story: &str) {
    let known = bench.log.epochs.read().clone();
    let known: Vec<_> = known
        .entries()
        .iter()
        .map(|(epoch, start)| (epoch.0, start.0))
        .collect();
    assert_eq!(known, expected, "{story}");
}

/// One record of each epoch.
fn each(epochs: std::ops::Range<i32>) -> Vec<(i32, i64)> {
    epochs.map(|epoch| (epoch, i64::from(epoch))).collect()
}

fn has_file(sim: &Sim) -> bool {
    sim.disk.exists(Path::new(FILE))
}

/// Changes the files to look as if an older version had left them: the epochs are in the file, and
/// the catalogue has no list.
fn file_epochs(sim: &Sim, epochs: &[(i32, i64)]) {
    let disk = sim.env().disk;
    let path = Path::new("/data/catalogue");
    let mut catalogue = Catalogue::decode(&disk.read(path, 1 << 20).unwrap()).unwrap();
    catalogue.entry((TOPIC, 0), "t").epochs = None;
    disk.replace(path, &catalogue.encode()).unwrap();
    let epochs = epochs
        .iter()
        .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)));
    let epochs = LeaderEpochCache::from_stored(&epochs.collect::<Vec<_>>()).unwrap();
    disk.replace(Path::new(FILE), epochs.encode().as_bytes())
        .unwrap();
}

#[test]
fn the_catalogue_preserves_all_epochs() {
    for end in [stop, crash] {
        let mut sim = Sim::new(1);
        for epoch in 0..MANY {
            let bench = start(sim);
            check(&bench, &each(0..epoch), "after a start");
            append(&bench, epoch);
            bench.dir.checkpoint().unwrap();
            sim = end(bench);
            assert!(!has_file(&sim));
        }
    }
}

#[test]
fn epochs_that_only_the_journal_has_are_read_from_the_batches() {
    for listed in 0..4 {
        let bench = start(Sim::new(1));
        (0..listed).for_each(|epoch| append(&bench, epoch));
        bench.dir.checkpoint().unwrap();
        (listed..6).for_each(|epoch| append(&bench, epoch));
        let bench = start(crash(bench));
        check(&bench, &each(0..6), &format!("{listed} in the catalogue"));
    }
}

/// The journal has a higher recovery point than the catalogue.
#[test]
fn epochs_that_are_newer_than_the_catalogue_are_read_from_the_batches() {
    for (listed, synced) in [(0, 3), (1, 3), (2, 3), (3, 3)] {
        let bench = start(Sim::new(1));
        (0..listed).for_each(|epoch| append(&bench, epoch));
        bench.dir.checkpoint().unwrap();
        (listed..synced).for_each(|epoch| append(&bench, epoch));

        // Another record of the last epoch.
        append(&bench, synced - 1);
        bench.log.sync().unwrap();
        bench.log.advance_log_start(Offset(1)).unwrap();
        append(&bench, synced);
        let bench = start(crash(bench));
        check(
            &bench,
            &[(1, 1), (2, 2), (3, 4)],
            &format!("{listed} in the catalogue"),
        );
    }
}

/// The first start writes the catalogue without opening the log, and the second one relies on it.
#[test]
fn a_catalogue_written_without_opening_the_log_does_not_lose_epochs() {
    let bench = start(Sim::new(1));
    append(&bench, 0);
    bench.dir.checkpoint().unwrap();
    (1..4).for_each(|epoch| append_large(&bench, epoch));
    let sim = crash(bench);
    let dir = LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap();
    dir.checkpoint().unwrap();
    drop(dir);
    sim.disk.crash(CrashLoss::Everything);
    check(&start(sim), &each(0..4), "after another crash");
}

#[test]
fn the_file_of_an_older_version_is_used_until_the_catalogue_has_a_list() {
    for end in [stop, crash] {
        let bench = start(Sim::new(1));
        (0..MANY).for_each(|epoch| append(&bench, epoch));
        bench.dir.checkpoint().unwrap();
        let sim = end(bench);
        file_epochs(&sim, &each(0..MANY));

        let bench = start(sim);
        check(&bench, &each(0..MANY), "after a start");
        append(&bench, MANY);

        // The file remains valid until the catalogue is written.
        let bench = start(crash(bench));
        check(&bench, &each(0..MANY + 1), "after a crash");
        assert!(has_file(&bench.sim));

        bench.dir.checkpoint().unwrap();
        let bench = start(end(bench));
        check(&bench, &each(0..MANY + 1), "after another start");
        assert!(!has_file(&bench.sim));
    }
}

/// After the truncation, the same epoch starts at another offset.
#[test]
fn truncated_epochs_do_not_come_back() {
    for is_filed in [false, true] {
        for end in [stop, crash] {
            let bench = start(Sim::new(1));
            (0..MANY).for_each(|epoch| append(&bench, epoch));
            let mut sim = stop(bench);
            if is_filed {
                file_epochs(&sim, &each(0..MANY));
            }

            for round in 0..2 {
                let bench = start(sim);
                let at = i64::from(MANY) - 2;
                bench.log.truncate_to(Offset(at)).unwrap();
                append(&bench, MANY - 1);
                append(&bench, MANY - 1);
                let bench = start(end(bench));
                let mut expected = each(0..MANY - 2);
                expected.push((MANY - 1, at));
                check(
                    &bench,
                    &expected,
                    &format!("filed: {is_filed}, round {round}"),
                );
                sim = end(bench);
            }
        }
    }
}

/// Followers are truncated often. A crash afterwards must not make recovery read the headers of the
/// whole log.
#[test]
fn the_list_in_the_catalogue_stays_valid_after_a_truncation() {
    let bench = start(Sim::new(1));
    (0..MANY).for_each(|epoch| append(&bench, epoch));
    bench.dir.checkpoint().unwrap();
    bench.log.truncate_to(Offset(6)).unwrap();
    let sim = crash(bench);
    // Damage a batch header, so that its epoch can only come from the list.
    assert!(
        sim.disk
            .flip_bit(Path::new("/data/t-0/00000000000000000000.log"), 12, 5)
    );
    check(&start(sim), &each(0..6), "after a crash");
}
