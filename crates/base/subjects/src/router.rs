//! Finds the subscriptions of a subject, and chooses among the members of a queue group.
//!
//! Invariant: no filter and no group is kept without a subscription.

use std::collections::BTreeMap;

use names::Trie;
use smallvec::SmallVec;

use crate::message::Peer;
use crate::syntax::Dots;

/// Subscriptions by filter. `S` is the caller's data for each subscription. Callers pass only valid filters and subjects.
#[derive(Debug)]
pub struct Router<S>(Trie<Box<Entry<S>>, Dots>);

/// The subscriptions of one filter.
#[derive(Debug)]
struct Entry<S> {
    plain: BTreeMap<Peer, S>,
    /// The members are sorted, so those of one node follow each other.
    groups: BTreeMap<Box<str>, Vec<(Peer, S)>>,
}

/// The subscriptions that select one subject.
#[derive(Debug)]
pub struct Selection<'a, S>(SmallVec<[&'a Entry<S>; 4]>);

impl<S> Default for Router<S> {
    fn default() -> Router<S> {
        Router(Trie::default())
    }
}

impl<S> Router<S> {
    /// Adds a subscription under an id that no other one has.
    pub fn insert(&mut self, filter: &str, queue: Option<&str>, id: Peer, subscription: S) {
        self.0.update(filter, |entry| {
            let entry = entry.get_or_insert_with(|| {
                Box::new(Entry { plain: BTreeMap::new(), groups: BTreeMap::new() })
            });
            let Some(queue) = queue else { return drop(entry.plain.insert(id, subscription)) };
            let members = entry.groups.entry(queue.into()).or_default();
            members.insert(members.partition_point(|it| it.0 < id), (id, subscription));
        });
    }

    /// Removes a subscription, if it is there.
    pub fn remove(&mut self, filter: &str, queue: Option<&str>, id: Peer) {
        self.0.update(filter, |entry| {
            entry.take_if(|entry| {
                entry.plain.remove(&id);
                if let Some((queue, members)) =
                    queue.and_then(|it| Some((it, entry.groups.get_mut(it)?)))
                {
                    let _ =
                        members.binary_search_by_key(&id, |it| it.0).map(|at| members.remove(at));
                    if members.is_empty() {
                        entry.groups.remove(queue);
                    }
                }
                entry.plain.is_empty() && entry.groups.is_empty()
            });
        });
    }

    /// The subscriptions whose filters select a subject.
    #[must_use]
    pub fn select(&self, subject: &str) -> Selection<'_, S> {
        let mut found = SmallVec::new();
        self.0.select(subject, &mut |entry| found.push(&**entry));
        Selection(found)
    }

    /// The subscriptions with this very filter.
    #[must_use]
    pub fn exactly(&self, filter: &str) -> Selection<'_, S> {
        Selection(self.0.get(filter).into_iter().map(|it| &**it).collect())
    }
}

impl<'a, S> Selection<'a, S> {
    /// The selected subscriptions that are in no queue group.
    pub fn plain(&self) -> impl Iterator<Item = &'a S> {
        self.0.iter().flat_map(|&it| it.plain.values())
    }

    /// The names of the queue groups. Members with different filters share a group.
    #[must_use]
    pub fn groups(&self) -> SmallVec<[&'a str; 2]> {
        let mut names: SmallVec<_> =
            self.0.iter().flat_map(|&it| it.groups.keys().map(|it| &**it)).collect();
        if self.0.len() > 1 {
            names.sort_unstable();
            names.dedup();
        }
        names
    }

    /// Iterates over the members of the queue group `group`, or of all groups, on the node `node`, or on all nodes. The order is
    /// rotated by `turn`, so that successive turns begin with different members.
    pub fn members(
        &self,
        group: Option<&str>,
        node: Option<i32>,
        turn: usize,
    ) -> impl Iterator<Item = &'a S> + use<'a, S> {
        let mut parts = SmallVec::<[&'a [(Peer, S)]; 4]>::new();
        for &entry in &self.0 {
            match group {
                Some(name) => parts.extend(entry.groups.get(name).map(Vec::as_slice)),
                None => parts.extend(entry.groups.values().map(Vec::as_slice)),
            }
        }

        for (part, node) in parts.iter_mut().zip(node.into_iter().cycle()) {
            *part = &part[part.partition_point(|it| it.0.node < node)
                ..part.partition_point(|it| it.0.node <= node)];
        }

        let count: usize = parts.iter().map(|it| it.len()).sum();
        let twice = parts.clone().into_iter().chain(parts).flatten();
        twice.skip(turn % count.max(1)).take(count).map(|it| &it.1)
    }
}
