//! Serves requests at the coordinator of a group. Offsets are those that Kafka consumers commit.

use std::sync::Arc;

use broker::groups::{
    CommitOffsets, CommitPartition, CommitTopic, FetchOffsets, GroupReply, GroupRequest,
    ShareChange, ShareTopic, TopicPartitions,
};
use records::{LeaderEpoch, Offset};

use super::RequestHandler;
use crate::error::{Kind, Result};
use crate::stored::{Response, TopicAndPartition};

impl RequestHandler {
    /// Adds a topic to a share group, unless the group has it, so that tools show its lag.
    pub(super) async fn register_share_topic(
        &self,
        group: Arc<str>,
        topic_name: Arc<str>,
    ) -> Result<Response> {
        let topic = super::find_topic(&self.node, &topic_name)?;
        let groups = &self.drivers.groups;
        let topic_id = topic.id.0.into_bytes();
        let partition_count = topic.partitions.len().try_into().unwrap_or(i32::MAX);
        // A request without a change only reads the group's topics.
        let share_group = groups.share_topics(&group, ShareChange::None).await;
        let is_registered = share_group
            .is_ok_and(|share_group| share_group.topics.iter().any(|topic| topic.id == topic_id));
        if !is_registered {
            let change =
                ShareChange::Add(vec![ShareTopic::new(topic_id, topic_name, partition_count)]);
            groups.share_topics(&group, change).await?;
        }
        Ok(Response::default())
    }

    /// Commits a group's offset in one partition, without being a member.
    pub(super) async fn commit_offset(
        &self,
        group: Arc<str>,
        topic_partition: TopicAndPartition,
        offset: i64,
    ) -> Result<Response> {
        let (topic, partition) = topic_partition;
        let offset = Offset(offset);
        let topic_id = Some(super::find_topic(&self.node, &topic)?.id.0.into_bytes());
        let partitions = vec![CommitPartition {
            partition,
            offset,
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
        }];

        let request = CommitOffsets {
            group_id: group.to_string(),
            member_id: String::new(),
            instance_id: None,
            // With no member id and generation -1, Kafka's coordinator takes the commit of a client
            // that is not a member.
            generation: -1,
            retention_ms: None,
            knows_member_epochs: true,
            transaction: None,
            topics: vec![CommitTopic {
                topic: topic.to_string(),
                topic_id,
                partitions,
            }],
        };

        let GroupReply::CommitOffsets(topics) = self
            .drivers
            .groups
            .request(GroupRequest::CommitOffsets(request))
            .await
        else {
            unreachable!("a commit got the reply of another request");
        };

        let error = topics
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .find_map(|partition| partition.error);
        match error {
            Some(error) => Err(error.into()),
            None => Ok(offset.into()),
        }
    }

    /// Reads a group's committed offset in one partition.
    pub(super) async fn fetch_offset(
        &self,
        group: Arc<str>,
        topic_partition: TopicAndPartition,
    ) -> Result<Response> {
        let (topic, partition) = topic_partition;
        let topic_id = Some(super::find_topic(&self.node, &topic)?.id.0.into_bytes());
        let topics = Some(vec![TopicPartitions {
            topic: topic.to_string(),
            topic_id,
            partitions: vec![partition],
        }]);
        let request = FetchOffsets {
            group_id: group.to_string(),
            topics,
            require_stable: false,
            member: None,
        };

        let GroupReply::FetchOffsets(topics) = self
            .drivers
            .groups
            .request(GroupRequest::FetchOffsets(request))
            .await
        else {
            unreachable!("a request for offsets got the reply of another request");
        };

        let committed = topics?
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .find_map(|partition| partition.offset);
        match committed {
            Some(committed) => Ok(committed.offset.into()),
            None => Err(Kind::NoOffset.error("the group has no offset in this queue")),
        }
    }
}
