//! The messages of a stream between a leader and a follower.
//!
//! Each frame has a length of four bytes, and then a message in postcard's encoding. The batches of an answer follow its
//! message as they are. Fields are encoded by position, so a change needs a new [`OPEN_STREAM`].

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use client::{ReplicaFault, ReplicaPart, ReplicaPosition, ReplicaRecords};
use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::partition::session::{AnswerFault, AnswerPart};
use crate::partition::window::Ack;

/// Begins the message with which a follower turns a connection into a stream.
pub const OPEN_STREAM: &[u8] = b"\xff\xffstream1";
/// The leader answers at least so often. That also brings the high watermarks of idle partitions.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(500);

const LEN_BYTES: usize = 4;

/// Follows [`OPEN_STREAM`].
#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub node: i32,
    pub node_epoch: i64,
}

/// What a follower sends. The leader applies the fields in this order.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub acks: Vec<PartitionAck>,
    pub forgotten: Vec<(Uuid, i32)>,
    pub positions: Vec<Position>,
}

/// An [`Ack`].
#[derive(Serialize, Deserialize)]
pub(super) struct PartitionAck {
    pub topic: Uuid,
    pub partition: i32,
    serial: u64,
    held: i64,
    log_start: i64,
}

/// A [`ReplicaPosition`].
#[derive(Serialize, Deserialize)]
pub(super) struct Position {
    topic: Uuid,
    partition: i32,
    serial: u64,
    leader_epoch: i32,
    offset: i64,
    last_epoch: i32,
    log_start: i64,
    bytes_max: i32,
}

/// An [`AnswerPart`] without its batches, as it is encoded. A leader's message is a list of these.
#[derive(Serialize, Deserialize)]
struct PartHeader {
    topic: Uuid,
    partition: i32,
    serial: u64,
    from: i64,
    outcome: Result<BatchesHeader, AnswerFault>,
}

#[derive(Serialize, Deserialize)]
struct BatchesHeader {
    high_watermark: i64,
    log_start: i64,
    diverging: Option<(i32, i64)>,
    continues: bool,
    len: usize,
}

/// What a stream says about a part, beyond what Fetch does.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamPosition {
    pub serial: u64,
    /// The follower's log has to end here. The batches alone could not show that, because compaction leaves gaps.
    pub from: Offset,
    pub continues: bool,
}

impl Hello {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        postcard::to_extend(self, OPEN_STREAM.to_vec()).map_err(io::Error::other)
    }
}

impl Report {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        encode(self, 0)
    }

    pub fn decode(frame: &[u8]) -> io::Result<Report> {
        postcard::from_bytes(frame).map_err(io::Error::other)
    }
}

impl PartitionAck {
    pub fn new(position: &ReplicaPosition, ack: Ack) -> PartitionAck {
        PartitionAck {
            topic: position.topic_id,
            partition: position.partition,
            serial: ack.serial,
            held: ack.held.0,
            log_start: ack.log_start.0,
        }
    }

    pub fn ack(&self) -> Ack {
        Ack { serial: self.serial, held: Offset(self.held), log_start: Offset(self.log_start) }
    }
}

impl Position {
    pub fn of(position: &ReplicaPosition) -> Position {
        Position {
            topic: position.topic_id,
            partition: position.partition,
            serial: position.serial,
            leader_epoch: position.leader_epoch.0,
            offset: position.offset.0,
            last_epoch: position.last_epoch.0,
            log_start: position.log_start.0,
            bytes_max: position.bytes_max,
        }
    }

    pub fn to_replica_position(&self) -> ReplicaPosition {
        ReplicaPosition {
            topic_id: self.topic,
            partition: self.partition,
            serial: self.serial,
            leader_epoch: LeaderEpoch(self.leader_epoch),
            offset: Offset(self.offset),
            last_epoch: LeaderEpoch(self.last_epoch),
            log_start: Offset(self.log_start),
            bytes_max: self.bytes_max,
        }
    }
}

