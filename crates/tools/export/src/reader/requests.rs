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
const FETCH_BY_NAME: i16 = 12;
/// The `min_bytes` of an export that follows a live topic. It would otherwise cost the broker a fetch for each produce.
const FOLLOW_BYTES_MIN: i32 = 256 << 10;

pub(super) enum Answer {
    Epochs(Vec<EpochEndOffset>),
    /// The broker has no leader epochs.
    NoEpochs,
    /// With the pause that the broker asks for.
    Records(Vec<PartitionData>, Duration),
}

/// Turns an error code in a response of `api` into an error about `subject`.
pub(super) fn check(
    api: &'static str,
    subject: &dyn ToString,
    code: i16,
) -> Result<(), ClientError> {
    let refused =
        |code| ClientError::Broker { api, subject: subject.to_string(), code, message: None };
    ErrorCode::from_wire(code).ok().map_err(refused)
}

/// Asks a leader where the leader epochs of the cursors have ended.
pub(super) async fn epochs(
    connection: &Connection,
    topic: &Topic,
    partitions: Vec<OffsetForLeaderPartition>,
) -> Result<Answer, ClientError> {
    let topics = vec![OffsetForLeaderTopic { topic: (&*topic.name).into(), partitions }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
    match connection.send(&request).await {
        Err(ClientError::UnsupportedApi { .. }) => Ok(Answer::NoEpochs),
        sent => Ok(Answer::Epochs(sent?.topics.into_iter().flat_map(|it| it.partitions).collect())),
    }
}

/// How much a fetch asks for.
#[derive(Clone, Copy, Default)]
pub(super) struct FetchMode {
    /// The export follows the topic, so the node may collect some bytes before it answers.
    pub(super) follows: bool,
    /// The node asks for pauses, so the fetch takes the smallest size.
    pub(super) yields: bool,
}

/// Fetches committed records. With a zero `wait`, an empty answer means that there are no records, and not that they are still being
/// loaded from tiered storage.
pub(super) async fn fetch(
    cluster: &Cluster,
    connection: &Connection,
    topic: &Topic,
    partitions: Vec<FetchPartition>,
    mode: FetchMode,
    wait: Duration,
) -> Result<Answer, ClientError> {
    let newest = connection.version::<FetchRequest>()?;
    // By id, a fetch cannot reach a new topic with the same name.
    let version = if topic.id.is_some() { newest } else { newest.min(FETCH_BY_NAME) };
    let topic_id = topic.id.unwrap_or_default();
    let bytes_per_node =
        if mode.yields { 0 } else { FETCH_BYTES / cluster.info().brokers.len().max(1) };
    let request = FetchRequest {
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: if mode.follows { FOLLOW_BYTES_MIN } else { 1 },
        max_bytes: i32::try_from(bytes_per_node.max(FETCH_BYTES_MIN)).unwrap_or(i32::MAX),
        isolation_level: 1,
        topics: vec![FetchTopic { topic: (&*topic.name).into(), topic_id, partitions }],
        ..FetchRequest::default()
    };

    let within = WAIT + cluster.options().request_timeout;
    let response = connection.send_version(&request, version, within).await?;
    check("Fetch", &topic.name, response.error_code)?;
    let pause = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0));
    let partitions = response.responses.into_iter().flat_map(|it| it.partitions);
    Ok(Answer::Records(partitions.collect(), pause))
}
