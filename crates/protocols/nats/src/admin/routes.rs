//! Services: their declarations, instances and actors, a call as a POST, and a subscription as
//! Server-Sent Events.

use crate::agent::NatsAgent;
use broker::access::Action;
use http::api::follow::EVENT_STREAM_TYPE;
use http::routes::{RequiredAccess, Route, route};
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use env::clock::timeout;
use futures_util::{StreamExt, stream};
use gateway::Kind;
use http::api::follow::{acquire_stream_permit, event_stream_response};
use http::api::page::All;
use http::api::page::page_limit;
use http::call::Call;
use http::error::{Code, Error, Result, invalid};
use http::exchange::{Input, Json, Query, parse_query};
use http::operation::Operation;
use http::response::{BINARY, JSON, header_text, json_text, response_with_type, set_header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use subjects::OwnedMessage;
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::{Keyed, Mode, Per};

use super::instances::Instance;
use super::{LiveActor, Service, StoredData, buckets};
use crate::session::connectionless::Reply;

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    use Action::{Alter, Describe};
    use RequiredAccess::{Cluster, Authenticated};
    vec![
        route("GET services", Cluster(Describe), list, "Lists the declared services"),
        route("PUT services/{pattern}", Cluster(Alter), declare, "Declares a service, or changes its options"),
        route("DELETE services/{pattern}", Cluster(Alter), delete, "Deletes the declaration of a service"),
        route("GET services/{pattern}/actors", Cluster(Describe), actors, "Lists the busiest live actors"),
        route("GET service-instances", Cluster(Describe), instances, "Lists the service instances that respond to the NATS services API"),
        route("GET buckets/{bucket}/keys", Authenticated, buckets::keys, "Lists the keys of a key-value bucket, if the caller may read its topic"),
        route("POST call/{subject}", Authenticated, call, "Sends a request, if the caller may write its subject; 503 if it did not run, 504 if the outcome is unknown").calls_service(),
        route("GET subscribe/{filter}", Authenticated, subscribe, "Streams messages as Server-Sent Events, if the caller may read the filter").produces(EVENT_STREAM_TYPE),
    ]
}

fn nats_agent(call: &Call) -> NatsAgent {
    NatsAgent::new(call.agent.clone())
}

/// The longest wait for a reply, which is below the limit of a handler.
const WAIT_MS_MAX: u64 = 100_000;
/// A stream sends an event this often, so that proxies keep it and a lost client is noticed.
const IDLE_PERIOD: Duration = Duration::from_secs(15);

