//! Pulls.
//!
//! A pull below the start of the log is served from the start, because "from first" always asks for 0. Gaps do no harm:
//! clients go on from `nextBeginOffset`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use broker::access::Action;
use env::clock::sleep;
use gateway::{Expression, Pull, PullResult, TopicAndPartition};
use messages::{ID_HEADER, text};

use super::filters;
use crate::driver::trace::Event;
use crate::remoting::call::{Call, Topic};
use crate::remoting::client::{Cursor, StateReservation};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{
    CALL_TIME, PULL_BYTES_MAX, PULL_MESSAGES_MAX, PULL_READS_MAX, PULL_WAIT_MAX,
};
use crate::remoting::outgoing::Source;
use crate::remoting::read_ahead::{Origin, PullLimit, ReadAhead};
use crate::remoting::refusal::{Code, Result};

/// The bits of `sysFlag`.
const COMMITS: i32 = 1;
const MAY_WAIT: i32 = 2;
const HAS_FILTER: i32 = 4;

/// About the memory of a pull that waits.
const WAITING_BYTES: usize = 3 << 10;

/// How often a pull looks for a retry topic that does not exist yet. A message waits at least a second in it.
const TOPIC_PAUSE: Duration = Duration::from_secs(1);

/// A pull that has been checked.
pub(crate) struct CheckedPull {
    group: Arc<str>,
    topic: Topic,
    place: TopicAndPartition,
    offset: i64,
    flag: i32,
    _items: StateReservation,
    _memory: broker::budget::Grant,
}

/// Checks a pull, and notes its commit before that of any later request.
pub(crate) fn begin(call: &Call) -> Result<CheckedPull> {
    let group = call.group(call.text("consumerGroup")?, Action::Read)?;
    let (topic, place) = call.queue(Action::Read)?;
    let offset = call.number::<i64>("queueOffset")?.max(0);
    let flag = call.number::<i32>("sysFlag")?;
    let commit = call.optional::<i64>("commitOffset")?;
    call.agent.require_pulling(&group, &place.0)?;

    call.client.with_cursor(&call.agent, &group, &place, |cursor| {
        cursor.pulled = Some(cursor.used);
        if flag & COMMITS != 0
            && let Some(commit) = commit
            && cursor.committed != Some(commit)
        {
            cursor.commit(commit);
        }
    })?;

    let bytes: usize =
        call.request.fields.iter().map(|(name, value)| name.len() + value.len()).sum();
    Code::Illegal.unless(call.request.body.is_empty(), "a pull has no body")?;
    Ok(CheckedPull {
        group,
        topic,
        place,
        offset,
        flag,
        _items: call.client.items(&call.agent, WAITING_BYTES + 2 * bytes)?,
        _memory: call.client.reserve(&call.agent, 2 * (WAITING_BYTES + bytes))?,
    })
}

/// Answers a pull with messages, or with the offset to go on from. A move of the cursor ends its wait.
pub(crate) async fn handle(call: &Call, pulling: CheckedPull) -> Result<Frame> {
    let CheckedPull { group, place, offset, .. } = &pulling;
    call.client.until_room().await;
    let mut reading = pin!(read(call, &pulling));
    let pulled = loop {
        let changed = call.client.changes.notified();
        Box::pin(follow_recovery(call, &pulling)).await?;
        let moved = call.client.with_cursor(&call.agent, group, place, |cursor| {
            // A pull at the new offset shows that the client has followed the move.
            cursor.moved.take_if(|moved| moved == offset);
            cursor.moved
        })?;
        if let Some(next) = moved {
            return Ok(answer(
                Code::OffsetMoved as i16,
                &PullResult { next, end: next, ..PullResult::default() },
            ));
        }

        tokio::select! {
            biased;
            pulled = &mut reading => {
                // A pull that waited may have been answered by the leader after a recovery.
                if Box::pin(follow_recovery(call, &pulling)).await? {
                    let same_offset = PullResult { next: *offset, ..PullResult::default() };
                    return Ok(answer(Code::PullAgain as i16, &same_offset));
                }
                break pulled?;
            }
            () = changed => {}
        }
    };

    if pulled.messages.is_empty() {
        return Ok(answer_without_messages(*offset, pulled));
    }

    let source = Source {
        topic: &place.0,
        asked: call.text("topic")?,
        host: call.client.endpoint.host,
        is_dead_letter_topic: call.is_dead_letter_topic(&place.0),
    };

    // Unpacked bodies can be much larger than their records.
    let (body, left) = source.encode(&pulled.messages, 2 * PULL_BYTES_MAX);
    let next = left.map_or(pulled.next, |it| it.offset);
    trace(call, &pulling, &pulled, next);
    let rest = PullResult { messages: Vec::new(), next, ..pulled };
    drop(pulled.messages);

    let found = Frame { body, remark: "FOUND".to_owned(), ..answer(0, &rest) };
    Ok(call
        .client
        .hold(found)
        .await
        .unwrap_or_else(|| answer(Code::PullAgain as i16, &PullResult { next: *offset, ..rest })))
}

