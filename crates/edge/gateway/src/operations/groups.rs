//! Groups and their offsets, at their coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::access::{Action, Resource};
use broker::admin::{DeleteGroup, GroupOffsets, OLD_OFFSETS_TIMEOUT, ResetOffsets};
use broker::groups::OFFSETS_TOPIC;
use client::{Admin, GroupDescription, GroupKind, TopicPartition};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use records::Offset;
use wire::ErrorCode;

use crate::agent::Agent;
use crate::error::{Kind, Result, not_found};
use crate::group_deletion::DeleteGroupAs;
use crate::limits::CALL_TIME_MAX;
use crate::peers::retry_while_unavailable;
use crate::request::Request;
use crate::stored::TopicAndPartition;

/// The committed offset and the lag of each partition. Only share groups have a lag here.
pub type CommittedOffsets = BTreeMap<TopicPartition, (Option<i64>, Option<i64>)>;

impl Agent {
    /// Adds a topic to a share group at its coordinator, so that tools show the group's lag in it.
    #[env::boxed]
    pub async fn register_share_topic(&self, group: Arc<str>, topic: Arc<str>) -> Result<()> {
        self.require_group_read(&group, &topic)?;
        let router = &self.gateway.router;
        let request = Request::RegisterShareTopic {
            group: group.clone(),
            topic,
        };
        router
            .call_coordinator(&group, &request, router.deadlines_after(CALL_TIME_MAX))
            .await
            .map(drop)
    }

    /// Commits one offset of a group without members.
    #[env::boxed]
    pub async fn commit_offset(
        &self,
        group: Arc<str>,
        topic_partition: TopicAndPartition,
        offset: i64,
        timeout: Duration,
    ) -> Result<()> {
        let (topic, _) = &topic_partition;
        self.require_group_read(&group, topic)?;
        let router = &self.gateway.router;
        let request = Request::CommitOffset {
            group: group.clone(),
            topic_partition,
            offset,
        };
        router
            .call_coordinator(&group, &request, router.deadlines_after(timeout))
            .await
            .map(drop)
    }

    /// Fetches a group's committed offset in one partition from its coordinator.
    #[env::boxed]
    pub async fn committed_offset(
        &self,
        group: Arc<str>,
        topic_partition: TopicAndPartition,
        timeout: Duration,
    ) -> Result<i64> {
        self.require_visible(Resource::group(&group))?;
        let (topic, _) = &topic_partition;
        self.require_visible(Resource::topic(topic))?;
        let router = &self.gateway.router;
        let request = Request::FetchOffset {
            group: group.clone(),
            topic_partition,
        };
        Ok(router
            .call_coordinator(&group, &request, router.deadlines_after(timeout))
            .await?
            .offset)
    }

    /// The node that coordinates a group.
    #[must_use]
    pub fn coordinator_of(&self, group: &str) -> Option<NodeId> {
        let offsets_partition = self.gateway.broker.groups().partition_of(group)?;
        self.gateway
            .image()
            .topic(OFFSETS_TOPIC)?
            .partition(offsets_partition)?
            .leader
    }

    /// A group and its offsets, without the topics that the caller may not see. Also returns
    /// whether no topic was left out.
    #[env::boxed]
    pub async fn describe_group(
        &self,
        name: &str,
    ) -> Result<(GroupDescription, CommittedOffsets, bool)> {
        self.require_visible(Resource::group(name))?;
        let (mut group, mut committed) = self.read_group(name).await?;

        let mut is_complete = true;
        let mut check_visible = |topic_partition: &TopicPartition| {
            let is_allowed =
                self.is_allowed(Action::Describe, Resource::topic(&topic_partition.topic));
            is_complete &= is_allowed;
            is_allowed
        };
        committed.retain(|topic_partition, _| check_visible(topic_partition));
        group
            .members
            .iter_mut()
            .for_each(|member| member.partitions.retain(&mut check_visible));
        Ok((group, committed, is_complete))
    }

    /// A group and all its offsets. Checks no permission.
    #[env::boxed]
    async fn read_group(&self, name: &str) -> Result<(GroupDescription, CommittedOffsets)> {
        // Looking for a coordinator would create the offsets topic.
        self.gateway
            .topic(OFFSETS_TOPIC)
            .map_err(|_| not_found("group", name))?;
        let admin = Admin::new(&self.gateway.kafka_clients.connect_to_cluster().await?);
        let group = match admin.describe_group(name).await {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                return Err(not_found("group", name));
            }
            described => described?,
        };

