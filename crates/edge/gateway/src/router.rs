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
use crate::relays::ResponsePools;
use crate::stored::TopicAndPartition;

/// The first backoff before a retry. Each further one is twice as long.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// The longest backoff before a retry. A request in flight also checks at most this often for a new
/// leader.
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
    pub attempt_deadline: Duration,
    /// No further attempt begins after this.
    pub retry_deadline: Duration,
}

impl RequestDeadlines {
    /// The request is retried until its caller leaves, also if the replicas do not respond.
    pub const UNLIMITED: RequestDeadlines = RequestDeadlines {
        attempt_deadline: Duration::MAX,
        retry_deadline: Duration::MAX,
    };

    pub(crate) fn is_unlimited(self) -> bool {
        self.attempt_deadline == Duration::MAX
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
    pub fn deadlines_after(&self, timeout: Duration) -> RequestDeadlines {
        let deadline = self.now() + timeout;
        RequestDeadlines {
            attempt_deadline: deadline,
            retry_deadline: deadline,
        }
    }

    /// The link to all nodes, including this one.
    #[must_use]
    pub fn link(&self) -> &Arc<Link> {
        self.local.node.link()
    }

    /// The memory for messages that a handler returns to another node.
    #[must_use]
    pub fn response_pools(&self) -> &ResponsePools {
        &self.local.response_pools
    }

    /// [`Link::serve`] for a handler that needs nothing but its request. Every node must serve all
    /// requests that any node sends.
    pub fn serve<S, R, F>(&self, server: &Arc<S>, handler: fn(Arc<S>, R) -> F)
    where
        S: Send + Sync + 'static,
        R: Request,
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.link()
            .serve(server, move |server, request, _| handler(server, request));
    }

