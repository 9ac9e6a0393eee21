//! Leases and settles single messages, reads them by offset, and commits or cancels half and delayed messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::budget::DeliveryReservation;
use broker::queues::{Census, keyed};
use broker::{NodeId, TopicImage};
use messages::owner_of;
use records::Offset;

use crate::agent::Agent;
use crate::error::Result;
use crate::filter::Expression;
use crate::limits::CALL_TIME_MAX;
use crate::request::{Disposition, Position, Request, Source, Start};
use crate::stored::{self, Response, TopicAndPartition, keep};

/// A lease of this length ends soon enough by itself.
const SHORT_LEASE: Duration = Duration::from_secs(60);

/// The parameters of a consumer's request for a lease.
pub struct LeaseOptions {
    /// Identifies the lease.
    pub token: i64,
    /// How long the lease lasts.
    pub time: Duration,
    /// Whether the consumer may hold several messages of one key.
    pub is_sequential: bool,
    /// The maximum number of messages.
    pub count: usize,
    /// The group permanently skips the messages that do not match.
    pub filter: Expression,
}

/// What a producer decides about a message that consumers cannot see yet.
#[derive(Clone, Copy, Debug)]
pub enum ProducerDecision {
    /// A half message becomes visible.
    Commit,
    /// A half message is dropped.
    Rollback,
    /// A delayed message with this time is dropped.
    Recall(i64),
}

impl Agent {
    /// Fails unless the caller may read a topic as a member of a group. `queue` is the group, or one of its keyed queues.
    pub fn require_reading(&self, queue: &str, topic: &str) -> Result<()> {
        self.require(Action::Read, Resource::group(keyed::group_of(queue)))?;
        self.require(Action::Read, Resource::topic(topic))
    }

    async fn at_leader(
        &self,
        place: &TopicAndPartition,
        task: Request,
        within: Duration,
    ) -> Result<Response> {
        self.gateway.router.at_leader(place, &task, self.gateway.router.within(within)).await
    }

    /// Charges the messages of a reply to the caller's fetch quota.
    fn delivered(&self, done: Response) -> Response {
        self.charge(QuotaKind::Fetch, done.messages.iter().map(|it| it.record.len()).sum());
        done
    }

    /// Leases messages from the partitions that a node leads. If `room` cannot hold the messages, releases them
    /// without counting a delivery.
    #[env::boxed]
    pub async fn lease(
        &self,
        node: NodeId,
        source: Source,
        options: LeaseOptions,
        room: &mut DeliveryReservation,
    ) -> Result<Response> {
        self.require_reading(&source.group, &source.topic)?;
        let LeaseOptions { token, time, is_sequential, count, filter } = options;
        let router = &self.gateway.router;
        let group = source.group.clone();
        let topic = source.topic.clone();
        let is_lite = source.lite_topics.is_some();
        let may_dead_letter = self.may_dead_letter(&group);
        let task =
            Request::Lease { source, token, time, is_sequential, may_dead_letter, count, filter };

        // Each lite topic has a queue of its own. Their messages count once they are in an answer.
        if is_lite {
            self.gateway.budget().deliveries().until_room().await;
        }

        let mut done = router.at_node(node, &task, CALL_TIME_MAX).await?;
        if is_lite || done.messages.is_empty() || keep(room, &mut done.messages) {
            if !is_lite && time > SHORT_LEASE {
                for message in &done.messages {
                    let place = (topic.clone(), message.partition);
                    self.hold_lease(&group, &place, message.offset, token, time);
                }
            }
            return Ok(self.delivered(done));
        }

        let releases = done.messages.into_iter().map(|message| {
            let place = (topic.clone(), message.partition);
            let group = group.clone();
            let offset = message.offset;
            let disposition = Disposition::Suspend(Duration::ZERO);
            let task = Request::Settle { place, group, offset, token, disposition };
            async move { router.at_node(node, &task, CALL_TIME_MAX).await }
        });
        Box::pin(futures_util::future::join_all(Vec::from_iter(releases))).await;
        Ok(Response { is_early: true, ..Response::default() })
    }

    /// Reads the messages of an earlier lease again.
    #[env::boxed]
    pub async fn repeat(&self, node: NodeId, source: Source, token: i64) -> Result<Response> {
        self.require_reading(&source.group, &source.topic)?;
        let task = Request::Repeat { source: source.clone(), token };
        let read = || self.gateway.router.at_node(node, &task, CALL_TIME_MAX);
        Ok(self
            .delivered(stored::within(self.room(&source.topic), Response::messages, read).await?))
    }

    /// Ends when a lease may find messages.
    #[env::boxed]
    pub async fn wait(&self, node: NodeId, source: Source) -> Result<()> {
        self.require_reading(&source.group, &source.topic)?;
        self.gateway.router.at_node(node, &Request::Wait { source }, CALL_TIME_MAX).await.map(drop)
    }

    /// Ends or extends the lease of a message, given its offset and token.
    #[env::boxed]
    pub async fn settle(
        &self,
        queue: Arc<str>,
        place: TopicAndPartition,
        offset: i64,
        token: i64,
        disposition: Disposition,
        within: Duration,
    ) -> Result<()> {
        self.require_reading(&queue, &place.0)?;
        if matches!(disposition, Disposition::Reject) {
            self.require_dead_lettering(&queue)?;
        }

        let task = Request::Settle {
            place: place.clone(),
            group: queue.clone(),
            offset,
            token,
            disposition,
        };

        self.at_leader(&place, task, within).await?;
        match disposition {
            Disposition::Renew(time) if time > SHORT_LEASE => {
                self.hold_lease(&queue, &place, offset, token, time);
            }
            Disposition::Postpone(time) | Disposition::Suspend(time) if time > SHORT_LEASE => {
                self.hold_lease(&queue, &place, offset, token.saturating_add(1), time);
            }
            _ => self.gateway.guard().let_go(self.caller(), (&queue, &place, offset)),
        }
        Ok(())
    }

