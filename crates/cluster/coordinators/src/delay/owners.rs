//! Tracks which user owns each half record or recall, to enforce per-user limits.
//!
//! Snapshots name no owners. A new leader reads them from the log once the limit is near, in the order of the keys.

use std::collections::BTreeMap;
use std::ops::Bound;

use access::share::{self, Holdings};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owners<K> {
    by_key: BTreeMap<K, Box<str>>,
    counts: Holdings,
    /// The lower bound of the keys whose owners have not been read from the log yet.
    unread: Bound<K>,
}

impl<K> Default for Owners<K> {
    fn default() -> Self {
        Owners { by_key: BTreeMap::new(), counts: Holdings::default(), unread: Bound::Unbounded }
    }
}

impl<K: Copy + Ord> Owners<K> {
    pub fn insert(&mut self, key: K, owner: &str) {
        self.remove(key);
        self.counts.add(Some(owner), 1);
        self.by_key.insert(key, owner.into());
    }

    pub fn remove(&mut self, key: K) {
        if let Some(owner) = self.by_key.remove(&key) {
            self.counts.remove(Some(&owner), 1);
        }
    }

    /// The range of keys whose owners have not been read from the log yet.
    pub fn unread(&self) -> (Bound<K>, Bound<K>) {
        (self.unread, Bound::Unbounded)
    }

    /// Whether `owner` may add one more entry while `used` of `max` are taken. Near the limit, this first calls `read` to learn
    /// the owners of some `unread` keys.
    pub fn admit(
        &mut self,
        owner: &str,
        used: usize,
        max: usize,
        unread: impl Iterator<Item = K>,
        mut read: impl FnMut(K) -> Option<String>,
    ) -> bool {
        share::admits((used, max), 1, || {
            for key in unread.take(super::limits::OWNERS_READ_MAX) {
                self.unread = Bound::Excluded(key);
                if !self.by_key.contains_key(&key)
                    && let Some(owner) = read(key)
                {
                    self.insert(key, &owner);
                }
            }
            self.counts.of(owner)
        })
    }
}
