//! Transactions in a produce request: each partition becomes part of the producer's transaction before its
//! first batch is appended there (KIP-890).
//!
//! From version 12 on, that adds the partition. Older clients add it themselves, and the coordinator is only
//! asked whether they have. Transactional batches without a transactional id are refused, as in Kafka.

use std::sync::Arc;

use broker::transactions::{Admission, Participant, Producer};
use broker::{Broker, NotInTransaction, Partition};
use records::BatchHeader;
use smallvec::SmallVec;
use wire::ErrorCode;
use wire::messages::produce::ProduceRequest;

use super::position::{Position, topic_ref};
use crate::call::Call;
use crate::shared::Shared;

/// The first version whose clients leave it to the broker to add partitions.
const ADDS_SINCE: i16 = 12;

/// The first version that knows `TransactionAbortable`.
const ABORTABLE_SINCE: i16 = 11;

/// Partitions that the coordinator has to be asked about.
pub(super) struct TransactionJoin {
    participant: Participant,
    version: i16,
    asked: Vec<(Position, Arc<Partition>)>,
}

/// The coordinator's decision for each partition that it was asked about. Other partitions need no admission.
#[derive(Default)]
pub(super) struct Admissions(SmallVec<[(Position, Result<Admission, ErrorCode>); 1]>);

impl Admissions {
    /// The admission to append with at `position`, or the error for that partition.
    pub(super) fn of(&self, position: Position) -> Result<Admission, ErrorCode> {
        let found = self.0.iter().find(|(at, _)| *at == position);
        found.map_or(Ok(None), |(_, outcome)| *outcome)
    }
}

impl TransactionJoin {
    /// Collects the partitions to ask the coordinator about. `None` if the request has no transactional batches, or if its
    /// transaction is already open in all partitions.
    pub(super) fn of(
        shared: &Shared,
        call: &Call,
        request: &ProduceRequest,
    ) -> Result<Option<TransactionJoin>, ErrorCode> {
        let mut asked = Vec::new();
        let mut first_producer = None;
        for (topic_at, data) in request.topic_data.iter().enumerate() {
            let mut topic = None;
            for (partition_at, part) in data.partition_data.iter().enumerate() {
                // The log refuses a second batch, and headers that cannot be read.
                let header = BatchHeader::parse(part.records.as_deref().unwrap_or_default());
                let Ok(header) = header else { continue };
                if !header.attributes.is_transactional() {
                    continue;
                }

                let (Some(id), Some(_)) = (header.producer_id, &request.transactional_id) else {
                    return Err(ErrorCode::TransactionalIdAuthorizationFailed);
                };

                let producer = Producer { id, epoch: header.producer_epoch };
                if *first_producer.get_or_insert(producer) != producer {
                    return Err(ErrorCode::InvalidRequest);
                }

                let topic = topic.get_or_insert_with(|| {
                    shared.broker.topic(topic_ref(call.version, data.topic_id, &data.name))
                });

                // Skip unknown topics and partitions: the append reports their errors.
                let Ok(topic) = topic else { continue };
                let Ok(partition) = topic.partition(part.index) else { continue };
                if !shared.broker.transactions().is_transaction_open(&partition, producer) {
                    let position = Position { topic: topic_at, partition: partition_at };
                    asked.push((position, partition));
                }
            }
        }

        let (Some(producer), Some(transactional_id)) = (first_producer, &request.transactional_id)
        else {
            return Ok(None);
        };
        if asked.is_empty() {
            return Ok(None);
        }

        let participant = Participant {
            transactional_id: transactional_id.to_string(),
            producer,
            version: if call.version >= ADDS_SINCE { 2 } else { 0 },
        };
        Ok(Some(TransactionJoin { participant, version: call.version, asked }))
    }

    /// Asks the transaction's coordinator to admit the producer to each partition.
    pub(super) async fn ask(self, broker: &Broker) -> Admissions {
        let TransactionJoin { participant, version, asked } = self;
        let (positions, partitions): (Vec<Position>, Vec<_>) = asked.into_iter().unzip();
        let outcomes =
            broker.transactions().join_transaction(&participant, &partitions).await.into_iter();
        let outcomes =
            outcomes.map(|joined| joined.map_err(|refused| error_code(refused, version)));
        Admissions(positions.into_iter().zip(outcomes).collect())
    }
}

/// The error for a partition that could not join the transaction, as a Produce of this version reports it.
fn error_code(refused: NotInTransaction, version: i16) -> ErrorCode {
    match refused {
        NotInTransaction::Concurrent if version >= ADDS_SINCE => ErrorCode::ConcurrentTransactions,
        // As in Kafka, an error that older clients retry without looking for another leader.
        NotInTransaction::Concurrent | NotInTransaction::Unavailable => {
            ErrorCode::NotEnoughReplicas
        }
        NotInTransaction::Missing if version >= ABORTABLE_SINCE => ErrorCode::TransactionAbortable,
        NotInTransaction::Missing | NotInTransaction::InvalidState | NotInTransaction::Refused => {
            ErrorCode::InvalidTxnState
        }
        NotInTransaction::Fenced => ErrorCode::InvalidProducerEpoch,
        NotInTransaction::InvalidMapping => ErrorCode::InvalidProducerIdMapping,
    }
}
