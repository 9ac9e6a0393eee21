//! TxnOffsetCommit (28), versions 0 to 6: commits offsets of a group as part of a transaction.
//!
//! The offsets count once the transaction is committed. Before version 5 the client has to add the group with
//! AddOffsetsToTxn first. Versions 0 to 2 do not say which member commits, and are accepted from anyone.
//! Version 6 names topics by id, and has the errors for member epochs (KIP-1319).

use std::sync::Arc;

use broker::NotInTransaction;
use broker::groups::{CommitOffsets, GroupReply};
use broker::transactions::{Participant, Producer};
use records::{ProducerEpoch, ProducerId};
use wire::ErrorCode;
use wire::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};

use super::group_fields::{check_names, name};
use super::offset_commit::CommitDraft;
use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

/// The first version that adds the group to the transaction.
const ADDS_SINCE: i16 = 5;

/// The first version with topic ids and `StaleMemberEpoch`.
const IDS_SINCE: i16 = 6;

/// The first version whose clients can handle `CoordinatorLoadInProgress`.
const LOADING_SINCE: i16 = 2;

/// Commits a group's offsets as part of a transaction. Partitions that are refused beforehand are not passed on.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: TxnOffsetCommitRequest) -> Reply {
    let image = shared.broker.image();
    let mut draft = CommitDraft::default();
    let mut topics = Vec::with_capacity(request.topics.len());
    let too_long = check_names(&request.group_id, &request.member_id, None).err();
    for topic in request.topics {
        topics.extend(draft.add_topic(
            &image,
            call.version >= IDS_SINCE,
            &translated(topic),
            too_long,
        ));
    }

    if topics.is_empty() {
        return Reply::Now(call.answer(&response(&call, draft)));
    }

    let producer = Producer {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let participant = Participant {
        transactional_id: request.transactional_id.to_string(),
        producer,
        version: if call.version >= ADDS_SINCE { 2 } else { 0 },
    };
    let commit = CommitOffsets {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: name(request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: None,
        knows_member_epochs: call.version >= IDS_SINCE,
        transaction: Some((producer.id, producer.epoch)),
        topics,
    };

    let broker = shared.broker.clone();
    Reply::later(async move {
        match broker.transactions().commit_in_transaction(&participant, commit).await {
            Ok(GroupReply::CommitOffsets(results)) => draft.settle(&results),
            Ok(other) => unreachable!("a commit was answered with {other:?}"),
            Err(refused) => draft.refuse(code(refused, call.version)),
        }
        call.answer(&response(&call, draft))
    })
}

/// Converts a topic to the form of OffsetCommit, so that both handlers can share their code.
fn translated(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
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

/// The error for a group that is not part of the transaction.
fn code(refused: NotInTransaction, version: i16) -> ErrorCode {
    match refused {
        NotInTransaction::Concurrent if version >= ADDS_SINCE => ErrorCode::ConcurrentTransactions,
        // Older clients retry this one.
        NotInTransaction::Concurrent | NotInTransaction::Unavailable => {
            ErrorCode::CoordinatorLoadInProgress
        }
        NotInTransaction::Missing | NotInTransaction::InvalidState | NotInTransaction::Refused => {
            ErrorCode::InvalidTxnState
        }
        NotInTransaction::Fenced => ErrorCode::InvalidProducerEpoch,
        NotInTransaction::InvalidMapping => ErrorCode::InvalidProducerIdMapping,
    }
}

/// Converts the OffsetCommit response in `draft` to a TxnOffsetCommit response, with errors that the client's version knows.
fn response(call: &Call, draft: CommitDraft) -> TxnOffsetCommitResponse {
    let loading = ErrorCode::CoordinatorLoadInProgress.number();
    let error_for_version = |error_code| {
        if error_code == loading && call.version < LOADING_SINCE {
            ErrorCode::CoordinatorNotAvailable.number()
        } else {
            error_code
        }
    };
    let topics = draft.response().topics.into_iter().map(|topic| TxnOffsetCommitResponseTopic {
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
    TxnOffsetCommitResponse { topics: topics.collect(), ..TxnOffsetCommitResponse::default() }
}
