//! Groups and their offsets, at their coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::access::{Action, Resource};
use broker::groups::OFFSETS_TOPIC;
use client::{Admin, GroupDescription, GroupKind, TopicPartition};
use records::Offset;
use wire::ErrorCode;

use crate::agent::Agent;
use crate::error::{Result, no_such};
use crate::limits::CALL_TIME_MAX;
use crate::request::Request;
use crate::stored::TopicAndPartition;

/// The committed offset and the lag of each partition. Only share groups have a lag here.
pub type CommittedOffsets = BTreeMap<TopicPartition, (Option<i64>, Option<i64>)>;

impl Agent {
    async fn admin(&self) -> Result<Admin> {
        Ok(Admin::new(&self.gateway.peers.cluster().await?))
    }

    /// Makes a group's queues in a topic known to the tools that show lag.
    #[env::boxed]
    pub async fn register(&self, group: Arc<str>, topic: Arc<str>) -> Result<()> {
        self.require_reading(&group, &topic)?;
        let router = &self.gateway.router;
        let task = Request::Register { group: group.clone(), topic };
        router.at_coordinator(&group, &task, router.within(CALL_TIME_MAX)).await.map(drop)
    }

    /// Commits one offset of a group without members.
    #[env::boxed]
    pub async fn commit_offset(
        &self,
        group: Arc<str>,
        place: TopicAndPartition,
        offset: i64,
        within: Duration,
    ) -> Result<()> {
        self.require_reading(&group, &place.0)?;
        let router = &self.gateway.router;
        let task = Request::CommitOffset { group: group.clone(), place, offset };
        router.at_coordinator(&group, &task, router.within(within)).await.map(drop)
    }

    /// One committed offset.
    #[env::boxed]
    pub async fn committed_offset(
        &self,
        group: Arc<str>,
        place: TopicAndPartition,
        within: Duration,
    ) -> Result<i64> {
        self.require_sight(Resource::group(&group))?;
        self.require_sight(Resource::topic(&place.0))?;
        let router = &self.gateway.router;
        let task = Request::FetchOffset { group: group.clone(), place };
        Ok(router.at_coordinator(&group, &task, router.within(within)).await?.offset)
    }

    /// The node that coordinates a group.
    #[must_use]
    pub fn coordinator_of(&self, group: &str) -> Option<NodeId> {
        let shard = self.gateway.broker.groups().partition_of(group)?;
        self.gateway.image().topic(OFFSETS_TOPIC)?.partition(shard)?.leader
    }

    /// A group and its offsets, without the topics that the caller may not see. Also returns whether no topic was left out.
    #[env::boxed]
    pub async fn describe_group(
        &self,
        name: &str,
    ) -> Result<(GroupDescription, CommittedOffsets, bool)> {
        self.require_sight(Resource::group(name))?;
        // Looking for a coordinator would create the offsets topic.
        self.gateway.topic(OFFSETS_TOPIC).map_err(|_| no_such("group", name))?;
        let admin = self.admin().await?;
        let mut group = match admin.describe_group(name).await {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                return Err(no_such("group", name));
            }
            described => described?,
        };

        let mut committed: CommittedOffsets = if group.kind == GroupKind::Share {
            let starts = admin.share_offsets(name).await?.into_iter();
            starts.map(|it| (it.place, (Some(it.start.0), it.lag))).collect()
        } else {
            let offsets = admin.group_offsets(name, None).await?.into_iter();
            offsets.map(|it| (it.place, (Some(it.offset.0), None))).collect()
        };

        let mut is_all = true;
        let mut sees = |place: &TopicPartition| {
            let sees = self.may(Action::Describe, Resource::topic(&place.topic));
            is_all &= sees;
            sees
        };
        committed.retain(|place, _| sees(place));
        group.members.iter_mut().for_each(|member| member.partitions.retain(&mut sees));
        Ok((group, committed, is_all))
    }

    /// Sets the offsets of a group without members, or the starts of its queues.
    #[env::boxed]
    pub async fn reset_group(
        &self,
        name: &str,
        kind: GroupKind,
        offsets: &[(TopicPartition, Offset)],
    ) -> Result<()> {
        self.require(Action::Read, Resource::group(name))?;
        offsets
            .iter()
            .try_for_each(|(place, _)| self.require(Action::Read, Resource::topic(&place.topic)))?;

        let admin = self.admin().await?;
        let outcome = match kind {
            GroupKind::Share => admin.set_share_offsets(name, offsets).await,
            _ => admin.set_group_offsets(name, offsets).await,
        };
        self.gateway.surveyor().note_change(true);
        self.audit("ResetOffsets", name, outcome.map_err(Into::into))
    }

    /// Deletes a group without members.
    #[env::boxed]
    pub async fn delete_group(&self, name: &str) -> Result<()> {
        self.require(Action::Delete, Resource::group(name))?;
        let outcome = self.admin().await?.delete_group(name).await;
        self.gateway.surveyor().note_change(true);
        self.audit("DeleteGroups", name, outcome.map_err(Into::into))
    }
}
