//! Tracks transactions during compaction: which records were aborted, and which markers are still
//! needed.
//!
//! [`TransactionScan::scan`] walks over the batch headers and reads the markers in the log to find
//! the aborted transactions. [`TransactionTracker`] then follows the batches in offset order. A
//! marker may be removed once no batch of its transaction is left before it, and only after its
//! delete horizon.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;
use records::{Batch, BatchHeader, ControlKind, Offset, ProducerId};

use crate::error::LogError;
use crate::log::Log;
use crate::rescan::for_each_header;
use crate::segment::{Segment, SegmentCache};
use crate::transactions::aborted::{AbortedTransaction, TxnIndexEntry};

/// The result of a scan.
#[derive(Debug)]
pub(crate) struct TransactionScan {
    /// Sorted by first offset, which is that of the first remaining batch.
    pub aborted: Vec<TxnIndexEntry>,
    /// Every transaction that began before this offset has its marker below the limit. A marker
    /// above the limit may still be truncated, and the transaction may then end the other way.
    pub decided_end: Offset,
}

impl TransactionScan {
    /// Finds the aborted transactions that have batches in `segments`, the part to be compacted.
    /// Their markers may be in `later_segments`, and count only below the offset `limit`.
    ///
    /// No transaction has a batch below `transaction_free_end`, so the scan starts there. It raises
    /// that offset as far as it can.
    pub fn scan(
        log: &Log,
        segments: &[Arc<Segment>],
        later_segments: &[Arc<Segment>],
        limit: Offset,
        transaction_free_end: &mut Offset,
    ) -> Result<TransactionScan, LogError> {
        let disk = &*log.env.disk;
        let mut scan = TransactionScanner {
            limit,
            decided_end: Offset::MAX,
            ..TransactionScanner::default()
        };
        let from = *transaction_free_end;
        for_each_header(
            disk,
            &scan.cache(),
            segments,
            from,
            |segment, header, position| {
                scan.observe_batch(disk, segment, header, position, NewTransactions::Track)
            },
        )?;

        let end = segments.last().map_or(from, |last| last.end().next_offset);
        *transaction_free_end = scan.first_transactional_offset.unwrap_or(end).max(from);
        if !scan.open_transactions.is_empty() {
            // These transactions have ended since, because nothing above an open transaction is
            // compacted.
            for_each_header(
                disk,
                &scan.cache(),
                later_segments,
                end,
                |segment, header, position| {
                    scan.observe_batch(disk, segment, header, position, NewTransactions::Ignore)
                },
            )?;
        }

        scan.aborted
            .sort_by_key(|aborted| aborted.transaction.first_offset);
        Ok(TransactionScan {
            aborted: scan.aborted,
            decided_end: scan.decided_end,
        })
    }
}

/// Whether a scan follows the transactions that begin in the batches that it reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewTransactions {
    Track,
    /// The scan only looks for the markers of the transactions that it already follows.
    Ignore,
}

/// The state of a walk over batch headers.
#[derive(Default)]
struct TransactionScanner {
    limit: Offset,
    decided_end: Offset,
    /// The first offset of each producer's open transaction.
    open_transactions: BTreeMap<ProducerId, Offset>,
    aborted: Vec<TxnIndexEntry>,
    first_transactional_offset: Option<Offset>,
    cache: Arc<Mutex<SegmentCache>>,
}

impl TransactionScanner {
    fn cache(&self) -> Arc<Mutex<SegmentCache>> {
        self.cache.clone()
    }

