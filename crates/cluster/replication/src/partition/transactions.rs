//! Transactions of clients in this partition, as its leader.

use std::sync::Arc;

use log::{AppendError, Log, LogError, Marker, Verification};
use records::{ProducerEpoch, ProducerId};

use super::{AppendRefusal, Appended, Partition};

impl Partition {
    /// What a transactional batch of this producer needs before it may be appended. `None` if its
    /// transaction is already open here.
    pub fn verification(
        self: &Arc<Partition>,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<Option<Verification>, AppendRefusal> {
        self.look_at_log(|log| log.verification(producer, epoch))
    }

    /// Whether a transactional batch of this producer could be appended now.
    pub fn check_transaction(
        self: &Arc<Partition>,
        producer: ProducerId,
        epoch: ProducerEpoch,
        verification: Option<Verification>,
    ) -> Result<(), AppendRefusal> {
        self.look_at_log(|log| log.check_transaction(producer, epoch, verification))
    }

    /// Runs `look` on the log if this node leads, and reopens the log as often as it is closed meanwhile.
    fn look_at_log<T>(
        self: &Arc<Partition>,
        look: impl Fn(&Log) -> Result<T, AppendError>,
    ) -> Result<T, AppendRefusal> {
        loop {
            Partition::admit(*self.leading.read(), 0)?;
            match look(&*self.log().map_err(AppendError::Storage)?) {
                // Closed because it was idle.
                Err(AppendError::Storage(LogError::Closed)) => {}
                found => return Ok(found?),
            }
        }
    }

    /// Writes the marker that ends a transaction. It counts once all in-sync replicas have it.
    pub fn append_marker(
        self: &Arc<Partition>,
        marker: &Marker,
    ) -> Result<Appended, AppendRefusal> {
        self.append_with(self.min_in_sync(), |log, epoch| log.append_marker(marker, epoch))
    }
}
