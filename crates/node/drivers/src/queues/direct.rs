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
use super::terms::Style;

/// A queue that stays open until this is dropped. The caller puts back what it holds before that.
#[derive(Debug)]
pub struct DirectQueue {
    consumer: Consumer,
    queue: Arc<LedQueue>,
    rules: Rules,
}

impl DirectQueue {
    /// Waits until an anchored queue is loaded. Fails if this node does not lead its partition, or has too many queues.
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
        consumer.style = Style::Direct;
        consumer.subscribe(id).map_err(|_| PartitionError::NotLeader)?;

        loop {
            if let Some(queue) = consumer.source(id)? {
                return Ok(DirectQueue { rules: consumer.rules(), consumer, queue });
            }
            consumer.woken.notified().await;
        }
    }

    /// Whether this node may still deliver from it.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.queue.is_current() && !self.consumer.driver.node.is_cut_off()
    }

    /// Looks at the queue, or changes it. Changes are stored soon.
    pub fn with<T: Default>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        self.queue.change(&self.rules, change).unwrap_or_default()
    }

    /// Skips offsets at which the log has no record, and counts those that were removed. For a caller inside [`DirectQueue::with`].
    pub fn pass(&self, machine: &mut Queue, offsets: Range<Offset>) {
        self.queue.pass(machine, offsets);
    }

    /// Skips what is below the start of the log, in all priorities of one queue. Each of them passes over all offsets, so only
    /// the largest count is reported.
    pub fn pass_deleted<'a>(levels: impl IntoIterator<Item = &'a DirectQueue>) {
        let mut counted = 0;
        for level in levels {
            let start = level.queue.partition.log_start();
            level.with(|it| {
                let count = it.skip(Offset::ZERO..start);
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
