//! ListOffsets (2), versions 1 to 11: finds offsets by timestamp or by a special value.
//!
//! Special values that the version lacks (-3 before 7, -4 before 8, -5 before 9, -6 before 11) are
//! refused with UnsupportedVersion for that partition. A partition that is named twice is refused with
//! InvalidRequest. Without records in the bucket, -5 and -6 find nothing, without an error (KIP-1005,
//! KIP-1023).
//!
//! For readers of committed records, the log ends at the last stable offset (KIP-98).
//!
//! A search by time waits for the bucket until the timeout of version 10, or else for 30 seconds (KIP-1075).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use broker::error::PartitionError;
use broker::offsets::{OffsetAt, TimedOffset, find};
use broker::read::check_epoch;
use broker::{Partition, Topic, TopicRef};
use futures_util::StreamExt;
use records::{LeaderEpoch, Timestamp};
use wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic, ListOffsetsTopicResponse,
};
use wire::{ErrorCode, Str};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// First version with leader epochs.
const EPOCHS_SINCE: i16 = 4;
/// The longest wait for the bucket, as in Kafka.
const BUCKET_WAIT: Duration = Duration::from_secs(30);
/// Partitions of one request that are searched in the bucket at the same time.
const SEARCHES_AT_ONCE: usize = 16;

/// Looks up the offset for each partition's timestamp. Searches that need the bucket run concurrently, and those that do not end in time
/// get `RequestTimedOut`.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: ListOffsetsRequest) -> Reply {
    let duplicates = duplicates(&request.topics);
    let isolation = super::fetch::isolation(request.isolation_level);
    let mut response = ListOffsetsResponse::default();
    let mut searches = Vec::new();
    for asked in &request.topics {
        let topic = shared.broker.topic(TopicRef::Name(&asked.name));
        let mut partitions = Vec::with_capacity(asked.partitions.len());
        for partition in &asked.partitions {
            let index = partition.partition_index;
            let at = if duplicates.contains(&(&asked.name, index)) {
                Err(ErrorCode::InvalidRequest)
            } else {
                parse_timestamp(partition.timestamp, call.version)
            };
            let found = at.and_then(|at| {
                let replica = topic
                    .as_ref()
                    .map_err(|error| *error)
                    .and_then(|topic| leader_replica(topic, partition))
                    .map_err(|it| it.code())?;
                if at.needs_bucket(&replica) {
                    searches.push(((response.topics.len(), partitions.len()), replica, at));
                    // The search replaces this if it ends in time.
                    return Err(ErrorCode::RequestTimedOut);
                }
                find(&replica, at, isolation).map_err(|it| it.code())
            });
            partitions.push(answer(index, found, call.version));
        }
        response.topics.push(ListOffsetsTopicResponse { name: asked.name.clone(), partitions });
    }

    if searches.is_empty() {
        return Reply::Now(call.answer(&response));
    }

    // The response must not keep the receive buffer alive while it waits.
    for topic in &mut response.topics {
        topic.name = topic.name.detach();
    }

    let replicas = shared.broker.replicas().clone();
    let timeout_ms = u64::try_from(request.timeout_ms).ok().filter(|it| *it > 0);
    Reply::later(async move {
        let searches = Vec::from_iter(searches.into_iter().map(|(position, partition, at)| {
            let replicas = replicas.clone();
            async move { (position, replicas.find_offset(&partition, at, isolation).await) }
        }));
        let mut searches = futures_util::stream::iter(searches).buffer_unordered(SEARCHES_AT_ONCE);
        let searching = async {
            while let Some(((topic, partition), found)) = searches.next().await {
                let entry = &mut response.topics[topic].partitions[partition];
                *entry = answer(entry.partition_index, found.map_err(|it| it.code()), call.version);
            }
        };

        env::clock::timeout(
            timeout_ms.map_or(BUCKET_WAIT, Duration::from_millis).min(BUCKET_WAIT),
            searching,
        )
        .await;
        call.answer(&response)
    })
}

/// Replaces an error that this version does not know with the one that older versions use for it (KIP-207).
fn error_for_version(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::OffsetNotAvailable if version < 5 => ErrorCode::LeaderNotAvailable,
        error => error,
    }
}

/// The meaning of the timestamp field, if the version has that value.
fn parse_timestamp(timestamp: i64, version: i16) -> Result<OffsetAt, ErrorCode> {
    let (at, since) = match timestamp {
        -1 => (OffsetAt::Latest, 1),
        -2 => (OffsetAt::Earliest, 1),
        -3 => (OffsetAt::MaxTimestamp, 7),
        -4 => (OffsetAt::EarliestLocal, 8),
        -5 => (OffsetAt::LastTiered, 9),
        -6 => (OffsetAt::EarliestPendingUpload, 11),
        time if time >= 0 => (OffsetAt::Time(Timestamp(time)), 1),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version >= since { Ok(at) } else { Err(ErrorCode::UnsupportedVersion) }
}

/// The requested partition, if this node leads it and the client's leader epoch is current.
fn leader_replica(
    topic: &Topic,
    asked: &ListOffsetsPartition,
) -> Result<Arc<Partition>, PartitionError> {
    let partition = topic.partition(asked.partition_index)?;
    let known =
        (asked.current_leader_epoch >= 0).then_some(LeaderEpoch(asked.current_leader_epoch));
    check_epoch(&partition, known).map(|()| partition)
}

/// The response for one partition, with the fields and errors that this version knows.
fn answer(
    partition_index: i32,
    found: Result<TimedOffset, ErrorCode>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let empty =
        ListOffsetsPartitionResponse { partition_index, ..ListOffsetsPartitionResponse::default() };
    match found {
        Ok(found) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp.map_or(-1, |time| time.0),
            offset: found.offset.map_or(-1, |offset| offset.0),
            leader_epoch: match found.leader_epoch {
                Some(epoch) if version >= EPOCHS_SINCE => epoch.0,
                _ => LeaderEpoch::NONE.0,
            },
            ..empty
        },
        Err(error) => ListOffsetsPartitionResponse {
            error_code: error_for_version(error, version).number(),
            ..empty
        },
    }
}

/// The partitions that the request names more than once.
fn duplicates(topics: &[ListOffsetsTopic]) -> HashSet<(&Str, i32)> {
    let mut seen = HashSet::new();
    topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|part| (&topic.name, part.partition_index)))
        .filter(|named| !seen.insert(*named))
        .collect()
}