    /// Registers a long lease with the guard, which releases the message if an operator ends the caller's login.
    fn hold_lease(
        &self,
        queue: &Arc<str>,
        place: &TopicAndPartition,
        offset: i64,
        token: i64,
        time: Duration,
    ) {
        self.gateway.guard().hold(self.caller(), (queue, place, offset), time, || {
            let router = Arc::downgrade(&self.gateway.router);
            let group = queue.clone();
            let place = place.clone();
            async move {
                let Some(router) = router.upgrade() else { return };
                let disposition = Disposition::Suspend(Duration::ZERO);
                let task =
                    Request::Settle { place: place.clone(), group, offset, token, disposition };
                let _ =
                    Box::pin(router.at_leader(&place, &task, router.within(CALL_TIME_MAX))).await;
            }
        });
    }

    /// Reads up to `count` messages from an offset on. The offset of the answer is the next one to read.
    ///
    /// `times` holds how long to wait for the first message, and the time limit of the whole call.
    #[env::boxed]
    pub async fn pull(
        &self,
        place: TopicAndPartition,
        offset: i64,
        count: usize,
        filter: Expression,
        times: (Duration, Duration),
    ) -> Result<Response> {
        let (wait, within) = times;
        self.require(Action::Read, Resource::topic(&place.0))?;
        let within = self.throttle(QuotaKind::Fetch, within).await?;
        let wait = wait.min(within * 9 / 10);
        let task = Request::Pull { place: place.clone(), offset, count, filter, wait };
        let read = || self.at_leader(&place, task.clone(), within);
        let done = stored::within(self.room(&place.0), Response::messages, read).await?;

        // The ACLs may have changed during the wait.
        self.require(Action::Read, Resource::topic(&place.0))?;
        Ok(self.delivered(done))
    }

    /// The offset of a position.
    #[env::boxed]
    pub async fn locate(
        &self,
        place: TopicAndPartition,
        at: Position,
        within: Duration,
    ) -> Result<i64> {
        self.require_sight(Resource::topic(&place.0))?;
        let request = Request::Locate { place: place.clone(), at };
        Ok(self.at_leader(&place, request, within).await?.offset)
    }

    /// Sets where a group reads a key.
    #[env::boxed]
    pub async fn seek_key(
        &self,
        group: Arc<str>,
        topic: &TopicImage,
        key: Arc<str>,
        start: Start,
        within: Duration,
    ) -> Result<()> {
        self.require_reading(&group, &topic.name)?;
        let place =
            (topic.name.clone(), client::partition_for_key(key.as_bytes(), topic.partitions.len()));
        self.at_leader(&place, Request::Seek { place: place.clone(), group, key, start }, within)
            .await
            .map(drop)
    }

    /// Stores that a group reads a topic by key.
    #[env::boxed]
    pub async fn mark_keyed(&self, group: &Arc<str>, topic: &TopicImage) -> Result<()> {
        self.require_reading(group, &topic.name)?;
        Ok(self.gateway.broker.queues().mark_keyed(group, topic.id).await?)
    }

    /// Whether a group reads a topic by key.
    #[env::boxed]
    pub async fn is_keyed(&self, group: &Arc<str>, topic: &TopicImage) -> Result<bool> {
        self.require_reading(group, &topic.name)?;
        Ok(self.gateway.broker.queues().is_keyed(group, topic.id).await?)
    }

    /// Counts a group's queues, given their starts and lags. Leaves out those that the caller may not see.
    #[env::boxed]
    pub async fn count_queues(
        &self,
        group: &str,
        mut queues: Vec<(TopicAndPartition, (Offset, i64))>,
    ) -> Result<BTreeMap<TopicAndPartition, Census>> {
        self.require_sight(Resource::group(group))?;
        queues.retain(|(place, _)| self.may(Action::Describe, Resource::topic(&place.0)));
        Ok(self.gateway.broker.queues().count_queues(group, queues).await)
    }

    /// Commits, rolls back or recalls one of the caller's own half or delayed messages, given its offset and id.
    #[env::boxed]
    pub async fn end_hidden(
        &self,
        place: TopicAndPartition,
        offset: i64,
        message_id: &str,
        ending: ProducerDecision,
        within: Duration,
    ) -> Result<()> {
        self.require_change(Action::Write, &place.0)?;
        let message_id = message_id.to_owned();
        let commits = matches!(ending, ProducerDecision::Commit);
        let task = match ending {
            ProducerDecision::Recall(due) => {
                Request::Recall { place: place.clone(), offset, message_id, due }
            }
            ProducerDecision::Commit | ProducerDecision::Rollback => {
                Request::End { place: place.clone(), offset, message_id, commits }
            }
        };

        let task = match self.sender() {
            Some(caller) => Request::Owned { owner: owner_of(caller), task: Box::new(task) },
            _ => task,
        };
        self.at_leader(&place, task, within).await.map(drop)
    }
}
