//! The transactions of gateways, which commit the messages of AMQP and STOMP.
//!
//! A gateway chooses a reserved producer id at random, and the transactional id follows from it. Its epochs begin at 0 and rise by
//! one with each end. So no answer carries state, and a gateway may repeat every call. Only these calls reach such an id.

use std::pin::pin;
use std::time::Duration;

use coordinators::transactions::{
    AddPartitionsRequest, EndRequest, GATEWAY_PREFIX, InitRequest, Producer, TopicPartition,
    TransactionError, TransactionReply, TransactionRequest,
};
use records::{ProducerEpoch, ProducerId};
use tokio::sync::Notify;

use super::driver::Transactions;

/// Each transaction has an epoch of its own.
pub const GATEWAY_VERSION: i8 = 2;

fn id_of(producer: ProducerId) -> String {
    format!("{GATEWAY_PREFIX}{:x}", producer.0)
}

impl Transactions {
    /// The partition of the topic that coordinates a gateway's producer; `None` if the topic does not exist yet.
    #[must_use]
    pub fn partition_of_gateway(&self, producer: ProducerId) -> Option<i32> {
        self.partition_of(&id_of(producer))
    }

    /// Begins a transaction with all its partitions. The producer keeps the timeout of its first one.
    #[env::boxed]
    pub async fn begin_for_gateway(
        &self,
        producer: Producer,
        timeout: Duration,
        partitions: Vec<TopicPartition>,
    ) -> Result<(), TransactionError> {
        if producer.epoch == ProducerEpoch(0) {
            let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
            let init = InitRequest {
                transactional_id: id_of(producer.id),
                timeout_ms: timeout_ms.min(self.timeout_max_ms),
                // Name a previous epoch that never existed, so that a late repetition of this call cannot take the id over.
                known: Some(Producer { epoch: ProducerEpoch(i16::MAX), ..producer }),
                fresh: Some(producer.id),
            };
            match self.change(TransactionRequest::Init(init)).await {
                // `ProducerFenced` means that an earlier call has already initialized the id.
                Ok(()) | Err(TransactionError::ProducerFenced) => {}
                Err(error) => return Err(error),
            }
        }

        self.change(TransactionRequest::AddPartitions(AddPartitionsRequest {
            transactional_id: id_of(producer.id),
            producer,
            partitions,
            version: GATEWAY_VERSION,
            verify_only: false,
            losses: Vec::new(),
        }))
        .await
    }

    /// Ends a transaction, and returns whether it is committed. If it cannot commit, it is aborted. An error leaves the outcome open.
    #[env::boxed]
    pub async fn end_for_gateway(
        &self,
        producer: Producer,
        commits: bool,
    ) -> Result<bool, TransactionError> {
        let end = |commit| {
            self.change(TransactionRequest::End(EndRequest {
                transactional_id: id_of(producer.id),
                producer,
                commit,
                version: GATEWAY_VERSION,
                starts: <_>::default(),
                checked: None,
                fresh: None,
            }))
        };

        if commits {
            match end(true).await {
                Ok(()) => return Ok(true),
                Err(error) if error.is_retriable() => return Err(error),
                // A recovery fences a committed transaction too. Only an accepted abort proves the outcome.
                Err(_) => {}
            }
        }
        end(false).await.map(|()| false)
    }

    /// Waits until all partitions of the producer's last transaction have their markers.
    #[env::boxed]
    pub async fn await_markers(&self, producer: ProducerId) -> Result<(), TransactionError> {
        let id = id_of(producer);
        let number = self.partition_of(&id).ok_or(TransactionError::NotCoordinator)?;
        loop {
            let mut reported = pin!(self.reports_of(number).notified());
            reported.as_mut().enable();
            let shard = self.coordinator.shard(number).ok_or(TransactionError::NotCoordinator)?;
            let mut is_open = None;
            shard.look(|it| is_open = Some(it.shard.is_open(&id)));
            if !is_open.ok_or(TransactionError::CoordinatorLoadInProgress)? {
                return Ok(());
            }
            reported.await;
        }
    }

    pub(super) fn reports_of(&self, shard: i32) -> &Notify {
        &self.reports[shard.unsigned_abs() as usize % self.reports.len()]
    }

    async fn change(&self, request: TransactionRequest) -> Result<(), TransactionError> {
        match self.carry_out(request).await {
            TransactionReply::Init(outcome) | TransactionReply::End(outcome) => outcome.map(drop),
            TransactionReply::AddPartitions(outcome) => outcome.map(drop),
            other => unreachable!("a gateway was answered with {other:?}"),
        }
    }
}
