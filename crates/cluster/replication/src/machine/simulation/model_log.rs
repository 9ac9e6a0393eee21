//! A log in memory that knows what a crash would take.

use log::LeaderEpochCache;
use records::{LeaderEpoch, Offset};

use crate::machine::ends::LogEnds;
use crate::machine::history::EpochHistory;

/// A record, with a value that no other record has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub epoch: LeaderEpoch,
    pub value: u32,
}

/// A log in memory.
#[derive(Clone, Debug, Default)]
pub struct ModelLog {
    start: i64,
    entries: Vec<Entry>,
    durable: i64,
    epochs: LeaderEpochCache,
    /// Below this offset, tombstones may be missing. So are the records that they delete.
    pub compacted: i64,
}

impl ModelLog {
    pub fn end(&self) -> i64 {
        self.start + i64::try_from(self.entries.len()).unwrap()
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    pub fn durable(&self) -> i64 {
        self.durable
    }

    pub fn get(&self, offset: i64) -> Option<Entry> {
        self.entries
            .get(usize::try_from(offset - self.start).ok()?)
            .copied()
    }

    pub fn read_from(&self, offset: i64, count: usize) -> Vec<Entry> {
        let index = usize::try_from(offset - self.start).unwrap();
        self.entries[index..].iter().take(count).copied().collect()
    }

    pub fn push(&mut self, entry: Entry) {
        self.epochs.assign(entry.epoch, Offset(self.end()));
        self.entries.push(entry);
    }

    /// Appends a copied record. An epoch that this node began as the leader without appending
    /// anything is forgotten, as in [`log::Log::append_as_follower`].
    pub fn push_copied(&mut self, entry: Entry) {
        self.epochs.truncate_from_end(Offset(self.end()));
        self.push(entry);
    }

    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) {
        self.epochs.assign(epoch, Offset(self.end()));
    }

    pub fn sync(&mut self) {
        self.durable = self.end();
    }

    pub fn crash(&mut self) {
        self.truncate(self.durable);
    }

    pub fn truncate(&mut self, to: i64) {
        self.entries
            .truncate(usize::try_from(to - self.start).unwrap());
        self.durable = self.durable.min(to);
        self.epochs.truncate_from_end(Offset(to));
    }

    pub fn restart_at(&mut self, start: i64) {
        *self = ModelLog {
            start,
            durable: start,
            ..ModelLog::default()
        };
    }

    pub fn advance_start(&mut self, to: i64) {
        if to > self.start {
            self.sync();
            self.entries
                .drain(..usize::try_from(to - self.start).unwrap());
            self.start = to;
            self.epochs.truncate_from_start(Offset(to));
        }
    }

    pub fn ends(&self, is_relaxed: bool) -> LogEnds {
        let held = if is_relaxed { self.end() } else { self.durable };
        LogEnds {
            log_end: Offset(self.end()),
            stored_end: Offset(held),
        }
    }
}

impl EpochHistory for ModelLog {
    fn log_start(&self) -> Offset {
        Offset(self.start)
    }

    fn log_end(&self) -> Offset {
        Offset(self.end())
    }

    fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.oldest()
    }

    fn last_epoch(&self) -> LeaderEpoch {
        self.entries
            .last()
            .map_or(LeaderEpoch::NONE, |entry| entry.epoch)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.epochs.end_offset_for(epoch, Offset(self.end()))
    }
}
