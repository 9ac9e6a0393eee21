//! The batches that the recent gets of a stream have decoded.
//!
//! A get needs one record, but has to read and verify its whole batch. The index decides whether a
//! message still exists, so nothing here gets outdated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use broker::entries::{Entry, RecordWindow};
use records::Offset;

use crate::limits::GET_CACHE_BYTES_MAX;

pub(super) struct GetCache {
    /// By their end offsets. A window begins at the record of its get, and ends with its batch.
    windows: BTreeMap<Offset, RecordWindow>,
    /// Whether a get has come since the last [`GetCache::clear_if_unused`].
    is_used: bool,
    /// The memory of all caches of the node.
    node_bytes: Arc<AtomicUsize>,
}

impl GetCache {
    pub fn new(node_bytes: Arc<AtomicUsize>) -> GetCache {
        GetCache {
            windows: BTreeMap::new(),
            is_used: false,
            node_bytes,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }

    pub fn get(&mut self, offset: Offset) -> Option<Entry> {
        self.is_used = true;
        let (_, window) = self.windows.range(offset.next()..).next()?;
        let entry = window.first_at_or_after(offset)?;
        (entry.offset == offset).then(|| entry.clone())
    }

    /// Adds a window. While the node's caches are full, it replaces the oldest records of this one.
    pub fn insert(&mut self, window: RecordWindow) {
        self.node_bytes.fetch_add(window.retained_bytes, Relaxed);
        if let Some(replaced) = self.windows.insert(window.offsets.end, window) {
            self.node_bytes.fetch_sub(replaced.retained_bytes, Relaxed);
        }
        while self.node_bytes.load(Relaxed) > GET_CACHE_BYTES_MAX && self.drop_oldest() {}
    }

    pub fn clear_if_unused(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            while self.drop_oldest() {}
        }
    }

    /// Returns whether there was a window.
    fn drop_oldest(&mut self) -> bool {
        let Some((_, window)) = self.windows.pop_first() else {
            return false;
        };
        self.node_bytes.fetch_sub(window.retained_bytes, Relaxed);
        true
    }
}

impl Drop for GetCache {
    fn drop(&mut self) {
        while self.drop_oldest() {}
    }
}
