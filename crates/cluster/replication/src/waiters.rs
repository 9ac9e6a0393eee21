//! The tasks that wait for the high watermark of a partition to reach an offset.
//!
//! A task registers an offset and is woken once the high watermark has reached it. A task that
//! stops waiting sooner has to deregister; dropping a [`WaiterGuard`] does that, so a long poll
//! that timed out leaves nothing behind. The lock protects the list only: tasks are woken after it
//! is released.
//!
//! The list is sorted by offset. Offsets grow, so new entries go to the end and woken tasks leave
//! from the front. One entry needs no allocation: most partitions have at most one waiting
//! producer.

use std::task::Waker;

use parking_lot::Mutex;
use records::Offset;
use smallvec::SmallVec;

/// The waiting tasks of one partition.
#[derive(Debug, Default)]
pub struct Waiters(Mutex<WaiterList>);

#[derive(Debug, Default)]
struct WaiterList {
    /// The high watermark that the tasks were last woken for.
    high_watermark: Offset,
    /// The id of the next entry.
    next_id: u64,
    entries: Entries,
}

/// Sorted by key.
type Entries = SmallVec<(WaiterKey, Waker), 1>;

/// Identifies an entry of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterKey {
    offset: Offset,
    id: u64,
}

/// Deregisters its task when it is dropped.
#[derive(Debug)]
pub struct WaiterGuard<'a> {
    waiters: &'a Waiters,
    key: WaiterKey,
}

impl Waiters {
    /// Wakes the task once the high watermark has reached `offset`; `None` if it already has.
    pub fn wait(&self, offset: Offset, waker: &Waker) -> Option<WaiterGuard<'_>> {
        let key = self.register(None, offset, waker)?;
        Some(WaiterGuard { waiters: self, key })
    }

    /// Registers `waker` to be woken once the high watermark has reached `offset`. Returns the key
    /// for [`Waiters::deregister`], or `None` if it already has. If the list still has the entry
    /// `previous_key`, only updates its waker.
    pub fn register(
        &self,
        previous_key: Option<WaiterKey>,
        offset: Offset,
        waker: &Waker,
    ) -> Option<WaiterKey> {
        let mut list = self.0.lock();
        if list.high_watermark >= offset {
            return None;
        }

        if let Some(key) = previous_key
            && let Some((_, registered_waker)) = list
                .find(key)
                .ok()
                .and_then(|index| list.entries.get_mut(index))
        {
            registered_waker.clone_from(waker);
            return previous_key;
        }

        let key = WaiterKey {
            offset,
            id: list.next_id,
        };
        list.next_id += 1;
        // The list is sorted by offset, and a new entry usually belongs at its end.
        let index = match list.entries.last() {
            Some((last, _)) if *last > key => list.find(key).unwrap_or_else(|index| index),
            Some(_) | None => list.entries.len(),
        };
        list.entries.insert(index, (key, waker.clone()));
        Some(key)
    }

    /// Removes an entry. Does nothing if its task was woken already.
    pub fn deregister(&self, key: WaiterKey) {
        let mut list = self.0.lock();
        if let Ok(index) = list.find(key) {
            list.entries.remove(index);
        }
    }

    /// Wakes all tasks that wait for the high watermark to reach `offset` or less.
    pub fn wake_up_to(&self, offset: Offset) {
        self.take_up_to(offset).wake();
    }

    /// Takes the tasks that wait for the high watermark to reach `offset` or less. The caller wakes
    /// them after it has released its own lock.
    pub(crate) fn take_up_to(&self, offset: Offset) -> PendingWakeups {
        let mut list = self.0.lock();
        if offset <= list.high_watermark {
            return PendingWakeups::default();
        }
        list.high_watermark = offset;
        let count = list
            .entries
            .partition_point(|(key, _)| key.offset <= offset);
        PendingWakeups(list.take_first(count))
    }

    /// Like [`Waiters::take_up_to`], when the high watermark may have gone back because committed
    /// records were discarded.
    pub(crate) fn reset(&self, offset: Offset) -> PendingWakeups {
        let mut list = self.0.lock();
        list.high_watermark = list.high_watermark.min(offset);
        drop(list);
        self.take_up_to(offset)
    }

    /// Wakes all tasks, whatever they wait for: the partition was deleted or its log directory
    /// failed.
    pub fn wake_all(&self) {
        self.take_all().wake();
    }

    /// Removes all tasks, and returns them to be woken.
    pub(crate) fn take_all(&self) -> PendingWakeups {
        PendingWakeups(std::mem::take(&mut self.0.lock().entries))
    }

    /// How many tasks wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.lock().entries.len()
    }

    /// Whether no task waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl WaiterList {
    fn find(&self, key: WaiterKey) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |(key, _)| *key)
    }

    fn take_first(&mut self, count: usize) -> Entries {
        if count == self.entries.len() {
            return std::mem::take(&mut self.entries);
        }
        self.entries.drain(..count).collect()
    }
}

/// Tasks that were taken from the list.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct PendingWakeups(Entries);

impl PendingWakeups {
    /// These tasks and those of `other`.
    pub(crate) fn and(mut self, other: PendingWakeups) -> PendingWakeups {
        self.0.extend(other.0);
        self
    }

    pub(crate) fn wake(self) {
        for (_, waker) in self.0 {
            waker.wake();
        }
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.waiters.deregister(self.key);
    }
}

#[cfg(test)]
mod tests;
