//! Handles a failed message: it is delivered again from the group's retry topic, or becomes a dead letter.
//!
//! A client names the message by its partition and offset. If that fails, or an ordered consumer has used up its attempts, the client
//! sends the whole message. Both requests are answered once all in-sync replicas have the copy.

use std::borrow::Cow;

use broker::access::Action;
use broker::groups::delay::{DELIVER_AFTER, DELIVER_AT};
use bytes::Bytes;
use messages::{
    FIRST_ID, ID_HEADER, KEY_HEADER, OWNER_HEADER, RETRY_HEADER, full_id_of, id_of, short_id, text,
};
use records::{Batch, BatchBuilder, Codec, Record, Timestamp};

use super::messages::read_one;
use crate::driver::trace::Event;
use crate::pulling::retries::{RETRY_PREFIX, Retry, retry_topic_of};
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{Field, IncomingSend, level_ms, property};
use crate::remoting::kept;
use crate::remoting::outgoing::sent;
use crate::remoting::refusal::{Code, Result};
use crate::remoting::wire::Position;

/// The retries of a message, unless its consumer sets them.
const FAILURES_MAX: i32 = 16;

/// The delay level of the first retry.
const FIRST_LEVEL: i64 = 3;

/// Handles a failed message that a consumer names by its position. Copies it to the group's retry topic, or to its dead-letter topic once
/// the retries are used up.
pub(crate) async fn send_back(call: &Call) -> Result<Frame> {
    let group = call.group(call.text("group")?, Action::Read)?;
    let position = Position::from_number(call.number("offset")?);
    // The client names the first topic, also for a message of the retry topic.
    let asked = call.text("originTopic")?;
    let first = call.topic(asked, Action::Read)?.name;
    let place = (
        if position.is_retry { retry_topic_of(&group).into() } else { first.clone() },
        position.partition,
    );

    // The reads are limited, because a message can have megabytes while its request counts for almost no memory.
    let _turn = call.client.send_backs.acquire().await;
    let stored = read_one(call, &place, position.offset).await?;
    let stored =
        stored.ok_or_else(|| Code::Failed.because("the message is no longer in its queue"))?;
    let entry = stored.entry();
    let record = entry.record();
    let id = id_of(&record, (&place.0, place.1), stored.offset, stored.timestamp);
    let has_expected_id = call
        .request
        .fields
        .get("originMsgId")
        .is_none_or(|it| it == id || it == position.id(call.client.endpoint.host));
    Code::Failed.unless(has_expected_id, "the queue has another message at this offset")?;

    let earlier =
        if position.is_retry { text(&record, RETRY_HEADER).and_then(Retry::parse) } else { None };
    let earlier = earlier.unwrap_or_else(|| Retry {
        failures: 0,
        place: (first, place.1),
        // A client has written such a record to the retry topic. It never was in the first topic.
        offset: if position.is_retry { -1 } else { stored.offset },
        asked: asked.to_owned(),
        is_from_caller: false,
    });

    let level = call.number::<i64>("delayLevel")?;
    let max = call.optional("maxReconsumeTimes")?.filter(|it| *it >= 0);
    let level = match level {
        _ if earlier.failures >= max.unwrap_or(FAILURES_MAX) => None,
        0 => Some(FIRST_LEVEL + i64::from(earlier.failures)),
        _ => Some(level).filter(|it| *it > 0),
    };
    store(
        call,
        &group,
        &record,
        &full_id_of(&record, (&place.0, place.1), stored.offset, stored.timestamp),
        &Retry { failures: earlier.failures.saturating_add(1), ..earlier },
        level,
    )
    .await?;
    Ok(Frame::default())
}

