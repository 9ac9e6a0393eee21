//! Creates and deletes topics, adds partitions and deletes records.

use records::Offset;
use uuid::Uuid;
use wire::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};

use super::{Admin, TargetNode, check_error_code, missing_in_response};
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// The first version of DeleteTopics that takes names or ids.
const DELETE_BY_ID_MIN_VERSION: i16 = 6;
/// How long the cluster may take to apply a change.
const CHANGE_TIMEOUT_MS: i32 = 30_000;

/// A topic to create.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NewTopic {
    /// Name of the topic.
    pub name: String,
    /// Number of partitions. `None` uses the broker's default.
    pub partitions: Option<i32>,
    /// Number of replicas. `None` uses the broker's default.
    pub replication_factor: Option<i16>,
    /// Settings that differ from the defaults.
    pub configs: Vec<(String, String)>,
}

/// A topic that was created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatedTopic {
    /// Name of the topic.
    pub name: String,
    /// Topic id, if the cluster has topic ids.
    pub id: Option<Uuid>,
    /// Number of partitions, if the broker reports it.
    pub partitions: Option<i32>,
    /// Number of replicas, if the broker reports it.
    pub replication_factor: Option<i16>,
}

impl Admin {
    /// Creates a topic.
    #[env::boxed]
    pub async fn create_topic(&self, topic: &NewTopic) -> Result<CreatedTopic, ClientError> {
        let build_request = |_| CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: topic.name.as_str().into(),
                // -1 asks for the broker's default.
                num_partitions: topic.partitions.unwrap_or(-1),
                replication_factor: topic.replication_factor.unwrap_or(-1),
                configs: topic
                    .configs
                    .iter()
                    .map(|(name, value)| CreatableTopicConfig {
                        name: name.into(),
                        value: Some(value.into()),
                    })
                    .collect(),
                ..CreatableTopic::default()
            }],
            timeout_ms: CHANGE_TIMEOUT_MS,
            validate_only: false,
        };

        let outcome = self
            .send_with_retries(TargetNode::Controller, build_request, |response| {
                let Some(result) = response.topics.into_iter().next() else {
                    return Err(missing_in_response::<CreateTopicsRequest>(&topic.name));
                };

                let message = result.error_message.as_deref();
                check_error_code::<CreateTopicsRequest>(result.error_code, message, || {
                    topic_subject(&topic.name)
                })?;
                Ok(CreatedTopic {
                    name: result.name.to_string(),
                    id: Some(result.topic_id).filter(|id| !id.is_nil()),
                    partitions: Some(result.num_partitions).filter(|count| *count > 0),
                    replication_factor: Some(result.replication_factor).filter(|n| *n > 0),
                })
            })
            .await;
        self.cluster.uncache_topic(&topic.name);
        outcome
    }

    /// Deletes a topic with all its records.
    #[env::boxed]
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        let build_request = |version| {
            let mut request = DeleteTopicsRequest {
                timeout_ms: CHANGE_TIMEOUT_MS,
                ..DeleteTopicsRequest::default()
            };
            if version >= DELETE_BY_ID_MIN_VERSION {
                let name = Some(name.into());
                request.topics = vec![DeleteTopicState {
                    name,
                    ..DeleteTopicState::default()
                }];
            } else {
                request.topic_names = vec![name.into()];
            }
            request
        };

        let outcome = self
            .send_with_retries(TargetNode::Controller, build_request, |response| {
                let Some(result) = response.responses.into_iter().next() else {
                    return Err(missing_in_response::<DeleteTopicsRequest>(name));
                };
                // The code is retriable, but a topic that does not exist will not appear.
                fail_if_unknown_topic(result.error_code, name)?;
                let message = result.error_message.as_deref();
                check_error_code::<DeleteTopicsRequest>(result.error_code, message, || {
                    topic_subject(name)
                })
            })
            .await;
        self.cluster.uncache_topic(name);
        outcome
    }

    /// Raises the number of a topic's partitions to `partition_count`, and drops the topic's cached
    /// metadata.
    #[env::boxed]
    pub async fn create_partitions(
        &self,
        name: &str,
        partition_count: i32,
    ) -> Result<(), ClientError> {
        let build_request = |_| CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: name.into(),
                count: partition_count,
                assignments: None,
            }],
            timeout_ms: CHANGE_TIMEOUT_MS,
            validate_only: false,
        };

        let outcome = self
            .send_with_retries(TargetNode::Controller, build_request, |response| {
                let Some(result) = response.results.into_iter().next() else {
                    return Err(missing_in_response::<CreatePartitionsRequest>(name));
                };
                // The code is retriable, but a topic that does not exist will not appear.
                fail_if_unknown_topic(result.error_code, name)?;
                let message = result.error_message.as_deref();
                check_error_code::<CreatePartitionsRequest>(result.error_code, message, || {
                    topic_subject(name)
                })
            })
            .await;
        self.cluster.uncache_topic(name);
        outcome
    }

    /// Deletes a partition's records before the offset `before`, or all of them if it is `None`.
    /// Returns the new log start offset.
    ///
    /// It does not retry an error that the broker has returned, because the broker audits each
    /// request as an operation of its own.
    #[env::boxed]
    pub async fn delete_records(
        &self,
        topic_partition: &TopicPartition,
        before: Option<Offset>,
    ) -> Result<Offset, ClientError> {
        let leader = self
            .cluster
            .leader(&topic_partition.topic, topic_partition.partition)
            .await?;
        let build_request = |_| DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: (&*topic_partition.topic).into(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: topic_partition.partition,
                    // -1 stands for the high watermark.
                    offset: before.map_or(-1, |offset| offset.0),
                }],
            }],
            timeout_ms: CHANGE_TIMEOUT_MS,
        };
        let response = self
            .send_with_retries(TargetNode::Node(leader.node), build_request, Ok)
            .await?;

        let mut results = response
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let Some(result) = results.next() else {
            return Err(missing_in_response::<DeleteRecordsRequest>(
                topic_partition.to_string(),
            ));
        };
        check_error_code::<DeleteRecordsRequest>(result.error_code, None, || {
            topic_partition.to_string()
        })?;
        Ok(Offset(result.low_watermark))
    }
}

fn topic_subject(topic: &str) -> String {
    format!("topic '{topic}'")
}

/// Turns the code `UnknownTopicOrPartition` into an error that is not retried. Passes every other
/// code.
fn fail_if_unknown_topic(code: i16, name: &str) -> Result<(), ClientError> {
    match wire::ErrorCode::from_wire(code) {
        wire::ErrorCode::UnknownTopicOrPartition => Err(ClientError::UnknownTopic {
            topic: name.to_owned(),
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use wire::{ApiKey, ErrorCode};

    use crate::testing::{FakeBroker, InjectedFault};
    use crate::{Admin, ClientOptions, Cluster, TopicPartition};

    #[tokio::test]
    async fn a_trim_that_the_broker_has_failed_is_not_sent_again() {
        let broker = FakeBroker::start().await;
        broker.create_topic("orders", 1);
        let cluster = Cluster::connect(&broker.env, &broker.address, ClientOptions::default())
            .await
            .unwrap();
        let fault = InjectedFault::ExecuteAndFail(ErrorCode::RequestTimedOut);
        broker.fail_next(ApiKey::DeleteRecords, fault);

        let admin = Admin::new(&cluster);
        let partition = TopicPartition::new("orders", 0);
        let error = admin.delete_records(&partition, None).await.unwrap_err();

        assert_eq!(error.code(), Some(ErrorCode::RequestTimedOut));
        assert_eq!(broker.count(ApiKey::DeleteRecords), 1);
    }
}
