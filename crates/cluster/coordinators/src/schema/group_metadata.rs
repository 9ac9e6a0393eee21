//! `GroupMetadataKey` and `GroupMetadataValue`.

use super::stored::{MalformedRecord, put_string, put_value, read_value, stored_string};
use bytes::Bytes;
use records::Timestamp;
use std::sync::Arc;
use wire::{Message, Reader, Str};

#[derive(Clone, Debug, PartialEq, Message)]
#[message(versions = "0-4", flexible = "4+")]
struct GroupMetadataValue {
    protocol_type: Str,
    generation: i32,
    protocol: Option<Str>,
    leader: Option<Str>,
    #[field(versions = "2+", default = -1)]
    current_state_timestamp: i64,
    members: Vec<MemberValue>,
}

#[derive(Clone, Debug, PartialEq, Message)]
struct MemberValue {
    member_id: Str,
    #[field(versions = "3+")]
    group_instance_id: Option<Str>,
    client_id: Str,
    client_host: Str,
    #[field(versions = "1+", default = -1)]
    rebalance_timeout: i32,
    session_timeout: i32,
    subscription: Bytes,
    assignment: Bytes,
}

/// A group as of its last completed rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The protocol type; `""` for a group that never had a member in a generation.
    pub protocol_type: String,
    /// The generation.
    pub generation: i32,
    /// The protocol of the generation.
    pub protocol: Option<String>,
    /// The leader's member id.
    pub leader: Option<String>,
    /// When the group entered its state, `Timestamp::NONE` if unknown.
    pub state_since: Timestamp,
    /// The members.
    pub members: Vec<MemberMetadata>,
}

/// A member of the generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMetadata {
    /// The member id.
    pub member_id: Arc<str>,
    /// The instance id of a static member.
    pub instance_id: Option<Arc<str>>,
    /// The client id.
    pub client_id: Arc<str>,
    /// The client's address.
    pub client_host: Arc<str>,
    /// The rebalance timeout. Version 0 has none: decoding then uses the session timeout.
    pub rebalance_timeout_ms: i32,
    /// The session timeout.
    pub session_timeout_ms: i32,
    /// Its metadata for the leader, under the chosen protocol.
    pub subscription: Arc<[u8]>,
    /// Its part of the assignment.
    pub assignment: Arc<[u8]>,
}

/// The key of a group, version 2.
#[must_use]
pub fn group_key(group: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + group.len());
    out.extend_from_slice(&2_i16.to_be_bytes());
    put_string(&mut out, group);
    out
}

impl GroupMetadata {
    /// Encodes a classic group as Kafka's `GroupMetadataValue`, in version 3 like Kafka 4.3.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let value = GroupMetadataValue {
            protocol_type: stored_string(&self.protocol_type),
            generation: self.generation,
            protocol: self.protocol.as_deref().map(stored_string),
            leader: self.leader.as_deref().map(stored_string),
            current_state_timestamp: self.state_since.0,
            members: self.members.iter().map(MemberMetadata::to_value).collect(),
        };
        let mut out = Vec::new();
        put_value(&mut out, &value, 3);
        out
    }

    /// Decodes Kafka's `GroupMetadataValue` of any version.
    ///
    /// # Errors
    /// The version is unknown, or the value is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedRecord> {
        let (value, _) = read_value::<GroupMetadataValue>(&mut Reader::from_slice(bytes))?;
        Ok(Self {
            protocol_type: value.protocol_type.into(),
            generation: value.generation,
            protocol: value.protocol.map(String::from),
            leader: value.leader.map(String::from),
            state_since: Timestamp(value.current_state_timestamp),
            members: value
                .members
                .iter()
                .map(MemberMetadata::from_value)
                .collect(),
        })
    }
}

impl MemberMetadata {
    fn to_value(&self) -> MemberValue {
        MemberValue {
            member_id: stored_string(&self.member_id),
            group_instance_id: self.instance_id.as_deref().map(stored_string),
            client_id: stored_string(&self.client_id),
            client_host: stored_string(&self.client_host),
            rebalance_timeout: self.rebalance_timeout_ms,
            session_timeout: self.session_timeout_ms,
            subscription: Bytes::from_owner(self.subscription.clone()),
            assignment: Bytes::from_owner(self.assignment.clone()),
        }
    }

    fn from_value(value: &MemberValue) -> Self {
        Self {
            member_id: value.member_id.as_str().into(),
            instance_id: value.group_instance_id.as_deref().map(Arc::from),
            client_id: value.client_id.as_str().into(),
            client_host: value.client_host.as_str().into(),
            rebalance_timeout_ms: match value.rebalance_timeout {
                -1 => value.session_timeout,
                timeout_ms => timeout_ms,
            },
            session_timeout_ms: value.session_timeout,
            subscription: Arc::from(&*value.subscription),
            assignment: Arc::from(&*value.assignment),
        }
    }
}
