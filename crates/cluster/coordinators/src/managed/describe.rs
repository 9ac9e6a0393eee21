//! Describes and lists a managed group.

use super::cluster::View;
use super::description::{Description, MemberDescription};
use super::group::ManagedGroup;
use super::kind::Kind;
use crate::group::state::GroupState;
use crate::reply::{DescribedMember, GroupDescription, GroupSubscriptions, ListedGroup};
use crate::schema::subscription::encode_subscription;
use std::collections::BTreeSet;
use std::sync::Arc;

impl ManagedGroup {
    /// Describes the group and its members. The internal topics of a Streams topology get their computed partition counts.
    pub(crate) fn describe(&self, view: &View) -> Description {
        let mut topology = self.streams.topology.clone();
        let sizes = topology.layout(&*view.topics).sizes;
        for sub in &mut topology.subtopologies {
            for topic in sub.changelogs.iter_mut().chain(&mut sub.repartition_sources) {
                topic.partitions = sizes.get(&topic.name).copied().unwrap_or(topic.partitions);
            }
        }

        let members = self.roster.iter().map(|member| MemberDescription {
            id: Arc::clone(&member.id),
            epoch: member.progress.epoch,
            profile: member.profile.clone(),
            assigned: member.progress.assigned.keys().cloned().collect(),
            target: member.target.clone(),
            task_offsets: member.task_offsets.clone(),
            task_end_offsets: member.task_end_offsets.clone(),
        });

        Description {
            state: self.state(),
            epoch: self.epoch,
            target_epoch: self.target_epoch,
            assignor: match self.kind {
                Kind::Consumer => self.assignor(&view.rules).name(),
                Kind::Share => "simple",
                Kind::Streams => "sticky",
            },
            topology,
            members: members.collect(),
        }
    }

    /// A consumer group in the terms of the classic protocol, for tools that know no other.
    pub(crate) fn describe_as_classic(&self, view: &View) -> GroupDescription {
        let members = self.roster.iter().map(|member| DescribedMember {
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
            protocol_type: Some(self.kind.as_str().into()),
            protocol_name: Some(self.assignor(&view.rules).name().into()),
            members: members.collect(),
        }
    }

    pub(crate) fn list(&self) -> ListedGroup {
        ListedGroup {
            group_id: Arc::clone(&self.id),
            protocol_type: Some(self.kind.as_str().into()),
            state: self.state(),
            group_type: self.kind.as_str(),
            members: self.roster.iter().count(),
            interests: GroupSubscriptions::default(),
        }
    }

    /// The topics that each member names.
    pub(crate) fn subscribed_names(&self) -> impl Iterator<Item = BTreeSet<&str>> {
        self.roster.iter().map(|it| it.profile.subscription.names.iter().map(|it| &**it).collect())
    }
}
