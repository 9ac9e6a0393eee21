//! The committed messages that a stream still has, by sequence and by subject.
//!
//! Invariants: sequences are inserted in ascending order, and times never fall along them. No page
//! and no subject is empty. Each row is in the list of its subject.

mod subject_table;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use self::subject_table::{Subject, SubjectId, SubjectTable, release_slack};
use crate::config::stream::Storage;
use crate::filters::Filters;
use crate::sequence::Sequence;

/// The sequences of a page. A checkpoint stores the pages that have changed.
pub(crate) const PAGE_LEN: u64 = 1_024;
/// A search for wildcards looks at so many messages before it goes through the subjects instead.
const SCANNED_MAX: usize = 8_192;
/// About the memory of a message and of a page.
const MESSAGE_BYTES: usize = size_of::<Row>() + size_of::<Sequence>() + 2;
const PAGE_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct MessageIndex {
    storage: Storage,
    pages: BTreeMap<u64, VecDeque<Row>>,
    subjects: SubjectTable,
    len: usize,
    /// The size of all messages, as nats-server counts it.
    bytes: u64,
    /// The newest message, also if it is removed.
    last_sequence: Sequence,
    last_time_ms: i64,
    changed_pages: BTreeSet<u64>,
}

/// What the index knows of a message, beside its sequence and its subject.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed)]
pub(crate) struct Facts {
    pub time_ms: i64,
    /// Its subject, its headers and its payload.
    pub size: u32,
    pub has_headers: bool,
    pub is_delete_marker: bool,
}

/// Packed, because each message has one.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed)]
struct Row {
    facts: Facts,
    subject: SubjectId,
    /// Its sequence within its page.
    slot: u16,
}

/// A message of the index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Indexed<'a> {
    pub sequence: Sequence,
    pub subject: &'a Arc<str>,
    pub facts: Facts,
}

fn locate(sequence: Sequence) -> (u64, u16) {
    (sequence / PAGE_LEN, (sequence % PAGE_LEN) as u16)
}

/// The index of the first row at or after a slot.
fn position_in(rows: &VecDeque<Row>, slot: u16) -> usize {
    rows.partition_point(|row| { row.slot } < slot)
}

impl MessageIndex {
    pub fn new(storage: Storage) -> MessageIndex {
        MessageIndex {
            storage,
            ..MessageIndex::default()
        }
    }

    pub fn len(&self) -> u64 {
        self.len as u64
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn subject_count(&self) -> usize {
        self.subjects.len()
    }

    pub fn last_sequence(&self) -> Sequence {
        self.last_sequence
    }

    pub fn last_time_ms(&self) -> i64 {
        self.last_time_ms
    }

    pub fn first(&self) -> Option<Indexed<'_>> {
        let (page, rows) = self.pages.first_key_value()?;
        Some(self.view(*page, *rows.front()?))
    }

    /// The sequence of the oldest message, or else that of the next one.
    pub fn first_sequence(&self) -> Sequence {
        self.first()
            .map_or(self.last_sequence + 1, |first| first.sequence)
    }

    pub fn memory_bytes(&self) -> usize {
        self.len * MESSAGE_BYTES + self.pages.len() * PAGE_BYTES + self.subjects.memory_bytes()
    }

    /// What a message counts against `max_bytes`. It has the overhead of nats-server's stores, so
    /// that a limit holds as many messages as there.
    pub fn counted_bytes(&self, facts: Facts) -> u64 {
        let overhead = match self.storage {
            Storage::Memory => 16,
            Storage::File if facts.has_headers => 34,
            Storage::File => 30,
        };
        u64::from(facts.size) + overhead
    }

    /// Adds the newest message.
    pub fn insert(&mut self, sequence: Sequence, subject: &Arc<str>, facts: Facts) {
        self.skip_to(sequence, facts.time_ms);
        let (page, slot) = locate(sequence);
        let row = Row {
            facts: Facts {
                time_ms: self.last_time_ms,
                ..facts
            },
            subject: self.subjects.push(subject, sequence),
            slot,
        };
        self.pages.entry(page).or_default().push_back(row);
        self.changed_pages.insert(page);
        self.len += 1;
        self.bytes += self.counted_bytes(facts);
    }

    /// Notes that the stream has had a message with this sequence and time.
    pub fn skip_to(&mut self, sequence: Sequence, time_ms: i64) {
        self.last_sequence = self.last_sequence.max(sequence);
        self.last_time_ms = self.last_time_ms.max(time_ms);
    }

    /// Removes a message, and returns its subject and its facts.
    pub fn remove(&mut self, sequence: Sequence) -> Option<(Arc<str>, Facts)> {
        let (page, slot) = locate(sequence);
        let rows = self.pages.get_mut(&page)?;
        let position = position_in(rows, slot);
        rows.get(position).filter(|row| { row.slot } == slot)?;
        let row = rows.remove(position)?;
        if rows.is_empty() {
            self.pages.remove(&page);
        } else {
            release_slack(rows);
        }

        self.changed_pages.insert(page);
        self.len -= 1;
        self.bytes -= self.counted_bytes(row.facts);
        Some((self.subjects.remove(row.subject, sequence), row.facts))
    }

    /// Removes all messages.
    pub fn clear(&mut self) {
        self.changed_pages
            .extend(std::mem::take(&mut self.pages).into_keys());
        self.subjects = SubjectTable::default();
        self.len = 0;
        self.bytes = 0;
    }

