//! A follower's log is the same as its leader's, whatever compaction left of that.

use env::sim::{CrashLoss, Sim};
use records::{
    BatchBuilder, Codec, EndTxnMarker, LeaderEpoch, ProducerEpoch, ProducerId, Timestamp,
};

use super::*;
use crate::compact::CompactionConfig;
use crate::testing::{Bench, produce};
use crate::throttle::Unthrottled;
use crate::{AppendOrigin, CleanupPolicy};

fn config() -> LogConfig {
    let cleanup = CleanupPolicy {
        delete: false,
        compact: true,
    };
    LogConfig {
        segment_bytes: 900,
        index_interval_bytes: 100,
        cleanup,
        ..LogConfig::default()
    }
}

/// Compacts everything below `limit`.
fn compact(bench: &Bench, limit: Offset) {
    {
        let mut writer = bench.log.writer.lock();
        bench.log.roll(&mut writer, bench.log.log_end()).unwrap();
    }
    bench.log.sync().unwrap();
    bench
        .log
        .compact(limit, &CompactionConfig::default(), &Unthrottled)
        .unwrap();
}

/// A compacted log with several epochs and with producers, some of which wrote transactions.
fn leader() -> Bench {
    let bench = Bench::new(config());
    for n in 0..120 {
        let id = n % 7;
        let epoch = LeaderEpoch(n / 40);
        let sequence = n / 7 * 3;
        let mut batch = BatchBuilder::new(if n % 5 == 0 { Codec::Lz4 } else { Codec::None });
        if id < 4 {
            batch = batch.producer(ProducerId(i64::from(id)), ProducerEpoch(0), sequence);
        }
        if id == 3 {
            batch = batch.transactional();
        }

        for record in 0..3 {
            let key = format!("{}", (n * n + record) % 11);
            bench
                .sim
                .clock
                .advance(std::time::Duration::from_millis(10));
            let value = format!("value {n} {record}");
            batch.push(
                bench.now(),
                Some(key.as_bytes()),
                Some(value.as_bytes()),
                &[],
            );
        }

        let log = &bench.log;
        produce(log, &batch.build().unwrap(), epoch).unwrap();
        if id == 3 {
            let marker = EndTxnMarker {
                committed: n % 2 == 0,
                coordinator_epoch: n,
            };
            let producer = ProducerId(3);
            let now = bench.now();
            let marker = BatchBuilder::end_txn(marker, producer, ProducerEpoch(0), now).unwrap();
            log.append_as_leader(&marker, epoch, AppendOrigin::Coordinator)
                .unwrap();
        }

        if n % 50 == 49 {
            compact(&bench, log.log_end());
        }
    }

    bench.log.sync().unwrap();
    bench
}

/// Copies what the follower lacks, up to `bytes_max` at a time.
fn follow(leader: &Bench, follower: &Bench, bytes_max: usize) {
    while follower.log.log_end() < leader.log.log_end() {
        let from = follower.log.log_end();
        let slice = leader.log.read(from, Offset::MAX, bytes_max).unwrap();
        let info = follower
            .log
            .append_as_follower(&slice.load().unwrap())
            .unwrap();
        assert_eq!(info.log_end, follower.log.log_end());
    }
}

fn check_same(leader: &Bench, follower: &Bench, story: &str) {
    assert!(
        leader.bytes() == follower.bytes(),
        "{story}: the batches differ"
    );
    let one = &leader.log;
    let other = &follower.log;
    assert_eq!(one.log_end(), other.log_end(), "{story}");

    let producers = |log: &Log| {
        let entries = log.active_producers().into_iter();
        entries
            .map(|entry| {
                (
                    entry.producer_id,
                    entry.epoch,
                    entry.last_sequence,
                    entry.txn_start,
                )
            })
            .collect::<Vec<_>>()
    };

    assert_eq!(producers(one), producers(other), "{story}");
    for offset in 0..one.log_end().0 {
        let offset = Offset(offset);
        let start = |log: &Log| log.read(offset, Offset::MAX, 1).unwrap().start_offset;
        assert_eq!(start(one), start(other), "{story}: {offset}");
        assert_eq!(
            one.epoch_for_offset(start(one)),
            other.epoch_for_offset(start(one)),
            "{story}: {offset}"
        );
    }

    let last = leader.now().0;
    for time in (last - 4000..=last).step_by(35).map(Timestamp) {
        let find = |log: &Log| log.offset_for_time(time, Offset::MAX).unwrap();
        assert_eq!(find(one), find(other), "{story}: {time}");
    }

    assert_eq!(
        other.scrub(&Unthrottled).unwrap().new_damaged_ranges,
        0,
        "{story}"
    );
    assert!(other.damaged_ranges().is_empty(), "{story}");
}

