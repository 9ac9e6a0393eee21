//! Proof entries: with them, damage to the last entries is not mistaken for a torn write.

use super::*;

/// Runs two rounds in which nothing is committed.
fn prove(dir: &LogDir) {
    dir.write_proof_if_due().unwrap();
    dir.write_proof_if_due().unwrap();
    assert!(!dir.is_proof_missing());
}

#[test]
fn damage_to_the_last_entry_is_detected_once_it_is_proven() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let one = topic(&dir, 1);
    let two = topic(&dir, 2);
    for log in [&one, &two] {
        append(log, "synced");
        log.sync().unwrap();
    }
    dir.checkpoint().unwrap();
    // This entry also defines both partitions in its file.
    for log in [&one, &two] {
        append(log, "lost");
        append(log, "lost as well");
    }
    dir.commit_journal().unwrap();
    prove(&dir);
    let directory = dir.identity().directory_id;
    crash(&sim, (one, two, dir));
    let start = journal_start(&sim.disk);
    flip(&sim.disk, start - 1);

    assert_eq!(
        journal_damage(&sim.disk, directory),
        [((start - 1) * 4096, (start, start))]
    );
    let dir = open(&sim);
    for number in [1, 2] {
        let log = topic(&dir, number);
        assert_eq!(damaged(&log), [(1, 3)]);
        assert_eq!(
            append(&log, "new"),
            Offset(3),
            "offsets of lost records are not reused"
        );
    }
}

/// A proof entry has no data of its own, so losing it changes nothing. Here it is also the first
/// entry with anything about the partition.
#[test]
fn damage_to_a_proof_entry_loses_nothing() {
    let (sim, dir, log) = started();
    for value in ["x".repeat(3000).as_str(), "a"] {
        append(&log, value);
        log.sync_unjournaled().unwrap();
    }

    prove(&dir);
    commit(&log, "b");
    let directory = dir.identity().directory_id;
    crash(&sim, (log, dir));
    flip(&sim.disk, 0);
    assert_eq!(journal_damage(&sim.disk, directory), [(0, (1, 1))]);

    let log = opened(&sim);
    assert_eq!((records(&log).len(), damaged(&log)), (3, vec![]));
}

/// The entry of a deletion has no partition to mark, but needs a proof like any other.
#[test]
fn entries_without_batches_are_proven_too() {
    let (sim, dir, log) = started();
    commit(&log, "a");
    dir.delete_log(&log).unwrap();
    prove(&dir);

    let directory = dir.identity().directory_id;
    crash(&sim, (log, dir));
    let copy = sim.disk.duplicate();
    let opened = open(&sim);
    assert!(
        !opened.needs_recovery(Uuid::from_u128(1), 0),
        "the proof revives no partition"
    );

    drop(opened);
    flip(&copy, 1);
    assert_eq!(journal_damage(&copy, directory), [(4096, (2, 2))]);
}

#[test]
fn no_proof_entry_is_written_without_a_commit() {
    let (sim, dir, log) = started();
    let quiet = |dir: &LogDir, what: &str| {
        let before = sim.disk.change_count();
        (0..30).for_each(|_| dir.write_proof_if_due().unwrap());
        assert_eq!(sim.disk.change_count(), before, "{what}");
    };
    quiet(&dir, "a log directory that was just opened");
    append(&log, "a");
    quiet(&dir, "an append that was not committed");
    log.commit().unwrap();
    prove(&dir);
    quiet(&dir, "the last entry is proven");
    log.sync().unwrap();
    dir.checkpoint().unwrap();
    quiet(&dir, "a checkpoint");
    commit(&log, "b");
    dir.close().unwrap();
    quiet(&dir, "a log directory that is closed");
    drop((log, dir));
    assert!(open(&sim).was_clean());
}

