//! Encoding of log entries and voter sets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::EntryPayload;
use records::Cursor;
use serde::{Deserialize, Serialize};

use super::bytes::put_sized;
use crate::ids::NodeId;
use crate::quorum::types::{Batch, Entry, LogId, Membership, StoredMembership, Voter, log_id};
use crate::record::MetadataRecord;

const BLANK: u8 = 0;
const RECORDS: u8 = 1;
const VOTERS: u8 = 2;

/// The format version of new voter sets.
const VOTERS_VERSION: u8 = 1;

/// Appends a Raft log entry's term, leader, kind and content. The enclosing frame holds the index.
pub(crate) fn encode(entry: &Entry, bytes: &mut Vec<u8>) {
    bytes.extend(entry.log_id.leader_id.term.to_be_bytes());
    bytes.extend(entry.log_id.leader_id.node_id.0.to_be_bytes());
    match &entry.payload {
        EntryPayload::Blank => bytes.push(BLANK),
        EntryPayload::Normal(batch) => {
            bytes.push(RECORDS);
            bytes.extend(batch.base_version.to_be_bytes());
            bytes.extend_from_slice(encoded_records(batch));
        }
        EntryPayload::Membership(voters) => {
            bytes.push(VOTERS);
            put_voters(voters, bytes);
        }
    }
}

/// Decodes a Raft log entry that takes up all of `bytes`.
pub(crate) fn decode(bytes: &[u8], index: u64) -> Result<Entry, String> {
    let mut cursor = Cursor(bytes);
    let truncated = || "entry is truncated".to_owned();
    let term = cursor.u64().ok_or_else(truncated)?;
    let node = NodeId(cursor.i32().ok_or_else(truncated)?);
    let payload = match cursor.u8().ok_or_else(truncated)? {
        BLANK => EntryPayload::Blank,
        RECORDS => {
            let base_version = cursor.u64().ok_or_else(truncated)?;
            let records = Arc::new(take_records(&mut cursor)?);
            EntryPayload::Normal(Batch::new(base_version, records))
        }
        VOTERS => EntryPayload::Membership(take_voters(&mut cursor)?),
        kind => return Err(format!("entry of unknown kind {kind}")),
    };
    if !cursor.0.is_empty() {
        return Err(format!("entry has {} extra bytes", cursor.0.len()));
    }
    Ok(Entry {
        log_id: log_id(term, node, index),
        payload,
    })
}

/// The records of a batch as [`put_records`] writes them. All clones of the batch share one
/// encoding, because the leader sends an entry again and again to a node that is down.
pub(crate) fn encoded_records(batch: &Batch) -> &[u8] {
    batch.encoded.0.get_or_init(|| {
        let mut bytes = Vec::new();
        put_records(&batch.records, &mut bytes);
        bytes.into()
    })
}

pub(crate) fn put_records(records: &[MetadataRecord], bytes: &mut Vec<u8>) {
    bytes.extend(
        u32::try_from(records.len())
            .unwrap_or(u32::MAX)
            .to_be_bytes(),
    );
    for record in records {
        put_sized(bytes, |bytes| record.encode(bytes));
    }
}

/// The number of bytes that [`put_records`] would append.
pub(crate) fn records_len(records: &[MetadataRecord]) -> usize {
    let mut buffer = Vec::new();
    let sizes = records.iter().map(|record| {
        buffer.clear();
        record.encode(&mut buffer);
        4 + buffer.len()
    });
    4 + sizes.sum::<usize>()
}

/// Reads a count and that many length-prefixed metadata records.
pub(crate) fn take_records(cursor: &mut Cursor<'_>) -> Result<Vec<MetadataRecord>, String> {
    let count = cursor.u32().ok_or("records are truncated")?;
    // A record takes at least five bytes, so the remaining bytes limit the allocation.
    let max_count = cursor.0.len() / 5;
    let mut records =
        Vec::with_capacity(max_count.min(usize::try_from(count).unwrap_or(max_count)));
    for _ in 0..count {
        let record = cursor.length_prefixed().ok_or("records are truncated")?;
        records.push(MetadataRecord::decode(record).map_err(|error| error.to_string())?);
    }
    Ok(records)
}

/// The stored form of a voter set, independent of openraft's own types.
#[derive(Serialize, Deserialize)]
struct Voters {
    configs: Vec<BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, Voter>,
}

/// Appends a Raft membership with a length prefix and a format version.
fn put_voters(membership: &Membership, bytes: &mut Vec<u8>) {
    let voters = Voters {
        configs: membership.get_joint_config().clone(),
        nodes: membership
            .nodes()
            .map(|(node, voter)| (*node, voter.clone()))
            .collect(),
    };
    put_sized(bytes, |bytes| {
        bytes.push(VOTERS_VERSION);
        // Serializing plain collections to memory cannot fail.
        bytes.extend(postcard::to_vec(&voters).unwrap_or_default());
    });
}

/// Reads a Raft membership that has a length prefix and a format version.
fn take_voters(cursor: &mut Cursor<'_>) -> Result<Membership, String> {
    let bytes = cursor.length_prefixed().ok_or("voter set is truncated")?;
    match bytes.split_first() {
        Some((&VOTERS_VERSION, body)) => {
            let Voters { configs, mut nodes } =
                postcard::from_bytes(body).map_err(|error| error.to_string())?;
            // The format allows a voter without an address, which openraft refuses.
            for voter in configs.iter().flatten() {
                nodes.entry(*voter).or_default();
            }
            Membership::new(configs, nodes).map_err(|error| error.to_string())
        }
        Some((version, _)) => Err(format!("voter set of unknown format version {version}")),
        None => Err("voter set without a format version".to_owned()),
    }
}

pub(crate) fn put_log_id(id: Option<&LogId>, bytes: &mut Vec<u8>) {
    bytes.push(u8::from(id.is_some()));
    let id = id.copied().unwrap_or(log_id(0, NodeId(0), 0));
    bytes.extend(id.leader_id.term.to_be_bytes());
    bytes.extend(id.leader_id.node_id.0.to_be_bytes());
    bytes.extend(id.index.to_be_bytes());
}

/// Reads what [`put_log_id`] wrote. The outer `None` means that the bytes are truncated.
pub(crate) fn take_log_id(cursor: &mut Cursor<'_>) -> Option<Option<LogId>> {
    let present = cursor.u8()?;
    let id = log_id(cursor.u64()?, NodeId(cursor.i32()?), cursor.u64()?);
    Some((present == 1).then_some(id))
}

pub(crate) fn put_membership(stored: &StoredMembership, bytes: &mut Vec<u8>) {
    put_log_id(stored.log_id().as_ref(), bytes);
    put_voters(stored.membership(), bytes);
}

pub(crate) fn take_membership(cursor: &mut Cursor<'_>) -> Result<StoredMembership, String> {
    let id = take_log_id(cursor).ok_or("voter set is truncated")?;
    Ok(StoredMembership::new(id, take_voters(cursor)?))
}
