//! Transactions in a produce request: each partition becomes part of the producer's transaction
//! before its first batch is appended there (KIP-890).
//!
//! From version 12 on, that adds the partition. Older clients add it themselves, and the
//! coordinator is only asked whether they have. Transactional batches without a transactional id
//! are rejected, as in Kafka.

use std::sync::Arc;

use broker::transactions::{Producer, TransactionVerification, TransactionalProducer};
use broker::{Broker, Partition, VerificationError};
use records::BatchHeader;
use smallvec::SmallVec;
use wire::ErrorCode;
use wire::messages::produce::ProduceRequest;

use super::position::{RequestPosition, topic_ref};
use crate::handlers::transaction_fields::{TRANSACTION_V0, TRANSACTION_V2};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version whose clients leave it to the broker to add partitions.
const IMPLICIT_ADD_SINCE: i16 = 12;

/// The first version that knows `TransactionAbortable`.
const ABORTABLE_SINCE: i16 = 11;

/// The partitions of a Produce request that the coordinator has to add to the transaction, or
/// verify as part of it.
pub(super) struct TransactionEnrollment {
    participant: TransactionalProducer,
    version: i16,
    partitions: Vec<(RequestPosition, Arc<Partition>)>,
}

/// The coordinator's decision for each partition that it was asked about. Other partitions need no
/// admission.
#[derive(Default)]
pub(super) struct Admissions(
    SmallVec<(RequestPosition, Result<TransactionVerification, ErrorCode>), 1>,
);

impl Admissions {
    /// The admission to append with at `position`, or the error for that partition.
    pub(super) fn get(
        &self,
        position: RequestPosition,
    ) -> Result<TransactionVerification, ErrorCode> {
        let entry = self
            .0
            .iter()
            .find(|(entry_position, _)| *entry_position == position);
        entry.map_or(Ok(None), |(_, outcome)| *outcome)
    }
}

impl TransactionEnrollment {
    /// Collects the partitions of a Produce request that the coordinator has to add to the
    /// transaction, or verify (KIP-890). `None` if the request has no transactional batches, or if
    /// its transaction is already open in all partitions.
    pub(super) fn for_request(
        server: &ServerState,
        context: &RequestContext,
        request: &ProduceRequest,
    ) -> Result<Option<TransactionEnrollment>, ErrorCode> {
        let mut partitions = Vec::new();
        let mut first_producer = None;
        for (topic_index, data) in request.topic_data.iter().enumerate() {
            let mut topic = None;
            for (partition_index, partition_data) in data.partition_data.iter().enumerate() {
                // Only the first header matters: the log rejects a second batch, and headers that
                // cannot be read.
                let header =
                    BatchHeader::parse(partition_data.records.as_deref().unwrap_or_default());
                let Ok(header) = header else { continue };
                if !header.attributes.is_transactional() {
                    continue;
                }

                let (Some(id), Some(_)) = (header.producer_id, &request.transactional_id) else {
                    return Err(ErrorCode::TransactionalIdAuthorizationFailed);
                };

                let producer = Producer {
                    id,
                    epoch: header.producer_epoch,
                };
                let expected_producer = *first_producer.get_or_insert(producer);
                if producer != expected_producer {
                    return Err(ErrorCode::InvalidRequest);
                }

                let topic = topic.get_or_insert_with(|| {
                    server
                        .broker
                        .topic(topic_ref(context.version, data.topic_id, &data.name))
                });

                // Skip unknown topics and partitions: the append reports their errors.
                let Ok(topic) = topic else { continue };
                let Ok(partition) = topic.leader_partition(partition_data.index) else {
                    continue;
                };
                if !server
                    .broker
                    .transactions()
                    .is_transaction_open(&partition, producer)
                {
                    let position = RequestPosition {
                        topic: topic_index,
                        partition: partition_index,
                    };
                    partitions.push((position, partition));
                }
            }
        }

        let (Some(producer), Some(transactional_id)) = (first_producer, &request.transactional_id)
        else {
            return Ok(None);
        };
        if partitions.is_empty() {
            return Ok(None);
        }

        let participant = TransactionalProducer {
            transactional_id: transactional_id.to_string(),
            producer,
            version: if context.version >= IMPLICIT_ADD_SINCE {
                TRANSACTION_V2
            } else {
                TRANSACTION_V0
            },
        };
        Ok(Some(TransactionEnrollment {
            participant,
            version: context.version,
            partitions,
        }))
    }

    /// Asks the transaction coordinator to add or verify each partition, and returns its decisions
    /// by position in the request.
    pub(super) async fn call_coordinator(self, broker: &Broker) -> Admissions {
        let TransactionEnrollment {
            participant,
            version,
            partitions: entries,
        } = self;
        let (positions, partitions): (Vec<RequestPosition>, Vec<_>) = entries.into_iter().unzip();
        let outcomes = broker
            .transactions()
            .join_transaction(&participant, &partitions)
            .await
            .into_iter();
        let outcomes =
            outcomes.map(|outcome| outcome.map_err(|error| to_produce_error(error, version)));
        Admissions(positions.into_iter().zip(outcomes).collect())
    }
}

/// The error for a partition that could not join the transaction, as a Produce of this version
/// reports it.
fn to_produce_error(error: VerificationError, version: i16) -> ErrorCode {
    match error {
        VerificationError::Concurrent if version >= IMPLICIT_ADD_SINCE => {
            ErrorCode::ConcurrentTransactions
        }
        // As in Kafka, an error that older clients retry without looking for another leader.
        VerificationError::Concurrent | VerificationError::Unavailable => {
            ErrorCode::NotEnoughReplicas
        }
        // The client has not added the partition to its transaction, and has to abort.
        VerificationError::Missing if version >= ABORTABLE_SINCE => ErrorCode::TransactionAbortable,
        VerificationError::Missing
        | VerificationError::InvalidState
        | VerificationError::Refused => ErrorCode::InvalidTxnState,
        VerificationError::Fenced => ErrorCode::InvalidProducerEpoch,
        VerificationError::InvalidMapping => ErrorCode::InvalidProducerIdMapping,
    }
}
