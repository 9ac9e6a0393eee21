//! The start offset of each leader epoch.
//!
//! Both epochs and offsets strictly increase. They are stored in the catalogue, because writing a
//! file for each of 10,000 logs takes seconds. Kafka's file (a version line, a count, and one line
//! `epoch offset` for each epoch) is only read. An epoch without records is forgotten when the log
//! is closed. All others can be rebuilt from the batches.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use records::{LeaderEpoch, Offset};

/// The epochs of a log in the catalogue. Shared, because a checkpoint copies all of them.
pub(crate) type StoredEpochs = Arc<[(LeaderEpoch, Offset)]>;

/// The leader epochs of one log, each with its start offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochCache {
    entries: Vec<(LeaderEpoch, Offset)>,
}

impl LeaderEpochCache {
    /// The epochs that start before `end`, for the catalogue.
    pub(crate) fn to_stored(&self, end: Offset) -> StoredEpochs {
        self.entries
            .iter()
            .copied()
            .take_while(|(_, start)| *start < end)
            .collect()
    }

    /// Converts the list in the catalogue. Returns `None` if epochs or offsets do not increase.
    pub(crate) fn from_stored(entries: &[(LeaderEpoch, Offset)]) -> Option<LeaderEpochCache> {
        let mut epochs = LeaderEpochCache::default();
        entries
            .iter()
            .all(|&(epoch, start)| epochs.try_push(epoch, start))
            .then_some(epochs)
    }

    /// Removes the epochs that start at or after `end`.
    pub(crate) fn truncated_from_end(mut self, end: Offset) -> LeaderEpochCache {
        self.truncate_from_end(end);
        self
    }

    /// Adds the newer epochs from `later`.
    pub(crate) fn extended_with(mut self, later: &LeaderEpochCache) -> LeaderEpochCache {
        for (epoch, start) in &later.entries {
            self.assign(*epoch, *start);
        }
        self
    }

    /// Adds an epoch at the end. Returns false, and adds nothing, if the epoch or its start offset
    /// is not above the last one.
    fn try_push(&mut self, epoch: LeaderEpoch, start_offset: Offset) -> bool {
        let last = self.entries.last();
        let increases = last.is_none_or(|(last_epoch, last_start)| {
            epoch > *last_epoch && start_offset > *last_start
        });
        if increases {
            self.entries.push((epoch, start_offset));
        }
        increases
    }

