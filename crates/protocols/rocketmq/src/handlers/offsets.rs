//! UpdateOffset, GetOffset and QueryOffset, for consumers that pull.

use broker::access::Action;

use crate::call::Call;
use crate::proto::{GroupOffsetRequest, OffsetResponse, QueryOffsetRequest, QueueName};
use crate::status::{Code, Result};
use gateway::{Position, TopicAndPartition};

pub(crate) async fn update(call: &Call, request: GroupOffsetRequest) -> Result<()> {
    let group = call.group(&request.group)?;
    let place = place(call, &request.queue, Action::Read)?;
    Code::BadOffset.unless(request.offset >= 0, "the offset is negative")?;
    Ok(call.agent.commit_offset(group, place, request.offset, call.time_left()).await?)
}

pub(crate) async fn get(call: &Call, request: GroupOffsetRequest) -> Result<OffsetResponse> {
    let group = call.group(&request.group)?;
    let place = place(call, &request.queue, Action::Describe)?;
    Ok(OffsetResponse {
        offset: call.agent.committed_offset(group, place, call.time_left()).await?,
    })
}

pub(crate) async fn query(call: &Call, request: QueryOffsetRequest) -> Result<OffsetResponse> {
    let place = place(call, &request.queue, Action::Describe)?;
    let at = match request.policy {
        0 => Position::Start,
        1 => Position::End,
        2 => Position::Time(request.time.ms().max(0)),
        _ => return Err(Code::BadRequest.because("the offset policy is unknown")),
    };
    Ok(OffsetResponse { offset: call.agent.locate(place, at, call.time_left()).await? })
}

fn place(call: &Call, queue: &QueueName, action: Action) -> Result<TopicAndPartition> {
    let topic = call.topic(&queue.topic, action)?;
    Code::BadRequest.unless(topic.partition(queue.id).is_some(), "the topic has no such queue")?;
    Ok((topic.name.clone(), queue.id))
}
