//! Creates, grows, trims and deletes topics.

use std::sync::Arc;

use broker::access::Action;
use broker::admin::{DeleteTopic, Mode};
use broker::{CreateTopic, GrowTopic, TopicImage};
use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

use crate::agent::{Agent, refuse_internal};
use crate::error::{Kind, Result, check, incomplete, unavailable};
use crate::limits::REPLICAS_WAIT;
use crate::peers::insist;

impl Agent {
    /// Creates a topic, if the caller may create this one or any.
    #[env::boxed]
    pub async fn create_topic(&self, new: CreateTopic) -> Result<Arc<TopicImage>> {
        let name = new.name.clone();
        refuse_internal(&name)?;
        self.execute(new, Mode::Apply).await?;
        self.gateway.topic(&name)
    }

    /// Creates a topic, or returns the existing one if another caller has created it first.
    #[env::boxed]
    pub async fn create_missing_topic(&self, new: CreateTopic) -> Result<Arc<TopicImage>> {
        let name = new.name.clone();
        match self.create_topic(new).await {
            // This node may not have heard of it yet.
            Err(error) if error.is(Kind::Conflict) => {
                insist(|| {
                    std::future::ready(
                        self.gateway.topic(&name).map_err(|it| unavailable(it.message)),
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
        self.require_change(Action::Create, name)?;
        let is_required = true;
        let outcome = self.gateway.broker.replicas().dead_letter_topic(name, is_required).await;
        self.audit("CreateTopics", name, outcome.map_err(|it| Kind::Invalid.because(it)))?;
        self.gateway.topic(name)
    }

    /// Deletes a topic with its records.
    #[env::boxed]
    pub async fn delete_topic(&self, topic: &TopicImage) -> Result<()> {
        refuse_internal(&topic.name)?;
        let deletion = DeleteTopic { name: topic.name.to_string(), id: topic.id };
        self.execute(deletion, Mode::Apply).await
    }

    /// Adds partitions until there are `total`.
    #[env::boxed]
    pub async fn grow_topic(&self, topic: &TopicImage, total: i32) -> Result<()> {
        refuse_internal(&topic.name)?;
        let growth = GrowTopic { name: topic.name.to_string(), total, assignments: None };
        self.execute(growth, Mode::Apply).await
    }

    /// Deletes the records of partitions below these offsets. A failure names the partitions that are trimmed.
    #[env::boxed]
    pub async fn trim(&self, topic: &TopicImage, starts: &[(i32, i64)]) -> Result<()> {
        self.require_change(Action::Delete, &topic.name)?;
        let mut trimmed = Vec::new();
        let mut outcome = Ok(());
        for &(partition, start) in starts {
            match insist(|| self.trim_partition(topic, partition, start)).await {
                Ok(()) => trimmed.push(partition.to_string()),
                // Stop here, because the other partitions would take as long to fail.
                Err(error) if !error.is(Kind::Conflict) => {
                    outcome = Err(error);
                    break;
                }
                refused => outcome = outcome.and(refused),
            }
        }

        if let Err(error) = &mut outcome
            && !trimmed.is_empty()
        {
            error.message += &format!(" These partitions are trimmed: {}.", trimmed.join(", "));
        }

        self.gateway.surveyor().note_change(true);
        self.audit("DeleteRecords", &topic.name, outcome)
    }

    /// Sends one `DeleteRecords` request to the partition's leader, which deletes the records below `offset`.
    async fn trim_partition(&self, topic: &TopicImage, number: i32, offset: i64) -> Result<()> {
        let partitions = vec![DeleteRecordsPartition { partition_index: number, offset }];
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic { name: (&*topic.name).into(), partitions }],
            timeout_ms: REPLICAS_WAIT.as_millis().try_into().unwrap_or(i32::MAX),
        };
        let peers = &self.gateway.peers;
        let response = peers.ask(peers.leader(topic.id, number)?, &request).await?;
        let answer =
            response.topics.first().and_then(|it| it.partitions.first()).ok_or_else(incomplete)?;

        match ErrorCode::from_wire(answer.error_code) {
            ErrorCode::PolicyViolation => Err(Kind::Conflict.because(format_args!(
                "Partition {number} keeps its records: one of them still waits for its delivery."
            ))),
            _ => check(answer.error_code, None),
        }
    }
}
