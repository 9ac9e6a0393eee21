//! The locks with which ordered consumers keep a queue to themselves.

use broker::groups::member_list;
use std::collections::HashSet;
use std::sync::Arc;

use broker::access::Action;
use gateway::TopicAndPartition;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::offsets;
use crate::limits::ID_BYTES_MAX;
use crate::remoting::call::Call;
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body {
    consumer_group: String,
    client_id: Arc<str>,
    mq_set: Option<Vec<Queue>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Queue {
    topic: String,
    broker_name: String,
    queue_id: i32,
}

struct LockRequest {
    group: Arc<str>,
    client_id: Arc<str>,
    /// The requested queues that exist and that the caller may read.
    queues: Vec<(TopicAndPartition, Queue)>,
}

impl LockRequest {
    /// Parses and checks the body of a request about queue locks. Leaves out the queues that are
    /// invalid or that the caller may not read.
    fn parse(call: &Call) -> Result<LockRequest> {
        let Body {
            consumer_group,
            client_id,
            mq_set,
        } = call.parse_json_body()?;
        let group = call.authorized_group(&consumer_group, Action::Read)?;
        Code::Illegal.ensure(
            (1..=ID_BYTES_MAX).contains(&client_id.len()),
            "the client id is missing or too long",
        )?;

        let resolve_queue = |queue: Queue| {
            Some((
                call.authorized_topic(&queue.topic, Action::Read)
                    .ok()?
                    .partition(queue.queue_id)
                    .ok()?,
                queue,
            ))
        };
        Ok(LockRequest {
            group,
            client_id,
            queues: mq_set
                .into_iter()
                .flatten()
                .filter_map(resolve_queue)
                .collect(),
        })
    }

    fn partitions(&self) -> Vec<TopicAndPartition> {
        self.queues
            .iter()
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect()
    }
}

/// Asks the coordinator for exclusive locks on some queues (partitions), and responds with those
/// that were granted. Marks the client as an ordered consumer.
pub(crate) async fn lock_queues(call: &Call) -> Result<Frame> {
    let request = LockRequest::parse(call)?;
    if let Some(membership) = call.client.state.lock().groups.get_mut(&request.group) {
        membership.is_orderly = true;
    }

    let lock_call =
        member_list::MemberListRequest::Lock(request.client_id.clone(), request.partitions());
    let locked: HashSet<_> = call
        .agent
        .call_coordinator(&request.group, lock_call, call.time_left())
        .await?
        .locked
        .into_iter()
        .collect();
    let granted: Vec<_> = request
        .queues
        .iter()
        .filter(|(topic_partition, _)| locked.contains(topic_partition))
        .map(|(_, queue)| queue)
        .collect();
    Ok(Frame::with_body(json!({"lockOKMQSet": granted})))
}

/// Flushes the group's committed offsets, and then releases the client's locks on some queues
/// (partitions).
pub(crate) async fn unlock_queues(call: &Call) -> Result<Frame> {
    let request = LockRequest::parse(call)?;
    // The next owner of the lock has to find the last offset. If that cannot be stored, the lock
    // stays until it expires.
    offsets::flush_for_group(call, &request.group).await?;
    let unlock_call =
        member_list::MemberListRequest::Unlock(request.client_id.clone(), request.partitions());
    call.agent
        .call_coordinator(&request.group, unlock_call, call.time_left())
        .await?;
    Ok(Frame::default())
}
