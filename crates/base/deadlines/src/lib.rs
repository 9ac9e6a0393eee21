//! The deadlines of a state machine, in their order. There is no clock: callers pass the time.
//!
//! An owner remembers its own deadline, and passes it again to cancel it. So a deadline costs only
//! one entry of a map.

use std::collections::BTreeMap;

/// Deadlines of the type `T`, each for the key `K` of its owner. Equal ones are in the order of
/// their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlines<T, K, V = ()>(BTreeMap<(T, K), V>);

impl<T, K, V> Default for Deadlines<T, K, V> {
    fn default() -> Self {
        Deadlines(BTreeMap::new())
    }
}

impl<T: Copy + Ord, K: Ord> Deadlines<T, K> {
    /// Adds a deadline.
    pub fn set(&mut self, due: T, key: K) {
        self.set_with(due, key, ());
    }
}

impl<T: Copy + Ord, K: Ord + Clone> Deadlines<T, K> {
    /// Moves the deadline of a key. `None` stands for no deadline.
    pub fn reschedule(&mut self, key: &K, old: Option<T>, new: Option<T>) {
        if let Some(due) = old {
            self.cancel(due, key.clone());
        }
        if let Some(due) = new {
            self.set(due, key.clone());
        }
    }
}

impl<T: Copy + Ord, K: Ord, V> Deadlines<T, K, V> {
    /// Adds a deadline with a value.
    pub fn set_with(&mut self, due: T, key: K, value: V) {
        self.0.insert((due, key), value);
    }

    /// Removes a deadline, if it is there.
    pub fn cancel(&mut self, due: T, key: K) {
        self.0.remove(&(due, key));
    }

    /// The earliest deadline, with its key.
    pub fn first(&self) -> Option<(T, &K)> {
        self.0.first_key_value().map(|((due, key), _)| (*due, key))
    }

    /// The keys whose deadlines are at or before `now`, earliest first.
    pub fn due(&self, now: T) -> impl Iterator<Item = &K> {
        self.0
            .keys()
            .take_while(move |(due, _)| *due <= now)
            .map(|(_, key)| key)
    }

    /// Removes the earliest deadline, if it is at or before `now`.
    pub fn pop_due(&mut self, now: T) -> Option<((T, K), V)> {
        self.0
            .first_entry()
            .filter(|entry| entry.key().0 <= now)
            .map(|entry| entry.remove_entry())
    }
}

#[cfg(test)]
mod tests {
    use super::Deadlines;

    #[test]
    fn a_deadline_is_due_at_its_time_and_not_after_it_has_moved() {
        let mut all = Deadlines::default();
        for (due, key) in [(5, "b"), (5, "a"), (3, "c"), (6, "d")] {
            all.set(due, key);
        }

        all.reschedule(&"c", Some(3), Some(7));
        all.cancel(6, "d");
        assert_eq!(all.due(4).count(), 0);
        assert_eq!(Vec::from_iter(all.due(6)), [&"a", &"b"]);
        assert_eq!(all.pop_due(5), Some(((5, "a"), ())));
        assert_eq!(all.pop_due(5), Some(((5, "b"), ())));
        assert_eq!(all.pop_due(6), None);
        assert_eq!(all.first(), Some((7, &"c")));
    }
}
