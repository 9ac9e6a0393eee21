//! Stores the state of queues, on this broker or on the one that leads the group's partition of
//! `__share_group_state`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::limits::RANGES_MAX;
use coordinators::queue::{StateRequest, keyed};
use records::LeaderEpoch;
use records::delivery::{QueueId, QueueState, StateError, StateOperation, StateOutcome};

use super::common::topic_id;
use super::machine::{Checkpoint, to_step};
use super::table::Queues;
use crate::coordinator::DueTask;
use crate::elections::share_state_election_epoch;
use crate::requests::{AccessQueueState, REPLICATED_WRITE_TIMEOUT};
use replicas::append::wait_for_acks;
use replicas::offsets::delete_records;
use replicas::topics::SHARE_STATE_TOPIC;

/// The longest time between two sweeps, which otherwise follow `log.retention.check.interval.ms`.
/// Nobody sees the state of a deleted topic meanwhile.
const SWEEP_PERIOD_MAX: Duration = Duration::from_secs(300);

/// Each sweep waits this much longer, so that retention rolls the segment between two checkpoints.
const SWEEP_DELAY: Duration = Duration::from_secs(10);

impl Queues {
    /// A group's partition of the state topic; `None` if the topic does not exist yet.
    #[must_use]
    pub fn state_partition_of(&self, group: &str) -> Option<i32> {
        self.coordinator.partition_of(keyed::group_of(group))
    }

    /// The epoch of the last unclean election of a group's partition of the state topic; zero if it
    /// had none.
    pub(super) fn state_election_epoch(&self, group: &str) -> LeaderEpoch {
        share_state_election_epoch(&self.node.image(), keyed::group_of(group))
    }

