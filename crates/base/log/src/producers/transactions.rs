//! The rules for transactional batches and for the markers that end a transaction.
//!
//! Nobody would end a transaction that the transaction coordinator does not know about, and readers
//! would wait for its end forever. So the first batch of a transaction needs a
//! [`VerificationGuard`]: the leader gets one, asks the coordinator whether the partition belongs
//! to the transaction, and appends the batch with it. A marker that is written in between ends the
//! transaction that the coordinator answered for. It makes the verification void, and the leader
//! has to ask again.

use std::sync::atomic::Ordering;

use records::{BatchHeader, EndTxnMarker, ProducerEpoch, ProducerId};

use super::verification::{
    EPOCH_BUMP_VERSION, MARKER_CLOCK, VerificationGuard, advance_marker_clock,
};
use super::{
    CompletedTransaction, ProducerState, ProducerStates, SequenceCheck, TransactionChange,
};
use crate::error::AppendError;
use crate::validate::AppendOrigin;

impl ProducerState {
    /// Rejects a batch whose producer epoch is older than the current one.
    pub(super) fn check_epoch(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), AppendError> {
        let current_epoch = self.epoch;
        if epoch < current_epoch {
            Err(AppendError::ProducerFenced {
                producer_id,
                epoch,
                current: current_epoch,
            })
        } else {
            Ok(())
        }
    }

    /// Applies a transaction marker to its producer, and returns the transaction that it ends, if
    /// one was open. `marker` is `None` if compaction has emptied the batch, which then does not
    /// count as an abort.
    pub(super) fn end_transaction(
        &mut self,
        header: &BatchHeader,
        producer_id: ProducerId,
        marker: Option<EndTxnMarker>,
    ) -> Option<TransactionChange> {
        // Invalidates the verifications that the coordinator gave before this marker.
        self.last_marker_tick = advance_marker_clock();
        if let Some(marker) = marker {
            self.coordinator_epoch = Some(marker.coordinator_epoch);
        }
        let first_offset = self.txn_start.take()?;
        let marker_offset = header.base_offset;
        let is_aborted = marker.is_some_and(|marker| !marker.committed);
        Some(TransactionChange::Ended(CompletedTransaction {
            producer_id,
            first_offset,
            marker_offset,
            is_aborted,
        }))
    }
}

impl ProducerStates {
    /// Invalidates all earlier verifications. To be called when the table was rebuilt, because it
    /// may lack markers that were written in the meantime.
    pub(crate) fn invalidate_verifications(&mut self) {
        self.rebuilt_tick = advance_marker_clock();
    }

    /// Begins the verification of a transaction with its coordinator (KIP-890), and returns a guard
    /// for the first append, which a marker in between invalidates. `None` if the transaction is
    /// already open here. Fails if the epoch is fenced, or a transaction of an earlier epoch is
    /// still open.
    pub(crate) fn start_verification(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<Option<VerificationGuard>, AppendError> {
        if let Some(producer) = self.by_id.get(&producer_id) {
            producer.check_epoch(producer_id, epoch)?;
            if producer.txn_start.is_some() {
                return if producer.epoch == epoch {
                    Ok(None)
                } else {
                    Err(AppendError::ConcurrentTransactions { producer_id, epoch })
                };
            }
        }
        Ok(Some(VerificationGuard {
            issued_tick: MARKER_CLOCK.load(Ordering::Relaxed),
            transaction_version: 0,
        }))
    }

    /// Checks whether a data batch fits the transaction of its producer. An open transaction
    /// accepts only transactional batches of its epoch. A new one needs a verification by the
    /// coordinator that no marker has invalidated since.
    pub(super) fn check_transaction(
        &self,
        producer: Option<&ProducerState>,
        header: &BatchHeader,
        origin: AppendOrigin,
    ) -> Result<(), AppendError> {
        let in_transaction = producer.filter(|producer| producer.txn_start.is_some());
        if in_transaction.is_none() && !header.attributes.is_transactional() {
            return Ok(());
        }

        let epoch = header.producer_epoch;
        let producer_id = header.producer_id.unwrap_or_default();
        let invalid_state = AppendError::InvalidTransactionState { producer_id, epoch };
        let concurrent_error = AppendError::ConcurrentTransactions { producer_id, epoch };
        match (in_transaction, origin.verification()) {
            (Some(_), _) if !header.attributes.is_transactional() => Err(invalid_state),
            (Some(in_transaction), _) if in_transaction.epoch == epoch => Ok(()),
            // The marker of the previous transaction is still on its way.
            (Some(_), _) => Err(concurrent_error),
            (None, None) => Err(invalid_state),
            (None, Some(verification)) if self.is_verification_stale(producer, verification) => {
                Err(concurrent_error)
            }
            (None, Some(_)) => Ok(()),
        }
    }

    /// Checks whether a transactional batch of this producer could be appended now: its transaction
    /// is already open here, or it has a `verification` by the coordinator that no marker has
    /// invalidated since.
    pub(crate) fn check_can_append(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
        verification: Option<VerificationGuard>,
    ) -> Result<(), AppendError> {
        let is_open = self.start_verification(producer_id, epoch)?.is_none();
        let producer = self.by_id.get(&producer_id);
        match verification {
            _ if is_open => Ok(()),
            None => Err(AppendError::InvalidTransactionState { producer_id, epoch }),
            Some(verification) if self.is_verification_stale(producer, verification) => {
                Err(AppendError::ConcurrentTransactions { producer_id, epoch })
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether the coordinator's verification of a transaction is outdated: a marker of the
    /// producer was written, or the producer state was rebuilt, after it was issued. The ticks come
    /// from one counter that all logs share.
    fn is_verification_stale(
        &self,
        producer: Option<&ProducerState>,
        VerificationGuard { issued_tick, .. }: VerificationGuard,
    ) -> bool {
        let last_marker_tick = producer.map_or(0, |producer| producer.last_marker_tick);
        issued_tick < last_marker_tick.max(self.rebuilt_tick)
    }

    /// Checks a transaction marker against the producer's epoch and the coordinator's epoch, and
    /// recognizes a repeated one. `transaction_version` is that of the transaction protocol.
    pub(crate) fn check_marker(
        &self,
        header: &BatchHeader,
        marker: EndTxnMarker,
        transaction_version: i8,
    ) -> Result<SequenceCheck, AppendError> {
        let Some(producer_id) = header.producer_id else {
            return Ok(SequenceCheck::New);
        };
        let Some(producer) = self.by_id.get(&producer_id) else {
            return Ok(SequenceCheck::New);
        };
        let epoch = header.producer_epoch;
        let current_epoch = producer.epoch;
        producer.check_epoch(producer_id, epoch)?;

        if transaction_version >= EPOCH_BUMP_VERSION && epoch == current_epoch {
            // From this version on, each end raises the epoch. So a marker with the current epoch
            // repeats the one that ended the previous transaction.
            return match producer.txn_start {
                None => Ok(SequenceCheck::DuplicateMarker),
                Some(_) => Err(AppendError::ProducerFenced {
                    producer_id,
                    epoch,
                    current: current_epoch,
                }),
            };
        }

        match producer.coordinator_epoch {
            Some(current_epoch) if marker.coordinator_epoch < current_epoch => {
                let epoch = marker.coordinator_epoch;
                Err(AppendError::CoordinatorFenced {
                    producer_id,
                    epoch,
                    current: current_epoch,
                })
            }
            _ => Ok(SequenceCheck::New),
        }
    }
}
