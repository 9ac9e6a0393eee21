//! UpdateOffset, GetOffset and QueryOffset, for consumers that pull.

use broker::access::Action;

use crate::call::Call;
use crate::proto::{GroupOffsetRequest, OffsetResponse, QueryOffsetRequest, QueueName};
use crate::status::{Code, Result};
use crate::tasks::{Place, Position, Task};

pub(crate) async fn update(call: &Call, request: GroupOffsetRequest) -> Result<()> {
    let (group, place) = (call.group(&request.group)?, place(call, &request.queue, Action::Read)?);
    Code::BadOffset.unless(request.offset >= 0, "the offset is negative")?;
    let task = Task::CommitOffset { group: group.clone(), place, offset: request.offset };
    call.shared.at_coordinator(&group, &task, call.time_left()).await.map(drop)
}

pub(crate) async fn get(call: &Call, request: GroupOffsetRequest) -> Result<OffsetResponse> {
    let (group, place) =
        (call.group(&request.group)?, place(call, &request.queue, Action::Describe)?);
    let task = Task::FetchOffset { group: group.clone(), place };
    Ok(OffsetResponse {
        offset: call.shared.at_coordinator(&group, &task, call.time_left()).await?.offset,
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
    Ok(OffsetResponse {
        offset: call.at_leader(place.clone(), Task::Locate { place, at }).await?.offset,
    })
}

fn place(call: &Call, queue: &QueueName, action: Action) -> Result<Place> {
    let topic = call.topic(&queue.topic, action)?;
    Code::BadRequest.unless(topic.partition(queue.id).is_some(), "the topic has no such queue")?;
    Ok((topic.name.clone(), queue.id))
}
