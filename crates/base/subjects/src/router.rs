//! Finds the subscriptions of a subject, and chooses among the members of a queue group.
//!
//! Invariant: no filter and no group is kept without a subscription.

use std::collections::BTreeMap;

use names::FilterTrie;
use smallvec::SmallVec;

use crate::message::Peer;
use crate::syntax::NatsSyntax;

/// Subscriptions by filter. `S` is the caller's data for each subscription. Callers pass only valid
/// filters and subjects.
#[derive(Debug)]
pub struct Router<S>(FilterTrie<Box<FilterSubscriptions<S>>, NatsSyntax>);

/// The subscriptions of one filter.
#[derive(Debug)]
struct FilterSubscriptions<S> {
    ungrouped: BTreeMap<Peer, S>,
    /// The members are sorted, so those of one node follow each other.
    queue_groups: BTreeMap<Box<str>, Vec<(Peer, S)>>,
}

/// The subscriptions that select one subject.
#[derive(Debug)]
pub struct MatchedSubscriptions<'a, S>(SmallVec<&'a FilterSubscriptions<S>, 4>);

impl<S> Default for Router<S> {
    fn default() -> Router<S> {
        Router(FilterTrie::default())
    }
}

impl<S> Router<S> {
    /// Adds a NATS subscription to a subject filter, as a member of `queue_group` if there is one.
    /// No other subscription may have its id.
    pub fn insert(&mut self, filter: &str, queue_group: Option<&str>, id: Peer, subscription: S) {
        self.0.update(filter, |entry| {
            let entry = entry.get_or_insert_with(|| {
                Box::new(FilterSubscriptions {
                    ungrouped: BTreeMap::new(),
                    queue_groups: BTreeMap::new(),
                })
            });
            let Some(queue_group) = queue_group else {
                entry.ungrouped.insert(id, subscription);
                return;
            };
            // Members are sorted by id, so that those of one node follow each other.
            let members = entry.queue_groups.entry(queue_group.into()).or_default();
            let index = members.partition_point(|(member_id, _)| *member_id < id);
            members.insert(index, (id, subscription));
        });
    }

    /// Removes a NATS subscription, if it is there. Also removes its queue group and its filter if
    /// they become empty.
    pub fn remove(&mut self, filter: &str, queue_group: Option<&str>, id: Peer) {
        self.0.update(filter, |slot| {
            let Some(entry) = slot else { return };
            entry.ungrouped.remove(&id);
            if let Some(queue_group) = queue_group
                && let Some(members) = entry.queue_groups.get_mut(queue_group)
            {
                if let Ok(index) = members.binary_search_by_key(&id, |(member_id, _)| *member_id) {
                    members.remove(index);
                }
                if members.is_empty() {
                    entry.queue_groups.remove(queue_group);
                }
            }
            if entry.ungrouped.is_empty() && entry.queue_groups.is_empty() {
                *slot = None;
            }
        });
    }

    /// The subscriptions whose filters select a subject.
    #[must_use]
    pub fn select(&self, subject: &str) -> MatchedSubscriptions<'_, S> {
        let mut matches = SmallVec::new();
        self.0
            .for_each_match(subject, &mut |entry| matches.push(&**entry));
        MatchedSubscriptions(matches)
    }

    /// The subscriptions with this very filter.
    #[must_use]
    pub fn with_exact_filter(&self, filter: &str) -> MatchedSubscriptions<'_, S> {
        MatchedSubscriptions(
            self.0
                .get(filter)
                .into_iter()
                .map(|entry| &**entry)
                .collect(),
        )
    }
}

impl<'a, S> MatchedSubscriptions<'a, S> {
    /// The selected subscriptions that are in no queue group.
    pub fn ungrouped(&self) -> impl Iterator<Item = &'a S> {
        self.0.iter().flat_map(|&entry| entry.ungrouped.values())
    }

    /// The names of the NATS queue groups among these subscriptions. Members with different filters
    /// share a group.
    #[must_use]
    pub fn queue_groups(&self) -> SmallVec<&'a str, 2> {
        let mut names: SmallVec<_, _> = self
            .0
            .iter()
            .flat_map(|&entry| entry.queue_groups.keys().map(|name| &**name))
            .collect();
        // The names of a single filter are already unique.
        if self.0.len() > 1 {
            names.sort_unstable();
            names.dedup();
        }
        names
    }

    /// Iterates over the members of the NATS queue group `group`, or of all groups, on the node
    /// `node`, or on all nodes. The order is rotated by `rotation`, so that a counter gives
    /// round-robin delivery.
    pub fn members(
        &self,
        group: Option<&str>,
        node: Option<i32>,
        rotation: usize,
    ) -> impl Iterator<Item = &'a S> + use<'a, S> {
        let mut parts = SmallVec::<&'a [(Peer, S)], 4>::new();
        for &entry in &self.0 {
            match group {
                Some(name) => parts.extend(entry.queue_groups.get(name).map(Vec::as_slice)),
                None => parts.extend(entry.queue_groups.values().map(Vec::as_slice)),
            }
        }

        if let Some(node) = node {
            // Members are sorted by node first.
            for part in &mut parts {
                let start = part.partition_point(|(id, _)| id.node < node);
                let end = part.partition_point(|(id, _)| id.node <= node);
                *part = &part[start..end];
            }
        }

        let count: usize = parts.iter().map(|part| part.len()).sum();
        let repeated = parts.clone().into_iter().chain(parts).flatten();
        repeated
            .skip(rotation % count.max(1))
            .take(count)
            .map(|(_, subscription)| subscription)
    }
}
