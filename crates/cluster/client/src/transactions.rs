//! Requests about transactions that brokers send each other.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use records::{ProducerEpoch, ProducerId};
use wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use wire::{ErrorCode, Str};

use crate::connection::Connection;
use crate::error::ClientError;

/// A topic and the number of a partition.
type PartitionName = (Arc<str>, i32);

/// The end of a transaction, for the partitions that belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndOfTransaction {
    /// The producer.
    pub producer_id: ProducerId,
    /// The epoch of the marker.
    pub producer_epoch: ProducerEpoch,
    /// Whether the transaction was committed.
    pub committed: bool,
    /// The leader epoch of the coordinator.
    pub coordinator_epoch: i32,
    /// The transaction version.
    pub version: i8,
}

/// A producer that writes to partitions in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionMember {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer_id: ProducerId,
    /// Its epoch.
    pub producer_epoch: ProducerEpoch,
    /// The client has added the partitions itself, so the coordinator only says whether it knows them.
    pub verify_only: bool,
}

/// Why a partition does not belong to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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

impl Connection {
    /// Asks a leader to write the marker that ends a transaction. Returns for each partition, in order, whether the marker is
    /// written or obsolete.
    #[env::boxed]
    pub async fn write_markers(
        &self,
        end: &EndOfTransaction,
        partitions: &[PartitionName],
        within: Duration,
    ) -> Result<Vec<bool>, ClientError> {
        let topics = by_topic(partitions)
            .map(|(name, partition_indexes)| WritableTxnMarkerTopic { name, partition_indexes });
        let request = WriteTxnMarkersRequest {
            markers: vec![WritableTxnMarker {
                producer_id: end.producer_id.0,
                producer_epoch: end.producer_epoch.0,
                transaction_result: end.committed,
                topics: topics.collect(),
                coordinator_epoch: end.coordinator_epoch,
                transaction_version: end.version,
            }],
        };

        let response = self.send_within(&request, within).await?;
        let mut codes = HashMap::new();
        for topic in response.markers.iter().flat_map(|marker| &marker.topics) {
            for partition in &topic.partitions {
                codes.insert((&*topic.name, partition.partition_index), partition.error_code);
            }
        }

        let is_done = |(topic, number): &PartitionName| {
            let code = codes.get(&(&**topic, *number)).copied().map(ErrorCode::from_wire);
            // The two fencing errors mean that a later marker has superseded this one.
            matches!(
                code,
                Some(
                    ErrorCode::None
                        | ErrorCode::InvalidProducerEpoch
                        | ErrorCode::TransactionCoordinatorFenced
                )
            )
        };
        Ok(partitions.iter().map(is_done).collect())
    }

    /// Asks the coordinator of a transaction to add partitions, or whether the client has added them. Returns
    /// an outcome for each partition, in order.
    #[env::boxed]
    pub async fn join_transaction(
        &self,
        member: &TransactionMember,
        partitions: &[PartitionName],
        within: Duration,
    ) -> Result<Vec<Result<(), NotInTransaction>>, ClientError> {
        let topics = by_topic(partitions)
            .map(|(name, partitions)| AddPartitionsToTxnTopic { name, partitions });
        let request = AddPartitionsToTxnRequest {
            transactions: vec![AddPartitionsToTxnTransaction {
                transactional_id: member.transactional_id.as_str().into(),
                producer_id: member.producer_id.0,
                producer_epoch: member.producer_epoch.0,
                verify_only: member.verify_only,
                topics: topics.collect(),
            }],
            ..AddPartitionsToTxnRequest::default()
        };

        let response = self.send_within(&request, within).await?;
        if response.error_code != ErrorCode::None.number() {
            let refused = join_outcome(ErrorCode::from_wire(response.error_code));
            return Ok(partitions.iter().map(|_| refused).collect());
        }

        let mut codes = HashMap::new();
        let results = response.results_by_transaction.iter();
        for topic in results.flat_map(|transaction| &transaction.topic_results) {
            for found in &topic.results_by_partition {
                codes.insert((&*topic.name, found.partition_index), found.partition_error_code);
            }
        }

        let outcome = |(topic, number): &PartitionName| match codes.get(&(&**topic, *number)) {
            Some(code) => join_outcome(ErrorCode::from_wire(*code)),
            None => Err(NotInTransaction::Refused),
        };
        Ok(partitions.iter().map(outcome).collect())
    }
}

/// Converts the coordinator's error code for one partition into the reason why it is not in the transaction.
fn join_outcome(code: ErrorCode) -> Result<(), NotInTransaction> {
    match code {
        ErrorCode::None => Ok(()),
        ErrorCode::ConcurrentTransactions => Err(NotInTransaction::Concurrent),
        ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::NotCoordinator => Err(NotInTransaction::Unavailable),
        ErrorCode::TransactionAbortable => Err(NotInTransaction::Missing),
        ErrorCode::InvalidTxnState => Err(NotInTransaction::InvalidState),
        ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch => {
            Err(NotInTransaction::Fenced)
        }
        ErrorCode::InvalidProducerIdMapping => Err(NotInTransaction::InvalidMapping),
        _ => Err(NotInTransaction::Refused),
    }
}

fn by_topic(partitions: &[PartitionName]) -> impl Iterator<Item = (Str, Vec<i32>)> {
    let mut topics: Vec<(Str, Vec<i32>)> = Vec::new();
    for (topic, number) in partitions {
        match topics.iter_mut().find(|(name, _)| **name == **topic) {
            Some((_, numbers)) => numbers.push(*number),
            None => topics.push(((&**topic).into(), vec![*number])),
        }
    }
    topics.into_iter()
}
