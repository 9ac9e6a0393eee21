//! Conversions that the transaction handlers share.

use broker::transactions::TopicPartition;
use wire::{ErrorCode, Str};

/// The transaction protocol in which clients add partitions to a transaction themselves.
pub(super) const TRANSACTION_V0: i8 = 0;

/// The transaction protocol in which brokers add partitions, and each transaction bumps the epoch
/// (KIP-890).
pub(super) const TRANSACTION_V2: i8 = 2;

/// Replaces `ProducerFenced` with the older error if the request's `version` is too old to know it
/// (KIP-588).
pub(super) fn downgrade_producer_fenced(
    error: ErrorCode,
    version: i16,
    fenced_since: i16,
) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if version < fenced_since => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}

/// Groups consecutive partitions of the same topic.
pub(super) fn group_by_topic(partitions: &[TopicPartition]) -> Vec<(Str, Vec<i32>)> {
    let mut topics: Vec<(Str, Vec<i32>)> = Vec::new();
    for (topic, index) in partitions {
        match topics.last_mut().filter(|(name, _)| **name == **topic) {
            Some((_, indexes)) => indexes.push(*index),
            None => topics.push(((&**topic).into(), vec![*index])),
        }
    }
    topics
}
