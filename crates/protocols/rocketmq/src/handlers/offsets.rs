//! UpdateOffset, GetOffset and QueryOffset, for consumers that pull.

use broker::access::Action;

use crate::call::Call;
use crate::proto::{GroupOffsetRequest, OffsetResponse, QueryOffsetRequest, QueueName};
use crate::status::{Code, Result};
use gateway::{Position, TopicAndPartition};

pub(crate) async fn update_offset(call: &Call, request: GroupOffsetRequest) -> Result<()> {
    let group = call.authorized_group(&request.group)?;
    let topic_partition = authorized_partition(call, &request.queue, Action::Read)?;
    Code::BadOffset.ensure(request.offset >= 0, "the offset is negative")?;
    Ok(call
        .agent
        .commit_offset(group, topic_partition, request.offset, call.time_left())
        .await?)
}

pub(crate) async fn get_offset(call: &Call, request: GroupOffsetRequest) -> Result<OffsetResponse> {
    let group = call.authorized_group(&request.group)?;
    let topic_partition = authorized_partition(call, &request.queue, Action::Describe)?;
    Ok(OffsetResponse {
        offset: call
            .agent
            .committed_offset(group, topic_partition, call.time_left())
            .await?,
    })
}

/// Handles QueryOffset, RocketMQ's ListOffsets: returns a partition's start offset, its end offset,
/// or the offset at a time.
pub(crate) async fn query_offset(
    call: &Call,
    request: QueryOffsetRequest,
) -> Result<OffsetResponse> {
    let topic_partition = authorized_partition(call, &request.queue, Action::Describe)?;
    let position = match request.policy {
        0 => Position::Start,
        1 => Position::End,
        2 => Position::Time(request.time.ms().max(0)),
        _ => return Err(Code::BadRequest.with_message("the offset policy is unknown")),
    };
    Ok(OffsetResponse {
        offset: call
            .agent
            .resolve_offset(topic_partition, position, call.time_left())
            .await?,
    })
}

/// Resolves a RocketMQ queue to its topic and partition, and checks the caller's permission for
/// `action` on the topic.
fn authorized_partition(
    call: &Call,
    queue: &QueueName,
    action: Action,
) -> Result<TopicAndPartition> {
    let topic = call.authorized_topic(&queue.topic, action)?;
    Code::BadRequest.ensure(
        topic.partition(queue.id).is_some(),
        "the topic has no such queue",
    )?;
    Ok((topic.name.clone(), queue.id))
}
