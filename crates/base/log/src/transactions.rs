//! Transactions in a log: what may begin one, the markers that end them, and what readers have to
//! know to see only committed records.
//!
//! A log without transactions pays one atomic load for each question, and nothing else. What is open
//! is part of the producer state ([`crate::producers`]). The aborted transactions are kept with the
//! segments that hold their markers ([`aborted`]).
//!
//! Writers update this state before they raise the log end. So a reader that knows the
//! high watermark also finds everything about the transactions below it.

pub(crate) mod aborted;
pub(crate) mod ongoing;

use std::path::Path;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use env::Disk;
use parking_lot::Mutex;
use records::{
    BatchBuilder, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp,
};

pub use self::aborted::AbortedTransaction;
use self::aborted::{Entry, IndexFile, Known, collect};
use self::ongoing::Ongoing;
use crate::append::AppendInfo;
use crate::error::{AppendError, LogError};
use crate::log::Log;
use crate::names;
use crate::producers::{Change, Producers, Verification};
use crate::read::Wait;
use crate::recovery::state::{Replayed, replay};
use crate::segment::{Segment, Warm};
use crate::validate::Origin;

/// The maximum size of a `.txnindex` file.
const INDEX_FILE_MAX: u64 = 1 << 31;
/// The maximum size of a producer snapshot.
const SNAPSHOT_MAX: u64 = 64 << 20;

/// The end of a transaction, as its coordinator decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The producer.
    pub producer_id: ProducerId,
    /// The epoch of the marker. From version 2 on, it is above that of the transaction.
    pub epoch: ProducerEpoch,
    /// Whether the transaction was committed rather than aborted.
    pub committed: bool,
    /// The epoch of the coordinator.
    pub coordinator_epoch: i32,
    /// The version of the transaction: 0, 1 or 2.
    pub version: i8,
}

/// The state that readers need.
#[derive(Debug)]
pub(crate) struct Transactions {
    /// [`Ongoing::first`]; [`Offset::MAX`] if there is none.
    first_unstable: AtomicI64,
    /// Held for a few instructions, like the locks inside a segment.
    ongoing: Mutex<Ongoing>,
    /// Whether a segment may have aborted transactions.
    has_aborted: AtomicBool,
}

impl Transactions {
    pub fn new(ongoing: Ongoing, has_aborted: bool) -> Transactions {
        let first_unstable = AtomicI64::new(ongoing.first().unwrap_or(Offset::MAX).0);
        let has_aborted = AtomicBool::new(has_aborted);
        Transactions { first_unstable, ongoing: Mutex::new(ongoing), has_aborted }
    }

    /// Takes over a change by a batch in the active segment. The caller holds the append lock and
    /// has not raised the log end yet.
    pub fn note(&self, active: &Segment, change: Change) {
        if let Some(entry) = self.change(|ongoing| ongoing.note(change)) {
            active.aborted.push(entry);
            self.has_aborted.store(true, Ordering::Release);
        }
    }

    /// Changes what is ongoing. The caller holds the append lock.
    pub fn change<T>(&self, change: impl FnOnce(&mut Ongoing) -> T) -> T {
        let mut ongoing = self.ongoing.lock();
        let changed = change(&mut ongoing);
        let first = ongoing.first().unwrap_or(Offset::MAX);
        self.first_unstable.store(first.0, Ordering::Release);
        changed
    }

    /// The log has no records now.
    pub fn clear(&self) {
        self.change(|ongoing| *ongoing = Ongoing::default());
        self.has_aborted.store(false, Ordering::Release);
    }
}

