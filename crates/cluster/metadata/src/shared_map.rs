//! A sorted map whose clones share their unchanged parts.
//!
//! It has two levels: a list of chunks, each holding at most [`CHUNK_MAX`] sorted pairs behind an
//! `Arc`. A clone costs one reference count. The first change after it copies the list of chunks
//! and one chunk. For 100,000 entries that is about 1,000 pointers and 128 pairs.
//!
//! Invariants: keys increase strictly within a chunk and from chunk to chunk; no chunk is empty.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

const CHUNK_MAX: usize = 128;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// A sorted map whose clones share their unchanged parts.
#[derive(Clone)]
pub(crate) struct SharedMap<K, V> {
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap {
            chunks: Arc::new(Vec::new()),
            len: 0,
        }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len
            && (Arc::ptr_eq(&self.chunks, &other.chunks) || self.iter().eq(other.iter()))
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.iter())
            .map(|(key, value)| (key, value))
    }

    /// Iterates from the first key for which `is_before` is false. `is_before` must be true for a
    /// prefix of the sorted keys.
    pub(crate) fn iter_from<'a>(
        &'a self,
        is_before: &dyn Fn(&K) -> bool,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let chunk_index = self
            .chunks
            .partition_point(|chunk| chunk.last().is_some_and(|(key, _)| is_before(key)));
        let mut chunks = self.chunks[chunk_index..].iter();
        let first = chunks.next().map_or(&[][..], |chunk| {
            &chunk[chunk.partition_point(|(key, _)| is_before(key))..]
        });
        first
            .iter()
            .chain(chunks.flat_map(|chunk| chunk.iter()))
            .map(|(key, value)| (key, value))
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// The index of the chunk that holds `key` or would hold it.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.chunks
            .partition_point(|chunk| {
                chunk
                    .first()
                    .is_some_and(|(first, _)| first.borrow() <= key)
            })
            .saturating_sub(1)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        let index = chunk
            .binary_search_by(|(other, _)| other.borrow().cmp(key))
            .ok()?;
        chunk.get(index).map(|(_, value)| value)
    }

    /// Returns a value for changing it. First copies its chunk if a clone of the map shares that.
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let chunk_index = self.chunk_of(key);
        let index = self
            .chunks
            .get(chunk_index)?
            .binary_search_by(|(other, _)| other.borrow().cmp(key))
            .ok()?;
        let chunk = Arc::make_mut(Arc::make_mut(&mut self.chunks).get_mut(chunk_index)?);
        chunk.get_mut(index).map(|(_, value)| value)
    }

    /// Inserts a value, and returns the one that it replaces. Of the chunks that clones share, only
    /// the changed one is copied.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let chunk_index = self.chunk_of(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(chunk) = chunks.get_mut(chunk_index) else {
            chunks.push(Arc::new(vec![(key, value)]));
            self.len = 1;
            return None;
        };

        let chunk = Arc::make_mut(chunk);
        match chunk.binary_search_by(|(other, _)| other.cmp(&key)) {
            Ok(index) => chunk
                .get_mut(index)
                .map(|(_, old)| std::mem::replace(old, value)),
            Err(index) => {
                chunk.insert(index, (key, value));
                self.len += 1;
                if chunk.len() > CHUNK_MAX {
                    // Keep chunks full when keys are inserted in ascending order; split in half
                    // otherwise.
                    let split_index = if index + 1 == chunk.len() {
                        CHUNK_MAX
                    } else {
                        CHUNK_MAX / 2
                    };
                    let upper = chunk.split_off(split_index);
                    chunks.insert(chunk_index + 1, Arc::new(upper));
                }
                None
            }
        }
    }

    /// Removes a key, and returns its value. Copies nothing if the key is absent.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let chunk_index = self.chunk_of(key);
        let index = self
            .chunks
            .get(chunk_index)?
            .binary_search_by(|(other, _)| other.borrow().cmp(key))
            .ok()?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = Arc::make_mut(chunks.get_mut(chunk_index)?);
        let (_, value) = chunk.remove(index);
        self.len -= 1;
        if chunk.is_empty() {
            chunks.remove(chunk_index);
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests;
