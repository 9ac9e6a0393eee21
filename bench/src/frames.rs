//! The frames that are sent repeatedly, built before the first one is sent.
//!
//! In a produce frame only the correlation id changes at run time, in a fetch frame also the
//! offsets. Their positions are computed from the fixed layout of the version.

use std::rc::Rc;

use bytes::Bytes;
use records::{BatchBuilder, Codec, Timestamp};
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use crate::topics::{FETCH_VERSION, encode};
use crate::workload::BatchShape;
use crate::{BenchError, clock};

/// The last version that is not flexible. Kafka 4 supports it.
const PRODUCE_VERSION: i16 = 8;
/// Position of the correlation id in a frame, after length, API key and version.
pub(crate) const CORRELATION_ID_POSITION: usize = 8;
/// Length of a frame up to and including the correlation id.
pub(crate) const HEAD_LEN: usize = CORRELATION_ID_POSITION + 4;

/// A complete frame except for its correlation id.
///
/// Frames for different partitions end with the same batch, which is stored only once. A generator
/// that writes to a hundred thousand partitions therefore reads it from the CPU cache, just like
/// one that writes to a single partition.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    /// The first part, including the head of [`HEAD_LEN`] bytes.
    front: Rc<[u8]>,
    tail: Option<Rc<[u8]>>,
}

impl Frame {
    /// Creates a frame with a single part.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Frame {
        Frame {
            front: Rc::from(bytes),
            tail: None,
        }
    }

    /// Creates a frame that shares `tail` with other frames if it ends with the same bytes.
    fn with_shared_tail(bytes: &[u8], tail: &Rc<[u8]>) -> Frame {
        match bytes.strip_suffix(&**tail) {
            Some(front) if front.len() >= HEAD_LEN => Frame {
                front: Rc::from(front),
                tail: Some(Rc::clone(tail)),
            },
            Some(_) | None => Frame::from_bytes(bytes),
        }
    }

    /// Both parts. The second may be empty.
    pub(crate) fn parts(&self) -> (&[u8], &[u8]) {
        (&self.front, self.tail.as_deref().unwrap_or_default())
    }

    pub(crate) fn len(&self) -> usize {
        let (front, tail) = self.parts();
        front.len() + tail.len()
    }
}

/// A random number generator (xorshift64*). The same seed gives the same numbers.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        // Zero is the only state that xorshift never leaves.
        Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }
}

/// Builds the batch of a workload, without producer id and compression. The values are random
/// hexadecimal digits, which compress to about half their size.
pub(crate) fn build_batch(shape: BatchShape, seed: u64) -> Result<Bytes, BenchError> {
    let mut random = Random::new(seed);
    let now = Timestamp(clock::wall_ms());
    let mut builder = BatchBuilder::new(Codec::None);
    let mut value = vec![0; shape.value_bytes as usize];
    for _ in 0..shape.records {
        for chunk in value.chunks_mut(16) {
            let mut bits = random.next();
            for byte in chunk {
                *byte = b"0123456789abcdef"[usize::try_from(bits & 15).unwrap_or(0)];
                bits >>= 4;
            }
        }
        builder.push(now, None, Some(&value), &[]);
    }
    builder
        .build()
        .map_err(|error| BenchError::Workload(format!("the batch: {error}")))
}

/// Builds a Produce request with the same batch for each partition. `shared_batch` has the bytes of
/// `batch`. The frame refers to it for its last batch, so that many frames need little cache.
pub(crate) fn build_produce_frame(
    topic: &str,
    acks: i16,
    partitions: &[u32],
    batch: &Bytes,
    shared_batch: &Rc<[u8]>,
) -> Result<Frame, BenchError> {
    let request = ProduceRequest {
        transactional_id: None,
        acks,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: partitions
                .iter()
                .map(|index| PartitionProduceData {
                    index: index.cast_signed(),
                    records: Some(batch.clone()),
                })
                .collect(),
            ..TopicProduceData::default()
        }],
    };
    Ok(Frame::with_shared_tail(
        &encode(&request, PRODUCE_VERSION, 0)?,
        shared_batch,
    ))
}

/// A fetch request whose offsets are set before each send.
#[derive(Clone, Debug)]
pub(crate) struct FetchFrame {
    bytes: Vec<u8>,
    /// Position of the first partition's offset.
    first_offset_position: usize,
}

/// Length of a partition in a fetch request: index, epoch, offset, log start offset, limit.
const FETCH_PARTITION_LEN: usize = 4 + 4 + 8 + 8 + 4;

/// How long a fetch waits and how much it returns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchLimits {
    pub(crate) max_wait_ms: i32,
    pub(crate) max_bytes: i32,
    pub(crate) partition_max_bytes: i32,
}

