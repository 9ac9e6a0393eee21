//! Stores the state of queues, on this broker or on the one that leads the group's partition of
//! `__share_group_state`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::limits::RANGES_MAX;
use coordinators::queue::{StateRequest, keyed};
use records::LeaderEpoch;
use records::delivery::{QueueId, QueueState, StateError, StateOperation, StateOutcome};

use super::machine::{Checkpoint, step};
use super::table::Queues;
use super::terms::topic_id;
use crate::coordinator::DueTask;
use crate::positions::last_state_recovery;
use crate::requests::{AccessQueueState, REPLICATED_WITHIN};
use replicas::append::acknowledged;
use replicas::offsets::delete_records;
use replicas::topics::SHARE_STATE_TOPIC;

/// The longest time between two sweeps, which otherwise follow `log.retention.check.interval.ms`. Nobody sees the state of a deleted
/// topic meanwhile.
const SWEEP_PERIOD_MAX: Duration = Duration::from_secs(300);

/// Each sweep waits this much longer, so that retention rolls the segment between two checkpoints.
const SWEEP_DELAY: Duration = Duration::from_secs(10);

impl Queues {
    /// A group's partition of the state topic; `None` if the topic does not exist yet.
    #[must_use]
    pub fn queue_shard_of(&self, group: &str) -> Option<i32> {
        self.coordinator.partition_of(keyed::group_of(group))
    }

    /// The epoch of the last unclean election of a group's partition of the state topic; zero if it had none.
    pub(super) fn state_recovered_in(&self, group: &str) -> LeaderEpoch {
        last_state_recovery(&self.node.image(), keyed::group_of(group))
    }

    /// Passes an operation to the group's shard on this broker, and waits for stable storage. Returns an outcome
    /// for each queue, in order.
    #[env::boxed]
    pub async fn queue_state_here(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Vec<StateOutcome> {
        let Some(shard) = self.coordinator.shard_of(keyed::group_of(group)) else {
            return vec![Err(StateError::NotCoordinator); queues.len()];
        };

        let image = self.node.image();
        let queues = queues.iter().map(|queue| {
            let topic = image.topic_by_id(topic_id(queue.id.topic));
            let partition_count =
                topic.and_then(|topic| i32::try_from(topic.partitions.len()).ok());
            let mut queue = queue.clone();
            // A new start offset refers to today's log, so it gets the current leader epoch, whichever leader the queue had last.
            if operation == StateOperation::Reset
                && let Some(partition) = topic.and_then(|it| it.partition(queue.id.partition))
            {
                queue.leader_epoch = partition.leader_epoch;
            }
            (queue, partition_count.unwrap_or(0))
        });
        let request = StateRequest { group: group.into(), operation, queues: queues.collect() };
        self.coordinator.ask(&shard, request, None).await
    }

    /// Passes an operation to the group's shard on whichever broker leads it, and returns an outcome for each queue.
    /// Creates the state topic if there is none.
    #[env::boxed]
    pub(super) async fn queue_state(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Vec<StateOutcome> {
        if queues.is_empty() {
            return Vec::new();
        }
        if queues.iter().any(|it| it.ranges.len() > RANGES_MAX) {
            return Box::pin(self.write_in_parts(group, operation, queues)).await;
        }

        if self.node.image().topic(SHARE_STATE_TOPIC).is_none()
            && let Err(refusal) = self.replicas.auto_create(SHARE_STATE_TOPIC).await
        {
            tracing::debug!(%refusal, "the topic for the state of queues was not created");
        }

        let leader = self
            .queue_shard_of(group)
            .and_then(|shard| self.node.image().topic(SHARE_STATE_TOPIC)?.partition(shard)?.leader);
        let answer = match leader {
            // This is the path of every acknowledgement, and a queue's state names its leader epoch.
            Some(leader) if leader == self.node.id && operation == StateOperation::Write => {
                return self.queue_state_here(group, operation, queues).await;
            }
            Some(leader) => {
                let request = AccessQueueState {
                    group: group.to_owned(),
                    operation,
                    queues: queues.to_vec(),
                };
                self.node.link().call(leader, &request, REPLICATED_WITHIN).await.ok()
            }
            None => None,
        };
        answer.unwrap_or_else(|| vec![Err(StateError::Unavailable); queues.len()])
    }

    /// Writes each queue in several requests, for when one request to another broker cannot hold all its ranges.
    /// Progress only moves up, so any of the parts may be stored.
    async fn write_in_parts(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Vec<StateOutcome> {
        let mut outcomes = Vec::new();
        for queue in queues {
            let mut outcome = Err(StateError::Unavailable);
            let ranges = &queue.ranges[..];
            // A queue without ranges still needs one request.
            let empty_part = ranges.is_empty().then_some(ranges);
            for part in ranges.chunks(RANGES_MAX).chain(empty_part) {
                let part = [QueueState { ranges: part.to_vec(), ..*queue }];
                let answer = self.queue_state(group, operation, &part).await.pop();
                outcome = answer.unwrap_or(Err(StateError::Unavailable));
                if outcome.is_err() {
                    break;
                }
            }
            outcomes.push(outcome);
        }
        outcomes
    }

    /// How many of `offsets`, which begin at the queue's first offset, the queue has not finished. `None` if its shard does not answer.
    #[env::boxed]
    pub async fn unfinished(&self, name: &str, id: QueueId, offsets: Range<i64>) -> Option<u64> {
        let mut outcomes =
            self.queue_state(name, StateOperation::Summarize, &[QueueState::of(id)]).await;
        let summary = outcomes.pop()?.ok()?;
        let passed = summary.start.map_or(offsets.start, |start| start.0 + i64::from(summary.done));
        Some((offsets.end - passed).try_into().unwrap_or(0))
    }

    /// Deletes the records before a checkpoint. If that fails, the next checkpoint deletes them.
    pub(super) async fn prune(self: Arc<Queues>, due: DueTask<Checkpoint>) {
        let Some(shard) = self.coordinator.shard(due.shard) else { return };
        let partition = shard.partition().clone();
        if acknowledged(&partition, due.after, due.epoch).await.is_err() {
            return;
        }

        let node = self.node.clone();
        let pruning = self.replicas.cold_reads.run(move || {
            // On a relaxed topic, the checkpoint may not be durable yet.
            partition.log()?.sync()?;
            delete_records(&node, &partition, true, Some(due.after - due.task.0), |_| Ok(()))
        });
        if let Ok(Err(error)) = pruning.await {
            tracing::warn!(partition = due.shard, %error, "old state of queues was not deleted");
        }
    }

    /// Removes the state of deleted topics, as long as the broker runs.
    pub(super) async fn sweep_queues(&self) {
        loop {
            let period = Duration::from_millis(self.node.config().log_retention_check_interval_ms);
            env::clock::sleep(period.min(SWEEP_PERIOD_MAX) + SWEEP_DELAY).await;

            for shard in self.coordinator.shards() {
                // Skip a shard that cannot append, because it would have to be replayed after a refused append.
                if shard.partition().lacks_replicas() {
                    continue;
                }
                self.coordinator.change(&shard, |machine, _, wall| {
                    // The image is taken under the shard's lock, so it has every topic that the shard has seen.
                    let image = self.node.image();
                    step(machine.sweep(wall, |id| image.topic_by_id(topic_id(id)).is_some()), None)
                });
            }
        }
    }
}
