//! Verifies replicas for the balancer. Before a replica is removed without a replacement, one that
//! stays has to read all its records and find no damage.
//!
//! A move that adds a replica needs none of this, because the records are checked while they are
//! copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::{NodeId, TopicId};
use replicas::Replicas;
use tokio::sync::Semaphore;

/// The replicas that are read at a time.
const CONCURRENT_CHECKS_MAX: usize = 4;

/// The pause after a check that failed. The node repairs its replica meanwhile.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);

/// A topic, a partition and a node.
type ReplicaId = (TopicId, i32, NodeId);

/// The integrity checks that the controller's node has started. A new controller starts them again.
pub(crate) struct IntegrityChecks {
    replicas: Arc<Replicas>,
    permits: Arc<Semaphore>,
    tasks: JoinSet<(ReplicaId, bool)>,
    running: BTreeSet<ReplicaId>,
    /// The replicas that have passed, and whether the balancer's current planning pass has needed
    /// them.
    verified_replicas: BTreeMap<ReplicaId, bool>,
}

impl IntegrityChecks {
    /// Creates the balancer's list of checks that read a replica to find damage, with none started.
    pub fn new(replicas: Arc<Replicas>) -> IntegrityChecks {
        let tasks = JoinSet::supervised(&replicas.node.env.supervisor);
        IntegrityChecks {
            replicas,
            permits: Arc::new(Semaphore::new(CONCURRENT_CHECKS_MAX)),
            tasks,
            running: Default::default(),
            verified_replicas: Default::default(),
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.running.is_empty()
    }

    /// Records the results of the replica checks that have finished. Returns whether there were
    /// any.
    pub fn collect_finished(&mut self) -> bool {
        let running_before = self.running.len();
        while let Some(Ok((replica, is_intact))) = self.tasks.try_join_next() {
            self.running.remove(&replica);
            if is_intact {
                // `false`: no planning pass of the balancer has used this result yet.
                self.verified_replicas.insert(replica, false);
            }
        }
        self.running.len() < running_before
    }

    /// Whether a replica of the partition on one of the nodes `staying` has been read completely
    /// without damage. Only then may the balancer remove another replica.
    ///
    /// If not, this starts such a check of an in-sync replica in the background, and returns false
    /// for now.
    pub fn has_verified_replica(
        &mut self,
        topic: TopicId,
        partition: i32,
        staying: &[NodeId],
    ) -> bool {
        for node in staying {
            if let Some(is_needed) = self.verified_replicas.get_mut(&(topic, partition, *node)) {
                // Keeps the result cached for the balancer's next planning pass.
                *is_needed = true;
                return true;
            }
        }

        let image = self.replicas.node.image();
        let isr = image
            .topic_by_id(topic)
            .and_then(|topic_image| topic_image.partition(partition))
            .map(|partition_image| &partition_image.isr);
        let is_candidate = |node: &&NodeId| {
            isr.is_some_and(|isr| isr.contains(node)) && !image.is_damaged(**node, topic, partition)
        };

        let Some(&node) = staying.iter().find(is_candidate) else {
            return false;
        };
        let is_new_check = self.running.insert((topic, partition, node));
        if is_new_check {
            let replicas = self.replicas.clone();
            let permits = self.permits.clone();
            self.tasks.spawn(async move {
                let permit = permits.acquire().await;
                let is_intact = replicas.verify_replica_on(node, topic, partition).await;
                drop(permit);
                // Delay the next check, while the node repairs its replica.
                if !is_intact {
                    env::clock::sleep(RETRY_BACKOFF).await;
                }
                ((topic, partition, node), is_intact)
            });
        }
        false
    }

    /// Drops the results that the balancer's planning pass has not used, because they would be
    /// stale by the time they are needed.
    pub fn forget_unused(&mut self) {
        self.verified_replicas
            .retain(|_, is_needed| std::mem::take(is_needed));
    }
}
