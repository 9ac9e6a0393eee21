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
pub(crate) type ListedEpochs = Arc<[(LeaderEpoch, Offset)]>;

/// The epochs of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    entries: Vec<(LeaderEpoch, Offset)>,
}

impl Epochs {
    /// The epochs that start before `end`, for the catalogue.
    pub(crate) fn listed(&self, end: Offset) -> ListedEpochs {
        self.entries.iter().copied().take_while(|(_, start)| *start < end).collect()
    }

    /// Converts the list in the catalogue. Returns `None` if epochs or offsets do not increase.
    pub(crate) fn of_list(entries: &[(LeaderEpoch, Offset)]) -> Option<Epochs> {
        let mut epochs = Epochs::default();
        entries.iter().all(|&(epoch, start)| epochs.push(epoch, start)).then_some(epochs)
    }

    /// Removes the epochs that start at or after `end`.
    pub(crate) fn cut(mut self, end: Offset) -> Epochs {
        self.truncate_from_end(end);
        self
    }

    /// Adds the newer epochs from `later`.
    pub(crate) fn followed_by(mut self, later: &Epochs) -> Epochs {
        for (epoch, start) in &later.entries {
            self.assign(*epoch, *start);
        }
        self
    }

    /// Adds an epoch at the end. Returns false if it or its offset is not above the last one.
    fn push(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        let last = self.entries.last();
        let rises = last.is_none_or(|(before, from)| epoch > *before && start > *from);
        if rises {
            self.entries.push((epoch, start));
        }
        rises
    }

    /// All epochs with their start offsets.
    #[must_use]
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }

    /// The offsets at which one epoch follows another.
    pub(crate) fn changes(&self) -> impl Iterator<Item = Offset> {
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
    pub fn of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let count = self.entries.partition_point(|(_, start)| *start <= offset);
        self.get(count.checked_sub(1)?).map(|(epoch, _)| epoch)
    }

    /// The greatest epoch that is not above `epoch`, and its end offset. Followers use this to find
    /// the offset where their log diverges from this one.
    #[must_use]
    pub fn end_of(&self, epoch: LeaderEpoch, log_end: Offset) -> Option<(LeaderEpoch, Offset)> {
        if self.latest()? == epoch {
            return Some((epoch, log_end));
        }

        let above = self.entries.partition_point(|(known, _)| *known <= epoch);
        // Nothing is known about an epoch above the newest one.
        let (_, end) = self.get(above)?;
        match above.checked_sub(1).and_then(|floor| self.get(floor)) {
            Some((floor, _)) => Some((floor, end)),
            // It is older than all known epochs, so it ended before the first of them.
            None => Some((epoch, end)),
        }
    }

    /// Removes the epochs that start at or after `end`. Returns whether there were any.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(_, start)| *start < end);
        self.entries.len() != before
    }

    /// Removes the epochs that ended before `start`. The epoch at `start` then starts there.
    /// Returns whether anything changed.
    pub fn truncate_from_start(&mut self, start: Offset) -> bool {
        let covered = self.entries.partition_point(|(_, begin)| *begin <= start);
        let Some(floor) = covered.checked_sub(1) else { return false };
        self.entries.drain(..floor);
        match self.entries.first_mut() {
            Some((_, begin)) if *begin < start => {
                *begin = start;
                true
            }
            _ => floor > 0,
        }
    }

    fn get(&self, index: usize) -> Option<(LeaderEpoch, Offset)> {
        self.entries.get(index).copied()
    }

    /// Encodes Kafka's file.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.entries.len());
        for (epoch, start) in &self.entries {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{epoch} {start}");
        }
        text
    }

    /// Decodes Kafka's file. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Epochs> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut lines = text.lines();
        if lines.next()? != "0" {
            return None;
        }

        let count: usize = lines.next()?.parse().ok()?;
        let mut epochs = Epochs::default();
        for line in lines.by_ref().take(count) {
            let (epoch, start) = line.split_once(' ')?;
            let epoch = LeaderEpoch(epoch.parse().ok()?);
            let start = Offset(start.parse().ok()?);
            if !epochs.push(epoch, start) {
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
pub(crate) struct OpenEpochs {
    /// The newest epoch, or -1 if there is none. Changed under the lock of the list.
    newest: AtomicI32,
    list: RwLock<Epochs>,
}

impl OpenEpochs {
    pub fn new(epochs: Epochs) -> OpenEpochs {
        OpenEpochs { newest: AtomicI32::new(newest_of(&epochs)), list: RwLock::new(epochs) }
    }

    pub fn read(&self) -> RwLockReadGuard<'_, Epochs> {
        self.list.read()
    }

    pub fn newest(&self) -> Option<LeaderEpoch> {
        let newest = LeaderEpoch(self.newest.load(Ordering::Acquire));
        (newest >= LeaderEpoch::ZERO).then_some(newest)
    }

    /// Like [`Epochs::assign`], but fast if the epoch is already the newest, as in almost all
    /// appends.
    pub fn assign(&self, epoch: LeaderEpoch, start: Offset) -> bool {
        self.newest() != Some(epoch) && self.change(|epochs| epochs.assign(epoch, start))
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut Epochs) -> T) -> T {
        let mut list = self.list.write();
        let changed = change(&mut list);
        self.newest.store(newest_of(&list), Ordering::Release);
        changed
    }
}

fn newest_of(epochs: &Epochs) -> i32 {
    epochs.latest().map_or(-1, |epoch| epoch.0)
}

#[cfg(test)]
mod tests;
