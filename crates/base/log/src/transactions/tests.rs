//! The rules for transactional batches and markers, and what readers learn, on a single log.

use std::path::Path;

use env::Disk;
use env::sim::CrashLoss;
use records::Codec;

use super::aborted::TxnIndexFile;
use super::*;
use crate::testing::{Bench, TOPIC, produce};
use crate::{CompactionConfig, LogConfig, LogDir, Unthrottled};

fn batch(producer: i64, epoch: i16, sequence: i32, is_transactional: bool) -> Vec<u8> {
    let id = ProducerId(producer);
    let epoch = ProducerEpoch(epoch);
    let mut builder = BatchBuilder::new(Codec::None).producer(id, epoch, sequence);
    if is_transactional {
        builder = builder.transactional();
    }
    builder.push(Timestamp(1000), Some(b"key"), Some(b"value"), &[]);
    builder.build().unwrap().to_vec()
}

fn marker(producer: i64, epoch: i16, committed: bool, version: i8) -> TransactionMarker {
    let producer_id = ProducerId(producer);
    let epoch = ProducerEpoch(epoch);
    TransactionMarker {
        producer_id,
        epoch,
        committed,
        coordinator_epoch: 5,
        version,
    }
}

/// One record of a transaction. The producer stays in epoch 0.
fn write(log: &Log, producer: i64, sequence: i32) {
    produce(log, &batch(producer, 0, sequence, true), LeaderEpoch(0)).unwrap();
}

fn end(log: &Log, producer: i64, committed: bool) {
    log.append_marker(&marker(producer, 0, committed, 1), LeaderEpoch(0))
        .unwrap();
}

/// A word for the result of an append.
fn told(result: Result<AppendInfo, AppendError>) -> &'static str {
    match result {
        Ok(info) if info.is_duplicate => "duplicate",
        Ok(_) => "appended",
        Err(AppendError::InvalidTransactionState { .. }) => "invalid",
        Err(AppendError::ConcurrentTransactions { .. }) => "concurrent",
        Err(AppendError::ProducerFenced { .. }) => "fenced",
        Err(AppendError::CoordinatorFenced { .. }) => "coordinator fenced",
        Err(error) => panic!("{error}"),
    }
}

fn append(log: &Log, bytes: &[u8], origin: AppendOrigin) -> &'static str {
    told(log.append_as_leader(bytes, LeaderEpoch(0), origin))
}

/// The aborted transactions as (producer, first offset, marker).
fn aborted(log: &Log, from: i64, to: i64) -> Vec<(i64, i64, i64)> {
    let found = log.aborted_transactions(Offset(from), Offset(to)).unwrap();
    found
        .iter()
        .map(|it| (it.producer_id.0, it.first_offset.0, it.marker_offset.0))
        .collect()
}

fn index_files(disk: &dyn Disk) -> Vec<String> {
    let names = disk.read_dir(Path::new("/data/t-0")).unwrap().into_iter();
    names
        .map(|entry| entry.name)
        .filter(|name| name.contains("txnindex"))
        .collect()
}

#[test]
fn only_a_verified_batch_begins_a_transaction() {
    let log = Bench::new(LogConfig::default()).log;
    let id = ProducerId(1);
    let epoch = ProducerEpoch(0);
    assert_eq!(
        append(&log, &batch(1, 0, 0, true), AppendOrigin::Client),
        "invalid"
    );
    assert_eq!(
        append(&log, &batch(1, 0, 0, true), AppendOrigin::Coordinator),
        "invalid"
    );

    let verified = AppendOrigin::Transaction(log.start_verification(id, epoch).unwrap().unwrap());
    assert_eq!(append(&log, &batch(1, 0, 0, true), verified), "appended");
    // Its later batches need nothing.
    assert_eq!(log.start_verification(id, epoch).unwrap(), None);
    assert_eq!(
        append(&log, &batch(1, 0, 1, true), AppendOrigin::Client),
        "appended"
    );
    assert_eq!(
        append(&log, &batch(1, 0, 2, false), AppendOrigin::Client),
        "invalid"
    );

    end(&log, 1, true);
    assert_eq!(
        append(&log, &batch(1, 0, 2, true), AppendOrigin::Client),
        "invalid"
    );
    assert_eq!(
        append(&log, &batch(1, 0, 1, true), AppendOrigin::Client),
        "duplicate"
    );
    assert_eq!(
        append(&log, &batch(1, 0, 2, false), AppendOrigin::Client),
        "appended"
    );

    // Offsets that are committed with a transaction all have the same sequence number.
    let verified = log
        .start_verification(ProducerId(2), epoch)
        .unwrap()
        .unwrap();
    let offsets = batch(2, 0, 0, true);
    assert_eq!(
        append(&log, &offsets, AppendOrigin::TransactionOffsets(verified)),
        "appended"
    );
    assert_eq!(
        append(&log, &offsets, AppendOrigin::Coordinator),
        "appended"
    );
}

