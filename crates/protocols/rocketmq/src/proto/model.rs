//! The parts that several calls share: names, routes, messages and settings.

use std::collections::BTreeMap;

use bytes::Bytes;

/// A duration, or a time since 1970.
#[derive(Clone, prost::Message)]
pub(crate) struct Time {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

/// A topic or a group.
#[derive(Clone, prost::Message)]
pub(crate) struct Name {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub name: String,
}

/// A broker. Its endpoints are the client's own, so they stay encoded.
#[derive(Clone, prost::Message)]
pub(crate) struct Node {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub endpoints: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct MessageQueue {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(int32, tag = "2")]
    pub id: i32,
    #[prost(int32, tag = "3")]
    pub permission: i32,
    #[prost(message, required, tag = "4")]
    pub broker: Node,
    #[prost(int32, repeated, tag = "5")]
    pub accepted_types: Vec<i32>,
}

/// A [`MessageQueue`] in a request.
#[derive(Clone, prost::Message)]
pub(crate) struct QueueName {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(int32, tag = "2")]
    pub id: i32,
}

#[derive(Clone, prost::Message)]
pub(crate) struct FilterExpression {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub expression: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Digest {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub checksum: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct DeadLetterOrigin {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(string, tag = "2")]
    pub message_id: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct SystemProperties {
    #[prost(string, optional, tag = "1")]
    pub tag: Option<String>,
    #[prost(string, repeated, tag = "2")]
    pub keys: Vec<String>,
    #[prost(string, tag = "3")]
    pub message_id: String,
    #[prost(message, required, tag = "4")]
    pub body_digest: Digest,
    #[prost(int32, tag = "5")]
    pub body_encoding: i32,
    #[prost(int32, tag = "6")]
    pub message_type: i32,
    #[prost(message, required, tag = "7")]
    pub born_at: Time,
    #[prost(string, tag = "8")]
    pub born_host: String,
    #[prost(message, optional, tag = "9")]
    pub stored_at: Option<Time>,
    #[prost(message, optional, tag = "11")]
    pub deliver_at: Option<Time>,
    #[prost(string, optional, tag = "12")]
    pub receipt_handle: Option<String>,
    #[prost(int32, tag = "13")]
    pub queue_id: i32,
    #[prost(int64, optional, tag = "14")]
    pub queue_offset: Option<i64>,
    #[prost(message, optional, tag = "15")]
    pub invisible_for: Option<Time>,
    #[prost(int32, optional, tag = "16")]
    pub delivery_attempt: Option<i32>,
    #[prost(string, optional, tag = "17")]
    pub message_group: Option<String>,
    #[prost(string, optional, tag = "18")]
    pub trace_context: Option<String>,
    #[prost(message, optional, tag = "19")]
    pub first_check_after: Option<Time>,
    #[prost(message, optional, tag = "20")]
    pub dead_letter_origin: Option<DeadLetterOrigin>,
    #[prost(string, optional, tag = "21")]
    pub lite_topic: Option<String>,
    #[prost(int32, optional, tag = "22")]
    pub priority: Option<i32>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Message {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(btree_map = "string, string", tag = "2")]
    pub properties: BTreeMap<String, String>,
    #[prost(message, required, tag = "3")]
    pub system: SystemProperties,
    #[prost(bytes = "bytes", tag = "4")]
    pub body: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct ExponentialBackoff {
    #[prost(message, required, tag = "1")]
    pub initial: Time,
    #[prost(message, required, tag = "2")]
    pub max: Time,
    #[prost(float, tag = "3")]
    pub multiplier: f32,
}

#[derive(Clone, prost::Message)]
pub(crate) struct ListedBackoff {
    #[prost(message, repeated, tag = "1")]
    pub delays: Vec<Time>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct RetryPolicy {
    #[prost(int32, tag = "1")]
    pub attempts_max: i32,
    #[prost(message, optional, tag = "2")]
    pub exponential: Option<ExponentialBackoff>,
    #[prost(message, optional, tag = "3")]
    pub listed: Option<ListedBackoff>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Publishing {
    #[prost(message, repeated, tag = "1")]
    pub topics: Vec<Name>,
    #[prost(int32, tag = "2")]
    pub body_bytes_max: i32,
    #[prost(bool, tag = "3")]
    pub validates_type: bool,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Subscription {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(bool, optional, tag = "3")]
    pub is_fifo: Option<bool>,
    #[prost(int32, optional, tag = "4")]
    pub batch_size: Option<i32>,
    #[prost(message, optional, tag = "5")]
    pub long_poll: Option<Time>,
    #[prost(int32, optional, tag = "6")]
    pub lite_topics_max: Option<i32>,
    #[prost(int32, optional, tag = "7")]
    pub lite_name_bytes_max: Option<i32>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Metrics {
    #[prost(bool, tag = "1")]
    pub is_on: bool,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Settings {
    #[prost(int32, optional, tag = "1")]
    pub client_type: Option<i32>,
    #[prost(message, optional, tag = "3")]
    pub retry_policy: Option<RetryPolicy>,
    #[prost(message, optional, tag = "5")]
    pub publishing: Option<Publishing>,
    #[prost(message, optional, tag = "6")]
    pub subscription: Option<Subscription>,
    #[prost(message, required, tag = "8")]
    pub metrics: Metrics,
}
