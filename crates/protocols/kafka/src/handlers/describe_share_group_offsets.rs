//! DescribeShareGroupOffsets (90), versions 0 and 1: the start offsets and the lag of share groups.
//!
//! A partition that the group has not read, or that does not exist, has the start offset -1. The
//! lag is -1 while the partition's leader does not answer.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use broker::{Broker, TopicId};
use uuid::Uuid;
use wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup as RequestedGroup,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};

use super::share_fields::{group_by_topic, share_partition_id};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Describes the start offsets of each requested share group. A group that is named twice gets one
/// result.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> Reply {
    let broker = server.broker.clone();
    Reply::later(async move {
        let mut groups = Vec::new();
        let mut seen = HashSet::new();
        for requested_group in &request.groups {
            if !seen.insert(&*requested_group.group_id) {
                continue;
            }
            let mut group = Group {
                group_id: requested_group.group_id.clone(),
                ..Group::default()
            };
            let outcome = describe_group_offsets(&broker, requested_group)
                .await
                .map(|topics| group.topics = topics);
            (group.error_code, group.error_message) = ApiError::response_fields(outcome);
            groups.push(group);
        }
        context.encode_response(&DescribeShareGroupOffsetsResponse {
            groups,
            ..Default::default()
        })
    })
}

/// The start offset and the lag of one share group in the requested partitions, or in all that it
/// has if no topics are given. A requested partition without state has the start offset -1. The
/// broker calls a share partition a queue.
async fn describe_group_offsets(
    broker: &Broker,
    group: &RequestedGroup,
) -> Result<Vec<Topic>, ApiError> {
    let image = broker.image();
    let id_of = |name: &str| image.topic(name).map_or(Uuid::nil(), |topic| topic.id.0);
    let queues = group.topics.as_ref().map(|topics| {
        let mut queues = BTreeSet::new();
        for (topic, partition_indexes) in topics.iter().filter_map(|requested| {
            image
                .topic(&requested.topic_name)
                .zip(Some(&requested.partitions))
        }) {
            let existing = partition_indexes
                .iter()
                .filter(|index| topic.partition(**index).is_some());
            queues.extend(existing.map(|index| share_partition_id(topic.id.0, *index)));
        }
        Vec::from_iter(queues)
    });

    let described = broker
        .queues()
        .describe_queues(&group.group_id, queues)
        .await
        .map_err(|error| ApiError::from_error(&error))?;
    let without_state = |partition_index| Partition {
        partition_index,
        start_offset: -1,
        ..Partition::default()
    };
    let with_state = described.into_iter().map(|(state, lag)| {
        let start_offset = state.encoded_start_offset();
        let leader_epoch = state.leader_epoch.0;
        let lag = lag.unwrap_or(-1);
        (
            state.id,
            Partition {
                start_offset,
                leader_epoch,
                lag,
                ..without_state(state.id.partition)
            },
        )
    });

    let Some(topics) = &group.topics else {
        let topic = |(topic_id, partitions)| {
            let topic_name = (&*image.topic_by_id(TopicId(topic_id))?.name).into();
            Some(Topic {
                topic_name,
                topic_id,
                partitions,
            })
        };
        return Ok(group_by_topic(with_state).filter_map(topic).collect());
    };

    let with_state: BTreeMap<_, _> = with_state.collect();
    let topics = topics.iter().map(|topic| {
        let topic_id = id_of(&topic.topic_name);
        let partition = |&index| {
            with_state
                .get(&share_partition_id(topic_id, index))
                .cloned()
                .unwrap_or(without_state(index))
        };
        let partitions = topic.partitions.iter().map(partition).collect();
        Topic {
            topic_name: topic.topic_name.clone(),
            topic_id,
            partitions,
        }
    });
    Ok(topics.collect())
}
