//! Passes the producers of deleted records from a leader to a follower that begins at the leader's log start.
//!
//! The follower never sees those batches. As a later leader, it would store a repeated one again.
//!
//! The state travels as the only record of a batch that ends just before the log start. A follower that does not expect it skips
//! it, like any batch that it has already.

use bytes::Bytes;
use records::{Batch, BatchBuilder, Codec, Offset, Timestamp};

use super::{Producer, Producers};
use crate::error::LogError;
use crate::log::Log;
use crate::{files, names};

/// Only this many of the newest producers are passed on. This is enough for all idempotency keys.
const PRODUCERS_MAX: usize = 2 * super::KEYS_REMEMBERED;

impl Log {
    /// Encodes the state of the producers with remembered batches below `start` as one record batch, for a follower's
    /// [`Log::inherit_producers`]. `None` if there are none.
    #[must_use]
    pub fn producers_below(&self, start: Offset) -> Option<Bytes> {
        let mut producers = self.writer.lock().producers.below(start);
        if producers.is_empty() {
            return None;
        }
        // Pass on the era at `start`, not the current one. The follower has to notice the change of era at the end of a mirror when it
        // copies the records after it.
        if let Some(epoch) = self.epoch_of(start) {
            producers.era = epoch.era();
        }

        let mut batch = BatchBuilder::new(Codec::None).base_offset(start - 1);
        batch.push(Timestamp(0), None, Some(&producers.encode()), &[]).build().ok()
    }

    /// Stores the result of a leader's [`Log::producers_below`] in a log without records and producers. Ignores any other batches.
    pub fn inherit_producers(&self, batches: &[u8]) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.check_open()?;

        let start = self.log_start();
        let is_blank = start == self.log_end() && writer.producers.is_empty();
        if !is_blank {
            return Ok(());
        }
        let Some(snapshot) = snapshot_in(batches, start) else {
            return Ok(());
        };
        let Ok(mut producers) = Producers::decode(snapshot, self.env.clock.wall_ms()) else {
            return Ok(());
        };
        producers.void_verifications();
        writer.producers = producers;

        let path = self.dir.join(names::segment_file(start, names::SNAPSHOT));
        files::replace(&*self.env.disk, &path, snapshot)
    }
}

/// Extracts the producer snapshot from the result of [`Log::producers_below`]. `None` unless the first batch ends exactly at `start`.
fn snapshot_in(batches: &[u8], start: Offset) -> Option<&[u8]> {
    let batch = Batch::parse(batches).ok().filter(|batch| batch.header.next_offset() == start)?;
    batch.records(batch.record_section()).next()?.ok()?.value
}

impl Producers {
    /// Copies the state of the newest producers, limited to their batches below `start`. Leaves out transactions, because the follower
    /// learns of those from the records that it copies.
    fn below(&self, start: Offset) -> Producers {
        let mut kept = Vec::new();
        for (id, producer) in &self.table {
            if producer.batches.front().is_some_and(|batch| batch.last_offset < start) {
                let mut earlier =
                    Producer { coordinator_epoch: None, txn_start: None, ..producer.clone() };
                earlier.batches.retain(|batch| batch.last_offset < start);
                kept.push((*id, earlier));
            }
        }

        kept.sort_by_key(|(_, producer)| producer.batches.back().map(|batch| batch.last_offset));
        let table = kept.into_iter().rev().take(PRODUCERS_MAX).collect();
        Producers { table, era: self.era, ..Producers::default() }
    }
}