/// The answer to a pull at `offset` that has found no messages.
fn answer_without_messages(offset: i64, pulled: PullResult) -> Frame {
    if pulled.next < offset {
        // The log ends before the offset. If it begins at 0, its topic may be a new one.
        let next = if pulled.start == 0 { 0 } else { pulled.next };
        answer(Code::OffsetMoved as i16, &PullResult { next, ..pulled })
    } else if pulled.next > offset && pulled.next < pulled.end {
        // The log has more, and tools would stop reading at "nothing new".
        answer(Code::PullAgain as i16, &pulled)
    } else {
        answer(Code::NothingNew as i16, &pulled)
    }
}

/// Moves a client's cursor back if its offset is from before the last recovery of the partition.
/// Returns whether there was a recovery to check.
async fn follow_recovery(call: &Call, pulling: &CheckedPull) -> Result<bool> {
    let CheckedPull { group, topic, place, offset, .. } = pulling;
    let Some(topic) = &topic.image else { return Ok(false) };
    let recovery = call.agent.last_recovery(topic.id, place.1);
    if recovery == 0 {
        return Ok(false);
    }

    let unchecked =
        |cursor: &mut Cursor| (cursor.checked_recovery < recovery).then_some(cursor.is_outdated);
    let Some(is_outdated) = call.client.with_cursor(&call.agent, group, place, unchecked)? else {
        return Ok(false);
    };

    let truncations @ [first, last] =
        super::offsets::truncation_offsets(&call.agent, topic, place.1).await?;
    // The coordinator has already moved the stored offset back to the first truncation after its commit.
    let stored = call.agent.committed_pull_offset(group, place.clone(), CALL_TIME).await?;
    call.client.with_cursor(&call.agent, group, place, |cursor| {
        let valid_until = match stored {
            Some(stored) if is_outdated => Some(stored.min(last)),
            None if is_outdated => {
                let knows_no_recovery =
                    cursor.initial_recovery == 0 && cursor.checked_recovery == 0;
                Some(if knows_no_recovery { first } else { last })
            }
            // A new connection does not show where its offset is from. A group that has committed later records has followed already.
            _ => {
                stored.filter(|stored| truncations.iter().any(|it| (*stored..*offset).contains(it)))
            }
        };

        cursor.checked_recovery = recovery;
        cursor.is_outdated = false;
        cursor.read_ahead = None;
        if let Some(end) = valid_until.filter(|it| it < offset) {
            cursor.move_to(cursor.committed.map_or(end, |it| it.min(end)));
        }
    })?;
    Ok(true)
}

/// An answer with the offsets of a pull, and without its messages.
fn answer(code: i16, pulled: &PullResult) -> Frame {
    let PullResult { next, start, end, .. } = pulled;
    Frame::new(code)
        .with("nextBeginOffset", next)
        .with("minOffset", start)
        .with("maxOffset", end)
        .with("suggestWhichBrokerId", 0)
}

/// Records a trace event for each delivered message, which are those before the offset `next`.
fn trace(call: &Call, pulling: &CheckedPull, pulled: &PullResult, next: i64) {
    if !call.gateway().config().rocketmq.traces {
        return;
    }

    let (topic, partition) = &pulling.place;
    for stored in pulled.messages.iter().take_while(|stored| stored.offset < next) {
        let entry = stored.entry();
        let Some(id) = text(&entry.record(), ID_HEADER) else { continue };
        let event = Event::new("delivered", id, topic, *partition, stored.offset);
        call.agent.record(&Event { group: Some(&pulling.group), ..event });
    }
}