    pub fn get(&self, sequence: Sequence) -> Option<Indexed<'_>> {
        let (page, slot) = locate(sequence);
        let rows = self.pages.get(&page)?;
        let message = self.view(page, *rows.get(position_in(rows, slot))?);
        (message.sequence == sequence).then_some(message)
    }

    /// The messages from a sequence on, in order.
    pub fn iter_from(&self, from: Sequence) -> impl Iterator<Item = Indexed<'_>> {
        let (first_page, slot) = locate(from);
        self.pages
            .range(first_page..)
            .flat_map(move |(&page, rows)| {
                let skipped = if page == first_page {
                    position_in(rows, slot)
                } else {
                    0
                };
                rows.range(skipped..).map(move |row| self.view(page, *row))
            })
    }

    fn view(&self, page: u64, row: Row) -> Indexed<'_> {
        Indexed {
            sequence: page * PAGE_LEN + u64::from(row.slot),
            subject: &self.subjects.by_id(row.subject).name,
            facts: row.facts,
        }
    }

    /// The sequences of a subject, in order.
    pub fn sequences_of(&self, subject: &str) -> Option<&VecDeque<Sequence>> {
        self.subjects
            .by_name(subject)
            .map(|subject| &subject.sequences)
    }

    /// The subjects from one on, in order.
    pub fn subjects_from(&self, first: &str) -> impl Iterator<Item = &Arc<str>> {
        self.subjects.names_from(first)
    }

    /// The subjects that some filters select, each once.
    pub fn subjects_matching<'a>(
        &'a self,
        filters: &'a Filters,
    ) -> impl Iterator<Item = &'a Subject> {
        filters.iter().enumerate().flat_map(move |(index, filter)| {
            self.subjects.matching(filter).filter(move |subject| {
                let mut earlier = filters.iter().take(index);
                !earlier.any(|other| subjects::covers(other, &subject.name))
            })
        })
    }

    /// The number of messages from a sequence on that some filters select.
    pub fn count_matching(&self, filters: &Filters, from: Sequence) -> u64 {
        if from > self.last_sequence {
            return 0;
        }
        let count: usize = if filters.selects_all() {
            let (first_page, slot) = locate(from);
            let skipped = self
                .pages
                .get(&first_page)
                .map_or(0, |rows| position_in(rows, slot));
            let rows: usize = self
                .pages
                .range(first_page..)
                .map(|(_, rows)| rows.len())
                .sum();
            rows - skipped
        } else {
            let subjects = self.subjects_matching(filters);
            subjects
                .map(|subject| subject.sequences_from(from).len())
                .sum()
        };
        count as u64
    }

    /// The first messages from a sequence on that some filters select: at most `len_max`, and at
    /// least one if there is any.
    pub fn next_matching(
        &self,
        filters: &Filters,
        from: Sequence,
        len_max: usize,
    ) -> Vec<Sequence> {
        if filters.has_wildcard() {
            let scanned = self.iter_from(from).take(SCANNED_MAX);
            let matching = scanned.filter(|message| filters.matches(message.subject));
            let found = Vec::from_iter(matching.map(|message| message.sequence).take(len_max));
            if !found.is_empty() || filters.selects_all() {
                return found;
            }
        }

        let mut found = BTreeSet::new();
        for subject in self.subjects_matching(filters) {
            for &sequence in subject.sequences_from(from) {
                found.insert(sequence);
                if found.len() > len_max && found.pop_last() == Some(sequence) {
                    break;
                }
            }
        }
        found.into_iter().collect()
    }

    /// The newest message that some filters select.
    pub fn last_matching(&self, filters: &Filters) -> Option<Sequence> {
        if filters.selects_all() {
            let (page, rows) = self.pages.last_key_value()?;
            return Some(self.view(*page, *rows.back()?).sequence);
        }
        let subjects = self.subjects_matching(filters);
        subjects
            .filter_map(|subject| subject.sequences.back().copied())
            .max()
    }

    /// The first sequence from which all messages have at least this time.
    pub fn sequence_at(&self, time_ms: i64) -> Sequence {
        let mut candidates = self.first_sequence()..self.last_sequence + 1;
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            match self.iter_from(middle).next() {
                Some(message) if { message.facts.time_ms } < time_ms => {
                    candidates.start = message.sequence + 1;
                }
                _ => candidates.end = middle,
            }
        }
        candidates.start
    }

    /// The runs of messages among some sequences.
    pub fn runs_in(&self, sequences: Range<Sequence>) -> Vec<Range<Sequence>> {
        let mut runs = Vec::<Range<Sequence>>::new();
        let messages = self
            .iter_from(sequences.start)
            .map(|message| message.sequence);
        for sequence in messages.take_while(|sequence| *sequence < sequences.end) {
            match runs.last_mut() {
                Some(run) if run.end == sequence => run.end += 1,
                _ => runs.push(sequence..sequence + 1),
            }
        }
        runs
    }

    /// How many sequences between the first message and the last sequence have no message.
    pub fn gap_count(&self) -> u64 {
        self.last_sequence + 1 - self.first_sequence() - self.len()
    }

    /// The pages that have changed since the last call.
    pub fn take_changed_pages(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.changed_pages)
    }

    /// Makes the next checkpoint store a page.
    pub fn mark_changed(&mut self, page: u64) {
        self.changed_pages.insert(page);
    }
}
