//! The messages of a stream between a leader and a follower.
//!
//! Each frame has a length of four bytes, and then a message in postcard's encoding. The batches of
//! a response follow its message as they are. Fields are encoded by position, so a change needs a
//! new [`OPEN_STREAM`].

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use client::{ReplicaFetchError, ReplicaPartitionResponse, ReplicaPosition, ReplicaRecords};
use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::partition::response::{FollowerFetchError, FollowerResponse};
use crate::partition::window::FollowerAck;

/// Begins the message with which a follower turns a connection into a stream.
pub const OPEN_STREAM: &[u8] = b"\xff\xffstream2";
/// The leader responds at least so often. That also brings the high watermarks of idle partitions.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

const LEN_BYTES: usize = 4;

/// Follows [`OPEN_STREAM`].
#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub node: i32,
    pub broker_epoch: i64,
}

/// What a follower sends. The leader applies the fields in this order.
#[derive(Serialize, Deserialize)]
pub(super) struct FollowerReport {
    pub acks: Vec<PartitionAck>,
    pub forgotten: Vec<(Uuid, i32)>,
    pub positions: Vec<WirePosition>,
}

/// An [`FollowerAck`].
#[derive(Serialize, Deserialize)]
pub(super) struct PartitionAck {
    pub topic: Uuid,
    pub partition: i32,
    serial: u64,
    stored_end: i64,
    written_end: i64,
    log_start: i64,
}

/// A [`ReplicaPosition`].
#[derive(Serialize, Deserialize)]
pub(super) struct WirePosition {
    topic: Uuid,
    partition: i32,
    serial: u64,
    leader_epoch: i32,
    offset: i64,
    last_epoch: i32,
    log_start: i64,
    bytes_max: i32,
}

/// An [`FollowerResponse`] without its batches, as it is encoded. A leader's message is a list of
/// these.
#[derive(Serialize, Deserialize)]
struct PartitionHeader {
    topic: Uuid,
    partition: i32,
    serial: u64,
    fetch_offset: i64,
    outcome: Result<BatchesHeader, FollowerFetchError>,
}

#[derive(Serialize, Deserialize)]
struct BatchesHeader {
    high_watermark: i64,
    log_start: i64,
    diverging: Option<(i32, i64)>,
    streams_more: bool,
    len: usize,
}

/// What a stream says about a partition's response, beyond what Fetch does.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamPosition {
    pub serial: u64,
    /// The follower's log has to end here. The batches alone could not show that, because
    /// compaction leaves gaps.
    pub fetch_offset: Offset,
    pub streams_more: bool,
}

impl Hello {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        postcard::serialize_with_flavor(self, OPEN_STREAM.to_vec()).map_err(io::Error::other)
    }
}

impl FollowerReport {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        encode_frame(self, 0)
    }

    pub fn decode(frame: &[u8]) -> io::Result<FollowerReport> {
        postcard::from_bytes(frame).map_err(io::Error::other)
    }
}

impl PartitionAck {
    pub fn new(position: &ReplicaPosition, ack: FollowerAck) -> PartitionAck {
        PartitionAck {
            topic: position.topic_id,
            partition: position.partition,
            serial: ack.serial,
            stored_end: ack.stored_end.0,
            written_end: ack.written_end.0,
            log_start: ack.log_start.0,
        }
    }

    pub fn to_follower_ack(&self) -> FollowerAck {
        FollowerAck {
            serial: self.serial,
            stored_end: Offset(self.stored_end),
            written_end: Offset(self.written_end),
            log_start: Offset(self.log_start),
        }
    }
}