#[test]
fn a_marker_makes_earlier_verifications_of_its_producer_void() {
    let log = Bench::new(LogConfig::default()).log;
    let verify = |producer| {
        let verification = log.start_verification(ProducerId(producer), ProducerEpoch(0));
        AppendOrigin::Transaction(verification.unwrap().unwrap())
    };
    let before = verify(1);
    let other = verify(2);
    end(&log, 1, false);
    assert_eq!(append(&log, &batch(1, 0, 0, true), before), "concurrent");
    assert_eq!(append(&log, &batch(2, 0, 0, true), other), "appended");
    assert_eq!(append(&log, &batch(1, 0, 0, true), verify(1)), "appended");
}

#[test]
fn a_verification_does_not_outlive_a_truncation_or_the_open_log() {
    let bench = Bench::new(LogConfig::default());
    let verify = |log: &Log| {
        let verification = log.start_verification(ProducerId(1), ProducerEpoch(0));
        AppendOrigin::Transaction(verification.unwrap().unwrap())
    };
    bench.append(&["a"]);
    bench.append(&["b"]);

    // Another leader may have written a marker that was truncated or has not been copied yet.
    let before = verify(&bench.log);
    bench.log.truncate_to(Offset(1)).unwrap();
    assert_eq!(
        append(&bench.log, &batch(1, 0, 0, true), before),
        "concurrent"
    );

    let before = verify(&bench.log);
    bench.log.truncate_fully_and_start_at(Offset(9)).unwrap();
    assert_eq!(
        append(&bench.log, &batch(1, 0, 0, true), before),
        "concurrent"
    );

    let before = verify(&bench.log);
    bench.dir.close_log(&bench.log);
    let log = bench
        .dir
        .open_log("t", 0, TOPIC, LogConfig::default())
        .unwrap();
    assert_eq!(append(&log, &batch(1, 0, 0, true), before), "concurrent");
    assert_eq!(
        append(&log, &batch(1, 0, 0, true), verify(&log)),
        "appended"
    );
}

#[test]
fn the_next_transaction_waits_for_the_marker_of_the_last_one() {
    let log = Bench::new(LogConfig::default()).log;
    write(&log, 1, 0);
    let next = log.start_verification(ProducerId(1), ProducerEpoch(1));
    assert!(
        matches!(next, Err(AppendError::ConcurrentTransactions { .. })),
        "{next:?}"
    );
    assert_eq!(
        append(&log, &batch(1, 1, 0, true), AppendOrigin::Client),
        "concurrent"
    );
    log.append_marker(&marker(1, 1, true, 2), LeaderEpoch(0))
        .unwrap();
    assert_eq!(
        told(produce(&log, &batch(1, 1, 0, true), LeaderEpoch(0))),
        "appended"
    );
    let late = log.start_verification(ProducerId(1), ProducerEpoch(0));
    assert!(
        matches!(late, Err(AppendError::ProducerFenced { .. })),
        "{late:?}"
    );
}

