//! Stores the state of queues, on this broker or on the one that leads the group's partition of
//! `__share_group_state`.

use std::sync::Arc;
use std::time::Duration;

use coordinators::Token;
use coordinators::queue::{StateEffects, StateRequest, StateShard, keyed};
use records::delivery::{QueueState, StateError, StateOperation, StateOutcome};
use records::{ProducerId, Timestamp};

use super::{SHARE_STATE_TOPIC, topic_id};
use crate::append::acknowledged;
use crate::broker::Broker;
use crate::coordinator::{Due, Machine, Step, Unavailable};
use crate::offsets::delete_records;

/// How often the state of deleted topics is removed. Nobody sees it meanwhile.
const SWEEP_PERIOD: Duration = Duration::from_secs(300);

/// The last so many records of a shard have all of its state.
#[derive(Debug)]
pub(crate) struct Checkpoint(i64);

impl Broker {
    /// A group's partition of the state topic; `None` if the topic does not exist yet.
    #[must_use]
    pub fn queue_shard_of(&self, group: &str) -> Option<i32> {
        self.queues.coordinator.partition_of(keyed::group_of(group))
    }

    /// Passes an operation to the group's shard on this broker, and waits for stable storage. Returns an outcome
    /// for each queue, in order.
    pub async fn queue_state_here(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Vec<StateOutcome> {
        let Some(shard) = self.queues.coordinator.shard_of(keyed::group_of(group)) else {
            return vec![Err(StateError::NotCoordinator); queues.len()];
        };
        let image = self.image();
        let queues = queues.iter().map(|queue| {
            let topic = image.topic_by_id(topic_id(queue.id.topic));
            let partitions = topic.and_then(|topic| i32::try_from(topic.partitions.len()).ok());
            (queue.clone(), partitions.unwrap_or(0))
        });
        let request = StateRequest { group: group.into(), operation, queues: queues.collect() };
        self.queues.coordinator.ask(&shard, request, None).await
    }

    /// The same on whichever broker has the shard. Creates the state topic if there is none.
    pub(super) async fn queue_state(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Vec<StateOutcome> {
        if queues.is_empty() {
            return Vec::new();
        }
        if self.image().topic(SHARE_STATE_TOPIC).is_none()
            && let Err(refusal) = Box::pin(self.auto_create(SHARE_STATE_TOPIC)).await
        {
            tracing::debug!(%refusal, "the topic for the state of queues was not created");
        }
        let place = self.queue_shard_of(group).and_then(|shard| {
            Some((self.image().topic(SHARE_STATE_TOPIC)?.partition(shard)?.leader?, shard))
        });
        let answer = match place {
            Some((leader, _)) if leader == self.node() => {
                return self.queue_state_here(group, operation, queues).await;
            }
            Some(place) => self.peers.queue_state(place, group, operation, queues).await.ok(),
            None => None,
        };
        answer.unwrap_or_else(|| vec![Err(StateError::Unavailable); queues.len()])
    }

    /// Deletes the records before a checkpoint. If that fails, the next checkpoint deletes them.
    pub(super) async fn prune(self: Arc<Broker>, due: Due<Checkpoint>) {
        let Some(shard) = self.queues.coordinator.shard(due.shard) else { return };
        let partition = shard.partition().clone();
        if acknowledged(&partition, due.after, due.epoch).await.is_err() {
            return;
        }
        let broker = self.clone();
        let pruning = self.cold_reads().run(move || {
            // On a relaxed topic, the checkpoint may not be durable yet.
            partition.log()?.sync()?;
            delete_records(&broker, &partition, true, Some(due.after - due.task.0))
        });
        if let Ok(Err(error)) = pruning.await {
            tracing::warn!(partition = due.shard, %error, "old state of queues was not deleted");
        }
    }

    /// Removes the state of deleted topics, as long as the broker runs.
    pub(super) async fn sweep_queues(&self) {
        loop {
            env::clock::sleep(SWEEP_PERIOD).await;
            for shard in self.queues.coordinator.shards() {
                self.queues.coordinator.change(&shard, |machine, _, _| {
                    // Taken under the shard's lock, so it has every topic that the shard has seen.
                    let image = self.image();
                    step(
                        machine.retain_topics(|id| image.topic_by_id(topic_id(id)).is_some()),
                        None,
                    )
                });
            }
        }
    }
}

impl Machine for StateShard {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;
    type Config = usize;
    type Request = StateRequest;
    type Reply = Vec<StateOutcome>;
    type Task = Checkpoint;

    fn create(checkpoint_bytes_min: usize) -> StateShard {
        StateShard::new(checkpoint_bytes_min)
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        StateShard::replay(self, key, value);
    }

    /// The shard has no transactions, no timers and no parked requests.
    fn end_transaction(&mut self, _: ProducerId, _: bool) {}

    fn begin(&mut self, _: Duration) {}

    fn take(
        &mut self,
        _: Duration,
        wall: Timestamp,
        token: Token,
        request: StateRequest,
    ) -> Step<Self> {
        step(self.handle(wall, request), Some(token))
    }

    fn deadline(&self) -> Option<Duration> {
        None
    }

    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        step(StateEffects::default(), None)
    }

    fn end(&mut self, _: Unavailable) -> Vec<(Token, Self::Reply)> {
        Vec::new()
    }

    fn may_write(request: &StateRequest) -> bool {
        request.operation != StateOperation::Summarize
    }

    fn refuse(request: &StateRequest, why: Unavailable) -> Self::Reply {
        vec![Err(error(why)); request.queues.len()]
    }

    fn replace(reply: Self::Reply, why: Unavailable) -> Self::Reply {
        reply.into_iter().map(|outcome| outcome.and(Err(error(why)))).collect()
    }
}

fn step(effects: StateEffects, token: Option<Token>) -> Step<StateShard> {
    let StateEffects { records, outcomes, is_checkpoint } = effects;
    let checkpoint = i64::try_from(records.len()).ok().filter(|_| is_checkpoint).map(Checkpoint);
    let replies = Vec::from_iter(token.map(|token| (token, outcomes)));
    Step { records, transaction: None, replies, barrier: true, tasks: Vec::from_iter(checkpoint) }
}

fn error(why: Unavailable) -> StateError {
    match why {
        Unavailable::NotCoordinator => StateError::NotCoordinator,
        Unavailable::Loading => StateError::Loading,
        Unavailable::NotAvailable => StateError::Unavailable,
    }
}
