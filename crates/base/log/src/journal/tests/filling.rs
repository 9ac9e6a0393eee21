//! Zeros ahead of the entries, and commits at the same time.

use super::*;

/// Opens a journal with files that have room for many entries.
fn started_with_large_files() -> (Sim, LogDir, Arc<Log>) {
    let sim = Sim::new(1);
    let sizes = JournalConfig {
        file_bytes: 1 << 20,
        partition_bytes_max: 1 << 20,
        ..sizes()
    };
    let dir = LogDir::open_with(&sim.env(), Path::new(DATA), 1, None, sizes).unwrap();
    let log = topic(&dir, 1);
    (sim, dir, log)
}

fn is_short(log: &Log) -> bool {
    journal_of(log).usage().needs_zero_fill
}

fn len(sim: &Sim, path: &Path) -> u64 {
    (&*sim.disk as &dyn Disk)
        .open(path, OpenMode::Read)
        .unwrap()
        .len()
        .unwrap()
}

/// Appends enough for an entry that is larger than the part of a file that is filled at first.
fn append_much(log: &Log) {
    for _ in 0..50 {
        append(log, &"much".repeat(400));
    }
}

#[test]
fn commits_do_not_grow_a_file_that_is_filled_ahead() {
    let (sim, dir, log) = started_with_large_files();
    commit(&log, "first");
    let mut filled = 0;
    for n in 0..240 {
        if is_short(&log) {
            dir.zero_fill_journal().unwrap();
            filled += 1;
        }
        let before = len(&sim, &first_file());
        commit(&log, &n.to_string());
        assert_eq!(len(&sim, &first_file()), before, "commit {n} made it grow");
    }

    assert_eq!(len(&sim, &first_file()), 1 << 20);
    assert!(
        (8..16).contains(&filled),
        "a megabyte was filled in {filled} steps"
    );
}

#[test]
fn the_next_file_is_created_before_the_current_one_is_full() {
    let (sim, dir, log) = started();
    let second = Path::new(DATA).join(DIR_NAME).join("0001.journal");
    commit_each(&log, 0..2);
    dir.zero_fill_journal().unwrap();
    assert!(
        !sim.disk.exists(&second),
        "the first file has plenty of room"
    );

    commit_each(&log, 2..7);
    dir.zero_fill_journal().unwrap();
    assert!(sim.disk.exists(&second));

    // After the crash, the second file has no entries.
    crash(&sim, (dir, log));
    let log = opened(&sim);
    assert_eq!(records(&log).len(), 7);

    commit_each(&log, 7..12);
    assert_eq!(records(&log).len(), 12);
}

#[test]
fn one_file_is_created_ahead_also_before_the_first_checkpoint() {
    let (sim, dir, log) = started();
    commit(&log, "0");
    crash(&sim, (dir, log));
    let dir = open(&sim);
    let log = topic(&dir, 1);

    for n in 1..20 {
        commit(&log, &n.to_string());
        if let Some(gap) = journal_of(&log).begin_zero_fill().unwrap() {
            journal_of(&log).end_zero_fill(gap.fill()).unwrap();
        }
    }

    let files = ring::list_journal_files(&*sim.disk, &Path::new(DATA).join(DIR_NAME)).unwrap();
    // One from before the crash, three for the commits, one ahead.
    assert!(files.len() <= 5, "{files:?}");
}

#[test]
fn a_commit_that_grows_its_file_waits_for_the_filling() {
    let (sim, dir, log) = started_with_large_files();
    commit_each(&log, 0..10);
    let journal = journal_of(&log);
    let gap = journal.begin_zero_fill().unwrap().unwrap();
    commit(&log, "within what is filled");
    append_much(&log);
    assert!(
        journal.waits_for_zero_fill(),
        "the zeros could overwrite the entry"
    );

    std::thread::scope(|scope| {
        let committing = scope.spawn(|| log.commit().unwrap());
        assert!(journal.end_zero_fill(gap.fill()).unwrap());
        assert_eq!(committing.join().unwrap(), log.log_end());
    });
    let whole = records(&log);
    crash(&sim, (dir, log));
    assert_eq!(records(&opened(&sim)), whole);
}

#[test]
fn a_full_disk_only_ends_the_filling() {
    let (sim, dir, log) = started_with_large_files();
    commit_each(&log, 0..10);
    sim.disk.limit_space(2000);
    dir.zero_fill_journal().unwrap();

    // Enough for the record in its segment, and for nothing else.
    sim.disk.limit_space(2000);
    commit(&log, "there is room for this");
    sim.disk.limit_space(1 << 20);
    journal_of(&log)
        .free_space
        .record_disk_full(&LogError::Full {
            path: first_file(),
            doing: "write",
        });
    assert!(!is_short(&log), "no zeros are written on a full disk");

    journal_of(&log).free_space.measure();
    assert!(is_short(&log));
    dir.zero_fill_journal().unwrap();
    assert!(!is_short(&log));
}
