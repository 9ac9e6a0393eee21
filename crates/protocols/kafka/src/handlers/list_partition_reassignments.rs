//! ListPartitionReassignments (46), version 0: the partitions that are moving to other brokers
//! (KIP-455).
//!
//! Null topics mean all. Partitions that do not exist or do not move are left out.

use std::sync::Arc;

use broker::{NodeId, TopicImage};
use wire::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};

use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Lists the running reassignments of the requested partitions, or of all if the list is null.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> Reply {
    let image = server.broker.image();
    let topics = match request.topics {
        None => image
            .topics()
            .filter_map(|topic| ongoing_reassignments(topic, topic.reassignments.keys()))
            .collect(),
        Some(requested) => requested
            .iter()
            .filter_map(|topic| {
                ongoing_reassignments(image.topic(&topic.name)?, topic.partition_indexes.iter())
            })
            .collect(),
    };
    Reply::Now(
        context.encode_response(&ListPartitionReassignmentsResponse {
            topics,
            ..Default::default()
        }),
    )
}

/// The ongoing reassignments among these partitions of a topic. `None` if there are none.
fn ongoing_reassignments<'a>(
    topic: &TopicImage,
    partition_indexes: impl Iterator<Item = &'a i32>,
) -> Option<OngoingTopicReassignment> {
    let ongoing = |index: &i32| {
        let reassignment = topic.reassignments.get(index)?;
        let partition = topic.partition(*index)?;
        let replicas_except = |others: &[NodeId]| {
            partition
                .replicas
                .iter()
                .filter(|node| !others.contains(node))
                .map(|node| node.0)
                .collect()
        };

        Some(OngoingPartitionReassignment {
            partition_index: *index,
            replicas: replicas_except(&[]),
            adding_replicas: replicas_except(&reassignment.origin),
            removing_replicas: replicas_except(&reassignment.target),
        })
    };
    let partitions: Vec<_> = partition_indexes.filter_map(ongoing).collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment {
        name: (&*topic.name).into(),
        partitions,
    })
}
