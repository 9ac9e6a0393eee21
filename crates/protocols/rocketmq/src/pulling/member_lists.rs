//! An agent's requests to the member list of a group, and the notifications that follow from them.

use crate::agent::RocketAgent;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::access::{Action, Resource};
use broker::groups::member_list::{Answer, Call, Commit};
use bytes::Bytes;
use futures_util::future::join_all;
use gateway::{Kind, Result, TopicAndPartition, incomplete};

use super::retries::retry_topic_of;
use crate::driver::rpc::{NodeReply, NodeRequest, Notification};
use crate::limits::TELL_WAIT;

impl RocketAgent {
    /// Fails unless the caller may read a topic as a group. The permission on the group covers its retry topic.
    pub fn require_pulling(&self, group: &str, topic: &str) -> Result<()> {
        self.require(Action::Read, Resource::group(group))?;
        if topic == retry_topic_of(group) {
            Ok(())
        } else {
            self.require(Action::Read, Resource::topic(topic))
        }
    }

    /// Sends a call to the member list of a group. If that changes the members, all of them hear of it.
    pub async fn call_member_list(
        &self,
        group: &Arc<str>,
        mut call: Call,
        within: Duration,
    ) -> Result<Answer> {
        let may_read = |topic: &str| {
            topic == retry_topic_of(group) || self.may(Action::Read, Resource::topic(topic))
        };
        let mut is_guest = false;
        match &mut call {
            Call::Members | Call::Filters | Call::Guests => {
                self.require_sight(Resource::group(group))?;
            }
            Call::Leave(..) => {}
            Call::Attend(attendance) => {
                self.require(Action::Read, Resource::group(group))?;
                attendance.filters.retain(|it| may_read(&it.0));
                is_guest = attendance.is_guest;
            }
            Call::Lock(_, queues) | Call::Unlock(_, queues) => {
                self.require(Action::Read, Resource::group(group))?;
                queues.iter().try_for_each(|it| self.require_pulling(group, &it.0))?;
            }
            Call::Commit(commits) => {
                commits.iter().try_for_each(|it| self.require_pulling(group, &it.queue.0))?;
            }
        }

        let router = &self.driver.remote.router;
        let task = NodeRequest::MemberList(group.clone(), call);
        let done = Box::pin(router.at_coordinator(group, &task, router.within(within))).await?;
        let NodeReply::MemberList(mut answer) = done else {
            return Err(incomplete());
        };

        answer
            .filters
            .retain(|it| may_read(&it.0) || self.may(Action::Describe, Resource::topic(&it.0)));
        if answer.is_changed && !is_guest {
            let agent = self.clone();
            let notification = Notification::Changed(group.clone(), answer.fingerprint);
            // A dead node must not hold up the caller.
            env::spawn(async move { agent.notify_all_nodes(notification).await });
        }
        Ok(answer)
    }

    /// The committed offset of a group that pulls, if it has one.
    pub async fn committed_pull_offset(
        &self,
        group: &Arc<str>,
        place: TopicAndPartition,
        within: Duration,
    ) -> Result<Option<i64>> {
        self.require_sight(Resource::group(group))?;
        self.require_sight_of_queue(&place.0)?;
        match Box::pin(self.driver.remote.committed(group, place, within)).await {
            Err(error) if error.is(Kind::NoOffset) => Ok(None),
            offset => offset.map(Some),
        }
    }

    /// Sets the committed offsets of a group, and makes its running members continue from there.
    pub async fn move_group(
        &self,
        group: &Arc<str>,
        commits: Vec<Commit>,
        within: Duration,
    ) -> Result<()> {
        let offsets = commits.iter().map(|it| (it.queue.clone(), it.offset)).collect();
        let outcome = self.call_member_list(group, Call::Commit(commits), within).await;
        self.gateway().surveyor().note_change(true);
        self.audit("ResetOffsets", group, outcome)?;
        self.notify_all_nodes(Notification::Moved(group.clone(), offsets)).await;
        Ok(())
    }

    /// Passes a reply to a requester's connection. Knowing the connection's random number is the permission, because only the consumers of
    /// its requests know it.
    pub async fn reply_to(&self, node: NodeId, connection: u64, bytes: Bytes) -> Result<()> {
        self.pay(broker::access::QuotaKind::Produce, bytes.len()).await;
        let is_delivered = self.gateway().image().is_alive(node)
            && self.notify_node(node, Notification::Reply(connection, bytes)).await;
        Kind::NotFound
            .unless(is_delivered, "the requester is not connected, or does not take its replies")
    }

    async fn notify_all_nodes(&self, notification: Notification) {
        let nodes: Vec<_> =
            self.gateway().image().brokers().filter(|it| !it.fenced).map(|it| it.id).collect();
        join_all(nodes.into_iter().map(|node| self.notify_node(node, notification.clone()))).await;
    }

    async fn notify_node(&self, node: NodeId, notification: Notification) -> bool {
        let router = &self.driver.remote.router;
        let request = NodeRequest::Notify(notification);
        matches!(router.at_node(node, &request, TELL_WAIT).await, Ok(NodeReply::Delivered(true)))
    }
}
