//! The payloads that consumers exchange through a classic group. They are opaque to the broker.
//!
//! JoinGroup and SyncGroup carry them with a version prefix, which
//! [`ConsumerProtocolSubscription::from_payload`] and the other conversion methods handle. Never
//! flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | owned partitions (KIP-429) |
//! | 2 | generation (KIP-792) |
//! | 3 | rack (KIP-881) |

use bytes::{Buf, Bytes};
use wire_derive::Message;

use crate::error::{DecodeError, EncodeError};
use crate::message::Message;
use crate::reader::Reader;
use crate::sink::Sink;
use crate::text::Str;

/// The subscription that a consumer sends to the group leader when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = "0-3", flexible = "none")]
pub struct ConsumerProtocolSubscription {
    pub topics: Vec<Str>,
    pub user_data: Option<Bytes>,
    /// The partitions the consumer has and would like to keep, for cooperative rebalancing.
    #[field(versions = "1+", ignorable)]
    pub owned_partitions: Vec<TopicPartition>,
    #[field(versions = "2+", default = -1, ignorable)]
    pub generation_id: i32,
    #[field(versions = "3+", ignorable)]
    pub rack_id: Option<Str>,
}

/// Partitions of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopicPartition {
    pub topic: Str,
    pub partitions: Vec<i32>,
}

/// The assignment that the group leader sends to a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = "0-3", flexible = "none")]
pub struct ConsumerProtocolAssignment {
    pub assigned_partitions: Vec<TopicPartition>,
    pub user_data: Option<Bytes>,
}

impl ConsumerProtocolSubscription {
    /// Decodes the payload of a JoinGroup: a version followed by the message.
    ///
    /// # Errors
    /// If the bytes are not a valid payload.
    pub fn from_payload(payload: Bytes) -> Result<Self, DecodeError> {
        from_payload(payload)
    }

    /// Encodes the payload of a JoinGroup.
    ///
    /// # Errors
    /// If the version does not exist.
    pub fn to_payload(&self, version: i16) -> Result<Bytes, EncodeError> {
        to_payload(self, version)
    }
}

impl ConsumerProtocolAssignment {
    /// Decodes the payload of a SyncGroup: a version followed by the message.
    ///
    /// # Errors
    /// If the bytes are not a valid payload.
    pub fn from_payload(payload: Bytes) -> Result<Self, DecodeError> {
        from_payload(payload)
    }

    /// Encodes the payload of a SyncGroup.
    ///
    /// # Errors
    /// If the version does not exist.
    pub fn to_payload(&self, version: i16) -> Result<Bytes, EncodeError> {
        to_payload(self, version)
    }
}

/// Decodes a payload. An unknown newer version is read as the newest known one. That is safe
/// because new versions only append fields, and anything after the known fields is ignored.
fn from_payload<M: Message>(mut payload: Bytes) -> Result<M, DecodeError> {
    let mut reader = Reader::new(&payload);
    reader.enter(M::NAME);
    let version = i16::from_be_bytes(reader.read_array()?);
    let version_len = reader.position();
    payload.advance(version_len);
    M::decode(&mut payload, version.min(*M::VERSIONS.end()))
}

/// Encodes a consumer protocol payload: the version, followed by the message.
fn to_payload<M: Message>(message: &M, version: i16) -> Result<Bytes, EncodeError> {
    let size = message.measure(version)?.total();
    let mut payload = Vec::with_capacity(size + size_of::<i16>());
    payload.put(&version.to_be_bytes());
    message.encode_to(version, &mut payload)?;
    Ok(Bytes::from(payload))
}