/// Handles a failed message that a consumer sends in full to its retry topic. It becomes a retry, or a dead letter.
pub(crate) async fn send(call: &Call, message: &IncomingSend) -> Result<Frame> {
    let group = message.topic.name.strip_prefix(RETRY_PREFIX).unwrap_or_default();
    let properties = Field::PROPERTIES.text(call);
    let asked = property(properties, "RETRY_TOPIC");
    let asked = asked.ok_or_else(|| {
        Code::Illegal.because("a retry topic takes only the failed messages of its group")
    })?;
    let failures = Field::FAILURES.number(call)?.unwrap_or(0);
    let max = Field::FAILURES_MAX.number(call)?.filter(|it| *it >= 0);

    // An ordered consumer has made all its attempts itself. Older clients do not count the last one.
    let is_orderly = call.client.state.lock().groups.get(group).is_some_and(|it| it.is_orderly);
    let is_dead = is_orderly || failures > max.unwrap_or(FAILURES_MAX);
    let level = property(properties, "DELAY").and_then(|it| it.parse().ok()).unwrap_or(FIRST_LEVEL);
    let asked = &with_namespace(call, group, asked);
    let first = call.topic(asked, Action::Read)?;
    Code::Illegal
        .unless(!first.is_retry, "RETRY_TOPIC has to name the first topic of the message")?;

    // The client has supplied this message, and any member can make it a dead letter later.
    call.agent.require_dead_lettering(group)?;
    let retry = Retry {
        failures,
        place: (first.name, 0),
        offset: -1,
        asked: asked.clone(),
        is_from_caller: true,
    };
    let batch = call.agent.without_false_claims(message.batch.clone(), None)?;
    let record = first_record(&batch)?;
    let id = property(properties, "UNIQ_KEY").unwrap_or_default();
    let delay_level = if is_dead { None } else { Some(level) };
    let offset = store(call, group, &record, id, &retry, delay_level).await?;
    Ok(sent(call, message, 0, offset))
}

/// Prefixes the topic name `asked` with the group's namespace, if the client subscribes to the topic only under that longer name. An
/// ordered consumer leaves the namespace out when it sends a message back.
fn with_namespace(call: &Call, group: &str, asked: &str) -> String {
    let state = call.client.state.lock();
    let is_read = |name: &String| {
        state.groups.get(group).is_some_and(|it| it.versions.contains_key(&*name.replace('%', ".")))
    };
    let whole = group.split_once('.').map(|(namespace, _)| format!("{namespace}%{asked}"));
    whole
        .filter(|it| is_read(it) && !is_read(&asked.to_owned()))
        .unwrap_or_else(|| asked.to_owned())
}

fn first_record(batch: &Bytes) -> Result<Record<'_>> {
    let record = Batch::parse(batch)
        .ok()
        .and_then(|batch| batch.records(batch.record_section()).next()?.ok());
    record.ok_or_else(|| Code::Failed.because("the message cannot be copied"))
}

/// Stores a copy of a failed message under the same id, and returns its offset. With a delay `level`, the copy goes to the group's retry
/// topic. Without one, it is a dead letter.
async fn store(
    call: &Call,
    group: &str,
    record: &Record<'_>,
    full_id: &str,
    retry: &Retry,
    level: Option<i64>,
) -> Result<i64> {
    // The level of a retry replaces the delay that the producer has asked for.
    let is_kept = |name: &str| {
        let is_replaced = level.is_some() && kept::is_delay(name);
        !is_replaced && ![DELIVER_AT, DELIVER_AFTER, RETRY_HEADER, OWNER_HEADER].contains(&name)
    };
    let all = record.headers.map(|(name, value)| (String::from_utf8_lossy(name), value));
    let kept: Vec<(Cow<'_, str>, _)> = all.filter(|it| is_kept(&it.0)).collect();
    let delay = level.map(|it| (it.to_string(), level_ms(it).to_string()));
    let origin = retry.to_string();
    let id = short_id(record, full_id);

    // Readers look only at the first headers of a record, so the broker's come first.
    let mut headers = Vec::with_capacity(kept.len() + 5);
    if let Some((level, delay)) = &delay {
        headers.extend([
            (RETRY_HEADER, Some(origin.as_bytes())),
            (DELIVER_AFTER, Some(delay.as_bytes())),
            (kept::LEVEL_HEADER, Some(level.as_bytes())),
        ]);
    }

    if text(record, ID_HEADER).is_none() && !id.is_empty() {
        headers.push((ID_HEADER, Some(id.as_bytes())));
        if id != full_id && text(record, FIRST_ID).is_none() {
            headers.push((FIRST_ID, Some(full_id.as_bytes())));
        }
        headers.extend(record.key.map(|key| (KEY_HEADER, Some(key))));
    }

    headers.extend(kept.iter().map(|(name, value)| (&**name, *value)));
    let now = Timestamp(call.gateway().env().clock.latest_ms());
    let copy = BatchBuilder::new(Codec::None).push(now, record.key, record.value, &headers).build();
    let copy = copy.map_err(|error| Code::Illegal.because(error))?;
    let (offset, event) = match level {
        Some(_) => {
            (call.agent.store_retry(group, retry, copy, call.time_left()).await?, "postponed")
        }
        None => (
            call.agent
                .store_dead_letter(group, retry, &first_record(&copy)?, call.time_left())
                .await?,
            "rejected",
        ),
    };

    call.agent.record(&Event {
        group: Some(group),
        ..Event::new(event, id, &retry.place.0, retry.place.1, retry.offset)
    });
    Ok(offset)
}
