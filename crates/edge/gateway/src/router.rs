//! Finds the node for a task, and follows its partition through a change of leader.

use crate::limits::RELAY_BYTES_MAX;
use crate::rpc::{AnyRpc, Effect, Outcome, Rpc, SignalReader, put, typed};
use crate::stored::Place;
use serde::Serialize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::groups::OFFSETS_TOPIC;
use env::clock::{sleep, timeout};

use crate::error::{Kind, Result, unavailable};
use crate::leader::{self, Leader};
use crate::limits::CALL_TIME_MAX;
use crate::link::Link;

/// The first pause before a task is repeated. It doubles up to the second, which is also how often a task that is
/// under way looks for a new leader.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// Times on the monotonic clock.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Patience {
    /// An attempt ends then.
    pub until: Duration,
    /// No further attempt begins after this.
    pub retries_until: Duration,
}

impl Patience {
    /// The task is repeated until its caller leaves, also if the replicas do not answer.
    pub const ENDLESS: Patience = Patience { until: Duration::MAX, retries_until: Duration::MAX };

    pub(crate) fn is_endless(self) -> bool {
        self.until == Duration::MAX
    }
}

/// The way to any node, with a node's rights.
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

    /// Attempts and repetitions end after this time.
    #[must_use]
    pub fn within(&self, time: Duration) -> Patience {
        let until = self.now() + time;
        Patience { until, retries_until: until }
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

    /// Takes the signals with an id from now on. `begin` is called for each group that arrives together.
    pub fn receive<S: Send + Sync + 'static>(
        &self,
        id: u8,
        server: &Arc<S>,
        begin: fn(Arc<S>) -> SignalReader,
    ) {
        let server = Arc::downgrade(server);
        self.link.services.add_receiver(id, &(Arc::new(move || server.upgrade().map(begin)) as _));
    }

    /// Sends a signal, which goes one way and arrives in order or not at all. Returns the bytes that wait for the node, or `None`
    /// if there is no room. One that `may_be_lost` leaves half of the room to others.
    pub fn signal(
        &self,
        node: NodeId,
        id: u8,
        signal: &impl Serialize,
        may_be_lost: bool,
    ) -> Option<usize> {
        let spare = if may_be_lost { RELAY_BYTES_MAX / 2 } else { 0 };
        self.link.post_unless((node, 0), &|frame| put(frame, &[id], signal), spare).ok()
    }

    /// Runs a request on a node, once. The caller sets a time limit, because the request can be lost.
    pub async fn at_node<R: Rpc>(&self, node: NodeId, request: &R) -> Result<R::Reply> {
        typed(self.link.at_node(node, request).await)
    }

    /// Runs a request at the leader of a partition. Repeats it through a failover, so it must do no harm twice.
    pub async fn at_leader<R: Rpc>(
        &self,
        place: &Place,
        request: &R,
        patience: Patience,
    ) -> Result<R::Reply> {
        typed(self.in_tenure(place, (request, request), patience).await)
    }

    /// The same, with another request for the repetitions.
    pub(crate) async fn at_leader_then<R: Rpc>(
        &self,
        place: &Place,
        first: &R,
        again: &R,
        patience: Patience,
    ) -> Result<R::Reply> {
        typed(self.in_tenure(place, (first, again), patience).await)
    }

    /// The same, as long as `go_on` allows it before each attempt.
    pub(crate) async fn repeat<R: Rpc>(
        &self,
        place: &Place,
        request: &R,
        patience: Patience,
        go_on: impl Fn() -> Result<()> + Sync,
    ) -> Result<R::Reply> {
        typed(self.repeat_any(place, (request, request), patience, &go_on).await)
    }

    async fn in_tenure(
        &self,
        place: &Place,
        tasks: (&dyn AnyRpc, &dyn AnyRpc),
        patience: Patience,
    ) -> Outcome {
        let tenures = &self.here.tenures;
        let tenure = tasks.0.effect().is_write().then(|| tenures.current());
        let go_on = || tenure.map_or(Ok(()), |it| tenures.require(it));
        self.repeat_any(place, tasks, patience, &go_on).await
    }

    async fn repeat_any(
        &self,
        place: &Place,
        (first, again): (&dyn AnyRpc, &dyn AnyRpc),
        patience: Patience,
        go_on: &(dyn Fn() -> Result<()> + Sync),
    ) -> Outcome {
        let mut task = first;
        let mut pause = RETRY_MIN;
        loop {
            // In this order: a node regains contact only after it has learned that it was given up.
            let is_unsure = task.effect().is_write() && self.here.node.is_cut_off();
            go_on()?;
            let outcome = match is_unsure {
                true => Err(unavailable("the node cannot reach a majority of the cluster")),
                false => self.try_leader(place, task, patience).await,
            };
            let is_unavailable = outcome.as_ref().is_err_and(|it| it.is(Kind::Unavailable));
            if !is_unavailable || self.now() + pause >= patience.retries_until {
                return outcome;
            }

            sleep(pause).await;
            task = again;
            pause = RETRY_MAX.min(2 * pause);
        }
    }

    /// Runs a task at the coordinator of a group.
    pub async fn at_coordinator<R: Rpc>(
        &self,
        group: &str,
        task: &R,
        patience: Patience,
    ) -> Result<R::Reply> {
        if leader::topic(&self.here.node, OFFSETS_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = self.here.replicas.auto_create(OFFSETS_TOPIC).await;
        }
        let shard = self.here.drivers.groups.partition_of(group);
        let shard = shard.ok_or_else(|| unavailable("the group has no coordinator yet"))?;
        self.at_leader(&(OFFSETS_TOPIC.into(), shard), task, patience).await
    }

    async fn try_leader(&self, place: &Place, task: &dyn AnyRpc, patience: Patience) -> Outcome {
        // A frame can be lost, so every attempt has an end.
        let (until, too_late) = match patience.is_endless() {
            true => (self.now() + CALL_TIME_MAX, Kind::Unavailable),
            false => (patience.until, Kind::TimedOut),
        };
        if let Effect::Write(Some(topic)) = task.effect() {
            let exists = self.here.node.image().topic_by_id(topic).is_some();
            Kind::NoTopic.unless(exists, "The topic was deleted.")?;
        }

        let leader = self.leader(place)?;
        let mut asking = pin!(self.link.at_node(leader, task));
        loop {
            if let Some(outcome) =
                timeout(RETRY_MAX.min(until.saturating_sub(self.now())), &mut asking).await
            {
                return outcome;
            }
            too_late.unless(
                self.now() < until,
                "the replicas of the partition did not answer in time",
            )?;
            Kind::Unavailable
                .unless(self.leader(place)? == leader, "the partition has a new leader")?;
        }
    }

    fn leader(&self, (topic, number): &Place) -> Result<NodeId> {
        let topic = leader::topic(&self.here.node, topic)?;
        let partition = topic
            .partition(*number)
            .ok_or_else(|| Kind::Invalid.because("the topic has no such queue"))?;
        partition.leader.ok_or_else(|| unavailable("the partition has no leader"))
    }
}
