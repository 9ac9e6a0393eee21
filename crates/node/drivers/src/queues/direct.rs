//! Lends a queue to a caller that delivers by itself. The driver still loads the queue, stores it and fences it.

use std::ops::Range;
use std::sync::Arc;

use coordinators::queue::{Holder, Queue, Rules};
use records::Offset;
use records::delivery::QueueId;
use replicas::error::PartitionError;
use replication::Partition;

use super::consumer::Consumer;
use super::led::LedQueue;
use super::table::Queues;
use super::terms::ConsumerStyle;

/// A queue that stays open until this is dropped. The caller has to release the records that it holds before that.
#[derive(Debug)]
pub struct DirectQueue {
    consumer: Consumer,
    queue: Arc<LedQueue>,
    rules: Rules,
}

impl DirectQueue {
    /// Opens an anchored queue, whose name contains its start offset, and waits until it is loaded. Fails if this node does not lead
    /// its partition, or has too many queues.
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
        let mut consumer = Consumer::new(driver, name, Holder::default());
        consumer.style = ConsumerStyle::Direct;
        consumer.subscribe(id).map_err(|_| PartitionError::NotLeader)?;

        loop {
            if let Some(queue) = consumer.source(id)? {
                return Ok(DirectQueue { rules: consumer.rules(), consumer, queue });
            }
            consumer.woken.notified().await;
        }
    }

    /// Whether this node may still deliver from the queue.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.queue.is_current() && !self.consumer.driver.node.is_cut_off()
    }

    /// Calls `change` with the queue's state machine. Changes are stored soon.
    pub fn with<T: Default>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        self.queue.change(&self.rules, change).unwrap_or_default()
    }

    /// Skips offsets at which the log has no record, and counts those that were removed. For a caller inside [`DirectQueue::with`].
    pub fn pass(&self, machine: &mut Queue, offsets: Range<Offset>) {
        self.queue.pass(machine, offsets);
    }

    /// Skips the offsets below the log start offset, in all priority levels of one queue. Each level covers all offsets, so only the
    /// largest count of lost records is reported.
    pub fn pass_deleted<'a>(levels: impl IntoIterator<Item = &'a DirectQueue>) {
        let mut counted = 0;
        for level in levels {
            let start = level.queue.partition.log_start();
            level.with(|machine| {
                let count = machine.skip(Offset::ZERO..start);
                level.queue.note_deleted(count - counted, start);
                counted = counted.max(count);
            });
        }
    }

    /// Waits until all changes so far are stored. Returns false if the queue is closed instead.
    pub fn stored(&self) -> impl Future<Output = bool> + Send + use<> {
        let queue = self.queue.clone();
        let version = self.with(|it| it.version());
        async move { queue.stored(version).await }
    }
}