#[test]
fn markers_are_checked() {
    // The epoch and version of a marker for producer 1, which is in epoch 3.
    let check = |is_open: bool, epoch: i16, version: i8, coordinator_epoch: i32, expected: &str| {
        let log = Bench::new(LogConfig::default()).log;
        produce(&log, &batch(1, 3, 0, true), LeaderEpoch(0)).unwrap();
        if !is_open {
            log.append_marker(&marker(1, 3, true, 1), LeaderEpoch(0))
                .unwrap();
        }

        let marker = TransactionMarker {
            coordinator_epoch,
            ..marker(1, epoch, true, version)
        };
        let end = log.log_end();
        let appended = told(log.append_marker(&marker, LeaderEpoch(0)));
        assert_eq!(appended, expected, "{is_open} {marker:?}");
        assert_eq!(log.log_end() > end, expected == "appended", "{marker:?}");

        let ends = appended == "appended" || !is_open;
        assert_eq!(log.first_open_transaction().is_none(), ends, "{marker:?}");
    };

    for version in [0, 1] {
        check(true, 2, version, 5, "fenced");
        check(true, 3, version, 5, "appended");
        check(true, 4, version, 5, "appended");
        check(false, 3, version, 5, "appended");
        check(false, 3, version, 4, "coordinator fenced");
        check(false, 3, version, 6, "appended");
    }

    check(true, 2, 2, 5, "fenced");
    check(true, 3, 2, 5, "fenced");
    check(true, 4, 2, 5, "appended");
    check(false, 3, 2, 5, "duplicate");
    check(false, 4, 2, 4, "coordinator fenced");
    check(false, 4, 2, 5, "appended");
}

#[test]
fn a_repeated_marker_is_acknowledged_after_the_first_one() {
    let log = Bench::new(LogConfig::default()).log;
    write(&log, 1, 0);
    let first = log
        .append_marker(&marker(1, 1, false, 2), LeaderEpoch(0))
        .unwrap();
    let again = log
        .append_marker(&marker(1, 1, false, 2), LeaderEpoch(0))
        .unwrap();
    assert!(
        again.is_duplicate && again.last_offset >= first.last_offset,
        "{again:?}"
    );
    assert_eq!(aborted(&log, 0, 2), [(1, 0, 1)]);
}

#[test]
fn readers_stop_before_open_transactions_and_uncommitted_markers() {
    let log = Bench::new(LogConfig::default()).log;
    let stable = |high_watermark| log.last_stable_offset(Offset(high_watermark)).0;
    produce(&log, &batch(9, 0, 0, false), LeaderEpoch(0)).unwrap();
    assert_eq!(stable(1), 1);

    write(&log, 1, 0); // 1
    write(&log, 2, 0); // 2
    assert_eq!([stable(1), stable(2), stable(3)], [1, 1, 1]);

    end(&log, 1, true); // 3
    assert_eq!([stable(3), stable(4)], [1, 2]);
    end(&log, 2, false); // 4
    assert_eq!([stable(4), stable(5)], [2, 5]);

    write(&log, 1, 1); // 5
    // A transaction that began before the log start.
    write(&log, 1, 2); // 6
    log.advance_log_start(Offset(6)).unwrap();
    assert_eq!(stable(7), 6);
}

/// Small segments, and files for all of them when the log is closed.
fn small() -> LogConfig {
    LogConfig {
        segment_bytes: 250,
        close_index_bytes: 0,
        ..LogConfig::default()
    }
}

/// Transactions over several segments. Returns those that were aborted.
fn fill(log: &Log) -> Vec<(i64, i64, i64)> {
    let mut expected = Vec::new();
    write(log, 7, 0);
    for n in 0..12 {
        let first = log.log_end().0;
        write(log, n % 3, i32::try_from(n / 3 * 2).unwrap());
        write(log, n % 3, i32::try_from(n / 3 * 2 + 1).unwrap());
        end(log, n % 3, n % 2 == 0);
        if n % 2 == 1 {
            expected.push((n % 3, first, first + 2));
        }
    }

    end(log, 7, false);
    expected.push((7, 0, log.log_end().0 - 1));
    write(log, 8, 0);
    expected
}

fn check(log: &Log, all: &[(i64, i64, i64)], story: &str) {
    let end = log.log_end().0;
    for from in log.log_start().0..=end {
        for to in from..=end {
            let expected: Vec<_> = all
                .iter()
                .filter(|(_, first, last)| *last >= from && *first < to && from < to)
                .copied()
                .collect();
            let found = aborted(log, from, to);
            // The search may go on for longer than necessary, but must find the right ones.
            assert_eq!(found, expected, "{story}: {from}..{to}");
        }
    }
}

/// Opens the log again, after a crash if there is one, and otherwise after a clean stop.
fn reopen(bench: Bench, crash: Option<CrashLoss>, config: LogConfig) -> Bench {
    let sim = bench.sim.clone();
    match crash {
        Some(loss) => {
            drop(bench);
            sim.disk.crash(loss);
        }
        None => bench.dir.close().unwrap(),
    }
    Bench::on(sim, config)
}

