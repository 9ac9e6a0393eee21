//! Pulls.
//!
//! A pull below the start of the log is served from the start, because "from first" always asks
//! for 0. Gaps do no harm: clients go on from `nextBeginOffset`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use broker::access::Action;
use env::clock::sleep;
use gateway::{Expression, Pull, PullResult, TopicAndPartition};
use messages::{ID_HEADER, header_text};

use super::filters;
use crate::driver::trace::TraceEvent;
use crate::remoting::call::{AuthorizedTopic, Call};
use crate::remoting::client::{Cursor, StateReservation};
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{
    CALL_TIME, PULL_BYTES_MAX, PULL_MESSAGES_MAX, PULL_READS_MAX, PULL_WAIT_MAX,
};
use crate::remoting::outgoing::MessageEncoder;
use crate::remoting::read_ahead::{PullLimit, ReadAhead, ReadKey};

/// The bits of `sysFlag`.
const FLAG_COMMIT: i32 = 1;
const FLAG_LONG_POLL: i32 = 2;
const FLAG_HAS_FILTER: i32 = 4;

/// About the memory of a pull that waits.
const WAITING_PULL_BYTES: usize = 3 << 10;

/// How often a pull looks for a retry topic that does not exist yet. A message waits at least a
/// second in it.
const RETRY_TOPIC_POLL_PERIOD: Duration = Duration::from_secs(1);

/// A pull that has been checked.
pub(crate) struct ValidatedPull {
    group: Arc<str>,
    topic: AuthorizedTopic,
    topic_partition: TopicAndPartition,
    offset: i64,
    flag: i32,
    _reservation: StateReservation,
    _memory: broker::budget::RequestReservation,
}

/// Validates a pull, RocketMQ's fetch request, and reserves memory for its long poll.
///
/// A pull can carry an offset commit. That is buffered at once, so that it stays in order with the
/// commits of later requests.
pub(crate) fn validate(call: &Call) -> Result<ValidatedPull> {
    let group = call.authorized_group(call.required_field("consumerGroup")?, Action::Read)?;
    let (topic, topic_partition) = call.authorized_partition(Action::Read)?;
    let offset = call.parse_field::<i64>("queueOffset")?.max(0);
    let flag = call.parse_field::<i32>("sysFlag")?;
    let commit_offset = call.parse_optional_field::<i64>("commitOffset")?;
    call.agent.authorize_pull(&group, &topic_partition.0)?;

    call.client
        .with_cursor(&call.agent, &group, &topic_partition, |cursor| {
            // `with_cursor` has just set `last_used_at` to the current time.
            cursor.last_pull_at = Some(cursor.last_used_at);
            if flag & FLAG_COMMIT != 0
                && let Some(commit_offset) = commit_offset
                && cursor.committed != Some(commit_offset)
            {
                cursor.commit(commit_offset);
            }
        })?;

    // A waiting pull keeps its header, so the memory reservations grow with that.
    let header_bytes: usize = call
        .request
        .fields
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    Code::Illegal.ensure(call.request.body.is_empty(), "a pull has no body")?;
    Ok(ValidatedPull {
        group,
        topic,
        topic_partition,
        offset,
        flag,
        _reservation: call
            .client
            .reserve_state(&call.agent, WAITING_PULL_BYTES + 2 * header_bytes)?,
        _memory: call
            .client
            .reserve_pull_memory(&call.agent, 2 * (WAITING_PULL_BYTES + header_bytes))?,
    })
}