    /// Runs an operation on the stored state of a group's queues (share partitions) at this
    /// broker's share coordinator, and waits until it is committed. Returns an outcome for each
    /// queue, in order.
    #[env::boxed]
    pub async fn call_local_coordinator(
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
            // A new start offset refers to today's log, so it gets the current leader epoch,
            // whichever leader the queue had last.
            if operation == StateOperation::Reset
                && let Some(partition) = topic.and_then(|topic| topic.partition(queue.id.partition))
            {
                queue.leader_epoch = partition.leader_epoch;
            }
            // The coordinator takes a count of 0 to mean that the topic does not exist.
            (queue, partition_count.unwrap_or(0))
        });
        let request = StateRequest {
            group: group.into(),
            operation,
            queues: queues.collect(),
        };
        self.coordinator.submit(&shard, request, None).await
    }

    /// Runs an operation on the stored state of a group's queues (share partitions), on whichever
    /// broker is their share coordinator. Returns an outcome for each queue, in order. Creates
    /// `__share_group_state` if it is missing.
    #[env::boxed]
    pub(super) async fn call_coordinator(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Vec<StateOutcome> {
        if queues.is_empty() {
            return Vec::new();
        }
        if queues.iter().any(|queue| queue.ranges.len() > RANGES_MAX) {
            return Box::pin(self.write_in_parts(group, operation, queues)).await;
        }

        if self.node.image().topic(SHARE_STATE_TOPIC).is_none()
            && let Err(error) = self.replicas.auto_create(SHARE_STATE_TOPIC).await
        {
            tracing::debug!(refusal = %error, "the topic for the state of queues was not created");
        }

        let leader = self.state_partition_of(group).and_then(|index| {
            self.node
                .image()
                .topic(SHARE_STATE_TOPIC)?
                .partition(index)?
                .leader
        });
        let response = match leader {
            // A local write skips the link between nodes, because every acknowledgement takes this
            // path. A late write does no harm, since it names its leader epoch.
            Some(leader) if leader == self.node.id && operation == StateOperation::Write => {
                return self.call_local_coordinator(group, operation, queues).await;
            }
            Some(leader) => {
                let request = AccessQueueState {
                    group: group.to_owned(),
                    operation,
                    queues: queues.to_vec(),
                };
                self.node
                    .link()
                    .call(leader, &request, REPLICATED_WRITE_TIMEOUT)
                    .await
                    .ok()
            }
            None => None,
        };
        response.unwrap_or_else(|| vec![Err(StateError::Unavailable); queues.len()])
    }

    /// Writes the state of each queue (share partition) in several requests, for when one request
    /// to another broker cannot hold all its ranges. Stored progress only moves forward, so it is
    /// safe if only some parts are stored.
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
                let part = [QueueState {
                    ranges: part.to_vec(),
                    ..*queue
                }];
                let response = self.call_coordinator(group, operation, &part).await.pop();
                outcome = response.unwrap_or(Err(StateError::Unavailable));
                if outcome.is_err() {
                    break;
                }
            }
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Counts the `offsets` that the queue `name` (a share partition) has not finished, according
    /// to its stored state. `offsets` must begin where the queue first started. `None` if its
    /// coordinator does not respond.
    #[env::boxed]
    pub async fn count_unfinished(
        &self,
        name: &str,
        id: QueueId,
        offsets: Range<i64>,
    ) -> Option<u64> {
        let mut outcomes = self
            .call_coordinator(name, StateOperation::Summarize, &[QueueState::empty(id)])
            .await;
        let summary = outcomes.pop()?.ok()?;
        // `done` counts the finished records after the start offset. Only their number matters, so
        // treat them as adjacent.
        let finished_end = summary
            .start
            .map_or(offsets.start, |start| start.0 + i64::from(summary.done));
        Some((offsets.end - finished_end).try_into().unwrap_or(0))
    }

    /// Deletes the records of a partition of `__share_group_state` before a checkpoint, once that
    /// is acknowledged. A checkpoint is a run of records at the log's end that repeats all state.
    /// If this fails, the next checkpoint deletes them.
    pub(super) async fn delete_before_checkpoint(
        self: Arc<Queues>,
        checkpoint: DueTask<Checkpoint>,
    ) {
        let Some(shard) = self.coordinator.shard(checkpoint.shard) else {
            return;
        };
        let partition = shard.partition().clone();
        if wait_for_acks(&partition, checkpoint.after_offset, checkpoint.epoch)
            .await
            .is_err()
        {
            return;
        }

        let node = self.node.clone();
        let deletion = self.replicas.cold_reads.run(move || {
            // With `durability=relaxed`, the checkpoint may not be on disk yet.
            partition.log()?.sync()?;
            let Checkpoint(record_count) = checkpoint.task;
            let checkpoint_start = checkpoint.after_offset - record_count;
            delete_records(&node, &partition, Some(checkpoint_start), |_| Ok(()))
        });
        if let Ok(Err(error)) = deletion.await {
            tracing::warn!(partition = checkpoint.shard, %error, "old state of queues was not deleted");
        }
    }

    /// Periodically removes the stored state of queues (share partitions) whose topic is deleted,
    /// as long as the broker runs.
    pub(super) async fn sweep_deleted_topics(&self) {
        loop {
            let period = Duration::from_millis(self.node.config().log_retention_check_interval_ms);
            // The extra delay lets retention roll the segment between two of the checkpoints that
            // sweeps write.
            env::clock::sleep(period.min(SWEEP_PERIOD_MAX) + SWEEP_DELAY).await;

            for shard in self.coordinator.shards() {
                // Skips a shard that cannot append, because it would have to be replayed after a
                // rejected append.
                if shard.partition().is_under_min_isr() {
                    continue;
                }
                self.coordinator
                    .update_machine(&shard, |machine, _, wall_time| {
                        // The image is taken under the shard's lock, so it has every topic that the
                        // shard has seen.
                        let image = self.node.image();
                        to_step(
                            machine
                                .sweep(wall_time, |id| image.topic_by_id(topic_id(id)).is_some()),
                            None,
                        )
                    });
            }
        }
    }
}
