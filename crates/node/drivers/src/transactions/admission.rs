//! Asks the coordinator of a transaction about partitions, before the first records of the transaction are
//! appended there.
//!
//! A log hands out a [`Verification`] before the question, and takes the records only with it. If the
//! transaction ends in between, the verification is void. So a record that arrives late never begins a
//! transaction that nobody will end.

use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use log::AppendError;
use replication::{AppendRefusal, Partition};
use serde::{Deserialize, Serialize};

use crate::requests::REPLICATED_WITHIN;

use super::driver::Transactions;
use crate::groups::{CommitOffsets, GroupError, GroupReply, GroupRequest};
use coordinators::transactions::{
    AddPartitionsRequest, Producer, TopicPartition, TransactionError, TransactionReply,
    TransactionRequest,
};
use replicas::append::Admission;
use replicas::topics::TRANSACTION_STATE_TOPIC;

/// The first and the longest pause before the coordinator is asked again, while the previous transaction is still ending. It doubles.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(20);

/// How long the coordinator is asked again. After that, the client has to retry.
const RETRY_FOR: Duration = Duration::from_millis(100);

/// From this transaction version on, a partition's leader adds the partition to the transaction. Before it, the client does.
const ADDED_BY_LEADERS_SINCE: i8 = 2;

/// A producer that appends in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participant {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// The client's transaction version.
    pub version: i8,
}

/// Why a partition does not belong to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NotInTransaction {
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
    pub(crate) participant: Participant,
    pub(crate) partitions: Vec<TopicPartition>,
}

// A late one would begin a transaction that its producer has given up.
link::request!(JoinTransaction, "transactions.join", IdempotentWrite, Data => Vec<Result<(), NotInTransaction>>);

impl Transactions {
    /// Whether records of a transaction can be appended to a partition without asking anybody.
    #[must_use]
    pub fn is_transaction_open(&self, partition: &Arc<Partition>, producer: Producer) -> bool {
        matches!(partition.verification(producer.id, producer.epoch), Ok(None))
            && !self.is_open_across_loss(partition, producer.id)
    }

    /// Makes partitions part of a transaction. Returns for each, in order, the admission that its first batch needs.
    #[env::boxed]
    pub async fn join_transaction(
        &self,
        participant: &Participant,
        partitions: &[Arc<Partition>],
    ) -> Vec<Result<Admission, NotInTransaction>> {
        let until = Deadline::after(RETRY_FOR);
        let mut failures = 0;
        loop {
            let outcomes = self.try_to_join(participant, partitions).await;
            if !outcomes.contains(&Err(NotInTransaction::Concurrent)) || until.has_passed() {
                return outcomes;
            }
            env::clock::sleep(env::doubled(RETRY_MIN, RETRY_MAX, failures)).await;
            failures += 1;
        }
    }

    /// One attempt of [`Transactions::join_transaction`]. Asks the coordinator only about the partitions in which the transaction is
    /// not open yet.
    async fn try_to_join(
        &self,
        participant: &Participant,
        partitions: &[Arc<Partition>],
    ) -> Vec<Result<Admission, NotInTransaction>> {
        let Producer { id, epoch } = participant.producer;
        // The verifications are taken before the coordinator is asked, so that a marker in between invalidates them.
        let admissions: Vec<_> = partitions
            .iter()
            .map(|partition| match partition.verification(id, epoch) {
                Ok(None) if self.is_open_across_loss(partition, id) => {
                    Err(NotInTransaction::Missing)
                }
                Ok(admission) => Ok(admission),
                Err(AppendRefusal::Log(AppendError::ConcurrentTransactions { .. })) => {
                    Err(NotInTransaction::Concurrent)
                }
                Err(AppendRefusal::Log(AppendError::ProducerFenced { .. })) => {
                    Err(NotInTransaction::Fenced)
                }
                // The append will fail too, and report the cause.
                Err(_) => Ok(None),
            })
            .collect();

        let with_admissions = partitions.iter().zip(&admissions);
        let asked: Vec<TopicPartition> = with_admissions
            .filter(|(_, admission)| matches!(admission, Ok(Some(_))))
            .map(|(partition, _)| (partition.id().topic.clone(), partition.id().index))
            .collect();
        if asked.is_empty() {
            return admissions;
        }

        let mut answers = self.ask_coordinator(participant, &asked).await.into_iter();
        let settle = |admission: Result<Admission, NotInTransaction>| match admission {
            Ok(Some(verification)) => {
                let answer = answers.next().unwrap_or(Err(NotInTransaction::Refused));
                answer.map(|()| Some(verification.of_version(participant.version)))
            }
            other => other,
        };
        admissions.into_iter().map(settle).collect()
    }

