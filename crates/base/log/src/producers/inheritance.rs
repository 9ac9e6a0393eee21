//! Passes the producers of deleted records from a leader to a follower that begins at the leader's
//! log start.
//!
//! The follower never sees those batches. As a later leader, it would store a repeated one again.
//!
//! The state travels as the only record of a batch that ends just before the log start. A follower
//! that does not expect it skips it, like any batch that it has already.

use bytes::Bytes;
use records::{Batch, BatchBuilder, Codec, Offset, Timestamp};

use super::{ProducerState, ProducerStates};
use crate::error::LogError;
use crate::log::Log;
use crate::{files, names};

/// Only this many of the newest producers are passed on. This is enough for all idempotency keys.
const PRODUCERS_MAX: usize = 2 * super::IDEMPOTENCY_KEYS_MAX;

impl Log {
    /// Encodes the state of the producers with remembered batches below the offset `start` as one
    /// record batch, for a follower's [`Log::inherit_producers`]. A follower that begins there
    /// never sees those batches, and as a later leader would not recognize their retries. `None` if
    /// there are none.
    #[must_use]
    pub fn encode_producers_below(&self, start: Offset) -> Option<Bytes> {
        let mut producers = self.writer.lock().producers.copy_below(start);
        if producers.is_empty() {
            return None;
        }
        // The era rises when a mirror of another cluster is promoted, which invalidates producer
        // ids. Pass on the era at `start`, not the current one, so that the follower notices that
        // change when it copies the records after it.
        if let Some(epoch) = self.epoch_for_offset(start) {
            producers.era = epoch.era();
        }

        let mut builder = BatchBuilder::new(Codec::None).base_offset(start - 1);
        builder
            .push(Timestamp(0), None, Some(&producers.encode()), &[])
            .build()
            .ok()
    }

    /// Adopts the producer state that the leader sent for the records before the log start
    /// ([`Log::encode_producers_below`]), and saves it as a snapshot. Does nothing unless the log
    /// has neither records nor producers, and `batches` hold such a state.
    pub fn inherit_producers(&self, batches: &[u8]) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.ensure_writable()?;

        let log_start = self.log_start();
        let is_empty = log_start == self.log_end() && writer.producers.is_empty();
        if !is_empty {
            return Ok(());
        }
        let Some(snapshot) = snapshot_in(batches, log_start) else {
            return Ok(());
        };
        let Ok(mut producers) = ProducerStates::decode(snapshot, self.env.clock.wall_ms()) else {
            return Ok(());
        };
        producers.invalidate_verifications();
        writer.producers = producers;

        let path = self
            .dir
            .join(names::segment_file(log_start, names::SNAPSHOT));
        files::replace(&*self.env.disk, &path, snapshot)
    }
}

/// Extracts the producer snapshot from the result of [`Log::encode_producers_below`]. `None` unless
/// the first batch ends exactly at `start`.
fn snapshot_in(batches: &[u8], start: Offset) -> Option<&[u8]> {
    let batch = Batch::parse(batches)
        .ok()
        .filter(|batch| batch.header.next_offset() == start)?;
    batch.records(batch.record_section()).next()?.ok()?.value
}

impl ProducerStates {
    /// Copies the state of the newest producers, limited to their batches below the offset `start`,
    /// for a follower whose log begins there. Leaves out transactions, because the follower learns
    /// of those from the records that it copies.
    fn copy_below(&self, start: Offset) -> ProducerStates {
        let mut retained = Vec::new();
        for (id, producer) in &self.by_id {
            if producer
                .batches
                .front()
                .is_some_and(|batch| batch.last_offset < start)
            {
                let mut trimmed = ProducerState {
                    coordinator_epoch: None,
                    txn_start: None,
                    ..producer.clone()
                };
                trimmed.batches.retain(|batch| batch.last_offset < start);
                retained.push((*id, trimmed));
            }
        }

        retained
            .sort_by_key(|(_, producer)| producer.batches.back().map(|batch| batch.last_offset));
        let by_id = retained.into_iter().rev().take(PRODUCERS_MAX).collect();
        ProducerStates {
            by_id,
            era: self.era,
            ..ProducerStates::default()
        }
    }
}