    /// Processes the header of the batch at `position`, to find aborted transactions. A
    /// transactional data batch may open a transaction. A marker closes its producer's transaction,
    /// and is read from the segment to tell an abort from a commit.
    fn observe_batch(
        &mut self,
        disk: &dyn Disk,
        segment: &Segment,
        header: &BatchHeader,
        position: u32,
        new_transactions: NewTransactions,
    ) -> Result<(), LogError> {
        let Some(producer_id) = header.producer_id else {
            return Ok(());
        };
        let is_control = header.attributes.is_control();
        if !header.attributes.is_transactional() && !is_control {
            return Ok(());
        }

        self.first_transactional_offset
            .get_or_insert(header.base_offset);
        if !is_control {
            if new_transactions == NewTransactions::Track {
                self.open_transactions
                    .entry(producer_id)
                    .or_insert(header.base_offset);
            }
            return Ok(());
        }

        let Some(first_offset) = self.open_transactions.get(&producer_id).copied() else {
            return Ok(());
        };
        if header.base_offset >= self.limit {
            // A marker above the high watermark may still be truncated, and the transaction may
            // then end the other way.
            self.decided_end = self.decided_end.min(first_offset);
            self.open_transactions.remove(&producer_id);
            return Ok(());
        }

        let mut bytes = vec![0; header.size_in_bytes()];
        segment
            .file(disk, &self.cache)?
            .read_exact_at(&mut bytes, u64::from(position))
            .map_err(|error| LogError::io(&segment.path(), "read", error))?;

        match Batch::parse(&bytes)
            .ok()
            .and_then(|batch| control_kind(&batch))
        {
            Some(ControlKind::Abort) => {
                self.open_transactions.remove(&producer_id);
                let marker_offset = header.base_offset;
                let last_stable_offset = self
                    .open_transactions
                    .values()
                    .min()
                    .copied()
                    .unwrap_or(marker_offset.next());
                let transaction = AbortedTransaction {
                    producer_id,
                    first_offset,
                    marker_offset,
                };
                self.aborted.push(TxnIndexEntry {
                    transaction,
                    last_stable_offset,
                });
            }
            Some(ControlKind::Commit) => {
                self.open_transactions.remove(&producer_id);
            }
            Some(ControlKind::Other(_)) | None => {}
        }
        Ok(())
    }
}

/// The kind of a control batch, or `None` if the batch is empty.
fn control_kind(batch: &Batch<'_>) -> Option<ControlKind> {
    let record = batch.records(batch.record_section()).next()?.ok()?;
    ControlKind::parse_key(record.key).ok()
}

/// The state of all transactions at one point of a pass over the batches.
#[derive(Debug, Default)]
pub(crate) struct TransactionTracker {
    /// Aborted transactions that begin after this point.
    upcoming_aborted: VecDeque<AbortedTransaction>,
    /// The aborted transactions that are open at this point, by producer. The value says whether
    /// one of their batches was seen.
    open_aborted: BTreeMap<ProducerId, bool>,
    /// The producers whose open transaction is not aborted and has had a batch.
    open_committed: BTreeSet<ProducerId>,
}

impl TransactionTracker {
    /// Starts before the first batch at or after `from`.
    pub fn starting_at(aborted: &[TxnIndexEntry], from: Offset) -> TransactionTracker {
        let transactions = aborted.iter().map(|entry| entry.transaction);
        let upcoming_aborted = transactions
            .filter(|aborted| aborted.marker_offset >= from)
            .collect();
        TransactionTracker {
            upcoming_aborted,
            ..TransactionTracker::default()
        }
    }

    /// Tracks a data batch during compaction, so that its transaction's marker is known to be still
    /// needed. Returns whether the batch belongs to an aborted transaction.
    pub fn on_data_batch(&mut self, header: &BatchHeader) -> bool {
        self.open_aborted_up_to(header.last_offset());
        let Some(producer_id) = header.producer_id else {
            return false;
        };
        if !header.attributes.is_transactional() {
            return false;
        }
        if let Some(has_batches) = self.open_aborted.get_mut(&producer_id) {
            *has_batches = true;
            return true;
        }

        self.open_committed.insert(producer_id);
        false
    }

    /// Tracks a control batch during compaction. Returns whether no data batch is left of the
    /// transaction that it ends, so that the marker may expire.
    pub fn on_control_batch(&mut self, batch: &Batch<'_>) -> bool {
        self.open_aborted_up_to(batch.header.last_offset());
        let Some(producer_id) = batch.header.producer_id else {
            return false;
        };
        match control_kind(batch) {
            Some(ControlKind::Abort) => !self.open_aborted.remove(&producer_id).unwrap_or(false),
            Some(ControlKind::Commit) => !self.open_committed.remove(&producer_id),
            Some(ControlKind::Other(_)) => false,
            // An earlier compaction has already emptied this batch, or it cannot be parsed.
            None => batch.header.record_count == 0,
        }
    }

    fn open_aborted_up_to(&mut self, offset: Offset) {
        while let Some(transaction) = self
            .upcoming_aborted
            .pop_front_if(|transaction| transaction.first_offset <= offset)
        {
            self.open_aborted
                .entry(transaction.producer_id)
                .or_insert(false);
        }
    }
}
