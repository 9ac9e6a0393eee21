//! The steps of a gateway's transaction, at its coordinator and at the leaders of its partitions.

use broker::append::wait_for_acks;
use broker::transactions::{Producer, TransactionError};
use records::{ProducerEpoch, ProducerId};
use std::sync::Arc;

use super::{AppendKind, Delivery, RequestHandler};
use crate::error::{Error, Kind, Result, unavailable};
use crate::request::{StepOutcome, TransactionStep};
use crate::stored::TopicAndPartition;

fn producer_of(producer: i64, epoch: i16) -> Producer {
    Producer {
        id: ProducerId(producer),
        epoch: ProducerEpoch(epoch),
    }
}

/// Maps an error of the transaction coordinator to the gateway's. Any other permanent error means
/// that the transaction is over (`Ended`).
fn to_gateway_error(error: TransactionError) -> Error {
    match error {
        _ if error.is_retriable() => unavailable(error),
        TransactionError::UnknownServerError => {
            Kind::TooLarge.error("the transaction has too many queues")
        }
        _ => Kind::Ended.error(error),
    }
}

impl RequestHandler {
    /// Performs one step of a transaction, as its coordinator or as the leader of one of its
    /// partitions.
    pub(super) async fn handle_transaction_step(
        self: Arc<RequestHandler>,
        step: TransactionStep,
    ) -> Result<StepOutcome> {
        let transactions = &self.drivers.transactions;
        match step {
            TransactionStep::Probe(topic_partition) => {
                self.check_writable(&topic_partition).await?;
            }
            TransactionStep::Begin {
                producer,
                epoch,
                timeout,
                partitions,
            } => {
                let begin = transactions.begin_for_gateway(
                    producer_of(producer, epoch),
                    timeout,
                    partitions,
                );
                begin.await.map_err(to_gateway_error)?;
            }
            TransactionStep::Store {
                topic_partition,
                topic,
                batch,
                is_delayed,
            } => {
                self.append(
                    topic_partition,
                    Some(topic),
                    batch,
                    Delivery::from_delayed(is_delayed),
                    AppendKind::Transactional,
                )
                .await?;
            }
            TransactionStep::End {
                producer,
                epoch,
                commits,
            } => {
                let end = transactions.end_for_gateway(producer_of(producer, epoch), commits);
                let is_committed = end.await.map_err(to_gateway_error)?;
                return Ok(if is_committed {
                    StepOutcome::Committed
                } else {
                    StepOutcome::Aborted
                });
            }
            TransactionStep::AwaitMarkers(producer) => {
                transactions
                    .await_markers(ProducerId(producer))
                    .await
                    .map_err(to_gateway_error)?;
            }
        }
        Ok(StepOutcome::Done)
    }

    /// Checks that a partition accepts writes, without writing: it has disk space and enough
    /// replicas, and they acknowledge its log end.
    async fn check_writable(&self, topic_partition: &TopicAndPartition) -> Result<()> {
        let partition = self.leader_partition(topic_partition)?;
        Kind::Unavailable.ensure(
            !partition.storage().dir.is_full() && !partition.is_under_min_isr(),
            "the partition has no room, or too few replicas",
        )?;
        let log_end = partition.stored_end();
        let epoch = partition.leader_epoch();
        wait_for_acks(&partition, log_end, epoch)
            .await
            .map_err(unavailable)
    }
}
