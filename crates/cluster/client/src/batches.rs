//! Sends batches that the caller has built and given sequence numbers. Each call is one attempt,
//! without retries.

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
const PRODUCE_TOPIC_NAMES_MAX_VERSION: i16 = 12;

/// Where a batch was written.
#[derive(Clone, Debug)]
pub struct Appended {
    /// `None` with acks=0, and when the broker recognizes a duplicate but no longer knows its
    /// offset.
    pub base_offset: Option<Offset>,
    /// The broker's timestamp, if the topic uses append time.
    pub append_time: Option<Timestamp>,
}

/// Why a batch was not written, or why that is unknown.
#[derive(Clone, Debug)]
pub struct AppendError {
    /// The cause.
    pub error: ClientError,
    /// The records that the broker has rejected: the index in the batch, and the reason.
    pub record_errors: Vec<(usize, String)>,
}

impl From<ClientError> for AppendError {
    fn from(error: ClientError) -> AppendError {
        AppendError {
            error,
            record_errors: Vec::new(),
        }
    }
}

impl Cluster {
    /// Requests a new producer id and epoch from any broker, for an idempotent producer. Does not
    /// retry.
    #[env::boxed]
    pub async fn init_producer_id(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        let request = InitProducerIdRequest {
            // The producer has no transactions, so their timeout does not matter.
            transaction_timeout_ms: i32::MAX,
            ..InitProducerIdRequest::default()
        };
        let response = self.connect_to_any().await?.send(&request).await?;
        let api = InitProducerIdRequest::KEY.name();
        let code = ErrorCode::from_wire(response.error_code);
        code.ok()
            // Record the failure: if such failures continue, the client moves to another broker.
            .inspect_err(|_| self.suspect_stale_metadata())
            .map_err(|code| ClientError::broker(api, "this client", code, None))?;
        Ok((
            ProducerId(response.producer_id),
            ProducerEpoch(response.producer_epoch),
        ))
    }

    /// Sends one batch to the leader of a partition in a Produce request, without retries. With a
    /// `topic_id`, a topic that was recreated under the same name counts as unknown.
    #[env::boxed]
    pub async fn produce_batch(
        &self,
        topic_partition: &TopicPartition,
        topic_id: Option<Uuid>,
        records: Bytes,
        acks: Acks,
    ) -> Result<Appended, AppendError> {
        let Leader { node, topic, .. } = self
            .leader(&topic_partition.topic, topic_partition.partition)
            .await?;
        if topic_id.is_some() && topic.id != topic_id {
            return Err(ClientError::UnknownTopic {
                topic: topic_partition.topic.to_string(),
            }
            .into());
        }

        let connection = self.connect_to_node(node).await?;
        let max_version = connection.version::<ProduceRequest>()?;
        // Later versions of Produce need the topic's id.
        let version = if topic.id.is_some() {
            max_version
        } else {
            max_version.min(PRODUCE_TOPIC_NAMES_MAX_VERSION)
        };
        let timeout = self.options().request_timeout;
        let request = ProduceRequest {
            acks: match acks {
                Acks::None => 0,
                Acks::Leader => 1,
                Acks::All => -1,
            },
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: vec![TopicProduceData {
                name: (&*topic_partition.topic).into(),
                topic_id: topic.id.unwrap_or_default(),
                partition_data: vec![PartitionProduceData {
                    index: topic_partition.partition,
                    records: Some(records),
                }],
            }],
            ..ProduceRequest::default()
        };
        // The broker sends no response with acks=0.
        if acks == Acks::None {
            connection.send_without_response(&request).await?;
            return Ok(Appended {
                base_offset: None,
                append_time: None,
            });
        }

        let response = connection.send_version(&request, version, timeout).await?;
        let partition_response = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .find(|partition| partition.index == topic_partition.partition);

        match partition_response {
            Some(partition_response) => parse_produce_response(partition_response, topic_partition),
            None => Err(ClientError::MissingInResponse {
                api: ProduceRequest::KEY.name(),
                subject: topic_partition.to_string(),
            }
            .into()),
        }
    }

    /// Reads a producer's last sequence number from the leader of a partition. The batch may not be
    /// replicated yet. `None` if the leader has no state for the producer.
    #[env::boxed]
    pub async fn last_sequence(
        &self,
        topic_partition: &TopicPartition,
        producer: ProducerId,
    ) -> Result<Option<i32>, ClientError> {
        let api = DescribeProducersRequest::KEY.name();
        let leader = self
            .leader(&topic_partition.topic, topic_partition.partition)
            .await?;
        let topic = TopicRequest {
            name: (&*topic_partition.topic).into(),
            partition_indexes: vec![topic_partition.partition],
        };
        let request = DescribeProducersRequest {
            topics: vec![topic],
        };
        let response = self
            .connect_to_node(leader.node)
            .await?
            .send(&request)
            .await?;
        let Some(partition_response) = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first())
        else {
            return Err(ClientError::MissingInResponse {
                api,
                subject: topic_partition.to_string(),
            });
        };

        let code = ErrorCode::from_wire(partition_response.error_code);
        code.ok()
            .map_err(|code| ClientError::broker(api, topic_partition.to_string(), code, None))?;
        let state = partition_response
            .active_producers
            .iter()
            .find(|state| state.producer_id == producer.0);
        Ok(state.map(|state| state.last_sequence))
    }
}

/// Converts one partition's Produce response. A duplicate of an earlier attempt counts as success.
fn parse_produce_response(
    response: &PartitionProduceResponse,
    topic_partition: &TopicPartition,
) -> Result<Appended, AppendError> {
    let appended = Appended {
        base_offset: Some(Offset(response.base_offset)).filter(|offset| offset.0 >= 0),
        append_time: Some(Timestamp(response.log_append_time_ms)).filter(|time| time.is_some()),
    };
    match ErrorCode::from_wire(response.error_code) {
        // The broker has the batch from an earlier attempt.
        ErrorCode::None | ErrorCode::DuplicateSequenceNumber => Ok(appended),
        code => {
            let first_record_message = response
                .record_errors
                .first()
                .and_then(|record| record.batch_index_error_message.as_deref());
            let message = response.error_message.as_deref().or(first_record_message);
            let api = ProduceRequest::KEY.name();
            let record_errors = response.record_errors.iter().filter_map(|record_error| {
                let reason = record_error
                    .batch_index_error_message
                    .as_deref()
                    .or(message)?;
                Some((record_error.batch_index.try_into().ok()?, reason.to_owned()))
            });
            let error =
                ClientError::broker(api, format!("records to {topic_partition}"), code, message);
            Err(AppendError {
                error,
                record_errors: record_errors.collect(),
            })
        }
    }
}

impl ClientError {
    /// Whether the broker has lost the idempotent producer's id, epoch or sequence, or has
    /// different ones. The producer then needs a new id.
    #[must_use]
    pub fn is_producer_state_lost(&self) -> bool {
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
