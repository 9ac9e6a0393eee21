//! Lists, describes and deletes groups, and manages their committed offsets.

use records::{LeaderEpoch, Offset};
use wire::messages::consumer_protocol::ConsumerProtocolAssignment;
use wire::messages::delete_groups::DeleteGroupsRequest;
use wire::messages::describe_groups::{DescribeGroupsRequest, DescribedGroupMember};
use wire::messages::list_groups::ListGroupsRequest;
use wire::{ErrorCode, Request};

use super::description::{GroupDescription, GroupKind, GroupMember, group_subject};
use super::group_kinds;
use super::group_offsets::{self, CommittedOffset, Committer, OffsetStability, OffsetToCommit};
use super::{Admin, TargetNode, check_error_code, missing_in_response};
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// A group, as listed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupListing {
    /// Name of the group.
    pub id: String,
    /// Protocol type: `consumer`, `connect` or another; empty for a group that has only offsets.
    pub protocol_type: String,
    /// State, if the broker reports it.
    pub state: Option<String>,
    /// `classic`, `consumer` or `share`, if the broker reports it.
    pub kind: Option<String>,
    /// Node id of the coordinator.
    pub coordinator: i32,
}

impl GroupListing {
    /// Whether it is a share group.
    #[must_use]
    pub fn is_share(&self) -> bool {
        self.kind
            .as_ref()
            .is_some_and(|kind| kind.eq_ignore_ascii_case("share"))
    }
}

