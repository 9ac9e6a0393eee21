//! Damage to the last writes, which no later entry proves.

use super::*;
use crate::names::{DURABLE_ENDS, TORN};

/// More than the journal takes.
fn large() -> String {
    "x".repeat(3000)
}

/// Ends the process. The page cache survives.
fn kill<T>(sim: &Sim, handles: T) {
    drop(handles);
    sim.disk.crash(CrashLoss::Nothing);
}

/// Cuts the power after the system has written `durable-ends` back, but nothing else.
fn crash_after_write_back<T>(sim: &Sim, handles: T) {
    let file = sim
        .disk
        .open(&Path::new(DATA).join(DURABLE_ENDS), OpenMode::Write)
        .unwrap();
    file.sync_data().unwrap();
    sim.disk.sync_dir(Path::new(DATA)).unwrap();
    crash(sim, handles);
}

/// The contents of the `.torn` files in a directory of the log directory.
fn torn_copies(sim: &Sim, dir: &str) -> Vec<Vec<u8>> {
    let disk = &*sim.disk as &dyn Disk;
    let dir = Path::new(DATA).join(dir);
    let entries = disk.read_dir(&dir).unwrap().into_iter();
    let copies = entries.filter(|entry| entry.name.ends_with(TORN));
    copies
        .map(|entry| disk.read(&dir.join(entry.name), 1 << 20).unwrap())
        .collect()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes
        .windows(text.len())
        .any(|part| part == text.as_bytes())
}

#[test]
fn damage_to_the_last_entry_is_quarantined_and_its_offsets_are_not_reused() {
    let (sim, dir, log) = started();
    commit_each(&log, 0..3);
    crash_after_write_back(&sim, (log, dir));
    flip(&sim.disk, 2);

    let log = opened(&sim);
    assert_eq!(
        damaged(&log),
        [(2, 3)],
        "an acknowledged record has vanished without a word"
    );
    assert_eq!(append(&log, "new"), Offset(3));
}

#[test]
fn a_journal_that_has_lost_its_end_is_damaged() {
    let (sim, dir, log) = started();
    commit_each(&log, 0..3);
    crash_after_write_back(&sim, (log, dir));
    sim.disk
        .open(&first_file(), OpenMode::Write)
        .unwrap()
        .set_len(4096)
        .unwrap();
    assert_eq!(damaged(&opened(&sim)), [(1, 3)]);
}

#[test]
fn entries_that_overlapped_a_damaged_one_are_kept() {
    let (sim, dir, log) = started();
    commit(&log, "first");
    // A single batch after a hole is not trusted, because a damaged record may contain its bytes.
    let commits = ["damaged", "intact", "confirms it"].map(|value| {
        append(&log, value);
        journal_of(&log).begin_commit().unwrap().unwrap()
    });
    for commit in commits {
        journal_of(&log).finish_commit(commit).unwrap();
    }
    crash_after_write_back(&sim, (log, dir));
    flip(&sim.disk, 1);

    let log = opened(&sim);
    assert_eq!((log.log_end(), damaged(&log)), (Offset(4), vec![(1, 2)]));
}

#[test]
fn damage_to_the_last_large_append_is_quarantined_and_can_be_repaired() {
    let (sim, dir, log) = started();
    commit(&log, &large());
    commit(&log, &large());
    let both = (&*sim.disk as &dyn Disk).read(&segment(), 10_000).unwrap();
    let intact = &both[both.len() / 2..];
    kill(&sim, (log, dir));
    assert!(sim.disk.flip_bit(&segment(), 5000, 3));

    // A start that does not open the partition must not forget how far it was durable.
    kill(&sim, open(&sim));
    let log = opened(&sim);
    assert_eq!(
        damaged(&log),
        [(1, 2)],
        "an acknowledged record was cut off as a torn write"
    );

    let mut repair = crate::RangeRepair::new(log.damaged_ranges().remove(0));
    assert_eq!(
        log.repair(&mut repair, intact).unwrap(),
        crate::RepairOutcome::Complete
    );
    assert_eq!(records(&log), [large(), large()]);
}

#[test]
fn a_recorded_end_does_not_outlive_a_truncation_or_a_deletion() {
    for has_checkpoint in [false, true] {
        let (sim, dir, log) = started();
        let deleted = topic(&dir, 2);
        for log in [&log, &log, &deleted] {
            commit(log, &large());
        }
        let path = Path::new(DATA).join(DURABLE_ENDS);
        let outdated = (&*sim.disk as &dyn Disk).read(&path, 1000).unwrap();

        log.truncate_to(Offset(1)).unwrap();
        dir.delete_log(&deleted).unwrap();
        if has_checkpoint {
            dir.checkpoint().unwrap();
        }
        crash(&sim, (log, deleted, dir));
        (&*sim.disk as &dyn Disk).replace(&path, &outdated).unwrap();

        let dir = open(&sim);
        assert!(dir.is_unused("t2", Uuid::from_u128(2), 0));
        let log = topic(&dir, 1);
        assert_eq!((log.log_end(), damaged(&log)), (Offset(1), vec![]));
    }
}

#[test]
fn an_acknowledgement_takes_one_sync() {
    for value in ["small".to_owned(), large()] {
        let (sim, _dir, log) = started();
        commit(&log, &value);
        sim.disk.fail_sync(2);
        commit(&log, &value);
        assert_eq!(sim.disk.faults_delivered(), 0);
    }
}

#[test]
fn without_a_recorded_end_the_bytes_of_the_last_entry_are_kept() {
    // The checksum, the number, the length and a record.
    for byte in [5, 15, 26, 60] {
        let (sim, dir, log) = started();
        commit(&log, "earlier");
        commit(&log, "torn or damaged");
        crash(&sim, (log, dir));
        assert!(sim.disk.flip_bit(&first_file(), 4096 + byte, 3));

        for _ in 0..2 {
            let log = opened(&sim);
            assert_eq!(
                (records(&log), damaged(&log)),
                (vec!["earlier".to_owned()], vec![])
            );
            crash(&sim, log);
        }
        let [copy] = &torn_copies(&sim, DIR_NAME)[..] else {
            panic!("byte {byte}: not one copy")
        };
        assert!(
            contains(copy, "torn or damaged") && !contains(copy, "earlier"),
            "byte {byte}"
        );
    }
}

#[test]
fn without_a_recorded_end_the_bytes_of_the_last_large_append_are_kept() {
    let (sim, dir, log) = started();
    commit(&log, &large());
    commit(&log, &large());
    crash(&sim, (log, dir));
    assert!(sim.disk.flip_bit(&segment(), 100, 3));
    let removed = (&*sim.disk as &dyn Disk).read(&segment(), 10_000).unwrap();

    let log = opened(&sim);
    assert_eq!((log.log_end(), damaged(&log)), (Offset::ZERO, vec![]));
    crash(&sim, log);
    assert_eq!(torn_copies(&sim, "t1-0"), [removed]);
}

#[test]
fn a_crash_between_commits_leaves_no_copies() {
    let (sim, dir, log) = started();
    for round in 0..3 {
        commit_each(&log, round * 10..round * 10 + 10);
        dir.checkpoint().unwrap();
    }
    crash(&sim, (log, dir));
    assert_eq!(opened(&sim).log_end(), Offset(30));
    assert!(torn_copies(&sim, DIR_NAME).is_empty() && torn_copies(&sim, "t1-0").is_empty());
}
