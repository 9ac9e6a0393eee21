//! What a node of a cluster does about committed records, beside copying them: it saves the high
//! watermarks, tells the controller of leaders that lack such records, and lets compaction and
//! moves know what all replicas have stored.

use std::sync::Arc;
use std::time::Duration;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{Operation, PartitionAtEpoch};
use replication::{Partition, Storage};

use crate::node::Node;
use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

/// The shortest pause between two saves of the high watermarks, so that a busy node syncs their
/// file once a second.
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// With very many partitions, the pause is this many times what the save took.
const SAVE_PAUSE_FACTOR: u32 = 20;

/// The shortest pause between two reports of progress to the quorum.
const PROGRESS_REPORT_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// The pause between two looks for moves that wait for a confirmation.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait before the controller is told again.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Saves high watermarks, and tells the controller how far replicas are.
#[derive(Debug)]
pub struct WatermarkTasks {
    /// The node.
    pub node: Arc<Node>,
    /// Its partitions.
    pub replicas: Arc<Replicas>,
}

impl WatermarkTasks {
    /// Saves the high watermarks to disk whenever they have moved, at most once a second. Also
    /// resets the log cleaner's progress for replicas whose committed records were truncated.
    /// Sleeps on a node without replicated partitions.
    pub async fn run_checkpoint_loop(self: Arc<WatermarkTasks>) {
        loop {
            let truncated_partitions = self
                .replicas
                .replicator
                .context
                .wait_for_replicated_commit()
                .await;
            let tasks = self.clone();
            let start_time = self.node.env.clock.monotonic();
            let save = move || {
                for partition in truncated_partitions.iter() {
                    tasks.replicas.cleaners.forget_partition(partition);
                }
                tasks.save_high_watermarks();
            };

            // The runtime is stopping if there is an error.
            let _ = env::blocking(save).await;
            let duration = self.node.env.clock.monotonic().saturating_sub(start_time);
            env::clock::sleep(SAVE_INTERVAL_MIN.max(duration * SAVE_PAUSE_FACTOR)).await;
        }
    }

    /// Tells the quorum whenever this node has committed more records, which raises the version
    /// number of its data directory. So the cluster notices if the disk is later rolled back. This
    /// does not wait for the saves of the high watermarks, which can be slow and leave out
    /// partitions with one replica.
    pub async fn report_progress(self: Arc<WatermarkTasks>) {
        loop {
            self.replicas.replicator.context.wait_for_any_commit().await;
            self.node.quorum.record_progress();
            env::clock::sleep(PROGRESS_REPORT_INTERVAL_MIN).await;
        }
    }

    /// Writes the high watermarks and the broker epoch to each log directory, unless the cluster
    /// has only this node. It blocks.
    pub fn save_high_watermarks(&self) {
        let broker_epoch = self
            .node
            .image()
            .broker(self.node.id)
            .map(|broker| broker.epoch);
        if self.node.quorum.is_alone() {
            return;
        }

        for storage in self.replicas.log_dirs.online().iter() {
            let result = storage.dir.save_high_watermarks(|checkpoint| {
                checkpoint.broker_epoch = broker_epoch.or(checkpoint.broker_epoch);
                checkpoint.offsets = self.high_watermarks_in(storage).collect();
            });
            if let Err(error) = result {
                // The log directory reports a failed or full disk itself. The old values are safe,
                // because they are only lower.
                tracing::debug!(%error, "cannot save the high watermarks");
            }
        }
    }

    /// The committed offset of each active replica in the log directory `storage`, by topic id and
    /// partition index. Leaves out those that are still 0.
    fn high_watermarks_in(
        &self,
        storage: &Arc<Storage>,
    ) -> impl Iterator<Item = ((uuid::Uuid, i32), records::Offset)> {
        let replicas = self
            .replicas
            .topics
            .topics()
            .into_iter()
            .flat_map(|topic| topic.local_partitions());
        replicas
            .filter(|replica| Arc::ptr_eq(replica.storage(), storage) && !replica.is_stopped())
            .map(|replica| {
                (
                    (replica.id().topic_id.0, replica.id().index),
                    replica.high_watermark_to_checkpoint(),
                )
            })
            .filter(|(_, committed)| committed.0 > 0)
    }

