//! The index and a consumer's cursor against a plain map of the messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::json;

use super::harness::{Leader, seeded};
use crate::Sequence;
use crate::filters::Filters;
use crate::index::{Facts, MessageIndex};
use crate::limits::LOOKAHEAD;

const SUBJECTS: &[&str] = &["a", "ab", "k.1", "k.10", "k.1.x", "k.2.x"];
const FILTERS: &[&[&str]] = &[
    &[],
    &["a"],
    &["k.*"],
    &["k.>"],
    &["ab", "k.1"],
    &["k.*.x", "*.1.*"],
];

#[derive(Clone, Debug)]
enum Step {
    /// So many messages on a subject.
    Insert(&'static str, usize),
    Remove(Index),
    RemoveSubject(&'static str),
    Filter(&'static [&'static str]),
    Read(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // The large count crosses a page of the index, and the lookahead of a cursor.
    let count = || prop_oneof![14 => 1..4_usize, 1 => Just(LOOKAHEAD + 5)];
    let step = prop_oneof![
        6 => (select(SUBJECTS), count()).prop_map(|(subject, count)| Step::Insert(subject, count)),
        4 => any::<Index>().prop_map(Step::Remove),
        1 => select(SUBJECTS).prop_map(Step::RemoveSubject),
        2 => select(FILTERS).prop_map(Step::Filter),
        3 => count().prop_map(Step::Read),
    ];
    prop::collection::vec(step, 1..40)
}

#[derive(Default)]
struct Model {
    messages: BTreeMap<Sequence, &'static str>,
    last: Sequence,
    filters: &'static [&'static str],
    last_read: Sequence,
}

impl Model {
    /// The messages after the last read that the filters select.
    fn unread(&self) -> Vec<Sequence> {
        let is_selected = |subject: &str| {
            self.filters.is_empty()
                || self
                    .filters
                    .iter()
                    .any(|filter| subjects::matches(filter, subject))
        };
        let later = self.messages.range(self.last_read + 1..);
        later
            .filter_map(|(sequence, subject)| is_selected(subject).then_some(*sequence))
            .collect()
    }

    /// Returns the sequences that the step inserts, removes or reads.
    fn apply(&mut self, step: &Step) -> Vec<Sequence> {
        let mut sequences = Vec::new();
        match *step {
            Step::Insert(subject, count) => {
                for _ in 0..count {
                    self.last += 1;
                    self.messages.insert(self.last, subject);
                    sequences.push(self.last);
                }
            }
            Step::Remove(index) => {
                let position = index.index(self.messages.len().max(1));
                sequences.extend(self.messages.keys().nth(position).copied());
                self.messages
                    .retain(|sequence, _| !sequences.contains(sequence));
            }
            Step::RemoveSubject(removed) => {
                let messages = self
                    .messages
                    .extract_if(.., |_, subject| *subject == removed);
                sequences.extend(messages.map(|(sequence, _)| sequence));
            }
            Step::Filter(filters) => self.filters = filters,
            Step::Read(count) => {
                sequences.extend(self.unread().into_iter().take(count));
                self.last_read = sequences.last().copied().unwrap_or(self.last_read);
            }
        }
        sequences
    }
}

/// A message's time is its sequence.
fn facts_of(sequence: Sequence) -> Facts {
    Facts {
        time_ms: sequence.cast_signed(),
        size: 10,
        has_headers: false,
        is_delete_marker: false,
    }
}

fn check_index(steps: &[Step]) {
    let mut model = Model::default();
    let mut index = MessageIndex::default();
    for step in steps {
        for sequence in model.apply(step) {
            match *step {
                Step::Insert(subject, _) => {
                    index.insert(sequence, &Arc::from(subject), facts_of(sequence));
                }
                Step::Remove(_) | Step::RemoveSubject(_) => {
                    assert!(index.remove(sequence).is_some());
                    assert!(index.remove(sequence).is_none());
                }
                Step::Filter(_) | Step::Read(_) => assert!(index.get(sequence).is_some()),
            }
        }

        let all = Vec::from_iter(model.messages.keys().copied());
        let runs = index.runs_in(0..Sequence::MAX);
        assert_eq!(Vec::from_iter(runs.into_iter().flatten()), all);
        assert_eq!(index.bytes(), 40 * all.len() as u64);
        assert_eq!(
            index.subject_count(),
            BTreeSet::from_iter(model.messages.values()).len()
        );

        let from = model.last_read + 1;
        let by_time = index
            .iter_from(index.sequence_at(from.cast_signed()))
            .next();
        let expected = all.iter().copied().find(|sequence| *sequence >= from);
        assert_eq!(by_time.map(|message| message.sequence), expected);

        let filters = Filters::new(model.filters.iter().copied());
        let unread = model.unread();
        assert_eq!(index.count_matching(&filters, from), unread.len() as u64);
        assert_eq!(
            index.next_matching(&filters, from, 3),
            unread[..unread.len().min(3)]
        );
        let last = index.last_matching(&filters).filter(|last| *last >= from);
        assert_eq!(last, unread.last().copied());
    }
}

fn check_cursor(steps: &[Step]) {
    let mut model = Model::default();
    let mut leader = Leader::with_consumer(json!({"ack_policy": "none"}));
    for step in steps {
        let sequences = model.apply(step);
        match *step {
            Step::Insert(subject, count) => leader.publish(&format!("{subject} ").repeat(count)),
            Step::Remove(_) | Step::RemoveSubject(_) => {
                for sequence in sequences {
                    leader.stream.remove(sequence);
                }
            }
            Step::Filter(filters) => {
                leader
                    .put_consumer(
                        "C",
                        json!({"ack_policy": "none", "filter_subjects": filters}),
                    )
                    .unwrap();
            }
            Step::Read(count) => assert_eq!(leader.fetch("C", count), sequences),
        }
        assert_eq!(
            leader.consumer_info("C")["num_pending"],
            model.unread().len()
        );
    }

    let unread = model.unread();
    assert_eq!(leader.fetch("C", unread.len() + 1), unread);
}

#[test]
fn a_wildcard_finds_a_message_beyond_the_scanned_ones() {
    let mut index = MessageIndex::default();
    for sequence in 1..=9_000 {
        let subject = if sequence < 8_999 { "a" } else { "k.1" };
        index.insert(sequence, &Arc::from(subject), facts_of(sequence));
    }
    assert_eq!(
        index.next_matching(&Filters::new(["k.*"]), 1, 5),
        [8_999, 9_000]
    );
}

proptest! {
    #![proptest_config(seeded(64))]

    #[test]
    fn the_index_agrees_with_a_plain_map(steps in steps()) {
        check_index(&steps);
    }

    #[test]
    fn a_cursor_delivers_and_counts_what_a_plain_map_has(steps in steps()) {
        check_cursor(&steps);
    }
}
