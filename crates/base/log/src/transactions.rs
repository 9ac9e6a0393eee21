//! Transactions in a log: what may begin one, the markers that end them, and what readers have to
//! know to see only committed records.
//!
//! A log without transactions pays one atomic load for the last stable offset. What is open
//! is part of the producer state ([`crate::producers`]). The aborted transactions are kept with the
//! segments that hold their markers ([`dump_txn_index`]), where readers find them ([`search`]).
//!
//! Writers update this state before they raise the log end. So a reader that knows the
//! high watermark also finds everything about the transactions below it.

pub(crate) mod aborted;
pub(crate) mod search;
pub(crate) mod state;
pub(crate) mod unstable;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::{
    BatchBuilder, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp,
};

pub use self::aborted::AbortedTransaction;
use crate::append::AppendInfo;
use crate::error::{AppendError, LogError};
use crate::log::Log;
use crate::producers::verification::VerificationGuard;
use crate::slice::DiskWait;
use crate::validate::{AppendOptions, AppendOrigin};

/// The end of a transaction, as its coordinator decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TransactionMarker {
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
    /// Begins the verification that the first batch of a transaction needs (KIP-890). `None` if the
    /// producer's transaction is already open in this log. Otherwise, ask the transaction's
    /// coordinator, and then append the batch with the returned guard in
    /// [`AppendOrigin::Transaction`].
    pub fn start_verification(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<Option<VerificationGuard>, AppendError> {
        let writer = self.writer.lock();
        self.ensure_writable()?;
        writer.producers.start_verification(producer, epoch)
    }

    /// Checks whether a transactional batch of this producer could be appended now: its transaction
    /// is already open in this log, or `verification` by the coordinator is still valid.
    pub fn check_transaction(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        verification: Option<VerificationGuard>,
    ) -> Result<(), AppendError> {
        let writer = self.writer.lock();
        self.ensure_writable()?;
        writer
            .producers
            .check_can_append(producer, epoch, verification)
    }

    /// The epoch and the first offset of a producer's open transaction.
    #[must_use]
    pub fn open_transaction(&self, producer: ProducerId) -> Option<(ProducerEpoch, Offset)> {
        self.writer.lock().producers.open_transaction(producer)
    }

    /// Writes the marker that ends a transaction.
    ///
    /// A marker is written even if the producer has no open transaction here. In version 2, a
    /// repeated marker is recognized by its epoch: nothing is written, and the result is a
    /// duplicate whose last offset is the end of the log, so that waiting for it includes the first
    /// marker.
    pub fn append_marker(
        &self,
        marker: &TransactionMarker,
        leader_epoch: LeaderEpoch,
    ) -> Result<AppendInfo, AppendError> {
        let TransactionMarker {
            committed,
            coordinator_epoch,
            version,
            ..
        } = *marker;
        let now = Timestamp(self.env.clock.wall_ms());
        let end_marker = EndTxnMarker {
            committed,
            coordinator_epoch,
        };
        let batch = BatchBuilder::end_txn(end_marker, marker.producer_id, marker.epoch, now);
        let batch = batch.map_err(|error| AppendError::invalid(error.to_string()))?;
        self.validate_and_append(
            &batch,
            leader_epoch,
            AppendOrigin::Coordinator,
            AppendOptions::default(),
            version,
        )
    }

    /// The first offset of the earliest open transaction.
    #[must_use]
    pub fn first_open_transaction(&self) -> Option<Offset> {
        self.transactions.unstable.lock().first_open()
    }

    /// The offset that `read_committed` readers may not pass: the first offset of the earliest
    /// transaction that is open, or whose marker is not below the high watermark. If there is none,
    /// this is the high watermark.
    ///
    /// The high watermark must not be lower than in earlier calls. After the log was opened, the
    /// result may be too low until the high watermark reaches the end that the log had then, unless
    /// [`Log::assume_stable`] has been called.
    #[must_use]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let first_unstable = self.transactions.first_unstable.load(Ordering::Acquire);
        if first_unstable >= high_watermark.0 {
            return high_watermark;
        }
        let first_unstable = self.transactions.update(|unstable| {
            unstable.advance_high_watermark(high_watermark);
            unstable.first_unstable()
        });
        // A transaction may have begun with records that are deleted now.
        first_unstable.map_or(high_watermark, |first_unstable| {
            first_unstable.max(self.log_start()).min(high_watermark)
        })
    }

    /// The last stable offset if only *internal* transactions count: those that the broker runs for
    /// clients of protocols other than Kafka's. Transactions of Kafka producers do not hold it
    /// back.
    #[must_use]
    pub fn internal_last_stable_offset(&self, high_watermark: Offset) -> Offset {
        // This call also forgets the transactions whose markers are below the high watermark.
        if self.last_stable_offset(high_watermark) == high_watermark {
            return high_watermark;
        }
        let first_unstable = self.transactions.unstable.lock().first_internal();
        first_unstable.map_or(high_watermark, |first_unstable| {
            first_unstable.max(self.log_start()).min(high_watermark)
        })
    }

    /// Whether the broker has run a transaction here for a client of another protocol, as far as
    /// the producer state remembers.
    #[must_use]
    pub fn has_internal_transactions(&self) -> bool {
        self.writer.lock().producers.has_internal_transactions()
    }

    /// Tells a reopened log the last stable offset that it had when it was closed.
    pub fn assume_stable(&self, last_stable_offset: Offset) {
        self.transactions
            .update(|unstable| unstable.assume_stable(last_stable_offset));
    }

    /// The aborted transactions with records in `from..to`, sorted by their markers. For a fetch
    /// response, call this after the records were read. The result lacks the transactions that are
    /// still open, so it is complete only up to the last stable offset.
    pub fn aborted_transactions(
        &self,
        from: Offset,
        to: Offset,
    ) -> Result<Vec<AbortedTransaction>, LogError> {
        self.find_aborted(from, to, DiskWait::Allowed)
    }

    /// The aborted transactions with records in `from..to`, without waiting for the disk. Returns
    /// `None` if it would have to.
    pub fn cached_aborted_transactions(
        &self,
        from: Offset,
        to: Offset,
    ) -> Result<Option<Vec<AbortedTransaction>>, LogError> {
        match self.find_aborted(from, to, DiskWait::Never) {
            Ok(aborted) => Ok(Some(aborted)),
            Err(LogError::NotInMemory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Finds the aborted transactions with records in `from..to`. Tries again if the search failed
    /// while the segments were replaced.
    fn find_aborted(
        &self,
        from: Offset,
        to: Offset,
        wait: DiskWait,
    ) -> Result<Vec<AbortedTransaction>, LogError> {
        if !self.transactions.has_aborted.load(Ordering::Acquire) || from >= to {
            return Ok(Vec::new());
        }
        loop {
            let segments = self.segments.load();
            let result = self.search_aborted(&segments, from, to, wait);
            // If the segments were replaced in the meantime, their files may be gone. Try again
            // with the new ones.
            if result.is_ok() || Arc::ptr_eq(&segments, &self.segments.load()) {
                return self.queue_scrub_on_damage(result);
            }
        }
    }
}

#[cfg(test)]
mod tests;
