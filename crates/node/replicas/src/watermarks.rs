//! What a node of a cluster does about committed records, beside copying them: it saves the high watermarks, tells the
//! controller of leaders that lack such records, and lets compaction know what all replicas have passed.

use std::sync::Arc;
use std::time::Duration;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{Operation, PartitionAtEpoch};
use replication::Storage;

use crate::node::Node;
use crate::replicas::Replicas;

/// The shortest pause between two saves of the high watermarks, so that a busy node syncs their file once a second.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// With very many partitions, the pause is this many times what the save took.
const PAUSE_PER_SAVE: u32 = 20;

/// The shortest pause between two reports of progress to the quorum.
const REPORT_PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// How long to wait before the controller is told again.
const TELL_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Saves high watermarks, and tells the controller how far replicas are.
#[derive(Debug)]
pub struct WatermarkTasks {
    /// The node.
    pub node: Arc<Node>,
    /// Its partitions.
    pub replicas: Arc<Replicas>,
}

impl WatermarkTasks {
    /// Saves the high watermarks whenever they have moved. Sleeps on a node without replicated partitions.
    pub async fn keep_high_watermarks(self: Arc<WatermarkTasks>) {
        loop {
            let cut = self.replicas.replicator.context.until_committed().await;
            let marks = self.clone();
            let begun = self.node.env.clock.monotonic();
            let save = move || {
                for partition in cut.iter() {
                    marks.replicas.cleaners.forget_partition(partition);
                }
                marks.save_high_watermarks();
            };

            // The runtime is stopping if there is an error.
            let _ = env::blocking(save).await;
            let took = self.node.env.clock.monotonic().saturating_sub(begun);
            env::clock::sleep(SAVE_EVERY.max(took * PAUSE_PER_SAVE)).await;
        }
    }

    /// Raises the node's incarnation while it commits records, so that the cluster notices a rollback of them. This does not wait
    /// for the saves of the high watermarks, which can be slow and leave out partitions with one replica.
    pub async fn report_progress(self: Arc<WatermarkTasks>) {
        loop {
            self.replicas.replicator.context.until_progressed().await;
            self.node.quorum.note_progress();
            env::clock::sleep(REPORT_PROGRESS_EVERY).await;
        }
    }

    /// Writes the high watermarks to their log directories, unless this node is alone. It blocks.
    pub fn save_high_watermarks(&self) {
        let run = self.node.image().broker(self.node.id).map(|broker| broker.epoch);
        if self.node.quorum.is_alone() {
            return;
        }

        for storage in self.replicas.log_dirs.online().iter() {
            let saved = storage.dir.save_high_watermarks(|saved| {
                saved.run = run.or(saved.run);
                saved.offsets = self.high_watermarks(storage).collect();
            });
            if let Err(error) = saved {
                // The log directory reports a failed or full disk itself. The old values are safe, because they are only lower.
                tracing::debug!(%error, "cannot save the high watermarks");
            }
        }
    }

    fn high_watermarks(
        &self,
        storage: &Arc<Storage>,
    ) -> impl Iterator<Item = ((uuid::Uuid, i32), records::Offset)> {
        let replicas =
            self.replicas.topics.topics().into_iter().flat_map(|topic| topic.partitions());
        replicas
            .filter(|it| Arc::ptr_eq(it.storage(), storage) && !it.is_retired())
            .map(|it| ((it.id().topic_id.0, it.id().index), it.committed()))
            .filter(|(_, committed)| committed.0 > 0)
    }

    /// Tells the controller of leaders that lack records which are committed here.
    pub async fn report_disputes(self: Arc<WatermarkTasks>) {
        loop {
            let partitions = self.replicas.replicator.context.disputes().await;
            while !partitions.is_empty() {
                let broker_epoch =
                    self.node.image().broker(self.node.id).map_or(-1, |broker| broker.epoch);
                let dispute = Operation::Dispute {
                    node: self.node.id,
                    broker_epoch,
                    partitions: partitions.clone(),
                };
                if self.node.quorum.submit(dispute).await.is_ok() {
                    break;
                }
                env::clock::sleep(TELL_AGAIN_AFTER).await;
            }
        }
    }

    /// Periodically records in the metadata how far the partitions that this node leads were compacted while all their replicas were in
    /// sync. A tombstone or marker is never removed in the first compaction that sees it, so waiting for this record does not delay its
    /// removal.
    pub async fn settle_compacted(self: Arc<WatermarkTasks>) {
        loop {
            env::clock::sleep(Duration::from_millis(
                self.node.config().log_cleaner_backoff_ms.max(100),
            ))
            .await;
            if self.node.quorum.is_alone() {
                continue;
            }
            for offsets in self.unsettled().chunks(PARTITIONS_PER_OPERATION_MAX) {
                // The next round tries again.
                let _ = self.node.quorum.submit(Operation::Settle(offsets.to_vec())).await;
            }
        }
    }

    /// The compacted partitions that this node leads with all replicas in sync, and that are compacted further than the metadata says.
    /// Each comes with its compacted end offset.
    fn unsettled(&self) -> Vec<(PartitionAtEpoch, i64)> {
        let image = self.node.image();
        let topics = self
            .replicas
            .topics
            .topics()
            .into_iter()
            .filter(|topic| topic.config().log.cleanup.compact);

        let unsettled = topics.flat_map(|topic| topic.partitions()).filter_map(|replica| {
            let topic = replica.id().topic_id;
            let partition = replica.id().index;
            let known = image.topic_by_id(topic)?.partition(partition)?;
            let offset = replica.open_log()?.cleaned_end()?.min(replica.high_watermark());
            let is_led = known.leader == Some(self.node.id) && known.is_whole();
            let led = PartitionAtEpoch { topic, partition, leader_epoch: known.leader_epoch.0 };
            (is_led && offset > known.safety.settled()).then_some((led, offset.0))
        });
        unsettled.collect()
    }
}
