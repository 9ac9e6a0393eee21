//! The outcome of a sent record, and the handle that waits for it.

use records::{Offset, Timestamp};
use tokio::sync::watch;

use crate::batches::Appended;
use crate::error::ClientError;

/// Where a record was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delivered {
    /// Partition of the record.
    pub partition: i32,
    /// Offset of the record. `None` with acks=0, and when the broker recognizes a duplicate but no
    /// longer knows its offset.
    pub offset: Option<Offset>,
    /// The broker's timestamp, if the topic uses append time.
    pub append_time: Option<Timestamp>,
}

/// Receives the result of a batch. Holds nothing while the batch is in flight.
pub(super) type OutcomeReceiver = watch::Receiver<Option<Result<Appended, ClientError>>>;

/// A record that is being sent.
#[derive(Debug)]
pub struct Delivery {
    pub(super) outcome: OutcomeReceiver,
    pub(super) partition: i32,
    pub(super) index_in_batch: i64,
}

impl Delivery {
    /// Waits until the record is acknowledged or has failed.
    pub async fn wait(mut self) -> Result<Delivered, ClientError> {
        let outcome = wait_for_outcome(&mut self.outcome).await?;
        Ok(Delivered {
            partition: self.partition,
            offset: outcome
                .base_offset
                .map(|base| base.plus(self.index_in_batch)),
            append_time: outcome.append_time,
        })
    }

    /// The partition that was chosen.
    #[must_use]
    pub fn partition(&self) -> i32 {
        self.partition
    }
}

pub(super) async fn wait_for_outcome(
    receiver: &mut OutcomeReceiver,
) -> Result<Appended, ClientError> {
    match receiver.wait_for(Option::is_some).await {
        Ok(outcome) => outcome.clone().unwrap_or(Err(ClientError::Closed)),
        Err(_) => Err(ClientError::Closed),
    }
}
