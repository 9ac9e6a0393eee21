//! Drops a group's queues from the memory of all nodes, once their stored state was reset or
//! deleted.
//!
//! The leader of a partition delivers from memory. Without a notification, it would notice only
//! when its next write is rejected. A leader that cannot be reached still finds out that way.

use std::sync::atomic::Ordering;

use coordinators::queue::keyed;
use records::delivery::{QueueId, QueueState, StateOperation};

use super::common::topic_id;
use super::table::Queues;
use crate::groups::GroupError;
use crate::requests::{InvalidateQueues, NODE_TIMEOUT};

impl Queues {
    /// Resets or deletes the stored state of a group's queues (share partitions), and then tells
    /// all live nodes to drop them from memory. It tells them after a failure too, because the
    /// change may still have been stored.
    pub(super) async fn overwrite_queue_state(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Result<Vec<QueueState>, GroupError> {
        let outcome = self
            .call_coordinator_with_retries(group, operation, queues)
            .await;
        let request = InvalidateQueues {
            group: group.to_owned(),
            queues: queues
                .iter()
                .map(|queue| (topic_id(queue.id.topic), queue.id.partition))
                .collect(),
            includes_keyed: operation == StateOperation::Delete,
        };
        self.invalidate_queues(&request);

        let image = self.node.image();
        let others = image
            .brokers()
            .filter(|broker| !broker.fenced && broker.id != self.node.id);
        let calls = others.map(|other| self.node.link().call(other.id, &request, NODE_TIMEOUT));
        // Failures are ignored. A leader that misses this finds out when its next write is fenced.
        futures_util::future::join_all(Vec::from_iter(calls)).await;
        outcome
    }

    /// Drops a group's queues (share partitions) from the memory of this node, because their stored
    /// state was reset or deleted. Their consumers open them anew.
    ///
    /// A group can have a queue for each record key. With `includes_keyed`, this drops those too.
    pub(crate) fn invalidate_queues(&self, request: &InvalidateQueues) {
        let InvalidateQueues {
            group,
            queues,
            includes_keyed,
        } = request;
        let is_affected =
            |name: &str| name == group || (*includes_keyed && keyed::group_of(name) == group);
        let affected: Vec<_> = self
            .open_groups
            .lock()
            .values()
            .filter(|open_group| is_affected(&open_group.id))
            .cloned()
            .collect();

        let ids = queues
            .iter()
            .map(|&(topic, partition)| QueueId {
                topic: topic.0.into_bytes(),
                partition,
            })
            .collect();
        for open_group in &affected {
            open_group.close_queues(&ids);
        }
        if *includes_keyed {
            self.key_indexes.forget_group(group, &ids);
        }
        // Front ends watch this count to learn of resets.
        self.invalidation_count.fetch_add(1, Ordering::Release);
    }

    /// Counts the resets and deletions of queues that this node has heard of.
    #[must_use]
    pub fn invalidation_count(&self) -> u64 {
        self.invalidation_count.load(Ordering::Acquire)
    }
}