    /// Asks the transaction's coordinator, here or on another node, to add `partitions`. For a client that adds them itself, the
    /// coordinator only verifies that. Returns an outcome for each partition.
    async fn ask_coordinator(
        &self,
        participant: &Participant,
        partitions: &[TopicPartition],
    ) -> Vec<Result<(), NotInTransaction>> {
        let all = |refused| partitions.iter().map(|_| Err(refused)).collect();
        let number = self.partition_of(&participant.transactional_id);
        let image = self.node.image();
        let leader = number
            .and_then(|number| image.topic(TRANSACTION_STATE_TOPIC)?.partition(number)?.leader);
        let Some(leader) = leader else { return all(NotInTransaction::Unavailable) };
        let request =
            JoinTransaction { participant: participant.clone(), partitions: partitions.to_vec() };
        let outcomes = self.node.link().call(leader, &request, REPLICATED_WITHIN).await;
        outcomes.unwrap_or_else(|error| {
            tracing::debug!(%leader, %error, "the coordinator of a transaction does not answer");
            all(NotInTransaction::Unavailable)
        })
    }

    /// Handles [`Transactions::ask_coordinator`] at the coordinator.
    pub(crate) async fn join_here(
        &self,
        JoinTransaction { participant, partitions }: JoinTransaction,
    ) -> Vec<Result<(), NotInTransaction>> {
        let all = |refused| partitions.iter().map(|_| Err(refused)).collect();
        let Participant { transactional_id, producer, version } = participant;
        let verify_only = version < ADDED_BY_LEADERS_SINCE;

        let request = TransactionRequest::AddPartitions(AddPartitionsRequest {
            transactional_id,
            producer,
            partitions: partitions.clone(),
            version,
            verify_only,
            losses: Vec::new(),
        });

        match self.transaction(request).await {
            TransactionReply::AddPartitions(Ok(missing)) => {
                let outcome = |partition| {
                    if missing.contains(partition) {
                        Err(NotInTransaction::Missing)
                    } else {
                        Ok(())
                    }
                };
                partitions.iter().map(outcome).collect()
            }
            TransactionReply::AddPartitions(Err(error)) => all(no_member(error)),
            other => unreachable!("a request to add partitions was answered with {other:?}"),
        }
    }

    /// Commits offsets of a group as part of a transaction.
    #[env::boxed]
    pub async fn commit_in_transaction(
        &self,
        participant: &Participant,
        commit: CommitOffsets,
    ) -> Result<GroupReply, NotInTransaction> {
        let request = GroupRequest::CommitOffsets(commit);
        let Some(replica) = request.group_id().and_then(|group| self.groups.replica_of(group))
        else {
            return Ok(request.refuse(GroupError::NotCoordinator));
        };
        let joined = self.join_transaction(participant, &[replica]).await;
        let admission = joined.into_iter().next().unwrap_or(Err(NotInTransaction::Refused))?;
        Ok(self.groups.request_in_transaction(request, admission).await)
    }
}

/// Converts the coordinator's error into the reason why a partition could not be verified as part of a transaction.
fn no_member(error: TransactionError) -> NotInTransaction {
    match error {
        TransactionError::CoordinatorNotAvailable
        | TransactionError::CoordinatorLoadInProgress
        | TransactionError::NotCoordinator => NotInTransaction::Unavailable,
        TransactionError::ConcurrentTransactions => NotInTransaction::Concurrent,
        TransactionError::ProducerFenced => NotInTransaction::Fenced,
        TransactionError::InvalidProducerIdMapping | TransactionError::Abortable => {
            NotInTransaction::InvalidMapping
        }
        TransactionError::InvalidTxnState => NotInTransaction::InvalidState,
        TransactionError::InvalidRequest
        | TransactionError::InvalidTransactionTimeout
        | TransactionError::TransactionalIdNotFound
        | TransactionError::UnknownServerError => NotInTransaction::Refused,
    }
}
