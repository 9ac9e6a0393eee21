//! What a commit makes durable, and when files of the journal are reused.

use super::*;

#[test]
fn one_commit_makes_all_partitions_durable() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let logs: Vec<_> = (0..20).map(|n| topic(&dir, n)).collect();
    for (n, log) in logs.iter().enumerate() {
        append(log, &format!("first of {n}"));
        append(log, &format!("second of {n}"));
    }
    dir.commit_journal().unwrap();
    let before = sim.disk.change_count();
    for log in &logs {
        assert_eq!(log.commit().unwrap(), Offset(2));
    }
    assert_eq!(
        sim.disk.change_count(),
        before,
        "the first commit carried all of them"
    );
    for log in &logs {
        append(log, "lost");
    }
    crash(&sim, (logs, dir));

    let dir = open(&sim);
    for n in 0..20 {
        let log = topic(&dir, n);
        assert_eq!(
            records(&log),
            [format!("first of {n}"), format!("second of {n}")]
        );
    }
}

#[test]
fn files_are_reused_only_after_a_checkpoint() {
    let (sim, dir, log) = started();
    let journals = || {
        let entries = sim.disk.read_dir(&Path::new(DATA).join(DIR_NAME)).unwrap();
        entries
            .iter()
            .filter(|entry| entry.name.ends_with(".journal"))
            .count()
    };
    let fill = |from: usize| {
        commit_each(&log, from..from + 20);
    };
    fill(0);

    let without = journals();
    assert!(
        without >= 3,
        "20 entries need at least three files, not {without}"
    );
    for round in 1..5 {
        dir.checkpoint().unwrap();
        fill(round * 20);
    }

    assert!(
        journals() <= without + 1,
        "{} files, {without} before the checkpoints",
        journals()
    );
    crash(&sim, (log, dir));
    let log = opened(&sim);
    assert_eq!(
        records(&log),
        (0..100).map(|n| n.to_string()).collect::<Vec<_>>()
    );
}

/// Checks what each append reports, and whether a commit alone makes it durable.
#[test]
fn a_busy_partition_is_synced_in_its_segment() {
    let (_sim, dir, log) = started();
    let other = topic(&dir, 2);
    let append = |log: &Log, size: usize| append_info(log, &"v".repeat(size)).is_journaled;
    assert!(append(&log, 800) && append(&log, 800));
    assert!(
        !append(&log, 800),
        "this exceeds what a commit carries of a partition"
    );
    assert!(!append(&log, 10), "the append before it waits for a sync");
    assert!(append(&other, 1600), "the limit is per partition");
    dir.commit_journal().unwrap();
    assert!(log.advance_durable_end() && !other.advance_durable_end());
    assert_eq!(
        (log.durable_end(), other.durable_end()),
        (Offset(2), Offset(1))
    );

    assert_eq!(log.sync().unwrap(), Offset(4));
    assert!(
        append(&log, 800),
        "that sync carried little that was not in the journal"
    );
    assert!(!append(&log, 1900) && !append(&log, 800));
    assert_eq!(log.sync().unwrap(), Offset(7));
    assert!(
        !append(&log, 10),
        "that sync carried much, so the next one may too"
    );
    assert_eq!(log.sync().unwrap(), Offset(8));
    assert!(append(&log, 10), "that sync carried little");
}

#[test]
fn appends_after_a_large_batch_wait_for_its_sync() {
    let (_sim, dir, log) = started();
    append(&log, "small");
    append(&log, &"large".repeat(1000));
    append(&log, "after");
    dir.commit_journal().unwrap();
    assert!(log.advance_durable_end());
    assert_eq!(log.durable_end(), Offset(1));
    assert_eq!(log.commit().unwrap(), Offset(3));

    commit(&log, "small again");
    append(&log, "and again");
    dir.commit_journal().unwrap();
    assert!(!log.advance_durable_end());
    assert_eq!(log.durable_end(), Offset(5));
}

#[test]
fn relaxed_appends_bypass_the_journal_and_are_synced_when_the_topic_becomes_safe() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let relaxed = LogConfig {
        durability: Durability::Relaxed,
        ..LogConfig::default()
    };
    let log = topic_with(&dir, 1, relaxed);
    append(&log, "relaxed");
    dir.commit_journal().unwrap();
    log.advance_durable_end();
    assert_eq!(log.durable_end(), Offset(0));

    log.set_config(LogConfig::default());
    append(&log, "safe");
    assert!(
        log.advance_durable_end(),
        "the relaxed append was not synced"
    );
    assert_eq!(log.commit().unwrap(), Offset(2));
}