#[test]
fn aborted_transactions_survive_restarts_and_crashes() {
    for close_index_bytes in [0, 1 << 20] {
        let config = || LogConfig {
            close_index_bytes,
            ..small()
        };
        let mut bench = Bench::new(config());
        let mut expected = fill(&bench.log);
        assert!(bench.log.segment_count() > 5);

        check(&bench.log, &expected, "as written");
        let open = bench.log.first_open_transaction();
        bench.log.sync().unwrap();
        for crash in [
            None,
            Some(CrashLoss::Everything),
            None,
            Some(CrashLoss::Nothing),
        ] {
            bench = reopen(bench, crash, config());
            let story = format!("{close_index_bytes}, {crash:?}");
            check(&bench.log, &expected, &story);
            assert_eq!(bench.log.first_open_transaction(), open, "{story}");
            assert_eq!(
                bench.log.last_stable_offset(bench.log.log_end()),
                open.unwrap(),
                "{story}"
            );

            // Continue in the same segment.
            let first = bench.log.log_end().0;
            produce(&bench.log, &batch(first, 0, 0, true), LeaderEpoch(0)).unwrap();
            end(&bench.log, first, false);
            expected.push((first, first, first + 1));
            check(&bench.log, &expected, &story);
            bench.log.sync().unwrap();
        }
    }
}

#[test]
fn truncation_takes_markers_back() {
    let last = {
        let bench = Bench::new(small());
        fill(&bench.log);
        bench.log.log_end().0
    };
    for to in 0..last {
        let bench = Bench::new(small());
        let mut expected = fill(&bench.log);
        bench.log.sync().unwrap();
        bench.log.truncate_to(Offset(to)).unwrap();
        expected.retain(|(_, _, marker)| *marker < to);
        check(&bench.log, &expected, &format!("{to}"));

        let open = bench.log.first_open_transaction();
        // All but the last record are part of a transaction that begins at 0.
        assert_eq!(open, (to > 0 && to < last - 1).then_some(Offset(0)), "{to}");

        // The same offsets now hold something else.
        for n in 0..6 {
            produce(&bench.log, &batch(50, 0, n, false), LeaderEpoch(0)).unwrap();
        }

        bench.log.sync().unwrap();
        let mut bench = bench;
        for crash in [Some(CrashLoss::Everything), None] {
            bench = reopen(bench, crash, small());
            check(&bench.log, &expected, &format!("{to}, {crash:?}"));
            assert_eq!(bench.log.first_open_transaction(), open, "{to}");
        }
    }
}

#[test]
fn followers_have_the_same_list() {
    let leader = Bench::new(small());
    let expected = fill(&leader.log);
    let all = leader.bytes();
    let follower = Bench::new(small());
    follower.log.append_as_follower(&all).unwrap();
    check(&follower.log, &expected, "follower");
    let end = leader.log.log_end();
    assert_eq!(
        follower.log.last_stable_offset(end),
        leader.log.last_stable_offset(end)
    );
}

#[test]
fn retention_deletes_the_list_with_its_segment() {
    let bench = Bench::new(small());
    let expected = fill(&bench.log);
    let files = |bench: &Bench| index_files(&*bench.sim.disk).len();
    bench.log.sync().unwrap();

    let before = files(&bench);
    bench.log.set_config(LogConfig {
        retention_bytes: Some(400),
        file_delete_delay_ms: 0,
        ..small()
    });
    bench.log.apply_retention().unwrap();
    assert!(bench.log.segment_count() < 4);
    assert!(files(&bench) < before, "{before} files before");

    check(&bench.log, &expected, "after retention");
    // A reader has just found the records, but the list is gone.
    assert!(matches!(
        bench.log.aborted_transactions(Offset(0), Offset(5)),
        Err(LogError::OutOfRange { .. })
    ));

    let bench = reopen(bench, None, small());
    check(&bench.log, &expected, "after a restart");
}

#[test]
fn a_segment_without_aborted_transactions_has_an_empty_list() {
    let bench = Bench::new(small());
    for n in 0..20 {
        write(&bench.log, 1, n);
        end(&bench.log, 1, true);
    }
    let bench = reopen(bench, None, small());
    assert!(bench.log.segment_count() > 5);
    assert_eq!(
        index_files(&*bench.sim.disk).len(),
        bench.log.segment_count()
    );
    check(&bench.log, &[], "from the files");
    assert!(!bench.log.is_unsynced(), "a list was rebuilt");
}

