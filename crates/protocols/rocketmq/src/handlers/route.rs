//! QueryRoute and QueryAssignment.
//!
//! The cluster appears as one broker, at the addresses that the client has used. So a route is
//! right behind any address translation, and a failover does not change it.

use broker::access::Action;
use bytes::Bytes;
use gateway::Kind;

use crate::call::Call;
use crate::names::{BROKER_NAME, DEAD_LETTER_PREFIX, create_topic_request};
use crate::proto::message_type::{DELAY, FIFO, LITE, NORMAL, PRIORITY, TRANSACTION};
use crate::proto::{
    Assignment, AssignmentRequest, AssignmentResponse, MessageQueue, Name, Node, RouteRequest,
    RouteResponse,
};
use crate::status::{Code, Result};

const READ_WRITE: i32 = 4;

/// Every queue of a route repeats the addresses.
const ENDPOINTS_BYTES_MAX: usize = 1_024;

/// Handles QueryRoute, RocketMQ's Metadata request, with one queue for each partition. Creates a
/// missing topic if automatic creation is on.
pub(crate) async fn query_route(call: &Call, request: RouteRequest) -> Result<RouteResponse> {
    let name = call.authorized_topic_name(&request.topic, Action::Describe)?;
    let queue = route_entry(&request.topic, request.endpoints)?;
    let mut topic = call.server.topic(&name);
    if topic.is_err() && call.server.gateway.config().auto_create_topics_enable {
        let created = Box::pin(auto_create_topic(call, &name, &request.topic)).await;
        // Another client may have been faster.
        topic = call
            .server
            .topic(&name)
            .map_err(|missing| created.err().unwrap_or(missing));
    }

    let ids = (0..).take(topic?.partitions.len());
    Ok(RouteResponse {
        queues: ids
            .map(|id| MessageQueue {
                id,
                ..queue.clone()
            })
            .collect(),
    })
}

/// Handles QueryAssignment. Every consumer gets the same single queue, which stands for all
/// partitions.
pub(crate) async fn query_assignment(
    call: &Call,
    request: AssignmentRequest,
) -> Result<AssignmentResponse> {
    call.authorized_group(&request.group)?;
    call.authorized_topic(&request.topic, Action::Read)?;
    Ok(AssignmentResponse {
        assignments: vec![Assignment {
            queue: route_entry(&request.topic, request.endpoints)?,
        }],
    })
}

/// Builds the route entry of a topic. It points at the endpoints that the client has used, so it is
/// right behind any address translation. Its queue id is -1, which stands for all partitions.
fn route_entry(topic: &Name, endpoints: Bytes) -> Result<MessageQueue> {
    Code::BadAccessPoint.ensure(
        (1..=ENDPOINTS_BYTES_MAX).contains(&endpoints.len()),
        "the endpoints are missing or too long",
    )?;
    Ok(MessageQueue {
        topic: topic.clone(),
        id: -1,
        permission: READ_WRITE,
        broker: Node {
            name: BROKER_NAME.to_owned(),
            endpoints,
        },
        accepted_types: vec![NORMAL, FIFO, DELAY, TRANSACTION, LITE, PRIORITY],
    })
}

/// Creates the missing topic `name`, which the client calls `requested`. A failure is reported as a
/// topic that does not exist, except for a missing permission.
async fn auto_create_topic(call: &Call, name: &str, requested: &Name) -> Result<()> {
    let created = if requested.name.starts_with(DEAD_LETTER_PREFIX) {
        call.agent.create_dead_letter_topic(name).await
    } else {
        call.agent
            .get_or_create_topic(create_topic_request(name, None))
            .await
    };
    created.map(drop).map_err(|error| match error.kind {
        Kind::Denied => error.into(),
        _ => Code::NoTopic.with_message(format_args!(
            "cannot create the topic {name}: {}",
            error.message
        )),
    })
}
