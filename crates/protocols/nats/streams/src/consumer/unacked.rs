//! The messages that a consumer has delivered, and that nobody has acknowledged.
//!
//! Invariant: each open delivery is either in `deadlines` or in `due`.

use std::collections::{BTreeMap, BTreeSet};

use deadlines::Deadlines;

use crate::checkpoint::{SequencePair, StoredDelivery};
use crate::sequence::Sequence;
use crate::time::Now;

/// The sequences of a page. A checkpoint stores the pages that have changed.
const PAGE_LEN: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct Unacked {
    open: BTreeMap<Sequence, Delivery>,
    /// Those that have had `max_deliver` deliveries. They can still be acknowledged.
    exhausted: BTreeMap<Sequence, Delivery>,
    deadlines: Deadlines<i64, Sequence>,
    /// Those that wait for their next delivery.
    due: BTreeSet<Sequence>,
    /// The open ones with more than one delivery.
    repeated_count: usize,
    changed_pages: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    /// The consumer's sequence of the first delivery.
    consumer_seq: u64,
    count: u64,
    due_ms: i64,
}

impl Unacked {
    /// The messages that count against `max_ack_pending`.
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// The open and the exhausted messages.
    pub fn held_count(&self) -> usize {
        self.open.len() + self.exhausted.len()
    }

    pub fn redelivered_count(&self) -> usize {
        self.repeated_count + self.exhausted.len()
    }

    pub fn contains(&self, sequence: Sequence) -> bool {
        self.open.contains_key(&sequence) || self.exhausted.contains_key(&sequence)
    }

    /// How often an open message was delivered.
    pub fn delivery_count(&self, sequence: Sequence) -> u64 {
        self.open
            .get(&sequence)
            .map_or(0, |delivery| delivery.count)
    }

    pub fn open_sequences(&self) -> impl Iterator<Item = Sequence> {
        self.open.keys().copied()
    }

    /// The oldest open message.
    pub fn first(&self) -> Option<SequencePair> {
        let (&stream_seq, delivery) = self.open.first_key_value()?;
        Some(SequencePair {
            stream_seq,
            consumer_seq: delivery.consumer_seq,
        })
    }

    pub fn first_due(&self) -> Option<Sequence> {
        self.due.first().copied()
    }

    pub fn due_count(&self) -> usize {
        self.due.len()
    }

    pub fn is_due(&self, sequence: Sequence) -> bool {
        self.due.contains(&sequence)
    }

    /// How often a message was delivered, if it is exhausted.
    pub fn exhausted_delivery_count(&self, sequence: Sequence) -> Option<u64> {
        self.exhausted.get(&sequence).map(|delivery| delivery.count)
    }

    pub fn next_deadline(&self) -> Option<i64> {
        self.deadlines.first().map(|(due_ms, _)| due_ms)
    }

    /// All messages up to a sequence.
    pub fn up_to(&self, last: Sequence) -> Vec<Sequence> {
        let deliveries = self
            .open
            .range(..=last)
            .chain(self.exhausted.range(..=last));
        deliveries.map(|(sequence, _)| *sequence).collect()
    }

    /// Counts a delivery, whose acknowledgement is awaited until `due_ms`.
    pub fn add_delivery(&mut self, position: SequencePair, due_ms: i64) {
        let sequence = position.stream_seq;
        let delivery = self.open.entry(sequence).or_insert(Delivery {
            consumer_seq: position.consumer_seq,
            count: 0,
            due_ms,
        });
        delivery.count += 1;
        delivery.due_ms = due_ms;
        self.repeated_count += usize::from(delivery.count == 2);
        self.due.remove(&sequence);
        self.deadlines.set(due_ms, sequence);
        self.changed_pages.insert(sequence / PAGE_LEN);
    }

    /// Moves the next delivery of an open message.
    pub fn reschedule(&mut self, sequence: Sequence, due_ms: i64) {
        if let Some(delivery) = self.open.get_mut(&sequence) {
            self.deadlines
                .reschedule(&sequence, Some(delivery.due_ms), Some(due_ms));
            delivery.due_ms = due_ms;
            self.due.remove(&sequence);
            self.changed_pages.insert(sequence / PAGE_LEN);
        }
    }

    /// Makes all open messages due.
    pub fn release_all(&mut self, now: Now) {
        for sequence in Vec::from_iter(self.open_sequences()) {
            self.reschedule(sequence, now.ms);
        }
    }

    /// Queues the messages whose time has come. Returns those that have had `deliveries_max`
    /// deliveries instead, each with that number.
    pub fn collect_due(&mut self, now: Now, deliveries_max: Option<u64>) -> Vec<(Sequence, u64)> {
        let mut exhausted = Vec::new();
        while let Some(((_, sequence), ())) = self.deadlines.pop_due(now.ms) {
            let count = self.delivery_count(sequence);
            if deliveries_max.is_none_or(|max| count < max) {
                self.due.insert(sequence);
            } else if let Some(delivery) = self.close(sequence) {
                self.exhausted.insert(sequence, delivery);
                exhausted.push((sequence, count));
            }
        }
        exhausted
    }

    /// Returns whether it had the message.
    pub fn remove(&mut self, sequence: Sequence) -> bool {
        if self.close(sequence).is_some() {
            return true;
        }
        let was_exhausted = self.exhausted.remove(&sequence).is_some();
        if was_exhausted {
            self.changed_pages.insert(sequence / PAGE_LEN);
        }
        was_exhausted
    }

    fn close(&mut self, sequence: Sequence) -> Option<Delivery> {
        let delivery = self.open.remove(&sequence)?;
        self.deadlines.cancel(delivery.due_ms, sequence);
        self.due.remove(&sequence);
        self.repeated_count -= usize::from(delivery.count > 1);
        self.changed_pages.insert(sequence / PAGE_LEN);
        Some(delivery)
    }

    pub fn clear(&mut self) {
        let old = std::mem::take(self);
        self.changed_pages = old.changed_pages;
        let sequences = old.open.into_keys().chain(old.exhausted.into_keys());
        self.changed_pages
            .extend(sequences.map(|sequence| sequence / PAGE_LEN));
    }

    pub fn take_changed_pages(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.changed_pages)
    }

    pub fn stored_page(&self, page: u64, now: Now) -> Vec<StoredDelivery> {
        let sequences = page * PAGE_LEN..(page + 1) * PAGE_LEN;
        let stored =
            |(&stream_seq, delivery): (&Sequence, &Delivery), is_open: bool| StoredDelivery {
                first: SequencePair {
                    stream_seq,
                    consumer_seq: delivery.consumer_seq,
                },
                count: delivery.count,
                due_ms: is_open.then(|| now.to_wall(delivery.due_ms)),
            };
        let open = self
            .open
            .range(sequences.clone())
            .map(|entry| stored(entry, true));
        let exhausted = self
            .exhausted
            .range(sequences)
            .map(|entry| stored(entry, false));
        open.chain(exhausted).collect()
    }

    pub fn restore(&mut self, stored: StoredDelivery, now: Now) {
        let sequence = stored.first.stream_seq;
        let delivery = Delivery {
            consumer_seq: stored.first.consumer_seq,
            count: stored.count,
            due_ms: now.to_monotonic(stored.due_ms.unwrap_or_default()),
        };
        if stored.due_ms.is_some() {
            self.open.insert(sequence, delivery);
            self.deadlines.set(delivery.due_ms, sequence);
            self.repeated_count += usize::from(delivery.count > 1);
        } else {
            self.exhausted.insert(sequence, delivery);
        }
    }
}
