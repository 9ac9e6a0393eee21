//! ShareGroupHeartbeat (76), version 1: joins, stays in or leaves a share group (KIP-932).
//!
//! A member gets its partitions without waiting for their queue state, which the first fetch creates.

use std::sync::Arc;

use broker::groups::managed::{Heartbeat, Kind};
use wire::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};

use super::managed_fields::{copies, copy, heartbeat, ms, refusal, topics};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Passes the heartbeat of a share group's member to its coordinator, and answers with its epoch and any assignment.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ShareGroupHeartbeatRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let member_id = request.member_id.detach();
    let heartbeat = Box::new(Heartbeat {
        rack_id: request.rack_id.as_ref().map(copy),
        topics: request.subscribed_topic_names.as_deref().map(copies),
        ..heartbeat(&call, Kind::Share, &request.group_id, &member_id, request.member_epoch)
    });
    let topic = |(topic_id, partitions)| TopicPartitions { topic_id, partitions };
    let assignment =
        move |units| Assignment { topic_partitions: topics(&units).map(topic).collect() };
    Reply::later(async move {
        call.answer(&match broker.drivers().group_heartbeat(heartbeat).await {
            Ok(accepted) => ShareGroupHeartbeatResponse {
                member_id: Some(member_id),
                member_epoch: accepted.epoch,
                heartbeat_interval_ms: ms(accepted.interval),
                assignment: accepted.assignment.map(assignment),
                ..ShareGroupHeartbeatResponse::default()
            },
            Err(refused) => refusal!(ShareGroupHeartbeatResponse, refused),
        })
    })
}
