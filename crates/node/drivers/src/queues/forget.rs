//! Drops a group's queues from the memory of all nodes, once their stored state was reset or deleted.
//!
//! The leader of a partition delivers from memory. Without a notification, it would notice only when its next write is refused. A
//! leader that cannot be reached still finds out that way.

use std::sync::atomic::Ordering;

use coordinators::queue::keyed;
use records::delivery::{QueueId, QueueState, StateOperation};

use super::table::Queues;
use super::terms::topic_id;
use crate::groups::GroupError;
use crate::requests::{ANSWER_WITHIN, ForgetQueues};

impl Queues {
    /// Resets or deletes the stored state of queues, and then tells all nodes to drop them from memory. It tells them after a failure
    /// too, because the change may still have been stored.
    pub(super) async fn replace_queues(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Result<Vec<QueueState>, GroupError> {
        let outcome = self.queue_state_with_retries(group, operation, queues).await;
        let outdated = ForgetQueues {
            group: group.to_owned(),
            queues: queues.iter().map(|it| (topic_id(it.id.topic), it.id.partition)).collect(),
            with_keyed: operation == StateOperation::Delete,
        };
        self.forget_queues(&outdated);

        let image = self.node.image();
        let others = image.brokers().filter(|it| !it.fenced && it.id != self.node.id);
        let telling = others.map(|other| self.node.link().call(other.id, &outdated, ANSWER_WITHIN));
        futures_util::future::join_all(Vec::from_iter(telling)).await;
        outcome
    }

    /// Drops queues from the memory of this node.
    pub(crate) fn forget_queues(&self, outdated: &ForgetQueues) {
        let ForgetQueues { group, queues, with_keyed } = outdated;
        let is_affected =
            |name: &str| name == group || (*with_keyed && keyed::group_of(name) == group);
        let affected: Vec<_> =
            self.open.lock().values().filter(|open| is_affected(&open.id)).cloned().collect();

        let ids = queues
            .iter()
            .map(|&(topic, partition)| QueueId { topic: topic.0.into_bytes(), partition })
            .collect();
        for open in &affected {
            open.close(&ids);
        }
        if *with_keyed {
            self.indexes.forget(group, &ids);
        }
        self.forgotten.fetch_add(1, Ordering::Release);
    }

    /// Counts the resets and deletions of queues that this node has heard of.
    #[must_use]
    pub fn queues_forgotten(&self) -> u64 {
        self.forgotten.load(Ordering::Acquire)
    }
}
