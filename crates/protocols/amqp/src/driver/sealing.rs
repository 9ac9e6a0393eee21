//! Deletes a queue only if it is empty or unused.
//!
//! The leader of each partition first seals it against messages and consumers, and then counts. The
//! deletion names the leader epochs of those counts, and the controller ignores it in any other. So
//! a seal may end once the deletion was not requested, is done, or has lost its epoch.

use std::sync::Arc;
use std::time::Duration;

use broker::topology::{Queue, TopologyRequest};
use broker::{AppendBlocker, Operation, Partition, PartitionAtEpoch};
use env::clock::{Deadline, sleep, timeout};
use futures_util::future::{join_all, try_join_all};
use gateway::limits::{CALL_TIME_MAX, NODE_TIMEOUT};
use gateway::link::{self, Validity};
use gateway::{Result, incomplete_response, unavailable};
use records::Offset;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::queue_manager::QueueManager;
use super::reservations::SealId;
use super::rpc::{Depth, DispatcherRequest, QueueRequest, QueueResponse};

/// How long a seal waits for the deletion. The leader then asks for a new epoch, which voids it.
const SEAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a leader checks whether a seal may end.
const SEAL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Seals a partition, and counts it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SealPartition(SealId);
link::request!(SealPartition, "amqp.seal", IdempotentWrite, Data => Result<Sealed>);

/// A sealed partition.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sealed {
    depth: Depth,
    leader_epoch: i32,
}

/// Ends a seal whose caller does not delete the queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Unseal(SealId);
link::request!(Unseal, "amqp.unseal", Conditional, Data => Result<()>);

impl QueueManager {
    /// Deletes a queue if `check` accepts its counts, and returns them. `delete` submits the
    /// request.
    ///
    /// Each partition is first *sealed*: its leader rejects new messages and consumers, so nothing
    /// reaches the queue between the check and the deletion. The deletion names the leader epochs
    /// of the seals, and is ignored if one has changed.
    pub(crate) async fn delete_queue_if<F: Future<Output = Result<bool>>>(
        &self,
        queue: &Queue,
        check: impl Fn(&Depth) -> Result<()>,
        delete: impl FnOnce(TopologyRequest) -> F,
    ) -> Result<Depth> {
        let token = self.node().env.random.next_u64();
        let seal_id = |partition| ((queue.topic, queue.id, partition), token);
        let partitions = self.partition_indexes(queue);

        let seal_calls = partitions.clone().map(async |partition| {
            self.call_partition_leader(
                queue,
                partition,
                &SealPartition(seal_id(partition)),
                CALL_TIME_MAX,
            )
            .await
        });
        let check_result =
            try_join_all(Vec::from_iter(seal_calls))
                .await
                .and_then(|sealed_partitions| {
                    let leader_epochs = sealed_partitions
                        .iter()
                        .map(|partition| partition.leader_epoch)
                        .collect();
                    let depth = sealed_partitions
                        .into_iter()
                        .map(|partition| partition.depth)
                        .sum();
                    check(&depth).map(|()| (depth, leader_epochs))
                });

        let (depth, leader_epochs) = match check_result {
            Ok(check_result) => check_result,
            Err(error) => {
                // A seal that this fails to end runs into its own timeout.
                let unseal_calls = partitions.map(async |partition| {
                    self.call_partition_leader(
                        queue,
                        partition,
                        &Unseal(seal_id(partition)),
                        SEAL_TIMEOUT,
                    )
                    .await
                });
                join_all(Vec::from_iter(unseal_calls)).await;
                return Err(error);
            }
        };

        delete(TopologyRequest::DeleteUnusedQueue(
            queue.topic,
            queue.id,
            leader_epochs,
        ))
        .await?;
        if self.node().image().topology().has_queue(queue) {
            return Err(unavailable(
                "the queue has changed its leader, and was not deleted",
            ));
        }
        Ok(depth)
    }

