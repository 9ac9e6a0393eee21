//! The tasks that wait for the high watermark of a partition to reach an offset.
//!
//! A task registers an offset and is woken once the high watermark has reached it. A task that stops
//! waiting sooner has to deregister; dropping a [`Ticket`] does that, so a long poll that timed out
//! leaves nothing behind. The lock protects the list only: tasks are woken after it is released.
//!
//! The list is sorted by offset. Offsets grow, so new entries go to the end and woken tasks leave from
//! the front. One entry needs no allocation: most partitions have at most one waiting producer.

use std::task::Waker;

use parking_lot::Mutex;
use records::Offset;
use smallvec::SmallVec;

/// The waiting tasks of one partition.
#[derive(Debug, Default)]
pub struct Waiters(Mutex<List>);

#[derive(Debug, Default)]
struct List {
    /// The high watermark that the tasks were last woken for.
    reached: Offset,
    /// The number of the next entry.
    next: u64,
    waiting: Entries,
}

/// Sorted by key.
type Entries = SmallVec<[(WaiterKey, Waker); 1]>;

/// Identifies an entry of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterKey {
    offset: Offset,
    number: u64,
}

/// Deregisters its task when it is dropped.
#[derive(Debug)]
pub struct Ticket<'a> {
    waiters: &'a Waiters,
    key: WaiterKey,
}

impl Waiters {
    /// Wakes the task once the high watermark has reached `offset`; `None` if it already has.
    pub fn wait(&self, offset: Offset, waker: &Waker) -> Option<Ticket<'_>> {
        let key = self.register(None, offset, waker)?;
        Some(Ticket { waiters: self, key })
    }

    /// Like [`Waiters::wait`], for a caller that deregisters through [`Waiters::deregister`]. Updates the waker of the
    /// entry `before` if the list still has it, and adds an entry otherwise.
    pub fn register(
        &self,
        before: Option<WaiterKey>,
        offset: Offset,
        waker: &Waker,
    ) -> Option<WaiterKey> {
        let mut list = self.0.lock();
        if list.reached >= offset {
            return None;
        }

        if let Some(key) = before
            && let Some((_, known)) = list.find(key).ok().and_then(|at| list.waiting.get_mut(at))
        {
            known.clone_from(waker);
            return before;
        }

        let key = WaiterKey { offset, number: list.next };
        list.next += 1;
        let at = match list.waiting.last() {
            Some((last, _)) if *last > key => list.find(key).unwrap_or_else(|at| at),
            Some(_) | None => list.waiting.len(),
        };
        list.waiting.insert(at, (key, waker.clone()));
        Some(key)
    }

    /// Removes an entry. Does nothing if its task was woken already.
    pub fn deregister(&self, key: WaiterKey) {
        let mut list = self.0.lock();
        if let Ok(at) = list.find(key) {
            list.waiting.remove(at);
        }
    }

    /// Wakes all tasks that wait for the high watermark to reach `offset` or less.
    pub fn reached(&self, offset: Offset) {
        self.take_reached(offset).wake();
    }

    /// Like [`Waiters::reached`], for a caller that holds a lock: it wakes the tasks afterwards.
    pub(crate) fn take_reached(&self, offset: Offset) -> PendingWakeups {
        let mut list = self.0.lock();
        if offset <= list.reached {
            return PendingWakeups::default();
        }
        list.reached = offset;
        let count = list.waiting.partition_point(|(key, _)| key.offset <= offset);
        PendingWakeups(list.take_first(count))
    }

    /// Like [`Waiters::take_reached`], when the high watermark may have gone back because committed records were discarded.
    pub(crate) fn reset(&self, offset: Offset) -> PendingWakeups {
        let mut list = self.0.lock();
        list.reached = list.reached.min(offset);
        drop(list);
        self.take_reached(offset)
    }

    /// Wakes all tasks, whatever they wait for: the partition was deleted or its log directory failed.
    pub fn wake_all(&self) {
        let woken = {
            let mut list = self.0.lock();
            let all = list.waiting.len();
            PendingWakeups(list.take_first(all))
        };
        woken.wake();
    }

    /// How many tasks wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.lock().waiting.len()
    }

    /// Whether no task waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl List {
    fn find(&self, key: WaiterKey) -> Result<usize, usize> {
        self.waiting.binary_search_by_key(&key, |(key, _)| *key)
    }

    fn take_first(&mut self, count: usize) -> Entries {
        if count == self.waiting.len() {
            return std::mem::take(&mut self.waiting);
        }
        self.waiting.drain(..count).collect()
    }
}

/// Tasks that were taken from the list.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct PendingWakeups(Entries);

impl PendingWakeups {
    pub(crate) fn wake(self) {
        for (_, waker) in self.0 {
            waker.wake();
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.waiters.deregister(self.key);
    }
}

#[cfg(test)]
mod tests;
