//! Loads a shard from its partition.

use super::{Availability, Context, Entry, TransactionShard, record, timeout};
use crate::schema::cursor::Malformed;
use crate::shard::ReplayCounts;
use crate::transactions::schema::{self, Key};
use crate::transactions::state::Phase;
use records::Timestamp;
use std::sync::Arc;
use std::time::Duration;

impl TransactionShard {
    /// Applies the next record of the log. Skips and counts records that cannot be decoded: one bad record
    /// must not make all transactional ids of the partition unavailable.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        match self.apply(key, value) {
            Ok(true) => self.replayed.applied += 1,
            Ok(false) => self.replayed.skipped += 1,
            Err(_) => self.replayed.malformed += 1,
        }
    }

    /// The counts so far.
    #[must_use]
    pub fn replayed(&self) -> ReplayCounts {
        self.replayed
    }

    /// Decodes and applies one record of the log. Returns false if its key has an unknown version.
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, Malformed> {
        let Key::TransactionalId(id) = schema::decode_key(key)? else { return Ok(false) };
        match value {
            Some(value) => {
                self.entries.insert(id.into(), Entry::new(schema::decode(value)?));
            }
            None => {
                self.entries.remove(id.as_str());
            }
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
        let open = self.entries.get(id).and_then(|it| match &it.state.phase {
            Phase::Ongoing { partitions } => Some(partitions),
            Phase::Empty | Phase::Ending { .. } | Phase::Ended { .. } => None,
        });
        open.into_iter().flatten()
    }

    /// [`State::losses`](crate::transactions::State::losses) of an id.
    #[must_use]
    pub fn losses_of(&self, id: &str) -> i64 {
        self.entries.get(id).map_or(0, |it| it.state.losses)
    }

    /// A value that distinguishes the open transaction of `id` from its earlier and later ones.
    #[must_use]
    pub fn mark_of(&self, id: &str) -> (u64, records::Timestamp) {
        self.entries
            .get(id)
            .map_or((0, records::Timestamp::NONE), |it| (it.ending, it.state.started))
    }

    /// Notes that an unclean election has discarded the end of the replayed log. The first request or tick then fences every
    /// producer.
    pub fn recovered(&mut self) {
        self.has_lost_records = true;
    }

    /// Ends the replay. From now on the shard takes requests. The effects of the next request or tick have the
    /// transactions whose markers may be missing.
    pub fn loaded(&mut self, now: Duration) {
        self.availability = Availability::Loaded(now);
    }

    /// Sets the deadlines after a replay, and begins again with the markers of transactions that were being
    /// ended.
    pub(super) fn resume(&mut self, context: &mut Context<'_>) {
        let Availability::Loaded(_) = self.availability else { return };
        self.availability = Availability::Running;
        for (id, entry) in &mut self.entries {
            if self.has_lost_records {
                entry.state = entry.state.fenced(context.wall);
                context.effects.records.push(record(id, &entry.state));
            }

            let state = &entry.state;
            let left = match state.phase {
                Phase::Ongoing { .. } => left(timeout(state), state.started, context.wall),
                Phase::Empty | Phase::Ended { .. } => {
                    left(self.config.expiration_of(id), state.updated, context.wall)
                }
                Phase::Ending { .. } => {
                    context.effects.endings.extend(entry.begin_ending(id, &mut self.endings));
                    context.effects.barrier = true;
                    continue;
                }
            };
            let due = context.now.saturating_add(left);
            self.timers.arm(&mut entry.timer, due, || Arc::clone(id));
        }
    }
}

/// How much of the period `whole`, which began at `since`, is left at `wall`. The clock may have been set back meanwhile.
fn left(whole: Duration, since: Timestamp, wall: Timestamp) -> Duration {
    let passed = Duration::from_millis(u64::try_from(wall.ms_since(since)).unwrap_or(0));
    whole.saturating_sub(passed)
}
