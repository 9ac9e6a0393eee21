//! QueryRoute and QueryAssignment.
//!
//! The cluster appears as one broker, at the addresses that the client has used. So a route is right behind any
//! address translation, and a failover does not change it.

use broker::access::Action;
use bytes::Bytes;
use gateway::Kind;

use crate::call::Call;
use crate::names::{BROKER, DEAD_LETTER_PREFIX, new_topic};
use crate::proto::message_type::{DELAY, FIFO, LITE, NORMAL, PRIORITY, TRANSACTION};
use crate::proto::{
    Assignment, AssignmentRequest, AssignmentResponse, MessageQueue, Name, Node, RouteRequest,
    RouteResponse,
};
use crate::status::{Code, Result};

const READ_WRITE: i32 = 4;

/// Every queue of a route repeats the addresses.
const ENDPOINTS_BYTES_MAX: usize = 1_024;

/// Answers QueryRoute with one queue for each partition. Creates a missing topic if automatic creation is on.
pub(crate) async fn query(call: &Call, request: RouteRequest) -> Result<RouteResponse> {
    let name = call.topic_name(&request.topic, Action::Describe)?;
    let queue = queue(&request.topic, request.endpoints)?;
    let mut topic = call.shared.topic(&name);
    if topic.is_err() && call.shared.gateway.config().auto_create_topics_enable {
        let created =
            Box::pin(create(call, &name, request.topic.name.starts_with(DEAD_LETTER_PREFIX))).await;
        // Another client may have been faster.
        topic = call.shared.topic(&name).map_err(|missing| created.err().unwrap_or(missing));
    }

    let ids = (0..).take(topic?.partitions.len());
    Ok(RouteResponse { queues: ids.map(|id| MessageQueue { id, ..queue.clone() }).collect() })
}

/// Answers QueryAssignment. Every consumer gets the same single queue, which stands for all partitions.
pub(crate) async fn assign(call: &Call, request: AssignmentRequest) -> Result<AssignmentResponse> {
    call.group(&request.group)?;
    call.topic(&request.topic, Action::Read)?;
    Ok(AssignmentResponse {
        assignments: vec![Assignment { queue: queue(&request.topic, request.endpoints)? }],
    })
}

/// A queue of a topic at the client's own endpoints. Its id is -1, which stands for all partitions.
fn queue(topic: &Name, endpoints: Bytes) -> Result<MessageQueue> {
    Code::BadAccessPoint.unless(
        (1..=ENDPOINTS_BYTES_MAX).contains(&endpoints.len()),
        "the endpoints are missing or too long",
    )?;
    Ok(MessageQueue {
        topic: topic.clone(),
        id: -1,
        permission: READ_WRITE,
        broker: Node { name: BROKER.to_owned(), endpoints },
        accepted_types: vec![NORMAL, FIFO, DELAY, TRANSACTION, LITE, PRIORITY],
    })
}

/// Creates a missing topic. Any failure other than a denial is reported as a topic that does not exist.
async fn create(call: &Call, name: &str, is_for_dead_letters: bool) -> Result<()> {
    let created = if is_for_dead_letters {
        call.agent.create_dead_letter_topic(name).await
    } else {
        call.agent.create_missing_topic(new_topic(name, None)).await
    };
    created.map(drop).map_err(|error| match error.kind {
        Kind::Denied => error.into(),
        _ => {
            Code::NoTopic.because(format_args!("cannot create the topic {name}: {}", error.message))
        }
    })
}
