//! `GroupMetadataKey` and `GroupMetadataValue`.
//!
//! Value versions: 1 adds the members' rebalance timeout, 2 the time of the group's state, 3 the
//! instance id, 4 the compact encoding. Kafka 4.3 writes version 3, and so does this module.

use super::cursor::{MalformedRecord, Reader, put_bytes, put_len, put_nullable_string, put_string};
use records::Timestamp;
use std::sync::Arc;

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
    /// Encodes a classic group as Kafka's `GroupMetadataValue`, version 3.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out =
            Vec::with_capacity(64 + self.members.iter().map(member_size_bound).sum::<usize>());
        out.extend_from_slice(&3_i16.to_be_bytes());
        put_string(&mut out, &self.protocol_type);
        out.extend_from_slice(&self.generation.to_be_bytes());
        put_nullable_string(&mut out, self.protocol.as_deref());
        put_nullable_string(&mut out, self.leader.as_deref());
        out.extend_from_slice(&self.state_since.0.to_be_bytes());
        put_len(&mut out, self.members.len());

        for member in &self.members {
            put_string(&mut out, &member.member_id);
            put_nullable_string(&mut out, member.instance_id.as_deref());
            put_string(&mut out, &member.client_id);
            put_string(&mut out, &member.client_host);
            out.extend_from_slice(&member.rebalance_timeout_ms.to_be_bytes());
            out.extend_from_slice(&member.session_timeout_ms.to_be_bytes());
            put_bytes(&mut out, &member.subscription);
            put_bytes(&mut out, &member.assignment);
        }
        out
    }

    /// Decodes Kafka's `GroupMetadataValue` of any version.
    ///
    /// # Errors
    /// The version is unknown, or the value is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedRecord> {
        let mut reader = Reader::new(bytes);
        let version = reader.i16()?;
        if !(0..=4).contains(&version) {
            return Err(MalformedRecord::UnknownVersion(version));
        }

        let flexible = version >= 4;
        let protocol_type = read_string(&mut reader, flexible)?.to_owned();
        let generation = reader.i32()?;
        let protocol = read_nullable_string(&mut reader, flexible)?.map(ToOwned::to_owned);
        let leader = read_nullable_string(&mut reader, flexible)?.map(ToOwned::to_owned);
        let state_since = if version >= 2 {
            Timestamp(reader.i64()?)
        } else {
            Timestamp::NONE
        };
        let count = if flexible {
            reader
                .compact_len()?
                .ok_or(MalformedRecord::InvalidLength)?
        } else {
            reader.len()?
        };

        // The count is not used for an allocation. If it is wrong, decoding reaches the end of the
        // bytes.
        let members = (0..count)
            .map(|_| decode_member(&mut reader, version))
            .collect::<Result<Vec<_>, _>>()?;
        if flexible {
            reader.tagged_fields(|_, _| Ok(()))?;
        }
        Ok(Self {
            protocol_type,
            generation,
            protocol,
            leader,
            state_since,
            members,
        })
    }
}

/// Decodes one member in the stored metadata of a classic group. Without a rebalance timeout, it
/// gets its session timeout.
fn decode_member(reader: &mut Reader<'_>, version: i16) -> Result<MemberMetadata, MalformedRecord> {
    let flexible = version >= 4;
    let member_id = read_string(reader, flexible)?.into();
    let instance_id = if version >= 3 {
        read_nullable_string(reader, flexible)?.map(Arc::from)
    } else {
        None
    };
    let client_id = read_string(reader, flexible)?.into();
    let client_host = read_string(reader, flexible)?.into();
    let rebalance_timeout = if version >= 1 { reader.i32()? } else { -1 };
    let session_timeout_ms = reader.i32()?;
    let subscription = read_bytes(reader, flexible)?.into();
    let assignment = read_bytes(reader, flexible)?.into();
    if flexible {
        reader.tagged_fields(|_, _| Ok(()))?;
    }

    Ok(MemberMetadata {
        member_id,
        instance_id,
        client_id,
        client_host,
        rebalance_timeout_ms: if rebalance_timeout == -1 {
            session_timeout_ms
        } else {
            rebalance_timeout
        },
        session_timeout_ms,
        subscription,
        assignment,
    })
}

/// An upper bound for the encoded size of a member.
fn member_size_bound(member: &MemberMetadata) -> usize {
    let instance = member.instance_id.as_ref().map_or(0, |id| id.len());
    let texts = member.member_id.len() + member.client_id.len() + member.client_host.len();
    24 + texts + instance + member.subscription.len() + member.assignment.len()
}

fn read_string<'a>(reader: &mut Reader<'a>, flexible: bool) -> Result<&'a str, MalformedRecord> {
    if flexible {
        reader.compact_string()
    } else {
        reader.string()
    }
}

fn read_nullable_string<'a>(
    reader: &mut Reader<'a>,
    flexible: bool,
) -> Result<Option<&'a str>, MalformedRecord> {
    if flexible {
        reader.compact_nullable_string()
    } else {
        reader.nullable_string()
    }
}

fn read_bytes<'a>(reader: &mut Reader<'a>, flexible: bool) -> Result<&'a [u8], MalformedRecord> {
    if flexible {
        reader.compact_bytes()
    } else {
        reader.bytes()
    }
}
