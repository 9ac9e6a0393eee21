//! The tasks at the coordinator of a group. Offsets are those that Kafka consumers commit.

use std::sync::Arc;

use broker::groups::{
    CommitOffsets, CommitPartition, CommitTopic, FetchOffsets, GroupReply, GroupRequest,
    ShareChange, ShareTopic, TopicPartitions,
};
use records::{LeaderEpoch, Offset};

use super::Leader;
use crate::error::{Kind, Result};
use crate::stored::{Place, Response};

impl Leader {
    pub(super) async fn register(&self, group: Arc<str>, name: Arc<str>) -> Result<Response> {
        let topic = super::topic(&self.node, &name)?;
        let groups = &self.drivers.groups;
        let id = topic.id.0.into_bytes();
        let partitions = topic.partitions.len().try_into().unwrap_or(i32::MAX);
        let known = groups.share_topics(&group, ShareChange::None).await;

        if !known.is_ok_and(|known| known.topics.iter().any(|it| it.id == id)) {
            groups
                .share_topics(&group, ShareChange::Add(vec![ShareTopic::new(id, name, partitions)]))
                .await?;
        }
        Ok(Response::default())
    }

    pub(super) async fn commit_offset(
        &self,
        group: Arc<str>,
        (topic, partition): Place,
        offset: i64,
    ) -> Result<Response> {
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
        error.map_or(Ok(offset.into()), |error| Err(error.into()))
    }

    pub(super) async fn fetch_offset(
        &self,
        group: Arc<str>,
        (topic, partition): Place,
    ) -> Result<Response> {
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
        Ok(committed
            .ok_or_else(|| Kind::NoOffset.because("the group has no offset in this queue"))?
            .offset
            .into())
    }
}
