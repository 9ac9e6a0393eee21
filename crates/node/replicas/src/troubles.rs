//! Tells the controller of disks that are full or have failed, and of followers that cannot store
//! records. Other replicas then lead, and no leader waits for these.

use std::sync::Arc;
use std::time::Duration;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{Image, Operation, Outcome, PartitionAtEpoch, PlacementCommand, ReplicaProblem};
use uuid::Uuid;

use crate::log_dirs::ReplicaHealth;
use crate::replicas::Replicas;

/// How often a node of a cluster checks its disks. That moves leadership away from a bad disk well
/// within a second.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a report of stuck followers, so that others which fail for the same reason share
/// the next report.
const REPORT_LINGER: Duration = Duration::from_millis(50);

impl Replicas {
    /// Reports a storage problem of this node to the controller, which then moves leaders or
    /// replicas. Returns whether the controller has accepted it.
    pub(crate) async fn report_to_controller(&self, problem: ReplicaProblem) -> bool {
        let image = self.node.image();
        let Some(registration) = image.broker(self.node.id) else {
            return false;
        };

        let outcome = self
            .node
            .submit(Operation::ManagePlacement(PlacementCommand::ReportProblem(
                registration.id,
                registration.epoch,
                problem,
            )))
            .await;
        matches!(outcome, Ok(Outcome::Noted(Ok(()))))
    }

    /// Keeps the metadata's lists of this node's full or failed log directories and damaged
    /// replicas up to date, so that the controller moves leadership away from them. Also takes the
    /// replicas in offline directories out of the in-sync sets. Runs until the task is aborted, and
    /// sleeps on a single node that has reported no problem.
    pub async fn report_disk_health(self: Arc<Replicas>) {
        let mut applied = self.node.applied_version.subscribe();
        let mut checked_version = 0;
        loop {
            let image = self.node.image();
            let is_healthy = image.unwritable_directories(self.node.id).is_empty()
                && image.damaged_replicas(self.node.id).is_empty();
            if image.brokers().nth(1).is_none() && is_healthy {
                // The sender lives as long as `self`.
                let _ = applied.changed().await;
                continue;
            }

            let unhealthy_dirs = self.unhealthy_dirs();
            if unhealthy_dirs != image.unwritable_directories(self.node.id) {
                self.report_to_controller(ReplicaProblem::UnwritableDirectories(unhealthy_dirs))
                    .await;
            }

            let unrepaired = Vec::from_iter(
                self.repair_stats
                    .unrepaired
                    .lock()
                    .iter()
                    .copied()
                    .take(PARTITIONS_PER_OPERATION_MAX),
            );
            if unrepaired != image.damaged_replicas(self.node.id) {
                self.report_to_controller(ReplicaProblem::Unrepaired(unrepaired))
                    .await;
            }

            // The offline replicas can only change with the metadata.
            if !self.log_dirs.offline().is_empty() && checked_version != image.version() {
                checked_version = image.version();
                self.leave_in_sync_sets(self.offline_in_sync_replicas(&image))
                    .await;
            }
            env::clock::sleep(DISK_CHECK_INTERVAL).await;
        }
    }

    /// Measures the free space, and returns the ids of the log directories that are full, fenced or
    /// offline.
    fn unhealthy_dirs(&self) -> Vec<Uuid> {
        for dir in self.log_dirs.dirs() {
            dir.measure_space();
        }
        let full_or_failed = self
            .log_dirs
            .dirs()
            .filter(|dir| dir.is_full() || dir.fatal_error().is_some());
        let offline = self.log_dirs.offline().iter().filter_map(|dir| dir.id);
        full_or_failed
            .map(|dir| dir.identity().directory_id)
            .chain(offline)
            .collect()
    }

    /// This node's replicas that are in an in-sync set although their log directory could not be
    /// opened. They never fetch, so they cannot report themselves.
    fn offline_in_sync_replicas(&self, image: &Image) -> Vec<PartitionAtEpoch> {
        let partitions = image.topics().flat_map(|topic| {
            (0..)
                .zip(&topic.partitions)
                .map(move |(partition_index, partition_image)| {
                    (topic, partition_index, partition_image)
                })
        });
        partitions
            .filter(|(topic, partition_index, partition_image)| {
                partition_image.isr.contains(&self.node.id)
                    && self.log_dirs.replica_health(topic, *partition_index)
                        == ReplicaHealth::Offline
            })
            .map(|(topic, partition, partition_image)| PartitionAtEpoch {
                topic: topic.id,
                partition,
                leader_epoch: partition_image.leader_epoch.0,
            })
            .collect()
    }

    /// Takes this node's followers that cannot store records out of their in-sync sets, until the
    /// task is aborted.
    pub async fn report_stuck_followers(self: Arc<Replicas>) {
        loop {
            self.leave_in_sync_sets(
                self.replicator
                    .context
                    .wait_for_unwritable_followers()
                    .await,
            )
            .await;
            env::clock::sleep(REPORT_LINGER).await;
        }
    }

    /// Requests that the controller removes this node from the in-sync sets of `partitions`, so
    /// that their leaders do not wait for it.
    async fn leave_in_sync_sets(&self, mut partitions: Vec<PartitionAtEpoch>) {
        let image = self.node.image();
        partitions.retain(|candidate| {
            let partition = image
                .topic_by_id(candidate.topic)
                .and_then(|topic| topic.partition(candidate.partition));
            partition.is_some_and(|partition| partition.isr.contains(&self.node.id))
        });
        for chunk in partitions.chunks(PARTITIONS_PER_OPERATION_MAX) {
            self.report_to_controller(ReplicaProblem::Stuck(chunk.to_vec()))
                .await;
        }
    }
}