/// Handles a pull, RocketMQ's fetch request: responds with messages, or with the offset to continue
/// from. An offset reset of the group, or a truncation of the log, ends its long poll and redirects
/// the consumer.
pub(crate) async fn handle(call: &Call, pull: ValidatedPull) -> Result<Frame> {
    let ValidatedPull {
        group,
        topic_partition,
        offset,
        ..
    } = &pull;
    call.client.wait_until_writable().await;
    let mut reading = pin!(read_messages(call, &pull));
    let pulled = loop {
        let changed = call.client.state_changed.notified();
        Box::pin(rewind_after_truncation(call, &pull)).await?;
        let reset_offset =
            call.client
                .with_cursor(&call.agent, group, topic_partition, |cursor| {
                    // A pull at the new offset shows that the client has followed the reset.
                    cursor
                        .pending_reset
                        .take_if(|reset_offset| reset_offset == offset);
                    cursor.pending_reset
                })?;
        if let Some(next) = reset_offset {
            return Ok(pull_response(
                Code::OffsetMoved as i16,
                &PullResult {
                    next,
                    end: next,
                    ..PullResult::default()
                },
            ));
        }

        tokio::select! {
            biased;
            pulled = &mut reading => {
                // The log may have been truncated while the pull waited, so its messages cannot be
                // trusted.
                if Box::pin(rewind_after_truncation(call, &pull)).await? {
                    let same_offset = PullResult { next: *offset, ..PullResult::default() };
                    return Ok(pull_response(Code::PullAgain as i16, &same_offset));
                }
                break pulled?;
            }
            () = changed => {}
        }
    };

    if pulled.messages.is_empty() {
        return Ok(empty_pull_response(*offset, pulled));
    }

    let encoder = MessageEncoder {
        topic: &topic_partition.0,
        client_topic: call.required_field("topic")?,
        host: call.client.listener_address.host,
        is_dead_letter_topic: call.is_dead_letter_topic(&topic_partition.0),
    };

    // Decompressed bodies can be much larger than their records.
    let (body, first_unsent) = encoder.encode(&pulled.messages, 2 * PULL_BYTES_MAX);
    let next = first_unsent.map_or(pulled.next, |message| message.offset);
    trace_deliveries(call, &pull, &pulled, next);
    let offsets = PullResult {
        messages: Vec::new(),
        next,
        ..pulled
    };
    drop(pulled.messages);

    let response = Frame {
        body,
        remark: "FOUND".to_owned(),
        ..pull_response(0, &offsets)
    };
    // Without memory to hold the response until it can be written, the client has to pull again.
    Ok(call
        .client
        .hold_until_writable(response)
        .await
        .unwrap_or_else(|| {
            pull_response(
                Code::PullAgain as i16,
                &PullResult {
                    next: *offset,
                    ..offsets
                },
            )
        }))
}

/// Builds the response to a pull at `offset` that has found no messages. Its code tells the client
/// to move, to pull again at once, or that there is nothing new.
fn empty_pull_response(offset: i64, pulled: PullResult) -> Frame {
    if pulled.next < offset {
        // The log ends before the offset. If the log begins at 0, the topic may have been
        // recreated, so the client starts over.
        let next = if pulled.start == 0 { 0 } else { pulled.next };
        pull_response(Code::OffsetMoved as i16, &PullResult { next, ..pulled })
    } else if pulled.next > offset && pulled.next < pulled.end {
        // The log has more, and tools would stop reading at "nothing new".
        pull_response(Code::PullAgain as i16, &pulled)
    } else {
        pull_response(Code::NothingNew as i16, &pulled)
    }
}

