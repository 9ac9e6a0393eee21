//! Asks the coordinator of a transaction about partitions, before the first records of the
//! transaction are appended there.
//!
//! A log hands out a [`VerificationGuard`] before the request, and takes the records only with it.
//! If the transaction ends in between, the verification is void. So a record that arrives late
//! never begins a transaction that nobody will end.

use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use log::AppendError;
use replication::{Partition, PartitionAppendError};
use serde::{Deserialize, Serialize};

use crate::requests::REPLICATED_WRITE_TIMEOUT;

use super::driver::Transactions;
use crate::groups::{CommitOffsets, GroupError, GroupReply, GroupRequest};
use coordinators::transactions::{
    AddPartitionsRequest, Producer, TopicPartition, TransactionError, TransactionReply,
    TransactionRequest,
};
use replicas::append::TransactionVerification;
use replicas::topics::TRANSACTION_STATE_TOPIC;

/// The first and the longest pause before the coordinator is asked again, while the previous
/// transaction is still ending. It doubles.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(1);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(20);

/// How long the coordinator is asked again. After that, the client has to retry.
const RETRY_TIMEOUT: Duration = Duration::from_millis(100);

/// From this transaction version on, a partition's leader adds the partition to the transaction.
/// Before it, the client does.
const LEADER_ADDS_PARTITIONS_SINCE_VERSION: i8 = 2;

/// A producer that appends in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalProducer {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// The client's transaction version.
    pub version: i8,
}

/// Why a partition does not belong to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VerificationError {
    /// The last transaction is still being ended. The coordinator can be asked again in a moment.
    Concurrent,
    /// The coordinator cannot answer now, or another node coordinates the transaction.
    Unavailable,
    /// The client did not add the partition, and has to abort the transaction.
    Missing,
    /// There is no transaction that the partition could belong to.
    InvalidState,
    /// Another producer has taken over.
    Fenced,
    /// The transactional id does not have this producer id.
    InvalidMapping,
    /// The request cannot be carried out.
    Refused,
}

/// Asks a coordinator to add partitions to a transaction, or whether the client has added them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JoinTransaction {
    pub(crate) participant: TransactionalProducer,
    pub(crate) partitions: Vec<TopicPartition>,
}

// A late one would begin a transaction that its producer has given up.
link::request!(JoinTransaction, "transactions.join", IdempotentWrite, Data => Vec<Result<(), VerificationError>>);

impl Transactions {
    /// Whether records of a transaction can be appended to a partition without asking anybody.
    #[must_use]
    pub fn is_transaction_open(&self, partition: &Arc<Partition>, producer: Producer) -> bool {
        matches!(
            partition.required_verification(producer.id, producer.epoch),
            Ok(None)
        ) && !self.spans_unclean_election(partition, producer.id)
    }

    /// Makes sure with the transaction coordinator that partitions belong to a producer's
    /// transaction (KIP-890). Retries briefly while its previous transaction is still ending.
    ///
    /// Returns for each partition, in order, the verification that the log needs with the first
    /// batch. That is `None` if the transaction is already open there.
    #[env::boxed]
    pub async fn join_transaction(
        &self,
        txn_producer: &TransactionalProducer,
        partitions: &[Arc<Partition>],
    ) -> Vec<Result<TransactionVerification, VerificationError>> {
        let deadline = Deadline::after(RETRY_TIMEOUT);
        let mut failures = 0;
        loop {
            let outcomes = self.try_to_join(txn_producer, partitions).await;
            if !outcomes.contains(&Err(VerificationError::Concurrent)) || deadline.has_passed() {
                return outcomes;
            }
            env::clock::sleep(env::exponential_backoff(
                RETRY_BACKOFF_MIN,
                RETRY_BACKOFF_MAX,
                failures,
            ))
            .await;
            failures += 1;
        }
    }

    /// Makes one attempt to verify that partitions belong to a producer's transaction. Asks the
    /// coordinator only about those in which the transaction is not open yet.
    ///
    /// Returns for each partition the verification guard that its first batch needs, or `None` if
    /// it needs none. As in Kafka, the log accepts the batch only with that guard.
    async fn try_to_join(
        &self,
        txn_producer: &TransactionalProducer,
        partitions: &[Arc<Partition>],
    ) -> Vec<Result<TransactionVerification, VerificationError>> {
        let Producer { id, epoch } = txn_producer.producer;
        // The verifications are taken before the coordinator is asked, so that a marker in between
        // invalidates them.
        let guards: Vec<_> = partitions
            .iter()
            .map(
                |partition| match partition.required_verification(id, epoch) {
                    // The transaction was open during an unclean election, and may have lost
                    // records. This error makes its client abort it.
                    Ok(None) if self.spans_unclean_election(partition, id) => {
                        Err(VerificationError::Missing)
                    }
                    Ok(guard) => Ok(guard),
                    Err(PartitionAppendError::Log(AppendError::ConcurrentTransactions {
                        ..
                    })) => Err(VerificationError::Concurrent),
                    Err(PartitionAppendError::Log(AppendError::ProducerFenced { .. })) => {
                        Err(VerificationError::Fenced)
                    }
                    // The append will fail too, and report the cause.
                    Err(_) => Ok(None),
                },
            )
            .collect();

        let with_guards = partitions.iter().zip(&guards);
        let unverified: Vec<TopicPartition> = with_guards
            .filter(|(_, guard)| matches!(guard, Ok(Some(_))))
            .map(|(partition, _)| (partition.id().topic.clone(), partition.id().index))
            .collect();
        if unverified.is_empty() {
            return guards;
        }

        let mut results = self
            .verify_at_coordinator(txn_producer, &unverified)
            .await
            .into_iter();
        let combine = |guard: Result<TransactionVerification, VerificationError>| match guard {
            Ok(Some(verification)) => {
                let result = results.next().unwrap_or(Err(VerificationError::Refused));
                result.map(|()| Some(verification.with_transaction_version(txn_producer.version)))
            }
            other => other,
        };
        guards.into_iter().map(combine).collect()
    }

