//! Tracks transactions during compaction: which records were aborted, and which markers are still
//! needed.
//!
//! [`TransactionScan::scan`] walks over the batch headers and reads the markers in the log to find the
//! aborted transactions. [`Transactions`] then follows the batches in offset order. A marker may be
//! removed once no batch of its transaction is left before it, and only after its delete horizon.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;
use records::{Batch, BatchHeader, ControlKind, Offset, ProducerId};

use crate::error::LogError;
use crate::log::Log;
use crate::rescan::each_header;
use crate::segment::{Segment, SegmentCache};
use crate::transactions::aborted::{AbortedTransaction, Entry};

/// The result of a scan.
#[derive(Debug)]
pub(crate) struct TransactionScan {
    /// Sorted by first offset, which is that of the first remaining batch.
    pub aborted: Vec<Entry>,
    /// Every transaction that began before this offset has its marker below the limit. A marker
    /// above the limit may still be truncated, and the transaction may then end the other way.
    pub settled: Offset,
}

impl TransactionScan {
    /// Finds the aborted transactions that have batches in `segments`, the part to be compacted.
    /// Their markers may be in `rest`, the segments after that part.
    ///
    /// No transaction has a batch below `free_below`. The scan raises it as far as it can.
    pub fn scan(
        log: &Log,
        segments: &[Arc<Segment>],
        rest: &[Arc<Segment>],
        limit: Offset,
        free_below: &mut Offset,
    ) -> Result<TransactionScan, LogError> {
        let disk = &*log.env.disk;
        let mut scan = Scan { limit, settled: Offset::MAX, ..Scan::default() };
        let from = *free_below;
        each_header(disk, &scan.warm(), segments, from, |segment, header, position| {
            let may_begin_transaction = true;
            scan.observe(disk, segment, header, position, may_begin_transaction)
        })?;

        let end = segments.last().map_or(from, |last| last.extent().next);
        *free_below = scan.first_seen.unwrap_or(end).max(from);
        if !scan.open.is_empty() {
            // These transactions have ended since, because nothing above an open transaction is
            // compacted.
            each_header(disk, &scan.warm(), rest, end, |segment, header, position| {
                let may_begin_transaction = false;
                scan.observe(disk, segment, header, position, may_begin_transaction)
            })?;
        }

        scan.aborted.sort_by_key(|aborted| aborted.transaction.first);
        Ok(TransactionScan { aborted: scan.aborted, settled: scan.settled })
    }
}

/// The state of a walk over batch headers.
#[derive(Default)]
struct Scan {
    limit: Offset,
    settled: Offset,
    open: BTreeMap<ProducerId, Offset>,
    aborted: Vec<Entry>,
    first_seen: Option<Offset>,
    warm: Arc<Mutex<SegmentCache>>,
}

impl Scan {
    fn warm(&self) -> Arc<Mutex<SegmentCache>> {
        self.warm.clone()
    }

    /// Processes a batch header. A data batch opens a transaction only if `begins` is set.
    fn observe(
        &mut self,
        disk: &dyn Disk,
        segment: &Segment,
        header: &BatchHeader,
        position: u32,
        begins: bool,
    ) -> Result<(), LogError> {
        let Some(producer) = header.producer_id else { return Ok(()) };
        let is_control = header.attributes.is_control();
        if !header.attributes.is_transactional() && !is_control {
            return Ok(());
        }

        self.first_seen.get_or_insert(header.base_offset);
        if !is_control {
            if begins {
                self.open.entry(producer).or_insert(header.base_offset);
            }
            return Ok(());
        }

        let Some(first) = self.open.get(&producer).copied() else { return Ok(()) };
        if header.base_offset >= self.limit {
            self.settled = self.settled.min(first);
            self.open.remove(&producer);
            return Ok(());
        }

        let mut bytes = vec![0; header.size_in_bytes()];
        segment
            .file(disk, &self.warm)?
            .read_exact_at(&mut bytes, u64::from(position))
            .map_err(|error| LogError::io(&segment.path(), "read", error))?;

        match Batch::parse(&bytes).ok().and_then(|batch| kind(&batch)) {
            Some(ControlKind::Abort) => {
                self.open.remove(&producer);
                let last = header.base_offset;
                let stable = self.open.values().min().copied().unwrap_or(last.next());
                let transaction = AbortedTransaction { producer_id: producer, first, last };
                self.aborted.push(Entry { transaction, stable });
            }
            Some(ControlKind::Commit) => {
                self.open.remove(&producer);
            }
            Some(ControlKind::Other(_)) | None => {}
        }
        Ok(())
    }
}

/// The kind of a control batch, or `None` if the batch is empty.
fn kind(batch: &Batch<'_>) -> Option<ControlKind> {
    let record = batch.records(batch.record_section()).next()?.ok()?;
    ControlKind::parse_key(record.key).ok()
}

/// The state of all transactions at one point of a pass over the batches.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// Aborted transactions that begin after this point.
    coming: VecDeque<AbortedTransaction>,
    /// The aborted transactions that are open at this point, by producer. The value says whether one of their batches was seen.
    aborted: BTreeMap<ProducerId, bool>,
    committed: BTreeSet<ProducerId>,
}

impl Transactions {
    /// Starts before the first batch at or after `from`.
    pub fn from(aborted: &[Entry], from: Offset) -> Transactions {
        let all = aborted.iter().map(|entry| entry.transaction);
        let coming = all.filter(|aborted| aborted.last >= from).collect();
        Transactions { coming, ..Transactions::default() }
    }

    /// Processes a data batch. Returns whether it belongs to an aborted transaction.
    pub fn data(&mut self, header: &BatchHeader) -> bool {
        self.advance(header.last_offset());
        let Some(producer) = header.producer_id else { return false };
        if !header.attributes.is_transactional() {
            return false;
        }
        if let Some(seen) = self.aborted.get_mut(&producer) {
            *seen = true;
            return true;
        }

        self.committed.insert(producer);
        false
    }

    /// Processes a control batch. Returns whether no data batch is left of the transaction that it ends.
    pub fn control(&mut self, batch: &Batch<'_>) -> bool {
        self.advance(batch.header.last_offset());
        let Some(producer) = batch.header.producer_id else { return false };
        match kind(batch) {
            Some(ControlKind::Abort) => !self.aborted.remove(&producer).unwrap_or(false),
            Some(ControlKind::Commit) => !self.committed.remove(&producer),
            Some(ControlKind::Other(_)) => false,
            None => batch.header.record_count == 0,
        }
    }

    fn advance(&mut self, to: Offset) {
        while let Some(next) = self.coming.pop_front_if(|next| next.first <= to) {
            self.aborted.entry(next.producer_id).or_insert(false);
        }
    }
}
