//! Consumer, share and streams groups, which have their own requests.

use std::sync::Arc;

use records::Offset;
use wire::Str;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest as AlterOffsets, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use wire::messages::consumer_group_describe::ConsumerGroupDescribeRequest as DescribeConsumers;
use wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest as DescribeOffsets, DescribeShareGroupOffsetsRequestGroup,
};
use wire::messages::share_group_describe::ShareGroupDescribeRequest as DescribeShare;
use wire::messages::streams_group_describe::{
    self as streams, StreamsGroupDescribeRequest as DescribeStreams,
};

use super::description::{GUESTS, GroupDescription, GroupKind, GroupMember, subject};
use super::{Admin, TargetNode, check, missing};
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// The progress of a share group in one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareOffset {
    /// Topic and partition.
    pub place: TopicPartition,
    /// All records below this offset are done.
    pub start: Offset,
    /// How many records are not done, if the broker knows.
    pub lag: Option<i64>,
}

impl Admin {
    /// Describes a group with ConsumerGroupDescribe (KIP-848). Fails for a group of another kind.
    pub(super) async fn describe_consumer_group(
        &self,
        id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let make = |_| DescribeConsumers { group_ids: vec![id.into()], ..Default::default() };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let group = response.groups.first().ok_or_else(|| missing::<DescribeConsumers>(id))?;
            check::<DescribeConsumers>(group.error_code, group.error_message.as_deref(), || {
                subject(id)
            })?;

            let members = group.members.iter().map(|described| {
                let topics = described.assignment.topic_partitions.iter();
                let assigned = topics.map(|topic| (&topic.topic_name, &topic.partitions));
                member(
                    [&described.member_id, &described.client_id, &described.client_host],
                    described.instance_id.as_ref(),
                    assigned,
                )
            });

            Ok(GroupKind::Consumer.group(
                id,
                &group.group_state,
                &group.assignor_name,
                members.collect(),
            ))
        })
        .await
    }

    /// Describes a group with ShareGroupDescribe (KIP-932). Fails for a group of another kind.
    pub(super) async fn describe_share_group(
        &self,
        id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let make = |_| DescribeShare { group_ids: vec![id.into()], ..Default::default() };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let group = response.groups.first().ok_or_else(|| missing::<DescribeShare>(id))?;
            check::<DescribeShare>(group.error_code, group.error_message.as_deref(), || {
                subject(id)
            })?;

            let members = group.members.iter().map(|described| {
                let topics = described.assignment.topic_partitions.iter();
                let assigned = topics.map(|topic| (&topic.topic_name, &topic.partitions));
                member(
                    [&described.member_id, &described.client_id, &described.client_host],
                    None,
                    assigned,
                )
            });

            // The broker reports `Empty` while only RocketMQ 5 clients consume, so that Kafka's tools can still reset the group.
            let (state, assignor) = match (&*group.group_state, group.members.is_empty()) {
                ("Empty", false) => ("Stable", GUESTS),
                (state, _) => (state, &*group.assignor_name),
            };
            Ok(GroupKind::Share.group(id, state, assignor, members.collect()))
        })
        .await
    }

    /// Describes a group with StreamsGroupDescribe (KIP-1071). Fails for a group of another kind.
    pub(super) async fn describe_streams_group(
        &self,
        id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let make = |_| DescribeStreams { group_ids: vec![id.into()], ..Default::default() };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let group = response.groups.first().ok_or_else(|| missing::<DescribeStreams>(id))?;
            check::<DescribeStreams>(group.error_code, group.error_message.as_deref(), || {
                subject(id)
            })?;
            let topology = group.topology.as_ref().and_then(|it| it.subtopologies.as_deref());
            let members =
                group.members.iter().map(|it| streams_member(it, topology.unwrap_or_default()));
            Ok(GroupKind::Streams.group(id, &group.group_state, "", members.collect()))
        })
        .await
    }

    /// The topics in which a share group has queues.
    #[env::boxed]
    pub async fn share_topics(&self, id: &str) -> Result<Vec<String>, ClientError> {
        let make = |_| DescribeOffsets {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: id.into(),
                topics: None,
            }],
        };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let group = response.groups.first().ok_or_else(|| missing::<DescribeOffsets>(id))?;
            check::<DescribeOffsets>(group.error_code, group.error_message.as_deref(), || {
                subject(id)
            })?;
            Ok(group.topics.iter().map(|it| it.topic_name.to_string()).collect())
        })
        .await
    }

    /// The start offset and lag of a share group in every partition that it has begun to read.
    #[env::boxed]
    pub async fn share_offsets(&self, id: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let make = |_| DescribeOffsets {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: id.into(),
                topics: None,
            }],
        };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let group = response.groups.first().ok_or_else(|| missing::<DescribeOffsets>(id))?;
            check::<DescribeOffsets>(group.error_code, group.error_message.as_deref(), || {
                subject(id)
            })?;

            let mut offsets = Vec::new();
            for topic in &group.topics {
                for partition in &topic.partitions {
                    let place = TopicPartition::new(&*topic.topic_name, partition.partition_index);
                    check::<DescribeOffsets>(
                        partition.error_code,
                        partition.error_message.as_deref(),
                        || place.to_string(),
                    )?;
                    let start = Offset(partition.start_offset);
                    let lag = (partition.lag >= 0).then_some(partition.lag);
                    offsets.extend((start.0 >= 0).then_some(ShareOffset { place, start, lag }));
                }
            }
            Ok(offsets)
        })
        .await
    }

    /// Sets the start offsets of a share group without members.
    #[env::boxed]
    pub async fn set_share_offsets(
        &self,
        id: &str,
        offsets: &[(TopicPartition, Offset)],
    ) -> Result<(), ClientError> {
        let mut topics = std::collections::BTreeMap::<&str, Vec<_>>::new();
        for (place, offset) in offsets {
            topics.entry(&place.topic).or_default().push(AlterShareGroupOffsetsRequestPartition {
                partition_index: place.partition,
                start_offset: offset.0,
            });
        }

        let topics = topics.into_iter().map(|(name, partitions)| {
            AlterShareGroupOffsetsRequestTopic { topic_name: name.into(), partitions }
        });
        let request = AlterOffsets { group_id: id.into(), topics: topics.collect() };
        let make = |_| request.clone();
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            std::iter::once((response.error_code, &response.error_message))
                .chain(partitions.map(|it| (it.error_code, &it.error_message)))
                .try_for_each(|(code, text)| {
                    check::<AlterOffsets>(code, text.as_deref(), || subject(id))
                })
        })
        .await
    }
}