impl WirePosition {
    pub fn from_replica_position(position: &ReplicaPosition) -> WirePosition {
        WirePosition {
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

impl PartitionHeader {
    /// The header that precedes one partition's batches in a response to a follower.
    fn from_response(FollowerResponse { position, outcome }: &FollowerResponse) -> PartitionHeader {
        let outcome = outcome
            .as_ref()
            .map_err(|error| *error)
            .map(|records| BatchesHeader {
                high_watermark: records.high_watermark.0,
                log_start: records.log_start.0,
                diverging: records.diverging.map(|(epoch, end)| (epoch.0, end.0)),
                streams_more: records.streams_more,
                len: records.slice.len(),
            });
        PartitionHeader {
            topic: position.topic_id,
            partition: position.partition,
            serial: position.serial,
            fetch_offset: position.offset.0,
            outcome,
        }
    }
}

/// Encodes the frame of a response to a follower, up to its batches.
pub fn encode_response_header(responses: &[FollowerResponse]) -> io::Result<Vec<u8>> {
    let headers = Vec::from_iter(responses.iter().map(PartitionHeader::from_response));
    encode_frame(
        &headers,
        headers
            .iter()
            .flat_map(|header| &header.outcome)
            .map(|batches| batches.len)
            .sum(),
    )
}

/// Encodes a frame up to the end of `message`. Its length includes the `following_bytes` that the
/// caller sends after it.
fn encode_frame(message: &impl Serialize, following_bytes: usize) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(256);
    frame.extend([0; LEN_BYTES]);
    let mut frame = postcard::serialize_with_flavor(message, frame).map_err(io::Error::other)?;

    let len = u32::try_from(frame.len() - LEN_BYTES + following_bytes).map_err(io::Error::other)?;
    if let Some(length_prefix) = frame.first_chunk_mut() {
        *length_prefix = len.to_be_bytes();
    }
    Ok(frame)
}

/// Decodes a leader's response frame into one response for each partition. Their batches are slices
/// of `frame`, and are not copied.
pub(super) fn decode_response(
    frame: &Bytes,
) -> io::Result<Vec<(ReplicaPartitionResponse, StreamPosition)>> {
    let (headers, mut rest) =
        postcard::take_from_bytes::<Vec<PartitionHeader>>(frame).map_err(io::Error::other)?;
    let decode = |header: PartitionHeader| {
        let streams_more = header
            .outcome
            .as_ref()
            .is_ok_and(|batches| batches.streams_more);
        let outcome = match header.outcome {
            Ok(batches) => Ok(ReplicaRecords {
                high_watermark: Offset(batches.high_watermark),
                log_start: Offset(batches.log_start),
                diverging: batches
                    .diverging
                    .map(|(epoch, end)| (LeaderEpoch(epoch), Offset(end))),
                batches: frame.slice_ref(
                    rest.split_off(..batches.len)
                        .ok_or(ErrorKind::InvalidData)?,
                ),
            }),
            Err(FollowerFetchError::OutOfRange) => Err(ReplicaFetchError::OutOfRange),
            Err(FollowerFetchError::Storage) => Err(ReplicaFetchError::Storage),
            // All of these mean that one of the two nodes has stale metadata, and the follower
            // retries.
            Err(
                FollowerFetchError::UnknownPartition
                | FollowerFetchError::NotLeader
                | FollowerFetchError::FencedEpoch
                | FollowerFetchError::UnknownEpoch,
            ) => Err(ReplicaFetchError::NotLeader),
        };

        let stream_position = StreamPosition {
            serial: header.serial,
            fetch_offset: Offset(header.fetch_offset),
            streams_more,
        };
        Ok((
            ReplicaPartitionResponse {
                topic_id: header.topic,
                partition: header.partition,
                outcome,
            },
            stream_position,
        ))
    };
    headers.into_iter().map(decode).collect()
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
            streams_more: true,
            len: 5,
        };
        let header = PartitionHeader {
            topic: Uuid::max(),
            partition: 2,
            serial: 9,
            fetch_offset: 4,
            outcome: Ok(batches),
        };
        let frame = Bytes::from(
            [
                &encode_frame(&vec![header], 5).unwrap()[LEN_BYTES..],
                b"batch",
            ]
            .concat(),
        );
        let (part, _) = decode_response(&frame).unwrap().remove(0);
        assert_eq!(part.outcome.unwrap().batches, "batch");

        for at in 0..frame.len() {
            assert!(decode_response(&frame.slice(..at)).is_err(), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut changed = frame.to_vec();
                changed[at] = byte;
                _ = FollowerReport::decode(&changed);
                _ = decode_response(&changed.into());
            }
        }
    }
}
