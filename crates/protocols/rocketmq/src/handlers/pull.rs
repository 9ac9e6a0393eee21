//! PullMessage: reads one partition from an offset on, and changes nothing.

use broker::access::Action;

use super::receive::batch_size;
use crate::call::Call;
use crate::limits::LONG_POLL_MAX;
use crate::message::to_message;
use crate::proto::{PullRequest, PullResponse};
use crate::status::{Code, Result, Status};

/// Reads a queue from an offset, with long polling. Returns the frames of the response: a status, each message, and the next offset.
pub(crate) async fn handle(call: &Call, request: PullRequest) -> Result<Vec<PullResponse>> {
    let PullRequest { queue, offset, .. } = request;
    call.group(&request.group)?;
    let topic = call.topic(&queue.topic, Action::Read)?.name.clone();
    Code::BadOffset.unless(offset >= 0, "the offset is negative")?;

    let filter = request.filter.checked()?;
    let count = batch_size(request.batch_size)?;
    let times = (request.long_poll.duration().min(LONG_POLL_MAX), call.time_left());
    let done = call.agent.pull((topic.clone(), queue.id), offset, count, filter, times).await?;
    let all_keys = false;
    let messages =
        done.messages.iter().map(|stored| Some(to_message(stored, &topic, &queue.topic, all_keys)));
    let mut frames = vec![PullResponse { status: Some(Status::ok()), ..PullResponse::default() }];
    frames.extend(messages.map(|message| PullResponse { message, ..PullResponse::default() }));
    frames.push(PullResponse { next_offset: Some(done.offset), ..PullResponse::default() });
    Ok(frames)
}
