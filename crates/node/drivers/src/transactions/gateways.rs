//! The transactions of gateways, which commit the messages of AMQP and STOMP.
//!
//! A gateway chooses a reserved producer id at random, and the transactional id follows from it.
//! Its epochs begin at 0 and rise by one with each end. So no response carries state, and a gateway
//! may repeat every call. Only these calls reach such an id.

use std::pin::pin;
use std::time::Duration;

use coordinators::transactions::{
    AddPartitionsRequest, EndRequest, GATEWAY_PREFIX, InitRequest, Producer, TopicPartition,
    TransactionError, TransactionReply, TransactionRequest,
};
use records::{ProducerEpoch, ProducerId};
use tokio::sync::Notify;

use super::driver::Transactions;

/// The transaction version of gateways. Each transaction has an epoch of its own.
pub const GATEWAY_TRANSACTION_VERSION: i8 = 2;

fn transactional_id_of(producer: ProducerId) -> String {
    format!("{GATEWAY_PREFIX}{:x}", producer.0)
}

impl Transactions {
    /// The partition of the topic that coordinates a gateway's producer; `None` if the topic does
    /// not exist yet.
    #[must_use]
    pub fn partition_of_gateway(&self, producer: ProducerId) -> Option<i32> {
        self.partition_of(&transactional_id_of(producer))
    }

    /// Begins a transaction, with all its partitions, that the broker's gateway runs on behalf of
    /// an AMQP or STOMP client. The call may be repeated.
    ///
    /// Epoch 0 is the producer's first transaction, which also initializes its transactional id.
    /// Later ones keep that `timeout`.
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
                transactional_id: transactional_id_of(producer.id),
                timeout_ms: timeout_ms.min(self.timeout_max_ms),
                // Claim a current epoch that no client can have. A late repetition of this call
                // then counts as a retry or is fenced, and cannot take the id over.
                current_producer: Some(Producer {
                    epoch: ProducerEpoch(i16::MAX),
                    ..producer
                }),
                unused_producer_id: Some(producer.id),
            };
            match self
                .submit_for_gateway(TransactionRequest::Init(init))
                .await
            {
                // `ProducerFenced` means that an earlier call has already initialized the id.
                Ok(()) | Err(TransactionError::ProducerFenced) => {}
                Err(error) => return Err(error),
            }
        }

        self.submit_for_gateway(TransactionRequest::AddPartitions(AddPartitionsRequest {
            transactional_id: transactional_id_of(producer.id),
            producer,
            partitions,
            version: GATEWAY_TRANSACTION_VERSION,
            verify_only: false,
            unclean_elections: Vec::new(),
        }))
        .await
    }

    /// Ends a transaction that the broker's gateway runs on behalf of an AMQP or STOMP client. With
    /// `commits`, tries to commit it, and aborts it if that is impossible.
    ///
    /// Returns whether it is committed. After an error, the outcome is unknown.
    #[env::boxed]
    pub async fn end_for_gateway(
        &self,
        producer: Producer,
        commits: bool,
    ) -> Result<bool, TransactionError> {
        let end = |commit| {
            self.submit_for_gateway(TransactionRequest::End(EndRequest {
                transactional_id: transactional_id_of(producer.id),
                producer,
                commit,
                version: GATEWAY_TRANSACTION_VERSION,
                starts: <_>::default(),
                checked_transaction: None,
                unused_producer_id: None,
            }))
        };

        if commits {
            match end(true).await {
                Ok(()) => return Ok(true),
                Err(error) if error.is_retriable() => return Err(error),
                // This does not prove an abort, because an unclean election fences a committed
                // transaction too. Only an accepted abort proves the outcome.
                Err(_) => {}
            }
        }
        end(false).await.map(|()| false)
    }

    /// Waits until all partitions of a gateway producer's last transaction have their end markers.
    /// This node has to be its coordinator.
    #[env::boxed]
    pub async fn await_markers(&self, producer: ProducerId) -> Result<(), TransactionError> {
        let id = transactional_id_of(producer);
        let index = self
            .partition_of(&id)
            .ok_or(TransactionError::NotCoordinator)?;
        loop {
            // Registered before the check, so that no notification is missed.
            let mut markers_written = pin!(self.markers_written_signal(index).notified());
            markers_written.as_mut().enable();
            let shard = self
                .coordinator
                .shard(index)
                .ok_or(TransactionError::NotCoordinator)?;
            let mut is_open = None;
            shard.with_machine(|machine| is_open = Some(machine.shard.is_open(&id)));
            if !is_open.ok_or(TransactionError::CoordinatorLoadInProgress)? {
                return Ok(());
            }
            markers_written.await;
        }
    }

    pub(super) fn markers_written_signal(&self, shard: i32) -> &Notify {
        &self.markers_written[shard.unsigned_abs() as usize % self.markers_written.len()]
    }

    /// Passes a request about a transaction that the broker runs for an AMQP or STOMP client to the
    /// coordinator. Returns only whether it succeeded, because the gateway computes its epochs
    /// itself.
    async fn submit_for_gateway(
        &self,
        request: TransactionRequest,
    ) -> Result<(), TransactionError> {
        match self.handle_request(request).await {
            TransactionReply::Init(outcome) | TransactionReply::End(outcome) => outcome.map(drop),
            TransactionReply::AddPartitions(outcome) => outcome.map(drop),
            other => unreachable!("a gateway was answered with {other:?}"),
        }
    }
}
