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
    reached: Offset,
    next: u64,
    waiting: Entries,
}

/// Sorted by place.
type Entries = SmallVec<[(Place, Waker); 1]>;

/// Identifies an entry of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    offset: Offset,
    number: u64,
}

/// Deregisters its task when it is dropped.
#[derive(Debug)]
pub struct Ticket<'a> {
    waiters: &'a Waiters,
    place: Place,
}

impl Waiters {
    /// Wakes the task once the high watermark has reached `offset`; `None` if it already has.
    pub fn wait(&self, offset: Offset, waker: &Waker) -> Option<Ticket<'_>> {
        let place = self.register(None, offset, waker)?;
        Some(Ticket { waiters: self, place })
    }

    /// The same for a caller that deregisters through [`Waiters::deregister`]. Updates the waker of the
    /// entry at `before` if the list still has it, else adds an entry.
    pub fn register(&self, before: Option<Place>, offset: Offset, waker: &Waker) -> Option<Place> {
        let mut list = self.0.lock();
        if list.reached >= offset {
            return None;
        }

        if let Some(place) = before
            && let Some((_, known)) = list.find(place).ok().and_then(|at| list.waiting.get_mut(at))
        {
            known.clone_from(waker);
            return before;
        }

        let place = Place { offset, number: list.next };
        list.next += 1;
        let at = match list.waiting.last() {
            Some((last, _)) if *last > place => list.find(place).unwrap_or_else(|at| at),
            Some(_) | None => list.waiting.len(),
        };
        list.waiting.insert(at, (place, waker.clone()));
        Some(place)
    }

    /// Removes an entry. Does nothing if its task was woken already.
    pub fn deregister(&self, place: Place) {
        let mut list = self.0.lock();
        if let Ok(at) = list.find(place) {
            list.waiting.remove(at);
        }
    }

    /// Wakes all tasks that wait for the high watermark to reach `offset` or less.
    pub fn reached(&self, offset: Offset) {
        self.take_reached(offset).wake();
    }

    /// Like [`Waiters::reached`], for a caller that holds a lock: it wakes the tasks afterwards.
    pub(crate) fn take_reached(&self, offset: Offset) -> Woken {
        let mut list = self.0.lock();
        if offset <= list.reached {
            return Woken::default();
        }
        list.reached = offset;
        let count = list.waiting.partition_point(|(place, _)| place.offset <= offset);
        Woken(list.take_first(count))
    }

    /// The high watermark may have gone back, because committed records were given up.
    pub(crate) fn reset(&self, offset: Offset) -> Woken {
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
            Woken(list.take_first(all))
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
    fn find(&self, place: Place) -> Result<usize, usize> {
        self.waiting.binary_search_by_key(&place, |(place, _)| *place)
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
pub(crate) struct Woken(Entries);

impl Woken {
    pub(crate) fn wake(self) {
        for (_, waker) in self.0 {
            waker.wake();
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.waiters.deregister(self.place);
    }
}

#[cfg(test)]
mod tests;
