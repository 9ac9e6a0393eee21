//! ListOffsets (2), versions 1 to 11: finds offsets by timestamp or by a special value.
//!
//! Special values that the version lacks (-3 before 7, -4 before 8, -5 before 9, -6 before 11) are
//! rejected with UnsupportedVersion for that partition. A partition that is named twice is rejected
//! with InvalidRequest. Without records in the bucket, -5 and -6 find nothing, without an error
//! (KIP-1005, KIP-1023).
//!
//! For readers of committed records, the log ends at the last stable offset (KIP-98).
//!
//! A search by time waits for the bucket until the timeout of version 10, or else for 30 seconds
//! (KIP-1075).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use broker::error::PartitionError;
use broker::offsets::{OffsetSpec, TimedOffset, find_local_offset};
use broker::read::check_leader_epoch;
use broker::{Partition, Topic, TopicRef};
use futures_util::StreamExt;
use records::{LeaderEpoch, Timestamp};
use wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic, ListOffsetsTopicResponse,
};
use wire::{ErrorCode, Str};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version with leader epochs.
const EPOCHS_SINCE: i16 = 4;
/// The longest wait for the bucket, as in Kafka.
const REMOTE_LOOKUP_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Partitions of one request that are searched in the bucket at the same time.
const CONCURRENT_REMOTE_LOOKUPS: usize = 16;

/// Looks up the offset for each partition's timestamp. Lookups that need tiered storage run
/// concurrently, and those that do not end in time get `RequestTimedOut`.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ListOffsetsRequest,
) -> Reply {
    let duplicates = duplicate_partitions(&request.topics);
    let isolation = super::fetch::parse_isolation_level(request.isolation_level);
    let mut response = ListOffsetsResponse::default();
    let mut remote_lookups = Vec::new();
    for requested_topic in &request.topics {
        let topic = server.broker.topic(TopicRef::Name(&requested_topic.name));
        let mut partitions = Vec::with_capacity(requested_topic.partitions.len());
        for partition in &requested_topic.partitions {
            let index = partition.partition_index;
            let offset_spec = if duplicates.contains(&(&requested_topic.name, index)) {
                Err(ErrorCode::InvalidRequest)
            } else {
                parse_timestamp(partition.timestamp, context.version)
            };
            let result = offset_spec.and_then(|offset_spec| {
                let replica = topic
                    .as_ref()
                    .map_err(|error| *error)
                    .and_then(|topic| leader_replica(topic, partition))
                    .map_err(|error| error.error_code())?;
                if offset_spec.needs_bucket(&replica) {
                    remote_lookups.push((
                        (response.topics.len(), partitions.len()),
                        replica,
                        offset_spec,
                    ));
                    // The search replaces this if it ends in time.
                    return Err(ErrorCode::RequestTimedOut);
                }
                find_local_offset(&replica, offset_spec, isolation)
                    .map_err(|error| error.error_code())
            });
            partitions.push(partition_response(index, result, context.version));
        }
        response.topics.push(ListOffsetsTopicResponse {
            name: requested_topic.name.clone(),
            partitions,
        });
    }

    if remote_lookups.is_empty() {
        return Reply::Now(context.encode_response(&response));
    }

    // The response must not keep the receive buffer alive while it waits.
    for topic in &mut response.topics {
        topic.name = topic.name.deep_copy();
    }

    let replicas = server.broker.replicas().clone();
    let timeout_ms = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    Reply::later(async move {
        let remote_lookups = Vec::from_iter(remote_lookups.into_iter().map(
            |(position, partition, offset_spec)| {
                let replicas = replicas.clone();
                async move {
                    (
                        position,
                        replicas
                            .find_offset(&partition, offset_spec, isolation)
                            .await,
                    )
                }
            },
        ));
        let mut remote_lookups =
            futures_util::stream::iter(remote_lookups).buffer_unordered(CONCURRENT_REMOTE_LOOKUPS);
        let complete_lookups = async {
            while let Some(((topic, partition), result)) = remote_lookups.next().await {
                let entry = &mut response.topics[topic].partitions[partition];
                *entry = partition_response(
                    entry.partition_index,
                    result.map_err(|error| error.error_code()),
                    context.version,
                );
            }
        };

        env::clock::timeout(
            timeout_ms
                .map_or(REMOTE_LOOKUP_TIMEOUT_MAX, Duration::from_millis)
                .min(REMOTE_LOOKUP_TIMEOUT_MAX),
            complete_lookups,
        )
        .await;
        context.encode_response(&response)
    })
}

/// Replaces an error that this version does not know with the one that older versions use for it
/// (KIP-207).
fn error_for_version(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::OffsetNotAvailable if version < 5 => ErrorCode::LeaderNotAvailable,
        error => error,
    }
}

/// Parses the timestamp field of ListOffsets: a time, or a negative special value. Fails if the
/// request's version does not have that value.
fn parse_timestamp(timestamp: i64, version: i16) -> Result<OffsetSpec, ErrorCode> {
    let (offset_spec, first_version) = match timestamp {
        -1 => (OffsetSpec::Latest, 1),
        -2 => (OffsetSpec::Earliest, 1),
        -3 => (OffsetSpec::MaxTimestamp, 7),
        -4 => (OffsetSpec::EarliestLocal, 8),
        -5 => (OffsetSpec::LastTiered, 9),
        -6 => (OffsetSpec::EarliestPendingUpload, 11),
        time if time >= 0 => (OffsetSpec::Time(Timestamp(time)), 1),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version >= first_version {
        Ok(offset_spec)
    } else {
        Err(ErrorCode::UnsupportedVersion)
    }
}

/// The requested partition, if this node leads it and the client's leader epoch is current.
fn leader_replica(
    topic: &Topic,
    requested: &ListOffsetsPartition,
) -> Result<Arc<Partition>, PartitionError> {
    let partition = topic.leader_partition(requested.partition_index)?;
    let client_epoch = (requested.current_leader_epoch >= 0)
        .then_some(LeaderEpoch(requested.current_leader_epoch));
    check_leader_epoch(&partition, client_epoch).map(|()| partition)
}

/// The response for one partition, with the fields and errors that this version knows.
fn partition_response(
    partition_index: i32,
    result: Result<TimedOffset, ErrorCode>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let empty = ListOffsetsPartitionResponse {
        partition_index,
        ..ListOffsetsPartitionResponse::default()
    };
    match result {
        Ok(result) => ListOffsetsPartitionResponse {
            timestamp: result.timestamp.map_or(-1, |time| time.0),
            offset: result.offset.map_or(-1, |offset| offset.0),
            leader_epoch: match result.leader_epoch {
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
fn duplicate_partitions(topics: &[ListOffsetsTopic]) -> HashSet<(&Str, i32)> {
    let mut seen = HashSet::new();
    topics
        .iter()
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| (&topic.name, partition.partition_index))
        })
        .filter(|topic_partition| !seen.insert(*topic_partition))
        .collect()
}
