//! Transactions in a produce request: each partition becomes part of the producer's transaction before its
//! first batch is appended there (KIP-890).
//!
//! From version 12 on, that adds the partition. Older clients add it themselves, and the coordinator is only
//! asked whether they have. Transactional batches without a transactional id are refused, as in Kafka.

use std::sync::Arc;

use broker::transactions::{Admission, Participant, Producer};
use broker::{Broker, NoMember, Partition, TopicId, TopicRef};
use records::BatchHeader;
use smallvec::SmallVec;
use wire::ErrorCode;
use wire::messages::produce::ProduceRequest;

use super::refusals::IDS_SINCE;
use crate::call::Call;
use crate::shared::Shared;

/// The first version whose clients leave it to the broker to add partitions.
const ADDS_SINCE: i16 = 12;

/// The first version that knows `TransactionAbortable`.
const ABORTABLE_SINCE: i16 = 11;

/// The position of a partition in the request: that of its topic, and that within the topic.
pub(super) type At = (usize, usize);

/// Partitions that the coordinator has to be asked about.
pub(super) struct Joining {
    participant: Participant,
    version: i16,
    asked: Vec<(At, Arc<Partition>)>,
}

/// What was found out about the partitions of a request. The others need nothing.
#[derive(Default)]
pub(super) struct Admissions(SmallVec<[(At, Result<Admission, ErrorCode>); 1]>);

impl Admissions {
    /// What the batch of a partition needs.
    pub(super) fn of(&self, topic: usize, partition: usize) -> Result<Admission, ErrorCode> {
        let found = self.0.iter().find(|(at, _)| *at == (topic, partition));
        found.map_or(Ok(None), |(_, outcome)| *outcome)
    }
}

impl Joining {
    /// `None` if nobody has to be asked: the request has no transactional batches, or its transaction is open
    /// in all partitions.
    pub(super) fn of(
        shared: &Shared,
        call: &Call,
        request: &ProduceRequest,
    ) -> Result<Option<Joining>, ErrorCode> {
        let mut asked = Vec::new();
        let mut known = None;
        for (topic_at, data) in request.topic_data.iter().enumerate() {
            let mut topic = None;
            for (partition_at, part) in data.partition_data.iter().enumerate() {
                // The log refuses a second batch, and headers that cannot be read.
                let header = BatchHeader::parse(part.records.as_deref().unwrap_or_default());
                let Ok(header) = header else { continue };
                if !header.attributes.is_transactional() {
                    continue;
                }

                let Some(id) = header.producer_id.filter(|_| request.transactional_id.is_some())
                else {
                    return Err(ErrorCode::TransactionalIdAuthorizationFailed);
                };

                let producer = Producer { id, epoch: header.producer_epoch };
                if *known.get_or_insert(producer) != producer {
                    return Err(ErrorCode::InvalidRequest);
                }

                let topic = topic.get_or_insert_with(|| {
                    shared.broker.topic(match call.version >= IDS_SINCE {
                        true => TopicRef::Id(TopicId(data.topic_id)),
                        false => TopicRef::Name(&data.name),
                    })
                });

                // The append says what is wrong with the partition.
                let Ok(topic) = topic else { continue };
                let Ok(partition) = topic.partition(part.index) else { continue };
                if !shared.broker.transactions().is_transaction_open(&partition, producer) {
                    asked.push(((topic_at, partition_at), partition));
                }
            }
        }

        let (Some(producer), Some(transactional_id)) = (known, &request.transactional_id) else {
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
        Ok(Some(Joining { participant, version: call.version, asked }))
    }

    /// Asks the coordinator.
    pub(super) async fn ask(self, broker: &Broker) -> Admissions {
        let Joining { participant, version, asked } = self;
        let (places, partitions): (Vec<At>, Vec<_>) = asked.into_iter().unzip();
        let outcomes =
            broker.transactions().join_transaction(&participant, &partitions).await.into_iter();
        let outcomes = outcomes.map(|joined| joined.map_err(|refused| code(refused, version)));
        Admissions(places.into_iter().zip(outcomes).collect())
    }
}

fn code(refused: NoMember, version: i16) -> ErrorCode {
    match refused {
        NoMember::Concurrent if version >= ADDS_SINCE => ErrorCode::ConcurrentTransactions,
        // As in Kafka, an error that older clients retry without looking for another leader.
        NoMember::Concurrent | NoMember::Unavailable => ErrorCode::NotEnoughReplicas,
        NoMember::Missing if version >= ABORTABLE_SINCE => ErrorCode::TransactionAbortable,
        NoMember::Missing | NoMember::InvalidState | NoMember::Refused => {
            ErrorCode::InvalidTxnState
        }
        NoMember::Fenced => ErrorCode::InvalidProducerEpoch,
        NoMember::InvalidMapping => ErrorCode::InvalidProducerIdMapping,
    }
}
