//! DescribeShareGroupOffsets (90), versions 0 and 1: the start offsets and the lag of share groups.
//!
//! A partition that the group has not read, or that does not exist, has the start offset -1. The lag is -1
//! while the partition's leader does not answer.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use broker::{Broker, TopicId};
use uuid::Uuid;
use wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup as Asked,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};

use super::share_fields::{by_topic, queue_id};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Describes the start offsets of each requested share group. A group that is named twice gets one result.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: DescribeShareGroupOffsetsRequest,
) -> Reply {
    let broker = shared.broker.clone();
    Reply::later(async move {
        let mut groups = Vec::new();
        let mut seen = HashSet::new();
        for asked in &request.groups {
            if !seen.insert(&*asked.group_id) {
                continue;
            }
            let mut group = Group { group_id: asked.group_id.clone(), ..Group::default() };
            let outcome = describe(&broker, asked).await.map(|topics| group.topics = topics);
            (group.error_code, group.error_message) = Fault::fields(outcome);
            groups.push(group);
        }
        call.answer(&DescribeShareGroupOffsetsResponse { groups, ..Default::default() })
    })
}

/// The start offset and the lag of one share group in the requested partitions, or in all that it has if no topics are given. A requested
/// partition without state has the start offset -1.
async fn describe(broker: &Broker, asked: &Asked) -> Result<Vec<Topic>, Fault> {
    let image = broker.image();
    let id_of = |name: &str| image.topic(name).map_or(Uuid::nil(), |topic| topic.id.0);
    let queues = asked.topics.as_ref().map(|topics| {
        let mut queues = BTreeSet::new();
        for (topic, numbers) in
            topics.iter().filter_map(|it| image.topic(&it.topic_name).zip(Some(&it.partitions)))
        {
            let existing = numbers.iter().filter(|number| topic.partition(**number).is_some());
            queues.extend(existing.map(|number| queue_id(topic.id.0, *number)));
        }
        Vec::from_iter(queues)
    });

    let described = broker
        .queues()
        .describe_queues(&asked.group_id, queues)
        .await
        .map_err(|it| Fault::of(&it))?;
    let unknown =
        |partition_index| Partition { partition_index, start_offset: -1, ..Partition::default() };
    let known = described.into_iter().map(|(state, lag)| {
        let start_offset = state.start_field();
        let leader_epoch = state.leader_epoch.0;
        let lag = lag.unwrap_or(-1);
        (state.id, Partition { start_offset, leader_epoch, lag, ..unknown(state.id.partition) })
    });

    let Some(topics) = &asked.topics else {
        let topic = |(topic_id, partitions)| {
            let topic_name = (&*image.topic_by_id(TopicId(topic_id))?.name).into();
            Some(Topic { topic_name, topic_id, partitions })
        };
        return Ok(by_topic(known).filter_map(topic).collect());
    };

    let known: BTreeMap<_, _> = known.collect();
    let topics = topics.iter().map(|topic| {
        let topic_id = id_of(&topic.topic_name);
        let partition =
            |&number| known.get(&queue_id(topic_id, number)).cloned().unwrap_or(unknown(number));
        let partitions = topic.partitions.iter().map(partition).collect();
        Topic { topic_name: topic.topic_name.clone(), topic_id, partitions }
    });
    Ok(topics.collect())
}
