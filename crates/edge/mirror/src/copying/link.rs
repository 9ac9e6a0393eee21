//! The connections of one node to a source, and the fetch requests on them.

use std::time::Duration;

use client::{Cluster, Connection};
use records::{LeaderEpoch, Offset};
use wire::ErrorCode;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};

use super::lane::Lane;
use crate::source::{FETCH_WITH_EPOCH, Source, level_of};

/// The last version of Fetch that names topics. Later ones have ids, which tell a recreated topic apart.
const BY_NAME: i16 = 12;
/// A large answer may take long on a slow link.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// The client of the source, and separate connections for fetches, because those are long polls.
pub(super) struct Link {
    pub(super) source: Source,
    pub(super) fetching: Cluster,
}

/// One partition in a fetch: the epoch of its leader at the source, and the offset.
pub(super) type FetchPosition<'a> = (&'a Lane, LeaderEpoch, Offset);

/// Sends one Fetch request to a node of the source. Returns the answer for each partition, in the order given, and the throttle time.
pub(super) async fn fetch(
    connection: &Connection,
    wanted: &[FetchPosition<'_>],
    bytes_max: i32,
    wait: Duration,
) -> Result<(Vec<Option<PartitionData>>, Duration), String> {
    let id_of = |lane: &Lane| lane.known.as_ref().map(|it| it.0.source_id).unwrap_or_default();
    let newest = connection.version::<FetchRequest>().map_err(|it| it.to_string())?;
    if newest < FETCH_WITH_EPOCH {
        return Err("a mirror needs a source with Kafka 2.2 or later".to_owned());
    }

    let version =
        if wanted.iter().any(|it| id_of(it.0).is_nil()) { newest.min(BY_NAME) } else { newest };
    let topics =
        wanted.chunk_by(|one, other| one.0.key().0 == other.0.key().0).map(|same| FetchTopic {
            topic: (&*same[0].0.partition.id().topic).into(),
            topic_id: id_of(same[0].0),
            partitions: Vec::from_iter(same.iter().map(|(lane, epoch, offset)| FetchPartition {
                partition: lane.key().1,
                current_leader_epoch: epoch.0,
                fetch_offset: offset.0,
                partition_max_bytes: bytes_max,
                ..FetchPartition::default()
            })),
        });

    let request = FetchRequest {
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(0),
        min_bytes: 1,
        max_bytes: bytes_max,
        isolation_level: level_of(connection)?,
        topics: topics.collect(),
        ..FetchRequest::default()
    };

    let response = connection
        .send_version(&request, version, ANSWER_WITHIN)
        .await
        .map_err(|it| it.to_string())?;
    ErrorCode::from_wire(response.error_code).ok().map_err(refused)?;

    let mut answers = std::collections::HashMap::new();
    for topic in response.responses {
        let name = (topic.topic.to_string(), topic.topic_id);
        answers.extend(
            topic.partitions.into_iter().map(|it| ((name.clone(), it.partition_index), it)),
        );
    }

    let answers = wanted.iter().map(|(lane, ..)| {
        let name = if version > BY_NAME {
            (String::new(), id_of(lane))
        } else {
            (lane.partition.id().topic.to_string(), uuid::Uuid::nil())
        };
        answers.remove(&(name, lane.key().1))
    });

    Ok((
        answers.collect(),
        Duration::from_millis(response.throttle_time_ms.clamp(0, 60_000).unsigned_abs().into()),
    ))
}

/// Describes an error code of the source for operators.
pub(super) fn refused(code: ErrorCode) -> String {
    match code {
        ErrorCode::ClusterAuthorizationFailed => {
            "the source refuses: the mirror's user needs the permission describe-configs on its cluster".to_owned()
        }
        _ => format!("the source answers: {}", code.message()),
    }
}
