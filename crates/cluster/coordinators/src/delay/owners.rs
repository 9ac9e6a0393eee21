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
    unread_from: Bound<K>,
}

impl<K> Default for Owners<K> {
    fn default() -> Self {
        Owners {
            by_key: BTreeMap::new(),
            counts: Holdings::default(),
            unread_from: Bound::Unbounded,
        }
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
        (self.unread_from, Bound::Unbounded)
    }

    /// Whether `owner` may add one more entry while `used` of `max` are taken. Near the limit, that depends on how many
    /// entries `owner` has. So this first takes some of `unread_keys`, whose owners have not been read from the log yet, and looks
    /// each up with `read_owner`. The keys must ascend.
    pub fn admit(
        &mut self,
        owner: &str,
        used: usize,
        max: usize,
        unread_keys: impl Iterator<Item = K>,
        mut read_owner: impl FnMut(K) -> Option<String>,
    ) -> bool {
        let new_entries = 1;
        share::admits((used, max), new_entries, || {
            for key in unread_keys.take(super::limits::OWNERS_READ_MAX) {
                self.unread_from = Bound::Excluded(key);
                if !self.by_key.contains_key(&key)
                    && let Some(key_owner) = read_owner(key)
                {
                    self.insert(key, &key_owner);
                }
            }
            self.counts.of(owner)
        })
    }
}