/// Moves a client's cursor (its position in the partition) back if the log was truncated below the
/// pull's offset, as after an unclean leader election. Otherwise the client would skip the records
/// written since.
///
/// Returns whether there was a truncation that this cursor had not been checked against.
async fn rewind_after_truncation(call: &Call, pull: &ValidatedPull) -> Result<bool> {
    let ValidatedPull {
        group,
        topic,
        topic_partition,
        offset,
        ..
    } = pull;
    let Some(topic) = &topic.image else {
        return Ok(false);
    };
    let truncation_epoch = call
        .agent
        .last_truncation_epoch(topic.id, topic_partition.1);
    if truncation_epoch == 0 {
        return Ok(false);
    }

    let divergence_if_unchecked = |cursor: &mut Cursor| {
        (cursor.checked_truncation_epoch < truncation_epoch).then_some(cursor.may_have_diverged)
    };
    let Some(may_have_diverged) =
        call.client
            .with_cursor(&call.agent, group, topic_partition, divergence_if_unchecked)?
    else {
        return Ok(false);
    };

    let truncations @ [first_truncation, last_truncation] =
        super::offsets::truncation_offsets(&call.agent, topic, topic_partition.1).await?;
    // The coordinator has already moved the stored offset back to the first truncation after its
    // commit.
    let stored_offset = call
        .agent
        .committed_pull_offset(group, topic_partition.clone(), CALL_TIME)
        .await?;
    call.client
        .with_cursor(&call.agent, group, topic_partition, |cursor| {
            let valid_until = match stored_offset {
                Some(stored_offset) if may_have_diverged => {
                    Some(stored_offset.min(last_truncation))
                }
                None if may_have_diverged => {
                    let saw_no_truncation = cursor.initial_truncation_epoch == 0
                        && cursor.checked_truncation_epoch == 0;
                    Some(if saw_no_truncation {
                        first_truncation
                    } else {
                        last_truncation
                    })
                }
                // A new connection does not show where its offset is from. A group that has
                // committed later records has followed already.
                _ => stored_offset.filter(|stored_offset| {
                    truncations
                        .iter()
                        .any(|truncation| (*stored_offset..*offset).contains(truncation))
                }),
            };

            cursor.checked_truncation_epoch = truncation_epoch;
            cursor.may_have_diverged = false;
            cursor.read_ahead = None;
            if let Some(end) = valid_until.filter(|end| end < offset) {
                cursor.reset_to(cursor.committed.map_or(end, |committed| committed.min(end)));
            }
        })?;
    Ok(true)
}

/// Builds a response with the offsets of a pull, and without its messages.
fn pull_response(code: i16, pulled: &PullResult) -> Frame {
    let PullResult {
        next, start, end, ..
    } = pulled;
    Frame::new(code)
        .with("nextBeginOffset", next)
        .with("minOffset", start)
        .with("maxOffset", end)
        .with("suggestWhichBrokerId", 0)
}

/// Records a trace event for each delivered message, which are those before the offset `next`.
fn trace_deliveries(call: &Call, pull: &ValidatedPull, pulled: &PullResult, next: i64) {
    if !call.gateway().config().rocketmq.traces {
        return;
    }

    let (topic, partition) = &pull.topic_partition;
    for stored in pulled
        .messages
        .iter()
        .take_while(|stored| stored.offset < next)
    {
        let entry = stored.entry();
        let Some(id) = header_text(&entry.record(), ID_HEADER) else {
            continue;
        };
        let event = TraceEvent::new("delivered", id, topic, *partition, stored.offset);
        call.agent.record_trace(&TraceEvent {
            group: Some(&pull.group),
            ..event
        });
    }
}

/// Reads the messages for a pull that match the consumer's filter, and long-polls for the first if
/// the pull allows it. A group's retry topic is created on demand, so this also waits for that.
async fn read_messages(call: &Call, validated: &ValidatedPull) -> Result<PullResult> {
    let ValidatedPull {
        topic,
        topic_partition,
        offset,
        flag,
        ..
    } = validated;
    let requested_wait_ms = call
        .parse_optional_field("suspendTimeoutMillis")?
        .unwrap_or(0);
    let wait_ms = if flag & FLAG_LONG_POLL != 0 {
        requested_wait_ms
    } else {
        0
    };
    let deadline = call.client.registry.now() + Duration::from_millis(wait_ms).min(PULL_WAIT_MAX);
    let time_left = || deadline.saturating_sub(call.client.registry.now());

    while topic.is_retry && call.gateway().image().topic(&topic_partition.0).is_none() {
        // An offset above 0 is that of a retry topic which was deleted.
        if time_left().is_zero() || *offset > 0 {
            return Ok(PullResult::default());
        }
        sleep(time_left().min(RETRY_TOPIC_POLL_PERIOD)).await;
    }

    let filter = if topic.is_retry {
        Expression::default()
    } else if flag & FLAG_HAS_FILTER != 0 {
        filters::filter_from_request(call, &validated.group, &topic_partition.0).await?
    } else {
        filters::filter_from_subscription(call, &validated.group, &topic_partition.0).await?
    };
    let count = parse_limit(call, "maxMsgNums", PULL_MESSAGES_MAX)?;
    let bytes = parse_limit(call, "maxMsgBytes", PULL_BYTES_MAX)?;
    let pull = Pull {
        topic_partition: topic_partition.clone(),
        offset: *offset,
        count,
        bytes,
        filter,
        wait: time_left(),
    };
    match &topic.image {
        // Retry topics are not read ahead, because the permission for each retry is checked when it
        // is read.
        Some(image) if !topic.is_retry => {
            read_with_read_ahead(call, &validated.group, image.id, pull).await
        }
        _ => Ok(call.agent.pull_queue(pull, CALL_TIME).await?),
    }
}