/// As release 4a70d7a leaves them.
#[test]
fn missing_lists_are_rebuilt_once_and_only_for_readers_of_transactions() {
    let bench = Bench::new(small());
    bench.append_times(20, "plain");
    let expected = fill(&bench.log);
    bench.dir.close().unwrap();
    for name in index_files(&*bench.sim.disk) {
        bench
            .sim
            .disk
            .remove_file(&Path::new("/data/t-0").join(name))
            .unwrap();
    }

    let bench = Bench::on(bench.sim, small());
    assert_eq!(aborted(&bench.log, 0, 20), []);
    assert!(!bench.log.is_unsynced(), "a list was rebuilt");

    let end = bench.log.log_end().0;
    let all = aborted(&bench.log, 20, end);
    assert_eq!(all.len(), expected.len());

    let bench = reopen(bench, None, small());
    assert_eq!(aborted(&bench.log, 20, end), all);
    assert!(!bench.log.is_unsynced(), "a list was rebuilt again");
}

#[test]
fn a_file_that_does_not_match_its_segment_is_not_used() {
    type Change = fn(&mut Vec<u8>);
    let changes: [(&str, Change); 5] = [
        ("a flipped bit", |file| file[3] ^= 1),
        ("a torn file", |file| file.truncate(file.len() / 2)),
        ("an empty file", Vec::clear),
        ("an older version compacted the segment", |file| {
            *file = TxnIndexFile::encode(&[], u32::MAX);
        }),
        ("no checksum", |file| file.truncate(file.len() - 8)),
    ];
    for (story, change) in changes {
        let bench = Bench::new(small());
        let expected = fill(&bench.log);
        let sim = bench.sim.clone();
        bench.dir.close().unwrap();

        let disk = sim.env().disk;
        for name in index_files(&*disk) {
            let path = Path::new("/data/t-0").join(name);
            let mut file = disk.read(&path, 1000).unwrap();
            change(&mut file);
            disk.replace(&path, &file).unwrap();
        }
        check(&Bench::on(sim, small()).log, &expected, story);
    }
}

#[test]
fn the_list_can_be_dumped() {
    let bench = Bench::new(small());
    fill(&bench.log);
    bench.dir.close().unwrap();
    let disk = bench.sim.env().disk;
    let path = Path::new("/data/t-0").join(&index_files(&*disk)[2]);
    let dump = || {
        crate::dump::open(&*disk, &path)
            .unwrap()
            .map(|entry| entry.to_string())
    };
    assert_eq!(
        dump().next().unwrap(),
        "producerId: 1 firstOffset: 4 marker: 6"
    );
    assert!(bench.sim.disk.flip_bit(&path, 3, 1));
    assert_eq!(
        dump().next().unwrap(),
        "DAMAGED at position 0: its checksum does not match its content"
    );
}

#[test]
fn a_closed_log_tells_of_its_open_transaction() {
    let mut bench = Bench::new(LogConfig::default());
    write(&bench.log, 1, 0);
    for is_open in [true, false] {
        bench.dir.close_log(&bench.log);
        let resting = |bench: &Bench| {
            bench
                .dir
                .closed_log_state(TOPIC, 0)
                .unwrap()
                .has_open_transaction
        };
        assert_eq!(resting(&bench), is_open);

        bench.dir.close().unwrap();
        let dir = LogDir::open(&bench.sim.env(), Path::new("/data"), 1).unwrap();
        assert_eq!(
            dir.closed_log_state(TOPIC, 0).unwrap().has_open_transaction,
            is_open
        );

        dir.close().unwrap();
        bench = Bench::on(bench.sim.clone(), LogConfig::default());
        if is_open {
            end(&bench.log, 1, true);
        }
    }
}

#[test]
fn a_list_on_disk_is_not_read_by_those_who_must_not_wait() {
    let bench = Bench::new(small());
    let expected = fill(&bench.log);
    let bench = reopen(bench, None, small());
    let from = Offset(0);
    let to = Offset(5);
    assert_eq!(
        bench.log.cached_aborted_transactions(from, to).unwrap(),
        None
    );
    let found = bench.log.aborted_transactions(from, to).unwrap();
    assert_eq!(
        bench.log.cached_aborted_transactions(from, to).unwrap(),
        Some(found)
    );
    check(&bench.log, &expected, "at last");
}

