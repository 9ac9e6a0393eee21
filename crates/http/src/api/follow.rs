//! Streams a topic as Server-Sent Events or over a WebSocket. Both carry the same events and ids.

use std::convert::Infallible;
use std::fmt::Write;
use std::num::NonZeroUsize;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use broker::security::PoolReservation;
use client::Isolation;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::call::Call;
use crate::error::{Code, Result};
use crate::exchange::Query;
use crate::limits::STREAMS_MAX;
use crate::reading::cursor::{self, StartPosition, TopicName};
use crate::reading::fetch::TopicReader;
use crate::reading::filter::DecodingFilter;
use crate::reading::filter::tree::Filter;
use crate::reading::tail::{Events, StreamEvent, TailRequest, TopicTail};
use crate::response::{header_text, response_with_type, set_header};
use crate::websocket::ValidatedUpgrade;

/// The media type of Server-Sent Events.
pub const EVENT_STREAM_TYPE: &str = "text/event-stream";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamQuery {
    /// `end` (the default), `start`, an offset or `@MILLISECONDS`.
    from: Option<String>,
    /// The id of the last received event, to resume after it. The `Last-Event-ID` header takes precedence.
    cursor: Option<String>,
    /// Has no effect: every event id begins with the topic's id.
    #[serde(default)]
    #[expect(dead_code, reason = "programs for earlier releases send it")]
    topic_ids: bool,
    partition: Option<i32>,
    /// Filters records like the search parameter of the same name.
    key: Option<String>,
    /// Filters records like the search parameter of the same name.
    message_key: Option<String>,
    /// Filters records like the search parameter of the same name.
    contains: Option<String>,
    /// Filters records like the search parameter of the same name.
    filter: Option<String>,
    /// Filters records like the search parameter of the same name.
    #[serde(default)]
    uncommitted: bool,
    /// Beyond this many records per second, the stream jumps to the end and sends a `skipped` event.
    rate: Option<NonZeroUsize>,
}

impl StreamQuery {
    fn isolation(&self) -> Isolation {
        if self.uncommitted {
            Isolation::ReadUncommitted
        } else {
            Isolation::ReadCommitted
        }
    }
}

/// Streams a topic's records over a WebSocket if the request asks for an upgrade, and otherwise as
/// Server-Sent Events.
pub(crate) async fn stream_records(
    mut call: Call,
    Query(query): Query<StreamQuery>,
) -> Result<Response> {
    let upgrade = ValidatedUpgrade::from_request(&mut call).await?;
    let events = open_event_stream(call, query).await?;
    if let Some(upgrade) = upgrade {
        let messages = events
            .flat_map(stream::iter)
            .map(|(event, id)| format_websocket_message(event, id.as_deref()));
        return Ok(upgrade.send_texts(messages.boxed()));
    }
    Ok(event_stream_response(Body::from_stream(
        events.map(|events| Ok::<_, Infallible>(format_sse(events))),
    )))
}

/// Builds a response whose body is a stream of Server-Sent Events.
pub fn event_stream_response(body: Body) -> Response {
    let mut response = response_with_type(EVENT_STREAM_TYPE, body);
    // Otherwise nginx holds events back.
    set_header(&mut response, "x-accel-buffering", "no");
    response
}

/// Counts a stream against the node's and the user's limits, until the result is dropped. Fails if
/// a limit is reached.
pub fn acquire_stream_permit(call: &Call) -> Result<PoolReservation> {
    let permit = call
        .app
        .stream_permits
        .take(call.agent.caller(), 1, STREAMS_MAX);
    permit.ok_or_else(|| {
        Code::Busy.with_message("This node has too many streams. Try another node, or later.")
    })
}

