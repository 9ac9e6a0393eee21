//! Sends batches that the caller has built and given sequence numbers. Each call is one attempt, without retries.

use bytes::Bytes;
use records::{Offset, ProducerEpoch, ProducerId, Timestamp};
use uuid::Uuid;
use wire::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use wire::{ErrorCode, Request};

use crate::cluster::{Cluster, Leader};
use crate::error::ClientError;
use crate::metadata::TopicPartition;
use crate::producer::options::Acks;

/// The last version of Produce that identifies topics by name. Later versions use ids.
const PRODUCE_BY_NAME: i16 = 12;

/// Where a batch was written.
#[derive(Clone, Debug)]
pub struct Appended {
    /// `None` with acks=0, and when the broker recognizes a duplicate but no longer knows its offset.
    pub base_offset: Option<Offset>,
    /// The broker's timestamp, if the topic uses append time.
    pub append_time: Option<Timestamp>,
}

/// Why a batch was not written, or why that is unknown.
#[derive(Clone, Debug)]
pub struct AppendError {
    /// The cause.
    pub error: ClientError,
    /// The records that the broker blames: the index in the batch, and the reason.
    pub blamed: Vec<(usize, String)>,
}

impl From<ClientError> for AppendError {
    fn from(error: ClientError) -> AppendError {
        AppendError { error, blamed: Vec::new() }
    }
}

impl Cluster {
    /// Asks for a new producer id.
    #[env::boxed]
    pub async fn new_producer(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        let request = InitProducerIdRequest {
            transaction_timeout_ms: i32::MAX,
            ..InitProducerIdRequest::default()
        };
        let response = self.any().await?.send(&request).await?;
        let api = InitProducerIdRequest::KEY.name();
        let code = ErrorCode::from_wire(response.error_code);
        code.ok()
            .inspect_err(|_| self.doubt_metadata())
            .map_err(|code| ClientError::broker(api, "this client", code, None))?;
        Ok((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)))
    }

    /// Sends a batch to the leader of a partition. With a `topic_id`, a later topic of the same name counts as unknown.
    #[env::boxed]
    pub async fn append(
        &self,
        place: &TopicPartition,
        topic_id: Option<Uuid>,
        records: Bytes,
        acks: Acks,
    ) -> Result<Appended, AppendError> {
        let Leader { node, topic, .. } = self.leader(&place.topic, place.partition).await?;
        if topic_id.is_some() && topic.id != topic_id {
            return Err(ClientError::UnknownTopic { topic: place.topic.to_string() }.into());
        }

        let connection = self.node(node).await?;
        let newest = connection.version::<ProduceRequest>()?;
        let version = if topic.id.is_some() { newest } else { newest.min(PRODUCE_BY_NAME) };
        let within = self.options().request_timeout;
        let request = ProduceRequest {
            acks: match acks {
                Acks::None => 0,
                Acks::Leader => 1,
                Acks::All => -1,
            },
            timeout_ms: i32::try_from(within.as_millis()).unwrap_or(i32::MAX),
            topic_data: vec![TopicProduceData {
                name: (&*place.topic).into(),
                topic_id: topic.id.unwrap_or_default(),
                partition_data: vec![PartitionProduceData {
                    index: place.partition,
                    records: Some(records),
                }],
            }],
            ..ProduceRequest::default()
        };
        if acks == Acks::None {
            connection.send_unanswered(&request).await?;
            return Ok(Appended { base_offset: None, append_time: None });
        }

        let response = connection.send_version(&request, version, within).await?;
        let answer = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .find(|partition| partition.index == place.partition);

        match answer {
            Some(answer) => outcome_in(answer, place),
            None => Err(ClientError::Missing {
                api: ProduceRequest::KEY.name(),
                subject: place.to_string(),
            }
            .into()),
        }
    }

    /// The last sequence number of a producer that the leader of a partition has. It may not be replicated yet.
    #[env::boxed]
    pub async fn last_sequence(
        &self,
        place: &TopicPartition,
        producer: ProducerId,
    ) -> Result<Option<i32>, ClientError> {
        let api = DescribeProducersRequest::KEY.name();
        let leader = self.leader(&place.topic, place.partition).await?;
        let topic =
            TopicRequest { name: (&*place.topic).into(), partition_indexes: vec![place.partition] };
        let request = DescribeProducersRequest { topics: vec![topic] };
        let response = self.node(leader.node).await?.send(&request).await?;
        let Some(answer) = response.topics.first().and_then(|it| it.partitions.first()) else {
            return Err(ClientError::Missing { api, subject: place.to_string() });
        };

        let code = ErrorCode::from_wire(answer.error_code);
        code.ok().map_err(|code| ClientError::broker(api, place.to_string(), code, None))?;
        let state = answer.active_producers.iter().find(|it| it.producer_id == producer.0);
        Ok(state.map(|it| it.last_sequence))
    }
}

/// Converts one partition's Produce response. A duplicate of an earlier attempt counts as success.
fn outcome_in(
    answer: &PartitionProduceResponse,
    place: &TopicPartition,
) -> Result<Appended, AppendError> {
    let outcome = Appended {
        base_offset: Some(Offset(answer.base_offset)).filter(|offset| offset.0 >= 0),
        append_time: Some(Timestamp(answer.log_append_time_ms)).filter(|time| time.is_some()),
    };
    match ErrorCode::from_wire(answer.error_code) {
        // The broker has the batch from an earlier attempt.
        ErrorCode::None | ErrorCode::DuplicateSequenceNumber => Ok(outcome),
        code => {
            let of_record = answer
                .record_errors
                .first()
                .and_then(|record| record.batch_index_error_message.as_deref());
            let message = answer.error_message.as_deref().or(of_record);
            let api = ProduceRequest::KEY.name();
            let blamed = answer.record_errors.iter().filter_map(|it| {
                let reason = it.batch_index_error_message.as_deref().or(message)?;
                Some((it.batch_index.try_into().ok()?, reason.to_owned()))
            });
            let error = ClientError::broker(api, format!("records to {place}"), code, message);
            Err(AppendError { error, blamed: blamed.collect() })
        }
    }
}

impl ClientError {
    /// Whether the broker has lost the producer's state, or has a different one.
    #[must_use]
    pub fn is_identity_lost(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ErrorCode::UnknownProducerId
                    | ErrorCode::OutOfOrderSequenceNumber
                    | ErrorCode::InvalidProducerEpoch
                    | ErrorCode::InvalidProducerIdMapping
            )
        )
    }
}
