//! A fetch of a follower: another node of the cluster that copies partitions from this one. Only a cluster with
//! nodes of an older release uses it; see [`crate::follower_stream`].
//!
//! Followers see records above the high watermark, and name only the partitions whose position has changed. A follower's fetch
//! offset tells the leader how much it has stored.

use std::sync::Arc;
use std::time::Duration;

use broker::limits::FETCH_WAIT_MAX;
use broker::{
    AnswerFault, AnswerPart, FollowerAnswer, FollowerRefusal, ReplicaFetch, ReplicaPosition,
};
use records::{LeaderEpoch, Offset};

use wire::messages::fetch::{
    EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use wire::{ErrorCode, Records};

use super::regions::{copy_max, pieces_of, records};
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::fetch_sessions::IDS_SINCE;
use crate::shared::Shared;

/// The node id of the follower; `None` if a client sent the request.
pub(super) fn node(request: &FetchRequest) -> Option<i32> {
    [request.replica_state.replica_id, request.replica_id].into_iter().find(|id| *id >= 0)
}

/// Serves the fetch of the follower `node`. It is refused except on the listener for nodes, in a version with topic ids.
pub(super) fn handle(shared: &Arc<Shared>, call: Call, request: &FetchRequest, node: i32) -> Reply {
    if *shared.listener != *shared.broker.config().node_listener || call.version < IDS_SINCE {
        return Reply::Now(call.answer(&refused(ErrorCode::ClusterAuthorizationFailed)));
    }

    let broker = shared.broker.clone();
    let fetch = translate(request, node);
    Reply::later(async move {
        let find = |topic, number| broker.replicas().served(topic, number);
        let answer = match broker.replicas().replicator.serve(fetch, &find).await {
            Ok(answer) => answer,
            Err(FollowerRefusal::SessionNotFound) => {
                return call.answer(&refused(ErrorCode::FetchSessionIdNotFound));
            }
            Err(FollowerRefusal::InvalidSessionEpoch) => {
                return call.answer(&refused(ErrorCode::InvalidFetchSessionEpoch));
            }
        };
        respond(&call, answer, copy_max(&broker))
    })
}

fn refused(error: ErrorCode) -> FetchResponse {
    FetchResponse { error_code: error.number(), ..FetchResponse::default() }
}

/// Converts a follower's Fetch request into the replicator's form. `node` is the follower's id.
fn translate(request: &FetchRequest, node: i32) -> ReplicaFetch {
    let positions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| ReplicaPosition {
            topic_id: topic.topic_id,
            partition: partition.partition,
            leader_epoch: LeaderEpoch(partition.current_leader_epoch),
            offset: Offset(partition.fetch_offset),
            last_epoch: LeaderEpoch(partition.last_fetched_epoch),
            log_start: Offset(partition.log_start_offset),
            bytes_max: partition.partition_max_bytes,
            serial: 0,
        })
    });

    let forgotten = request
        .forgotten_topics_data
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, *partition)));
    let wait = Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into());
    ReplicaFetch {
        node,
        node_epoch: request.replica_state.replica_epoch,
        session_id: request.session_id,
        session_epoch: request.session_epoch,
        wait: wait.min(FETCH_WAIT_MAX),
        bytes_max: request.max_bytes,
        positions: positions.collect(),
        forgotten: forgotten.collect(),
    }
}

/// Encodes the replicator's answer as a Fetch response. Regions of up to `copy_max` bytes are copied into it.
fn respond(call: &Call, answer: FollowerAnswer, copy_max: usize) -> Answer {
    let mut files = Vec::new();
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    for part in answer.parts {
        let topic_id = part.position.topic_id;
        let loaded = pieces_of(&part, copy_max).collect();
        let data = partition_data(part, records(loaded, &mut files));
        match responses.last_mut().filter(|last| last.topic_id == topic_id) {
            Some(last) => last.partitions.push(data),
            None => responses.push(FetchableTopicResponse {
                topic_id,
                partitions: vec![data],
                ..FetchableTopicResponse::default()
            }),
        }
    }

    let session_id = answer.session_id;
    let response = FetchResponse { session_id, responses, ..FetchResponse::default() };
    call.answer_with(&response, &files)
}

/// Converts the replicator's answer for one partition, with its records, for the response.
fn partition_data(part: AnswerPart, records: Option<Records>) -> PartitionData {
    let partition_index = part.position.partition;
    match part.outcome {
        Ok(found) => PartitionData {
            partition_index,
            high_watermark: found.high_watermark.0,
            last_stable_offset: found.high_watermark.0,
            log_start_offset: found.log_start.0,
            diverging_epoch: found.diverging.map_or_else(
                EpochEndOffset::default,
                |(epoch, end)| EpochEndOffset { epoch: epoch.0, end_offset: end.0 },
            ),
            records: Some(records.unwrap_or_else(Records::empty)),
            ..PartitionData::default()
        },
        Err(fault) => PartitionData {
            partition_index,
            error_code: code(fault).number(),
            high_watermark: -1,
            records: Some(Records::empty()),
            ..PartitionData::default()
        },
    }
}

fn code(fault: AnswerFault) -> ErrorCode {
    match fault {
        AnswerFault::UnknownPartition => ErrorCode::UnknownTopicId,
        AnswerFault::NotLeader => ErrorCode::NotLeaderOrFollower,
        AnswerFault::FencedEpoch => ErrorCode::FencedLeaderEpoch,
        AnswerFault::UnknownEpoch => ErrorCode::UnknownLeaderEpoch,
        AnswerFault::OutOfRange => ErrorCode::OffsetOutOfRange,
        AnswerFault::Storage => ErrorCode::KafkaStorageError,
    }
}
