//! Handles a failed message: it is delivered again from the group's retry topic, or becomes a dead
//! letter.
//!
//! A client names the message by its partition and offset. If that fails, or an ordered consumer
//! has used up its attempts, the client sends the whole message. Both requests get their response
//! once all in-sync replicas have the copy.

use std::borrow::Cow;

use broker::access::Action;
use broker::groups::delay::{DELIVER_AFTER, DELIVER_AT};
use bytes::Bytes;
use messages::{
    ID_HEADER, KEY_HEADER, ORIGINAL_ID_HEADER, OWNER_HEADER, RETRY_HEADER, full_message_id,
    header_text, short_id, short_message_id,
};
use records::{Batch, BatchBuilder, Codec, Record, Timestamp};

use super::messages::read_at_offset;
use crate::driver::trace::TraceEvent;
use crate::pulling::retries::{RETRY_PREFIX, RetryInfo, retry_topic_of};
use crate::remoting::call::Call;
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{IncomingSend, SendField, delay_level_ms, find_property};
use crate::remoting::outgoing::send_response;
use crate::remoting::system_headers;
use crate::remoting::wire::MessagePosition;

/// The retries of a message, unless its consumer sets them.
const DEFAULT_MAX_RETRIES: i32 = 16;

/// The delay level of the first retry.
const FIRST_RETRY_DELAY_LEVEL: i64 = 3;

/// Handles a failed message that a consumer names by its position. Copies it to the group's retry
/// topic, or to its dead-letter topic once the retries are used up.
pub(crate) async fn send_back(call: &Call) -> Result<Frame> {
    let group = call.authorized_group(call.required_field("group")?, Action::Read)?;
    let position = MessagePosition::from_commit_log_offset(call.parse_field("offset")?);
    // The client names the original topic, also for a message of the retry topic.
    let client_topic = call.required_field("originTopic")?;
    let original_topic = call.authorized_topic(client_topic, Action::Read)?.name;
    let topic_partition = (
        if position.is_retry {
            retry_topic_of(&group).into()
        } else {
            original_topic.clone()
        },
        position.partition,
    );

    // The reads are limited, because a message can have megabytes while its request counts for
    // almost no memory.
    let _permit = call.client.send_back_permits.acquire().await;
    let stored = read_at_offset(call, &topic_partition, position.offset).await?;
    let stored =
        stored.ok_or_else(|| Code::Failed.with_message("the message is no longer in its queue"))?;
    let entry = stored.entry();
    let record = entry.record();
    let id = short_message_id(
        &record,
        (&topic_partition.0, topic_partition.1),
        stored.offset,
        stored.timestamp,
    );
    let has_expected_id = call
        .request
        .fields
        .get("originMsgId")
        .is_none_or(|origin_id| {
            origin_id == id
                || origin_id == position.to_message_id(call.client.listener_address.host)
        });
    Code::Failed.ensure(
        has_expected_id,
        "the queue has another message at this offset",
    )?;

    let previous_retry = if position.is_retry {
        header_text(&record, RETRY_HEADER).and_then(RetryInfo::parse)
    } else {
        None
    };
    let previous_retry = previous_retry.unwrap_or_else(|| RetryInfo {
        failures: 0,
        origin: (original_topic, topic_partition.1),
        // A client has written such a record to the retry topic. It never was in the original
        // topic.
        offset: if position.is_retry { -1 } else { stored.offset },
        client_topic: client_topic.to_owned(),
        is_from_caller: false,
    });

    let delay_level = call.parse_field::<i64>("delayLevel")?;
    let max_retries = call
        .parse_optional_field("maxReconsumeTimes")?
        .filter(|max| *max >= 0);
    // A delay level is an index into RocketMQ's table of delays. 0 leaves it to the broker, and a
    // negative one asks for a dead letter (`None`).
    let delay_level = match delay_level {
        _ if previous_retry.failures >= max_retries.unwrap_or(DEFAULT_MAX_RETRIES) => None,
        0 => Some(FIRST_RETRY_DELAY_LEVEL + i64::from(previous_retry.failures)),
        _ => Some(delay_level).filter(|level| *level > 0),
    };
    store_failed_message(
        call,
        &group,
        &record,
        &full_message_id(
            &record,
            (&topic_partition.0, topic_partition.1),
            stored.offset,
            stored.timestamp,
        ),
        &RetryInfo {
            failures: previous_retry.failures.saturating_add(1),
            ..previous_retry
        },
        delay_level,
    )
    .await?;
    Ok(Frame::default())
}