    /// Tells the controller of leaders that lack records which a follower on this node has
    /// committed, so that it deposes them. Retries each report until it is accepted, and runs until
    /// the task is aborted.
    pub async fn report_diverged_leaders(self: Arc<WatermarkTasks>) {
        loop {
            let partitions = self
                .replicas
                .replicator
                .context
                .wait_for_election_requests()
                .await;
            while !partitions.is_empty() {
                let broker_epoch = self
                    .node
                    .image()
                    .broker(self.node.id)
                    .map_or(-1, |broker| broker.epoch);
                let dispute = Operation::DeposeLeaders {
                    node: self.node.id,
                    broker_epoch,
                    partitions: partitions.clone(),
                };
                if self.node.quorum.submit(dispute).await.is_ok() {
                    break;
                }
                env::clock::sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Completes the moves that reduce a partition to one or two replicas, by confirming to the
    /// controller that it has no straggler. Sleeps until the metadata changes while this
    /// node leads no such partition.
    pub async fn confirm_syncs(self: Arc<WatermarkTasks>) {
        let mut applied = self.node.applied_version.subscribe();
        loop {
            applied.mark_unchanged();
            let awaited = self.replicas_awaiting_confirmation();
            for (_, replica) in &awaited {
                // Only an open log tells where the epoch began, and no follower may be left to open
                // it.
                if replica.log_if_open().is_none() {
                    let replica = replica.clone();
                    let _ = self
                        .replicas
                        .cold_reads
                        .run(move || replica.log().map(drop))
                        .await;
                }
            }

            let confirmed = Vec::from_iter(
                awaited
                    .iter()
                    .filter(|(_, replica)| replica.has_no_straggler())
                    .filter(|(partition, replica)| {
                        replica.leader_epoch().0 == partition.leader_epoch
                    })
                    .map(|(partition, _)| *partition),
            );
            for partitions in confirmed.chunks(PARTITIONS_PER_OPERATION_MAX) {
                // After a failure, the next iteration tries again.
                let confirmation = Operation::ConfirmSync(partitions.to_vec());
                let _ = self.node.quorum.submit(confirmation).await;
            }

            if awaited.is_empty() && applied.changed().await.is_err() {
                return;
            }
            env::clock::sleep(CONFIRMATION_INTERVAL).await;
        }
    }

    /// The partitions that this node leads, and whose move needs a confirmation and has its
    /// target in sync.
    fn replicas_awaiting_confirmation(&self) -> Vec<(PartitionAtEpoch, Arc<Partition>)> {
        let image = self.node.image();
        let mut awaited = Vec::new();
        for topic in image.topics() {
            for (&index, reassignment) in &topic.reassignments {
                if let Some(partition) = topic.partition(index)
                    && partition.leader == Some(self.node.id)
                    && reassignment.needs_sync_confirmation()
                    && reassignment
                        .target
                        .iter()
                        .all(|node| partition.isr.contains(node))
                    && let Some(local_topic) = self.replicas.topics.topic(TopicRef::Id(topic.id))
                    && let Some(replica) = local_topic.replica(index)
                {
                    let partition = PartitionAtEpoch {
                        topic: topic.id,
                        partition: index,
                        leader_epoch: partition.leader_epoch.0,
                    };
                    awaited.push((partition, replica));
                }
            }
        }
        awaited
    }

    /// Periodically records in the metadata how far the partitions that this node leads were
    /// compacted while all their replicas were in sync. Compaction may remove tombstones and
    /// transaction markers only below that offset, which every replica has passed. It never removes
    /// one in the first run that sees it, so waiting for this record does not delay that.
    pub async fn report_compacted_offsets(self: Arc<WatermarkTasks>) {
        loop {
            env::clock::sleep(Duration::from_millis(
                self.node.config().log_cleaner_backoff_ms.max(100),
            ))
            .await;
            if self.node.quorum.is_alone() {
                continue;
            }
            for offsets in self
                .unreported_compacted_offsets()
                .chunks(PARTITIONS_PER_OPERATION_MAX)
            {
                // After a failure, the next iteration tries again.
                let _ = self
                    .node
                    .quorum
                    .submit(Operation::RecordReplicatedOffsets(offsets.to_vec()))
                    .await;
            }
        }
    }

    /// The compacted partitions that this node leads with all replicas in sync, and that are
    /// compacted further than the metadata says. Each comes with its compacted end offset.
    fn unreported_compacted_offsets(&self) -> Vec<(PartitionAtEpoch, i64)> {
        let image = self.node.image();
        let topics = self
            .replicas
            .topics
            .topics()
            .into_iter()
            .filter(|topic| topic.config().log.cleanup.compact);

        let offsets = topics
            .flat_map(|topic| topic.local_partitions())
            .filter_map(|replica| {
                let topic = replica.id().topic_id;
                let partition = replica.id().index;
                let partition_image = image.topic_by_id(topic)?.partition(partition)?;
                let offset = replica
                    .log_if_open()?
                    .cleaned_end()?
                    .min(replica.fully_stored_end()?);
                let leads_with_full_isr = partition_image.leader == Some(self.node.id)
                    && partition_image.is_fully_in_sync();
                let leader_partition = PartitionAtEpoch {
                    topic,
                    partition,
                    leader_epoch: partition_image.leader_epoch.0,
                };
                // `settled` is the offset that the metadata has so far.
                (leads_with_full_isr && offset > partition_image.election_state.replicated_offset())
                    .then_some((leader_partition, offset.0))
            });
        offsets.collect()
    }
}