        let committed: CommittedOffsets = if group.kind == GroupKind::Share {
            let start_offsets = admin.share_offsets(name).await?.into_iter();
            start_offsets
                .map(|share_offset| {
                    (
                        share_offset.topic_partition,
                        (Some(share_offset.start_offset.0), share_offset.lag),
                    )
                })
                .collect()
        } else {
            let offsets = admin.group_offsets(name, None).await?.into_iter();
            offsets
                .map(|group_offset| {
                    (
                        group_offset.topic_partition,
                        (Some(group_offset.offset.0), None),
                    )
                })
                .collect()
        };
        Ok((group, committed))
    }

    /// The offsets of a group for the audit log. `None` if they cannot be read in time.
    async fn offsets_before_change(self, name: String) -> Option<GroupOffsets> {
        let committed =
            match env::clock::timeout(OLD_OFFSETS_TIMEOUT, self.read_group(&name)).await? {
                Ok((_, committed)) => committed,
                Err(error) if error.is(Kind::NotFound) => CommittedOffsets::new(),
                Err(_) => return None,
            };
        let offsets = committed
            .iter()
            .filter_map(|(topic_partition, (offset, _lag))| {
                Some((offset_key(topic_partition), (*offset)?))
            });
        Some(offsets.collect())
    }

    /// Resets the committed offsets of an empty consumer group, or the start offsets of an empty
    /// share group.
    #[env::boxed]
    pub async fn reset_group_offsets(
        &self,
        name: &str,
        kind: GroupKind,
        offsets: Vec<(TopicPartition, Offset)>,
    ) -> Result<()> {
        let new_offsets = offsets
            .iter()
            .map(|(topic_partition, offset)| (offset_key(topic_partition), offset.0));
        let reset = ResetOffsets {
            group: name.to_owned(),
            offsets: new_offsets.collect(),
        };

        let (agent, name) = (self.clone(), name.to_owned());
        let commit = async move {
            let admin = Admin::new(&agent.kafka_writer(None).await?);
            match kind {
                GroupKind::Share => admin.set_share_offsets(&name, &offsets).await?,
                _ => admin.set_group_offsets(&name, &offsets).await?,
            }
            Ok(())
        };
        self.execute_reset(reset, commit.boxed()).await
    }

    /// Executes a reset of offsets as the caller. `commit` stores them in the way of the group's
    /// protocol.
    #[env::boxed]
    pub async fn execute_reset(
        &self,
        reset: ResetOffsets,
        commit: BoxFuture<'static, Result<()>>,
    ) -> Result<()> {
        let operation = reset.clone();
        let old_offsets = self.clone().offsets_before_change(reset.group.clone());
        let plan = old_offsets.map(move |old| reset.describe(old.as_ref()));
        self.execute_routed(operation, plan.boxed(), commit).await
    }

    /// Deletes a group without members.
    #[env::boxed]
    pub async fn delete_group(&self, name: &str) -> Result<()> {
        let deletion = DeleteGroup(name.to_owned());
        let operation = deletion.clone();
        let old_offsets = self.clone().offsets_before_change(name.to_owned());
        let plan = old_offsets.map(move |old| deletion.describe(old));

        let agent = self.clone();
        let request = DeleteGroupAs {
            group: name.to_owned(),
            login: self.caller().login().cloned(),
        };
        let apply =
            async move { retry_while_unavailable(|| agent.delete_at_coordinator(&request)).await };
        self.execute_routed(operation, plan.boxed(), apply.boxed())
            .await
    }

    /// Sends the deletion of a group to its coordinator, unless this node has been fenced since the
    /// caller's request arrived.
    #[env::boxed]
    async fn delete_at_coordinator(&self, request: &DeleteGroupAs) -> Result<()> {
        let router = &self.gateway.router;
        router.require_epoch(self.epoch)?;
        let deadlines = router.deadlines_after(CALL_TIME_MAX);
        router
            .call_coordinator(&request.group, request, deadlines)
            .await
    }
}

fn offset_key(topic_partition: &TopicPartition) -> (String, i32) {
    (topic_partition.topic.to_string(), topic_partition.partition)
}