/// Opens the endless stream of record events for the topic in the path. It resumes at the client's
/// last event id, or else starts at `from`. The first event is `Ready`, and an error ends the
/// stream with a `Failure`.
async fn open_event_stream(call: Call, query: StreamQuery) -> Result<BoxStream<'static, Events>> {
    let permit = acquire_stream_permit(&call)?;
    let isolation = query.isolation();
    let filter = Filter::new(
        query.key,
        query.contains.as_deref(),
        query.filter.as_deref(),
    )?
    .and_message_key(query.message_key);
    let filter = Arc::new(DecodingFilter {
        filter,
        decoder: call.decoder(),
    });
    let reader = TopicReader::for_path_topic(&call, isolation)?;
    let partitions = cursor::partition_indexes(&reader.topic, query.partition)?;
    cursor::check_partition_count(partitions.len())?;

    let last_id = header_text(&call.head.headers, "last-event-id").filter(|id| !id.is_empty());
    let last_id = last_id.or(query.cursor.as_deref());
    let is_recreated = call.gateway().image().had_topic(&reader.topic.name);
    let name_history = if is_recreated {
        TopicName::Reused
    } else {
        TopicName::New
    };
    let resume_point = last_id
        .map(|id| cursor::resume_after(id, &reader.topic, name_history))
        .transpose()?;

    let (positions, epochs) = match resume_point {
        // A partition that the cursor lacks is newer than the cursor, so all its records are new.
        Some((offsets, epochs)) => (
            partitions
                .iter()
                .map(|index| (*index, offsets.get(index).copied().unwrap_or(0)))
                .collect(),
            epochs,
        ),
        None => {
            let current_epoch = |index: &i32| {
                (
                    *index,
                    reader
                        .topic
                        .partition(*index)
                        .map_or(0, |partition| partition.leader_epoch.0),
                )
            };
            let epochs = partitions.iter().map(current_epoch).collect();
            let from = query.from.as_deref();
            (
                reader
                    .resolve_offsets(&partitions, StartPosition::parse("from", from)?)
                    .await?,
                epochs,
            )
        }
    };

    let tail = TopicTail::new(
        TailRequest {
            call,
            reader,
            filter,
            only_partition: query.partition,
            max_rate: query.rate.map(NonZeroUsize::get),
        },
        positions,
        epochs,
    );

    let ready = stream::iter([vec![(StreamEvent::Ready, tail.cursor())]]);
    let later_events = stream::unfold(Some((tail, permit)), |state| async move {
        let (mut tail, permit) = state?;
        Some(match tail.next_events().await {
            Ok(events) => (events, Some((tail, permit))),
            Err(error) => (vec![(StreamEvent::Failure(error), None)], None),
        })
    });
    Ok(ready.chain(later_events).boxed())
}

/// The name of an event, and its data as one line of JSON.
fn event_name_and_data(event: StreamEvent) -> (&'static str, String) {
    match event {
        StreamEvent::Ready => ("ready", "{}".to_owned()),
        StreamEvent::Record(record) => ("record", record),
        StreamEvent::Skipped(records) => ("skipped", json!({ "records": records }).to_string()),
        StreamEvent::Idle => ("idle", "{}".to_owned()),
        StreamEvent::Failure(error) => ("failure", json!(error).to_string()),
    }
}

/// Formats events and their ids as Server-Sent Events.
fn format_sse(events: Events) -> String {
    let mut text = String::new();
    for (event, id) in events {
        let (name, data) = event_name_and_data(event);
        // Records have no name, so that they reach `onmessage`.
        let name = (name != "record").then_some(name);
        text.reserve(data.len() + 64);
        for (field, value) in [
            ("event", name),
            ("id", id.as_deref()),
            ("data", Some(&data)),
        ] {
            if let Some(value) = value {
                // Writing to a `String` cannot fail.
                let _ = writeln!(text, "{field}: {value}");
            }
        }
        text.push('\n');
    }
    text
}

/// Formats an event and its id as the JSON text of a WebSocket message.
fn format_websocket_message(event: StreamEvent, id: Option<&str>) -> String {
    let (name, data) = event_name_and_data(event);
    [
        r#"{"event":""#,
        name,
        r#"","id":"#,
        &json!(id).to_string(),
        r#","data":"#,
        &data,
        "}",
    ]
    .concat()
}