#[test]
fn a_copy_of_a_compacted_log_survives_crashes_and_can_be_compacted() {
    let leader = leader();
    for bytes_max in [1, 500, 3000, usize::MAX] {
        let follower = Bench::new(config());
        follow(&leader, &follower, bytes_max);
        check_same(&leader, &follower, &format!("{bytes_max}"));
        let sizes = follower
            .log
            .segments
            .load()
            .iter()
            .map(|it| it.end().size)
            .max()
            .unwrap();
        assert!(sizes <= 900, "a segment has {sizes} bytes");
        follower.log.commit().unwrap();

        let mut sim: Sim = follower.sim.clone();
        drop(follower);
        for loss in [
            CrashLoss::Nothing,
            CrashLoss::Everything,
            CrashLoss::Random(7),
        ] {
            sim.disk.crash(loss);
            let follower = Bench::on(sim, config());
            check_same(&leader, &follower, &format!("{bytes_max} after {loss:?}"));
            sim = follower.sim;
        }
        let follower = Bench::on(sim, config());
        let limit = Offset(follower.log.log_end().0 / 2);
        let after = |bench: &Bench| bench.log.read(limit, Offset::MAX, usize::MAX).unwrap();
        let before = after(&follower).load().unwrap();
        compact(&follower, limit);
        assert!(follower.log.cleaned_end().is_some_and(|end| end <= limit));
        assert!(
            after(&follower).load().unwrap() == before,
            "compacted beyond the limit"
        );
        follower.dir.close().unwrap();
    }
}

#[test]
fn batches_that_do_not_continue_the_log_are_refused() {
    let bench = Bench::new(config());
    bench.copy(5, 3, &["a", "b"]).unwrap();
    let refusal = |bytes: &[u8]| match bench.log.append_as_follower(bytes) {
        Ok(info) => format!("appended at {}", info.first_offset),
        Err(error) => error.to_string(),
    };
    let at = |base, epoch| bench.copied(base, epoch, &["x", "y"]);
    let mut torn = at(7, 3);
    torn.pop();

    let mut flipped = at(7, 3);
    flipped[70] ^= 1;
    let far = i64::from(i32::MAX) + 7;
    let cases = [
        (
            at(6, 3),
            "the batches begin at offset 6, but the log ends at 7",
        ),
        (
            at(9, 2),
            "cannot append with leader epoch 2: the log already has epoch 3",
        ),
        (torn, "a batch needs"),
        (flipped, "a batch has checksum"),
        (
            [at(9, 3), at(10, 3)].concat(),
            "the batch at offset 10 follows one that ends at 11",
        ),
        (
            [at(9, 3), at(far + 9, 3)].concat(),
            "is too far from the previous one",
        ),
        (at(far, 3), "is too far from the previous one"),
        (at(i64::MAX - 1, 3), "the batch at offset"),
        (at(-4, 3), "the batch at offset -4"),
        (Vec::new(), "there is no record batch"),
    ];

    for (bytes, expected) in cases {
        let refusal = refusal(&bytes);
        assert!(refusal.contains(expected), "{refusal}, expected {expected}");
        assert_eq!(bench.log.log_end(), Offset(7));
    }
    assert_eq!(refusal(&at(far - 1, 3)), format!("appended at {}", far - 1));
}

