//! Errors of this client.
//!
//! Every variant names the node and the request, so that its text can say what was wrong, where,
//! and what to do. Errors can be cloned, because a failed batch is the error of each of its
//! records.

use std::io;
use std::time::Duration;

use thiserror::Error;
use wire::{DecodeError, EncodeError, ErrorCode};

/// Why an operation failed.
#[derive(Clone, Debug, Error)]
pub enum ClientError {
    /// Text that cannot be the address of a broker.
    #[error("'{address}' is not the address of a broker: {reason}")]
    BadAddress {
        /// The text, as it was given.
        address: String,
        /// What is wrong with it, and what to write instead.
        reason: String,
    },
    /// A host name that cannot be resolved.
    #[error("cannot find '{address}': {reason}; give host:port of a running broker")]
    Resolve {
        /// The address, as it was given.
        address: String,
        /// Message of the operating system.
        reason: String,
    },
    /// No connection could be opened.
    #[error("cannot connect to {address}: {reason}; is a broker running there?")]
    Connect {
        /// Address of the node.
        address: String,
        /// Kind of the error.
        kind: io::ErrorKind,
        /// Message of the operating system.
        reason: String,
    },
    /// The TLS handshake failed.
    #[error("cannot set up TLS with {address}: {reason}")]
    Tls {
        /// Address of the node.
        address: String,
        /// `InvalidData` if one side refused the other.
        kind: io::ErrorKind,
        /// Reason.
        reason: String,
    },
    /// The token issuer returned no bearer token.
    #[error("cannot get a bearer token: {reason}")]
    NoToken {
        /// Reason.
        reason: String,
        /// Whether the issuer has refused the client. Otherwise it could not be reached.
        is_refused: bool,
    },
    /// The connection broke while requests were outstanding.
    #[error("the connection to {address} broke: {reason}")]
    ConnectionLost {
        /// Address of the node.
        address: String,
        /// Reason.
        reason: String,
    },
    /// The response did not arrive in time.
    #[error("{address} did not answer {api} within {} ms", after.as_millis())]
    Timeout {
        /// Address of the node.
        address: String,
        /// Name of the request.
        api: &'static str,
        /// How long the client waited.
        after: Duration,
    },
    /// The broker supports no version of the request that this client knows.
    #[error("{address} supports no version of {api} that this client knows ({}); \
             use a newer broker or client", range_text(*.broker_versions))]
    UnsupportedApi {
        /// Address of the node.
        address: String,
        /// Name of the request.
        api: &'static str,
        /// Range of versions that the broker supports, if any.
        broker_versions: Option<(i16, i16)>,
    },
    /// The response is not Kafka's protocol.
    #[error("{address} does not speak Kafka's protocol ({reason}); is it another service, or TLS?")]
    NotKafka {
        /// Address of the node.
        address: String,
        /// What is wrong with the response.
        reason: String,
    },
    /// The response cannot be decoded.
    #[error("{address} sent a malformed response to {api}: {error}")]
    Decode {
        /// Address of the node.
        address: String,
        /// Name of the request.
        api: &'static str,
        /// Position and cause.
        error: DecodeError,
    },
    /// The request cannot be expressed in the version that the broker supports.
    #[error("{api} cannot be sent to {address}: {error}")]
    Encode {
        /// Address of the node.
        address: String,
        /// Name of the request.
        api: &'static str,
        /// Field and cause.
        error: EncodeError,
    },
    /// The broker returned an error code.
    #[error("{}", broker_text(.api, .subject, *.code, .message.as_deref()))]
    Broker {
        /// Name of the request.
        api: &'static str,
        /// Topic, group or partition that the request was about.
        subject: String,
        /// The error code.
        code: ErrorCode,
        /// The broker's own message, if it sent one.
        message: Option<String>,
    },
    /// The topic does not exist.
    #[error(
        "there is no topic '{topic}'; create it, or list the existing ones with 'walser topic list'"
    )]
    UnknownTopic {
        /// Name of the topic.
        topic: String,
    },
    /// The partition does not exist.
    #[error("topic '{topic}' has {count} partitions, there is no partition {partition}")]
    UnknownPartition {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: i32,
        /// Number of partitions that the topic has.
        count: usize,
    },
    /// The partition has no leader.
    #[error("partition {partition} of '{topic}' has no leader at the moment; try again later")]
    NoLeader {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: i32,
    },
    /// The metadata contains no address for a node.
    #[error("the cluster's metadata has no address for node {node}")]
    UnknownNode {
        /// Id of the node.
        node: i32,
    },
    /// The response leaves out what was asked about.
    #[error("the response to {api} does not mention {subject}")]
    MissingInResponse {
        /// Name of the request.
        api: &'static str,
        /// Topic, group or partition that is missing.
        subject: String,
    },
    /// The record exceeds the producer's memory or the format's limit.
    #[error("a record of {bytes} bytes is more than the {limit} bytes allowed")]
    RecordTooLarge {
        /// Size of the record.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The records cannot be encoded.
    #[error("the records for partition {partition} of '{topic}' cannot be encoded: {reason}")]
    BadBatch {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: i32,
        /// Cause.
        reason: String,
    },
    /// The records cannot be decoded.
    #[error(
        "the records at offset {offset} of partition {partition} of '{topic}' are damaged: {reason}"
    )]
    DamagedRecords {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: i32,
        /// Offset at which reading stopped.
        offset: i64,
        /// Cause.
        reason: String,
    },
    /// The producer or consumer was closed.
    #[error("closed")]
    Closed,
}

