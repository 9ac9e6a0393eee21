//! A sorted map whose clones share their unchanged parts.
//!
//! It is a B+ tree with each node behind an `Arc`. A clone costs one reference count. The first
//! change after it copies the nodes on one path: five or six for two million entries. Comparing a
//! map with its clone skips what they share, and reading allocates nothing.
//!
//! Deliberately absent: merging of small nodes. A map that shrinks keeps at most the depth that it
//! has had.

mod differences;
mod node;

use std::borrow::Borrow;
use std::sync::Arc;
use std::{fmt, ops, slice};

use self::differences::Differences;
use self::node::Node;

/// A sorted map whose clones share their unchanged parts.
pub struct SharedMap<K, V> {
    /// `None` if the map is empty.
    root: Option<Arc<Node<K, V>>>,
    len: usize,
}

impl<K, V> SharedMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    /// The entries, in the order of their keys.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.iter_from(&|_| false)
    }

    /// The keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// The values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates from the first key for which `is_before` is false. `is_before` must be true for a
    /// prefix of the sorted keys.
    pub fn iter_from<'a>(&'a self, is_before: &dyn Fn(&K) -> bool) -> Iter<'a, K, V> {
        let root = self.root.as_deref();
        let leaf = root.map(|root| root.leaf_from(is_before));
        Iter {
            root,
            leaf: leaf.unwrap_or_default().iter(),
            last_key: None,
        }
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_ref()?;
        let (found, value) = root.leaf_from(|other| other.borrow() < key).first()?;
        (found.borrow() == key).then_some(value)
    }

    /// Whether the map has a key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// The entry with the greatest key that is not greater than `key`.
    pub fn last_up_to<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_ref()?;
        let (found, value) = root.last_before(&|other| other.borrow() <= key)?;
        Some((found, value))
    }

    /// The keys that only one of two maps has, or whose values differ, in order. If one map is a
    /// changed clone of the other, the cost follows the changes, and not the size.
    pub fn changed_keys<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a K>
    where
        V: PartialEq,
    {
        Differences::between(self.root.as_deref(), other.root.as_deref())
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Returns a value for changing it. Copies nothing if the key is absent.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        Arc::make_mut(self.root.as_mut()?).get_mut(key)
    }

    /// Returns a value for changing it, after inserting the default if the key is absent.
    pub fn get_or_insert_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(key).expect("the key was just added")
    }

    /// Inserts a value, and returns the one that it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = self.root.get_or_insert_with(|| Arc::new(Node::empty()));
        let root = Arc::make_mut(root);
        let is_new_last = root.last_key().is_none_or(|last| *last < key);
        let split = Node::<K, V>::split_index(is_new_last);

        let replaced = root.insert(key, value, split);
        root.add_level_if_overfull(split);
        self.len += usize::from(replaced.is_none());
        replaced
    }

    /// Removes a key, and returns its value. Copies nothing if the key is absent.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let value = Arc::make_mut(self.root.as_mut()?).remove(key)?;
        self.len -= 1;

        if self.len == 0 {
            self.root = None;
        }
        while let Some(child) = self.root.as_ref().and_then(|root| root.only_child()) {
            self.root = Some(child);
        }
        Some(value)
    }

    /// Removes the entries for which `should_keep` is false. It looks at all entries, and copies
    /// only the nodes that lose one.
    pub fn retain(&mut self, should_keep: impl Fn(&K, &V) -> bool) {
        let unwanted = self.iter().filter(|(key, value)| !should_keep(key, value));
        for key in Vec::from_iter(unwanted.map(|(key, _)| key.clone())) {
            self.remove(&key);
        }
    }
}

/// A map of maps, in which no inner map is empty.
impl<K: Ord + Clone, L: Ord + Clone, V: Clone> SharedMap<K, SharedMap<L, V>> {
    /// Inserts a value into the inner map of `outer_key`, and returns the one that it replaces.
    pub fn insert_nested(&mut self, outer_key: &K, inner_key: L, value: V) -> Option<V> {
        self.get_or_insert_default(outer_key)
            .insert(inner_key, value)
    }

    /// Removes a value from the inner map of `outer_key`, and that map if it is empty then. Copies
    /// nothing if the value is absent.
    pub fn remove_nested<Q: Ord + ?Sized>(&mut self, outer_key: &K, inner_key: &Q) -> Option<V>
    where
        L: Borrow<Q>,
    {
        self.get(outer_key)?.get(inner_key)?;
        let inner = self.get_mut(outer_key)?;
        let value = inner.remove(inner_key);
        if inner.is_empty() {
            self.remove(outer_key);
        }
        value
    }
}

/// The entries of a [`SharedMap`], in the order of their keys.
pub struct Iter<'a, K, V> {
    root: Option<&'a Node<K, V>>,
    /// The rest of the current leaf.
    leaf: slice::Iter<'a, (K, V)>,
    /// The search for the next leaf begins at the root with this key, which saves a stack.
    last_key: Option<&'a K>,
}

impl<'a, K: Ord, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        if self.leaf.as_slice().is_empty() {
            let last_key = self.last_key.take()?;
            self.leaf = self.root?.leaf_from(|key| key <= last_key).iter();
        }
        let (key, value) = self.leaf.next()?;
        self.last_key = Some(key);
        Some((key, value))
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> ops::Index<&Q> for SharedMap<K, V> {
    type Output = V;

    /// Panics if the key is absent, like the maps of the standard library.
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has no such key")
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { root: None, len: 0 }
    }
}

impl<K, V> Clone for SharedMap<K, V> {
    fn clone(&self) -> Self {
        SharedMap {
            root: self.root.clone(),
            len: self.len,
        }
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.changed_keys(other).next().is_none()
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests;
