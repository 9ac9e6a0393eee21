//! The connections of one node to a source, and the fetch requests on them.

use std::time::Duration;

use client::{ClientError, Cluster, Connection};
use records::{LeaderEpoch, Offset};
use wire::ErrorCode;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};

use super::fetch_connections::FetchConnections;
use super::worker::PartitionWorker;
use crate::source::{FETCH_WITH_EPOCH, Source, fetch_isolation_level};

/// The last version of Fetch that names topics. Later ones have ids, which tell a recreated topic
/// apart.
const LAST_VERSION_WITH_TOPIC_NAMES: i16 = 12;
/// A large response may take long on a slow link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The client of the source, and separate connections for fetches, because those are long polls.
pub(super) struct SourceClients {
    pub(super) source: Source,
    active_fetches: Cluster,
    quiet_fetches: Cluster,
}

impl SourceClients {
    pub(super) fn new(source: Source) -> SourceClients {
        SourceClients {
            active_fetches: source.cluster.with_separate_connections(),
            quiet_fetches: source.cluster.with_separate_connections(),
            source,
        }
    }

    /// Returns the connections for fetches from a node of the source, and opens missing ones.
    #[env::boxed]
    pub(super) async fn connect_for_fetches(
        &self,
        node: i32,
    ) -> Result<FetchConnections, ClientError> {
        let active = self.active_fetches.connect_to_node(node).await?;
        let quiet = self.quiet_fetches.connect_to_node(node).await?;
        Ok(FetchConnections { active, quiet })
    }
}

/// Sends a fetch without partitions, so that neither the source nor a firewall drops the connection
/// as idle.
pub(super) async fn send_keepalive(connection: &Connection) {
    // A broken connection counts as lost afterwards, which its workers notice.
    let _ = send_fetch(connection, &[], 1, Duration::ZERO).await;
}

/// One partition in a fetch: the epoch of its leader at the source, and the offset.
pub(super) type FetchPosition<'a> = (&'a PartitionWorker, LeaderEpoch, Offset);

/// Sends one Fetch request to a node of the source cluster. Returns the response for each of the
/// `positions`, in their order, and the throttle time. A partition that the source left out is
/// `None`.
pub(super) async fn send_fetch(
    connection: &Connection,
    positions: &[FetchPosition<'_>],
    bytes_max: i32,
    max_wait: Duration,
) -> Result<(Vec<Option<PartitionData>>, Duration), String> {
    let source_topic_id = |worker: &PartitionWorker| {
        worker
            .metadata
            .as_ref()
            .map(|(topic, _)| topic.source_id)
            .unwrap_or_default()
    };
    let max_version = connection
        .version::<FetchRequest>()
        .map_err(|error| error.to_string())?;
    if max_version < FETCH_WITH_EPOCH {
        return Err("a mirror needs a source with Kafka 2.2 or later".to_owned());
    }

    // Newer versions name topics by id, which a source without topic ids cannot resolve.
    let version = if positions
        .iter()
        .any(|(worker, ..)| source_topic_id(worker).is_nil())
    {
        max_version.min(LAST_VERSION_WITH_TOPIC_NAMES)
    } else {
        max_version
    };
    let by_topic = positions.chunk_by(|(left, ..), (right, ..)| {
        left.partition.id().topic_id == right.partition.id().topic_id
    });
    let topics = by_topic.map(|topic_positions| {
        let (first, ..) = topic_positions[0];
        let partitions = topic_positions
            .iter()
            .map(|(worker, epoch, offset)| FetchPartition {
                partition: worker.partition.id().index,
                current_leader_epoch: epoch.0,
                fetch_offset: offset.0,
                partition_max_bytes: bytes_max,
                ..FetchPartition::default()
            });
        FetchTopic {
            topic: (&*first.partition.id().topic).into(),
            topic_id: source_topic_id(first),
            partitions: partitions.collect(),
        }
    });

    let request = FetchRequest {
        max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(0),
        min_bytes: 1,
        max_bytes: bytes_max,
        isolation_level: fetch_isolation_level(connection)?,
        topics: topics.collect(),
        ..FetchRequest::default()
    };

    let response = connection
        .send_version(&request, version, RESPONSE_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    ErrorCode::from_wire(response.error_code)
        .ok()
        .map_err(describe_source_error)?;

    let mut responses = std::collections::HashMap::new();
    for topic in response.responses {
        let topic_key = (topic.topic.to_string(), topic.topic_id);
        responses.extend(
            topic
                .partitions
                .into_iter()
                .map(|data| ((topic_key.clone(), data.partition_index), data)),
        );
    }

    let responses = positions.iter().map(|(worker, ..)| {
        let topic_key = if version > LAST_VERSION_WITH_TOPIC_NAMES {
            (String::new(), source_topic_id(worker))
        } else {
            (worker.partition.id().topic.to_string(), uuid::Uuid::nil())
        };
        responses.remove(&(topic_key, worker.partition.id().index))
    });

    Ok((
        responses.collect(),
        Duration::from_millis(
            response
                .throttle_time_ms
                .clamp(0, 60_000)
                .unsigned_abs()
                .into(),
        ),
    ))
}

/// Describes an error code of the source for operators.
pub(super) fn describe_source_error(code: ErrorCode) -> String {
    match code {
        ErrorCode::ClusterAuthorizationFailed => {
            "the source refuses: the mirror's user needs the permission describe-configs on its cluster".to_owned()
        }
        _ => format!("the source answers: {}", code.message()),
    }
}
