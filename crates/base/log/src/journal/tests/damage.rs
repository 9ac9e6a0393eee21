//! Damaged and torn journals, and what the journal's marks say about damaged segments.

use super::*;

#[test]
fn a_damaged_entry_is_reported_and_only_its_records_are_lost() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let one = topic(&dir, 1);
    let two = topic(&dir, 2);
    for log in [&one, &two, &one, &two] {
        commit(log, "record");
    }
    let directory = dir.identity().directory_id;
    crash(&sim, (one, two, dir));
    flip(&sim.disk, 2);

    assert_eq!(journal_damage(&sim.disk, directory), [(2 * 4096, (3, 3))]);
    let dir = open(&sim);
    assert_eq!(records(&topic(&dir, 1)), ["record"]);
    assert_eq!(records(&topic(&dir, 2)), ["record", "record"]);
}

#[test]
fn entries_after_a_damaged_first_one_are_still_used() {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let one = topic(&dir, 1);
    let two = topic(&dir, 2);
    for log in [&one, &two, &two] {
        commit(log, "record");
    }
    let directory = dir.identity().directory_id;
    crash(&sim, (one, two, dir));
    flip(&sim.disk, 0);

    assert_eq!(journal_damage(&sim.disk, directory), [(0, (1, 1))]);
    let dir = open(&sim);
    assert_eq!(records(&topic(&dir, 2)), ["record", "record"]);
}

#[test]
fn a_missing_file_with_needed_entries_is_reported() {
    let (sim, dir, log) = started();
    commit_each(&log, 0..9);
    let directory = dir.identity().directory_id;
    crash(&sim, (log, dir));
    sim.disk.remove_file(&first_file()).unwrap();
    assert_eq!(journal_damage(&sim.disk, directory), [(0, (1, 8))]);
}

#[test]
fn the_journal_of_another_log_directory_is_refused() {
    let (sim, dir, log) = started();
    commit(&log, "record");
    crash(&sim, (log, dir));
    let meta = Path::new(DATA).join("meta.properties");
    let text = (&*sim.disk as &dyn Disk).read(&meta, 1000).unwrap();
    let at = text
        .windows(13)
        .position(|part| part == b"directory.id=")
        .unwrap()
        + 14;
    assert!(sim.disk.flip_bit(&meta, at as u64, 0));
    let opened = LogDir::open_with(&sim.env(), Path::new(DATA), 1, None, sizes());
    let error = opened
        .expect_err("the record would be lost silently")
        .to_string();
    assert!(
        error.contains("0000.journal") && error.contains("directory.id"),
        "{error}"
    );
}

#[test]
fn the_journal_ends_at_a_torn_first_entry_of_a_reused_file() {
    let (sim, dir, log) = started();
    // Fills the first file and begins the second. Only the second one's entries are needed then.
    commit_each(&log, 0..9);
    dir.checkpoint().unwrap();
    commit_each(&log, 9..16);

    // The next entry goes to the beginning of the first file, before old entries.
    commit(&log, "torn");
    let directory = dir.identity().directory_id;
    crash(&sim, (log, dir));
    flip(&sim.disk, 0);
    assert_eq!(journal_damage(&sim.disk, directory), []);

    let expected: Vec<String> = (0..16).map(|n| n.to_string()).collect();
    assert_eq!(records(&opened(&sim)), expected);
}

#[test]
fn the_journal_ends_at_a_torn_last_entry() {
    let (sim, dir, log) = started();
    for value in ["a", "b"] {
        commit(&log, value);
    }

    crash(&sim, (log, dir));
    flip(&sim.disk, 1);
    let dir = open(&sim);
    let log = topic(&dir, 1);
    assert_eq!(records(&log), ["a"]);

    commit(&log, "c");
    crash(&sim, (log, dir));
    assert_eq!(records(&opened(&sim)), ["a", "c"]);
}

/// The marks follow batches in the same entry, but contain the durable end from before that commit.
#[test]
fn marks_do_not_lower_the_durable_end_of_batches_in_the_same_entry() {
    let (sim, dir, log) = started();
    commit(&log, "a");
    append(&log, "b");
    log.advance_log_start(Offset(1)).unwrap();
    crash(&sim, (log, dir));

    // After this checkpoint, the journal has nothing of the log, which was not opened.
    open(&sim).checkpoint().unwrap();
    sim.disk.crash(CrashLoss::Everything);
    let len = (&*sim.disk as &dyn Disk)
        .read(&segment(), 1000)
        .unwrap()
        .len() as u64;
    assert!(sim.disk.flip_bit(&segment(), len - 1, 0));

    let log = opened(&sim);
    assert_eq!(
        (log.log_start(), log.log_end()),
        (Offset(1), Offset(2)),
        "nothing was truncated"
    );
    assert_eq!(damaged(&log), [(1, 2)]);
}

/// Large appends are not in the journal, but it records now and then how far they were synced. So
/// damage to them is not mistaken for a torn write.
#[test]
fn damaged_records_that_bypassed_the_journal_are_not_truncated() {
    let (sim, dir, log) = started();
    for _ in 0..3 {
        append(&log, &"x".repeat(3000));
        log.sync_unjournaled().unwrap();
    }

    // The marks are written with the next commit, which here is that of another log.
    let other = topic(&dir, 2);
    commit(&other, "small");
    crash(&sim, (log, other, dir));
    assert!(sim.disk.flip_bit(&segment(), 16, 3));

    let dir = open(&sim);
    let log = topic(&dir, 1);
    assert_eq!(log.log_end(), Offset(3), "nothing was truncated");
    assert_eq!(damaged(&log), [(0, 1)]);
}

/// Changes an entry of one page to say that the one before it was still under way.
fn mark_previous_as_under_way(disk: &SimDisk, entry: u64) {
    let disk = disk as &dyn Disk;
    let file = disk.open(&first_file(), OpenMode::Write).unwrap();
    let mut page = vec![0; 4096];
    file.read_exact_at(&mut page, entry * 4096).unwrap();
    let header = entry::EntryHeader {
        in_flight_before: 1,
        ..entry::EntryHeader::parse(&page).unwrap()
    };
    let body = &page[HEADER_LEN..usize::try_from(header.len).unwrap()];
    file.write_all_at(&[IoSlice::new(&header.encode(&[body]))], entry * 4096)
        .unwrap();
}

#[test]
fn an_entry_does_not_prove_one_that_was_still_under_way() {
    for (entries, damage, left) in [(3, vec![], 1), (4, vec![(4096, (2, 2))], 4)] {
        let (sim, dir, log) = started();
        commit_each(&log, 0..entries);
        let directory = dir.identity().directory_id;
        crash(&sim, (log, dir));
        mark_previous_as_under_way(&sim.disk, 2);
        flip(&sim.disk, 1);
        assert_eq!(
            journal_damage(&sim.disk, directory),
            damage,
            "{entries} entries"
        );
        assert_eq!(opened(&sim).log_end(), Offset(left), "{entries} entries");
    }
}
