//! Describes and lists a managed group.

use super::cluster::ClusterView;
use super::description::{ManagedGroupDescription, MemberDescription};
use super::group::ManagedGroup;
use super::kind::GroupType;
use crate::group::state::GroupState;
use crate::reply::{DescribedMember, GroupDescription, GroupSubscriptions, ListedGroup};
use crate::schema::subscription::encode_subscription;
use std::collections::BTreeSet;
use std::sync::Arc;

impl ManagedGroup {
    /// Describes a consumer, share or streams group and its members. The internal topics of a
    /// streams topology get their computed partition counts.
    pub(crate) fn describe(&self, view: &ClusterView) -> ManagedGroupDescription {
        let mut topology = self.streams.topology.clone();
        let partition_counts = topology.layout(&*view.topics).partition_counts;
        for subtopology in &mut topology.subtopologies {
            for topic in subtopology
                .changelogs
                .iter_mut()
                .chain(&mut subtopology.repartition_sources)
            {
                topic.partitions = partition_counts
                    .get(&topic.name)
                    .copied()
                    .unwrap_or(topic.partitions);
            }
        }

        let members = self.membership.iter().map(|member| MemberDescription {
            id: Arc::clone(&member.id),
            epoch: member.current.epoch,
            profile: member.profile.clone(),
            assigned: member.current.assigned.keys().cloned().collect(),
            target: member.target_assignment.clone(),
            task_offsets: member.task_offsets.clone(),
            task_end_offsets: member.task_end_offsets.clone(),
        });

        ManagedGroupDescription {
            state: self.state(),
            epoch: self.epoch,
            target_epoch: self.target_epoch,
            assignor: match self.group_type {
                GroupType::Consumer => self.preferred_assignor(&view.group_config).name(),
                GroupType::Share => "simple",
                GroupType::Streams => "sticky",
            },
            topology,
            members: members.collect(),
        }
    }

    /// Describes a consumer group (KIP-848) in the terms of the classic protocol, for tools that
    /// know no other.
    pub(crate) fn describe_as_classic(&self, view: &ClusterView) -> GroupDescription {
        let members = self.membership.iter().map(|member| DescribedMember {
            member_id: Arc::clone(&member.id),
            instance_id: member.profile.instance_id.clone(),
            client_id: Arc::clone(&member.profile.client_id),
            client_host: Arc::clone(&member.profile.client_host),
            metadata: encode_subscription(&member.profile.subscription.names).into(),
            assignment: member.classic_assignment(view),
        });
        GroupDescription {
            group_id: self.id.to_string(),
            error: None,
            state: match self.state() {
                GroupState::Assigning => GroupState::PreparingRebalance,
                GroupState::Reconciling => GroupState::CompletingRebalance,
                state => state,
            },
            protocol_type: Some(self.group_type.as_str().into()),
            protocol_name: Some(self.preferred_assignor(&view.group_config).name().into()),
            members: members.collect(),
        }
    }

    /// The group's entry in a `ListGroups` response.
    pub(crate) fn to_listed_group(&self) -> ListedGroup {
        ListedGroup {
            group_id: Arc::clone(&self.id),
            protocol_type: Some(self.group_type.as_str().into()),
            state: self.state(),
            group_type: self.group_type.as_str(),
            members: self.membership.iter().count(),
            subscriptions: GroupSubscriptions::default(),
        }
    }

    /// The topics that each member names.
    pub(crate) fn subscribed_names(&self) -> impl Iterator<Item = BTreeSet<&str>> {
        self.membership.iter().map(|member| {
            member
                .profile
                .subscription
                .names
                .iter()
                .map(|topic| &**topic)
                .collect()
        })
    }
}
