//! Makes a client's retry of a request safe, at any node.
//!
//! The key becomes a producer id for each batch, and the content a sequence number. So each
//! partition detects a repeated batch by itself. For that, the retry has to form the same batches
//! as the first attempt, although the topic may have gained partitions or another size limit since.
//! The producer epoch therefore says how often the topic had grown, and a retry can ask the
//! partitions what they have.

use broker::access::{ScramHash, Secret};
use bytes::Bytes;
use records::{ProducerEpoch, ProducerId};
use serde::{Deserialize, Serialize};

use crate::error::{Kind, Result};
use crate::stored::TopicAndPartition;

/// A client's key for one request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdempotencyKey {
    key: Secret,
    request_checksum: u32,
    /// How many times partitions had been added to the topic when the records were assigned to
    /// partitions.
    expansion_count: i16,
}

impl IdempotencyKey {
    /// Builds the key that deduplicates a client's retries. It is hashed with the principal, so
    /// that other users can use the same key. `checksum` is a checksum of the request's content.
    pub(crate) fn new(principal: &str, key: &[u8], checksum: u32) -> IdempotencyKey {
        IdempotencyKey {
            key: ScramHash::Sha256.sign(&Secret::new(principal), key),
            request_checksum: checksum,
            expansion_count: 0,
        }
    }

    /// Bytes from which to choose a partition. Every retry of a request gets the same bytes.
    #[must_use]
    pub fn partitioning_seed(&self) -> &[u8] {
        self.key.expose()
    }

    /// The key for records that are assigned to the partitions which the topic had after
    /// `expansion_count` increases of its partition count.
    #[must_use]
    pub fn with_expansion_count(&self, expansion_count: usize) -> IdempotencyKey {
        IdempotencyKey {
            expansion_count: expansion_count.try_into().unwrap_or(i16::MAX),
            ..self.clone()
        }
    }

    /// Derives the producer id, epoch and first sequence number of the request's `batch_index`th
    /// batch in a partition. A retry derives the same ones, so the partition detects it as a
    /// duplicate.
    pub(crate) fn derive_producer(&self, batch_index: usize) -> (ProducerId, ProducerEpoch, i32) {
        let digest = ScramHash::Sha256.sign(&self.key, &batch_index.to_be_bytes());
        let id = ProducerId::for_idempotency_key(
            digest.expose().first_chunk().copied().unwrap_or_default(),
        );
        // The sequence is the request's checksum, cut to 30 bits. So a key that is reused with
        // other content fails as out of sequence.
        (
            id,
            ProducerEpoch(self.expansion_count),
            (self.request_checksum >> 2).cast_signed(),
        )
    }

    /// Writes the derived producer id, epoch and sequence number into the header of the request's
    /// `batch_index`th batch.
    pub(crate) fn set_producer(&self, batch: &[u8], batch_index: usize) -> Result<Bytes> {
        let (id, epoch, sequence) = self.derive_producer(batch_index);
        records::batch::with_producer(batch, id, epoch, sequence)
            .map_err(|error| Kind::Invalid.error(error))
    }
}

/// Asks a partition's leader for the number of records in each batch that it has of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindBatches {
    pub partition: TopicAndPartition,
    pub key: IdempotencyKey,
}

link::request!(FindBatches, "gateway.find_batches", Read, Data => Result<Vec<usize>>);