impl Log {
    /// What a transactional batch of this producer needs before it may be appended. `None` if its
    /// transaction is already open in this log. Otherwise, ask the transaction's coordinator, and
    /// then append the batch with [`Origin::Transaction`].
    pub fn verification(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<Option<Verification>, AppendError> {
        let writer = self.writer.lock();
        self.check_open()?;
        writer.producers.verification(producer, epoch)
    }

    /// Whether a transactional batch of this producer could be appended now, with its verification if
    /// it has one.
    pub fn check_transaction(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        verification: Option<Verification>,
    ) -> Result<(), AppendError> {
        let writer = self.writer.lock();
        self.check_open()?;
        writer.producers.accepts(producer, epoch, verification)
    }

    /// Writes the marker that ends a transaction.
    ///
    /// A marker is written even if the producer has no open transaction here. In version 2, a
    /// repeated marker is recognized by its epoch: nothing is written, and the result is a duplicate
    /// whose last offset is the end of the log, so that waiting for it includes the first marker.
    pub fn append_marker(
        &self,
        marker: &Marker,
        epoch: LeaderEpoch,
    ) -> Result<AppendInfo, AppendError> {
        let Marker { committed, coordinator_epoch, version, .. } = *marker;
        let now = Timestamp(self.env.clock.wall_ms());
        let end = EndTxnMarker { committed, coordinator_epoch };
        let batch = BatchBuilder::end_txn(end, marker.producer_id, marker.epoch, now);
        let batch = batch.map_err(|error| AppendError::invalid(error.to_string()))?;
        self.append_checked(&batch, epoch, Origin::Coordinator, version)
    }

    /// The first offset of the earliest open transaction.
    #[must_use]
    pub fn first_open_transaction(&self) -> Option<Offset> {
        self.transactions.ongoing.lock().first_open()
    }

    /// The offset that `read_committed` readers may not pass: the first offset of the earliest
    /// transaction that is open, or whose marker is not below the high watermark. If there is none,
    /// this is the high watermark.
    ///
    /// The high watermark must not be lower than in earlier calls. After the log was opened, the
    /// result may be too low until the high watermark reaches the end that the log had then.
    #[must_use]
    pub fn last_stable(&self, high_watermark: Offset) -> Offset {
        let first = self.transactions.first_unstable.load(Ordering::Acquire);
        if first >= high_watermark.0 {
            return high_watermark;
        }
        let first = self.transactions.change(|ongoing| {
            ongoing.settle(high_watermark);
            ongoing.first()
        });
        // A transaction may have begun with records that are deleted now.
        first.map_or(high_watermark, |first| first.max(self.log_start()).min(high_watermark))
    }

    /// The aborted transactions with records in `from..to`, sorted by their markers. For a fetch
    /// response, call this after the records were read. `to` must not be above the last stable
    /// offset.
    pub fn aborted(&self, from: Offset, to: Offset) -> Result<Vec<AbortedTransaction>, LogError> {
        self.aborted_within(from, to, Wait::ForDisk)
    }

    /// Like [`Log::aborted`], but never waits for the disk. Returns `None` if it would have to.
    pub fn aborted_in_memory(
        &self,
        from: Offset,
        to: Offset,
    ) -> Result<Option<Vec<AbortedTransaction>>, LogError> {
        match self.aborted_within(from, to, Wait::Never) {
            Ok(found) => Ok(Some(found)),
            Err(LogError::NotInMemory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn aborted_within(
        &self,
        from: Offset,
        to: Offset,
        wait: Wait,
    ) -> Result<Vec<AbortedTransaction>, LogError> {
        if !self.transactions.has_aborted.load(Ordering::Acquire) || from >= to {
            return Ok(Vec::new());
        }
        loop {
            let segments = self.segments.load();
            let found = self.search_aborted(&segments, from, to, wait);
            // If the segments were replaced in the meantime, their files may be gone. Try again with
            // the new ones.
            if found.is_ok() || Arc::ptr_eq(&segments, &self.segments.load()) {
                return found;
            }
        }
    }

    fn search_aborted(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        to: Offset,
        wait: Wait,
    ) -> Result<Vec<AbortedTransaction>, LogError> {
        let after = segments.partition_point(|segment| segment.base <= from);
        let Some(at) = after.checked_sub(1) else {
            // The segment was deleted after the reader found its records, and what is known of
            // aborted transactions with it.
            let (log_start, log_end) = (self.log_start(), self.log_end());
            return Err(LogError::OutOfRange { offset: from, log_start, log_end });
        };
        let (mut found, mut used, mut is_loaded) = (Vec::new(), Vec::new(), false);
        for segment in segments.get(at..).unwrap_or_default() {
            let list = match segment.aborted.known(to) {
                Known::Nothing => continue,
                Known::List(list) => list,
                Known::OnDisk if wait == Wait::Never => return Err(LogError::NotInMemory),
                Known::OnDisk => {
                    is_loaded = true;
                    self.load_aborted(segment)?
                }
            };
            let is_over = collect(&list, from, to, &mut found);
            used.push(list);
            if is_over {
                break;
            }
        }
        if is_loaded {
            // The next read probably needs the same lists.
            self.warm.lock().keep_aborted(used);
        }
        Ok(found)
    }

    /// The complete list of a segment's aborted transactions, from the file if there is one.
    pub(crate) fn aborted_of(&self, segment: &Arc<Segment>) -> Result<Arc<Vec<Entry>>, LogError> {
        match segment.aborted.known(Offset::MAX) {
            Known::Nothing => Ok(Arc::default()),
            Known::List(list) => Ok(list),
            Known::OnDisk => self.load_aborted(segment),
        }
    }

    fn load_aborted(&self, segment: &Arc<Segment>) -> Result<Arc<Vec<Entry>>, LogError> {
        let disk = &*self.env.disk;
        let list = Arc::new(match read_sealed(disk, segment) {
            Some(entries) => entries,
            None => {
                tracing::warn!(
                    segment = %segment.path().display(),
                    "the list of aborted transactions is damaged or does not match its segment; it is \
                     read from the records instead"
                );
                rebuild(disk, &self.warm, segment, Offset::MAX)?
            }
        });
        segment.aborted.set_filed(&list);
        Ok(list)
    }
}

/// Reads the file of a sealed segment. `None` if it is damaged, or does not match the segment.
fn read_sealed(disk: &dyn Disk, segment: &Segment) -> Option<Vec<Entry>> {
    let file = read_file(disk, &segment.sibling(names::TXN_INDEX))?;
    let extent = segment.extent();
    let is_inside = |entry: &Entry| {
        entry.transaction.last >= segment.base && entry.transaction.last < extent.next
    };
    let matches = file.segment_size.is_none_or(|size| size == extent.size);
    (matches && file.entries.iter().all(is_inside)).then_some(file.entries)
}

/// Reads a `.txnindex` file. `None` if it is missing or damaged.
pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Option<IndexFile> {
    IndexFile::decode(&disk.read(path, INDEX_FILE_MAX).ok()?).ok()
}

/// Finds the aborted transactions whose markers are in a segment and before `end`, by reading its
/// batch headers.
pub(crate) fn rebuild(
    disk: &dyn Disk,
    warm: &Mutex<Warm>,
    segment: &Arc<Segment>,
    end: Offset,
) -> Result<Vec<Entry>, LogError> {
    let snapshot = disk.read(&segment.sibling(names::SNAPSHOT), SNAPSHOT_MAX);
    let producers = snapshot.ok().and_then(|bytes| Producers::decode(&bytes, 0).ok());
    let mut replayed = Replayed::from(segment.base, producers.unwrap_or_default(), segment.base);
    replay(disk, warm, slice::from_ref(segment), segment.base, end, &mut replayed, 0)?;
    Ok(replayed.aborted)
}

#[cfg(test)]
mod tests;
