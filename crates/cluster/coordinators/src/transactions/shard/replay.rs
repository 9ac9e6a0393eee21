//! Loads a shard from its partition.

use super::{
    Availability, Context, TransactionEntry, TransactionShard, state_record, transaction_timeout,
};
use crate::schema::stored::MalformedRecord;
use crate::shard::ReplayCounts;
use crate::transactions::request::is_gateway_id;
use crate::transactions::schema::{self, Key};
use crate::transactions::state::TransactionPhase;
use records::Timestamp;
use std::sync::Arc;
use std::time::Duration;

impl TransactionShard {
    /// Applies the next record of the log. Skips and counts records that cannot be decoded: one bad
    /// record must not make all transactional ids of the partition unavailable.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        match self.apply_record(key, value) {
            Ok(true) => self.replayed.applied += 1,
            Ok(false) => self.replayed.skipped += 1,
            Err(_) => self.replayed.malformed += 1,
        }
    }

    /// The counts so far.
    #[must_use]
    pub fn replay_counts(&self) -> ReplayCounts {
        self.replayed
    }

    /// Decodes and applies one record of `__transaction_state`. A `value` of `None` is a tombstone.
    /// Returns false if the key has an unknown version.
    fn apply_record(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, MalformedRecord> {
        let Key::TransactionalId(id) = schema::decode_key(key)? else {
            return Ok(false);
        };
        match value {
            Some(value) => {
                let entry = TransactionEntry::new(schema::decode(value)?);
                let is_gateway = is_gateway_id(id.as_str());
                let previous = self.entries.insert(id.into(), entry);
                if previous.is_none() && is_gateway {
                    self.gateway_id_count += 1;
                }
            }
            None => self.remove_entry(id.as_str()),
        }
        Ok(true)
    }

    /// One of the transactional ids.
    #[must_use]
    pub fn any_id(&self) -> Option<&str> {
        self.entries.keys().next().map(|id| &**id)
    }

    /// The partitions of a transaction that has no outcome yet.
    pub fn open_partitions(
        &self,
        id: &str,
    ) -> impl Iterator<Item = &crate::transactions::state::TopicPartition> {
        let open = self
            .entries
            .get(id)
            .and_then(|entry| match &entry.state.phase {
                TransactionPhase::Ongoing { partitions } => Some(partitions),
                TransactionPhase::Empty
                | TransactionPhase::Ending { .. }
                | TransactionPhase::Ended { .. } => None,
            });
        open.into_iter().flatten()
    }

    /// [`TransactionMetadata::election_checksum`](crate::transactions::State::election_checksum) of
    /// an id.
    #[must_use]
    pub fn election_checksum_of(&self, id: &str) -> i64 {
        self.entries
            .get(id)
            .map_or(0, |entry| entry.state.election_checksum)
    }

    /// A value that distinguishes the open transaction of `id` from its earlier and later ones.
    #[must_use]
    pub fn transaction_token(&self, id: &str) -> (u64, records::Timestamp) {
        self.entries
            .get(id)
            .map_or((0, records::Timestamp::NONE), |entry| {
                (entry.write_sequence, entry.state.started)
            })
    }

    /// Records that an unclean election has discarded the end of the replayed log. The first
    /// request or tick then fences every producer.
    pub fn mark_log_truncated(&mut self) {
        self.has_lost_records = true;
    }

    /// Ends the replay. From now on the shard takes requests. The effects of the next request or
    /// tick have the transactions whose markers may be missing.
    pub fn finish_loading(&mut self, now: Duration) {
        self.availability = Availability::Loaded(now);
    }

    /// Runs once after a replay: sets the deadlines, and restarts the marker writes of transactions
    /// that were being ended. If the log has lost records, it first fences every producer.
    pub(super) fn resume_after_load(&mut self, context: &mut Context<'_>) {
        let Availability::Loaded(_) = self.availability else {
            return;
        };
        self.availability = Availability::Running;
        for (id, entry) in &mut self.entries {
            if self.has_lost_records {
                entry.state = entry.state.fence_all(context.wall_time);
            }
            // Markers wait for this record. Once it is committed, no later coordinator can load the
            // transaction as complete while a marker of this one is still under way.
            if self.has_lost_records || matches!(entry.state.phase, TransactionPhase::Ending { .. })
            {
                context.effects.records.push(state_record(id, &entry.state));
            }

            let state = &entry.state;
            let remaining = match state.phase {
                TransactionPhase::Ongoing { .. } => {
                    remaining_time(transaction_timeout(state), state.started, context.wall_time)
                }
                TransactionPhase::Empty | TransactionPhase::Ended { .. } => remaining_time(
                    self.config.expiration_of(id),
                    state.updated,
                    context.wall_time,
                ),
                TransactionPhase::Ending { .. } => {
                    context
                        .effects
                        .marker_writes
                        .extend(entry.start_marker_write(id, &mut self.last_write_sequence));
                    // The markers may only be written once the records before them are committed.
                    context.effects.awaits_earlier_appends = true;
                    continue;
                }
            };
            let due = context.now.saturating_add(remaining);
            self.timers.arm(&mut entry.timer, due, || Arc::clone(id));
        }
    }
}

/// How much of the `period` that began at `since` is left at `wall_time`. The clock may have been
/// set back meanwhile.
fn remaining_time(period: Duration, since: Timestamp, wall_time: Timestamp) -> Duration {
    let elapsed = Duration::from_millis(u64::try_from(wall_time.ms_since(since)).unwrap_or(0));
    period.saturating_sub(elapsed)
}
