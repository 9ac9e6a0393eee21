//! PullMessage: reads one partition from an offset on, and changes nothing.

use broker::access::Action;

use super::receive::validate_batch_size;
use crate::call::Call;
use crate::limits::LONG_POLL_MAX;
use crate::message::{MessageGroupKeys, to_message};
use crate::proto::{PullRequest, PullResponse};
use crate::status::{Code, Result, Status};

/// Handles PullMessage: reads a queue (a partition) from an offset, with long polling. Returns the
/// response stream: a status, each message, and the next offset.
pub(crate) async fn handle(call: &Call, request: PullRequest) -> Result<Vec<PullResponse>> {
    let PullRequest { queue, offset, .. } = request;
    call.authorized_group(&request.group)?;
    let topic = call
        .authorized_topic(&queue.topic, Action::Read)?
        .name
        .clone();
    Code::BadOffset.ensure(offset >= 0, "the offset is negative")?;

    let filter = request.filter.validate()?;
    let count = validate_batch_size(request.batch_size)?;
    let wait_and_timeout = (
        request.long_poll.duration().min(LONG_POLL_MAX),
        call.time_left(),
    );
    let pulled = call
        .agent
        .pull(
            (topic.clone(), queue.id),
            offset,
            count,
            filter,
            wait_and_timeout,
        )
        .await?;
    let messages = pulled.messages.iter().map(|stored| {
        Some(to_message(
            stored,
            &topic,
            &queue.topic,
            MessageGroupKeys::RocketMqOnly,
        ))
    });
    let mut responses = vec![PullResponse {
        status: Some(Status::ok()),
        ..PullResponse::default()
    }];
    responses.extend(messages.map(|message| PullResponse {
        message,
        ..PullResponse::default()
    }));
    responses.push(PullResponse {
        next_offset: Some(pulled.offset),
        ..PullResponse::default()
    });
    Ok(responses)
}
