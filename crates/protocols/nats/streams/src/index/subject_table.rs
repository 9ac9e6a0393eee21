//! The subjects of a stream, each with the sequences of its messages.

use std::collections::{BTreeMap, VecDeque, vec_deque};
use std::ops::Bound;
use std::sync::Arc;

use crate::sequence::Sequence;

/// About the memory of a subject, beside its name.
const SUBJECT_BYTES: usize = 128;

/// A place in the table. It is used again once its subject has no messages.
pub(super) type SubjectId = u32;

#[derive(Debug, Default)]
pub(super) struct SubjectTable {
    /// Sorted, so that a filter visits only the names with its literal beginning.
    ids: BTreeMap<Arc<str>, SubjectId>,
    subjects: Vec<Subject>,
    free_ids: Vec<SubjectId>,
    name_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Subject {
    pub name: Arc<str>,
    /// In ascending order.
    pub sequences: VecDeque<Sequence>,
}

impl Subject {
    pub fn sequences_from(&self, from: Sequence) -> vec_deque::Iter<'_, Sequence> {
        let skipped = self.sequences.partition_point(|sequence| *sequence < from);
        self.sequences.range(skipped..)
    }
}

impl SubjectTable {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.ids.len() * SUBJECT_BYTES + self.name_bytes
    }

    pub fn by_id(&self, id: SubjectId) -> &Subject {
        &self.subjects[id as usize]
    }

    pub fn by_name(&self, name: &str) -> Option<&Subject> {
        self.ids.get(name).map(|id| self.by_id(*id))
    }

    /// The subjects that a filter selects, by name.
    pub fn matching<'a>(&'a self, filter: &'a str) -> impl Iterator<Item = &'a Subject> {
        let literal_tokens = filter
            .split('.')
            .take_while(|token| !matches!(*token, "*" | ">"));
        let prefix_len: usize = literal_tokens.map(|token| token.len() + 1).sum();
        // Without a wildcard, the length counts one dot too many.
        let (prefix, end) = match filter.get(..prefix_len) {
            Some(prefix) => (prefix, Bound::Unbounded),
            None => (filter, Bound::Included(filter)),
        };
        self.ids
            .range::<str, _>((Bound::Included(prefix), end))
            .take_while(move |(name, _)| name.starts_with(prefix))
            .filter(move |(name, _)| subjects::covers(filter, name))
            .map(|(_, id)| self.by_id(*id))
    }

    /// The names from one on, in order.
    pub fn names_from(&self, first: &str) -> impl Iterator<Item = &Arc<str>> {
        let later = self
            .ids
            .range::<str, _>((Bound::Included(first), Bound::Unbounded));
        later.map(|(name, _)| name)
    }

    /// Adds the newest sequence of a subject.
    pub fn push(&mut self, name: &Arc<str>, sequence: Sequence) -> SubjectId {
        let id = *self.ids.entry(name.clone()).or_insert_with(|| {
            let id = self.free_ids.pop().unwrap_or_else(|| {
                self.subjects.push(Subject::default());
                (self.subjects.len() - 1) as SubjectId
            });
            self.name_bytes += name.len();
            self.subjects[id as usize] = Subject {
                name: name.clone(),
                // Most keys of a bucket have one message.
                sequences: VecDeque::with_capacity(1),
            };
            id
        });
        self.subjects[id as usize].sequences.push_back(sequence);
        id
    }

    /// Removes a sequence of a subject, and returns the subject's name.
    pub fn remove(&mut self, id: SubjectId, sequence: Sequence) -> Arc<str> {
        let subject = &mut self.subjects[id as usize];
        if subject
            .sequences
            .pop_front_if(|first| *first == sequence)
            .is_none()
            && let Ok(position) = subject.sequences.binary_search(&sequence)
        {
            subject.sequences.remove(position);
        }
        if !subject.sequences.is_empty() {
            release_slack(&mut subject.sequences);
            return subject.name.clone();
        }

        let name = std::mem::take(subject).name;
        self.ids.remove(&name);
        self.free_ids.push(id);
        self.name_bytes -= name.len();
        if self.ids.is_empty() {
            *self = SubjectTable::default();
        }
        name
    }
}

/// Gives back the memory of a list that has shrunk to a quarter.
pub(super) fn release_slack<T>(list: &mut VecDeque<T>) {
    if list.capacity() >= 4 * list.len() {
        list.shrink_to(2 * list.len());
    }
}
