//! Tracks which user owns each half record or recall, to enforce per-user limits.
//!
//! Snapshots name no owners. A new leader reads them from the log once the limit is near, in the
//! order of the keys.

use std::collections::BTreeMap;
use std::ops::Bound;

use access::share::{self, UsageByOwner};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryOwners<K> {
    by_key: BTreeMap<K, Box<str>>,
    entries_per_owner: UsageByOwner,
    /// The lower bound of the keys whose owners have not been read from the log yet.
    unread_from: Bound<K>,
}

impl<K> Default for EntryOwners<K> {
    fn default() -> Self {
        EntryOwners {
            by_key: BTreeMap::new(),
            entries_per_owner: UsageByOwner::default(),
            unread_from: Bound::Unbounded,
        }
    }
}

impl<K: Copy + Ord> EntryOwners<K> {
    pub fn insert(&mut self, key: K, owner: &str) {
        self.remove(key);
        self.entries_per_owner.add(Some(owner), 1);
        self.by_key.insert(key, owner.into());
    }

    pub fn remove(&mut self, key: K) {
        if let Some(owner) = self.by_key.remove(&key) {
            self.entries_per_owner.remove(Some(&owner), 1);
        }
    }

    /// The range of keys whose owners have not been read from the log yet.
    pub fn unread_key_range(&self) -> (Bound<K>, Bound<K>) {
        (self.unread_from, Bound::Unbounded)
    }

    /// Whether the user `owner` may add one more entry (an uncommitted transactional message, or a
    /// cancellation of a delayed one) while `used` of the partition's `max` entries are taken.
    ///
    /// Near the limit, that depends on how many entries the user has. A new leader does not know
    /// the owners yet. So this first reads the owners of some `unread_keys` from the log, with
    /// `read_owner`. The keys must ascend.
    pub fn is_within_user_limit(
        &mut self,
        owner: &str,
        used: usize,
        max: usize,
        unread_keys: impl Iterator<Item = K>,
        mut read_owner: impl FnMut(K) -> Option<String>,
    ) -> bool {
        let new_entries = 1;
        share::fits_user_limit((used, max), new_entries, || {
            // Bound the log reads of one request. The next request continues from there.
            for key in unread_keys.take(super::limits::OWNERS_READ_MAX) {
                self.unread_from = Bound::Excluded(key);
                if !self.by_key.contains_key(&key)
                    && let Some(key_owner) = read_owner(key)
                {
                    self.insert(key, &key_owner);
                }
            }
            self.entries_per_owner.usage_of(owner)
        })
    }
}