/// The limit in a field of the request, up to `max`. A field that is missing or not positive means
/// `max`.
fn parse_limit(call: &Call, field: &str, max: usize) -> Result<usize> {
    let requested = call
        .parse_optional_field::<i64>(field)?
        .and_then(|requested| usize::try_from(requested).ok());
    Ok(match requested {
        Some(requested) if requested > 0 => requested.min(max),
        _ => max,
    })
}

/// Serves a pull from the messages that earlier pulls have read ahead, or else from the log. Keeps
/// the surplus for the next pull.
///
/// Reading ahead begins only when a consumer continues where it has just stopped. A consumer that
/// jumps around would use up its fetch quota for messages that it never gets.
async fn read_with_read_ahead(
    call: &Call,
    group: &Arc<str>,
    topic: TopicId,
    pull: Pull,
) -> Result<PullResult> {
    let Call { client, agent, .. } = call;
    let registry = &call.client.registry;
    let read_key = ReadKey::new(topic, &pull.filter);
    let limit = PullLimit {
        count: pull.count,
        bytes: pull.bytes,
    };
    let cursor_key = (group.clone(), pull.topic_partition.clone());
    let read_ahead = client
        .state
        .lock()
        .cursors
        .get_mut(&cursor_key)
        .and_then(|cursor| cursor.read_ahead.take());
    let mut read_ahead = match read_ahead
        .filter(|read_ahead| read_ahead.can_serve(read_key, pull.offset, registry.now()))
    {
        Some(mut read_ahead) => {
            fill_read_ahead(call, &mut read_ahead, &pull, limit).await?;
            *read_ahead
        }
        None => ReadAhead::new(
            read_key,
            agent.pull_queue(pull, CALL_TIME).await?,
            registry.now(),
        ),
    };

    let pulled = read_ahead.take(limit);
    let surplus = read_ahead.into_retained(&registry.read_ahead_permits);
    if let Some(cursor) = client.state.lock().cursors.get_mut(&cursor_key) {
        cursor.read_ahead = surplus.map(Box::new);
    }
    Ok(pulled)
}

/// Reads from the log until the read-ahead buffer has enough messages for the pull, or the log has
/// no more. It waits only for a first message.
async fn fill_read_ahead(
    call: &Call,
    read_ahead: &mut ReadAhead,
    pull: &Pull,
    limit: PullLimit,
) -> Result<()> {
    let registry = &call.client.registry;
    for _ in 0..PULL_READS_MAX {
        if read_ahead.fills(limit) {
            break;
        }

        let mut next_pull = Pull {
            offset: read_ahead.pulled.next,
            ..pull.clone()
        };
        // Read more than the pull asks for only while the node has memory to keep the surplus.
        if registry.read_ahead_permits.available_permits() > 2 * PULL_BYTES_MAX {
            next_pull.count = PULL_MESSAGES_MAX;
            next_pull.bytes = PULL_BYTES_MAX;
        }

        let has_messages = !read_ahead.pulled.messages.is_empty();
        if has_messages {
            next_pull.wait = Duration::ZERO;
        }

        match call.agent.pull_queue(next_pull, CALL_TIME).await {
            Ok(more) if !has_messages || more.next >= read_ahead.pulled.next => {
                read_ahead.append(more, registry.now());
            }
            Err(error) if !has_messages => return Err(error.into()),
            // A failure, or a log that has become shorter. Serve the messages that are there, and
            // leave that to the next pull.
            _ => break,
        }

        if read_ahead.pulled.messages.is_empty() || read_ahead.pulled.next >= read_ahead.pulled.end
        {
            break;
        }
    }
    Ok(())
}
