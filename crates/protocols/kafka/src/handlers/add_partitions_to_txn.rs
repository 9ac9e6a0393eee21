//! AddPartitionsToTxn (24), versions 0 to 5: makes partitions part of a transaction.
//!
//! Clients use versions 0 to 3. If one partition does not exist, none is added: the others get
//! OperationNotAttempted. Leaders of partitions use versions 4 and 5 before they append the first records of
//! a transaction (KIP-890): they add the partition, or with `verify_only` ask whether the client has.

use std::sync::Arc;

use broker::Broker;
use broker::transactions::{
    AddPartitionsRequest, Producer, TopicPartition, TransactionReply, TransactionRequest,
};
use records::{ProducerEpoch, ProducerId};
use wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
};
use wire::{ErrorCode, Str};

use super::transaction_fields::fenced_if_supported;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The first version that partition leaders send. It can have several transactions.
const LEADERS_SINCE: i16 = 4;

/// The first version that knows `ProducerFenced`.
const FENCED_SINCE: i16 = 2;

/// The first version that knows `TransactionAbortable`.
const ABORTABLE_SINCE: i16 = 5;

/// Adds partitions to a producer's transaction. From `LEADERS_SINCE`, a partition's leader asks, for several transactions at once.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: AddPartitionsToTxnRequest,
) -> Reply {
    let broker = shared.broker.clone();
    if call.version >= LEADERS_SINCE {
        let transactions: Vec<_> = request.transactions.into_iter().map(detached).collect();
        return Reply::later(async move {
            let mut results = Vec::with_capacity(transactions.len());
            for transaction in transactions {
                results.push(AddPartitionsToTxnResult {
                    transactional_id: transaction.transactional_id.clone(),
                    topic_results: add(&broker, &call, transaction, 2).await,
                });
            }
            call.answer(&AddPartitionsToTxnResponse {
                results_by_transaction: results,
                ..AddPartitionsToTxnResponse::default()
            })
        });
    }

    let transaction = detached(AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics,
    });

    Reply::later(async move {
        let results = match missing(&broker, &transaction.topics) {
            Some(results) => results,
            None => add(&broker, &call, transaction, 0).await,
        };
        call.answer(&AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: results,
            ..AddPartitionsToTxnResponse::default()
        })
    })
}

/// A copy that does not keep the receive buffer alive.
fn detached(transaction: AddPartitionsToTxnTransaction) -> AddPartitionsToTxnTransaction {
    let topics = transaction.topics.into_iter();
    AddPartitionsToTxnTransaction {
        transactional_id: transaction.transactional_id.detach(),
        topics: topics
            .map(|topic| AddPartitionsToTxnTopic { name: topic.name.detach(), ..topic })
            .collect(),
        ..transaction
    }
}

/// The results that refuse the whole request because some of its partitions do not exist. `None` if all exist.
fn missing(
    broker: &Broker,
    topics: &[AddPartitionsToTxnTopic],
) -> Option<Vec<AddPartitionsToTxnTopicResult>> {
    let image = broker.image();
    let exists = |name: &Str, number: i32| {
        image.topic(name).is_some_and(|topic| topic.partition(number).is_some())
    };
    let mut requested = topics.iter().flat_map(|it| it.partitions.iter().map(|at| (&it.name, *at)));
    if requested.all(|(name, number)| exists(name, number)) {
        return None;
    }

    Some(results(topics, |name, number| {
        if exists(name, number) {
            ErrorCode::OperationNotAttempted
        } else {
            ErrorCode::UnknownTopicOrPartition
        }
    }))
}

/// Adds the partitions of one transaction at its coordinator, or only verifies them. Returns a result for each partition.
/// `version` is the transaction version, not that of the request.
async fn add(
    broker: &Broker,
    call: &Call,
    transaction: AddPartitionsToTxnTransaction,
    version: i8,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let AddPartitionsToTxnTransaction { verify_only, topics, .. } = transaction;
    let partitions: Vec<TopicPartition> = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|number| ((&*topic.name).into(), *number)))
        .collect();
    let request = TransactionRequest::AddPartitions(AddPartitionsRequest {
        transactional_id: transaction.transactional_id.to_string(),
        producer: Producer {
            id: ProducerId(transaction.producer_id),
            epoch: ProducerEpoch(transaction.producer_epoch),
        },
        partitions,
        version: if verify_only { 0 } else { version },
        verify_only,
        losses: Vec::new(),
    });

    let outcome = match broker.transactions().transaction(request).await {
        TransactionReply::AddPartitions(outcome) => outcome,
        other => unreachable!("a request to add was answered with {other:?}"),
    };
    results(&topics, |name, number| match &outcome {
        Err(error) => fenced_if_supported(error.code(), call.version >= FENCED_SINCE),
        Ok(missing) if missing.iter().any(|(topic, at)| **topic == **name && *at == number) => {
            if call.version >= ABORTABLE_SINCE {
                ErrorCode::TransactionAbortable
            } else {
                ErrorCode::InvalidTxnState
            }
        }
        Ok(_) => ErrorCode::None,
    })
}

/// Builds a result for each partition of `topics`, with the error that `code` returns for it.
fn results(
    topics: &[AddPartitionsToTxnTopic],
    code: impl Fn(&Str, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let result = |topic: &AddPartitionsToTxnTopic| AddPartitionsToTxnTopicResult {
        name: topic.name.clone(),
        results_by_partition: topic
            .partitions
            .iter()
            .map(|&partition_index| AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: code(&topic.name, partition_index).number(),
            })
            .collect(),
    };
    topics.iter().map(result).collect()
}