/// Handles a failed message that a consumer sends in full to its group's retry topic. It is stored
/// for a delayed retry, or as a dead letter once the retries are used up.
pub(crate) async fn handle_resent_message(call: &Call, message: &IncomingSend) -> Result<Frame> {
    let group = message
        .topic
        .name
        .strip_prefix(RETRY_PREFIX)
        .unwrap_or_default();
    let properties = SendField::PROPERTIES.value(call);
    let client_topic = find_property(properties, "RETRY_TOPIC");
    let client_topic = client_topic.ok_or_else(|| {
        Code::Illegal.with_message("a retry topic takes only the failed messages of its group")
    })?;
    let failures = SendField::RECONSUME_TIMES.parse(call)?.unwrap_or(0);
    let max_retries = SendField::MAX_RECONSUME_TIMES
        .parse(call)?
        .filter(|max| *max >= 0);

    // An ordered consumer has made all its attempts itself. Older clients do not count the last
    // one.
    let is_orderly = call
        .client
        .state
        .lock()
        .groups
        .get(group)
        .is_some_and(|membership| membership.is_orderly);
    let is_exhausted = is_orderly || failures > max_retries.unwrap_or(DEFAULT_MAX_RETRIES);
    let level = find_property(properties, "DELAY")
        .and_then(|level| level.parse().ok())
        .unwrap_or(FIRST_RETRY_DELAY_LEVEL);
    let client_topic = &with_namespace(call, group, client_topic);
    let original_topic = call.authorized_topic(client_topic, Action::Read)?;
    Code::Illegal.ensure(
        !original_topic.is_retry,
        "RETRY_TOPIC has to name the first topic of the message",
    )?;

    // The client has supplied this message, and any member can make it a dead letter later.
    call.agent.require_dead_lettering(group)?;
    let retry = RetryInfo {
        failures,
        origin: (original_topic.name, 0),
        offset: -1,
        client_topic: client_topic.clone(),
        is_from_caller: true,
    };
    // Remove the provenance headers that are not true of the caller.
    let batch = call
        .agent
        .without_forged_headers(message.batch.clone(), None)?;
    let record = first_record(&batch)?;
    let message_id = find_property(properties, "UNIQ_KEY").unwrap_or_default();
    let delay_level = if is_exhausted { None } else { Some(level) };
    let offset =
        store_failed_message(call, group, &record, message_id, &retry, delay_level).await?;
    Ok(send_response(call, message, 0, offset))
}

/// Prefixes `topic` with the group's namespace, if the client subscribes to the topic only under
/// that longer name. An ordered consumer leaves the namespace out when it sends a message back.
fn with_namespace(call: &Call, group: &str, topic: &str) -> String {
    let state = call.client.state.lock();
    let is_subscribed = |name: &String| {
        state.groups.get(group).is_some_and(|membership| {
            // The broker's names have a dot where the client's have a percent sign.
            membership
                .subscription_versions
                .contains_key(&*name.replace('%', "."))
        })
    };
    let qualified_name = group
        .split_once('.')
        .map(|(namespace, _)| format!("{namespace}%{topic}"));
    qualified_name
        .filter(|name| is_subscribed(name) && !is_subscribed(&topic.to_owned()))
        .unwrap_or_else(|| topic.to_owned())
}

fn first_record(batch: &Bytes) -> Result<Record<'_>> {
    let record = Batch::parse(batch)
        .ok()
        .and_then(|batch| batch.records(batch.record_section()).next()?.ok());
    record.ok_or_else(|| Code::Failed.with_message("the message cannot be copied"))
}

/// Stores a copy of a failed message under the same id, and returns its offset. With a
/// `delay_level`, an index into RocketMQ's table of delays, the copy goes to the group's retry
/// topic. Without one, it is a dead letter.
async fn store_failed_message(
    call: &Call,
    group: &str,
    record: &Record<'_>,
    full_id: &str,
    retry: &RetryInfo,
    delay_level: Option<i64>,
) -> Result<i64> {
    // The level of a retry replaces the delay that the producer has asked for.
    let is_copied = |name: &str| {
        let is_replaced = delay_level.is_some() && system_headers::is_delay(name);
        !is_replaced && ![DELIVER_AT, DELIVER_AFTER, RETRY_HEADER, OWNER_HEADER].contains(&name)
    };
    let original_headers = record
        .headers
        .map(|(name, value)| (String::from_utf8_lossy(name), value));
    let copied_headers: Vec<(Cow<'_, str>, _)> = original_headers
        .filter(|(name, _)| is_copied(name))
        .collect();
    let delay = delay_level.map(|level| (level.to_string(), delay_level_ms(level).to_string()));
    let retry_header = retry.to_string();
    let id = short_id(record, full_id);

    // Readers look only at the first headers of a record, so the broker's come first.
    let mut headers = Vec::with_capacity(copied_headers.len() + 5);
    if let Some((delay_level, delay)) = &delay {
        headers.extend([
            (RETRY_HEADER, Some(retry_header.as_bytes())),
            (DELIVER_AFTER, Some(delay.as_bytes())),
            (
                system_headers::DELAY_LEVEL_HEADER,
                Some(delay_level.as_bytes()),
            ),
        ]);
    }

    // A record of another protocol has an id derived from its position, which the copy has to keep.
    if header_text(record, ID_HEADER).is_none() && !id.is_empty() {
        headers.push((ID_HEADER, Some(id.as_bytes())));
        if id != full_id && header_text(record, ORIGINAL_ID_HEADER).is_none() {
            headers.push((ORIGINAL_ID_HEADER, Some(full_id.as_bytes())));
        }
        headers.extend(record.key.map(|key| (KEY_HEADER, Some(key))));
    }

    headers.extend(copied_headers.iter().map(|(name, value)| (&**name, *value)));
    let now = Timestamp(call.gateway().env().clock.latest_ms());
    let copy = BatchBuilder::new(Codec::None)
        .push(now, record.key, record.value, &headers)
        .build();
    let copy = copy.map_err(|error| Code::Illegal.with_message(error))?;
    let (offset, event) = match delay_level {
        Some(_) => (
            call.agent
                .store_retry(group, retry, copy, call.time_left())
                .await?,
            "postponed",
        ),
        None => (
            call.agent
                .store_dead_letter(group, retry, &first_record(&copy)?, call.time_left())
                .await?,
            "rejected",
        ),
    };

    call.agent.record_trace(&TraceEvent {
        group: Some(group),
        ..TraceEvent::new(event, id, &retry.origin.0, retry.origin.1, retry.offset)
    });
    Ok(offset)
}