impl ClientError {
    /// The error for a Kafka error `code` in the response to `api`. `subject` names what the
    /// request was about, such as a topic. An empty `message` counts as none.
    pub(crate) fn broker(
        api: &'static str,
        subject: impl Into<String>,
        code: ErrorCode,
        message: Option<&str>,
    ) -> Self {
        let message = message.filter(|text| !text.is_empty()).map(str::to_owned);
        ClientError::Broker {
            api,
            subject: subject.into(),
            code,
            message,
        }
    }

    /// Whether the same operation may succeed later or on another node.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            ClientError::Connect { .. }
            | ClientError::ConnectionLost { .. }
            | ClientError::Timeout { .. }
            | ClientError::NoLeader { .. }
            | ClientError::UnknownNode { .. } => true,
            // `InvalidData` means that one side rejected the other, which a retry does not change.
            ClientError::Tls { kind, .. } => *kind != io::ErrorKind::InvalidData,
            ClientError::NoToken { is_refused, .. } => !is_refused,
            ClientError::Broker { code, .. } => code.is_retriable(),
            ClientError::BadAddress { .. }
            | ClientError::Resolve { .. }
            | ClientError::UnsupportedApi { .. }
            | ClientError::NotKafka { .. }
            | ClientError::Decode { .. }
            | ClientError::Encode { .. }
            | ClientError::UnknownTopic { .. }
            | ClientError::UnknownPartition { .. }
            | ClientError::MissingInResponse { .. }
            | ClientError::RecordTooLarge { .. }
            | ClientError::BadBatch { .. }
            | ClientError::DamagedRecords { .. }
            | ClientError::Closed => false,
        }
    }

    /// The Kafka error code, if the broker sent one or the error stands for one.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ClientError::Broker { code, .. } => Some(*code),
            ClientError::UnknownTopic { .. } | ClientError::UnknownPartition { .. } => {
                Some(ErrorCode::UnknownTopicOrPartition)
            }
            _ => None,
        }
    }
}

fn range_text(broker_versions: Option<(i16, i16)>) -> String {
    match broker_versions {
        Some((min, max)) => format!("it supports {min} to {max}"),
        None => "it supports none".to_owned(),
    }
}

fn broker_text(api: &str, subject: &str, code: ErrorCode, message: Option<&str>) -> String {
    let reason = message.unwrap_or(code.message());
    format!(
        "{api} for {subject} was refused: {reason} ({})",
        code.name()
    )
}
