//! Creates, grows, trims and deletes topics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use broker::access::Action;
use broker::admin::{DeleteRecords, DeleteTopic, ExecutionMode};
use broker::{CreateTopic, DeadLetterTopicCreation, GrowTopic, TopicId, TopicImage};
use futures_util::FutureExt;
use records::Offset;
use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

use crate::agent::{Agent, reject_internal_topic};
use crate::error::{Kind, Result, check_error_code, incomplete_response, unavailable};
use crate::limits::REPLICATION_TIMEOUT;
use crate::peers::retry_while_unavailable;

impl Agent {
    /// Creates a topic, if the caller may create this one or any.
    #[env::boxed]
    pub async fn create_topic(&self, request: CreateTopic) -> Result<Arc<TopicImage>> {
        let name = request.name.clone();
        reject_internal_topic(&name)?;
        self.execute(request, ExecutionMode::Apply).await?;
        self.gateway.topic(&name)
    }

    /// Creates a topic, or returns the existing one if another caller has created it first.
    #[env::boxed]
    pub async fn get_or_create_topic(&self, request: CreateTopic) -> Result<Arc<TopicImage>> {
        let name = request.name.clone();
        match self.create_topic(request).await {
            // The topic exists, but this node's metadata may not have it yet.
            Err(error) if error.is(Kind::Conflict) => {
                retry_while_unavailable(|| {
                    std::future::ready(
                        self.gateway
                            .topic(&name)
                            .map_err(|error| unavailable(error.message)),
                    )
                })
                .await
            }
            outcome => outcome,
        }
    }

    /// Creates a topic with the settings for dead letters.
    #[env::boxed]
    pub async fn create_dead_letter_topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        self.require_topic_change(Action::Create, name)?;
        let outcome = self
            .gateway
            .broker
            .replicas()
            .dead_letter_topic(name, DeadLetterTopicCreation::Always)
            .await;
        self.audit(
            "CreateTopics",
            name,
            outcome.map_err(|error| Kind::Invalid.error(error)),
        )?;
        self.gateway.topic(name)
    }

    /// Deletes a topic with its records.
    #[env::boxed]
    pub async fn delete_topic(&self, topic: &TopicImage) -> Result<()> {
        reject_internal_topic(&topic.name)?;
        let deletion = DeleteTopic {
            name: topic.name.to_string(),
            id: topic.id,
        };
        self.execute(deletion, ExecutionMode::Apply).await
    }

    /// Adds partitions until there are `partition_count`.
    #[env::boxed]
    pub async fn add_partitions(&self, topic: &TopicImage, partition_count: i32) -> Result<()> {
        reject_internal_topic(&topic.name)?;
        let request = GrowTopic {
            name: topic.name.to_string(),
            total: partition_count,
            assignments: None,
        };
        self.execute(request, ExecutionMode::Apply).await
    }

    /// Deletes a range of records in each partition, from its log start offset to its new one. An
    /// error names the partitions that were already trimmed.
    #[env::boxed]
    pub async fn delete_records(
        &self,
        topic: &TopicImage,
        ranges: BTreeMap<i32, Range<i64>>,
    ) -> Result<()> {
        reject_internal_topic(&topic.name)?;
        let new_starts = ranges
            .iter()
            .map(|(partition, range)| (*partition, Some(Offset(range.end))));
        let trim = DeleteRecords {
            topic: topic.name.to_string(),
            new_starts: new_starts.collect(),
        };
        let plan = trim.describe(|partition| {
            let range = ranges.get(&partition).filter(|range| !range.is_empty())?;
            Some(Offset(range.start))
        });

        let apply = self
            .clone()
            .trim_at_leaders(topic.id, topic.name.clone(), ranges);
        self.execute_routed(trim, std::future::ready(plan).boxed(), apply.boxed())
            .await
    }

    /// Has the leader of each partition delete the records up to the end of its range.
    async fn trim_at_leaders(
        self,
        topic: TopicId,
        name: Arc<str>,
        ranges: BTreeMap<i32, Range<i64>>,
    ) -> Result<()> {
        let writer = self.kafka_writer(Some(topic)).await?;
        let mut trimmed = Vec::new();
        let mut outcome = Ok(());
        for (partition, range) in ranges {
            match retry_while_unavailable(|| {
                self.delete_partition_records(&writer, topic, &name, partition, range.end)
            })
            .await
            {
                Ok(()) if range.is_empty() => {}
                Ok(()) => trimmed.push(partition.to_string()),
                // Stop here, because the other partitions would take as long to fail.
                Err(error) if !error.is(Kind::Conflict) => {
                    outcome = Err(error);
                    break;
                }
                // A conflict means that a delayed message blocks this partition. Go on with the
                // others, and keep the first error.
                conflict => outcome = outcome.and(conflict),
            }
        }

        if let Err(error) = &mut outcome
            && !trimmed.is_empty()
        {
            error.message += &format!(" These partitions are trimmed: {}.", trimmed.join(", "));
        }
        outcome
    }

    /// Sends one `DeleteRecords` request to the partition's leader, which deletes the records below
    /// `offset`.
    async fn delete_partition_records(
        &self,
        writer: &client::Cluster,
        topic: TopicId,
        name: &str,
        partition: i32,
        offset: i64,
    ) -> Result<()> {
        let partitions = vec![DeleteRecordsPartition {
            partition_index: partition,
            offset,
        }];
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: name.into(),
                partitions,
            }],
            timeout_ms: REPLICATION_TIMEOUT
                .as_millis()
                .try_into()
                .unwrap_or(i32::MAX),
        };
        let leader = self.gateway.kafka_clients.leader(topic, partition)?;
        let connection = writer.connect_to_node(leader.0).await?;
        let response = connection.send(&request).await?;
        let result = response
            .topics
            .first()
            .and_then(|topic_result| topic_result.partitions.first())
            .ok_or_else(incomplete_response)?;

        match ErrorCode::from_wire(result.error_code) {
            ErrorCode::PolicyViolation => Err(Kind::Conflict.error(format_args!(
                "Partition {partition} keeps its records: one of them still waits for its delivery."
            ))),
            ErrorCode::RequestTimedOut => Err(unavailable(format_args!(
                "Only some replicas of partition {partition} may have the trim. Repeat it."
            ))),
            _ => check_error_code(result.error_code, None),
        }
    }
}
