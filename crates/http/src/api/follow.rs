//! Streams a topic as Server-Sent Events or over a WebSocket. Both carry the same events and ids.

use std::convert::Infallible;
use std::fmt::Write;
use std::num::NonZeroUsize;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use broker::security::Portion;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::call::Call;
use crate::error::{Code, Result};
use crate::exchange::Query;
use crate::limits::STREAMS_MAX;
use crate::reading::cursor::{self, Origin, TopicName};
use crate::reading::fetch::Source;
use crate::reading::filter::Selector;
use crate::reading::filter::tree::Filter;
use crate::reading::tail::{Event, Events, Plan, Tail};
use crate::response::{header, set, typed};
use crate::websocket::Upgrade;

/// The media type of Server-Sent Events.
pub const EVENTS: &str = "text/event-stream";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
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

/// Streams a topic's records over a WebSocket if the request asks for an upgrade, and otherwise as Server-Sent Events.
pub(crate) async fn follow(mut call: Call, Query(wanted): Query<Wanted>) -> Result<Response> {
    let upgrade = Upgrade::of(&mut call).await?;
    let events = open(call, wanted).await?;
    if let Some(upgrade) = upgrade {
        let messages =
            events.flat_map(stream::iter).map(|(event, id)| as_message(event, id.as_deref()));
        return Ok(upgrade.send(messages.boxed()));
    }
    Ok(event_stream(Body::from_stream(events.map(|it| Ok::<_, Infallible>(as_text(it))))))
}

/// Builds a response whose body is a stream of Server-Sent Events.
pub fn event_stream(body: Body) -> Response {
    let mut response = typed(EVENTS, body);
    // Otherwise nginx holds events back.
    set(&mut response, "x-accel-buffering", "no");
    response
}

/// Counts a stream against the node's and the user's limits, until the result is dropped. Fails if a limit is reached.
pub fn stream_place(call: &Call) -> Result<Portion> {
    let permit = call.app.streams.take(call.agent.caller(), 1, STREAMS_MAX);
    permit.ok_or_else(|| {
        Code::Busy.says("This node has too many streams. Try another node, or later.")
    })
}

/// Opens the stream of events for the topic in the path. It resumes at the client's last event id, or else starts at `from`.
async fn open(call: Call, wanted: Wanted) -> Result<BoxStream<'static, Events>> {
    let permit = stream_place(&call)?;
    let filter = Filter::new(wanted.key, wanted.contains.as_deref(), wanted.filter.as_deref())?
        .and_message_key(wanted.message_key);
    let filter = Arc::new(Selector { filter, decoder: call.decoder() });
    let source = Source::of(&call, wanted.uncommitted)?;
    let partitions = cursor::partitions(&source.topic, wanted.partition)?;
    cursor::check_count(partitions.len())?;

    let last_id = header(&call.head.headers, "last-event-id").filter(|it| !it.is_empty());
    let last_id = last_id.or(wanted.cursor.as_deref());
    let is_recreated = call.gateway().image().had_topic(&source.topic.name);
    let name = if is_recreated { TopicName::Reused } else { TopicName::New };
    let known = last_id.map(|id| cursor::resume_after(id, &source.topic, name)).transpose()?;

    let (positions, epochs) = match known {
        // A partition that the cursor lacks is newer than the cursor, so all its records are new.
        Some((known, epochs)) => (
            partitions.iter().map(|it| (*it, known.get(it).copied().unwrap_or(0))).collect(),
            epochs,
        ),
        None => {
            let last =
                |it: &i32| (*it, source.topic.partition(*it).map_or(0, |it| it.leader_epoch.0));
            let epochs = partitions.iter().map(last).collect();
            let from = wanted.from.as_deref();
            (source.locate(&partitions, Origin::parse("from", from)?).await?, epochs)
        }
    };

    let tail = Tail::new(
        Plan {
            call,
            source,
            filter,
            only: wanted.partition,
            rate: wanted.rate.map(NonZeroUsize::get),
        },
        positions,
        epochs,
    );

    let ready = stream::iter([vec![(Event::Ready, tail.cursor())]]);
    let rest = stream::unfold(Some((tail, permit)), |state| async move {
        let (mut tail, permit) = state?;
        Some(match tail.next().await {
            Ok(events) => (events, Some((tail, permit))),
            Err(error) => (vec![(Event::Failure(error), None)], None),
        })
    });
    Ok(ready.chain(rest).boxed())
}

/// The name of an event, and its data as one line of JSON.
fn parts(event: Event) -> (&'static str, String) {
    match event {
        Event::Ready => ("ready", "{}".to_owned()),
        Event::Record(record) => ("record", record),
        Event::Skipped(records) => ("skipped", json!({ "records": records }).to_string()),
        Event::Idle => ("idle", "{}".to_owned()),
        Event::Failure(error) => ("failure", json!(error).to_string()),
    }
}

/// Formats events and their ids as Server-Sent Events.
fn as_text(events: Events) -> String {
    let mut text = String::new();
    for (event, id) in events {
        let (name, data) = parts(event);
        // Records have no name, so that they reach `onmessage`.
        let name = (name != "record").then_some(name);
        text.reserve(data.len() + 64);
        for (field, value) in [("event", name), ("id", id.as_deref()), ("data", Some(&data))] {
            if let Some(value) = value {
                let _ = writeln!(text, "{field}: {value}");
            }
        }
        text.push('\n');
    }
    text
}

fn as_message(event: Event, id: Option<&str>) -> String {
    let (name, data) = parts(event);
    [r#"{"event":""#, name, r#"","id":"#, &json!(id).to_string(), r#","data":"#, &data, "}"]
        .concat()
}
