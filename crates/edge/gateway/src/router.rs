//! Finds the node for a task, and follows its partition through a change of leader.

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
use crate::task::{Done, Place, Task};

/// The first pause before a task is repeated. It doubles up to the second, which is also how often a task that is
/// under way looks for a new leader.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// Times on the monotonic clock.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Patience {
    /// An attempt ends then.
    pub until: Duration,
    /// No further attempt begins after this.
    pub retries_until: Duration,
}

impl Patience {
    /// The task is repeated until its caller leaves, also if the replicas do not answer.
    pub(crate) const ENDLESS: Patience =
        Patience { until: Duration::MAX, retries_until: Duration::MAX };

    pub(crate) fn is_endless(self) -> bool {
        self.until == Duration::MAX
    }
}

pub(crate) struct Router {
    pub here: Arc<Leader>,
    pub link: Arc<Link>,
}

impl Router {
    pub(crate) fn now(&self) -> Duration {
        self.here.node.env.clock.monotonic()
    }

    pub(crate) fn within(&self, time: Duration) -> Patience {
        let until = self.now() + time;
        Patience { until, retries_until: until }
    }

    /// Runs a task at the leader of a partition. Repeats it through a failover, so it must do no harm twice.
    pub(crate) async fn at_leader(
        &self,
        place: &Place,
        task: &Task,
        patience: Patience,
    ) -> Result<Done> {
        self.at_leader_then(place, (task, task), patience).await
    }

    /// The same, with another task for the repetitions.
    pub(crate) async fn at_leader_then(
        &self,
        place: &Place,
        tasks: (&Task, &Task),
        patience: Patience,
    ) -> Result<Done> {
        let tenures = &self.here.tenures;
        let tenure = tasks.0.is_write().then(|| tenures.current());
        self.repeat(place, tasks, patience, || tenure.map_or(Ok(()), |it| tenures.require(it)))
            .await
    }

    /// The same, as long as `go_on` allows it before each attempt.
    pub(crate) async fn repeat(
        &self,
        place: &Place,
        (first, again): (&Task, &Task),
        patience: Patience,
        go_on: impl Fn() -> Result<()>,
    ) -> Result<Done> {
        let (mut task, mut pause) = (first, RETRY_MIN);
        loop {
            // In this order: a node regains contact only after it has learned that it was given up.
            let is_unsure = task.is_write() && self.here.node.is_cut_off();
            go_on()?;
            let outcome = match is_unsure {
                true => Err(unavailable("the node cannot reach a majority of the cluster")),
                false => self.try_leader(place, task, patience).await,
            };
            match outcome {
                Err(error)
                    if error.is(Kind::Unavailable)
                        && self.now() + pause < patience.retries_until =>
                {
                    sleep(pause).await;
                }
                outcome => return outcome,
            }
            (task, pause) = (again, RETRY_MAX.min(2 * pause));
        }
    }

    /// Runs a task at the coordinator of a group.
    pub(crate) async fn at_coordinator(
        &self,
        group: &str,
        task: &Task,
        patience: Patience,
    ) -> Result<Done> {
        if leader::topic(&self.here.node, OFFSETS_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = Box::pin(self.here.replicas.auto_create(OFFSETS_TOPIC)).await;
        }
        let shard = self.here.drivers.groups.partition_of(group);
        let shard = shard.ok_or_else(|| unavailable("the group has no coordinator yet"))?;
        self.at_leader(&(OFFSETS_TOPIC.into(), shard), task, patience).await
    }

    async fn try_leader(&self, place: &Place, task: &Task, patience: Patience) -> Result<Done> {
        // A letter can be lost, so every attempt has an end.
        let (until, too_late) = match patience.is_endless() {
            true => (self.now() + CALL_TIME_MAX, Kind::Unavailable),
            false => (patience.until, Kind::TimedOut),
        };
        if let Task::Store { topic, .. } = task {
            let exists = self.here.node.image().topic_by_id(*topic).is_some();
            Kind::NoTopic.unless(exists, "The topic was deleted.")?;
        }
        let leader = self.leader(place)?;
        let mut asking = pin!(self.link.at_node(leader, task.clone()));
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