    /// Asks the transaction's coordinator, here or on another node, to add `partitions`. For a
    /// client that adds them itself, the coordinator only verifies that. Returns an outcome for
    /// each partition.
    async fn verify_at_coordinator(
        &self,
        txn_producer: &TransactionalProducer,
        partitions: &[TopicPartition],
    ) -> Vec<Result<(), VerificationError>> {
        let fail_all = |reason| partitions.iter().map(|_| Err(reason)).collect();
        let index = self.partition_of(&txn_producer.transactional_id);
        let image = self.node.image();
        let leader = index.and_then(|index| {
            image
                .topic(TRANSACTION_STATE_TOPIC)?
                .partition(index)?
                .leader
        });
        let Some(leader) = leader else {
            return fail_all(VerificationError::Unavailable);
        };
        let request = JoinTransaction {
            participant: txn_producer.clone(),
            partitions: partitions.to_vec(),
        };
        let outcomes = self
            .node
            .link()
            .call(leader, &request, REPLICATED_WRITE_TIMEOUT)
            .await;
        outcomes.unwrap_or_else(|error| {
            tracing::debug!(%leader, %error, "the coordinator of a transaction does not answer");
            fail_all(VerificationError::Unavailable)
        })
    }

    /// Serves a partition leader's request at the transaction coordinator: adds the partitions to
    /// the transaction, or for a client that adds them itself, only verifies that it has. Returns
    /// an outcome for each partition.
    pub(crate) async fn handle_join_request(
        &self,
        JoinTransaction {
            participant,
            partitions,
        }: JoinTransaction,
    ) -> Vec<Result<(), VerificationError>> {
        let fail_all = |reason| partitions.iter().map(|_| Err(reason)).collect();
        let TransactionalProducer {
            transactional_id,
            producer,
            version,
        } = participant;
        let verify_only = version < LEADER_ADDS_PARTITIONS_SINCE_VERSION;

        let request = TransactionRequest::AddPartitions(AddPartitionsRequest {
            transactional_id,
            producer,
            partitions: partitions.clone(),
            version,
            verify_only,
            // `handle_request` fills this in.
            unclean_elections: Vec::new(),
        });

        match self.handle_client_request(request).await {
            TransactionReply::AddPartitions(Ok(missing)) => {
                let outcome = |partition| {
                    if missing.contains(partition) {
                        Err(VerificationError::Missing)
                    } else {
                        Ok(())
                    }
                };
                partitions.iter().map(outcome).collect()
            }
            TransactionReply::AddPartitions(Err(error)) => fail_all(to_verification_error(error)),
            other => unreachable!("a request to add partitions was answered with {other:?}"),
        }
    }

    /// Commits a group's offsets as part of a transaction. First makes sure that the group's
    /// partition of the offsets topic belongs to that transaction.
    #[env::boxed]
    pub async fn commit_in_transaction(
        &self,
        txn_producer: &TransactionalProducer,
        commit: CommitOffsets,
    ) -> Result<GroupReply, VerificationError> {
        let request = GroupRequest::CommitOffsets(commit);
        let Some(replica) = request
            .group_id()
            .and_then(|group| self.groups.replica_of(group))
        else {
            return Ok(request.error_reply(GroupError::NotCoordinator));
        };
        let outcomes = self.join_transaction(txn_producer, &[replica]).await;
        let guard = outcomes
            .into_iter()
            .next()
            .unwrap_or(Err(VerificationError::Refused))?;
        Ok(self.groups.request_in_transaction(request, guard).await)
    }
}

/// Converts the coordinator's error into the reason why a partition could not be verified as part
/// of a transaction.
fn to_verification_error(error: TransactionError) -> VerificationError {
    match error {
        TransactionError::CoordinatorNotAvailable
        | TransactionError::CoordinatorLoadInProgress
        | TransactionError::NotCoordinator => VerificationError::Unavailable,
        TransactionError::ConcurrentTransactions => VerificationError::Concurrent,
        TransactionError::ProducerFenced => VerificationError::Fenced,
        TransactionError::InvalidProducerIdMapping | TransactionError::Abortable => {
            VerificationError::InvalidMapping
        }
        TransactionError::InvalidTxnState => VerificationError::InvalidState,
        TransactionError::InvalidRequest
        | TransactionError::InvalidTransactionTimeout
        | TransactionError::TransactionalIdNotFound
        | TransactionError::UnknownServerError => VerificationError::Refused,
    }
}
