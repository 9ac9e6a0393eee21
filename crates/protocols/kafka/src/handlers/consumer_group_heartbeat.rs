//! ConsumerGroupHeartbeat (68), versions 0 to 1: joins, stays in or leaves a consumer group
//! (KIP-848).
//!
//! Version 1 adds regular expressions. In version 0 a member may let the broker generate its id.
//!
//! Gap: the assignors ignore racks, as Kafka's do.

use std::sync::Arc;

use broker::groups::managed::{AssignmentUnits, GroupType, Heartbeat, UnitSource};
use uuid::Uuid;
use wire::Str;
use wire::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};

use super::managed_fields::{
    base_heartbeat, collect_owned, error_response_of, partitions_by_topic_id, to_arc_str,
    to_arc_strs, to_millis,
};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Passes a member's heartbeat to the group coordinator (KIP-848), and responds with the member's
/// epoch and any new assignment. In version 0, the broker generates the id of a joining member that
/// sends none.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> Reply {
    let broker = server.broker.clone();
    let member_id = match (
        context.version,
        request.member_epoch,
        request.member_id.as_str(),
    ) {
        // Member epoch 0 means that the member joins.
        (0, 0, "") => Str::from(Uuid::from_bytes(broker.env().random.id()).to_string()),
        _ => request.member_id.deep_copy(),
    };
    // The coordinator assigns "units", which are partitions in a consumer group.
    let to_owned_partitions = |topic: TopicPartitions| {
        UnitSource::Topic(topic.topic_id.into_bytes()).units(topic.partitions)
    };
    let heartbeat = Box::new(Heartbeat {
        instance_id: request.instance_id.as_ref().map(to_arc_str),
        rack_id: request.rack_id.as_ref().map(to_arc_str),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        topics: request.subscribed_topic_names.as_deref().map(to_arc_strs),
        regex: request.subscribed_topic_regex.as_ref().map(to_arc_str),
        assignor: request.server_assignor.as_ref().map(to_arc_str),
        owned: request
            .topic_partitions
            .map(|owned| collect_owned(owned.into_iter().flat_map(to_owned_partitions))),
        ..base_heartbeat(
            &context,
            GroupType::Consumer,
            &request.group_id,
            &member_id,
            request.member_epoch,
        )
    });

    Reply::later(async move {
        context.encode_response(&match broker.drivers().group_heartbeat(heartbeat).await {
            Ok(accepted) => ConsumerGroupHeartbeatResponse {
                member_id: Some(member_id),
                member_epoch: accepted.epoch,
                heartbeat_interval_ms: to_millis(accepted.interval),
                assignment: accepted.assignment.as_ref().map(to_response_assignment),
                ..ConsumerGroupHeartbeatResponse::default()
            },
            Err(rejection) => error_response_of!(ConsumerGroupHeartbeatResponse, rejection),
        })
    })
}

fn to_response_assignment(units: &AssignmentUnits) -> Assignment {
    let topics = partitions_by_topic_id(units).map(|(topic_id, partitions)| TopicPartitions {
        topic_id,
        partitions,
    });
    Assignment {
        topic_partitions: topics.collect(),
    }
}
