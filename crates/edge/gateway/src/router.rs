//! Finds the node for a request, and follows the request's partition through a change of leader.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::OFFSETS_TOPIC;
use broker::{NodeId, TopicId};
use env::clock::{sleep, timeout};
use link::{CallError, Link, NodeEpoch, Rejection, Request, Signal, SignalReader};

use crate::error::{Kind, Result, unavailable};
use crate::leader::{self, RequestHandler};
use crate::limits::{CALL_TIME_MAX, SIGNAL_BYTES_MAX};
use crate::relays::Relays;
use crate::stored::TopicAndPartition;

/// The first backoff before a retry. Each further one is twice as long.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// The longest backoff before a retry. A request in flight also checks this often for a new leader.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// A [`Request`] whose handler can fail with the gateway's errors.
pub trait Rpc: Request<Response = Result<Self::Reply>> {
    /// What a successful call returns.
    type Reply: Send;
}

impl<T: Send, R: Request<Response = Result<T>>> Rpc for R {
    type Reply = T;
}

/// The deadlines of a request, on the monotonic clock.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestDeadlines {
    /// An attempt times out at this time.
    #[deprecated = "RN:pub:5223619:until:attempt_deadline"]
    pub until: Duration,
    /// No further attempt begins after this.
    #[deprecated = "RN:pub:3206619:retries_until:retry_deadline"]
    pub retries_until: Duration,
}

impl RequestDeadlines {
    /// The request is retried until its caller leaves, also if the replicas do not respond.
    #[deprecated = "RN:pub:9170770:ENDLESS:UNLIMITED"]
    pub const ENDLESS: RequestDeadlines =
        RequestDeadlines { until: Duration::MAX, retries_until: Duration::MAX };

    pub(crate) fn is_unlimited(self) -> bool {
        self.until == Duration::MAX
    }
}

/// Sends requests to any node, with a node's permissions.
pub struct Router {
    pub(crate) local: Arc<RequestHandler>,
}

