//! Lends a queue to a caller that delivers by itself. The driver still loads the queue, stores it
//! and fences it.

use std::ops::Range;
use std::sync::Arc;

use coordinators::queue::{ConsumerId, QueueConfig, SharePartition};
use records::Offset;
use records::delivery::QueueId;
use replicas::error::PartitionError;
use replication::Partition;

use super::common::ConsumerStyle;
use super::consumer::QueueConsumer;
use super::leader_queue::LeaderQueue;
use super::table::Queues;

/// A queue (share partition) whose caller delivers the records itself, as AMQP does. It stays open
/// until this is dropped. The caller has to release the records that it holds before that.
#[derive(Debug)]
pub struct DirectQueue {
    consumer: QueueConsumer,
    queue: Arc<LeaderQueue>,
    config: QueueConfig,
}

impl DirectQueue {
    /// Opens a queue (a share partition) for a caller that delivers its records itself, as AMQP
    /// does. Waits until its state is loaded. `name` has to encode the offset at which a new queue
    /// starts, as `anchored::queue_name` does.
    ///
    /// Fails with `NotLeader` if this node does not lead the partition, or has too many queues.
    #[env::boxed]
    pub async fn open(
        driver: Arc<Queues>,
        name: Arc<str>,
        partition: &Partition,
    ) -> Result<DirectQueue, PartitionError> {
        let id = QueueId {
            topic: partition.id().topic_id.0.into_bytes(),
            partition: partition.id().index,
        };
        let mut consumer = QueueConsumer::new(driver, name, ConsumerId::default());
        consumer.style = ConsumerStyle::Direct;
        consumer
            .subscribe(id)
            .map_err(|_| PartitionError::NotLeader)?;

        loop {
            if let Some(queue) = consumer.open_subscribed_queue(id)? {
                return Ok(DirectQueue {
                    config: consumer.queue_config(),
                    consumer,
                    queue,
                });
            }
            consumer.wakeup.notified().await;
        }
    }

    /// Whether this node may still deliver from the queue.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.queue.is_current() && !self.consumer.driver.node.is_cut_off_from_quorum()
    }

    /// Calls `change` with the queue's state machine, and returns its result. Changes are stored
    /// soon.
    pub fn update<T: Default>(&self, change: impl FnOnce(&mut SharePartition) -> T) -> T {
        self.queue
            .update_machine(&self.config, change)
            .unwrap_or_default()
    }

    /// Skips offsets at which the log has no record, and counts those that were deleted as dropped.
    /// For a caller inside [`DirectQueue::update`].
    pub fn skip_missing(&self, machine: &mut SharePartition, offsets: Range<Offset>) {
        self.queue.skip_missing(machine, offsets);
    }

    /// Skips the offsets below the log start offset in all priority levels of one AMQP queue, and
    /// counts the unfinished ones as dropped. Each level covers all offsets, so only the largest
    /// count is reported.
    pub fn skip_deleted<'a>(levels: impl IntoIterator<Item = &'a DirectQueue>) {
        let mut reported_count = 0;
        for level in levels {
            let log_start = level.queue.partition.log_start();
            level.update(|machine| {
                let count = machine.skip(Offset::ZERO..log_start);
                level.queue.count_deleted(count - reported_count, log_start);
                reported_count = reported_count.max(count);
            });
        }
    }

    /// Waits until all changes so far are stored. Returns false if the queue is closed instead.
    pub fn await_stored(&self) -> impl Future<Output = bool> + Send + use<> {
        let queue = self.queue.clone();
        let version = self.update(|machine| machine.version());
        async move { queue.await_stored(version).await }
    }
}
