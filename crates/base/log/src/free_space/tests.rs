//! The reserve: when producers are refused, and what else may use it.

use std::path::Path;

use env::sim::Sim;
use records::Offset;

use super::{FreeSpace, default_reserve};
use crate::LogConfig;
use crate::error::{AppendError, LogError};
use crate::log_dir::LogDir;
use crate::testing::Bench;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

#[test]
fn the_default_reserve_depends_on_the_disk_size() {
    for (total, reserve) in [
        (64 * MIB, 64 * MIB / 10),
        (10 * GIB, GIB),
        (20 * GIB, GIB),
        (60 * GIB, 3 * GIB),
        (1000 * GIB, 5 * GIB),
    ] {
        assert_eq!(default_reserve(total), reserve, "of {total}");
    }
}

#[test]
fn a_burst_between_two_measurements_stops_at_the_reserve() {
    let sim = Sim::new(1);
    sim.disk.limit_space(100_000);
    let room = FreeSpace::new(&sim.env(), "/".into());
    room.set_reserve(Some(40_000));

    let file = sim
        .env()
        .disk
        .open(Path::new("/file"), env::disk::OpenMode::Create)
        .unwrap();
    let mut written = 0;
    while room.admit_client(1000).is_ok() {
        file.write_all_at(&[std::io::IoSlice::new(&[1; 1000])], written)
            .unwrap();
        written += 1000;
    }

    assert_eq!(written, 60_000);
    assert!(room.is_full());
    // Nothing changes until space is freed. A little is not enough, or the state would flap.
    for len in [written, written - 1000] {
        file.set_len(len).unwrap();
        room.measure();
        assert!(room.admit_client(1).is_err(), "with {len} used");
    }

    file.set_len(10_000).unwrap();
    assert!(
        room.admit_client(1).is_err(),
        "the space was not measured yet"
    );
    room.measure();
    room.admit_client(50_000).unwrap();
    room.admit_client(1000).unwrap();
}

#[test]
fn the_brokers_own_records_leave_room_to_free_space() {
    let sim = Sim::new(1);
    sim.disk.limit_space(1_000_000);
    let room = FreeSpace::new(&sim.env(), "/".into());
    room.set_reserve(Some(80_000));

    let file = sim
        .env()
        .disk
        .open(Path::new("/file"), env::disk::OpenMode::Create)
        .unwrap();
    let mut written = 0;
    while room.admit_internal(1000).is_ok() {
        file.write_all_at(&[std::io::IoSlice::new(&[1; 1000])], written)
            .unwrap();
        written += 1000;
    }

    assert_eq!(written, 960_000);
    assert!(room.admit_internal(1).is_err() && room.admit_client(1).is_err());
    file.set_len(950_000).unwrap();
    room.admit_internal(10_000).unwrap();
    assert!(
        room.admit_client(1).is_err(),
        "the reserve is not for clients"
    );

    room.set_reserve(Some(0));
    room.admit_internal(50_000).unwrap();
}

#[test]
fn without_a_reserve_appends_fail_only_on_a_full_disk() {
    let bench = Bench::new(LogConfig::default());
    bench.dir.set_reserve(Some(0));
    bench.append_times(3, "before");
    assert_eq!(bench.log.sync().unwrap(), Offset(3));
    bench.sim.disk.limit_space(50);
    let batch = bench.builder(&[&"x".repeat(200)]).build().unwrap().to_vec();
    for _ in 0..2 {
        let refused = bench.produce(&batch);
        assert!(
            matches!(refused, Err(AppendError::Storage(LogError::Full { .. }))),
            "{refused:?}"
        );
    }
    assert!(
        bench.log.fatal_error().is_none(),
        "a full disk does not fence the log"
    );
    assert!(bench.dir.is_full());
    assert_eq!(bench.values(), ["before"; 3], "reads go on");

    bench.sim.disk.limit_space(1 << 20);
    bench.dir.measure_space();
    assert!(!bench.dir.is_full());
    bench.append(&["after"]);
    assert_eq!(bench.log.commit().unwrap(), Offset(4));
    assert_eq!(bench.values(), ["before", "before", "before", "after"]);
    bench.dir.close().unwrap();
}

#[test]
fn the_reserve_is_closed_to_clients_and_open_to_the_broker() {
    let bench = Bench::new(LogConfig::default());
    bench.append(&["a"]);
    bench.dir.set_reserve(Some(1 << 20));
    bench.sim.disk.limit_space(1 << 19);
    bench.dir.measure_space();

    let batch = bench.builder(&["b"]).build().unwrap().to_vec();
    let refused = bench.produce(&batch);
    assert!(
        matches!(refused, Err(AppendError::Storage(LogError::Full { .. }))),
        "{refused:?}"
    );

    let own = bench.log.append_as_leader(
        &batch,
        records::LeaderEpoch(0),
        crate::AppendOrigin::Coordinator,
    );
    assert!(own.is_ok(), "{own:?}");
    assert_eq!(bench.log.commit().unwrap(), Offset(2));

    bench.log.advance_log_start(Offset(1)).unwrap();
    bench.dir.delete_partition("t", 0).unwrap();
    bench.dir.set_reserve(Some(0));
    bench.dir.measure_space();
    assert!(!bench.dir.is_full());
}

