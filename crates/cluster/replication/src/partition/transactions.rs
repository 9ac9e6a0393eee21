//! Transactions of clients in this partition, as its leader.

use std::sync::Arc;

use log::{AppendError, Log, LogError, TransactionMarker, VerificationGuard};
use records::{ProducerEpoch, ProducerId};

use super::{AppendedBatches, Partition, PartitionAppendError};

impl Partition {
    /// Starts the verification (KIP-890) that a transactional batch of this producer needs before
    /// it may be appended: the caller has to ask the transaction coordinator. `None` if its
    /// transaction is already open here.
    pub fn required_verification(
        self: &Arc<Partition>,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<Option<VerificationGuard>, PartitionAppendError> {
        self.with_leader_log(|log| log.start_verification(producer, epoch))
    }

    /// Checks that a transactional batch of this producer could be appended now. `verification` is
    /// the one that the transaction coordinator has confirmed, if any (KIP-890).
    pub fn check_transaction(
        self: &Arc<Partition>,
        producer: ProducerId,
        epoch: ProducerEpoch,
        verification: Option<VerificationGuard>,
    ) -> Result<(), PartitionAppendError> {
        self.with_leader_log(|log| log.check_transaction(producer, epoch, verification))
    }

    /// Runs `inspect` on the log if this node leads, however small the ISR is. Reopens the log as
    /// often as it is closed meanwhile.
    fn with_leader_log<T>(
        self: &Arc<Partition>,
        inspect: impl Fn(&Log) -> Result<T, AppendError>,
    ) -> Result<T, PartitionAppendError> {
        loop {
            Partition::ensure_leader_with_isr(*self.leader_info.read(), 0)?;
            match inspect(&*self.log().map_err(AppendError::Storage)?) {
                // Closed because it was idle.
                Err(AppendError::Storage(LogError::Closed)) => {}
                result => return Ok(result?),
            }
        }
    }

    /// Writes the marker that ends a transaction. It takes effect once all in-sync replicas have
    /// it.
    pub fn append_marker(
        self: &Arc<Partition>,
        marker: &TransactionMarker,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        self.append_with(self.min_in_sync(), |log, epoch| {
            log.append_marker(marker, epoch)
        })
    }
}
