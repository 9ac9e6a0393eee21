//! The steps of a gateway's transaction, at its coordinator and at the leaders of its partitions.

use broker::append::acknowledged;
use broker::transactions::{Producer, TransactionError};
use records::{ProducerEpoch, ProducerId};
use std::sync::Arc;

use super::Leader;
use crate::error::{Error, Kind, Result, unavailable};
use crate::request::{Step, StepOutcome};
use crate::stored::TopicAndPartition;

fn producer_of(producer: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(producer), epoch: ProducerEpoch(epoch) }
}

/// Maps an error of the transaction coordinator to the gateway's.
fn refusal(error: TransactionError) -> Error {
    match error {
        _ if error.is_retriable() => unavailable(error),
        TransactionError::UnknownServerError => {
            Kind::TooLarge.because("the transaction has too many queues")
        }
        _ => Kind::Ended.because(error),
    }
}

impl Leader {
    /// Performs one step of a transaction, as its coordinator or as the leader of one of its partitions.
    pub(super) async fn transact(self: Arc<Leader>, step: Step) -> Result<StepOutcome> {
        let transactions = &self.drivers.transactions;
        match step {
            Step::Probe(place) => self.probe(&place).await?,
            Step::Begin { producer, epoch, timeout, places } => {
                let begun =
                    transactions.begin_for_gateway(producer_of(producer, epoch), timeout, places);
                begun.await.map_err(refusal)?;
            }
            Step::Store { place, topic, batch, is_delayed } => {
                self.append(place, Some(topic), batch, is_delayed, true).await?;
            }
            Step::End { producer, epoch, commits } => {
                let ended = transactions.end_for_gateway(producer_of(producer, epoch), commits);
                let is_committed = ended.await.map_err(refusal)?;
                return Ok(if is_committed {
                    StepOutcome::Committed
                } else {
                    StepOutcome::Aborted
                });
            }
            Step::AwaitMarkers(producer) => {
                transactions.await_markers(ProducerId(producer)).await.map_err(refusal)?;
            }
        }
        Ok(StepOutcome::Done)
    }

    /// Fails or waits as an append would, and writes nothing.
    async fn probe(&self, place: &TopicAndPartition) -> Result<()> {
        let partition = self.led(place)?;
        Kind::Unavailable.unless(
            !partition.storage().dir.is_full() && !partition.lacks_replicas(),
            "the partition has no room, or too few replicas",
        )?;
        let end = partition.own_end();
        let epoch = partition.leader_epoch();
        acknowledged(&partition, end, epoch).await.map_err(unavailable)
    }
}