impl PartHeader {
    /// The header that precedes one partition's batches in an answer to a follower.
    fn of(AnswerPart { position, outcome }: &AnswerPart) -> PartHeader {
        let outcome = outcome.as_ref().map_err(|fault| *fault).map(|records| BatchesHeader {
            high_watermark: records.high_watermark.0,
            log_start: records.log_start.0,
            diverging: records.diverging.map(|(epoch, end)| (epoch.0, end.0)),
            continues: records.continues,
            len: records.slice.len(),
        });
        PartHeader {
            topic: position.topic_id,
            partition: position.partition,
            serial: position.serial,
            from: position.offset.0,
            outcome,
        }
    }
}

/// The frame of an answer, up to its batches.
pub fn answer_head(parts: &[AnswerPart]) -> io::Result<Vec<u8>> {
    let heads = Vec::from_iter(parts.iter().map(PartHeader::of));
    encode(&heads, heads.iter().flat_map(|head| &head.outcome).map(|batches| batches.len).sum())
}

/// Encodes a frame up to the end of `message`. Its length includes the `following_bytes` that the caller sends after it.
fn encode(message: &impl Serialize, following_bytes: usize) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(256);
    frame.extend([0; LEN_BYTES]);
    let mut frame = postcard::to_extend(message, frame).map_err(io::Error::other)?;

    let len = u32::try_from(frame.len() - LEN_BYTES + following_bytes).map_err(io::Error::other)?;
    if let Some(field) = frame.first_chunk_mut() {
        *field = len.to_be_bytes();
    }
    Ok(frame)
}

/// Decodes the frame of an answer into its parts. Their batches are slices of `frame`, and are not copied.
pub(super) fn decode_answer(frame: &Bytes) -> io::Result<Vec<(ReplicaPart, StreamPosition)>> {
    let (heads, mut rest) =
        postcard::take_from_bytes::<Vec<PartHeader>>(frame).map_err(io::Error::other)?;
    let decode = |head: PartHeader| {
        let continues = head.outcome.as_ref().is_ok_and(|batches| batches.continues);
        let outcome = match head.outcome {
            Ok(batches) => Ok(ReplicaRecords {
                high_watermark: Offset(batches.high_watermark),
                log_start: Offset(batches.log_start),
                diverging: batches.diverging.map(|(epoch, end)| (LeaderEpoch(epoch), Offset(end))),
                batches: frame
                    .slice_ref(rest.split_off(..batches.len).ok_or(ErrorKind::InvalidData)?),
            }),
            Err(AnswerFault::OutOfRange) => Err(ReplicaFault::OutOfRange),
            Err(AnswerFault::Storage) => Err(ReplicaFault::Storage),
            Err(
                AnswerFault::UnknownPartition
                | AnswerFault::NotLeader
                | AnswerFault::FencedEpoch
                | AnswerFault::UnknownEpoch,
            ) => Err(ReplicaFault::NotLeader),
        };

        let streamed = StreamPosition { serial: head.serial, from: Offset(head.from), continues };
        Ok((ReplicaPart { topic_id: head.topic, partition: head.partition, outcome }, streamed))
    };
    heads.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_is_cut_is_refused_and_no_changed_byte_panics() {
        let batches = BatchesHeader {
            high_watermark: 3,
            log_start: 1,
            diverging: None,
            continues: true,
            len: 5,
        };
        let head = PartHeader {
            topic: Uuid::max(),
            partition: 2,
            serial: 9,
            from: 4,
            outcome: Ok(batches),
        };
        let frame = Bytes::from([&encode(&vec![head], 5).unwrap()[LEN_BYTES..], b"batch"].concat());
        let (part, _) = decode_answer(&frame).unwrap().remove(0);
        assert_eq!(part.outcome.unwrap().batches, "batch");

        for at in 0..frame.len() {
            assert!(decode_answer(&frame.slice(..at)).is_err(), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut changed = frame.to_vec();
                changed[at] = byte;
                _ = Report::decode(&changed);
                _ = decode_answer(&changed.into());
            }
        }
    }
}
