//! Loading a shard: Kafka's records, tombstones, unknown records, and interrupted endings.

use super::driver::{Driver, START};
use super::{idle, producer};
use crate::RequestToken;
use crate::transactions::schema::encode_key;
use crate::transactions::{
    TransactionConfig, TransactionError, TransactionRequest, TransactionShard,
};
use std::time::Duration;

#[test]
fn a_replay_counts_what_it_leaves_out() {
    let mut shard = TransactionShard::new(TransactionConfig::default());
    let record = idle("x", producer(1, 0), START);
    let value = record.value.as_deref();
    shard.replay(&record.key, value);
    shard.replay(&[0, 1, 0, 1, b'x'], value); // a key of the future
    shard.replay(&[0, 0, 0, 9, b'x'], value); // a key that ends early
    shard.replay(&[], None);
    shard.replay(&record.key, Some(&[0, 2])); // a value of the future
    shard.replay(&record.key, Some(&[0, 1, 0]));

    let replayed = shard.replay_counts();
    assert_eq!(
        (replayed.applied, replayed.skipped, replayed.malformed),
        (1, 1, 4)
    );
    assert_eq!(shard.id_count(), 1, "what was known stays");

    shard.replay(&encode_key("y"), None);
    shard.replay(&record.key, None);
    assert_eq!((shard.replay_counts().applied, shard.id_count()), (3, 0));
}

#[test]
fn markers_are_ordered_again_until_all_are_written() {
    let mut driver = Driver::default();
    let config = TransactionConfig::default();
    let it = driver.init(None).unwrap();
    driver.add(it, &[0, 1], 2).unwrap();
    driver.end(it, true, 2).unwrap();

    let first = driver.endings.remove(0);
    driver.report(&first, vec![first.partitions[0].clone()]);
    // By a tick, which is due at once.
    let mut shard = super::load(&config, &driver.log, Duration::from_secs(3));
    assert_eq!(shard.next_deadline(), Some(Duration::from_secs(3)));

    let effects = shard.tick(Duration::from_secs(3), START);
    assert_eq!(
        effects.marker_writes,
        std::slice::from_ref(&first),
        "with all partitions"
    );
    assert!(
        effects.awaits_earlier_appends,
        "the record may not be committed"
    );
    assert_eq!(effects.records.len(), 1, "the decision is stored again");
    assert!(
        shard.tick(Duration::from_secs(3), START).is_empty(),
        "only once"
    );

    // Or by a request that comes earlier.
    let mut shard = super::load(&config, &driver.log, Duration::ZERO);
    let transactional_id = "x".to_owned();
    let request = TransactionRequest::Describe { transactional_id };
    let effects = shard.handle(Duration::ZERO, START, RequestToken(1), request);
    assert_eq!(effects.marker_writes, [first]);
    assert!(shard.tick(Duration::ZERO, START).is_empty());
}

#[test]
fn a_transaction_of_kafka_in_its_broken_last_epoch_is_aborted() {
    let mut driver = Driver::default();
    let it = driver.init(None).unwrap();
    driver.add(it, &[0], 2).unwrap();
    let mut record = driver.log.pop().unwrap();

    // The epoch comes after the version and the producer id.
    record.value.as_mut().unwrap()[10..12].copy_from_slice(&i16::MAX.to_be_bytes());
    driver.log.push(record);
    driver.restart(0);
    assert_eq!(
        driver.end(producer(1, i16::MAX), true, 2),
        Err(TransactionError::ProducerFenced)
    );

    driver.wait(10);
    assert_eq!(driver.mark(), (producer(1, i16::MAX), false, 1));
    assert_eq!(driver.init(None), Ok(producer(2, 0)));
}

#[test]
fn a_recovery_fences_every_producer_and_the_next_gets_a_new_id() {
    let exhausted = producer(1, i16::MAX);
    let aborted = Some((exhausted, false, 1));
    // No transaction, an open one, and one whose commit is decided, in both versions.
    for (steps, version, marker) in [
        (0, 2, None),
        (1, 2, aborted),
        (2, 2, Some((producer(1, 1), true, 2))),
        (2, 1, Some((producer(1, 0), true, 1))),
    ] {
        let mut driver = Driver::default();
        let mut it = driver.init(None).unwrap();
        if steps > 0 {
            driver.add(it, &[0], version).unwrap();
        }
        if steps > 1 {
            it = driver.end(it, true, version).unwrap();
        }

        let mut shard = super::load(&TransactionConfig::default(), &driver.log, Duration::ZERO);
        shard.mark_log_truncated();
        driver
            .log
            .extend(shard.tick(Duration::ZERO, START.plus_ms(9)).records);

        // The fence is in the log, and outlasts the next leader.
        driver.restart(0);
        assert_eq!(
            driver.add(it, &[1], 2).err(),
            Some(TransactionError::ProducerFenced),
            "{steps}"
        );

        let commit = driver
            .endings
            .first()
            .filter(|it| it.committed && it.may_be_complete);
        let starts = commit.map(|it| Vec::from_iter(it.starts.values().map(|it| it.offset.0)));
        assert_eq!(starts, (version == 1).then(|| vec![7]), "{steps}");
        assert_eq!(marker.map(|_| driver.mark()), marker);
        assert_eq!(driver.init(None), Ok(producer(2, 0)), "{steps}");
    }
}

#[test]
fn a_reloaded_shard_does_not_await_the_write_of_its_predecessor() {
    let mut driver = Driver::default();
    let it = driver.init(None).unwrap();
    driver.add(it, &[0], 0).unwrap();
    driver.end(it, true, 0).unwrap();
    let earlier = driver.endings.remove(0);

    let config = TransactionConfig::default();
    let mut shard =
        super::load(&config, &driver.log, Duration::ZERO).with_write_sequences_after(100);
    let effects = shard.tick(Duration::ZERO, START);
    assert!(shard.awaits_markers(&effects.marker_writes[0]));
    assert!(!shard.awaits_markers(&earlier));
}
