//! What a replay restores, and what it must not.

use super::*;

#[test]
fn a_deleted_partition_is_not_replayed_but_its_successor_is() {
    let (sim, dir, log) = started();
    commit(&log, "old");
    dir.delete_log(&log).unwrap();
    let next = dir
        .open_log("t1", 0, Uuid::from_u128(99), LogConfig::default())
        .unwrap();
    commit(&next, "new");
    let gone = topic(&dir, 2);
    commit(&gone, "gone");
    dir.delete_log(&gone).unwrap();
    crash(&sim, (log, next, gone, dir));

    let dir = open(&sim);
    assert!(!sim.disk.exists(&Path::new(DATA).join("t2-0")));
    let next = dir
        .open_log("t1", 0, Uuid::from_u128(99), LogConfig::default())
        .unwrap();
    assert_eq!(records(&next), ["new"]);
}

#[test]
fn truncated_records_are_not_replayed() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let config = LogConfig {
        segment_bytes: 150,
        ..LogConfig::default()
    };
    let log = topic_with(&dir, 1, config.clone());
    for n in 0..6 {
        append(&log, &n.to_string());
    }

    log.commit().unwrap();
    log.truncate_to(Offset(2)).unwrap();
    commit(&log, "other");
    crash(&sim, (log, dir));
    let log = topic_with(&open(&sim), 1, config);
    assert_eq!(records(&log), ["0", "1", "other"]);
}

/// Entries before a checkpoint are not read again, not even for the names of partitions.
#[test]
fn entries_after_a_checkpoint_can_be_read_alone() {
    let (sim, dir, log) = started();
    commit(&log, "a");
    dir.checkpoint().unwrap();
    commit(&log, "b");
    crash(&sim, (log, dir));
    flip(&sim.disk, 0);
    let dir = open(&sim);
    assert_eq!(records(&topic(&dir, 1)), ["a", "b"]);
}

/// After a failed sync, pages look clean that were never written. So a restart writes them again.
#[test]
fn a_replay_makes_records_durable_that_were_only_in_the_page_cache() {
    let (sim, dir, log) = started();
    append(&log, "a");
    log.sync().unwrap();
    append(&log, &"b".repeat(3000));

    let before = sim.disk.change_count();
    drop((log, dir));
    sim.disk.crash(CrashLoss::Nothing);
    let dir = open(&sim);
    let log = topic(&dir, 1);
    assert_eq!(records(&log).len(), 2);
    assert!(sim.disk.change_count() > before, "nothing was rewritten");

    crash(&sim, (log, dir));
    assert_eq!(records(&opened(&sim)).len(), 2);
}

/// The process that created a journal file may have been killed before it synced the directory.
#[test]
fn the_name_of_an_existing_file_is_synced_before_it_is_used() {
    for stop in 1..60 {
        let sim = Sim::new(1);
        let dir = open(&sim);
        let log = topic(&dir, 1);
        log.sync().unwrap();
        dir.checkpoint().unwrap();
        append(&log, "a");
        sim.disk.stop_at(stop);

        let acknowledged = log.commit().is_ok();
        drop((log, dir));
        sim.disk.crash(CrashLoss::Nothing);
        let dir = open(&sim);
        let log = topic(&dir, 1);
        let before = records(&log).len();
        assert!(before == 1 || !acknowledged);

        commit(&log, "b");
        crash(&sim, (log, dir));
        let found = records(&opened(&sim));
        assert_eq!(found.len(), before + 1, "stopped at {stop}: {found:?}");
    }
}

#[test]
fn a_replayed_write_shows_that_a_log_is_no_longer_at_rest() {
    let (sim, dir, log) = started();
    commit(&log, "a");
    dir.close().unwrap();
    crash(&sim, (dir, log));

    let log = opened(&sim);
    commit(&log, "b");
    crash(&sim, log);
    assert!(open(&sim).needs_recovery(Uuid::from_u128(1), 0));
}