impl Admin {
    /// The groups of all nodes that can be reached, sorted by name.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        self.list_groups_on_brokers(false).await
    }

    /// Lists the groups of all brokers, sorted by name. A live broker that cannot be reached is an
    /// error with `require_all_brokers`, and is skipped without.
    #[env::boxed]
    pub async fn list_groups_on_brokers(
        &self,
        require_all_brokers: bool,
    ) -> Result<Vec<GroupListing>, ClientError> {
        self.cluster.refresh_brokers().await?;
        let nodes = if require_all_brokers {
            Vec::from_iter(self.cluster.info().brokers.iter().map(|broker| broker.id))
        } else {
            Vec::from_iter(
                self.cluster
                    .connect_to_all()
                    .await?
                    .into_iter()
                    .map(|(id, _)| id),
            )
        };

        let mut groups = Vec::new();
        for node in nodes {
            let pending_groups = self.send_with_retries(
                TargetNode::Node(node),
                |_| ListGroupsRequest::default(),
                |response| {
                    let subject = || format!("broker {node}");
                    check_error_code::<ListGroupsRequest>(response.error_code, None, subject)?;
                    Ok(response.groups)
                },
            );
            let non_empty = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
            groups.extend(pending_groups.await?.into_iter().map(|group| GroupListing {
                id: group.group_id.to_string(),
                protocol_type: group.protocol_type.to_string(),
                state: non_empty(&group.group_state),
                kind: non_empty(&group.group_type),
                coordinator: node,
            }));
        }

        groups.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(groups)
    }

    /// Describes a group of any kind, by trying the describe request of each kind in turn. Fails
    /// with `GroupIdNotFound` if the group does not exist.
    #[env::boxed]
    pub async fn describe_group(&self, group_id: &str) -> Result<GroupDescription, ClientError> {
        let is_other_kind = |result: &Result<_, ClientError>| match result {
            Ok(_) => false,
            Err(ClientError::UnsupportedApi { .. }) => true,
            Err(error) => matches!(
                error.code(),
                Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion)
            ),
        };

        // Try ConsumerGroupDescribe first, because Walser's DescribeGroups would describe a
        // consumer group as a classic one.
        let consumer = self.describe_consumer_group(group_id).await;
        if !is_other_kind(&consumer) {
            return consumer;
        }

        let classic = self.describe_classic_group(group_id).await;
        if !is_other_kind(&classic) {
            return classic;
        }

        let mut share_or_streams = self.describe_share_group(group_id).await;
        if is_other_kind(&share_or_streams) {
            share_or_streams = self.describe_streams_group(group_id).await;
        }
        // If no kind matches, report the error of DescribeGroups, which every broker supports.
        if is_other_kind(&share_or_streams) {
            classic
        } else {
            share_or_streams
        }
    }

    /// Describes a group with DescribeGroups. Fails with `GroupIdNotFound` if it does not exist,
    /// also on older brokers.
    async fn describe_classic_group(
        &self,
        group_id: &str,
    ) -> Result<GroupDescription, ClientError> {
        let build_request = |_| DescribeGroupsRequest {
            groups: vec![group_id.into()],
            ..DescribeGroupsRequest::default()
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let Some(group) = response.groups.into_iter().next() else {
                    return Err(missing_in_response::<DescribeGroupsRequest>(group_id));
                };

                let message = group.error_message.as_deref();
                check_error_code::<DescribeGroupsRequest>(group.error_code, message, || {
                    group_subject(group_id)
                })?;
                if *group.group_state == *"Dead" {
                    // Older brokers report a missing group as dead.
                    let code = ErrorCode::GroupIdNotFound;
                    let api = DescribeGroupsRequest::KEY.name();
                    return Err(ClientError::broker(
                        api,
                        group_subject(group_id),
                        code,
                        None,
                    ));
                }

                Ok(GroupDescription {
                    id: group.group_id.to_string(),
                    kind: GroupKind::Classic,
                    state: group.group_state.to_string(),
                    protocol_type: group.protocol_type.to_string(),
                    protocol: group.protocol_data.to_string(),
                    members: group.members.iter().map(classic_member).collect(),
                })
            },
        )
        .await
    }

    /// Deletes a group without members, together with its offsets.
    #[env::boxed]
    pub async fn delete_group(&self, group_id: &str) -> Result<(), ClientError> {
        let build_request = |_| DeleteGroupsRequest {
            groups_names: vec![group_id.into()],
        };
        self.send_with_retries(
            TargetNode::GroupCoordinator(group_id),
            build_request,
            |response| {
                let Some(result) = response.results.into_iter().next() else {
                    return Err(missing_in_response::<DeleteGroupsRequest>(group_id));
                };
                check_error_code::<DeleteGroupsRequest>(result.error_code, None, || {
                    group_subject(group_id)
                })
            },
        )
        .await
    }

    /// Committed offsets of a group, for `topic_partitions` or for all partitions. Partitions
    /// without a committed offset are left out.
    pub async fn group_offsets(
        &self,
        group_id: &str,
        topic_partitions: Option<&[TopicPartition]>,
    ) -> Result<Vec<CommittedOffset>, ClientError> {
        group_offsets::fetch(&self.cluster, group_id, topic_partitions).await
    }

    /// All committed offsets of a group. Waits until no open transaction may change any of them.
    #[env::boxed]
    pub async fn stable_group_offsets(
        &self,
        group_id: &str,
    ) -> Result<Vec<CommittedOffset>, ClientError> {
        group_offsets::fetch_with_stability(
            &self.cluster,
            group_id,
            None,
            OffsetStability::RequireStable,
        )
        .await
    }

    /// Commits offsets that were read from another cluster, with their metadata strings, from
    /// outside the group. Drops their leader epochs, which only have a meaning in the source
    /// cluster.
    #[env::boxed]
    pub async fn copy_group_offsets(
        &self,
        group_id: &str,
        offsets: &[CommittedOffset],
    ) -> Result<(), ClientError> {
        let offsets = Vec::from_iter(offsets.iter().map(|committed| OffsetToCommit {
            topic_partition: committed.topic_partition.clone(),
            offset: committed.offset,
            leader_epoch: LeaderEpoch::NONE,
            metadata: committed.metadata.clone(),
        }));
        group_offsets::commit(&self.cluster, group_id, &Committer::non_member(), &offsets).await
    }

    /// Commits offsets from outside the group, which must have no members.
    #[env::boxed]
    pub async fn set_group_offsets(
        &self,
        group_id: &str,
        offsets: &[(TopicPartition, Offset)],
    ) -> Result<(), ClientError> {
        let offsets: Vec<_> = offsets
            .iter()
            .map(|(topic_partition, offset)| OffsetToCommit {
                topic_partition: topic_partition.clone(),
                offset: *offset,
                leader_epoch: LeaderEpoch::NONE,
                metadata: None,
            })
            .collect();
        group_offsets::commit(&self.cluster, group_id, &Committer::non_member(), &offsets).await
    }
}

/// Converts a member from a DescribeGroups response. It has no partitions if its assignment is not
/// in the consumer protocol's format.
fn classic_member(member: &DescribedGroupMember) -> GroupMember {
    let assignment = ConsumerProtocolAssignment::from_payload(member.member_assignment.clone());
    let assigned = assignment
        .map(|assignment| assignment.assigned_partitions)
        .unwrap_or_default();
    group_kinds::build_member(
        [&member.member_id, &member.client_id, &member.client_host],
        member.group_instance_id.as_ref(),
        assigned
            .iter()
            .map(|topic| (&topic.topic, &topic.partitions)),
    )
}
