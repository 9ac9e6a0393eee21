//! A fetch of a follower: another node of the cluster that copies partitions from this one.
//!
//! Followers see records above the high watermark, name only the partitions whose position changed, and tell
//! with their position what they have stored.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use broker::limits::FETCH_WAIT_MAX;
use broker::{
    AnswerFault, AnswerPart, FollowerAnswer, FollowerRefusal, ReplicaFetch, ReplicaPlace,
};
use records::{LeaderEpoch, Offset};
use smallvec::SmallVec;
use wire::messages::fetch::{
    EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use wire::{ErrorCode, Records};

use super::pass::{Part, load};
use super::regions::{copy_max, records};
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::fetch_sessions::IDS_SINCE;
use crate::shared::Shared;

/// The node id of the follower; `None` if a client sent the request.
pub(super) fn node(request: &FetchRequest) -> Option<i32> {
    [request.replica_state.replica_id, request.replica_id].into_iter().find(|id| *id >= 0)
}

pub(super) fn handle(shared: &Arc<Shared>, call: Call, request: &FetchRequest, node: i32) -> Reply {
    if *shared.listener != *shared.broker.config().node_listener || call.version < IDS_SINCE {
        return Reply::Now(call.answer(&refused(ErrorCode::ClusterAuthorizationFailed)));
    }
    let broker = shared.broker.clone();
    let fetch = translate(request, node);
    Reply::later(async move {
        let answer = match broker.replicas().serve_follower(fetch).await {
            Ok(answer) => answer,
            Err(FollowerRefusal::SessionNotFound) => {
                return call.answer(&refused(ErrorCode::FetchSessionIdNotFound));
            }
            Err(FollowerRefusal::InvalidSessionEpoch) => {
                return call.answer(&refused(ErrorCode::InvalidFetchSessionEpoch));
            }
        };
        let copy_max = copy_max(&broker);
        let loaded = match load_all(&answer, copy_max, None) {
            Ok(Some(parts)) => Ok((answer, parts)),
            // Some records are not in memory, and a worker must not wait for the disk.
            Ok(None) | Err(_) => {
                let cold_reads = broker.cold_reads().clone();
                let loading = broker.cold_reads().run(move || {
                    let parts = load_all(&answer, copy_max, Some(&cold_reads))?;
                    Ok((answer, parts.unwrap_or_default()))
                });
                loading.await.and_then(|loaded| loaded)
            }
        };
        match loaded {
            Ok((answer, parts)) => respond(&call, answer, parts),
            Err(error) => {
                tracing::error!(%error, "cannot read a segment for a follower");
                Answer::broken()
            }
        }
    })
}

fn refused(error: ErrorCode) -> FetchResponse {
    FetchResponse { error_code: error.number(), ..FetchResponse::default() }
}

fn translate(request: &FetchRequest, node: i32) -> ReplicaFetch {
    let places = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| ReplicaPlace {
            topic_id: topic.topic_id,
            partition: partition.partition,
            leader_epoch: LeaderEpoch(partition.current_leader_epoch),
            offset: Offset(partition.fetch_offset),
            last_epoch: LeaderEpoch(partition.last_fetched_epoch),
            log_start: Offset(partition.log_start_offset),
            bytes_max: partition.partition_max_bytes,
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
        places: places.collect(),
        forgotten: forgotten.collect(),
    }
}

type Parts = SmallVec<[Part; 1]>;

/// Loads the batches of all partitions. Without `cold_reads`, returns `None` instead of waiting for the disk.
fn load_all(
    answer: &FollowerAnswer,
    copy_max: usize,
    cold_reads: Option<&broker::ColdReads>,
) -> io::Result<Option<Vec<Parts>>> {
    let mut cold = 0;
    let mut all = Vec::with_capacity(answer.parts.len());
    for part in &answer.parts {
        let mut parts = Parts::new();
        let regions = part.outcome.as_ref().map(|found| found.slice.regions.as_slice());
        for region in regions.unwrap_or_default() {
            match load(region, copy_max, cold_reads, &mut cold)? {
                Some(part) => parts.push(part),
                None => return Ok(None),
            }
        }
        all.push(parts);
    }
    Ok(Some(all))
}

fn respond(call: &Call, answer: FollowerAnswer, parts: Vec<Parts>) -> Answer {
    let mut files = Vec::new();
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    for (part, loaded) in answer.parts.into_iter().zip(parts) {
        let topic_id = part.topic.0;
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

fn partition_data(part: AnswerPart, records: Option<Records>) -> PartitionData {
    let partition_index = part.partition;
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
