//! Which open records have to be processed one after the other.
//!
//! Ordering keys are not stored: a new leader meets the in-flight records in the order of their
//! offsets, and learns their keys again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use records::Offset;

/// The hash of an ordering key. Keys that collide count as one key, which only costs concurrency.
pub type OrderingKeyHash = u64;

/// The open records that have an ordering key.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyOrder {
    by_offset: BTreeMap<Offset, OrderingKeyHash>,
    by_key: BTreeSet<(OrderingKeyHash, Offset)>,
    /// Records that an earlier leader has leased, whose keys are not known yet.
    pub(super) unknown_keys: BTreeSet<Offset>,
}

impl KeyOrder {
    /// Adds a record, unless it has an ordering key already.
    pub(super) fn insert(&mut self, offset: Offset, key_hash: OrderingKeyHash) {
        self.by_key
            .insert((*self.by_offset.entry(offset).or_insert(key_hash), offset));
    }

    /// The previous open record with the same ordering key.
    pub(super) fn previous_with_key(&self, offset: Offset) -> Option<Offset> {
        let key_hash = *self.by_offset.get(&offset)?;
        Some(
            self.by_key
                .range((key_hash, Offset::ZERO)..(key_hash, offset))
                .next_back()?
                .1,
        )
    }

    /// The next open record with the same ordering key.
    pub(super) fn next_with_key(&self, offset: Offset) -> Option<Offset> {
        let key_hash = *self.by_offset.get(&offset)?;
        Some(
            self.by_key
                .range((key_hash, offset.next())..=(key_hash, Offset::MAX))
                .next()?
                .1,
        )
    }

    /// Removes `offsets` from `unknown_keys`, because their ordering keys are no longer needed.
    pub(super) fn forget_unknown_keys(&mut self, offsets: &Range<Offset>) {
        while let Some(&offset) = self.unknown_keys.range(offsets.start..).next()
            && offset < offsets.end
        {
            self.unknown_keys.remove(&offset);
        }
    }

    /// Removes the records at `offsets`, which are done. Returns the records that have become the
    /// first in flight with their ordering keys.
    pub(super) fn remove_range(&mut self, offsets: &Range<Offset>) -> Vec<Offset> {
        self.forget_unknown_keys(offsets);
        let mut heads = Vec::new();
        while let Some((&offset, &key_hash)) = self.by_offset.range(offsets.start..).next()
            && offset < offsets.end
        {
            if self.previous_with_key(offset).is_none() {
                heads.extend(self.next_with_key(offset));
            }
            self.by_offset.remove(&offset);
            self.by_key.remove(&(key_hash, offset));
        }
        heads
    }
}