/// A run of the compaction may end in the middle of a segment, and leave aborted records there.
#[test]
fn compaction_keeps_the_list_for_records_that_it_did_not_reach() {
    let cleanup = crate::CleanupPolicy {
        delete: false,
        compact: true,
    };
    let config = || LogConfig {
        cleanup,
        ..LogConfig::default()
    };
    let bench = Bench::new(config());
    for n in 0..10 {
        let mut builder = bench.builder(&[]);
        builder.push(bench.now(), Some(&[n]), Some(b"value"), &[]);
        bench.produce(&builder.build().unwrap()).unwrap();
    }

    write(&bench.log, 1, 0);
    end(&bench.log, 1, false);
    {
        let mut writer = bench.log.writer.lock();
        bench.log.roll(&mut writer, bench.log.log_end()).unwrap();
    }

    bench.log.sync().unwrap();
    let few = CompactionConfig {
        map_bytes_max: 16 * 6,
        load_factor: 0.9,
    };
    let mut bench = bench;
    for run in 0..4 {
        let limit = bench.log.durable_end();
        let done = bench.log.compact(limit, &few, &Unthrottled).unwrap();
        let story = format!("run {run}: {done:?}");
        let has_records = bench.values().len() > 10 || bench.bytes().len() > 900;
        let found = aborted(&bench.log, 0, 12);
        assert!(found == [(1, 10, 11)] || !has_records, "{story}: {found:?}");
        bench = reopen(bench, Some(CrashLoss::Everything), config());
        assert_eq!(aborted(&bench.log, 0, 12), found, "{story}, after a crash");
    }
}

#[test]
fn recovery_believes_no_damaged_beginning_or_end_of_a_transaction() {
    const PRODUCER_ID_END: u64 = 50;
    const MARKER_TYPE: u64 = 69;
    let marker_at = batch(1, 0, 0, true).len() as u64;

    for position in [
        PRODUCER_ID_END,
        marker_at + PRODUCER_ID_END,
        marker_at + MARKER_TYPE,
    ] {
        // A replay of the journal would repair the bit.
        let bench = Bench::new(LogConfig {
            uses_journal: false,
            segment_ms: 1 << 60,
            ..LogConfig::default()
        });
        write(&bench.log, 1, 0);
        end(&bench.log, 1, true);
        bench.log.sync().unwrap();
        bench.dir.close_log(&bench.log);
        bench.dir.checkpoint().unwrap();
        bench
            .sim
            .disk
            .remove_file(Path::new("/data/t-0/00000000000000000002.snapshot"))
            .unwrap();
        bench.sim.disk.crash(CrashLoss::Nothing);
        assert!(bench.sim.disk.flip_bit(
            Path::new("/data/t-0/00000000000000000000.log"),
            position,
            0
        ));

        let dir = LogDir::open(&bench.sim.env(), Path::new("/data"), 1).unwrap();
        let log = dir.open_log("t", 0, TOPIC, LogConfig::default()).unwrap();
        assert!(log.may_have_missed_markers(), "byte {position}");
        assert_eq!(aborted(&log, 0, 2), [], "byte {position}");
    }
}

#[test]
fn a_truncation_quarantines_a_damaged_transaction_and_goes_on() {
    let marker_at = batch(1, 0, 0, true).len() as u64;

    for position in [marker_at - 2, marker_at + 69] {
        let bench = Bench::new(LogConfig {
            segment_ms: 1 << 60,
            ..LogConfig::default()
        });
        write(&bench.log, 1, 0);
        end(&bench.log, 1, true);
        write(&bench.log, 2, 0);
        write(&bench.log, 2, 1);
        bench.log.sync().unwrap();
        let path = Path::new("/data/t-0/00000000000000000000.log");
        assert!(bench.sim.disk.flip_bit(path, position, 0));

        bench.log.truncate_to(Offset(3)).unwrap();
        assert_eq!(bench.log.log_end(), Offset(3));
        assert!(bench.log.may_have_missed_markers(), "byte {position}");
    }
}
