//! ConsumerGroupHeartbeat (68), versions 0 to 1: joins, stays in or leaves a consumer group (KIP-848).
//!
//! Version 1 adds regular expressions. In version 0 a member may let the broker generate its id.
//!
//! Gap: the assignors ignore racks, as Kafka's do.

use std::sync::Arc;

use broker::groups::managed::{Heartbeat, Kind, Source, Units};
use uuid::Uuid;
use wire::Str;
use wire::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};

use super::managed_fields::{copies, copy, heartbeat, ms, refusal, reported, topics};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Passes a member's heartbeat to its coordinator, and answers with its epoch and any assignment. In version 0, the broker chooses the id
/// of a joining member that brings none.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ConsumerGroupHeartbeatRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let member_id = match (call.version, request.member_epoch, request.member_id.as_str()) {
        (0, 0, "") => Str::from(Uuid::from_bytes(broker.env().random.id()).to_string()),
        _ => request.member_id.detach(),
    };
    let units =
        |topic: TopicPartitions| Source::Topic(topic.topic_id.into_bytes()).units(topic.partitions);
    let heartbeat = Box::new(Heartbeat {
        instance_id: request.instance_id.as_ref().map(copy),
        rack_id: request.rack_id.as_ref().map(copy),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        topics: request.subscribed_topic_names.as_deref().map(copies),
        regex: request.subscribed_topic_regex.as_ref().map(copy),
        assignor: request.server_assignor.as_ref().map(copy),
        owned: request.topic_partitions.map(|owned| reported(owned.into_iter().flat_map(units))),
        ..heartbeat(&call, Kind::Consumer, &request.group_id, &member_id, request.member_epoch)
    });

    Reply::later(async move {
        call.answer(&match broker.drivers().group_heartbeat(heartbeat).await {
            Ok(accepted) => ConsumerGroupHeartbeatResponse {
                member_id: Some(member_id),
                member_epoch: accepted.epoch,
                heartbeat_interval_ms: ms(accepted.interval),
                assignment: accepted.assignment.as_ref().map(assignment),
                ..ConsumerGroupHeartbeatResponse::default()
            },
            Err(refused) => refusal!(ConsumerGroupHeartbeatResponse, refused),
        })
    })
}

fn assignment(units: &Units) -> Assignment {
    let topics =
        topics(units).map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
    Assignment { topic_partitions: topics.collect() }
}
