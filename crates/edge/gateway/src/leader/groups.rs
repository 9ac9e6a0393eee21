//! Serves requests at the coordinator of a group. Offsets are those that Kafka consumers commit.

use std::sync::Arc;

use broker::groups::{
    CommitOffsets, CommitPartition, CommitTopic, FetchOffsets, GroupReply, GroupRequest,
    ShareChange, ShareTopic, TopicPartitions,
};
use records::{LeaderEpoch, Offset};

use super::Leader;
use crate::error::{Kind, Result};
use crate::stored::{Response, TopicAndPartition};

impl Leader {
    /// Adds a topic to a share group, unless the group has it, so that tools show its lag.
    pub(super) async fn register(&self, group: Arc<str>, name: Arc<str>) -> Result<Response> {
        let topic = super::topic(&self.node, &name)?;
        let groups = &self.drivers.groups;
        let id = topic.id.0.into_bytes();
        let partitions = topic.partitions.len().try_into().unwrap_or(i32::MAX);
        let known = groups.share_topics(&group, ShareChange::None).await;

        let is_registered =
            known.is_ok_and(|known| known.topics.iter().any(|topic| topic.id == id));
        if !is_registered {
            let change = ShareChange::Add(vec![ShareTopic::new(id, name, partitions)]);
            groups.share_topics(&group, change).await?;
        }
        Ok(Response::default())
    }

    /// Commits a group's offset in one partition, without being a member.
    pub(super) async fn commit_offset(
        &self,
        group: Arc<str>,
        place: TopicAndPartition,
        offset: i64,
    ) -> Result<Response> {
        let (topic, partition) = place;
        let offset = Offset(offset);
        let topic_id = Some(super::topic(&self.node, &topic)?.id.0.into_bytes());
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
            generation: -1,
            retention_ms: None,
            knows_member_epochs: true,
            transaction: None,
            topics: vec![CommitTopic { topic: topic.to_string(), topic_id, partitions }],
        };

        let GroupReply::CommitOffsets(topics) =
            self.drivers.groups.request(GroupRequest::CommitOffsets(request)).await
        else {
            unreachable!("a commit got the reply of another request");
        };

        let error = topics.into_iter().flat_map(|topic| topic.partitions).find_map(|it| it.error);
        match error {
            Some(error) => Err(error.into()),
            None => Ok(offset.into()),
        }
    }

    /// Reads a group's committed offset in one partition.
    pub(super) async fn fetch_offset(
        &self,
        group: Arc<str>,
        place: TopicAndPartition,
    ) -> Result<Response> {
        let (topic, partition) = place;
        let topic_id = Some(super::topic(&self.node, &topic)?.id.0.into_bytes());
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

        let GroupReply::FetchOffsets(topics) =
            self.drivers.groups.request(GroupRequest::FetchOffsets(request)).await
        else {
            unreachable!("a request for offsets got the reply of another request");
        };

        let committed =
            topics?.into_iter().flat_map(|topic| topic.partitions).find_map(|it| it.offset);
        match committed {
            Some(committed) => Ok(committed.offset.into()),
            None => Err(Kind::NoOffset.because("the group has no offset in this queue")),
        }
    }
}
