//! Tests of whole shards: each rule, and random clients over a network that delays, repeats and
//! loses.

mod clients;
mod driver;
mod limits;
mod partitions;
mod properties;
mod replay;
mod rules;
mod world;

use super::schema;
use super::state::{Producer, TopicPartition, TransactionMetadata, TransactionPhase};
use super::{TransactionConfig, TransactionShard};
use crate::CoordinatorRecord;
use records::{ProducerEpoch, ProducerId, Timestamp};
use std::time::Duration;

/// A shard loaded from `log`.
fn load(config: &TransactionConfig, log: &[CoordinatorRecord], now: Duration) -> TransactionShard {
    let mut shard = TransactionShard::new(config.clone());
    for record in log {
        shard.replay(&record.key, record.value.as_deref());
    }
    assert_eq!(
        shard.replay_counts().malformed,
        0,
        "a record of ours cannot be read"
    );
    shard.finish_loading(now);
    shard
}

const fn producer(id: i64, epoch: i16) -> Producer {
    Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    }
}

fn partition(number: i32) -> TopicPartition {
    ("t".into(), number)
}

/// The record of a transactional id without a transaction.
fn idle(id: &str, producer: Producer, updated: Timestamp) -> CoordinatorRecord {
    let state = TransactionMetadata {
        producer,
        previous_producer: None,
        timeout_ms: 10_000,
        phase: TransactionPhase::Empty,
        started: Timestamp::NONE,
        election_checksum: 0,
        updated,
        version: 0,
    };
    CoordinatorRecord {
        key: schema::encode_key(id),
        value: Some(schema::encode(&state)),
    }
}