    /// Seals a partition of a queue before a conditional deletion, so that it accepts no new
    /// message or consumer. Returns its counts and its leader epoch, once all its records are
    /// committed.
    pub(super) async fn handle_seal(
        self: Arc<QueueManager>,
        SealPartition(id): SealPartition,
        validity: Validity,
    ) -> Result<Sealed> {
        let (key @ (topic, _, partition_index), _) = id;
        let partition = self.leader_partition(topic, partition_index)?;
        let leader_epoch = partition.leader_epoch().0;

        // The new seal comes first, because a repeated request replaces the earlier one.
        let seal = partition.block_appends();
        let (unseal_sender, unseal_receiver) = oneshot::channel();
        self.seals.0.lock().insert(id, unseal_sender);
        let partition_at_epoch = PartitionAtEpoch {
            topic,
            partition: partition_index,
            leader_epoch,
        };
        self.internal_client.spawn(self.clone().hold_seal(
            seal,
            id,
            partition_at_epoch,
            unseal_receiver,
        ));

        let log_end = self.log_end(&partition).await?;
        let committed = timeout(NODE_TIMEOUT, wait_until_committed(&partition, log_end)).await;
        committed.ok_or_else(|| unavailable("the replicas of the queue do not answer"))?;
        let count_request = DispatcherRequest(key, QueueRequest::CountAll { for_deletion: true });
        match self
            .handle_dispatcher_request(count_request, validity)
            .await?
        {
            QueueResponse::Counted(depth) => Ok(Sealed {
                depth,
                leader_epoch,
            }),
            _ => Err(incomplete_response()),
        }
    }

    /// Returns the log end offset of a partition, and opens its log if only that knows. An idle log
    /// can be closed while its last records still wait for the followers.
    async fn log_end(&self, partition: &Arc<Partition>) -> Result<Offset> {
        if let Some(log) = partition.log_if_open() {
            return Ok(log.log_end());
        }
        if let Some((_, end)) = partition.closed_log_offsets() {
            return Ok(end);
        }

        let partition = partition.clone();
        let opening = self
            .internal_client
            .replicas
            .cold_reads
            .run(move || partition.log());
        Ok(opening
            .await
            .map_err(unavailable)?
            .map_err(unavailable)?
            .log_end())
    }

    /// Ends a seal whose caller does not delete the queue, so that the partition accepts messages
    /// again.
    pub(super) fn handle_unseal(&self, Unseal(id): &Unseal) {
        self.seals.0.lock().remove(id);
    }

    /// Keeps a partition sealed against messages and consumers until no deletion can rely on that
    /// any more: the caller has unsealed it, the queue is deleted, or the leader epoch has changed.
    ///
    /// If the deletion is overdue, this asks for a new leader epoch, because only that rules out a
    /// late deletion.
    async fn hold_seal(
        self: Arc<QueueManager>,
        seal: AppendBlocker,
        id: SealId,
        partition_at_epoch: PartitionAtEpoch,
        mut unseal_receiver: oneshot::Receiver<()>,
    ) {
        let ((topic, queue_id, partition_index), _) = id;
        let may_be_deleted = || {
            let image = self.node().image();
            let partition = image
                .topic_by_id(topic)
                .and_then(|topic| topic.partition(partition_index));
            image
                .topology()
                .queue_of(topic)
                .is_some_and(|queue| queue.id == queue_id)
                && partition.is_some_and(|partition| {
                    partition.leader_epoch.0 == partition_at_epoch.leader_epoch
                })
        };

        let deadline = Deadline::after(SEAL_TIMEOUT);
        while may_be_deleted() {
            if timeout(SEAL_POLL_INTERVAL, &mut unseal_receiver)
                .await
                .is_some()
            {
                return;
            }
            if deadline.has_passed() {
                let _ = self
                    .node()
                    .submit(Operation::BumpLeaderEpoch(partition_at_epoch))
                    .await;
            }
        }

        // The partition itself has to know of the deletion, or it would acknowledge a message.
        self.node().wait_until_applied().await;
        drop(seal);
        drop(unseal_receiver);
        self.seals.0.lock().retain(|_, sender| !sender.is_closed());
    }
}

/// Waits until all records of a sealed partition are committed, so that a count includes them.
async fn wait_until_committed(partition: &Partition, log_end: Offset) {
    while partition.high_watermark() < log_end {
        sleep(SEAL_POLL_INTERVAL).await;
    }
}