/// If the journal cannot grow, nothing is lost or fenced. Segments are synced instead, and the
/// journal continues once there is room.
#[test]
fn a_journal_without_room_continues_when_there_is_room() {
    let sim = Sim::new(3);
    let journal = crate::JournalConfig {
        file_bytes: 64 << 10,
        partition_bytes_max: 8 << 10,
        ..crate::JournalConfig::default()
    };
    let open = || LogDir::open_with(&sim.env(), Path::new("/data"), 1, None, journal).unwrap();
    let topic = uuid::Uuid::from_u128(7);
    let dir = open();
    dir.set_reserve(Some(0));

    let log = dir.open_log("t", 0, topic, LogConfig::default()).unwrap();
    let batch = |n: usize| {
        let mut batch = records::BatchBuilder::new(records::Codec::None);
        batch.push(
            records::Timestamp(1),
            None,
            Some(n.to_string().repeat(900).as_bytes()),
            &[],
        );
        batch.build().unwrap().to_vec()
    };
    let append = |n| {
        log.append_as_leader(
            &batch(n),
            records::LeaderEpoch(0),
            crate::AppendOrigin::Client,
        )
        .map(|_| ())
    };
    append(0).unwrap();
    log.commit().unwrap();

    let mut acknowledged = Offset(1);
    let mut refused = 0;
    // Enough for the records, but not for a second journal file.
    sim.disk.limit_space(140_000);
    for n in 1..200 {
        match append(n) {
            Ok(()) => acknowledged = log.commit().unwrap(),
            Err(error) => {
                assert!(
                    matches!(error, AppendError::Storage(LogError::Full { .. })),
                    "{error}"
                );
                refused += 1;
            }
        }
        assert!(log.fatal_error().is_none(), "at {n}");
    }

    assert!(refused > 0, "the disk was never full");
    let before = acknowledged;
    sim.disk.limit_space(1 << 20);
    dir.measure_space();
    for n in 200..260 {
        append(n).unwrap();
        acknowledged = log.commit().unwrap();
    }

    assert_eq!(acknowledged, before.plus(60));
    drop((log, dir));
    sim.disk.crash(env::sim::CrashLoss::Everything);
    let dir = open();
    let log = dir.open_log("t", 0, topic, LogConfig::default()).unwrap();
    assert_eq!(log.log_end(), acknowledged);
    log.read(Offset(0), Offset::MAX, usize::MAX)
        .unwrap()
        .load()
        .unwrap();
}

/// A commit on a full disk may carry records of other logs too, and must not forget them.
#[test]
fn a_group_that_a_full_disk_postponed_is_written_by_the_next_commit() {
    let sim = Sim::new(4);
    let dir = LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap();
    dir.set_reserve(Some(0));
    let open = |name, id| {
        dir.open_log(name, 0, uuid::Uuid::from_u128(id), LogConfig::default())
            .unwrap()
    };
    let waits = open("waits", 1);
    let commits = open("commits", 2);
    let append = |log: &crate::Log| {
        let mut batch = records::BatchBuilder::new(records::Codec::None);
        batch.push(records::Timestamp(1), None, Some(b"value"), &[]);
        let batch = batch.build().unwrap().to_vec();
        log.append_as_leader(
            &batch,
            records::LeaderEpoch(0),
            crate::AppendOrigin::Coordinator,
        )
        .unwrap();
    };

    append(&waits);
    append(&commits);
    // Enough for the small files of a sync, but not for a journal entry.
    sim.disk.limit_space(4000);
    assert_eq!(commits.commit().unwrap(), Offset(1), "synced instead");

    waits.advance_durable_end();
    assert_eq!(waits.durable_end(), Offset(0));
    assert!(waits.fatal_error().is_none());

    sim.disk.limit_space(1 << 20);
    append(&commits);
    assert_eq!(commits.commit().unwrap(), Offset(2));

    waits.advance_durable_end();
    assert_eq!(waits.durable_end(), Offset(1), "the next commit carried it");
    drop((waits, commits));
    drop(dir);
    sim.disk.crash(env::sim::CrashLoss::Everything);
    let dir = LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap();
    let waits = dir
        .open_log("waits", 0, uuid::Uuid::from_u128(1), LogConfig::default())
        .unwrap();
    assert_eq!(waits.log_end(), Offset(1));
}