#[test]
fn a_log_that_does_not_use_the_journal_becomes_durable_by_its_own_sync() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let log = topic_with(
        &dir,
        1,
        LogConfig {
            uses_journal: false,
            ..LogConfig::default()
        },
    );
    append(&log, "personal");
    dir.commit_journal().unwrap();
    assert!(log.advance_durable_end(), "the journal has the append");
    assert_eq!(
        (log.durable_end(), log.commit().unwrap()),
        (Offset(0), Offset(1))
    );
}

#[test]
fn a_failed_sync_fences_all_partitions_of_the_log_directory() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let one = topic(&dir, 1);
    let two = topic(&dir, 2);
    append(&one, "a");
    append(&two, "b");
    one.commit().unwrap();
    two.commit().unwrap();
    append(&one, "never");
    sim.disk.fail_sync(1);
    assert!(one.commit().is_err());

    for log in [&one, &two] {
        assert!(matches!(log.commit(), Err(LogError::Fenced { .. })));
        assert_eq!(log.durable_end(), Offset(1));
        assert_eq!(
            records(log).len(),
            usize::try_from(log.log_end().0).unwrap(),
            "reads go on"
        );
    }
}

/// Callers that get an error try again and again.
#[test]
fn repeated_requests_on_a_full_disk_do_not_pile_up() {
    let (sim, dir, log) = started();
    append(&log, "kept");
    sim.disk.limit_space(0);
    assert!(dir.commit_journal().unwrap_err().is_full());

    let joined = log.journal.as_ref().unwrap();
    let waiting = || joined.journal.pending.lock().body.len();
    for _ in 0..100 {
        assert!(log.persist_checkpoint_offsets().unwrap_err().is_full());
        assert!(
            joined
                .forget_segments_below(Offset(0))
                .unwrap_err()
                .is_full()
        );
    }

    assert!(waiting() < 100, "{} bytes wait", waiting());
    sim.disk.limit_space(1 << 30);
    log.persist_checkpoint_offsets().unwrap();
    crash(&sim, (log, dir));
    assert_eq!(records(&opened(&sim)), ["kept"]);
}

/// This is no fault of the disk, and the next commit may find a free descriptor.
#[test]
fn a_lack_of_file_descriptors_does_not_fence_the_log_directory() {
    let (sim, dir, log) = started();
    append(&log, "kept");
    // The journal has no file yet.
    sim.disk.limit_open_files(0);
    dir.commit_journal().unwrap_err();

    // The sync of the file system has a descriptor of its own.
    dir.flush_page_cache().unwrap();
    assert!(dir.fatal_error().is_none(), "{:?}", dir.fatal_error());
    sim.disk.limit_open_files(100);
    assert_eq!(log.commit().unwrap(), Offset(1));

    crash(&sim, (log, dir));
    assert_eq!(records(&opened(&sim)), ["kept"]);
}

/// To sync a new file's name, the directory has to be opened. The test finds by trial how many
/// descriptors are enough to create the file but not to open the directory.
#[test]
fn a_file_whose_directory_could_not_be_synced_is_used_by_the_next_commit() {
    let mut created_in_vain = 0;
    for held in 0..5 {
        let (sim, dir, log) = started();
        let disk = sim.env().disk;
        let open = |n| {
            disk.open(
                &Path::new(DATA).join(format!("other-{n}")),
                OpenMode::Create,
            )
        };
        let others: Vec<_> = (0..held).map(|n| open(n).unwrap()).collect();
        append(&log, "kept");

        let mut most = 0;
        sim.disk.limit_open_files(most);
        while dir.commit_journal().is_err() {
            assert!(dir.fatal_error().is_none(), "{:?}", dir.fatal_error());
            created_in_vain += usize::from(disk.exists(&first_file()));
            most += 3;
            sim.disk.limit_open_files(most);
        }

        sim.disk.limit_open_files(1000);
        append(&log, "more");
        dir.commit_journal().unwrap();
        crash(&sim, (log, dir, others));
        assert_eq!(records(&opened(&sim)), ["kept", "more"]);
    }
    assert!(
        created_in_vain > 0,
        "no file was created whose directory could not be synced"
    );
}

#[test]
fn a_log_returns_to_the_journal_although_appends_always_wait_for_its_sync() {
    let (sim, dir, log) = started();
    append(&log, &"x".repeat(3000));
    let during = log.clone();
    sim.disk.stall_sync(
        1,
        Box::new(move |_| assert!(!append_info(&during, "a").is_journaled)),
    );
    log.sync_unjournaled().unwrap();

    // The power fails during the next sync of the segment, after a commit.
    let during = log.clone();
    let disk = sim.disk.clone();
    sim.disk.stall_sync(
        1,
        Box::new(move |_| {
            assert!(append_info(&during, "b").is_journaled);
            journal_of(&during).commit().unwrap();
            disk.stop_at(1);
        }),
    );
    _ = log.sync_unjournaled();
    crash(&sim, (dir, log));
    assert_eq!(records(&opened(&sim))[1..], ["a", "b"]);
}
