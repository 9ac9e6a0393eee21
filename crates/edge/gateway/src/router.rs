//! Finds the node for a request, and follows the request's partition through a change of leader.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::OFFSETS_TOPIC;
use broker::{NodeId, TopicId};
use env::clock::{sleep, timeout};
use link::{CallError, Link, NodeEpoch, Rejection, Request, Signal, SignalReader};

use crate::error::{Kind, Result, unavailable};
use crate::leader::{self, Leader};
use crate::limits::{CALL_TIME_MAX, SIGNAL_BYTES_MAX};
use crate::relays::Relays;
use crate::stored::TopicAndPartition;

/// The first pause before a retry. Each further pause is twice as long.
const RETRY_MIN: Duration = Duration::from_millis(5);
/// The longest pause before a retry. A request in flight also checks this often for a new leader.
const RETRY_MAX: Duration = Duration::from_millis(200);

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
    pub until: Duration,
    /// No further attempt begins after this.
    pub retries_until: Duration,
}

impl RequestDeadlines {
    /// The request is retried until its caller leaves, also if the replicas do not answer.
    pub const ENDLESS: RequestDeadlines =
        RequestDeadlines { until: Duration::MAX, retries_until: Duration::MAX };

    pub(crate) fn is_endless(self) -> bool {
        self.until == Duration::MAX
    }
}

/// Sends requests to any node, with a node's permissions.
pub struct Router {
    pub(crate) here: Arc<Leader>,
}

