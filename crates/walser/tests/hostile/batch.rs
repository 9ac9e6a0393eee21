//! Produce and Fetch requests with valid and invalid batches.

use bytes::Bytes;
use records::crc::crc32c;
use records::{BatchBuilder, Codec, HEADER_LEN, LOG_OVERHEAD, Timestamp};
use wire::Str;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};

/// Positions in a batch: the length, the checksum, and the first byte that the checksum covers.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const COVERED_FROM: usize = 21;

/// An uncompressed batch with one record.
pub fn honest(value: &[u8]) -> Bytes {
    compressed(Codec::None, value)
}

/// A batch with one record.
pub fn compressed(codec: Codec, value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::new(codec);
    let now = env::Env::system().clock.wall_ms();
    batch.push(Timestamp(now), None, Some(value), &[]);
    batch.build().unwrap()
}

/// A batch with a valid header and checksum, and these bytes as compressed records.
pub fn forged(codec: Codec, section: &[u8]) -> Bytes {
    let mut batch = compressed(codec, b"x")[..HEADER_LEN].to_vec();
    batch.extend_from_slice(section);
    let length = i32::try_from(batch.len() - LOG_OVERHEAD).unwrap();
    batch[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c(&batch[COVERED_FROM..]);
    batch[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// A Produce request for one batch with acks=all.
pub fn produce(topic: &str, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData {
        index: 0,
        records: Some(batch),
    };
    let topic = TopicProduceData {
        name: Str::from(topic),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    }
}

/// The error code and offset of the only partition.
pub fn produced(answer: &ProduceResponse) -> (i16, i64) {
    let partition = &answer.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

/// A Fetch request that does not wait.
pub fn fetch(topic: &str, offset: i64, bytes_max: i32) -> FetchRequest {
    let wanted = FetchPartition {
        fetch_offset: offset,
        partition_max_bytes: bytes_max,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: Str::from(topic),
        partitions: vec![wanted],
        ..FetchTopic::default()
    };
    FetchRequest {
        max_bytes: bytes_max,
        session_epoch: -1,
        topics: vec![topic],
        ..FetchRequest::default()
    }
}
