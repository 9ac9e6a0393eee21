//! Tells the controller of disks that are full or have failed, and of followers that cannot store records. Other replicas
//! then lead, and no leader waits for these.

use std::sync::Arc;
use std::time::Duration;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{Image, Operation, Outcome, PartitionAtEpoch, Steer, Trouble};
use uuid::Uuid;

use crate::log_dirs::ReplicaHealth;
use crate::replicas::Replicas;

/// How often a node of a cluster checks its disks. That moves leadership away from a bad disk well within a second.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The pause after a report of stuck followers, so that others which fail for the same reason share the next report.
const GATHER_FOR: Duration = Duration::from_millis(50);

impl Replicas {
    /// Reports a problem of this node to the controller. Returns whether the controller has accepted it.
    pub(crate) async fn report(&self, trouble: Trouble) -> bool {
        let image = self.node.image();
        let Some(registration) = image.broker(self.node.id) else { return false };

        let outcome = self
            .node
            .submit(Operation::Steer(Steer::Report(registration.id, registration.epoch, trouble)))
            .await;
        matches!(outcome, Ok(Outcome::Noted(Ok(()))))
    }

    /// Keeps the metadata's lists of this node's full or failed directories and damaged replicas up to date. A node that is alone has
    /// no timer.
    pub async fn watch_disks(self: Arc<Replicas>) {
        let mut applied = self.node.applied.subscribe();
        let mut seen = 0;
        loop {
            let image = self.node.image();
            let is_well =
                image.ailing(self.node.id).is_empty() && image.damaged(self.node.id).is_empty();
            if image.brokers().nth(1).is_none() && is_well {
                // The sender lives as long as `self`.
                let _ = applied.changed().await;
                continue;
            }

            let ailing = self.ailing();
            if ailing != image.ailing(self.node.id) {
                self.report(Trouble::Ailing(ailing)).await;
            }

            let unrepaired = Vec::from_iter(
                self.mended.unrepaired.lock().iter().copied().take(PARTITIONS_PER_OPERATION_MAX),
            );
            if unrepaired != image.damaged(self.node.id) {
                self.report(Trouble::Unrepaired(unrepaired)).await;
            }

            if !self.log_dirs.offline().is_empty()
                && std::mem::replace(&mut seen, image.version()) != image.version()
            {
                self.withdraw(self.offline(&image)).await;
            }
            env::clock::sleep(LOOK_EVERY).await;
        }
    }

    /// Measures the free space, and returns the ids of the log directories that are full, fenced or offline.
    fn ailing(&self) -> Vec<Uuid> {
        for dir in self.log_dirs.dirs() {
            dir.measure_space();
        }
        let bad = self.log_dirs.dirs().filter(|dir| dir.is_full() || dir.fenced().is_some());
        let offline = self.log_dirs.offline().iter().filter_map(|dir| dir.id);
        bad.map(|dir| dir.identity().directory_id).chain(offline).collect()
    }

    /// The replicas in directories that could not be opened. They never fetch, so they cannot report themselves.
    fn offline(&self, image: &Image) -> Vec<PartitionAtEpoch> {
        let all = image.topics().flat_map(|topic| {
            (0..).zip(&topic.partitions).map(move |(number, it)| (topic, number, it))
        });
        all.filter(|(topic, number, it)| {
            it.isr.contains(&self.node.id)
                && self.log_dirs.health(topic, *number) == ReplicaHealth::Offline
        })
        .map(|(topic, partition, it)| PartitionAtEpoch {
            topic: topic.id,
            partition,
            leader_epoch: it.leader_epoch.0,
        })
        .collect()
    }

    /// Reports this node's followers that cannot store records, until the task is aborted.
    pub async fn watch_followers(self: Arc<Replicas>) {
        loop {
            self.withdraw(self.replicator.context.stuck().await).await;
            env::clock::sleep(GATHER_FOR).await;
        }
    }

    /// Asks the controller to remove this node from the in-sync sets of `partitions`.
    async fn withdraw(&self, mut partitions: Vec<PartitionAtEpoch>) {
        let image = self.node.image();
        partitions.retain(|led| {
            let partition =
                image.topic_by_id(led.topic).and_then(|topic| topic.partition(led.partition));
            partition.is_some_and(|it| it.isr.contains(&self.node.id))
        });
        for some in partitions.chunks(PARTITIONS_PER_OPERATION_MAX) {
            self.report(Trouble::Stuck(some.to_vec())).await;
        }
    }
}