impl Router {
    /// The monotonic clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.here.node.env.clock.monotonic()
    }

    /// Deadlines that end both attempts and retries `time` from now.
    #[must_use]
    pub fn within(&self, time: Duration) -> RequestDeadlines {
        let until = self.now() + time;
        RequestDeadlines { until, retries_until: until }
    }

    /// The link to all nodes, including this one.
    #[must_use]
    pub fn link(&self) -> &Arc<Link> {
        self.here.node.link()
    }

    /// The memory for messages that a handler returns to another node.
    #[must_use]
    pub fn relays(&self) -> &Relays {
        &self.here.relays
    }

    /// [`Link::serve`] for a handler that needs nothing but its request. Every node has to serve
    /// what any node asks.
    pub fn serve<S, R, F>(&self, server: &Arc<S>, handler: fn(Arc<S>, R) -> F)
    where
        S: Send + Sync + 'static,
        R: Request,
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.link().serve(server, move |server, request, _| handler(server, request));
    }

    /// Receives the signals with this name from the cluster's nodes. Calls `begin` once for the
    /// signals that arrive together from a node.
    pub fn receive<S: Send + Sync + 'static>(
        &self,
        name: &str,
        server: &Arc<S>,
        begin: fn(Arc<S>, NodeId) -> SignalReader,
    ) {
        let server = Arc::downgrade(server);
        let node = Arc::downgrade(&self.here.node);
        self.link().receive(name, move |sender| {
            node.upgrade()?.image().broker(sender)?;
            Some(begin(server.upgrade()?, sender))
        });
    }

    /// Sends a signal. Returns how many bytes are queued for the node, or `None` if the queue is
    /// full. A signal that `may_be_lost` leaves half of the queue to the others.
    pub fn signal(&self, node: NodeId, signal: &impl Signal, may_be_lost: bool) -> Option<usize> {
        let backlog_max = if may_be_lost { SIGNAL_BYTES_MAX / 2 } else { SIGNAL_BYTES_MAX };
        self.link().signal(node, signal, backlog_max)
    }

    /// Runs a request on a node, once.
    pub async fn at_node<R: Rpc>(
        &self,
        node: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply> {
        self.link().call(node, request, timeout).await?
    }

    /// Runs a request at the leader of a partition, and retries through a failover.
    pub async fn at_leader<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        self.at_leader_then(place, request, request, deadlines).await
    }

    /// Like [`Router::at_leader`], but sends `retry` in the place of `first` on every retry. They
    /// differ if the request must change once an earlier attempt may have taken effect.
    pub async fn at_leader_then<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        first: &R,
        retry: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        self.with_retries(place, [first, retry], deadlines, self.link().epoch(), &|| Ok(())).await
    }

    /// Like [`Router::at_leader`], for a request that has arrived from its client in `epoch`. Calls
    /// `may_try` before each attempt, and stops at its error.
    pub async fn repeat<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
        may_try: impl Fn() -> Result<()> + Sync,
    ) -> Result<R::Reply> {
        self.with_retries(place, [request, request], deadlines, epoch, &may_try).await
    }

    /// Fails for good once the cluster has ended this node's `epoch`.
    pub fn require_epoch(&self, epoch: NodeEpoch) -> Result<()> {
        Kind::Unavailable.unless(epoch.is_current(self.link().epoch()), Rejection::StaleEpoch)
    }

    /// Fails once a topic is deleted. Its name could lead to a new topic.
    pub(crate) fn require_topic(&self, topic: TopicId) -> Result<()> {
        let exists = self.here.node.image().topic_by_id(topic).is_some();
        Kind::NoTopic.unless(exists, "The topic was deleted.")
    }

    /// Sends `first` to the leader of a partition, and then `retry` with growing pauses while the partition is unavailable.
    async fn with_retries<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        [first, retry]: [&R; 2],
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
        may_try: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<R::Reply> {
        let mut request = first;
        let mut pause = RETRY_MIN;
        loop {
            let effect = request.effect();
            // The order of these two checks matters: a node regains contact only after it has learned that it was fenced.
            let is_cut_off_write = effect.needs_epoch() && self.here.node.is_cut_off();
            if effect.needs_epoch() {
                self.require_epoch(epoch)?;
            }
            may_try()?;

            let error = match self.leader(place) {
                _ if is_cut_off_write => {
                    unavailable("the node cannot reach a majority of the cluster")
                }
                Ok(leader) => match self.try_leader(place, leader, request, deadlines, epoch).await
                {
                    Err(error) if retry.effect().may_repeat() => error,
                    outcome => return outcome,
                },
                Err(error) => error,
            };
            if !error.is(Kind::Unavailable) || self.now() + pause >= deadlines.retries_until {
                return Err(error);
            }

            sleep(pause).await;
            request = retry;
            pause = RETRY_MAX.min(2 * pause);
        }
    }

    /// Runs a request at the coordinator of a group. Creates the offsets topic if it does not exist.
    pub async fn at_coordinator<R: Rpc>(
        &self,
        group: &str,
        request: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        if leader::topic(&self.here.node, OFFSETS_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = self.here.replicas.auto_create(OFFSETS_TOPIC).await;
        }

        let shard = self.here.drivers.groups.partition_of(group);
        let shard = shard.ok_or_else(|| unavailable("the group has no coordinator yet"))?;
        self.at_leader(&(OFFSETS_TOPIC.into(), shard), request, deadlines).await
    }

    /// Makes one attempt at the partition's current leader. Fails at the deadline, or as soon as another node leads.
    async fn try_leader<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        leader: NodeId,
        request: &R,
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
    ) -> Result<R::Reply> {
        // Each attempt of an endless request has a deadline too. That request is then retried.
        let is_endless = deadlines.is_endless();
        let now = self.now();
        let until = if is_endless { now + CALL_TIME_MAX } else { deadlines.until };
        let timeout_kind = if is_endless { Kind::Unavailable } else { Kind::TimedOut };
        let timed_out =
            || timeout_kind.because("the replicas of the partition did not answer in time");

        let validity = self.link().validity_in(epoch, until.saturating_sub(now));
        let mut reply = pin!(self.link().send(leader, request, validity));
        let mut next_check = RETRY_MAX.min(until.saturating_sub(now));
        loop {
            match timeout(next_check, &mut reply).await {
                Some(Ok(outcome)) => return outcome,
                Some(Err(CallError::OutcomeUnknown(link::Cause::Aborted(Rejection::Expired)))) => {
                    return Err(timed_out());
                }
                Some(Err(CallError::Rejected(Rejection::Expired))) if self.now() >= until => {
                    return Err(timed_out());
                }
                Some(Err(error)) => return Err(error.into()),
                None => next_check = RETRY_MAX.min(until.saturating_sub(self.now())),
            }

            if next_check.is_zero() {
                return Err(timed_out());
            }
            let is_same_leader = self.leader(place)? == leader;
            Kind::Unavailable.unless(is_same_leader, "the partition has a new leader")?;
        }
    }

    /// The node that leads a partition, according to this node's metadata.
    fn leader(&self, place: &TopicAndPartition) -> Result<NodeId> {
        let (topic, number) = place;
        let topic = leader::topic(&self.here.node, topic)?;
        let partition = topic
            .partition(*number)
            .ok_or_else(|| Kind::Invalid.because("the topic has no such queue"))?;
        partition.leader.ok_or_else(|| unavailable("the partition has no leader"))
    }
}
