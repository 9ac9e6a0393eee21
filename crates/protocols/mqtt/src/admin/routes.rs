//! MQTT: sessions, retained messages, and publishing.

use crate::agent::MqttAgent;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use broker::access::Action;
use http::api::page::page_limit;
use http::call::Call;
use http::error::{Result, invalid};
use http::exchange::{Json, Query};
use http::routes::{RequiredAccess, Route, route};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::machine::{Message, RetainedMessage, ShardStats, Summary};

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    use Action::{Alter, Describe};
    use RequiredAccess::{Cluster, Authenticated};
    vec![
        route("GET mqtt", Cluster(Describe), overview, "Counts MQTT sessions and retained messages, and lists the topic mappings"),
        route("GET mqtt/sessions", Cluster(Describe), sessions, "Lists MQTT sessions"),
        route("GET mqtt/sessions/{client}", Cluster(Describe), session, "Describes an MQTT session and its subscriptions"),
        route("DELETE mqtt/sessions/{client}", Cluster(Alter), delete, "Disconnects an MQTT client and deletes its session"),
        route("DELETE mqtt/sessions/{client}/connection", Cluster(Alter), disconnect, "Disconnects an MQTT client"),
        route("GET mqtt/names", Cluster(Describe), names, "Lists one level of the MQTT topics that have retained messages"),
        route("GET mqtt/retained", Authenticated, retained, "Lists retained messages, if the caller may subscribe to the filter"),
        route("POST mqtt/messages", Authenticated, publish, "Publishes a message, if the caller may write to its MQTT topic"),
    ]
}

fn agent(call: &Call) -> MqttAgent {
    MqttAgent::new(call.agent.clone())
}

#[derive(Serialize, JsonSchema)]
struct Mqtt {
    sessions: usize,
    connected: usize,
    shared_subscriptions: usize,
    retained: usize,
    retained_bytes: usize,
    /// The MQTT topic mappings, longest prefix first.
    rules: Vec<MqttRule>,
}

