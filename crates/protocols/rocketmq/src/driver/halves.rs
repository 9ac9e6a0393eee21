//! Asks producers about transactions that have not ended.
//!
//! The leader of a partition looks on all nodes for a producer of the topic that is authenticated as the sender. A check counts only if it
//! has reached one. So during an outage of the producers, no message is moved to a dead-letter topic for a day.

use super::rpc::CheckRequest;
use super::serving::Driver;
use messages::UNRESOLVED;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::entries::Entry;
use broker::groups::delay::Key;
use broker::{Delays, Node, Partition, PendingRefusal};
use env::JoinSet;
use env::clock::{sleep, timeout};
use futures_util::future::join_all;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Result, Stored};
use messages::{ID_HEADER, text};
use records::Timestamp;
use tokio::task::AbortHandle;

use super::trace::Event;
use crate::limits::{CHECKS_MAX, UNATTENDED_MS_MAX};

/// How often a node looks for checks that are due.
const PERIOD: Duration = Duration::from_millis(500);

/// Partitions that are checked at a time. Each holds some megabytes of messages.
const PARTITIONS_AT_ONCE: usize = 16;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct TransactionChecks {
    pub node: Arc<Node>,
    pub delays: Arc<Delays>,
    pub driver: Arc<Driver>,
}

/// Periodically starts a task for each partition whose transactions are due for a check. A partition has at most one such task.
pub(crate) async fn run(checks: Arc<TransactionChecks>) {
    let mut tasks = JoinSet::new();
    let mut busy = HashMap::<_, AbortHandle>::new();
    loop {
        sleep(PERIOD.min(Duration::from_millis(
            checks.node.config().rocketmq.check_interval_ms.unsigned_abs(),
        )))
        .await;
        while tasks.try_join_next().is_some() {}
        busy.retain(|_, task| !task.is_finished());

        for partition in checks.delays.partitions_to_check() {
            if tasks.len() >= PARTITIONS_AT_ONCE {
                tasks.join_next().await;
            }
            let id = (partition.id().topic_id, partition.id().index);
            busy.entry(id).or_insert_with(|| {
                tasks.spawn(timeout(CALL_TIME_MAX, checks.clone().check_all(partition)))
            });
        }
    }
}

impl TransactionChecks {
    /// Checks all transactions of a partition that are due. After a failure, they are due again one interval later.
    async fn check_all(self: Arc<TransactionChecks>, partition: Arc<Partition>) -> Result<()> {
        loop {
            let next = Timestamp(self.node.env.clock.wall_ms())
                .plus_ms(self.node.config().rocketmq.check_interval_ms);
            let due = self.delays.halves_to_check(&partition, next).await?;
            if due.is_empty() {
                return Ok(());
            }

            let counts =
                join_all(due.iter().map(|(half, checks)| self.check(&partition, half, *checks)))
                    .await;
            let counted = due.iter().zip(counts).filter(|(_, counts)| *counts);
            let keys =
                counted.map(|((half, _), _)| Key { due: next, origin: half.offset }).collect();
            self.delays.count_checks(&partition, keys).await?;
        }
    }

    /// Asks a producer about a half message that has had `checks` checks, or moves it to a dead-letter topic after `CHECKS_MAX`. Returns
    /// whether this counts as a check: a producer was reached, or the message is older than `UNATTENDED_MS_MAX`.
    async fn check(&self, partition: &Arc<Partition>, half: &Entry, checks: i16) -> bool {
        let topic = &partition.id().topic;
        let number = partition.id().index;
        let id = text(&half.record(), ID_HEADER).unwrap_or_default();
        let event = |what| Event::new(what, id, topic, number, half.offset.0);
        if checks >= CHECKS_MAX {
            let to = self.node.config().dead_letter_topic_of(&format!("{UNRESOLVED}{topic}"));
            match self.delays.set_half_aside(partition, half, checks, &to).await {
                Ok(()) => {
                    tracing::warn!(%topic, id, to, "no producer resolved a transaction; its message is set aside");
                    self.driver.trace.record(&event("set aside"));
                }
                Err(PendingRefusal::Ended(_)) => {}
                Err(error) => {
                    tracing::warn!(%topic, id, %error, "cannot set a transaction aside; trying again");
                }
            }
            return false;
        }

        let mut nodes: Vec<_> =
            self.node.image().brokers().filter(|it| !it.fenced).map(|it| it.id).collect();
        let first = self.node.env.random.next_u64() as usize % nodes.len().max(1);
        nodes.rotate_left(first);

        // Producers without a transaction checker ignore the question, and those with one may be stuck. So every second check prefers
        // producers that are known to have one, and the others go to any producer.
        for only_proven in [checks % 2 == 0, false] {
            for &node in &nodes {
                let task = CheckRequest {
                    topic: topic.clone(),
                    half: Stored::new(number, 1, half.clone()),
                    only_proven,
                };
                if self.driver.remote.router.at_node(node, &task, ASK_TIMEOUT).await.is_ok() {
                    self.driver.trace.record(&event("checked"));
                    return true;
                }
            }
        }
        Timestamp(self.node.env.clock.wall_ms()).ms_since(half.timestamp) > UNATTENDED_MS_MAX
    }
}
