//! TxnOffsetCommit (28), versions 0 to 6: commits offsets of a group as part of a transaction.
//!
//! The offsets count once the transaction is committed. Before version 5 the client has to add the
//! group with AddOffsetsToTxn first. Versions 0 to 2 do not say which member commits, and are
//! accepted from anyone. Version 6 names topics by id, and has the errors for member epochs
//! (KIP-1319).

use std::sync::Arc;

use broker::VerificationError;
use broker::groups::{CommitOffsets, GroupReply};
use broker::transactions::{Producer, TransactionalProducer};
use records::{ProducerEpoch, ProducerId};
use wire::ErrorCode;
use wire::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};

use super::group_fields::{check_id_lengths, to_owned_name};
use super::offset_commit::CommitResponseBuilder;
use super::transaction_fields::{TRANSACTION_V0, TRANSACTION_V2};
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that adds the group to the transaction.
const IMPLICIT_ADD_SINCE: i16 = 5;

/// The first version with topic ids and `StaleMemberEpoch`.
const TOPIC_IDS_SINCE: i16 = 6;

/// The first version whose clients can handle `CoordinatorLoadInProgress`.
const LOAD_IN_PROGRESS_SINCE: i16 = 2;

/// Commits a group's offsets as part of a transaction. Unknown partitions get their error here and
/// are not passed on to the coordinator.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: TxnOffsetCommitRequest,
) -> Reply {
    let image = server.broker.image();
    let mut builder = CommitResponseBuilder::default();
    let mut topics = Vec::with_capacity(request.topics.len());
    let id_error = check_id_lengths(&request.group_id, &request.member_id, None).err();
    for topic in request.topics {
        topics.extend(builder.add_topic(
            &image,
            context.version >= TOPIC_IDS_SINCE,
            &to_offset_commit_topic(topic),
            id_error,
        ));
    }

    if topics.is_empty() {
        return Reply::Now(context.encode_response(&to_txn_response(&context, builder)));
    }

    let producer = Producer {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let participant = TransactionalProducer {
        transactional_id: request.transactional_id.to_string(),
        producer,
        version: if context.version >= IMPLICIT_ADD_SINCE {
            TRANSACTION_V2
        } else {
            TRANSACTION_V0
        },
    };
    let commit = CommitOffsets {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: to_owned_name(request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: None,
        knows_member_epochs: context.version >= TOPIC_IDS_SINCE,
        transaction: Some((producer.id, producer.epoch)),
        topics,
    };

    let broker = server.broker.clone();
    Reply::later(async move {
        match broker
            .transactions()
            .commit_in_transaction(&participant, commit)
            .await
        {
            Ok(GroupReply::CommitOffsets(results)) => builder.set_results(&results),
            Ok(other) => unreachable!("a commit was answered with {other:?}"),
            Err(error) => builder.fail_pending(to_commit_error(error, context.version)),
        }
        context.encode_response(&to_txn_response(&context, builder))
    })
}

/// Converts a topic to the form of OffsetCommit, so that both handlers can share their code.
fn to_offset_commit_topic(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|partition| OffsetCommitRequestPartition {
            partition_index: partition.partition_index,
            committed_offset: partition.committed_offset,
            committed_leader_epoch: partition.committed_leader_epoch,
            committed_metadata: partition.committed_metadata,
        });
    OffsetCommitRequestTopic {
        name: topic.name,
        partitions: partitions.collect(),
        topic_id: topic.topic_id,
    }
}

/// The TxnOffsetCommit error for a group whose offsets could not be made part of the transaction.
fn to_commit_error(error: VerificationError, version: i16) -> ErrorCode {
    match error {
        VerificationError::Concurrent if version >= IMPLICIT_ADD_SINCE => {
            ErrorCode::ConcurrentTransactions
        }
        // Older clients retry this one.
        VerificationError::Concurrent | VerificationError::Unavailable => {
            ErrorCode::CoordinatorLoadInProgress
        }
        // `Missing` means that the client has not added the group to its transaction.
        VerificationError::Missing
        | VerificationError::InvalidState
        | VerificationError::Refused => ErrorCode::InvalidTxnState,
        VerificationError::Fenced => ErrorCode::InvalidProducerEpoch,
        VerificationError::InvalidMapping => ErrorCode::InvalidProducerIdMapping,
    }
}

/// Converts the OffsetCommit response in `builder` to a TxnOffsetCommit response, with errors that
/// the client's version knows.
fn to_txn_response(
    context: &RequestContext,
    builder: CommitResponseBuilder,
) -> TxnOffsetCommitResponse {
    let loading = ErrorCode::CoordinatorLoadInProgress.number();
    let error_for_version = |error_code| {
        if error_code == loading && context.version < LOAD_IN_PROGRESS_SINCE {
            ErrorCode::CoordinatorNotAvailable.number()
        } else {
            error_code
        }
    };
    let topics =
        builder
            .into_response()
            .topics
            .into_iter()
            .map(|topic| TxnOffsetCommitResponseTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                partitions: topic
                    .partitions
                    .iter()
                    .map(|partition| TxnOffsetCommitResponsePartition {
                        partition_index: partition.partition_index,
                        error_code: error_for_version(partition.error_code),
                    })
                    .collect(),
            });
    TxnOffsetCommitResponse {
        topics: topics.collect(),
        ..TxnOffsetCommitResponse::default()
    }
}
