//! Finds the node for a request, and follows the request's partition through a change of leader.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::groups::OFFSETS_TOPIC;
use env::clock::{sleep, timeout};
use serde::Serialize;

use crate::error::{Kind, Result, unavailable};
use crate::leader::{self, Leader};
use crate::limits::{CALL_TIME_MAX, RELAY_BYTES_MAX};
use crate::link::Link;
use crate::rpc::{AnyRpc, Effect, Outcome, Rpc, SignalReader, put, typed};
use crate::stored::TopicAndPartition;

/// The first pause before a retry. Each further pause is twice as long.
const RETRY_MIN: Duration = Duration::from_millis(5);
/// The longest pause before a retry. A request in flight also checks this often for a new leader.
const RETRY_MAX: Duration = Duration::from_millis(200);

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
    pub(crate) link: Arc<Link>,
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

    /// Serves a kind of request from now on, for as long as its server exists. Every node has to serve what any node asks.
    pub fn serve<S, R, F>(&self, server: &Arc<S>, handler: fn(Arc<S>, R) -> F)
    where
        S: Send + Sync + 'static,
        R: Rpc,
        F: Future<Output = Result<R::Reply>> + Send + 'static,
    {
        self.link.services.add(server, handler);
    }

    /// Receives the signals with this `id` from now on. Calls `begin` once for each group of signals that arrive together.
    pub fn receive<S: Send + Sync + 'static>(
        &self,
        id: u8,
        server: &Arc<S>,
        begin: fn(Arc<S>) -> SignalReader,
    ) {
        let server = Arc::downgrade(server);
        let new_reader = move || server.upgrade().map(begin);
        self.link.services.add_receiver(id, &(Arc::new(new_reader) as _));
    }

    /// Sends a signal, which goes one way and arrives in order or not at all. Returns how many bytes are queued for the node,
    /// or `None` if the queue is full. A signal that `may_be_lost` leaves half of the queue to other frames.
    pub fn signal(
        &self,
        node: NodeId,
        id: u8,
        signal: &impl Serialize,
        may_be_lost: bool,
    ) -> Option<usize> {
        let spare = if may_be_lost { RELAY_BYTES_MAX / 2 } else { 0 };
        self.link.post_leaving_spare(node, 0, &|frame| put(frame, &[id], signal), spare).ok()
    }

    /// Runs a request on a node, once. The caller sets a time limit, because the request can be lost.
    pub async fn at_node<R: Rpc>(&self, node: NodeId, request: &R) -> Result<R::Reply> {
        typed(self.link.at_node(node, request).await)
    }

    /// Runs a request at the leader of a partition. Retries through a failover, so the request must be idempotent.
    pub async fn at_leader<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        typed(self.in_tenure(place, request, request, deadlines).await)
    }

    /// Runs `first` at the leader of a partition, and sends `retry` in its place on every retry.
    pub async fn at_leader_then<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        first: &R,
        retry: &R,
        deadlines: RequestDeadlines,
    ) -> Result<R::Reply> {
        typed(self.in_tenure(place, first, retry, deadlines).await)
    }

    /// Runs a request at the leader of a partition, with retries. Calls `may_try` before each attempt, and stops at its error.
    pub(crate) async fn repeat<R: Rpc>(
        &self,
        place: &TopicAndPartition,
        request: &R,
        deadlines: RequestDeadlines,
        may_try: impl Fn() -> Result<()> + Sync,
    ) -> Result<R::Reply> {
        typed(self.with_retries(place, request, request, deadlines, &may_try).await)
    }

    /// Runs a request at the leader of a partition. The first attempt sends `first`, and each later one sends `retry`. They differ if
    /// the request must change once an earlier attempt may have taken effect.
    ///
    /// A write is attempted only during this node's current *tenure*, which ends when the cluster fences the node. Its clients then go
    /// to other nodes, and what they had sent here must not be stored after what they send there.
    async fn in_tenure(
        &self,
        partition: &TopicAndPartition,
        first: &dyn AnyRpc,
        retry: &dyn AnyRpc,
        deadlines: RequestDeadlines,
    ) -> Outcome {
        let tenures = &self.here.tenures;
        let tenure = if first.effect().is_write() { Some(tenures.current()) } else { None };
        let may_try = || match tenure {
            Some(tenure) => tenures.require(tenure),
            None => Ok(()),
        };
        self.with_retries(partition, first, retry, deadlines, &may_try).await
    }

    /// Sends `first` to the leader of a partition, and then `retry` with growing pauses while the partition is unavailable.
    async fn with_retries(
        &self,
        place: &TopicAndPartition,
        first: &dyn AnyRpc,
        retry: &dyn AnyRpc,
        deadlines: RequestDeadlines,
        may_try: &(dyn Fn() -> Result<()> + Sync),
    ) -> Outcome {
        let mut request = first;
        let mut pause = RETRY_MIN;
        loop {
            // The order of these two checks matters: a node regains contact only after it has learned that it was fenced.
            let is_cut_off_write = request.effect().is_write() && self.here.node.is_cut_off();
            may_try()?;

            let outcome = if is_cut_off_write {
                Err(unavailable("the node cannot reach a majority of the cluster"))
            } else {
                self.try_leader(place, request, deadlines).await
            };
            let is_unavailable = outcome.as_ref().is_err_and(|error| error.is(Kind::Unavailable));
            if !is_unavailable || self.now() + pause >= deadlines.retries_until {
                return outcome;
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
    async fn try_leader(
        &self,
        place: &TopicAndPartition,
        request: &dyn AnyRpc,
        deadlines: RequestDeadlines,
    ) -> Outcome {
        // A frame can be lost, so even an attempt of an endless request ends. That request is then retried.
        let is_endless = deadlines.is_endless();
        let until = if is_endless { self.now() + CALL_TIME_MAX } else { deadlines.until };
        let timeout_kind = if is_endless { Kind::Unavailable } else { Kind::TimedOut };

        if let Effect::Write(Some(topic)) = request.effect() {
            let exists = self.here.node.image().topic_by_id(topic).is_some();
            Kind::NoTopic.unless(exists, "The topic was deleted.")?;
        }

        let leader = self.leader(place)?;
        let mut reply = pin!(self.link.at_node(leader, request));
        loop {
            let next_check = RETRY_MAX.min(until.saturating_sub(self.now()));
            if let Some(outcome) = timeout(next_check, &mut reply).await {
                return outcome;
            }

            let has_time = self.now() < until;
            timeout_kind
                .unless(has_time, "the replicas of the partition did not answer in time")?;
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
