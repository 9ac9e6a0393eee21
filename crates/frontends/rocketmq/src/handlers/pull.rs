//! PullMessage: reads one partition from an offset on, and changes nothing.

use broker::access::{Action, QuotaKind};

use super::receive::{batch_size, check_room};
use crate::call::Call;
use crate::filter::Filter;
use crate::limits::LONG_POLL_MAX;
use crate::message::to_message;
use crate::proto::{PullRequest, PullResponse};
use crate::status::{Code, Result, Status};
use crate::tasks::Task;

pub(crate) async fn handle(call: &Call, request: PullRequest) -> Result<Vec<PullResponse>> {
    let PullRequest { queue, offset, .. } = request;
    call.group(&request.group)?;
    let topic = call.topic(&queue.topic, Action::Read)?.name.clone();
    Code::BadOffset.unless(offset >= 0, "the offset is negative")?;
    Filter::parse(&request.filter)?;
    let (filter, count) = (request.filter, batch_size(request.batch_size)?);
    call.throttle(QuotaKind::Fetch).await?;
    let wait = request.long_poll.duration().min(LONG_POLL_MAX).min(call.time_left() * 9 / 10);
    let place = (topic.clone(), queue.id);
    let done =
        call.at_leader(place.clone(), Task::Pull { place, offset, count, filter, wait }).await?;
    check_room(call)?;
    call.charge(QuotaKind::Fetch, done.messages.iter().map(|it| it.record.len()).sum());
    let messages =
        done.messages.iter().map(|stored| Some(to_message(stored, (&topic, &queue.topic), false)));
    let mut frames = vec![PullResponse { status: Some(Status::ok()), ..PullResponse::default() }];
    frames.extend(messages.map(|message| PullResponse { message, ..PullResponse::default() }));
    frames.push(PullResponse { next_offset: Some(done.offset), ..PullResponse::default() });
    Ok(frames)
}