impl FetchFrame {
    /// Encodes a Fetch request once, and finds the position of its first fetch offset, so that the
    /// offsets can be patched before each send.
    pub(crate) fn new(
        topic: &str,
        partitions: &[u32],
        limits: FetchLimits,
    ) -> Result<Self, BenchError> {
        let request = FetchRequest {
            max_wait_ms: limits.max_wait_ms,
            min_bytes: 1,
            max_bytes: limits.max_bytes,
            topics: vec![FetchTopic {
                topic: topic.into(),
                partitions: partitions
                    .iter()
                    .map(|partition| FetchPartition {
                        partition: partition.cast_signed(),
                        partition_max_bytes: limits.partition_max_bytes,
                        ..FetchPartition::default()
                    })
                    .collect(),
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };

        let bytes = encode(&request, FETCH_VERSION, 0)?.to_vec();
        // The partitions are followed by the forgotten topics (none) and the rack (empty).
        let trailer_len = 4 + 2;
        let partitions_start = bytes
            .len()
            .checked_sub(trailer_len + partitions.len() * FETCH_PARTITION_LEN);
        // The offset follows the partition's index and leader epoch.
        let first_offset_position = partitions_start
            .map(|partitions_start| partitions_start + 8)
            .ok_or_else(|| {
                BenchError::Protocol("a fetch request is shorter than its partitions".to_owned())
            })?;
        Ok(FetchFrame {
            bytes,
            first_offset_position,
        })
    }

    /// Sets the offset of the partition at `index` in the list.
    pub(crate) fn set_offset(&mut self, index: usize, offset: i64) {
        let position = self.first_offset_position + index * FETCH_PARTITION_LEN;
        if let Some(field) = self.bytes.get_mut(position..position + 8) {
            field.copy_from_slice(&offset.to_be_bytes());
        }
    }

    /// The frame with its current offsets.
    pub(crate) fn frame(&self) -> Frame {
        Frame::from_bytes(&self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{Message, frame};

    #[test]
    fn batch_is_valid_and_has_the_requested_size() {
        let shape = BatchShape {
            records: 16,
            value_bytes: 1000,
        };
        let bytes = build_batch(shape, 7).unwrap();
        let found = records::Batch::parse(&bytes).unwrap();
        found.check_crc().unwrap();
        assert_eq!(found.header.record_count, 16);
        assert!(
            bytes.len() > 16_000 && bytes.len() < 16_500,
            "{} bytes",
            bytes.len()
        );
        let packed = records::codec::compress(Codec::Zstd, None, &bytes).unwrap();
        assert!(
            packed.len() < bytes.len() * 7 / 10,
            "compresses to {}",
            packed.len()
        );
    }

    #[test]
    fn frames_share_the_batch_they_end_in() {
        let bytes = build_batch(
            BatchShape {
                records: 2,
                value_bytes: 100,
            },
            7,
        )
        .unwrap();
        let shared = Rc::from(&bytes[..]);
        let one = build_produce_frame("bench", 1, &[7], &bytes, &shared).unwrap();
        let other = build_produce_frame("bench", 1, &[8, 9], &bytes, &shared).unwrap();
        for (frame, partitions) in [(one, vec![7]), (other, vec![8, 9])] {
            let (front, tail) = frame.parts();
            assert_eq!(tail.as_ptr(), shared.as_ptr(), "the batch is stored once");
            assert_eq!(frame.len(), front.len() + bytes.len());
            let mut whole = Bytes::from([&front[4..], tail].concat());
            frame::decode_request_header(&mut whole).unwrap();
            let read = ProduceRequest::decode_exact(whole, PRODUCE_VERSION).unwrap();
            let found: Vec<i32> = read.topic_data[0]
                .partition_data
                .iter()
                .map(|data| data.index)
                .collect();
            assert_eq!(found, partitions);
        }
    }

    #[test]
    fn set_offset_changes_the_decoded_offsets() {
        let limits = FetchLimits {
            max_wait_ms: 500,
            max_bytes: 1 << 20,
            partition_max_bytes: 65_536,
        };
        let mut fetch = FetchFrame::new("bench", &[3, 1, 8], limits).unwrap();
        fetch.set_offset(0, 111);
        fetch.set_offset(2, i64::MAX);

        let mut bytes = Bytes::from(fetch.frame().parts().0[4..].to_vec());
        frame::decode_request_header(&mut bytes).unwrap();
        let read = FetchRequest::decode_exact(bytes, FETCH_VERSION).unwrap();
        let found: Vec<(i32, i64)> = read.topics[0]
            .partitions
            .iter()
            .map(|partition| (partition.partition, partition.fetch_offset))
            .collect();
        assert_eq!(found, [(3, 111), (1, 0), (8, i64::MAX)]);
    }
}
