//! Several commits that are under way at once.

use super::*;
use crate::journal::group::JournalCommit;

/// Commits "first", and then begins a commit for each value.
fn begin<const N: usize>(log: &Log, values: [&str; N]) -> [JournalCommit; N] {
    commit(log, "first");
    values.map(|value| {
        append(log, value);
        journal_of(log)
            .begin_commit()
            .unwrap()
            .expect("the commit may begin")
    })
}

/// Returns the durable end.
fn finish(log: &Log, commit: JournalCommit) -> Offset {
    journal_of(log).finish_commit(commit).unwrap();
    log.advance_durable_end();
    log.durable_end()
}

#[test]
fn an_entry_counts_only_when_all_before_it_are_durable() {
    let (sim, dir, log) = started();
    let [a, b, c, d] = begin(&log, ["a", "b", "c", "d"]);
    assert_eq!(
        [d, b, a, c].map(|commit| finish(&log, commit).0),
        [1, 1, 3, 5]
    );
    crash(&sim, (dir, log));
    assert_eq!(records(&opened(&sim)), ["first", "a", "b", "c", "d"]);
}

#[test]
fn the_first_entry_of_a_file_is_under_way_alone() {
    let (_sim, _dir, log) = started();
    append(&log, "a");
    let _first = journal_of(&log).begin_commit().unwrap().unwrap();
    append(&log, "b");
    assert!(journal_of(&log).begin_commit().unwrap().is_none());
    assert!(journal_of(&log).begin_zero_fill().unwrap().is_none());
}

#[test]
fn an_entry_after_a_torn_one_does_not_return_when_its_file_is_reused() {
    let (sim, dir, log) = started();
    let [torn, orphan] = begin(&log, ["torn", "orphan"]);
    finish(&log, orphan);
    let directory = dir.identity().directory_id;
    crash(&sim, (dir, log, torn));
    assert_eq!(journal_damage(&sim.disk, directory), []);

    // The next entry gets the number of the torn one, and its two pages end where the orphan began.
    let dir = open(&sim);
    dir.checkpoint().unwrap();
    let others = [2, 3, 4].map(|number| topic(&dir, number));
    others
        .iter()
        .for_each(|log| _ = append(log, &"x".repeat(1800)));
    dir.commit_journal().unwrap();
    crash(&sim, (dir, others));

    let journal_dir = Path::new(DATA).join(DIR_NAME);
    let chain = EntryChain::read(
        &*sim.disk,
        &journal_dir,
        directory,
        journal_start(&sim.disk)..0,
    )
    .unwrap();
    assert_eq!(chain.next_sequence, 3, "the orphan had that number");
    assert_eq!(records(&opened(&sim)), ["first"]);
}

#[test]
fn entries_are_written_again_from_one_that_found_the_disk_full() {
    let (sim, dir, log) = started();
    let [a, b, c] = begin(&log, ["a", "b", "c"]);
    finish(&log, c);
    // As on a file system that copies on write, the next write then needs new blocks.
    let file = (&*sim.disk as &dyn Disk)
        .open(&first_file(), OpenMode::Write)
        .unwrap();
    file.set_len(2 * 4096).unwrap();
    sim.disk.limit_space(0);
    assert!(journal_of(&log).finish_commit(b).unwrap_err().is_full());
    assert_eq!(finish(&log, a), Offset(2));

    sim.disk.remove_space_limit();
    dir.commit_journal().unwrap();
    crash(&sim, (dir, log));
    assert_eq!(records(&opened(&sim)), ["first", "a", "b", "c"]);
}

#[test]
fn the_first_entry_of_a_file_is_also_repeated_alone() {
    let (sim, dir, log) = started();
    commit_each(&log, 0..9);
    dir.checkpoint().unwrap();
    commit_each(&log, 9..16);
    append(&log, "begins the first file again");
    (&*sim.disk as &dyn Disk)
        .open(&first_file(), OpenMode::Write)
        .unwrap()
        .set_len(0)
        .unwrap();
    sim.disk.limit_space(0);
    assert!(dir.commit_journal().unwrap_err().is_full());

    sim.disk.remove_space_limit();
    let _repeated = journal_of(&log).begin_commit().unwrap().unwrap();
    journal_of(&log).queue_forget_partitions(&[(Uuid::nil(), 0)]);
    assert!(journal_of(&log).begin_commit().unwrap().is_none());
}

#[test]
fn a_commit_without_a_descriptor_waits_for_the_one_under_way() {
    let (sim, dir, log) = started();
    let [a] = begin(&log, ["a"]);
    append(&log, "b");
    sim.disk.limit_open_files(0);
    assert!(journal_of(&log).begin_commit().unwrap().is_none());

    finish(&log, a);
    dir.commit_journal().unwrap();
}
