//! Publishes one message, and takes some from a queue.

use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use broker::access::Action;
use fields::Properties;
use http::error::{Code, Result, invalid};
use http::limits::RECORDS_BYTES_MAX;
use listeners::ConnectionWriter;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::request::{ManagementRequest, json_ok};
use crate::admin::definitions::{json_to_table, parse_definition, table_to_json};
use crate::driver::rpc::Outcome;
use crate::message::Message;
use crate::session::receiver::{Delivery, Receiver};

/// The most messages in one response.
const GET_MESSAGES_MAX: usize = 1_000;

#[derive(Deserialize)]
struct Publish {
    routing_key: String,
    payload: String,
    #[serde(default)]
    payload_encoding: String,
    #[serde(default)]
    properties: Json,
}

/// How a response encodes the body of a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PayloadEncoding {
    /// As a string if the body is UTF-8, and otherwise in Base64.
    Auto,
    Base64,
}

/// The string properties of a message, each with its name in the management API.
fn string_properties<'a, 'b>(
    properties: &'b mut Properties<'a>,
) -> [(&'static str, &'b mut Option<&'a [u8]>); 10] {
    [
        ("content_type", &mut properties.content_type),
        ("content_encoding", &mut properties.content_encoding),
        ("correlation_id", &mut properties.correlation_id),
        ("reply_to", &mut properties.reply_to),
        ("expiration", &mut properties.expiration),
        ("message_id", &mut properties.message_id),
        ("type", &mut properties.kind),
        ("user_id", &mut properties.user_id),
        ("app_id", &mut properties.app_id),
        ("cluster_id", &mut properties.cluster_id),
    ]
}

/// Reads a number. Also accepts a string, which is how older tools write numbers.
fn parse_number(json: &Json) -> Option<u64> {
    json.as_u64().or_else(|| json.as_str()?.parse().ok())
}

/// Describes a delivery in RabbitMQ's JSON. `remaining` is the number of messages behind it in the
/// queue, and the body is truncated to `bytes_max`.
fn delivery_to_json(
    delivery: &Delivery,
    remaining: i64,
    requested_encoding: PayloadEncoding,
    bytes_max: usize,
) -> Json {
    let message = delivery.message();
    let mut parsed = message.parsed_properties();
    let mut properties = json!({
        "headers": parsed.headers.map(|table| table_to_json(table.encoded())),
        "delivery_mode": parsed.delivery_mode, "priority": parsed.priority, "timestamp": parsed.timestamp,
    });
    for (name, text) in string_properties(&mut parsed) {
        properties[name] = json!(text.map(String::from_utf8_lossy));
    }

    if let Some(fields) = properties.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    let body = &message.body[..message.body.len().min(bytes_max)];
    let (payload, encoding) = match str::from_utf8(body) {
        Ok(text) if requested_encoding == PayloadEncoding::Auto => (text.to_owned(), "string"),
        _ => (BASE64_STANDARD.encode(body), "base64"),
    };
    json!({
        "payload_bytes": message.body.len(), "redelivered": delivery.is_redelivered(), "exchange": message.exchange,
        "routing_key": message.key, "message_count": remaining, "properties": properties, "payload": payload, "payload_encoding": encoding,
    })
}

impl ManagementRequest {
    /// Publishes the message in the request's body to an exchange, and responds with whether it was
    /// routed.
    pub(super) async fn publish(&self, vhost: &str, exchange: &str) -> Result<Response> {
        let Publish {
            routing_key: key,
            payload,
            payload_encoding,
            properties: json_properties,
        } = parse_definition(self.body.clone())?;
        let body = match &*payload_encoding {
            "base64" => BASE64_STANDARD.decode(payload).map_err(invalid)?,
            "string" | "" => payload.into_bytes(),
            _ => return Err(invalid("payload_encoding is string or base64")),
        };
        if body.len() > self.agent.gateway().config().amqp.message_bytes_max {
            return Err(
                Code::TooLarge.with_message("The payload is larger than amqp.max.message.bytes.")
            );
        }

        let headers = json_properties["headers"].as_object();
        let byte_property = |name: &str| parse_number(&json_properties[name])?.try_into().ok();
        let table = headers.map(json_to_table);
        let mut properties = Properties {
            headers: table.as_ref().map(fields::TableBuilder::table),
            delivery_mode: byte_property("delivery_mode"),
            priority: byte_property("priority"),
            timestamp: parse_number(&json_properties["timestamp"]),
            ..Properties::default()
        };

        let mut longest_len = headers
            .into_iter()
            .flatten()
            .map(|(name, _)| name.len())
            .fold(key.len(), usize::max);
        for (name, text) in string_properties(&mut properties) {
            *text = json_properties[name].as_str().map(str::as_bytes);
            longest_len = longest_len.max(text.map_or(0, <[u8]>::len));
        }

        if longest_len > u8::MAX.into() {
            return Err(invalid(
                "A key, a property or the name of a header has at most 255 bytes.",
            ));
        }

        let message = Message {
            exchange,
            key: &key,
            properties: properties.encode().into(),
            body: &body,
            ..Message::default()
        };
        Ok(json_ok(
            json!({ "routed": self.agent.publish_and_confirm(vhost, &message).await? }),
        ))
    }

    /// Handles `POST /api/queues/VHOST/NAME/get`: takes messages from a queue, and settles them as
    /// `ackmode` says. Requeued messages do not count against a delivery limit.
    pub(super) async fn get_messages(&self, vhost: &str, queue: &str) -> Result<Response> {
        let outcome = match self.body["ackmode"].as_str().unwrap_or_default() {
            "ack_requeue_true" | "reject_requeue_true" => Outcome::Release,
            "ack_requeue_false" => Outcome::Accept,
            "reject_requeue_false" => Outcome::Reject,
            _ => {
                return Err(invalid(
                    "ackmode is ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false",
                ));
            }
        };

        let count =
            parse_number(&self.body["count"]).ok_or_else(|| invalid("count is a number"))?;
        let bytes_max = parse_number(&self.body["truncate"])
            .and_then(|truncate_at| truncate_at.try_into().ok())
            .unwrap_or(usize::MAX);
        let encoding = match self.body["encoding"].as_str() {
            Some("base64") => PayloadEncoding::Base64,
            _ => PayloadEncoding::Auto,
        };
        let connection = self.agent.connect_as_operator(vhost)?;
        let mut messages = Vec::new();
        let mut bytes = 0;
        connection.authorized_queue(queue, Action::Read)?;

        let mut receiver = Receiver::new(connection, ConnectionWriter::default());
        for _ in 0..count {
            // `false`: the messages stay unsettled until `outcome` is applied below.
            let Some((delivery, remaining)) = receiver.get(queue, false).await? else {
                break;
            };
            if messages.len() == GET_MESSAGES_MAX || bytes >= RECORDS_BYTES_MAX {
                // A shorter response would look like the end of the queue.
                receiver.settle(0..=u64::MAX, Outcome::Release, None);
                drop(receiver.close().await);
                return Err(invalid(format_args!(
                    "One answer holds at most {GET_MESSAGES_MAX} messages and about {RECORDS_BYTES_MAX} bytes. Nothing was taken; ask for a count of at most {}.",
                    messages.len()
                )));
            }
            messages.push(delivery_to_json(&delivery, remaining, encoding, bytes_max));
            bytes += delivery.record_bytes().len();
        }

        receiver.settle(0..=u64::MAX, outcome, None);
        // The settlements may have taken effect even if closing fails, so the caller gets the
        // messages in any case.
        drop(receiver.close().await);
        Ok(json_ok(messages))
    }
}
