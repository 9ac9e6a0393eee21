//! Requests and responses. A unary response lacks its status here: that is field 1 of all of them,
//! and [`crate::dispatch`] puts it in front.

use bytes::Bytes;

use super::model::{FilterExpression, Message, MessageQueue, Name, QueueName, Settings, Time};
use crate::status::Status;

/// The beginning of every unary response.
#[derive(Clone, prost::Message)]
pub(crate) struct Outcome {
    #[prost(message, required, tag = "1")]
    pub status: Status,
}

#[derive(Clone, prost::Message)]
pub(crate) struct RouteRequest {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(bytes = "bytes", tag = "2")]
    pub endpoints: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct RouteResponse {
    #[prost(message, repeated, tag = "2")]
    pub queues: Vec<MessageQueue>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct AssignmentRequest {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(message, required, tag = "2")]
    pub group: Name,
    #[prost(bytes = "bytes", tag = "3")]
    pub endpoints: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Assignment {
    #[prost(message, required, tag = "1")]
    pub queue: MessageQueue,
}

#[derive(Clone, prost::Message)]
pub(crate) struct AssignmentResponse {
    #[prost(message, repeated, tag = "2")]
    pub assignments: Vec<Assignment>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct SendRequest {
    #[prost(message, repeated, tag = "1")]
    pub messages: Vec<Message>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct SendResultEntry {
    #[prost(message, required, tag = "1")]
    pub status: Status,
    #[prost(string, tag = "2")]
    pub message_id: String,
    #[prost(string, tag = "3")]
    pub transaction_id: String,
    #[prost(int64, tag = "4")]
    pub offset: i64,
    #[prost(string, tag = "5")]
    pub recall_handle: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct SendResponse {
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<SendResultEntry>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct ReceiveRequest {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(message, required, tag = "2")]
    pub queue: QueueName,
    #[prost(message, required, tag = "3")]
    pub filter: FilterExpression,
    #[prost(int32, tag = "4")]
    pub batch_size: i32,
    #[prost(message, required, tag = "5")]
    pub invisible_for: Time,
    #[prost(bool, tag = "6")]
    pub auto_renew: bool,
    #[prost(message, optional, tag = "7")]
    pub long_poll: Option<Time>,
    #[prost(string, tag = "8")]
    pub attempt_id: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct ReceiveResponse {
    #[prost(message, optional, tag = "1")]
    pub status: Option<Status>,
    #[prost(message, optional, tag = "2")]
    pub message: Option<Message>,
    #[prost(message, optional, tag = "3")]
    pub delivered_at: Option<Time>,
}

/// The result for one message of an [`AckRequest`].
#[derive(Clone, prost::Message)]
pub(crate) struct AckEntry {
    #[prost(string, tag = "1")]
    pub message_id: String,
    #[prost(string, tag = "2")]
    pub receipt_handle: String,
    #[prost(message, required, tag = "3")]
    pub status: Status,
}

#[derive(Clone, prost::Message)]
pub(crate) struct AckTarget {
    #[prost(string, tag = "1")]
    pub message_id: String,
    #[prost(string, tag = "2")]
    pub receipt_handle: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct AckRequest {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(message, required, tag = "2")]
    pub topic: Name,
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<AckTarget>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct AckResponse {
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<AckEntry>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct DeadLetterRequest {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(message, required, tag = "2")]
    pub topic: Name,
    #[prost(string, tag = "3")]
    pub receipt_handle: String,
    #[prost(string, tag = "4")]
    pub message_id: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct InvisibilityRequest {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(message, required, tag = "2")]
    pub topic: Name,
    #[prost(string, tag = "3")]
    pub receipt_handle: String,
    #[prost(message, required, tag = "4")]
    pub invisible_for: Time,
    #[prost(string, tag = "5")]
    pub message_id: String,
    #[prost(bool, tag = "7")]
    pub suspends: bool,
}

#[derive(Clone, prost::Message)]
pub(crate) struct InvisibilityResponse {
    #[prost(string, tag = "2")]
    pub receipt_handle: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct EndTransactionRequest {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(string, tag = "2")]
    pub message_id: String,
    #[prost(string, tag = "3")]
    pub transaction_id: String,
    #[prost(int32, tag = "4")]
    pub resolution: i32,
}

#[derive(Clone, prost::Message)]
pub(crate) struct RecallRequest {
    #[prost(message, required, tag = "1")]
    pub topic: Name,
    #[prost(string, tag = "2")]
    pub recall_handle: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct RecallResponse {
    #[prost(string, tag = "2")]
    pub message_id: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct TransactionCheck {
    #[prost(message, required, tag = "1")]
    pub message: Message,
    #[prost(string, tag = "2")]
    pub transaction_id: String,
}

/// What a client sends on its telemetry stream.
#[derive(Clone, prost::Message)]
pub(crate) struct Report {
    #[prost(message, optional, tag = "2")]
    pub settings: Option<Settings>,
}

/// What a client gets on its telemetry stream.
#[derive(Clone, prost::Message)]
pub(crate) struct Command {
    #[prost(message, required, tag = "1")]
    pub status: Status,
    #[prost(message, optional, tag = "2")]
    pub settings: Option<Settings>,
    #[prost(message, optional, tag = "5")]
    pub check: Option<TransactionCheck>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct PullRequest {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(message, required, tag = "2")]
    pub queue: QueueName,
    #[prost(int64, tag = "3")]
    pub offset: i64,
    #[prost(int32, tag = "4")]
    pub batch_size: i32,
    #[prost(message, required, tag = "5")]
    pub filter: FilterExpression,
    #[prost(message, required, tag = "6")]
    pub long_poll: Time,
}

#[derive(Clone, prost::Message)]
pub(crate) struct PullResponse {
    #[prost(message, optional, tag = "1")]
    pub status: Option<Status>,
    #[prost(message, optional, tag = "2")]
    pub message: Option<Message>,
    #[prost(int64, optional, tag = "3")]
    pub next_offset: Option<i64>,
}

/// For UpdateOffset, and without the offset for GetOffset.
#[derive(Clone, prost::Message)]
pub(crate) struct GroupOffsetRequest {
    #[prost(message, required, tag = "1")]
    pub group: Name,
    #[prost(message, required, tag = "2")]
    pub queue: QueueName,
    #[prost(int64, tag = "3")]
    pub offset: i64,
}

#[derive(Clone, prost::Message)]
pub(crate) struct QueryOffsetRequest {
    #[prost(message, required, tag = "1")]
    pub queue: QueueName,
    #[prost(int32, tag = "2")]
    pub policy: i32,
    #[prost(message, required, tag = "3")]
    pub time: Time,
}

#[derive(Clone, prost::Message)]
pub(crate) struct OffsetResponse {
    #[prost(int64, tag = "2")]
    pub offset: i64,
}

#[derive(Clone, prost::Message)]
pub(crate) struct LiteRequest {
    #[prost(int32, tag = "1")]
    pub action: i32,
    #[prost(message, required, tag = "2")]
    pub topic: Name,
    #[prost(message, required, tag = "3")]
    pub group: Name,
    #[prost(string, repeated, tag = "4")]
    pub lite_topics: Vec<String>,
    #[prost(message, required, tag = "6")]
    pub start: LiteStart,
}

#[derive(Clone, prost::Message)]
pub(crate) struct LiteStart {
    #[prost(int32, tag = "1")]
    pub policy: i32,
    #[prost(int64, optional, tag = "2")]
    pub offset: Option<i64>,
    #[prost(int64, optional, tag = "3")]
    pub tail: Option<i64>,
    #[prost(int64, optional, tag = "4")]
    pub time: Option<i64>,
}