#[derive(Serialize, JsonSchema)]
struct MqttRule {
    prefix: String,
    topic: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Clients {
    /// A prefix that the client ids must have.
    #[serde(default)]
    prefix: String,
    /// The cursor from the previous page.
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}s")]
struct Part<T> {
    items: Vec<T>,
    /// The cursor for the next page. Null on the last page.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct MqttSession {
    client: String,
    /// The node that the client is connected to. Null while the client is offline.
    node: Option<i32>,
    /// When the client connected or disconnected.
    since: i64,
    user: String,
    address: String,
    version: &'static str,
    /// How long the session is kept after a disconnect. Null means that it never expires.
    expiry_seconds: Option<u32>,
    subscription_count: usize,
    /// The MQTT topic of the client's will.
    will: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct MqttSessionDetails {
    #[serde(flatten)]
    session: MqttSession,
    subscriptions: Vec<MqttSubscription>,
}

#[derive(Serialize, JsonSchema)]
struct MqttSubscription {
    filter: String,
    qos: u8,
    no_local: bool,
    retain_as_published: bool,
    id: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PrefixQuery {
    /// Empty for the top level, or MQTT topic levels with a trailing slash.
    #[serde(default)]
    prefix: String,
}

#[derive(Serialize, JsonSchema)]
struct MqttNames {
    /// The prefixes that are one level longer.
    prefixes: Vec<String>,
    /// The retained messages on this level, with at most 256 bytes of each payload.
    messages: Vec<MqttMessage>,
    /// Whether the level has more MQTT topics than this response lists.
    has_more: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Selection {
    /// `#` by default.
    filter: Option<String>,
    /// The cursor from the previous page.
    #[serde(default)]
    cursor: String,
}

/// A payload that is not UTF-8 is null, and its bytes are in `payload_base64`.
#[derive(Serialize, JsonSchema)]
struct MqttMessage {
    name: String,
    qos: u8,
    timestamp: i64,
    bytes: usize,
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewMqttMessage {
    name: String,
    /// With `retain`, an empty payload deletes the retained message.
    payload: Option<String>,
    payload_base64: Option<String>,
    /// 1 by default.
    #[schemars(range(max = 2))]
    qos: Option<u8>,
    #[serde(default)]
    retain: bool,
}

impl From<Summary> for MqttSession {
    fn from(summary: Summary) -> MqttSession {
        MqttSession {
            client: summary.client.to_string(),
            node: summary.holder.map(|holder| holder.node),
            since: summary.since_ms,
            user: summary.peer.user().to_owned(),
            address: summary.peer.address.to_string(),
            version: summary.peer.version(),
            expiry_seconds: Some(summary.expiry_seconds).filter(|seconds| *seconds != u32::MAX),
            subscription_count: summary.subscriptions,
            will: summary.will,
        }
    }
}

/// Converts a retained message for the API. `bytes` is the size of the whole payload, of which the
/// message may have only the start.
fn to_api_message(
    RetainedMessage {
        timestamp, message, ..
    }: RetainedMessage,
    bytes: usize,
) -> MqttMessage {
    let Message {
        name, payload, qos, ..
    } = message;
    let text = match str::from_utf8(&payload) {
        // The beginning of a payload can end inside a character.
        Err(error) if bytes > payload.len() && error.error_len().is_none() => {
            str::from_utf8(&payload[..error.valid_up_to()]).ok()
        }
        text => text.ok(),
    };
    let payload_base64 = text.is_none().then(|| STANDARD.encode(&payload));
    MqttMessage {
        name,
        qos,
        timestamp,
        bytes,
        payload: text.map(str::to_owned),
        payload_base64,
    }
}

/// Responds with the numbers of sessions and retained messages, and with the topic mappings.
async fn overview(call: Call, (): ()) -> Result<Json<Mqtt>> {
    let ShardStats {
        sessions,
        connected,
        shares,
        retained,
        retained_bytes,
    } = agent(&call).count_sessions().await?;
    let rules = agent(&call)
        .topic_mappings()?
        .into_iter()
        .map(|(prefix, topic)| MqttRule { prefix, topic })
        .collect();
    Ok(Json(Mqtt {
        sessions,
        connected,
        shared_subscriptions: shares,
        retained,
        retained_bytes,
        rules,
    }))
}

/// Lists one page of sessions. The cursor is the client id of the last one, if more follow.
async fn sessions(call: Call, Query(query): Query<Clients>) -> Result<Json<Part<MqttSession>>> {
    let count = page_limit(query.limit, 100)?;
    let mut summaries = agent(&call)
        .sessions(&query.prefix, &query.cursor, count + 1)
        .await?;
    let has_more = summaries.len() > count;
    summaries.truncate(count);
    let cursor = if has_more {
        summaries.last().map(|summary| summary.client.to_string())
    } else {
        None
    };
    Ok(Json(Part {
        items: summaries.into_iter().map(MqttSession::from).collect(),
        cursor,
    }))
}

async fn session(call: Call, (): ()) -> Result<Json<MqttSessionDetails>> {
    let (summary, subscriptions) = agent(&call).session(call.path_param("client")).await?;
    let subscriptions = subscriptions.iter().map(|subscription| MqttSubscription {
        filter: subscription.text(),
        qos: subscription.qos,
        no_local: subscription.skips_own,
        retain_as_published: subscription.keeps_retain,
        id: subscription.id,
    });
    Ok(Json(MqttSessionDetails {
        session: summary.into(),
        subscriptions: subscriptions.collect(),
    }))
}

async fn delete(call: Call, (): ()) -> Result<()> {
    Ok(agent(&call)
        .delete_session(call.path_param("client"))
        .await?)
}

async fn disconnect(call: Call, (): ()) -> Result<()> {
    Ok(agent(&call).disconnect(call.path_param("client")).await?)
}

/// Lists one level of the tree of retained messages: the messages directly under a prefix, and the
/// longer prefixes.
async fn names(
    call: Call,
    Query(PrefixQuery { prefix }): Query<PrefixQuery>,
) -> Result<Json<MqttNames>> {
    if !prefix.is_empty() && !prefix.ends_with('/') {
        return Err(invalid("A prefix ends with a slash."));
    }

    let (branches, has_more) = agent(&call).branches(&prefix).await?;
    let mut prefixes = Vec::new();
    let mut messages = Vec::new();
    for branch in branches {
        match branch.kept {
            Some((retained, bytes)) => messages.push(to_api_message(retained, bytes)),
            None => prefixes.push(branch.path),
        }
    }
    Ok(Json(MqttNames {
        prefixes,
        messages,
        has_more,
    }))
}

async fn retained(call: Call, Query(query): Query<Selection>) -> Result<Json<Part<MqttMessage>>> {
    let page = agent(&call)
        .retained(query.filter.as_deref().unwrap_or("#"), &query.cursor)
        .await?;
    let items = page.found.into_iter().map(|retained| {
        let payload_bytes = retained.message.payload.len();
        to_api_message(retained, payload_bytes)
    });
    Ok(Json(Part {
        items: items.collect(),
        cursor: page.resume,
    }))
}

/// Publishes one message, whose payload is given as text or as Base64. The default QoS is 1.
async fn publish(call: Call, Json(body): Json<NewMqttMessage>) -> Result<()> {
    let payload = match (body.payload, body.payload_base64) {
        (Some(text), None) => text.into_bytes(),
        (None, Some(text)) => STANDARD
            .decode(text)
            .map_err(|_| invalid("payload_base64 is not Base64."))?,
        _ => return Err(invalid("Give either payload or payload_base64.")),
    };

    let name = body.name;
    let qos = body.qos.unwrap_or(1);
    let is_retained = body.retain;
    Ok(agent(&call)
        .publish(&Message {
            name,
            payload: payload.into(),
            qos,
            is_retained,
            ..Message::default()
        })
        .await?)
}