/// The journal never becomes idle here, but partitions are still marked now and then.
#[test]
fn a_busy_journal_still_marks_idle_partitions() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let busy = topic(&dir, 1);
    let other = topic(&dir, 2);
    commit(&other, "lost");
    for n in 0..20 {
        commit(&busy, &n.to_string());
        dir.write_proof_if_due().unwrap();
    }

    crash(&sim, (busy, other, dir));
    flip(&sim.disk, 0);
    let dir = open(&sim);
    let error = dir
        .open_log("t2", 0, Uuid::from_u128(2), LogConfig::default())
        .unwrap_err();
    assert!(matches!(error, LogError::TailMissing { .. }), "{error}");
}

/// Large appends are not in the journal, but the proof entry says how far they were synced.
#[test]
fn appends_that_bypassed_the_journal_are_marked_too() {
    let (sim, dir, log) = started();
    append(&log, &"x".repeat(3000));
    log.sync_unjournaled().unwrap();
    dir.write_proof_if_due().unwrap();
    assert!(
        !dir.is_proof_missing(),
        "the first round marks them, although the journal is not idle"
    );

    crash(&sim, (log, dir));
    assert!(sim.disk.flip_bit(&segment(), 100, 3));
    let log = opened(&sim);
    log.scrub(&crate::Unthrottled).unwrap();
    assert_eq!(
        (log.log_end(), damaged(&log)),
        (Offset(1), vec![(0, 1)]),
        "nothing was truncated"
    );
}

/// If a log was truncated or deleted after it was marked, it must not look as if it had lost
/// records.
#[test]
fn marks_do_not_outlive_a_truncation() {
    let (sim, dir, log) = started();
    commit_each(&log, 0..6);
    prove(&dir);
    log.truncate_to(Offset(2)).unwrap();
    prove(&dir);
    commit(&log, "other");
    log.truncate_to(Offset(1)).unwrap();
    crash(&sim, (log, dir));
    let log = opened(&sim);
    assert_eq!(
        (records(&log), damaged(&log)),
        (vec!["0".to_owned()], vec![])
    );
}

/// The entry that defines the partition for its file is damaged. Later entries are still used,
/// because the proof entry defines it again.
#[test]
fn later_entries_survive_the_loss_of_a_definition() {
    let (sim, dir, log) = started();
    commit(&log, "defines");
    log.sync().unwrap();
    commit(&log, "later");
    prove(&dir);
    crash(&sim, (log, dir));
    flip(&sim.disk, 0);
    let log = opened(&sim);
    assert_eq!(
        (records(&log), damaged(&log)),
        (vec!["defines".into(), "later".into()], vec![])
    );
}

/// With the definition, the marks would be lost too, and recovery would truncate the log as if none
/// of it were durable.
#[test]
fn a_truncated_partition_is_forgotten_only_with_its_new_marks() {
    let (sim, dir, log) = started();
    for n in 0..6 {
        append(&log, &n.to_string());
    }

    log.sync().unwrap();
    dir.checkpoint().unwrap();
    let start = journal_start(&sim.disk);
    commit(&log, "defines");
    log.truncate_to(Offset(5)).unwrap();
    crash(&sim, (log, dir));
    flip(&sim.disk, start - 1);
    assert!(sim.disk.flip_bit(&segment(), 16, 3));

    let log = opened(&sim);
    assert_eq!((log.log_end(), damaged(&log)), (Offset(5), vec![(0, 1)]));
}

/// A start after a crash checks every batch after the recovery point.
#[test]
fn a_proof_entry_raises_the_recovery_point_to_what_is_synced() {
    let (sim, dir, log) = started();
    append(&log, "synced");
    log.sync_unjournaled().unwrap();
    commit(&log, "only in the journal");
    prove(&dir);
    crash(&sim, (log, dir));
    let log = opened(&sim);
    assert_eq!(
        (log.synced_end(), log.durable_end()),
        (Offset(1), Offset(2))
    );
    assert_eq!(records(&log), ["synced", "only in the journal"]);
}
