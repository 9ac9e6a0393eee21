//! ShareGroupHeartbeat (76), version 1: joins, stays in or leaves a share group (KIP-932).
//!
//! A member gets its partitions without waiting for their queue state, which the first fetch
//! creates.

use std::sync::Arc;

use broker::groups::managed::{GroupType, Heartbeat};
use wire::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};

use super::managed_fields::{
    base_heartbeat, error_response_of, partitions_by_topic_id, to_arc_str, to_arc_strs, to_millis,
};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Passes the heartbeat of a share group's member to its coordinator, and responds with the
/// member's epoch and any new assignment.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> Reply {
    let broker = server.broker.clone();
    let member_id = request.member_id.deep_copy();
    let heartbeat = Box::new(Heartbeat {
        rack_id: request.rack_id.as_ref().map(to_arc_str),
        topics: request.subscribed_topic_names.as_deref().map(to_arc_strs),
        ..base_heartbeat(
            &context,
            GroupType::Share,
            &request.group_id,
            &member_id,
            request.member_epoch,
        )
    });
    let topic = |(topic_id, partitions)| TopicPartitions {
        topic_id,
        partitions,
    };
    let assignment = move |units| Assignment {
        topic_partitions: partitions_by_topic_id(&units).map(topic).collect(),
    };
    Reply::later(async move {
        context.encode_response(&match broker.drivers().group_heartbeat(heartbeat).await {
            Ok(accepted) => ShareGroupHeartbeatResponse {
                member_id: Some(member_id),
                member_epoch: accepted.epoch,
                heartbeat_interval_ms: to_millis(accepted.interval),
                assignment: accepted.assignment.map(assignment),
                ..ShareGroupHeartbeatResponse::default()
            },
            Err(rejection) => error_response_of!(ShareGroupHeartbeatResponse, rejection),
        })
    })
}