/// Builds a member without tasks from its ids and its assigned partitions by topic.
pub(super) fn member<'a>(
    [id, client_id, host]: [&Str; 3],
    instance_id: Option<&Str>,
    assigned: impl Iterator<Item = (&'a Str, &'a Vec<i32>)>,
) -> GroupMember {
    let partitions = assigned.flat_map(|(topic, ids)| {
        let topic: Arc<str> = Arc::from(&**topic);
        ids.iter().map(move |id| TopicPartition::new(topic.clone(), *id))
    });
    GroupMember {
        id: id.to_string(),
        instance_id: instance_id.map(ToString::to_string),
        client_id: client_id.to_string(),
        host: host.to_string(),
        partitions: partitions.collect(),
        active_tasks: Vec::new(),
        standby_tasks: Vec::new(),
    }
}

/// Converts a member of a streams group. Its partitions are the source partitions of its active tasks.
fn streams_member(it: &streams::Member, topology: &[streams::Subtopology]) -> GroupMember {
    let streams::Assignment { active_tasks, standby_tasks, warmup_tasks } = &it.assignment;
    let assigned = active_tasks.iter().flat_map(|tasks| {
        let parts = topology.iter().filter(|part| part.subtopology_id == tasks.subtopology_id);
        let topics = parts.flat_map(|part| {
            part.source_topics
                .iter()
                .chain(part.repartition_source_topics.iter().map(|it| &it.name))
        });
        topics.map(|topic| (topic, &tasks.partitions))
    });

    let names = |tasks: &streams::TaskIds| -> Vec<String> {
        tasks.partitions.iter().map(|id| format!("{}_{id}", tasks.subtopology_id)).collect()
    };
    GroupMember {
        active_tasks: active_tasks.iter().flat_map(names).collect(),
        standby_tasks: standby_tasks.iter().chain(warmup_tasks).flat_map(names).collect(),
        ..member([&it.member_id, &it.client_id, &it.client_host], it.instance_id.as_ref(), assigned)
    }
}
