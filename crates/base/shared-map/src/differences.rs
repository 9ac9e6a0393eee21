//! Compares two trees from their first keys on, and skips the nodes that they share.

use std::cmp::Ordering;

use crate::node::Node;

/// A part of a tree that has not been compared yet.
enum Part<'a, K, V> {
    Node(&'a Node<K, V>),
    Entry(&'a K, &'a V),
}

/// The keys in which two trees differ. Each tree's next part is at the end of its list.
pub(crate) struct Differences<'a, K, V> {
    left: Vec<Part<'a, K, V>>,
    right: Vec<Part<'a, K, V>>,
}

impl<'a, K, V> Differences<'a, K, V> {
    pub(crate) fn between(left: Option<&'a Node<K, V>>, right: Option<&'a Node<K, V>>) -> Self {
        Differences {
            left: Vec::from_iter(left.map(Part::Node)),
            right: Vec::from_iter(right.map(Part::Node)),
        }
    }
}

/// Replaces `node`, the last of `parts`, with its children or entries.
fn expand<'a, K, V>(parts: &mut Vec<Part<'a, K, V>>, node: &'a Node<K, V>) {
    parts.pop();
    match node {
        Node::Leaf(entries) => {
            let entries = entries.iter().rev();
            parts.extend(entries.map(|(key, value)| Part::Entry(key, value)));
        }
        Node::Branch(children) => {
            parts.extend(children.iter().rev().map(|(_, child)| Part::Node(child)));
        }
    }
}

impl<'a, K: Ord, V: PartialEq> Iterator for Differences<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        loop {
            match (self.left.last(), self.right.last()) {
                (None, None) => return None,
                (Some(&Part::Node(left)), Some(&Part::Node(right))) => {
                    if std::ptr::eq(left, right) {
                        self.left.pop();
                        self.right.pop();
                        continue;
                    }
                    // The node that reaches further may have the other one as a descendant.
                    let order = left.last_key().cmp(&right.last_key());
                    if order.is_ge() {
                        expand(&mut self.left, left);
                    }
                    if order.is_le() {
                        expand(&mut self.right, right);
                    }
                }
                (Some(&Part::Node(left)), _) => expand(&mut self.left, left),
                (_, Some(&Part::Node(right))) => expand(&mut self.right, right),
                (Some(&Part::Entry(key, _)), None) => {
                    self.left.pop();
                    return Some(key);
                }
                (None, Some(&Part::Entry(key, _))) => {
                    self.right.pop();
                    return Some(key);
                }
                (Some(&Part::Entry(left_key, left)), Some(&Part::Entry(right_key, right))) => {
                    let order = left_key.cmp(right_key);
                    if order.is_le() {
                        self.left.pop();
                    }
                    if order.is_ge() {
                        self.right.pop();
                    }
                    match order {
                        Ordering::Equal if left == right => {}
                        Ordering::Equal | Ordering::Less => return Some(left_key),
                        Ordering::Greater => return Some(right_key),
                    }
                }
            }
        }
    }
}
