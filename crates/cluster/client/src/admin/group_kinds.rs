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

use super::description::{
    GroupDescription, GroupKind, GroupMember, ROCKETMQ_PROTOCOL, group_subject,
};
use super::{Admin, TargetNode, check_error_code, missing_in_response};
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// The progress of a share group in one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareOffset {
    /// Topic and partition.
    pub topic_partition: TopicPartition,
    /// All records below this offset are done.
    pub start_offset: Offset,
    /// How many records are not done, if the broker knows.
    pub lag: Option<i64>,
}

impl Admin {
    /// Describes a group with ConsumerGroupDescribe (KIP-848). Fails for a group of another kind.
    pub(super) async fn describe_consumer_group(
        &self,
        group_id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let build_request = |_| DescribeConsumers {
            group_ids: vec![group_id.into()],
            ..Default::default()
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let group = response
                    .groups
                    .first()
                    .ok_or_else(|| missing_in_response::<DescribeConsumers>(group_id))?;
                check_error_code::<DescribeConsumers>(
                    group.error_code,
                    group.error_message.as_deref(),
                    || group_subject(group_id),
                )?;

                let members = group.members.iter().map(|described| {
                    let topics = described.assignment.topic_partitions.iter();
                    let assigned = topics.map(|topic| (&topic.topic_name, &topic.partitions));
                    build_member(
                        [
                            &described.member_id,
                            &described.client_id,
                            &described.client_host,
                        ],
                        described.instance_id.as_ref(),
                        assigned,
                    )
                });

                Ok(GroupKind::Consumer.description(
                    group_id,
                    &group.group_state,
                    &group.assignor_name,
                    members.collect(),
                ))
            },
        )
        .await
    }

    /// Describes a group with ShareGroupDescribe (KIP-932). Fails for a group of another kind.
    pub(super) async fn describe_share_group(
        &self,
        group_id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let build_request = |_| DescribeShare {
            group_ids: vec![group_id.into()],
            ..Default::default()
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let group = response
                    .groups
                    .first()
                    .ok_or_else(|| missing_in_response::<DescribeShare>(group_id))?;
                check_error_code::<DescribeShare>(
                    group.error_code,
                    group.error_message.as_deref(),
                    || group_subject(group_id),
                )?;

                let members = group.members.iter().map(|described| {
                    let topics = described.assignment.topic_partitions.iter();
                    let assigned = topics.map(|topic| (&topic.topic_name, &topic.partitions));
                    build_member(
                        [
                            &described.member_id,
                            &described.client_id,
                            &described.client_host,
                        ],
                        None,
                        assigned,
                    )
                });

                // RocketMQ 5 clients also consume through share groups. With only such members, the
                // broker reports `Empty`, so that Kafka's tools can still reset the group. Report
                // the real state here.
                let (state, assignor) = match (&*group.group_state, group.members.is_empty()) {
                    ("Empty", false) => ("Stable", ROCKETMQ_PROTOCOL),
                    (state, _) => (state, &*group.assignor_name),
                };
                Ok(GroupKind::Share.description(group_id, state, assignor, members.collect()))
            },
        )
        .await
    }

    /// Describes a group with StreamsGroupDescribe (KIP-1071). Fails for a group of another kind.
    pub(super) async fn describe_streams_group(
        &self,
        group_id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let build_request = |_| DescribeStreams {
            group_ids: vec![group_id.into()],
            ..Default::default()
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let group = response
                    .groups
                    .first()
                    .ok_or_else(|| missing_in_response::<DescribeStreams>(group_id))?;
                check_error_code::<DescribeStreams>(
                    group.error_code,
                    group.error_message.as_deref(),
                    || group_subject(group_id),
                )?;
                let topology = group
                    .topology
                    .as_ref()
                    .and_then(|topology| topology.subtopologies.as_deref());
                let members = group
                    .members
                    .iter()
                    .map(|described| streams_member(described, topology.unwrap_or_default()));
                // Streams groups report no assignor.
                Ok(GroupKind::Streams.description(
                    group_id,
                    &group.group_state,
                    "",
                    members.collect(),
                ))
            },
        )
        .await
    }

    /// Lists the topics for which a share group has offsets.
    #[env::boxed]
    pub async fn share_topics(&self, group_id: &str) -> Result<Vec<String>, ClientError> {
        let build_request = |_| DescribeOffsets {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: group_id.into(),
                // `None` requests all topics.
                topics: None,
            }],
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let group = response
                    .groups
                    .first()
                    .ok_or_else(|| missing_in_response::<DescribeOffsets>(group_id))?;
                check_error_code::<DescribeOffsets>(
                    group.error_code,
                    group.error_message.as_deref(),
                    || group_subject(group_id),
                )?;
                Ok(group
                    .topics
                    .iter()
                    .map(|topic| topic.topic_name.to_string())
                    .collect())
            },
        )
        .await
    }

    /// The start offset and lag of a share group in every partition that it has begun to read.
    #[env::boxed]
    pub async fn share_offsets(&self, group_id: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let build_request = |_| DescribeOffsets {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: group_id.into(),
                topics: None,
            }],
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let group = response
                    .groups
                    .first()
                    .ok_or_else(|| missing_in_response::<DescribeOffsets>(group_id))?;
                check_error_code::<DescribeOffsets>(
                    group.error_code,
                    group.error_message.as_deref(),
                    || group_subject(group_id),
                )?;

                let mut offsets = Vec::new();
                for topic in &group.topics {
                    for partition in &topic.partitions {
                        let topic_partition =
                            TopicPartition::new(&*topic.topic_name, partition.partition_index);
                        check_error_code::<DescribeOffsets>(
                            partition.error_code,
                            partition.error_message.as_deref(),
                            || topic_partition.to_string(),
                        )?;
                        let start = Offset(partition.start_offset);
                        let lag = (partition.lag >= 0).then_some(partition.lag);
                        // A negative start offset means that the group has not read the partition
                        // yet.
                        offsets.extend((start.0 >= 0).then_some(ShareOffset {
                            topic_partition,
                            start_offset: start,
                            lag,
                        }));
                    }
                }
                Ok(offsets)
            },
        )
        .await
    }

    /// Sets the start offsets of a share group, which must have no members. Fails with the first
    /// error of the group or of any partition.
    #[env::boxed]
    pub async fn set_share_offsets(
        &self,
        group_id: &str,
        offsets: &[(TopicPartition, Offset)],
    ) -> Result<(), ClientError> {
        let mut topics = std::collections::BTreeMap::<&str, Vec<_>>::new();
        for (topic_partition, offset) in offsets {
            topics.entry(&topic_partition.topic).or_default().push(
                AlterShareGroupOffsetsRequestPartition {
                    partition_index: topic_partition.partition,
                    start_offset: offset.0,
                },
            );
        }

        let topics =
            topics
                .into_iter()
                .map(|(name, partitions)| AlterShareGroupOffsetsRequestTopic {
                    topic_name: name.into(),
                    partitions,
                });
        let request = AlterOffsets {
            group_id: group_id.into(),
            topics: topics.collect(),
        };
        let build_request = |_| request.clone();
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let partitions = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partitions);
                std::iter::once((response.error_code, &response.error_message))
                    .chain(
                        partitions
                            .map(|partition| (partition.error_code, &partition.error_message)),
                    )
                    .try_for_each(|(code, text)| {
                        check_error_code::<AlterOffsets>(code, text.as_deref(), || {
                            group_subject(group_id)
                        })
                    })
            },
        )
        .await
    }
}