    /// Registers a receiver for the one-way messages (signals) with this name from the cluster's
    /// registered nodes.
    ///
    /// Calls `new_reader` once for each batch of signals that arrives from a node.
    pub fn receive_signals<S: Send + Sync + 'static>(
        &self,
        name: &str,
        server: &Arc<S>,
        new_reader: fn(Arc<S>, NodeId) -> SignalReader,
    ) {
        let server = Arc::downgrade(server);
        let node = Arc::downgrade(&self.local.node);
        self.link().receive_signals(name, move |sender| {
            // Ignore a sender that is not a registered broker.
            node.upgrade()?.image().broker(sender)?;
            Some(new_reader(server.upgrade()?, sender))
        });
    }

    /// Sends a one-way message (signal) to a node. Returns how many bytes are queued for the node,
    /// or `None` if the queue is full.
    ///
    /// A signal that `may_be_lost` can use only half of the queue.
    pub fn send_signal(
        &self,
        node: NodeId,
        signal: &impl Signal,
        may_be_lost: bool,
    ) -> Option<usize> {
        let backlog_max = if may_be_lost {
            SIGNAL_BYTES_MAX / 2
        } else {
            SIGNAL_BYTES_MAX
        };
        self.link().send_signal(node, signal, backlog_max)
    }

    /// Sends a request to a node, without retries.
    pub async fn call_node<R: Rpc>(
        &self,
        node: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply> {
        self.link().call(node, request, timeout).await?
    }

    /// Sends a request to the leader of a partition, and retries through a failover.
    pub async fn call_leader<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        self.call_leader_with_retry_request(topic_partition, request, request, deadlines)
            .await
    }

    /// Like [`Router::call_leader`], but every retry sends `retry` instead of `first`. They differ
    /// if the request must change once an earlier attempt may have taken effect.
    pub async fn call_leader_with_retry_request<R: Rpc>(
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

    /// Sends a request to the leader of a partition, and retries through a failover. It calls
    /// `precondition` before each attempt, and stops at its error.
    ///
    /// `epoch` is this node's epoch when the client's request arrived. A write fails if the node
    /// has been fenced since.
    pub async fn call_leader_with_precondition<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
        precondition: impl Fn() -> Result<()> + Sync,
    ) -> Result<R::Reply> {
        self.call_with_retries(
            topic_partition,
            [request, request],
            deadlines,
            epoch,
            &precondition,
        )
        .await
    }

    /// Fails permanently once the cluster has fenced this node, which ends its `epoch`.
    pub fn require_epoch(&self, epoch: NodeEpoch) -> Result<()> {
        Kind::Unavailable.ensure(epoch.is_current(self.link().epoch()), Rejection::StaleEpoch)
    }

    /// Fails once a topic is deleted. Its name could lead to a new topic.
    pub(crate) fn require_topic_exists(&self, topic: TopicId) -> Result<()> {
        let exists = self.local.node.image().topic_by_id(topic).is_some();
        Kind::NoTopic.ensure(exists, "The topic was deleted.")
    }

    /// Sends `first` to the leader of a partition, and then `retry` with exponential backoff while
    /// the partition is unavailable.
    ///
    /// `precondition` runs before each attempt. A write also fails if this node has been fenced
    /// since `epoch`.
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
            // Check for lost contact to the quorum before checking the epoch. A node regains
            // contact only after it has learned that it was fenced, so in this order no write of a
            // fenced node passes both checks.
            let is_write_without_quorum =
                effect.needs_epoch() && self.local.node.is_cut_off_from_quorum();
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
            if !error.is(Kind::Unavailable) || self.now() + backoff >= deadlines.retry_deadline {
                return Err(error);
            }

            sleep(backoff).await;
            request = retry;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// Sends a request to the coordinator of a group. Creates the offsets topic if it does not
    /// exist.
    pub async fn call_coordinator<R: Rpc>(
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
        self.call_leader(
            &(OFFSETS_TOPIC.into(), offsets_partition),
            request,
            deadlines,
        )
        .await
    }

    /// Makes one attempt at the partition's current leader. Fails at the deadline, or as soon as
    /// another node leads.
    async fn call_leader_once<R: Rpc>(
        &self,
        topic_partition: &TopicAndPartition,
        leader: NodeId,
        request: &R,
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
    ) -> Result<R::Reply> {
        // A request without a deadline still limits each attempt. Its timeout counts as
        // `Unavailable`, so that the caller retries.
        let is_endless = deadlines.is_unlimited();
        let now = self.now();
        let deadline = if is_endless {
            now + CALL_TIME_MAX
        } else {
            deadlines.attempt_deadline
        };
        let timeout_kind = if is_endless {
            Kind::Unavailable
        } else {
            Kind::TimedOut
        };
        let timeout_error =
            || timeout_kind.error("the replicas of the partition did not answer in time");

        // The leader drops the request if it arrives after the deadline, or after this node's epoch
        // has ended.
        let validity = self.link().validity_in(epoch, deadline.saturating_sub(now));
        let mut response = pin!(self.link().send(leader, request, validity));
        // Most responses come before the leader is worth watching.
        let first_wait = BACKOFF_MAX.min(deadline.saturating_sub(now));
        let mut outcome = timeout(first_wait, &mut response).await;
        while outcome.is_none() && self.now() < deadline {
            let is_same_leader = || self.current_leader(topic_partition).ok() == Some(leader);
            let time_left = deadline.saturating_sub(self.now());
            outcome = tokio::select! {
                biased;
                outcome = timeout(time_left, &mut response) => outcome,
                () = Box::pin(self.wait_for_metadata_while(is_same_leader)) => {
                    self.current_leader(topic_partition)?;
                    return Err(unavailable("the partition has a new leader"));
                }
            };
        }

        match outcome {
            Some(Ok(outcome)) => outcome,
            None
            | Some(Err(CallError::OutcomeUnknown(link::FailureCause::Aborted(
                Rejection::Expired,
            )))) => Err(timeout_error()),
            Some(Err(CallError::Rejected(Rejection::Expired))) if self.now() >= deadline => {
                Err(timeout_error())
            }
            Some(Err(error)) => Err(error.into()),
        }
    }

    /// Waits while a condition on this node's metadata holds. It has no timer while the metadata
    /// stands still, so that waiting consumers cost nothing.
    pub(crate) async fn wait_for_metadata_while(&self, condition: impl Fn() -> bool) {
        let quorum = &self.local.node.quorum;
        loop {
            // Read before the check, so that no change is missed.
            let version = quorum.image().version();
            if !condition() {
                return;
            }
            quorum.wait_for_image(version + 1).await;
            if !condition() {
                return;
            }
            // Otherwise each of many changes would wake every waiting consumer.
            sleep(BACKOFF_MAX).await;
        }
    }

    /// The node that leads a partition, according to this node's metadata.
    fn current_leader(&self, topic_partition: &TopicAndPartition) -> Result<NodeId> {
        let (topic, partition_index) = topic_partition;
        let topic = leader::find_topic(&self.local.node, topic)?;
        let partition = topic
            .partition(*partition_index)
            .ok_or_else(|| Kind::Invalid.error("the topic has no such queue"))?;
        partition
            .leader
            .ok_or_else(|| unavailable("the partition has no leader"))
    }
}
