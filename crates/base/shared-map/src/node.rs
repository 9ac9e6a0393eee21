//! The nodes of the tree. A change copies each shared node on its path.
//!
//! Invariants between two changes:
//! - a node has 1 to [`WIDTH_MAX`] entries, whose keys increase strictly;
//! - a branch lists each child under the greatest key in that child.

use std::borrow::Borrow;
use std::sync::Arc;

/// The most entries of a node. A copy of a node clones each of its keys.
pub(crate) const WIDTH_MAX: usize = 32;

#[derive(Clone)]
pub(crate) enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<(K, Arc<Node<K, V>>)>),
}

/// The number of entries whose key `is_before` selects.
fn count_before<K, T>(entries: &[(K, T)], is_before: impl Fn(&K) -> bool) -> usize {
    entries.partition_point(|(key, _)| is_before(key))
}

/// Inserts without spare capacity, because many maps have only one or two entries.
fn insert_exact<T>(entries: &mut Vec<T>, index: usize, entry: T) {
    entries.reserve_exact(1);
    entries.insert(index, entry);
}

impl<K, V> Node<K, V> {
    /// The root of an empty map, which is about to get its first entry.
    pub(crate) fn empty() -> Self {
        Node::Leaf(Vec::new())
    }

    /// Where an insertion splits a node that it overfills. Keys that arrive in ascending order, as
    /// from a snapshot, leave full nodes behind.
    pub(crate) fn split_index(is_new_last: bool) -> usize {
        if is_new_last {
            WIDTH_MAX
        } else {
            WIDTH_MAX / 2
        }
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        match self {
            Node::Leaf(entries) => entries.last().map(|(key, _)| key),
            Node::Branch(children) => children.last().map(|(key, _)| key),
        }
    }

    pub(crate) fn only_child(&self) -> Option<Arc<Self>> {
        match self {
            Node::Branch(children) if children.len() == 1 => Some(children[0].1.clone()),
            _ => None,
        }
    }

    /// The first entry for which `is_before` is false, with the rest of its leaf.
    pub(crate) fn leaf_from(&self, is_before: impl Fn(&K) -> bool) -> &[(K, V)] {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(entries) => return &entries[count_before(entries, &is_before)..],
                Node::Branch(children) => match children.get(count_before(children, &is_before)) {
                    Some((_, child)) => node = child,
                    None => return &[],
                },
            }
        }
    }

    /// The last entry for which `is_before` is true.
    pub(crate) fn last_before(&self, is_before: &impl Fn(&K) -> bool) -> Option<&(K, V)> {
        match self {
            Node::Leaf(entries) => entries[..count_before(entries, is_before)].last(),
            Node::Branch(children) => {
                // The first child that ends later may still begin early enough.
                let candidates = children.iter().take(count_before(children, is_before) + 1);
                candidates
                    .rev()
                    .find_map(|(_, child)| child.last_before(is_before))
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    /// The value of a key that the node has.
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let is_before = |other: &K| other.borrow() < key;
        match self {
            Node::Leaf(entries) => {
                let index = count_before(entries, is_before);
                entries.get_mut(index).map(|(_, value)| value)
            }
            Node::Branch(children) => {
                let index = count_before(children, is_before);
                Arc::make_mut(&mut children.get_mut(index)?.1).get_mut(key)
            }
        }
    }

    /// Inserts a value, and returns the one that it replaces. The caller has to split this node if
    /// it is overfull afterwards.
    pub(crate) fn insert(&mut self, key: K, value: V, split_index: usize) -> Option<V> {
        match self {
            Node::Leaf(entries) => match entries.binary_search_by(|(other, _)| other.cmp(&key)) {
                Ok(index) => Some(std::mem::replace(&mut entries[index].1, value)),
                Err(index) => {
                    insert_exact(entries, index, (key, value));
                    None
                }
            },
            Node::Branch(children) => {
                let index = count_before(children, |last| *last < key).min(children.len() - 1);
                let (last_key, child) = &mut children[index];
                if *last_key < key {
                    last_key.clone_from(&key);
                }

                let child = Arc::make_mut(child);
                let replaced = child.insert(key, value, split_index);
                if let Some(upper) = child.split_if_overfull(split_index) {
                    *last_key = child.clone_last_key();
                    insert_exact(children, index + 1, upper.into_child());
                }
                replaced
            }
        }
    }

    /// Turns an overfull root into a branch with two children.
    pub(crate) fn add_level_if_overfull(&mut self, split_index: usize) {
        if let Some(upper) = self.split_if_overfull(split_index) {
            let lower = std::mem::replace(self, Node::empty());
            *self = Node::Branch(vec![lower.into_child(), upper.into_child()]);
        }
    }

    /// Removes a key that the node has. The caller has to drop this node if it is empty afterwards.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let is_before = |other: &K| other.borrow() < key;
        match self {
            Node::Leaf(entries) => {
                let (_, value) = entries.remove(count_before(entries, is_before));
                Some(value)
            }
            Node::Branch(children) => {
                let index = count_before(children, is_before);
                let (last_key, child) = children.get_mut(index)?;
                let value = Arc::make_mut(child).remove(key);
                match child.last_key() {
                    Some(current) => last_key.clone_from(current),
                    None => drop(children.remove(index)),
                }
                value
            }
        }
    }

    /// Moves the entries from `index` on into a new node, if this one has too many.
    fn split_if_overfull(&mut self, index: usize) -> Option<Self> {
        match self {
            Node::Leaf(entries) if entries.len() > WIDTH_MAX => {
                Some(Node::Leaf(entries.split_off(index)))
            }
            Node::Branch(children) if children.len() > WIDTH_MAX => {
                Some(Node::Branch(children.split_off(index)))
            }
            _ => None,
        }
    }

    fn clone_last_key(&self) -> K {
        self.last_key().expect("no node is empty").clone()
    }

    fn into_child(self) -> (K, Arc<Self>) {
        (self.clone_last_key(), Arc::new(self))
    }
}
