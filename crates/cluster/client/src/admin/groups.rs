//! Lists, describes and deletes groups, and manages their committed offsets.

use records::{LeaderEpoch, Offset};
use wire::messages::consumer_protocol::ConsumerProtocolAssignment;
use wire::messages::delete_groups::DeleteGroupsRequest;
use wire::messages::describe_groups::{DescribeGroupsRequest, DescribedGroupMember};
use wire::messages::list_groups::ListGroupsRequest;
use wire::{ErrorCode, Request};

use super::description::{GroupDescription, GroupKind, GroupMember, subject};
use super::group_kinds;
use super::group_offsets::{self, CommittedOffset, Committer, NewOffset};
use super::{Admin, TargetNode, check, missing};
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
        self.kind.as_ref().is_some_and(|kind| kind.eq_ignore_ascii_case("share"))
    }
}

impl Admin {
    /// The groups of all nodes that can be reached, sorted by name.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        self.list_groups_of(false).await
    }

    /// Lists the groups, sorted by name. With `every_node`, a live node that cannot be reached is an error.
    #[env::boxed]
    pub async fn list_groups_of(&self, every_node: bool) -> Result<Vec<GroupListing>, ClientError> {
        self.cluster.refresh().await?;
        let nodes = if every_node {
            Vec::from_iter(self.cluster.info().brokers.iter().map(|broker| broker.id))
        } else {
            Vec::from_iter(self.cluster.all().await?.into_iter().map(|(id, _)| id))
        };

        let mut groups = Vec::new();
        for node in nodes {
            let listed = self.ask(
                TargetNode::Node(node),
                |_| ListGroupsRequest::default(),
                |response| {
                    let subject = || format!("broker {node}");
                    check::<ListGroupsRequest>(response.error_code, None, subject)?;
                    Ok(response.groups)
                },
            );
            let non_empty = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
            groups.extend(listed.await?.into_iter().map(|group| GroupListing {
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

    /// Describes a group and its members. Fails with `GroupIdNotFound` if the group does not exist.
    #[env::boxed]
    pub async fn describe_group(&self, id: &str) -> Result<GroupDescription, ClientError> {
        let is_unknown = |found: &Result<_, ClientError>| match found {
            Ok(_) => false,
            Err(ClientError::UnsupportedApi { .. }) => true,
            Err(error) => matches!(
                error.code(),
                Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion)
            ),
        };

        // Try ConsumerGroupDescribe first, because Walser's DescribeGroups would describe a consumer group as a classic one.
        let consumer = self.describe_consumer_group(id).await;
        if !is_unknown(&consumer) {
            return consumer;
        }

        let classic = self.describe_classic_group(id).await;
        if !is_unknown(&classic) {
            return classic;
        }

        let mut found = self.describe_share_group(id).await;
        if is_unknown(&found) {
            found = self.describe_streams_group(id).await;
        }
        if is_unknown(&found) { classic } else { found }
    }

    /// Describes a group with DescribeGroups. Fails with `GroupIdNotFound` if it does not exist, also on older brokers.
    async fn describe_classic_group(&self, id: &str) -> Result<GroupDescription, ClientError> {
        let make = |_| DescribeGroupsRequest {
            groups: vec![id.into()],
            ..DescribeGroupsRequest::default()
        };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let Some(group) = response.groups.into_iter().next() else {
                return Err(missing::<DescribeGroupsRequest>(id));
            };

            let message = group.error_message.as_deref();
            check::<DescribeGroupsRequest>(group.error_code, message, || subject(id))?;
            if *group.group_state == *"Dead" {
                // Older brokers report a missing group as dead.
                let code = ErrorCode::GroupIdNotFound;
                let api = DescribeGroupsRequest::KEY.name();
                return Err(ClientError::broker(api, subject(id), code, None));
            }

            Ok(GroupDescription {
                id: group.group_id.to_string(),
                kind: GroupKind::Classic,
                state: group.group_state.to_string(),
                protocol_type: group.protocol_type.to_string(),
                protocol: group.protocol_data.to_string(),
                members: group.members.iter().map(member).collect(),
            })
        })
        .await
    }

    /// Deletes a group without members, together with its offsets.
    #[env::boxed]
    pub async fn delete_group(&self, id: &str) -> Result<(), ClientError> {
        let make = |_| DeleteGroupsRequest { groups_names: vec![id.into()] };
        self.ask(TargetNode::GroupCoordinator(id), make, |response| {
            let Some(result) = response.results.into_iter().next() else {
                return Err(missing::<DeleteGroupsRequest>(id));
            };
            check::<DeleteGroupsRequest>(result.error_code, None, || subject(id))
        })
        .await
    }

    /// Committed offsets of a group, for `places` or for all partitions. Partitions without a
    /// committed offset are left out.
    pub async fn group_offsets(
        &self,
        id: &str,
        places: Option<&[TopicPartition]>,
    ) -> Result<Vec<CommittedOffset>, ClientError> {
        group_offsets::fetch(&self.cluster, id, places).await
    }

    /// All committed offsets of a group. Waits until no open transaction may change any of them.
    #[env::boxed]
    pub async fn stable_group_offsets(
        &self,
        id: &str,
    ) -> Result<Vec<CommittedOffset>, ClientError> {
        group_offsets::fetch_with(&self.cluster, id, None, true).await
    }

    /// Commits offsets that were read from another cluster, with their metadata strings. Drops their leader epochs, which mean
    /// nothing here.
    #[env::boxed]
    pub async fn copy_group_offsets(
        &self,
        id: &str,
        offsets: &[CommittedOffset],
    ) -> Result<(), ClientError> {
        let offsets = Vec::from_iter(offsets.iter().map(|it| NewOffset {
            place: it.place.clone(),
            offset: it.offset,
            leader_epoch: LeaderEpoch::NONE,
            metadata: it.metadata.clone(),
        }));
        group_offsets::commit(&self.cluster, id, &Committer::outside(), &offsets).await
    }

    /// Commits offsets for a group without members.
    #[env::boxed]
    pub async fn set_group_offsets(
        &self,
        id: &str,
        offsets: &[(TopicPartition, Offset)],
    ) -> Result<(), ClientError> {
        let offsets: Vec<_> = offsets
            .iter()
            .map(|(place, offset)| NewOffset {
                place: place.clone(),
                offset: *offset,
                leader_epoch: LeaderEpoch::NONE,
                metadata: None,
            })
            .collect();
        group_offsets::commit(&self.cluster, id, &Committer::outside(), &offsets).await
    }
}

fn member(member: &DescribedGroupMember) -> GroupMember {
    // Only consumers have assignments in a format known here.
    let assignment = ConsumerProtocolAssignment::from_payload(member.member_assignment.clone());
    let assigned = assignment.map(|assignment| assignment.assigned_partitions).unwrap_or_default();
    group_kinds::member(
        [&member.member_id, &member.client_id, &member.client_host],
        member.group_instance_id.as_ref(),
        assigned.iter().map(|topic| (&topic.topic, &topic.partitions)),
    )
}
