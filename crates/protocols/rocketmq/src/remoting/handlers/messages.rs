//! Finds single messages: by key, by id, or by their partition and offset.

use std::time::Duration;

use broker::access::Action;
use gateway::finding::{SearchQuery, SearchTerm};
use gateway::{Expression, Pull, StoredRecord, TopicAndPartition};

use crate::remoting::call::Call;
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{FRAME_BYTES_MAX, QUERY_MESSAGES_MAX};
use crate::remoting::outgoing::MessageEncoder;
use crate::remoting::wire::MessagePosition;

/// Reads the first message at or after an offset, without waiting. `None` if one read finds none.
async fn read_first_from(
    call: &Call,
    topic_partition: &TopicAndPartition,
    offset: i64,
) -> Result<Option<StoredRecord>> {
    let pull = Pull {
        topic_partition: topic_partition.clone(),
        offset,
        count: 1,
        // The first message is returned whatever the byte limit.
        bytes: 0,
        filter: Expression::default(),
        wait: Duration::ZERO,
    };
    Ok(call
        .agent
        .pull_queue(pull, call.time_left())
        .await?
        .messages
        .pop())
}

/// Reads the message at exactly this offset. `None` if no visible message is there.
pub(crate) async fn read_at_offset(
    call: &Call,
    topic_partition: &TopicAndPartition,
    offset: i64,
) -> Result<Option<StoredRecord>> {
    Ok(read_first_from(call, topic_partition, offset)
        .await?
        .filter(|message| message.offset == offset))
}

/// The time of the last message before an offset. 0 if there is none, or if the caller may not read
/// it.
pub(crate) async fn timestamp_before_offset(
    call: &Call,
    topic_partition: &TopicAndPartition,
    offset: i64,
) -> i64 {
    /// How far back each read starts. The marker of a delayed message or of a commit may lie
    /// between the message and the offset.
    const LOOKBACK_DISTANCES: [i64; 2] = [1, 3];
    if call.agent.is_allowed(
        Action::Read,
        broker::access::Resource::topic(&topic_partition.0),
    ) {
        for start_offset in LOOKBACK_DISTANCES.map(|step| (offset - step).max(0)) {
            if let Ok(Some(message)) = read_first_from(call, topic_partition, start_offset).await
                && message.offset < offset
            {
                return message.timestamp;
            }
        }
    }
    0
}

/// Handles QUERY_MESSAGE: searches a topic for messages by key or by unique id.
pub(crate) async fn query_messages(call: &Call) -> Result<Frame> {
    let client_topic = call.required_field("topic")?;
    let key = call.required_field("key")?;
    let topic = call.authorized_topic(client_topic, Action::Read)?;
    let fields = &call.request.fields;
    let count = call
        .parse_field::<usize>("maxNum")?
        .clamp(1, QUERY_MESSAGES_MAX);
    let query = match (fields.get("_UNIQUE_KEY_QUERY"), fields.get("indexType")) {
        // Clients guess the time from the id, and often guess wrong.
        (Some("true"), _) | (_, Some("U")) => {
            SearchQuery::for_all_time(SearchTerm::Id(key.to_owned()), count)
        }
        (_, None | Some("K" | "")) => SearchQuery {
            term: SearchTerm::Key(key.into()),
            times: call.parse_field("beginTimestamp")?..=call.parse_field("endTimestamp")?,
            count,
        },
        (_, Some(_)) => {
            return Err(Code::Unsupported.with_message("the index has only keys and ids"));
        }
    };

    let result = call
        .agent
        .search(topic.require_image()?, &query, call.time_left())
        .await?;
    // An incomplete search must not be reported as "no such message".
    Code::Failed.ensure(
        result.is_complete || !result.messages.is_empty(),
        "the search has run out of time; set key.index.enable=true on the topic",
    )?;
    Code::NotFound.ensure(!result.messages.is_empty(), "no message has this key")?;

    let frame = messages_response(call, &topic.name, client_topic, &result.messages).await?;
    Ok(frame
        .with(
            "indexLastUpdateTimestamp",
            call.gateway().env().clock.wall_ms(),
        )
        .with("indexLastUpdatePhyoffset", 0))
}

/// Handles VIEW_MESSAGE_BY_ID: returns the message at the partition and offset that a message id
/// encodes.
pub(crate) async fn view_message_by_id(call: &Call) -> Result<Frame> {
    let client_topic = call.request.fields.get("topic");
    let client_topic = client_topic.ok_or_else(|| {
        Code::Illegal.with_message(
            "this id does not name the topic; use the tools of RocketMQ 5, or the unique key",
        )
    })?;
    let topic = call.authorized_topic(client_topic, Action::Read)?;
    let position = MessagePosition::from_commit_log_offset(call.parse_field("offset")?);
    let message =
        read_at_offset(call, &topic.partition(position.partition)?, position.offset).await?;
    // An id says only whether its message is in a retry topic, and that has to match the topic of
    // the request.
    let is_id_of_topic = topic.is_retry == position.is_retry;
    let message = if is_id_of_topic { message } else { None };
    let message =
        message.ok_or_else(|| Code::Failed.with_message("the topic has no visible message with this id; find a delayed or transactional one by its unique key"))?;
    messages_response(call, &topic.name, client_topic, &[message]).await
}

/// Encodes messages as a response, and waits until the connection can take it. `client_topic` is
/// the client's name of `topic`.
async fn messages_response(
    call: &Call,
    topic: &str,
    client_topic: &str,
    messages: &[StoredRecord],
) -> Result<Frame> {
    // A part of the frame limit leaves a margin, because the last message may exceed the size.
    let (body, _) = MessageEncoder {
        topic,
        client_topic,
        host: call.client.listener_address.host,
        is_dead_letter_topic: call.is_dead_letter_topic(topic),
    }
    .encode(messages, FRAME_BYTES_MAX / 4);
    let response = call
        .client
        .hold_until_writable(Frame {
            body,
            ..Frame::default()
        })
        .await;
    response.ok_or_else(|| Code::Busy.with_message("the connection has too many unread answers"))
}
