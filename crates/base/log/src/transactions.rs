//! Transactions in a log: what may begin one, the markers that end them, and what readers have to
//! know to see only committed records.
//!
//! A log without transactions pays one atomic load for the last stable offset. What is open
//! is part of the producer state ([`crate::producers`]). The aborted transactions are kept with the
//! segments that hold their markers ([`aborted`]), where readers find them ([`search`]).
//!
//! Writers update this state before they raise the log end. So a reader that knows the
//! high watermark also finds everything about the transactions below it.

pub(crate) mod aborted;
pub(crate) mod ongoing;
pub(crate) mod search;
pub(crate) mod state;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::{
    BatchBuilder, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp,
};

pub use self::aborted::AbortedTransaction;
use crate::append::AppendInfo;
use crate::error::{AppendError, LogError};
use crate::log::Log;
use crate::producers::verification::Verification;
use crate::slice::Wait;
use crate::validate::{Intake, Origin};

/// The end of a transaction, as its coordinator decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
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

    /// The epoch and the first offset of a producer's open transaction.
    #[must_use]
    pub fn open_transaction(&self, producer: ProducerId) -> Option<(ProducerEpoch, Offset)> {
        self.writer.lock().producers.open_transaction(producer)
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
        self.append_checked(&batch, epoch, Origin::Coordinator, Intake::default(), version)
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
    /// result may be too low until the high watermark reaches the end that the log had then, unless
    /// [`Log::assume_stable`] has been called.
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

    /// Like [`Log::last_stable`], but only the transactions that the broker runs for clients of other protocols hold readers back.
    #[must_use]
    pub fn last_stable_of_broker(&self, high_watermark: Offset) -> Offset {
        // This call also forgets the transactions whose markers are below the high watermark.
        if self.last_stable(high_watermark) == high_watermark {
            return high_watermark;
        }
        let first = self.transactions.ongoing.lock().first_internal();
        first.map_or(high_watermark, |first| first.max(self.log_start()).min(high_watermark))
    }

    /// Whether the broker has run a transaction here for a client of another protocol, as far as the producer state remembers.
    #[must_use]
    pub fn has_internal_transactions(&self) -> bool {
        self.writer.lock().producers.has_brokers_transactions()
    }

    /// Tells a reopened log the last stable offset that it had when it was closed.
    pub fn assume_stable(&self, stable: Offset) {
        self.transactions.change(|ongoing| ongoing.assume_stable(stable));
    }

    /// The aborted transactions with records in `from..to`, sorted by their markers. For a fetch
    /// response, call this after the records were read. The result lacks the transactions that are
    /// still open, so it is complete only up to the last stable offset.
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

    /// Finds the aborted transactions with records in `from..to`. Tries again if the search failed while the segments were replaced.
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
                return self.reporting_damage(found);
            }
        }
    }
}

#[cfg(test)]
mod tests;