impl Router {
    /// The monotonic clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.local.node.env.clock.monotonic()
    }

    /// Deadlines that end both attempts and retries `timeout` from now.
    #[must_use]
    #[deprecated = "RN:pub:9387144:within:deadlines_after"]
    pub fn within(&self, timeout: Duration) -> RequestDeadlines {
        let deadline = self.now() + timeout;
        RequestDeadlines { until: deadline, retries_until: deadline }
    }

    /// The link to all nodes, including this one.
    #[must_use]
    pub fn link(&self) -> &Arc<Link> {
        self.local.node.link()
    }

    /// The memory for messages that a handler returns to another node.
    #[must_use]
    #[deprecated = "RN:pub:8016736:relays:response_pools"]
    pub fn relays(&self) -> &Relays {
        &self.local.response_pools
    }

    /// [`Link::serve`] for a handler that needs nothing but its request. Every node must serve all requests that any node sends.
    pub fn serve<S, R, F>(&self, server: &Arc<S>, handler: fn(Arc<S>, R) -> F)
    where
        S: Send + Sync + 'static,
        R: Request,
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.link().serve(server, move |server, request, _| handler(server, request));
    }

    /// Registers a receiver for the one-way messages (signals) with this name from the cluster's registered nodes.
    ///
    /// Calls `new_reader` once for each batch of signals that arrives from a node.
    #[deprecated = "RN:pub:9736665:receive:receive_signals"]
    pub fn receive<S: Send + Sync + 'static>(
        &self,
        name: &str,
        server: &Arc<S>,
        new_reader: fn(Arc<S>, NodeId) -> SignalReader,
    ) {
        let server = Arc::downgrade(server);
        let node = Arc::downgrade(&self.local.node);
        self.link().receive(name, move |sender| {
            node.upgrade()?.image().broker(sender)?;
            Some(new_reader(server.upgrade()?, sender))
        });
    }

    /// Sends a one-way message (signal) to a node. Returns how many bytes are queued for the node, or `None` if the queue is full.
    ///
    /// A signal that `may_be_lost` can use only half of the queue.
    #[deprecated = "RN:pub:5482263:signal:send_signal"]
    pub fn signal(&self, node: NodeId, signal: &impl Signal, may_be_lost: bool) -> Option<usize> {
        let backlog_max = if may_be_lost { SIGNAL_BYTES_MAX / 2 } else { SIGNAL_BYTES_MAX };
        self.link().signal(node, signal, backlog_max)
    }

    /// Sends a request to a node, without retries.
    #[deprecated = "RN:pub:7983010:at_node:call_node"]
    pub async fn at_node<R: Rpc>(
        &self,
        node: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply> {
        self.link().call(node, request, timeout).await?
    }

    /// Sends a request to the leader of a partition, and retries through a failover.
    #[deprecated = "RN:pub:2125388:at_leader:call_leader"]
    pub async fn at_leader<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        self.at_leader_then(topic_partition, request, request, deadlines).await
    }

    /// Like [`Router::at_leader`], but every retry sends `retry` instead of `first`. They differ if the request must change once an earlier attempt may have taken effect.
    #[deprecated = "RN:pub:5381243:at_leader_then:call_leader_with_retry_request"]
    pub async fn at_leader_then<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        first: &R,
        retry: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        self.call_with_retries(
            topic_partition,
            [first, retry],
            deadlines,
            self.link().epoch(),
            &|| Ok(()),
        )
        .await
    }

    /// Like [`Router::at_leader`], for a request that has arrived from its client in the node epoch `epoch`. Calls `precondition` before each attempt, and stops at its error.
    #[deprecated = "RN:pub:7518383:repeat:call_leader_with_precondition"]
    pub async fn repeat<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
        precondition: impl Fn() -> Result<()> + Sync,
    ) -> Result<R::Reply> {
        self.call_with_retries(topic_partition, [request, request], deadlines, epoch, &precondition)
            .await
    }

    /// Fails permanently once the cluster has fenced this node, which ends its `epoch`.
    pub fn require_epoch(&self, epoch: NodeEpoch) -> Result<()> {
        Kind::Unavailable.unless(epoch.is_current(self.link().epoch()), Rejection::StaleEpoch)
    }

    /// Fails once a topic is deleted. Its name could lead to a new topic.
    pub(crate) fn require_topic_exists(&self, topic: TopicId) -> Result<()> {
        let exists = self.local.node.image().topic_by_id(topic).is_some();
        Kind::NoTopic.unless(exists, "The topic was deleted.")
    }

    /// Sends `first` to the leader of a partition, and then `retry` with exponential backoff while the partition is unavailable.
    ///
    /// `precondition` runs before each attempt. A write also fails if this node has been fenced since `epoch`.
    async fn call_with_retries<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        [first, retry]: [&R; 2],
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
        precondition: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<R::Reply> {
        let mut request = first;
        let mut backoff = BACKOFF_MIN;
        loop {
            let effect = request.effect();
            // Check for a network partition before the epoch: a node regains contact only after it has learned that it was fenced.
            let is_write_without_quorum = effect.needs_epoch() && self.local.node.is_cut_off();
            if effect.needs_epoch() {
                self.require_epoch(epoch)?;
            }
            precondition()?;

            let error = match self.current_leader(topic_partition) {
                _ if is_write_without_quorum => {
                    unavailable("the node cannot reach a majority of the cluster")
                }
                Ok(leader) => match self
                    .call_leader_once(topic_partition, leader, request, deadlines, epoch)
                    .await
                {
                    Err(error) if retry.effect().may_repeat() => error,
                    outcome => return outcome,
                },
                Err(error) => error,
            };
            if !error.is(Kind::Unavailable) || self.now() + backoff >= deadlines.retries_until {
                return Err(error);
            }

            sleep(backoff).await;
            request = retry;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// Sends a request to the coordinator of a group. Creates the offsets topic if it does not exist.
    #[deprecated = "RN:pub:2174479:at_coordinator:call_coordinator"]
    pub async fn at_coordinator<R: Rpc>(
        &self,
        group: &str,
        request: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        if leader::find_topic(&self.local.node, OFFSETS_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = self.local.replicas.auto_create(OFFSETS_TOPIC).await;
        }

        let offsets_partition = self.local.drivers.groups.partition_of(group);
        let offsets_partition =
            offsets_partition.ok_or_else(|| unavailable("the group has no coordinator yet"))?;
        self.at_leader(&(OFFSETS_TOPIC.into(), offsets_partition), request, deadlines).await
    }

    /// Makes one attempt at the partition's current leader. Fails at the deadline, or as soon as another node leads.
    async fn call_leader_once<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        leader: NodeId,
        request: &R,
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
    ) -> Result<R::Reply> {
        // Each attempt of an endless request has a deadline too. That request is then retried.
        let is_endless = deadlines.is_unlimited();
        let now = self.now();
        let deadline = if is_endless { now + CALL_TIME_MAX } else { deadlines.until };
        let timeout_kind = if is_endless { Kind::Unavailable } else { Kind::TimedOut };
        let timeout_error =
            || timeout_kind.because("the replicas of the partition did not answer in time");

        let validity = self.link().validity_in(epoch, deadline.saturating_sub(now));
        let mut response = pin!(self.link().send(leader, request, validity));
        let mut leader_check_interval = BACKOFF_MAX.min(deadline.saturating_sub(now));
        loop {
            match timeout(leader_check_interval, &mut response).await {
                Some(Ok(outcome)) => return outcome,
                Some(Err(CallError::OutcomeUnknown(link::Cause::Aborted(Rejection::Expired)))) => {
                    return Err(timeout_error());
                }
                Some(Err(CallError::Rejected(Rejection::Expired))) if self.now() >= deadline => {
                    return Err(timeout_error());
                }
                Some(Err(error)) => return Err(error.into()),
                None => {
                    leader_check_interval = BACKOFF_MAX.min(deadline.saturating_sub(self.now()));
                }
            }

            if leader_check_interval.is_zero() {
                return Err(timeout_error());
            }
            let is_same_leader = self.current_leader(topic_partition)? == leader;
            Kind::Unavailable.unless(is_same_leader, "the partition has a new leader")?;
        }
    }

    /// The node that leads a partition, according to this node's metadata.
    fn current_leader(&self, topic_partition: &TopicAndPartition) -> Result<NodeId> {
        let (topic, partition_index) = topic_partition;
        let topic = leader::find_topic(&self.local.node, topic)?;
        let partition = topic
            .partition(*partition_index)
            .ok_or_else(|| Kind::Invalid.because("the topic has no such queue"))?;
        partition.leader.ok_or_else(|| unavailable("the partition has no leader"))
    }
}
