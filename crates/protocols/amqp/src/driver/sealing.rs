//! Deletes a queue only if it is empty or unused.
//!
//! The leader of each partition first seals it against messages and consumers, and then counts. The
//! deletion names the leader epochs of those counts, and the controller ignores it in any other. So
//! a seal may end once the deletion was not requested, is done, or has lost its epoch.

use std::sync::Arc;
use std::time::Duration;

use broker::topology::{Queue, TopologyRequest};
use broker::{Operation, Partition, PartitionAtEpoch, Seal};
use env::clock::{Deadline, sleep, timeout};
use futures_util::future::{join_all, try_join_all};
use gateway::limits::{CALL_TIME_MAX, NODE_WAIT};
use gateway::link::{self, Validity};
use gateway::{Result, incomplete, unavailable};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::reservations::SealId;
use super::routing::Routing;
use super::rpc::{Depth, DispatcherRequest, QueueReply, QueueRequest};

/// How long a seal waits for the deletion. The leader then asks for a new epoch, which voids it.
const SEALED_MAX: Duration = Duration::from_secs(3);

/// How often a leader looks whether a seal may end.
const LOOK_EVERY: Duration = Duration::from_millis(10);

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

impl Routing {
    /// Deletes a queue if `check` accepts its counts, and returns them. Nothing reaches the queue in
    /// between. `delete` submits the request.
    pub(crate) async fn delete_if<F: Future<Output = Result<bool>>>(
        &self,
        queue: &Queue,
        check: impl Fn(&Depth) -> Result<()>,
        delete: impl FnOnce(TopologyRequest) -> F,
    ) -> Result<Depth> {
        let token = self.node().env.random.next_u64();
        let seal_id = |partition| ((queue.topic, queue.id, partition), token);
        let partitions = self.partitions_of(queue);

        let sealing = partitions.clone().map(async |partition| {
            self.at_partition(queue, partition, &SealPartition(seal_id(partition)), CALL_TIME_MAX)
                .await
        });
        let checked = try_join_all(Vec::from_iter(sealing)).await.and_then(|sealed| {
            let epochs = sealed.iter().map(|partition| partition.leader_epoch).collect();
            let depth = sealed.into_iter().map(|partition| partition.depth).sum();
            check(&depth).map(|()| (depth, epochs))
        });

        let (depth, epochs) = match checked {
            Ok(checked) => checked,
            Err(error) => {
                let unsealing = partitions.map(async |partition| {
                    self.at_partition(queue, partition, &Unseal(seal_id(partition)), SEALED_MAX)
                        .await
                });
                join_all(Vec::from_iter(unsealing)).await;
                return Err(error);
            }
        };

        delete(TopologyRequest::DeleteUnusedQueue(queue.topic, queue.id, epochs)).await?;
        if self.node().image().topology().has_queue(queue) {
            return Err(unavailable("the queue has changed its leader, and was not deleted"));
        }
        Ok(depth)
    }

    /// Handles a [`SealPartition`].
    pub(super) async fn seal(
        self: Arc<Routing>,
        SealPartition(id): SealPartition,
        validity: Validity,
    ) -> Result<Sealed> {
        let (key @ (topic, _, number), _) = id;
        let partition = self.led_partition(topic, number)?;
        let leader_epoch = partition.leader_epoch().0;

        // The new seal comes first, because a repeated request replaces the earlier one.
        let seal = partition.seal();
        let (unseal, unsealed) = oneshot::channel();
        self.seals.0.lock().insert(id, unseal);
        let led = PartitionAtEpoch { topic, partition: number, leader_epoch };
        self.remote.spawn(self.clone().keep_seal(seal, id, led, unsealed));

        let committed = timeout(NODE_WAIT, until_committed(&partition)).await;
        committed.ok_or_else(|| unavailable("the replicas of the queue do not answer"))?;
        let count = DispatcherRequest(key, QueueRequest::CountAll { for_deletion: true });
        match self.answer(count, validity).await? {
            QueueReply::Counted(depth) => Ok(Sealed { depth, leader_epoch }),
            _ => Err(incomplete()),
        }
    }

    /// Handles an [`Unseal`].
    pub(super) fn unseal(&self, Unseal(id): &Unseal) {
        self.seals.0.lock().remove(id);
    }

    /// Keeps a seal until no deletion can rely on it any more.
    async fn keep_seal(
        self: Arc<Routing>,
        seal: Seal,
        id: SealId,
        led: PartitionAtEpoch,
        mut unsealed: oneshot::Receiver<()>,
    ) {
        let ((topic, queue_id, number), _) = id;
        let may_be_deleted = || {
            let image = self.node().image();
            let partition = image.topic_by_id(topic).and_then(|topic| topic.partition(number));
            image.topology().queue_of(topic).is_some_and(|queue| queue.id == queue_id)
                && partition.is_some_and(|partition| partition.leader_epoch.0 == led.leader_epoch)
        };

        let overdue = Deadline::after(SEALED_MAX);
        while may_be_deleted() {
            if timeout(LOOK_EVERY, &mut unsealed).await.is_some() {
                return;
            }
            if overdue.has_passed() {
                let _ = self.node().submit(Operation::RenewLeader(led)).await;
            }
        }

        // The partition itself has to know of the deletion, or it would acknowledge a message.
        self.node().catch_up().await;
        drop(seal);
        drop(unsealed);
        self.seals.0.lock().retain(|_, unseal| !unseal.is_closed());
    }
}

/// Waits until all records of a sealed partition are committed, so that a count includes them.
async fn until_committed(partition: &Partition) {
    while partition.open_log().is_some_and(|log| partition.high_watermark() < log.log_end()) {
        sleep(LOOK_EVERY).await;
    }
}