    /// All epochs with their start offsets.
    #[must_use]
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }

    /// The offsets at which one epoch follows another.
    pub(crate) fn change_offsets(&self) -> impl Iterator<Item = Offset> {
        self.entries.iter().skip(1).map(|(_, start)| *start)
    }

    /// The oldest epoch.
    #[must_use]
    pub fn oldest(&self) -> Option<LeaderEpoch> {
        self.entries.first().map(|(epoch, _)| *epoch)
    }

    /// The newest epoch.
    #[must_use]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|(epoch, _)| *epoch)
    }

    /// Records that `epoch` starts at `start`. Returns false if the epoch is not newer than all
    /// known ones. Removes entries that contradict it, such as an older epoch that never got a
    /// record.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        if epoch < LeaderEpoch::ZERO || self.latest().is_some_and(|latest| latest >= epoch) {
            return false;
        }
        while self.entries.last().is_some_and(|(_, last)| *last >= start) {
            self.entries.pop();
        }
        self.entries.push((epoch, start));
        true
    }

    /// The epoch of the record at `offset`.
    #[must_use]
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        let count = self.entries.partition_point(|(_, start)| *start <= offset);
        self.get(count.checked_sub(1)?).map(|(epoch, _)| epoch)
    }

    /// The greatest epoch that is not above `epoch`, and its end offset, as in
    /// OffsetForLeaderEpoch. Followers use this to find the offset where their log diverges from
    /// this one. `None` if `epoch` is newer than all known ones.
    #[must_use]
    pub fn end_offset_for(
        &self,
        epoch: LeaderEpoch,
        log_end: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        if self.latest()? == epoch {
            return Some((epoch, log_end));
        }

        let higher_index = self
            .entries
            .partition_point(|(entry_epoch, _)| *entry_epoch <= epoch);
        // Nothing is known about an epoch above the newest one.
        let (_, end_offset) = self.get(higher_index)?;
        match higher_index
            .checked_sub(1)
            .and_then(|floor_index| self.get(floor_index))
        {
            Some((floor_epoch, _)) => Some((floor_epoch, end_offset)),
            // It is older than all known epochs, so it ended before the first of them.
            None => Some((epoch, end_offset)),
        }
    }

    /// Removes the epochs that start at or after `end`. Returns whether there were any.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let len_before = self.entries.len();
        self.entries.retain(|(_, start)| *start < end);
        self.entries.len() != len_before
    }

    /// Removes the epochs that ended before the new log start `start`. The epoch at `start` then
    /// starts there. Returns whether anything changed.
    pub fn truncate_from_start(&mut self, start: Offset) -> bool {
        let started_count = self
            .entries
            .partition_point(|(_, epoch_start)| *epoch_start <= start);
        let Some(floor_index) = started_count.checked_sub(1) else {
            return false;
        };
        self.entries.drain(..floor_index);
        match self.entries.first_mut() {
            Some((_, epoch_start)) if *epoch_start < start => {
                *epoch_start = start;
                true
            }
            _ => floor_index > 0,
        }
    }

    fn get(&self, index: usize) -> Option<(LeaderEpoch, Offset)> {
        self.entries.get(index).copied()
    }

    /// Formats Kafka's `leader-epoch-checkpoint` file: the version 0, a count, and a line
    /// `epoch offset` for each epoch.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.entries.len());
        for (epoch, start) in &self.entries {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{epoch} {start}");
        }
        text
    }

    /// Parses Kafka's `leader-epoch-checkpoint` file: the version 0, a count, and a line
    /// `epoch offset` for each epoch. Returns `None` if it is malformed or cut off, or if epochs or
    /// offsets do not increase.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<LeaderEpochCache> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut lines = text.lines();
        if lines.next()? != "0" {
            return None;
        }

        let count: usize = lines.next()?.parse().ok()?;
        let mut epochs = LeaderEpochCache::default();
        for line in lines.by_ref().take(count) {
            let (epoch, start) = line.split_once(' ')?;
            let epoch = LeaderEpoch(epoch.parse().ok()?);
            let start = Offset(start.parse().ok()?);
            let increases = epochs.try_push(epoch, start);
            if !increases {
                return None;
            }
        }

        (epochs.entries.len() == count && lines.next().is_none() && text.ends_with('\n'))
            .then_some(epochs)
    }
}

/// The epochs of an open log. Every append asks for the newest epoch, and hardly anything else is
/// ever needed. It is stored separately, next to other fields that an append reads, so that no list
/// has to be read.
#[derive(Debug)]
pub(crate) struct SharedEpochCache {
    /// The newest epoch, or -1 if there is none. Changed under the lock of the list.
    latest: AtomicI32,
    cache: RwLock<LeaderEpochCache>,
}

impl SharedEpochCache {
    pub fn new(epochs: LeaderEpochCache) -> SharedEpochCache {
        SharedEpochCache {
            latest: AtomicI32::new(latest_or_sentinel(&epochs)),
            cache: RwLock::new(epochs),
        }
    }

    pub fn read(&self) -> RwLockReadGuard<'_, LeaderEpochCache> {
        self.cache.read()
    }

    pub fn latest(&self) -> Option<LeaderEpoch> {
        let latest = LeaderEpoch(self.latest.load(Ordering::Acquire));
        (latest >= LeaderEpoch::ZERO).then_some(latest)
    }

    /// Like [`LeaderEpochCache::assign`], but fast if the epoch is already the newest, as in almost
    /// all appends.
    pub fn assign(&self, epoch: LeaderEpoch, start: Offset) -> bool {
        self.latest() != Some(epoch) && self.update(|epochs| epochs.assign(epoch, start))
    }

    pub fn update<T>(&self, change: impl FnOnce(&mut LeaderEpochCache) -> T) -> T {
        let mut cache = self.cache.write();
        let result = change(&mut cache);
        self.latest
            .store(latest_or_sentinel(&cache), Ordering::Release);
        result
    }
}

fn latest_or_sentinel(epochs: &LeaderEpochCache) -> i32 {
    epochs.latest().map_or(-1, |epoch| epoch.0)
}

#[cfg(test)]
mod tests;
