//! Round-trip functions for fuzz targets. Each one decodes a file of the quorum and returns the
//! bytes that encoding it again gives, or the reason why it refuses the file. There is also a small
//! sample of each file. The types themselves stay private.

use std::path::Path;
use std::sync::Arc;

use openraft::EntryPayload;

use crate::files::segment::{self, HEADER_LEN, Header, RollReason};
use crate::files::snapshot::Snapshot;
use crate::files::{incarnation, vote};
use crate::ids::NodeId;
use crate::image::Image;
use crate::quorum::types::{Batch, Entry, StoredMembership, Vote, log_id};
use crate::record::MetadataRecord;

/// Round-trips a snapshot.
///
/// # Errors
/// If `bytes` is not a valid snapshot.
pub fn snapshot(bytes: &[u8]) -> Result<Vec<u8>, String> {
    Snapshot::decode(bytes).map(|snapshot| snapshot.encode())
}

/// Round-trips a vote.
///
/// # Errors
/// If `bytes` is not a valid vote.
pub fn vote(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let sim = env::sim::Sim::new(0);
    let dir = Path::new("/");
    let env = sim.env();
    let path = dir.join("vote");
    env.disk
        .replace(&path, bytes)
        .map_err(|error| error.to_string())?;
    let read = vote::read(&*env.disk, dir).map_err(|error| error.to_string())?;
    vote_bytes(&read.ok_or("no vote")?)
}

/// Round-trips a slot of the file with the incarnation.
///
/// # Errors
/// If `bytes` is not a valid slot.
pub fn incarnation(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let (sequence, stored) = incarnation::decode(bytes).ok_or("no slot")?;
    Ok(incarnation::encode(sequence, &stored))
}

/// A slot of that file.
#[must_use]
pub fn sample_incarnation() -> Vec<u8> {
    let incarnations = [(NodeId(1), 7), (NodeId(2), 1_000_003)].into();
    incarnation::encode(
        5,
        &incarnation::IncarnationState {
            incarnations,
            created_ns: Some(1),
            ..Default::default()
        },
    )
}

fn vote_bytes(vote: &Vote) -> Result<Vec<u8>, String> {
    let sim = env::sim::Sim::new(0);
    let dir = Path::new("/");
    let env = sim.env();
    vote::write(&*env.disk, dir, vote).map_err(|error| error.to_string())?;
    env.disk
        .read(&dir.join("vote"), 4_096)
        .map_err(|error| error.to_string())
}

/// Round-trips a log segment: its header and the valid frames.
///
/// # Errors
/// If the header or the content of a frame is invalid.
pub fn segment(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let header = Header::decode(Path::new("segment"), bytes).map_err(|error| error.to_string())?;
    let mut written = header.ok_or("no header")?.encode();
    let mut rest = bytes.get(HEADER_LEN..).unwrap_or_default();
    while let Some((body, len)) = segment::read_frame(rest) {
        let entries = segment::decode_entries(body)?;
        // An append never writes a frame without entries, and such a frame has no first index to
        // encode.
        if !entries.is_empty() {
            written.extend(segment::encode_frame(&entries));
        }
        rest = rest.get(len..).unwrap_or_default();
    }
    Ok(written)
}

fn sample_records() -> Vec<MetadataRecord> {
    vec![
        MetadataRecord::ClusterId {
            id: "cluster".to_owned(),
        },
        MetadataRecord::ProducerIds { next: 1_000 },
    ]
}

/// A small snapshot.
#[must_use]
pub fn sample_snapshot() -> Vec<u8> {
    let (image, _) = Image::default().apply(&sample_records());
    let last = Some(log_id(1, NodeId(1), 7));
    let voters = StoredMembership::default();
    Snapshot {
        last_log_id: last,
        voters,
        image: Arc::new(image.with_version(3, Some(NodeId(1)))),
    }
    .encode()
}

/// A vote.
#[must_use]
pub fn sample_vote() -> Vec<u8> {
    vote_bytes(&Vote::new_committed(3, NodeId(1))).unwrap_or_default()
}

/// A segment with one frame of two entries.
#[must_use]
pub fn sample_segment() -> Vec<u8> {
    let header = Header {
        sequence: 1,
        roll_reason: RollReason::Full,
        previous: None,
    };
    let entry = |index, payload| Entry {
        log_id: log_id(1, NodeId(1), index),
        payload,
    };
    let batch = Batch::new(0, Arc::new(sample_records()));
    let entries = [
        entry(1, EntryPayload::Blank),
        entry(2, EntryPayload::Normal(batch)),
    ];
    [header.encode(), segment::encode_frame(&entries)].concat()
}