/// Builds a member without tasks from its ids and its assigned partitions by topic.
pub(super) fn build_member<'a>(
    [id, client_id, host]: [&Str; 3],
    instance_id: Option<&Str>,
    assigned: impl Iterator<Item = (&'a Str, &'a Vec<i32>)>,
) -> GroupMember {
    let partitions = assigned.flat_map(|(topic, partition_indexes)| {
        let topic: Arc<str> = Arc::from(&**topic);
        partition_indexes
            .iter()
            .map(move |index| TopicPartition::new(topic.clone(), *index))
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

/// Converts a member from a StreamsGroupDescribe response. Its partitions are the source partitions
/// of its active tasks. Warm-up tasks count as standby tasks.
fn streams_member(described: &streams::Member, topology: &[streams::Subtopology]) -> GroupMember {
    let streams::Assignment {
        active_tasks,
        standby_tasks,
        warmup_tasks,
    } = &described.assignment;
    let assigned = active_tasks.iter().flat_map(|tasks| {
        let subtopologies = topology
            .iter()
            .filter(|subtopology| subtopology.subtopology_id == tasks.subtopology_id);
        let topics = subtopologies.flat_map(|subtopology| {
            subtopology.source_topics.iter().chain(
                subtopology
                    .repartition_source_topics
                    .iter()
                    .map(|topic| &topic.name),
            )
        });
        topics.map(|topic| (topic, &tasks.partitions))
    });

    let task_names = |tasks: &streams::TaskIds| -> Vec<String> {
        tasks
            .partitions
            .iter()
            .map(|id| format!("{}_{id}", tasks.subtopology_id))
            .collect()
    };
    GroupMember {
        active_tasks: active_tasks.iter().flat_map(task_names).collect(),
        standby_tasks: standby_tasks
            .iter()
            .chain(warmup_tasks)
            .flat_map(task_names)
            .collect(),
        ..build_member(
            [
                &described.member_id,
                &described.client_id,
                &described.client_host,
            ],
            described.instance_id.as_ref(),
            assigned,
        )
    }
}
