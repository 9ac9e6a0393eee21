//! The requests that go to a leader: a check that its log still holds what was read, and a fetch.

use std::time::Duration;

use client::{ClientError, Cluster, Connection, Topic};
use wire::ErrorCode;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use wire::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use crate::limits::{FETCH_BYTES, FETCH_BYTES_MIN, WAIT};

/// The last version of Fetch that names its topics.
const LAST_FETCH_VERSION_BY_NAME: i16 = 12;
/// The `min_bytes` of an export that follows a live topic. It would otherwise cost the broker a
/// fetch for each produce.
const FOLLOW_BYTES_MIN: i32 = 256 << 10;

pub(super) enum LeaderResponse {
    Epochs(Vec<EpochEndOffset>),
    /// The broker has no leader epochs.
    EpochsUnsupported,
    /// With the broker's throttle time.
    Records(Vec<PartitionData>, Duration),
}

/// Turns an error code in a response of `api` into an error about `subject`.
pub(super) fn check_error_code(
    api: &'static str,
    subject: &dyn ToString,
    code: i16,
) -> Result<(), ClientError> {
    let to_error = |code| ClientError::Broker {
        api,
        subject: subject.to_string(),
        code,
        message: None,
    };
    ErrorCode::from_wire(code).ok().map_err(to_error)
}

/// Sends OffsetForLeaderEpoch, to learn where the leader epochs of the last exported records ended.
pub(super) async fn fetch_epoch_ends(
    connection: &Connection,
    topic: &Topic,
    partitions: Vec<OffsetForLeaderPartition>,
) -> Result<LeaderResponse, ClientError> {
    let topics = vec![OffsetForLeaderTopic {
        topic: (&*topic.name).into(),
        partitions,
    }];
    let request = OffsetForLeaderEpochRequest {
        replica_id: -1,
        topics,
    };
    match connection.send(&request).await {
        Err(ClientError::UnsupportedApi { .. }) => Ok(LeaderResponse::EpochsUnsupported),
        response => Ok(LeaderResponse::Epochs(
            response?
                .topics
                .into_iter()
                .flat_map(|topic| topic.partitions)
                .collect(),
        )),
    }
}

/// How much a fetch asks for.
#[derive(Clone, Copy, Default)]
pub(super) struct FetchMode {
    /// The export follows the topic, so the node may collect some bytes before it responds.
    pub(super) is_following: bool,
    /// The node throttles the export, so the fetch takes the smallest size.
    pub(super) is_throttled: bool,
}

/// Sends a `read_committed` Fetch for the partitions of one leader, and returns their data with the
/// throttle time.
///
/// With a zero `max_wait`, the broker responds empty only if there are no records. Otherwise it may
/// do so while it loads them from tiered storage.
pub(super) async fn fetch(
    cluster: &Cluster,
    connection: &Connection,
    topic: &Topic,
    partitions: Vec<FetchPartition>,
    mode: FetchMode,
    max_wait: Duration,
) -> Result<LeaderResponse, ClientError> {
    let max_version = connection.version::<FetchRequest>()?;
    // By id, a fetch cannot reach a new topic with the same name.
    let version = if topic.id.is_some() {
        max_version
    } else {
        max_version.min(LAST_FETCH_VERSION_BY_NAME)
    };
    let topic_id = topic.id.unwrap_or_default();
    // The nodes share one memory budget. A throttling node gets 0 here, which becomes the minimum
    // size below.
    let bytes_per_node = if mode.is_throttled {
        0
    } else {
        FETCH_BYTES / cluster.info().brokers.len().max(1)
    };
    let request = FetchRequest {
        max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: if mode.is_following {
            FOLLOW_BYTES_MIN
        } else {
            1
        },
        max_bytes: i32::try_from(bytes_per_node.max(FETCH_BYTES_MIN)).unwrap_or(i32::MAX),
        isolation_level: 1,
        topics: vec![FetchTopic {
            topic: (&*topic.name).into(),
            topic_id,
            partitions,
        }],
        ..FetchRequest::default()
    };

    let timeout = WAIT + cluster.options().request_timeout;
    let response = connection.send_version(&request, version, timeout).await?;
    check_error_code("Fetch", &topic.name, response.error_code)?;
    let throttle_time = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0));
    let partitions = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions);
    Ok(LeaderResponse::Records(partitions.collect(), throttle_time))
}
