//! The rules for transactional batches and for the markers that end a transaction.
//!
//! Nobody would end a transaction that the transaction coordinator does not know about, and readers
//! would wait for its end forever. So the first batch of a transaction needs a [`Verification`]:
//! the leader gets one, asks the coordinator whether the partition belongs to the transaction, and
//! appends the batch with it. A marker that is written in between ends the transaction that the
//! coordinator answered for. It makes the verification void, and the leader has to ask again.

use std::sync::atomic::Ordering;

use records::{BatchHeader, EndTxnMarker, ProducerEpoch, ProducerId};

use super::verification::{EPOCH_RISES_SINCE, NOW, Verification, tick};
use super::{Admission, Change, Ended, Producer, Producers};
use crate::error::AppendError;
use crate::validate::Origin;

impl Producer {
    pub(super) fn check_epoch(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), AppendError> {
        let current = self.epoch;
        if epoch < current {
            Err(AppendError::ProducerFenced { producer_id, epoch, current })
        } else {
            Ok(())
        }
    }

    /// Adds an end marker, or what compaction has left of one.
    pub(super) fn end_transaction(
        &mut self,
        header: &BatchHeader,
        producer_id: ProducerId,
        marker: Option<EndTxnMarker>,
    ) -> Option<Change> {
        self.marked_at = tick();
        if let Some(marker) = marker {
            self.coordinator_epoch = Some(marker.coordinator_epoch);
        }
        let first = self.txn_start.take()?;
        let last = header.base_offset;
        let is_aborted = marker.is_some_and(|marker| !marker.committed);
        Some(Change::Ended(Ended { producer_id, first, last, is_aborted }))
    }
}

impl Producers {
    /// Invalidates all earlier verifications. To be called when the table was rebuilt, because it may lack markers that were written in
    /// the meantime.
    pub(crate) fn void_verifications(&mut self) {
        self.built_at = tick();
    }

    /// See [`crate::Log::verification`].
    pub(crate) fn verification(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<Option<Verification>, AppendError> {
        if let Some(producer) = self.table.get(&producer_id) {
            producer.check_epoch(producer_id, epoch)?;
            if producer.txn_start.is_some() {
                return if producer.epoch == epoch {
                    Ok(None)
                } else {
                    Err(AppendError::ConcurrentTransactions { producer_id, epoch })
                };
            }
        }
        Ok(Some(Verification { at: NOW.load(Ordering::Relaxed), version: 0 }))
    }

    /// Checks whether a data batch fits the transaction of its producer.
    pub(super) fn check_transaction(
        &self,
        producer: Option<&Producer>,
        header: &BatchHeader,
        origin: Origin,
    ) -> Result<(), AppendError> {
        let open = producer.filter(|producer| producer.txn_start.is_some());
        if open.is_none() && !header.attributes.is_transactional() {
            return Ok(());
        }

        let epoch = header.producer_epoch;
        let producer_id = header.producer_id.unwrap_or_default();
        let invalid = AppendError::InvalidTransactionState { producer_id, epoch };
        let concurrent = AppendError::ConcurrentTransactions { producer_id, epoch };
        match (open, origin.verification()) {
            (Some(_), _) if !header.attributes.is_transactional() => Err(invalid),
            (Some(open), _) if open.epoch == epoch => Ok(()),
            // The marker of the previous transaction is still on its way.
            (Some(_), _) => Err(concurrent),
            (None, None) => Err(invalid),
            (None, Some(verification)) if self.is_void(producer, verification) => Err(concurrent),
            (None, Some(_)) => Ok(()),
        }
    }

    /// See [`crate::Log::check_transaction`].
    pub(crate) fn accepts(
        &self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
        verification: Option<Verification>,
    ) -> Result<(), AppendError> {
        let is_open = self.verification(producer_id, epoch)?.is_none();
        let producer = self.table.get(&producer_id);
        match verification {
            _ if is_open => Ok(()),
            None => Err(AppendError::InvalidTransactionState { producer_id, epoch }),
            Some(verification) if self.is_void(producer, verification) => {
                Err(AppendError::ConcurrentTransactions { producer_id, epoch })
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether the verification is outdated: a marker of the producer was written, or the table was rebuilt, after it was issued.
    fn is_void(&self, producer: Option<&Producer>, Verification { at, .. }: Verification) -> bool {
        let marked_at = producer.map_or(0, |producer| producer.marked_at);
        at < marked_at.max(self.built_at)
    }

    /// Checks an end marker. `version` is that of the transaction.
    pub(crate) fn admit_marker(
        &self,
        header: &BatchHeader,
        marker: EndTxnMarker,
        version: i8,
    ) -> Result<Admission, AppendError> {
        let Some(producer_id) = header.producer_id else { return Ok(Admission::New) };
        let Some(producer) = self.table.get(&producer_id) else { return Ok(Admission::New) };
        let epoch = header.producer_epoch;
        let current = producer.epoch;
        producer.check_epoch(producer_id, epoch)?;

        if version >= EPOCH_RISES_SINCE && epoch == current {
            // From this version on, each end raises the epoch. So a marker with the current epoch repeats the one that ended the
            // previous transaction.
            return match producer.txn_start {
                None => Ok(Admission::Repeated),
                Some(_) => Err(AppendError::ProducerFenced { producer_id, epoch, current }),
            };
        }

        match producer.coordinator_epoch {
            Some(current) if marker.coordinator_epoch < current => {
                let epoch = marker.coordinator_epoch;
                Err(AppendError::CoordinatorFenced { producer_id, epoch, current })
            }
            _ => Ok(Admission::New),
        }
    }
}
