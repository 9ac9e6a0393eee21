//! Finds single messages: by key, by id, or by their partition and offset.

use std::time::Duration;

use broker::access::Action;
use gateway::finding::{SearchQuery, Term};
use gateway::{Expression, Pull, Stored, TopicAndPartition};

use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::limits::{FRAME_BYTES_MAX, QUERY_MESSAGES_MAX};
use crate::remoting::outgoing::Source;
use crate::remoting::refusal::{Code, Result};
use crate::remoting::wire::Position;

/// The first message at or after an offset, if one is near.
async fn read_from(call: &Call, place: &TopicAndPartition, offset: i64) -> Result<Option<Stored>> {
    let pull = Pull {
        place: place.clone(),
        offset,
        count: 1,
        bytes: 0,
        filter: Expression::default(),
        wait: Duration::ZERO,
    };
    Ok(call.agent.pull_queue(pull, call.time_left()).await?.messages.pop())
}

pub(crate) async fn read_one(
    call: &Call,
    place: &TopicAndPartition,
    offset: i64,
) -> Result<Option<Stored>> {
    Ok(read_from(call, place, offset).await?.filter(|it| it.offset == offset))
}

/// The time of the last message before an offset. 0 if there is none, or if the caller may not read it.
pub(crate) async fn time_before(call: &Call, place: &TopicAndPartition, offset: i64) -> i64 {
    /// How far back each read starts. The marker of a delayed message or of a commit may lie between the message and the offset.
    const STEPS: [i64; 2] = [1, 3];
    if call.agent.may(Action::Read, broker::access::Resource::topic(&place.0)) {
        for from in STEPS.map(|step| (offset - step).max(0)) {
            if let Ok(Some(found)) = read_from(call, place, from).await
                && found.offset < offset
            {
                return found.timestamp;
            }
        }
    }
    0
}

/// Answers a query for messages by key or by unique id.
pub(crate) async fn find(call: &Call) -> Result<Frame> {
    let asked = call.text("topic")?;
    let key = call.text("key")?;
    let topic = call.topic(asked, Action::Read)?;
    let fields = &call.request.fields;
    let count = call.number::<usize>("maxNum")?.clamp(1, QUERY_MESSAGES_MAX);
    let sought = match (fields.get("_UNIQUE_KEY_QUERY"), fields.get("indexType")) {
        // Clients guess the time from the id, and often guess wrong.
        (Some("true"), _) | (_, Some("U")) => SearchQuery::ever(Term::Id(key.to_owned()), count),
        (_, None | Some("K" | "")) => SearchQuery {
            term: Term::Key(key.into()),
            times: call.number("beginTimestamp")?..=call.number("endTimestamp")?,
            count,
        },
        (_, Some(_)) => return Err(Code::Unsupported.because("the index has only keys and ids")),
    };

    let found = call.agent.find(topic.existing()?, &sought, call.time_left()).await?;
    Code::Failed.unless(
        found.is_complete || !found.messages.is_empty(),
        "the search has run out of time; set key.index.enable=true on the topic",
    )?;
    Code::NotFound.unless(!found.messages.is_empty(), "no message has this key")?;

    let frame = deliver(call, &topic.name, asked, &found.messages).await?;
    Ok(frame
        .with("indexLastUpdateTimestamp", call.gateway().env().clock.wall_ms())
        .with("indexLastUpdatePhyoffset", 0))
}

/// Answers with the message at the partition and offset that a message id encodes.
pub(crate) async fn view(call: &Call) -> Result<Frame> {
    let asked = call.request.fields.get("topic");
    let asked = asked.ok_or_else(|| {
        Code::Illegal.because(
            "this id does not name the topic; use the tools of RocketMQ 5, or the unique key",
        )
    })?;
    let topic = call.topic(asked, Action::Read)?;
    let position = Position::from_number(call.number("offset")?);
    let found = read_one(call, &topic.place(position.partition)?, position.offset).await?;
    let is_id_of_topic = topic.is_retry == position.is_retry;
    let found = if is_id_of_topic { found } else { None };
    let found =
        found.ok_or_else(|| Code::Failed.because("the topic has no visible message with this id; find a delayed or transactional one by its unique key"))?;
    deliver(call, &topic.name, asked, &[found]).await
}

/// Encodes messages as an answer, and waits until the connection can take it. `asked` is the client's name of `topic`.
async fn deliver(call: &Call, topic: &str, asked: &str, messages: &[Stored]) -> Result<Frame> {
    let (body, _) = Source {
        topic,
        asked,
        host: call.client.endpoint.host,
        is_dead_letter_topic: call.is_dead_letter_topic(topic),
    }
    .encode(messages, FRAME_BYTES_MAX / 4);
    let held = call.client.hold(Frame { body, ..Frame::default() }).await;
    held.ok_or_else(|| Code::Busy.because("the connection has too many unread answers"))
}
