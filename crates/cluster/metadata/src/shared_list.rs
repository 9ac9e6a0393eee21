//! A list whose clones share their unchanged parts.
//!
//! Values are stored in chunks of [`CHUNK_MAX`], each behind an `Arc`. A clone costs one reference
//! count per chunk, and a change after it copies only one chunk. A topic with 100,000 partitions
//! can therefore grow without being copied.
//!
//! Invariant: every chunk except the last is full, and no chunk is empty.

use std::fmt;
use std::iter::FlatMap;
use std::slice;
use std::sync::Arc;

const CHUNK_MAX: usize = 128;

/// A list whose clones share their unchanged parts.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedList<T> {
    chunks: Vec<Arc<Vec<T>>>,
}

/// Iterates over the values in order.
pub type Iter<'a, T> = FlatMap<
    slice::Iter<'a, Arc<Vec<T>>>,
    slice::Iter<'a, T>,
    fn(&'a Arc<Vec<T>>) -> slice::Iter<'a, T>,
>;

impl<T> Default for SharedList<T> {
    fn default() -> Self {
        SharedList { chunks: Vec::new() }
    }
}

impl<T: fmt::Debug> fmt::Debug for SharedList<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

impl<T> SharedList<T> {
    /// The number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        let Some((last, full)) = self.chunks.split_last() else {
            return 0;
        };
        full.len() * CHUNK_MAX + last.len()
    }

    /// Whether the list has no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns the value at an index.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.chunks.get(index / CHUNK_MAX)?.get(index % CHUNK_MAX)
    }

    /// Iterates over the values in order.
    pub fn iter(&self) -> Iter<'_, T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }
}

impl<T: Clone> SharedList<T> {
    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let chunk = self.chunks.get_mut(index / CHUNK_MAX)?;
        Arc::make_mut(chunk).get_mut(index % CHUNK_MAX)
    }

    pub(crate) fn push(&mut self, value: T) {
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK_MAX => Arc::make_mut(last).push(value),
            _ => self.chunks.push(Arc::new(vec![value])),
        }
    }
}

impl<'a, T> IntoIterator for &'a SharedList<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

#[cfg(test)]
mod tests;