#[test]
fn a_full_disk_refuses_batches_until_there_is_room() {
    let bench = Bench::new(config());
    bench.copy(0, 0, &["a"]).unwrap();
    for room in (0..3000).step_by(100) {
        bench.sim.disk.limit_space(room);
        let batches = [
            bench.copied(2, 0, &[&"b".repeat(700)]),
            bench.copied(9, 0, &["c"]),
        ];
        let refused = bench.log.append_as_follower(&batches.concat());
        let Err(error) = refused else { break };
        assert!(
            matches!(&error, AppendError::Storage(error) if error.is_full()),
            "{error}"
        );
        assert!(bench.log.fatal_error().is_none());
        bench.sim.disk.limit_space(1 << 30);
        bench.dir.measure_space();
        bench.log.truncate_to(Offset(1)).unwrap();
    }

    bench.sim.disk.limit_space(1 << 30);
    bench.dir.measure_space();
    bench.copy(12, 0, &["d"]).unwrap();
    assert_eq!(bench.values(), ["a", &"b".repeat(700), "c", "d"]);
}

/// The leader's log may begin inside a batch. A new follower then gets that batch first.
#[test]
fn the_first_batch_may_begin_before_an_empty_log() {
    let bench = Bench::new(config());
    bench.log.truncate_fully_and_start_at(Offset(52)).unwrap();
    assert!(matches!(
        bench.copy(50, 3, &["a", "b"]),
        Err(AppendError::OutOfOrder { .. })
    ));

    let info = bench.copy(50, 3, &["a", "b", "c"]).unwrap();
    assert_eq!(
        (info.first_offset, info.log_start, info.log_end),
        (Offset(50), Offset(52), Offset(53))
    );
    assert_eq!(
        (bench.log.log_start(), bench.log.log_end()),
        (Offset(52), Offset(53))
    );
    assert!(matches!(
        bench.copy(50, 3, &["a", "b", "c"]),
        Err(AppendError::OutOfOrder { .. })
    ));

    bench.log.commit().unwrap();
    let sim = bench.sim.clone();
    drop(bench);
    sim.disk.crash(CrashLoss::Everything);
    let bench = Bench::on(sim, config());
    assert_eq!(
        (bench.log.log_start(), bench.log.log_end()),
        (Offset(52), Offset(53))
    );
}

#[test]
fn a_torn_base_offset_cannot_hide_in_a_gap() {
    // Only the last byte of the base offset is in the second sector.
    let position = 512 * 3 - 7;
    for (at, end, base, expected) in [
        (position, 40, 256 + 50, true),
        (position, 51, 256 + 50, false),
        (position, 40, 50, false),
        (position, 300, 512 + 50, false),
        (position + 1, 40, 256 + 50, false),
        (position + 1, 40, (1 << 16) + 50, true),
        (512 * 3, 40, 256 + 50, false),
        (512 * 3 - 8, 40, 256 + 50, false),
    ] {
        assert_eq!(
            could_tear_base_offset(at, Offset(end), Offset(base)),
            expected,
            "{at} {end} {base}"
        );
    }
}

/// A copy learns the epochs from the batches. If it leads, it compares the logs of other replicas
/// with them.
#[test]
fn a_copy_of_a_compacted_log_knows_where_each_epoch_ends() {
    let leader = Bench::new(config());
    for epoch in [0, 0, 1, 1, 3, 3, 3, 4, 4] {
        let batch = leader
            .builder(&["replaces the previous record"])
            .build()
            .unwrap();
        produce(&leader.log, &batch, LeaderEpoch(epoch)).unwrap();
    }
    let ends = |bench: &Bench| {
        [0, 1, 3, 4].map(|epoch| bench.log.end_offset_for_epoch(LeaderEpoch(epoch)))
    };
    let expected = ends(&leader);

    let mut source = leader;
    for generation in 1..=2 {
        source.log.retain_tombstones_from(Offset(2));
        compact(&source, source.log.log_end());
        assert_eq!(source.values().len(), 1);

        let copy = Bench::new(config());
        follow(&source, &copy, usize::MAX);
        assert_eq!(ends(&copy), expected, "copy {generation}");
        source = copy;
    }

    // Once all replicas have passed the changes of the epoch, their headers go.
    source.log.retain_tombstones_from(source.log.log_end());
    compact(&source, source.log.log_end());
    assert_eq!(batches(&source.bytes()).count(), 1);
}
