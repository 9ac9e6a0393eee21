//! Writes a log directory with every kind of file.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use env::sim::{CrashLoss, Sim};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use uuid::Uuid;

use crate::catalogue::Catalogue;
use crate::testing::produce;
use crate::{
    Cleaner, CleanerCandidate, CleanupPolicy, CompactionConfig, JournalConfig, Log, LogConfig,
    LogDir, ProducerStates, Unthrottled, names,
};

pub const DATA: &str = "/data";

/// Transactions and old segments; keys and tombstones; a quarantined batch; epochs in Kafka's file.
pub const TOPICS: [&str; 4] = ["events", "table", "damaged", "older"];

/// The time of the first record. It is long before the start of the simulated clock.
pub const BEGIN: i64 = 1_700_000_000_000;

pub const HIGH_WATERMARK: Offset = Offset(20);

#[derive(Clone, Copy, PartialEq)]
pub enum End {
    Stop,
    Kill,
}

pub fn id(topic: &str) -> Uuid {
    Uuid::from_u128(records::crc::crc32c(topic.as_bytes()).into())
}

pub fn open(dir: &LogDir, topic: &str) -> Result<Arc<Log>, crate::LogError> {
    let compact = topic == "table";
    let config = LogConfig {
        segment_bytes: if topic == "events" { 800 } else { 400 },
        index_interval_bytes: 160,
        // The table's active segment is resumed from a point, and the others from index files.
        checkpoint_index_bytes: if compact { u32::MAX } else { 0 },
        resume_point_bytes: 0,
        retention_ms: None,
        cleanup: CleanupPolicy {
            delete: !compact,
            compact,
        },
        min_cleanable_dirty_ratio: 0.0,
        delete_retention_ms: 0,
        file_delete_delay_ms: 0,
        key_index: (topic == "events").then_some(&[]),
        ..LogConfig::default()
    };
    dir.open_log(topic, 0, id(topic), config)
}

/// Appends a record. Timestamps mostly rise. Producers from 10 on use transactions.
pub fn write(log: &Log, producer: Option<i64>, key: &str, value: Option<&str>) {
    let at = log.log_end().0;
    let mut builder = BatchBuilder::new(Codec::None);
    if let Some(producer) = producer.map(ProducerId) {
        let known = log
            .active_producers()
            .into_iter()
            .find(|it| it.producer_id == producer);
        let sequence = known
            .and_then(|it| it.last_sequence)
            .map_or(0, |last| last + 1);
        builder = builder.producer(producer, ProducerEpoch(0), sequence);
        builder = if producer.0 >= 10 {
            builder.transactional()
        } else {
            builder
        };
    }

    let time = Timestamp(BEGIN + at * 100 + if at % 7 == 3 { 450 } else { 0 });
    builder.push(time, Some(key.as_bytes()), value.map(str::as_bytes), &[]);
    produce(log, &builder.build().unwrap(), epoch(log)).unwrap();
    log.commit().unwrap();
}

fn epoch(log: &Log) -> LeaderEpoch {
    LeaderEpoch(i32::try_from(log.log_end().0 / 4 * 2).unwrap())
}

fn end(log: &Log, producer: i64, committed: bool) {
    let producer_id = ProducerId(producer);
    let epoch = ProducerEpoch(0);
    let end = records::EndTxnMarker {
        committed,
        coordinator_epoch: 1,
    };
    // A marker with the time of the clock would make every segment young.
    let time = Timestamp(BEGIN + log.log_end().0 * 100);
    let batch = BatchBuilder::end_txn(end, producer_id, epoch, time).unwrap();
    log.append_as_leader(&batch, self::epoch(log), crate::AppendOrigin::Coordinator)
        .unwrap();
    log.commit().unwrap();
}

/// Compacts until tombstones and markers of the dirty part are gone.
pub fn compact(sim: &Sim, cleaner: &Cleaner, log: &Arc<Log>) {
    for _ in 0..2 {
        (0..6).for_each(|_| write(log, None, "filler", Some("v")));
        let (topic, log, limit) = ("table".into(), log.clone(), log.log_end());
        let candidate = CleanerCandidate {
            topic,
            partition: 0,
            log,
            high_watermark: limit,
            rolls_early: false,
        };
        cleaner.compact_next(vec![candidate], &CompactionConfig::default(), &Unthrottled);
        sim.clock.advance(Duration::from_millis(1));
    }
}