/// Reads the messages for a pull, and waits for the first if the pull allows it.
async fn read(call: &Call, pulling: &CheckedPull) -> Result<PullResult> {
    let CheckedPull { topic, place, offset, flag, .. } = pulling;
    let asked_wait_ms = call.optional("suspendTimeoutMillis")?.unwrap_or(0);
    let wait_ms = if flag & MAY_WAIT != 0 { asked_wait_ms } else { 0 };
    let until = call.client.directory.now() + Duration::from_millis(wait_ms).min(PULL_WAIT_MAX);
    let left = || until.saturating_sub(call.client.directory.now());

    while topic.is_retry && call.gateway().image().topic(&place.0).is_none() {
        // An offset above 0 is that of a retry topic which was deleted.
        if left().is_zero() || *offset > 0 {
            return Ok(PullResult::default());
        }
        sleep(left().min(TOPIC_PAUSE)).await;
    }

    let filter = if topic.is_retry {
        Expression::default()
    } else {
        filters::of_pull(call, &pulling.group, &place.0, flag & HAS_FILTER != 0).await?
    };
    let count = limit_of(call, "maxMsgNums", PULL_MESSAGES_MAX)?;
    let bytes = limit_of(call, "maxMsgBytes", PULL_BYTES_MAX)?;
    let pull = Pull { place: place.clone(), offset: *offset, count, bytes, filter, wait: left() };
    match &topic.image {
        // The permission for each retry is checked when it is read.
        Some(image) if !topic.is_retry => {
            read_with_read_ahead(call, &pulling.group, image.id, pull).await
        }
        _ => Ok(call.agent.pull_queue(pull, CALL_TIME).await?),
    }
}

/// The limit in a field of the request, up to `max`. A field that is missing or not positive means `max`.
fn limit_of(call: &Call, field: &str, max: usize) -> Result<usize> {
    let asked = call.optional::<i64>(field)?.and_then(|asked| usize::try_from(asked).ok());
    Ok(match asked {
        Some(asked) if asked > 0 => asked.min(max),
        _ => max,
    })
}

/// Serves a pull from its cursor's read-ahead, or from the log.
///
/// Reads ahead only for a consumer that goes on where it has just stopped. Others would pay for it with their quota.
async fn read_with_read_ahead(
    call: &Call,
    group: &Arc<str>,
    topic: TopicId,
    pull: Pull,
) -> Result<PullResult> {
    let Call { client, agent, .. } = call;
    let directory = &call.client.directory;
    let origin = Origin::new(topic, &pull.filter);
    let limit = PullLimit { count: pull.count, bytes: pull.bytes };
    let key = (group.clone(), pull.place.clone());
    let read_ahead = client.state.lock().cursors.get_mut(&key).and_then(|it| it.read_ahead.take());
    let mut read_ahead = match read_ahead
        .filter(|it| it.serves(origin, pull.offset, directory.now()))
    {
        Some(mut read_ahead) => {
            fill(call, &mut read_ahead, &pull, limit).await?;
            *read_ahead
        }
        None => ReadAhead::new(origin, agent.pull_queue(pull, CALL_TIME).await?, directory.now()),
    };

    let pulled = read_ahead.take(limit);
    let rest = read_ahead.into_retained(&directory.read_ahead_room);
    if let Some(cursor) = client.state.lock().cursors.get_mut(&key) {
        cursor.read_ahead = rest.map(Box::new);
    }
    Ok(pulled)
}

/// Reads on until the read-ahead has enough for the pull, or the log has no more. It waits only for a first message.
async fn fill(
    call: &Call,
    read_ahead: &mut ReadAhead,
    pull: &Pull,
    limit: PullLimit,
) -> Result<()> {
    let directory = &call.client.directory;
    for _ in 0..PULL_READS_MAX {
        if read_ahead.fills(limit) {
            break;
        }

        let mut on = Pull { offset: read_ahead.pulled.next, ..pull.clone() };
        if directory.read_ahead_room.available_permits() > 2 * PULL_BYTES_MAX {
            on.count = PULL_MESSAGES_MAX;
            on.bytes = PULL_BYTES_MAX;
        }

        let has_some = !read_ahead.pulled.messages.is_empty();
        if has_some {
            on.wait = Duration::ZERO;
        }

        match call.agent.pull_queue(on, CALL_TIME).await {
            Ok(more) if !has_some || more.next >= read_ahead.pulled.next => {
                read_ahead.add(more, directory.now());
            }
            Err(error) if !has_some => return Err(error.into()),
            // The next pull meets the error, or the shortened log.
            _ => break,
        }

        if read_ahead.pulled.messages.is_empty() || read_ahead.pulled.next >= read_ahead.pulled.end
        {
            break;
        }
    }
    Ok(())
}
