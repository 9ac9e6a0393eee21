//! OffsetForLeaderEpoch (23), versions 2 to 4: returns the end offset of a leader epoch (KIP-101,
//! KIP-320).
//!
//! The response has the largest known epoch up to the requested one, and its exclusive end offset;
//! both are -1 if there is none. The client's current leader epoch is checked first. Followers do
//! not ask this: they learn from a fetch where their log diverges.

use std::sync::Arc;

use broker::error::PartitionError;
use broker::read::check_leader_epoch;
use broker::{Topic, TopicRef};
use records::{LeaderEpoch, Offset};
use wire::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Looks up where the requested leader epoch ends in each partition, from which a client can tell
/// whether the log was truncated.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> Reply {
    let topics = request.topics.iter().map(|requested_topic| {
        let topic = server.broker.topic(TopicRef::Name(&requested_topic.topic));
        let partitions = requested_topic.partitions.iter().map(|partition| {
            let end = topic
                .as_ref()
                .map_err(|error| *error)
                .and_then(|topic| end_offset_for_epoch(topic, partition));
            let (epoch, offset) = match end {
                Ok(Some((epoch, offset))) => (epoch.0, offset.0),
                Ok(None) | Err(_) => (LeaderEpoch::NONE.0, -1),
            };
            EpochEndOffset {
                error_code: end.error_code().number(),
                partition: partition.partition,
                leader_epoch: epoch,
                end_offset: offset,
            }
        });
        OffsetForLeaderTopicResult {
            topic: requested_topic.topic.clone(),
            partitions: partitions.collect(),
        }
    });
    let response = OffsetForLeaderEpochResponse {
        topics: topics.collect(),
        ..OffsetForLeaderEpochResponse::default()
    };
    Reply::Now(context.encode_response(&response))
}

/// The largest leader epoch up to the requested one, and its end offset; `None` if there is no such
/// epoch. Fails unless this node leads the partition in the client's current epoch.
fn end_offset_for_epoch(
    topic: &Topic,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, PartitionError> {
    let partition = topic.leader_partition(requested.partition)?;
    let epoch = |value: i32| (value >= 0).then_some(LeaderEpoch(value));
    check_leader_epoch(&partition, epoch(requested.current_leader_epoch))?;
    let log = partition.log().map_err(|_| PartitionError::Offline)?;
    Ok(epoch(requested.leader_epoch).and_then(|epoch| partition.end_of_epoch(&log, epoch)))
}
