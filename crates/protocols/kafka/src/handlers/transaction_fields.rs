//! Conversions that the transaction handlers share.

use broker::transactions::TopicPartition;
use wire::{ErrorCode, Str};

/// Replaces `ProducerFenced` with the older error for a client that does not know it (KIP-588).
pub(super) fn fenced_if_supported(error: ErrorCode, knows_fenced: bool) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if !knows_fenced => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}

/// Partitions in the order of their topics, with each topic once.
pub(super) fn by_topic(partitions: &[TopicPartition]) -> Vec<(Str, Vec<i32>)> {
    let mut topics: Vec<(Str, Vec<i32>)> = Vec::new();
    for (topic, number) in partitions {
        match topics.last_mut().filter(|(name, _)| **name == **topic) {
            Some((_, numbers)) => numbers.push(*number),
            None => topics.push(((&**topic).into(), vec![*number])),
        }
    }
    topics
}
