//! The transactions that keep readers back: those that are open, and those whose marker may not be
//! below the high watermark.
//!
//! The log learns the high watermark only from those who ask for the last stable offset
//! ([`crate::Log::last_stable`]). On a follower, nobody asks. So the number of transactions that
//! ended is limited: when there are too many, neighbours are treated as one. Readers then have to
//! wait for the marker of both, which only matters while the high watermark is far behind.

use std::collections::{BTreeMap, VecDeque};

use records::{Offset, ProducerId};

use super::aborted::{AbortedTransaction, Entry};
use crate::producers::{Change, Ended, Producers};

/// The maximum number of transactions that are remembered after their end.
const ENDED_MAX: usize = if cfg!(test) { 8 } else { 256 };

/// The transactions that hold the last stable offset back: open ones, and ended ones whose marker may not be below the high watermark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OngoingTransactions {
    /// The producers of the open transactions, by their first offsets.
    open: BTreeMap<Offset, ProducerId>,
    /// Sorted by marker.
    ended: VecDeque<Span>,
}

/// One transaction or several that have ended: their lowest first offset and their last marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    first: Offset,
    marker: Offset,
    /// Whether the broker has run one of them, for a client of another protocol.
    has_internal: bool,
}

impl OngoingTransactions {
    /// The transactions at `end`, where `producers` is the state of the producers. A snapshot does
    /// not say when transactions ended, so all offsets since the log start count as one.
    pub fn at(end: Offset, producers: &Producers, log_start: Offset) -> OngoingTransactions {
        let open = producers.open_transactions().collect();
        let has_ended = log_start < end && producers.has_ended_transactions();
        let has_internal = producers.has_brokers_transactions();
        let ended = has_ended.then_some(Span { first: log_start, marker: end - 1, has_internal });
        OngoingTransactions { open, ended: ended.into_iter().collect() }
    }

    /// Applies the beginning or the end of a transaction. Returns its entry for the list of aborted transactions if it was aborted.
    pub fn note(&mut self, change: Change) -> Option<Entry> {
        let Ended { producer_id, first, last, is_aborted } = match change {
            Change::Began(first, producer) => {
                self.open.insert(first, producer);
                return None;
            }
            Change::Ended(ended) => ended,
        };

        self.open.remove(&first);
        if self.ended.len() >= ENDED_MAX {
            self.merge_ended();
        }

        self.ended.push_back(Span { first, marker: last, has_internal: producer_id.is_reserved() });
        let stable = self.first_open().unwrap_or(last.next());
        let transaction = AbortedTransaction { producer_id, first, last };
        is_aborted.then_some(Entry { transaction, stable })
    }

    /// Merges the ended transactions in pairs, which halves their number.
    fn merge_ended(&mut self) {
        let mut before = std::mem::take(&mut self.ended).into_iter();
        while let Some(one) = before.next() {
            let other = before.next().unwrap_or(one);
            let first = one.first.min(other.first);
            let has_internal = one.has_internal || other.has_internal;
            self.ended.push_back(Span { first, marker: other.marker, has_internal });
        }
    }

    /// Adjusts the state after a truncation to `end`. `producers` is the state of the producers there.
    pub fn truncate(&mut self, end: Offset, producers: &Producers) {
        self.open = producers.open_transactions().collect();
        self.ended.retain_mut(|ended| {
            ended.marker = ended.marker.min(end - 1);
            ended.first <= ended.marker
        });
    }

    /// First offset of the earliest open transaction.
    pub fn first_open(&self) -> Option<Offset> {
        self.open.keys().next().copied()
    }

    /// First offset of the earliest transaction that is open, or whose marker is not below the high
    /// watermark as far as that is known.
    pub fn first(&self) -> Option<Offset> {
        let ended = self.ended.iter().map(|ended| ended.first).min();
        self.first_open().into_iter().chain(ended).min()
    }

    /// Like [`OngoingTransactions::first`], but only of the transactions that the broker runs.
    pub fn first_internal(&self) -> Option<Offset> {
        let open = self.open.iter().find(|(_, producer)| producer.is_reserved());
        let ended = self.ended.iter().filter(|span| span.has_internal).map(|span| span.first);
        ended.chain(open.map(|(first, _)| *first)).min()
    }

    /// Forgets the transactions whose markers are below the high watermark.
    pub fn settle(&mut self, high_watermark: Offset) {
        let settled = self.ended.partition_point(|ended| ended.marker < high_watermark);
        self.ended.drain(..settled);
    }

    /// Marks all offsets below `stable` as stable. Open transactions stay as they are.
    pub fn assume_stable(&mut self, stable: Offset) {
        self.ended.iter_mut().for_each(|ended| ended.first = ended.first.max(stable));
        self.ended.retain(|ended| ended.first <= ended.marker);
    }
}

#[cfg(test)]
mod tests;