/// The kind of service behind a subject pattern. Times are in milliseconds, and omitted times use their defaults.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
enum Declaration {
    /// One actor for each token at the pattern's first `*`.
    Keyed(ActorOptions),
    /// One actor for the whole pattern.
    Serial(ActorOptions),
    /// One actor for each connection that calls.
    PerSession(ActorOptions),
    /// One computation for all subscribers of a subject.
    Timed {
        every_ms: u64,
        #[serde(default)]
        mute_empty: bool,
    },
    /// Events that are stored in a topic.
    Stored { topic: String },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ActorOptions {
    #[serde(default)]
    durable: bool,
    idle_ms: Option<u64>,
    timeout_ms: Option<u64>,
    mailbox: Option<u32>,
}

#[derive(Serialize, JsonSchema)]
struct DeclaredService {
    pattern: String,
    declaration: Declaration,
    /// The connections that subscribe to it in a queue group.
    workers: usize,
    /// Its live actors, or its running timers.
    live: u64,
    /// The calls that wait or run.
    waiting: u64,
    /// The service's calls, ticks or stored events. The count of a node or partition resets when the node restarts or the partition moves.
    calls: u64,
    errors: u64,
    calls_per_second: f64,
    errors_per_second: f64,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Deletion {
    /// Also deletes the states and reminders of the service's actors.
    #[serde(default)]
    purge: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Busiest {
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct CallQuery {
    /// How long to wait for the reply: 10,000 by default, and at most 100,000.
    wait_ms: Option<u64>,
}

/// The payload of a call.
struct Request(CallQuery, Bytes);

impl Input for Request {
    fn read(head: &Parts, body: Bytes) -> Result<Request> {
        Ok(Request(parse_query(head)?, body))
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_query(CallQuery::json_schema);
        operation.takes_bytes();
    }
}

impl From<Declaration> for Mode {
    fn from(declaration: Declaration) -> Mode {
        let (per, options) = match declaration {
            Declaration::Keyed(options) => (Per::Key, options),
            Declaration::Serial(options) => (Per::Service, options),
            Declaration::PerSession(options) => (Per::Session, options),
            Declaration::Timed {
                every_ms,
                mute_empty,
            } => {
                return Mode::Timed {
                    every_ms,
                    mutes_empty: mute_empty,
                };
            }
            Declaration::Stored { topic } => return Mode::Bound(topic.into()),
        };
        Mode::Keyed(Keyed::with(
            per,
            options.durable,
            options.idle_ms,
            options.timeout_ms,
            options.mailbox,
        ))
    }
}

impl From<Mode> for Declaration {
    fn from(mode: Mode) -> Declaration {
        match mode {
            Mode::Keyed(Keyed {
                per,
                is_durable,
                idle_ms,
                timeout_ms,
                mailbox,
            }) => {
                let options = ActorOptions {
                    durable: is_durable,
                    idle_ms: Some(idle_ms),
                    timeout_ms: Some(timeout_ms),
                    mailbox: Some(mailbox),
                };
                match per {
                    Per::Key => Declaration::Keyed(options),
                    Per::Service => Declaration::Serial(options),
                    Per::Session => Declaration::PerSession(options),
                }
            }
            Mode::Timed {
                every_ms,
                mutes_empty,
            } => Declaration::Timed {
                every_ms,
                mute_empty: mutes_empty,
            },
            Mode::Bound(topic) => Declaration::Stored {
                topic: topic.to_string(),
            },
        }
    }
}

/// Lists the declared services, with their workers and their counts of calls.
async fn list(call: Call, (): ()) -> Result<Json<All<DeclaredService>>> {
    let to_response = |Service {
                           pattern,
                           mode,
                           workers,
                           live,
                           waiting,
                           calls,
                           errors,
                           calls_per_second,
                           errors_per_second,
                       }| {
        let pattern = str::to_owned(&pattern);
        let declaration = mode.into();
        DeclaredService {
            pattern,
            declaration,
            workers,
            live,
            waiting,
            calls,
            errors,
            calls_per_second,
            errors_per_second,
        }
    };
    Ok(Json(All {
        items: nats_agent(&call)
            .services()
            .await?
            .into_iter()
            .map(to_response)
            .collect(),
    }))
}

async fn declare(call: Call, Json(declaration): Json<Declaration>) -> Result<()> {
    Ok(nats_agent(&call)
        .declare_service(call.path_param("pattern"), declaration.into())
        .await?)
}

async fn delete(call: Call, Query(Deletion { purge }): Query<Deletion>) -> Result<()> {
    let stored_data = if purge {
        StoredData::Purge
    } else {
        StoredData::Keep
    };
    Ok(nats_agent(&call)
        .delete_service(call.path_param("pattern"), stored_data)
        .await?)
}

async fn actors(call: Call, Query(query): Query<Busiest>) -> Result<Json<All<LiveActor>>> {
    Ok(Json(All {
        items: nats_agent(&call)
            .live_actors(call.path_param("pattern"), page_limit(query.limit, 100)?)
            .await?,
    }))
}

async fn instances(call: Call, (): ()) -> Result<Json<All<Instance>>> {
    Ok(Json(All {
        items: nats_agent(&call).service_instances().await?,
    }))
}

/// Sends the body as a request to a subject, and answers with the reply. An idempotency key becomes
/// the message's id.
async fn call(call: Call, Request(CallQuery { wait_ms }, body): Request) -> Result<Response> {
    let wait_ms = Some(wait_ms.unwrap_or(10_000)).filter(|ms| (1..=WAIT_MS_MAX).contains(ms));
    let reply_timeout = Duration::from_millis(
        wait_ms.ok_or_else(|| invalid("wait_ms lies between 1 and 100000."))?,
    );
    let key = ["idempotency-key", "nats-msg-id"]
        .into_iter()
        .find_map(|name| header_text(&call.head.headers, name));
    if key.is_some_and(|key| !(1..=256).contains(&key.len())) {
        return Err(invalid(
            "An Idempotency-Key or a Nats-Msg-Id has 1 to 256 ASCII characters.",
        ));
    }

    let header_block = HeaderBlockBuilder::default().with_optional(
        "Content-Type",
        header_text(&call.head.headers, "content-type"),
    );
    match nats_agent(&call)
        .request(
            call.path_param("subject"),
            header_block.with_optional(headers::MESSAGE_ID, key),
            &body,
            reply_timeout,
        )
        .await
    {
        Ok(reply) => Ok(to_http_response(reply)),
        Err(error) if error.is(Kind::TimedOut) => Err(Code::TimedOut.with_message(error.message)),
        Err(error) => Err(error.into()),
    }
}

/// Turns a worker's reply into an HTTP response. The worker chooses the status of its errors, but
/// 401, 503 and 504 become 502, because they would look like the broker's own.
fn to_http_response(
    Reply {
        headers: reply_headers,
        payload,
    }: Reply,
) -> Response {
    let code = headers::get(&reply_headers, headers::ERROR_CODE);
    let status = code.map(|code| {
        code.parse::<u16>()
            .ok()
            .filter(|code| (400..600).contains(code) && ![401, 503, 504].contains(code))
            .unwrap_or(502)
    });

    let mut response = match status {
        Some(_) if payload.is_empty() => Code::ServiceFailed
            .with_message(headers::get(&reply_headers, headers::ERROR).unwrap_or_default())
            .respond(),
        _ => {
            let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(&payload).is_ok();
            let guessed_type = if is_json {
                JSON
            } else if str::from_utf8(&payload).is_ok() {
                "text/plain; charset=utf-8"
            } else {
                BINARY
            };

            let mut response = response_with_type(guessed_type, payload.into());
            // A worker must not serve a page under the console's origin.
            let is_media = |content_type: &&str| {
                ["image/", "audio/", "video/"].iter().any(|kind| content_type.starts_with(kind))
                    // These characters would let through a type that can run scripts, such as
                    // `image/svg+xml`, or a list of types.
                    && !content_type.contains(['+', ','])
            };
            headers::get(&reply_headers, "Content-Type")
                .filter(is_media)
                .inspect(|content_type| set_header(&mut response, "content-type", content_type));
            response
        }
    };

    headers::get(&reply_headers, headers::ERROR)
        .inspect(|text| set_header(&mut response, "nats-service-error", text));
    *response.status_mut() = status
        .and_then(|code| StatusCode::from_u16(code).ok())
        .unwrap_or(StatusCode::OK);
    response
}

/// Streams the messages that match a filter as server-sent events. The stream ends with the first
/// failure.
async fn subscribe(call: Call, (): ()) -> Result<Response> {
    let state = (
        acquire_stream_permit(&call)?,
        nats_agent(&call)
            .subscribe(call.path_param("filter"))
            .await?,
    );
    let events = stream::unfold(Some(state), |state| async move {
        let (stream_permit, mut subscription) = state?;
        let text = match timeout(IDLE_PERIOD, subscription.next()).await {
            Some(Ok(messages)) => messages
                .iter()
                .map(|message| format!("data: {}\n\n", json_text(&to_event_json(message))))
                .collect(),
            Some(Err(error)) => {
                return Some((
                    format!("event: failure\ndata: {}\n\n", json!(Error::from(error))),
                    None,
                ));
            }
            None => "event: idle\ndata: {}\n\n".to_owned(),
        };
        Some((text, Some((stream_permit, subscription))))
    });
    let ready = stream::iter(["event: ready\ndata: {}\n\n".to_owned()]);
    Ok(event_stream_response(Body::from_stream(
        ready.chain(events).map(Ok::<_, Infallible>),
    )))
}

/// Converts a NATS message to the JSON of a server-sent event. A payload that is not UTF-8 is in
/// `payload_base64`.
fn to_event_json(message: &OwnedMessage) -> Value {
    let lossy = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let header_map: Map<String, Value> = headers::entries(&message.headers)
        .map(|(name, value)| (lossy(name), lossy(value).into()))
        .collect();
    let mut event = json!({"subject": message.subject, "headers": header_map});
    match str::from_utf8(&message.payload) {
        Ok(text) => event["payload"] = text.into(),
        Err(_) => {
            event["payload_base64"] = base64::Engine::encode(
                &base64::engine::general_purpose::STANDARD,
                &message.payload,
            )
            .into();
        }
    }
    event
}