pub fn written(how: End) -> Sim {
    let sim = Sim::new(1);
    let env = sim.env();
    // The files of the journal are reused many times.
    let journal = JournalConfig {
        file_bytes: 32 << 10,
        ..JournalConfig::default()
    };
    let dir = LogDir::open_with(&env, Path::new(DATA), 1, None, journal).unwrap();
    let [events, table, damaged, older] = TOPICS.map(|topic| open(&dir, topic).unwrap());

    // The transactions of producer 11 span segments.
    for round in 0..7 {
        write(&events, Some(1), "a", Some("plain"));
        if round % 3 == 0 {
            write(&events, Some(11), "b", Some("long"));
        }

        write(&events, Some(10), "b", Some("short"));
        end(&events, 10, round % 4 == 1);
        write(&events, Some(2), "c", Some("plain"));
        write(&events, None, "a", Some("plain"));
        if round % 3 == 2 {
            end(&events, 11, false);
        }
        dir.checkpoint().unwrap();
    }
    events.advance_log_start(Offset(12)).unwrap();
    events.apply_retention().unwrap();
    while events.index_keys(&Unthrottled).unwrap() {}

    // Compaction removes a transaction that a snapshot has as open.
    write(&table, Some(10), "key0", Some("aborted"));
    (0..4).for_each(|key| write(&table, None, &format!("key{key}"), Some("v")));
    end(&table, 10, false);
    (0..9).for_each(|key| write(&table, None, &format!("more{key}"), Some("v")));
    sim.clock.advance(Duration::from_millis(
        table.config().producer_id_expiration_ms,
    ));
    table.expire_producers();
    (0..2).for_each(|_| compact(&sim, &Cleaner::open(&env, &dir), &table));
    let snapshot = env.disk.read(
        &table.segments.load()[1].path_with_extension(names::SNAPSHOT),
        u64::MAX,
    );
    assert!(
        ProducerStates::decode(&snapshot.unwrap(), 0)
            .unwrap()
            .first_open_transaction()
            .is_some()
    );
    assert_eq!(
        table
            .aborted_transactions(Offset::ZERO, table.log_end())
            .unwrap(),
        []
    );
    dir.checkpoint().unwrap();
    for key in 0..9 {
        write(&table, None, &format!("more{key}"), None);
    }

    (0..8).for_each(|_| write(&damaged, None, "a", Some("v")));
    (0..14).for_each(|_| write(&older, None, "a", Some("v")));
    dir.checkpoint().unwrap();
    // Otherwise a replay of the whole journal would repair the batch.
    damaged
        .journal
        .as_ref()
        .unwrap()
        .forget_segments_below(damaged.log_end())
        .unwrap();
    assert!(
        sim.disk
            .flip_bit(&damaged.segments.load()[0].path(), 135, 1)
    );
    assert_eq!(damaged.scrub(&Unthrottled).unwrap().new_damaged_ranges, 1);
    dir.save_high_watermarks(|saved| saved.offsets.extend([((id("events"), 0), HIGH_WATERMARK)]))
        .unwrap();
    dir.checkpoint().unwrap();

    write(&events, Some(10), "b", Some("last"));
    end(&events, 10, false);
    let epochs = older.epochs.read().encode();
    if how == End::Stop {
        dir.close().unwrap();
    }
    drop((dir, events, table, damaged, older));
    sim.disk.crash(CrashLoss::Nothing);

    let disk = sim.env().disk;
    let path = Path::new(DATA).join("catalogue");
    let mut catalogue = Catalogue::decode(&disk.read(&path, u64::MAX).unwrap()).unwrap();
    catalogue.entry((id("older"), 0), "older").epochs = None;
    disk.replace(&path, &catalogue.encode()).unwrap();
    disk.replace(
        &Path::new(DATA).join("older-0").join(names::EPOCHS),
        epochs.as_bytes(),
    )
    .unwrap();
    sim
}
