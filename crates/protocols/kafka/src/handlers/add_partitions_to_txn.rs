//! AddPartitionsToTxn (24), versions 0 to 5: makes partitions part of a transaction.
//!
//! Clients use versions 0 to 3. If one partition does not exist, none is added: the others get
//! OperationNotAttempted. Leaders of partitions use versions 4 and 5 before they append the first
//! records of a transaction (KIP-890): they add the partition, or with `verify_only` ask whether
//! the client has.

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

use super::transaction_fields::{TRANSACTION_V0, TRANSACTION_V2, downgrade_producer_fenced};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that partition leaders send. It can have several transactions.
const BATCHED_SINCE: i16 = 4;

/// The first version that knows `ProducerFenced`.
const PRODUCER_FENCED_SINCE: i16 = 2;

/// The first version that knows `TransactionAbortable`.
const ABORTABLE_SINCE: i16 = 5;

/// Adds partitions to a producer's transaction. Clients send the versions before `BATCHED_SINCE`.
/// Partition leaders send the later ones, for several transactions at once (KIP-890).
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AddPartitionsToTxnRequest,
) -> Reply {
    let broker = server.broker.clone();
    if context.version >= BATCHED_SINCE {
        let transactions: Vec<_> = request
            .transactions
            .into_iter()
            .map(deep_copy_transaction)
            .collect();
        return Reply::later(async move {
            let mut results = Vec::with_capacity(transactions.len());
            for transaction in transactions {
                results.push(AddPartitionsToTxnResult {
                    transactional_id: transaction.transactional_id.clone(),
                    topic_results: add_partitions(&broker, &context, transaction, TRANSACTION_V2)
                        .await,
                });
            }
            context.encode_response(&AddPartitionsToTxnResponse {
                results_by_transaction: results,
                ..AddPartitionsToTxnResponse::default()
            })
        });
    }

    let transaction = deep_copy_transaction(AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics,
    });

    Reply::later(async move {
        let results = match reject_if_partitions_missing(&broker, &transaction.topics) {
            Some(results) => results,
            None => add_partitions(&broker, &context, transaction, TRANSACTION_V0).await,
        };
        context.encode_response(&AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: results,
            ..AddPartitionsToTxnResponse::default()
        })
    })
}

/// A copy that does not keep the receive buffer alive.
fn deep_copy_transaction(
    transaction: AddPartitionsToTxnTransaction,
) -> AddPartitionsToTxnTransaction {
    let topics = transaction.topics.into_iter();
    AddPartitionsToTxnTransaction {
        transactional_id: transaction.transactional_id.deep_copy(),
        topics: topics
            .map(|topic| AddPartitionsToTxnTopic {
                name: topic.name.deep_copy(),
                ..topic
            })
            .collect(),
        ..transaction
    }
}

/// If some requested partitions do not exist, returns the results that reject the whole request:
/// the existing partitions get `OperationNotAttempted`. `None` if all exist.
fn reject_if_partitions_missing(
    broker: &Broker,
    topics: &[AddPartitionsToTxnTopic],
) -> Option<Vec<AddPartitionsToTxnTopicResult>> {
    let image = broker.image();
    let exists = |name: &Str, partition_index: i32| {
        image
            .topic(name)
            .is_some_and(|topic| topic.partition(partition_index).is_some())
    };
    let mut requested = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| (&topic.name, *index)));
    if requested.all(|(name, partition_index)| exists(name, partition_index)) {
        return None;
    }

    Some(build_results(topics, |name, partition_index| {
        if exists(name, partition_index) {
            ErrorCode::OperationNotAttempted
        } else {
            ErrorCode::UnknownTopicOrPartition
        }
    }))
}

/// Adds the partitions of one transaction at its coordinator, or only verifies that they are part
/// of it (KIP-890). Returns a result for each partition.
async fn add_partitions(
    broker: &Broker,
    context: &RequestContext,
    transaction: AddPartitionsToTxnTransaction,
    transaction_version: i8,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let AddPartitionsToTxnTransaction {
        verify_only,
        topics,
        ..
    } = transaction;
    let partitions: Vec<TopicPartition> = topics
        .iter()
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition_index| ((&*topic.name).into(), *partition_index))
        })
        .collect();
    let request = TransactionRequest::AddPartitions(AddPartitionsRequest {
        transactional_id: transaction.transactional_id.to_string(),
        producer: Producer {
            id: ProducerId(transaction.producer_id),
            epoch: ProducerEpoch(transaction.producer_epoch),
        },
        partitions,
        // A leader only verifies for clients that add partitions themselves, which use the old
        // transaction protocol.
        version: if verify_only {
            TRANSACTION_V0
        } else {
            transaction_version
        },
        verify_only,
        // The coordinator fills this in.
        unclean_elections: Vec::new(),
    });

    let outcome = match broker.transactions().handle_client_request(request).await {
        TransactionReply::AddPartitions(outcome) => outcome,
        other => unreachable!("a request to add was answered with {other:?}"),
    };
    build_results(&topics, |name, partition_index| match &outcome {
        Err(error) => {
            downgrade_producer_fenced(error.error_code(), context.version, PRODUCER_FENCED_SINCE)
        }
        // The verification has found that the partition is not part of the transaction.
        Ok(not_added)
            if not_added
                .iter()
                .any(|(topic, index)| **topic == **name && *index == partition_index) =>
        {
            if context.version >= ABORTABLE_SINCE {
                ErrorCode::TransactionAbortable
            } else {
                ErrorCode::InvalidTxnState
            }
        }
        Ok(_) => ErrorCode::None,
    })
}

/// Builds a result for each partition of `topics`, with the error that `error_for` returns for it.
fn build_results(
    topics: &[AddPartitionsToTxnTopic],
    error_for: impl Fn(&Str, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let result = |topic: &AddPartitionsToTxnTopic| AddPartitionsToTxnTopicResult {
        name: topic.name.clone(),
        results_by_partition: topic
            .partitions
            .iter()
            .map(|&partition_index| AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: error_for(&topic.name, partition_index).number(),
            })
            .collect(),
    };
    topics.iter().map(result).collect()
}
