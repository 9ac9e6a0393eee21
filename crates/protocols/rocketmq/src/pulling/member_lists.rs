//! An agent's requests to the member list of a group, and the notifications that follow from them.

use crate::agent::RocketAgent;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::access::{Action, Resource};
use broker::admin::ResetOffsets;
use broker::groups::member_list::{Commit, MemberListRequest, MemberListResponse};
use bytes::Bytes;
use futures_util::future::join_all;
use gateway::{Kind, Result, TopicAndPartition, incomplete_response};

use super::retries::retry_topic_of;
use crate::driver::rpc::{NodeReply, NodeRequest, Notification};
use crate::limits::TELL_WAIT;

impl RocketAgent {
    /// Fails unless the caller may read a topic as a group. The permission on the group covers its
    /// retry topic.
    pub fn authorize_pull(&self, group: &str, topic: &str) -> Result<()> {
        self.require(Action::Read, Resource::group(group))?;
        if topic == retry_topic_of(group) {
            Ok(())
        } else {
            self.require(Action::Read, Resource::topic(topic))
        }
    }

    /// Checks the ACLs for a membership, queue lock or offset commit request of a classic RocketMQ
    /// consumer group, and sends it to the group's coordinator. If the membership changes, all
    /// consumers are told to rebalance.
    ///
    /// Filters of topics that the caller may not see are dropped in both directions.
    pub async fn call_coordinator(
        &self,
        group: &Arc<str>,
        mut call: MemberListRequest,
        timeout: Duration,
    ) -> Result<MemberListResponse> {
        let may_read = |topic: &str| {
            topic == retry_topic_of(group) || self.is_allowed(Action::Read, Resource::topic(topic))
        };
        let mut is_guest = false;
        match &mut call {
            MemberListRequest::Members
            | MemberListRequest::Filters
            | MemberListRequest::Observers => {
                self.require_visible(Resource::group(group))?;
            }
            // A member may always leave, even after it has lost its permissions.
            MemberListRequest::Leave(..) => {}
            MemberListRequest::Register(registration) => {
                self.require(Action::Read, Resource::group(group))?;
                registration.filters.retain(|(topic, _)| may_read(topic));
                is_guest = registration.is_observer;
            }
            MemberListRequest::Lock(_, queues) | MemberListRequest::Unlock(_, queues) => {
                self.require(Action::Read, Resource::group(group))?;
                queues
                    .iter()
                    .try_for_each(|(topic, _)| self.authorize_pull(group, topic))?;
            }
            MemberListRequest::Commit(commits) => {
                commits
                    .iter()
                    .try_for_each(|commit| self.authorize_pull(group, &commit.queue.0))?;
            }
        }

        let router = &self.driver.internal_client.router;
        let request = NodeRequest::MemberList(group.clone(), call);
        let reply =
            Box::pin(router.call_coordinator(group, &request, router.deadlines_after(timeout)))
                .await?;
        let NodeReply::MemberList(mut response) = reply else {
            return Err(incomplete_response());
        };

        response.filters.retain(|(topic, _)| {
            may_read(topic) || self.is_allowed(Action::Describe, Resource::topic(topic))
        });
        // A guest is a gRPC consumer that is listed only for admin tools, so it causes no
        // rebalance.
        if response.is_changed && !is_guest {
            let agent = self.clone();
            let notification = Notification::MembersChanged(group.clone(), response.fingerprint);
            // A dead node must not hold up the caller.
            env::spawn(async move { agent.notify_all_nodes(notification).await });
        }
        Ok(response)
    }

    /// Returns a classic consumer group's committed offset in a partition, or `None` if it has
    /// none.
    pub async fn committed_pull_offset(
        &self,
        group: &Arc<str>,
        topic_partition: TopicAndPartition,
        timeout: Duration,
    ) -> Result<Option<i64>> {
        self.require_visible(Resource::group(group))?;
        self.require_topic_visible(&topic_partition.0)?;
        match Box::pin(self.driver.internal_client.committed_offset(
            group,
            topic_partition,
            timeout,
        ))
        .await
        {
            Err(error) if error.is(Kind::NoOffset) => Ok(None),
            offset => offset.map(Some),
        }
    }

    /// Resets the committed offsets of a group, and makes its running consumers continue from
    /// there.
    pub async fn reset_group_offsets(
        &self,
        group: &Arc<str>,
        commits: Vec<Commit>,
        timeout: Duration,
    ) -> Result<()> {
        let new_offsets = commits.iter().map(|commit| {
            let (topic, partition) = &commit.queue;
            ((topic.to_string(), *partition), commit.offset)
        });
        let reset = ResetOffsets {
            group: group.to_string(),
            offsets: new_offsets.collect(),
        };

        let (agent, group) = (self.clone(), group.clone());
        let commit = async move {
            let offsets = commits
                .iter()
                .map(|commit| (commit.queue.clone(), commit.offset))
                .collect();
            agent
                .call_coordinator(&group, MemberListRequest::Commit(commits), timeout)
                .await?;
            agent
                .notify_all_nodes(Notification::OffsetsReset(group, offsets))
                .await;
            Ok(())
        };
        self.execute_reset(reset, Box::pin(commit)).await
    }

    /// Delivers a reply of RocketMQ's request-reply messaging to the requester's connection on
    /// `node`. Fails if that connection is gone or cannot take it.
    ///
    /// No ACL applies: the connection id is random, and only the consumers of the request know it.
    pub async fn send_reply(&self, node: NodeId, connection_id: u64, bytes: Bytes) -> Result<()> {
        self.charge_quota_and_wait(broker::access::QuotaKind::Produce, bytes.len())
            .await;
        let is_delivered = self.gateway().image().is_alive(node)
            && self
                .notify_node(node, Notification::Reply(connection_id, bytes))
                .await;
        Kind::NotFound.ensure(
            is_delivered,
            "the requester is not connected, or does not take its replies",
        )
    }

    /// Sends a notification about a consumer group to all live nodes, which pass it on to their
    /// clients.
    async fn notify_all_nodes(&self, notification: Notification) {
        let nodes: Vec<_> = self
            .gateway()
            .image()
            .brokers()
            .filter(|broker| !broker.fenced)
            .map(|broker| broker.id)
            .collect();
        join_all(
            nodes
                .into_iter()
                .map(|node| self.notify_node(node, notification.clone())),
        )
        .await;
    }

    /// Returns whether a client on that node got the notification.
    async fn notify_node(&self, node: NodeId, notification: Notification) -> bool {
        let router = &self.driver.internal_client.router;
        let request = NodeRequest::Notify(notification);
        matches!(
            router.call_node(node, &request, TELL_WAIT).await,
            Ok(NodeReply::Delivered(true))
        )
    }
}
