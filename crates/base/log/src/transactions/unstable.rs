//! The transactions that keep readers back: those that are open, and those whose marker may not be
//! below the high watermark.
//!
//! The log learns the high watermark only from those who ask for the last stable offset
//! ([`crate::Log::last_stable_offset`]). On a follower, nobody asks. So the number of transactions
//! that ended is limited: when there are too many, neighbours are treated as one. Readers then have
//! to wait for the marker of both, which only matters while the high watermark is far behind.

use std::collections::{BTreeMap, VecDeque};

use records::{Offset, ProducerId};

use super::aborted::{AbortedTransaction, TxnIndexEntry};
use crate::producers::{CompletedTransaction, ProducerStates, TransactionChange};

/// The maximum number of transactions that are remembered after their end.
const ENDED_MAX: usize = if cfg!(test) { 8 } else { 256 };

/// The transactions that hold the last stable offset back: open ones, and ended ones whose marker
/// may not be below the high watermark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnstableTransactions {
    /// The producers of the open transactions, by their first offsets.
    open: BTreeMap<Offset, ProducerId>,
    /// Sorted by marker.
    ended: VecDeque<EndedSpan>,
}

/// One transaction or several that have ended: their lowest first offset and their last marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EndedSpan {
    first_offset: Offset,
    marker_offset: Offset,
    /// Whether the broker has run one of them, for a client of another protocol.
    has_internal: bool,
}

impl UnstableTransactions {
    /// The transactions that may hold the last stable offset back at the offset `end`, where
    /// `producers` is the state of the producers. A snapshot does not say when transactions ended,
    /// so all offsets since the log start count as one ended transaction.
    pub fn from_producers(
        end: Offset,
        producers: &ProducerStates,
        log_start: Offset,
    ) -> UnstableTransactions {
        let open = producers.open_transactions().collect();
        let has_ended = log_start < end && producers.has_ended_transactions();
        let has_internal = producers.has_internal_transactions();
        let ended = has_ended.then_some(EndedSpan {
            first_offset: log_start,
            marker_offset: end - 1,
            has_internal,
        });
        UnstableTransactions {
            open,
            ended: ended.into_iter().collect(),
        }
    }

    /// Tracks the beginning or the end of a transaction. An ended one still holds the last stable
    /// offset back until the high watermark passes its marker. Returns its entry for the
    /// transaction index if it was aborted.
    pub fn apply(&mut self, change: TransactionChange) -> Option<TxnIndexEntry> {
        let CompletedTransaction {
            producer_id,
            first_offset,
            marker_offset,
            is_aborted,
        } = match change {
            TransactionChange::Began(first_offset, producer) => {
                self.open.insert(first_offset, producer);
                return None;
            }
            TransactionChange::Ended(ended) => ended,
        };

        self.open.remove(&first_offset);
        if self.ended.len() >= ENDED_MAX {
            self.merge_ended();
        }

        self.ended.push_back(EndedSpan {
            first_offset,
            marker_offset,
            has_internal: producer_id.is_reserved(),
        });
        let last_stable_offset = self.first_open().unwrap_or(marker_offset.next());
        let transaction = AbortedTransaction {
            producer_id,
            first_offset,
            marker_offset,
        };
        is_aborted.then_some(TxnIndexEntry {
            transaction,
            last_stable_offset,
        })
    }

    /// Merges neighbouring ended transactions in pairs, which halves their number and bounds the
    /// memory. The last stable offset then waits for the marker of both.
    fn merge_ended(&mut self) {
        let mut spans = std::mem::take(&mut self.ended).into_iter();
        while let Some(earlier) = spans.next() {
            let later = spans.next().unwrap_or(earlier);
            let first_offset = earlier.first_offset.min(later.first_offset);
            let has_internal = earlier.has_internal || later.has_internal;
            self.ended.push_back(EndedSpan {
                first_offset,
                marker_offset: later.marker_offset,
                has_internal,
            });
        }
    }

    /// Adjusts the open and ended transactions after the log was truncated to `end`. `producers` is
    /// the state of the producers there.
    pub fn truncate(&mut self, end: Offset, producers: &ProducerStates) {
        self.open = producers.open_transactions().collect();
        self.ended.retain_mut(|span| {
            span.marker_offset = span.marker_offset.min(end - 1);
            span.first_offset <= span.marker_offset
        });
    }

    /// First offset of the earliest open transaction.
    pub fn first_open(&self) -> Option<Offset> {
        self.open.keys().next().copied()
    }

    /// First offset of the earliest transaction that is open, or whose marker is not below the high
    /// watermark as far as that is known.
    pub fn first_unstable(&self) -> Option<Offset> {
        let first_ended = self
            .ended
            .iter()
            .map(|first_ended| first_ended.first_offset)
            .min();
        self.first_open().into_iter().chain(first_ended).min()
    }

    /// Like [`UnstableTransactions::first_unstable`], but only of the transactions that the broker
    /// runs.
    pub fn first_internal(&self) -> Option<Offset> {
        let open = self
            .open
            .iter()
            .find(|(_, producer)| producer.is_reserved());
        let ended = self
            .ended
            .iter()
            .filter(|span| span.has_internal)
            .map(|span| span.first_offset);
        ended.chain(open.map(|(first, _)| *first)).min()
    }

    /// Forgets the transactions whose markers are below the high watermark.
    pub fn advance_high_watermark(&mut self, high_watermark: Offset) {
        let stable_count = self
            .ended
            .partition_point(|span| span.marker_offset < high_watermark);
        self.ended.drain(..stable_count);
    }

    /// Marks all offsets below `stable` as stable. Open transactions stay as they are.
    pub fn assume_stable(&mut self, stable: Offset) {
        self.ended
            .iter_mut()
            .for_each(|span| span.first_offset = span.first_offset.max(stable));
        self.ended
            .retain(|span| span.first_offset <= span.marker_offset);
    }
}

#[cfg(test)]
mod tests;
