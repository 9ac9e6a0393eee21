//! ListPartitionReassignments (46), version 0: the partitions that are moving to other brokers (KIP-455).
//!
//! Null topics mean all. Partitions that do not exist or do not move are left out.

use std::sync::Arc;

use broker::{NodeId, TopicImage};
use wire::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

/// Lists the running reassignments of the requested partitions, or of all if the list is null.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ListPartitionReassignmentsRequest,
) -> Reply {
    let image = shared.broker.image();
    let topics = match request.topics {
        None => {
            image.topics().filter_map(|topic| show(topic, topic.reassignments.keys())).collect()
        }
        Some(asked) => asked
            .iter()
            .filter_map(|asked| show(image.topic(&asked.name)?, asked.partition_indexes.iter()))
            .collect(),
    };
    Reply::Now(call.answer(&ListPartitionReassignmentsResponse { topics, ..Default::default() }))
}

/// The ongoing reassignments among the partitions `numbers` of a topic. `None` if there are none.
fn show<'a>(
    topic: &TopicImage,
    numbers: impl Iterator<Item = &'a i32>,
) -> Option<OngoingTopicReassignment> {
    let ongoing = |number: &i32| {
        let moving = topic.reassignments.get(number)?;
        let partition = topic.partition(*number)?;
        let without = |others: &[NodeId]| {
            partition
                .replicas
                .iter()
                .filter(|node| !others.contains(node))
                .map(|node| node.0)
                .collect()
        };

        Some(OngoingPartitionReassignment {
            partition_index: *number,
            replicas: without(&[]),
            adding_replicas: without(&moving.origin),
            removing_replicas: without(&moving.target),
        })
    };
    let partitions: Vec<_> = numbers.filter_map(ongoing).collect();
    (!partitions.is_empty())
        .then(|| OngoingTopicReassignment { name: (&*topic.name).into(), partitions })
}
