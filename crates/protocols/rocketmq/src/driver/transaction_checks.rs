//! Asks producers about transactions that have not ended.
//!
//! The leader of a partition looks on all nodes for a producer of the topic that is authenticated
//! as the sender. A check counts only if it has reached one. So during an outage of the producers,
//! no message is moved to a dead-letter topic for a day.

use super::rpc::{CheckRequest, ProducerFilter};
use super::serving::Driver;
use messages::UNRESOLVED_GROUP_PREFIX;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::entries::Entry;
use broker::groups::delay::FiringKey;
use broker::{Delays, Node, Partition, PendingMessageError};
use env::JoinSet;
use env::clock::{sleep, timeout};
use futures_util::future::join_all;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Result, StoredRecord};
use messages::{ID_HEADER, header_text};
use records::Timestamp;
use tokio::task::AbortHandle;

use super::trace::TraceEvent;
use crate::limits::{CHECKS_MAX, UNATTENDED_MS_MAX};

/// How often a node looks for checks that are due.
const SCAN_PERIOD: Duration = Duration::from_millis(500);

/// Partitions that are checked at a time. Each holds some megabytes of messages.
const PARTITIONS_AT_ONCE: usize = 16;

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct TransactionChecks {
    pub node: Arc<Node>,
    pub delays: Arc<Delays>,
    pub driver: Arc<Driver>,
}

/// Periodically starts a task for each partition with open RocketMQ transactions whose producers
/// are due to be asked for the outcome. A partition has at most one such task.
pub(crate) async fn run_transaction_checks(checks: Arc<TransactionChecks>) {
    let mut tasks = JoinSet::new();
    let mut running_tasks = HashMap::<_, AbortHandle>::new();
    loop {
        sleep(
            SCAN_PERIOD.min(Duration::from_millis(
                checks
                    .node
                    .config()
                    .rocketmq
                    .check_interval_ms
                    .unsigned_abs(),
            )),
        )
        .await;
        while tasks.try_join_next().is_some() {}
        running_tasks.retain(|_, task| !task.is_finished());

        for partition in checks.delays.partitions_to_check() {
            if tasks.len() >= PARTITIONS_AT_ONCE {
                tasks.join_next().await;
            }
            let partition_key = (partition.id().topic_id, partition.id().index);
            running_tasks.entry(partition_key).or_insert_with(|| {
                tasks.spawn(timeout(
                    CALL_TIME_MAX,
                    checks.clone().check_due_transactions(partition),
                ))
            });
        }
    }
}

impl TransactionChecks {
    /// Asks producers for the outcome of each open RocketMQ transaction in a partition whose next
    /// check is due. Each transaction is one uncommitted (half) message.
    ///
    /// Then stores which checks count towards a transaction's limit, under the time of its next
    /// check. After a failure, the transactions are due again one interval later.
    async fn check_due_transactions(
        self: Arc<TransactionChecks>,
        partition: Arc<Partition>,
    ) -> Result<()> {
        loop {
            let next_check_at = Timestamp(self.node.env.clock.wall_ms())
                .plus_ms(self.node.config().rocketmq.check_interval_ms);
            let due_messages = self
                .delays
                .take_due_half_records(&partition, next_check_at)
                .await?;
            if due_messages.is_empty() {
                return Ok(());
            }

            let attempts = due_messages.iter().map(|(half_message, check_count)| {
                self.check_transaction(&partition, half_message, *check_count)
            });
            let outcomes = join_all(attempts).await;
            let keys = due_messages
                .iter()
                .zip(outcomes)
                .filter(|(_, counts_as_check)| *counts_as_check)
                .map(|((half_message, _), _)| FiringKey {
                    due_time: next_check_at,
                    original_offset: half_message.offset,
                })
                .collect();
            self.delays.record_checks(&partition, keys).await?;
        }
    }

    /// Asks a producer on any node whether to commit `half_message`, the message of an open
    /// transaction. After `CHECKS_MAX` checks, moves the message to a dead-letter topic instead.
    ///
    /// Returns whether this counts as a check: a producer was reached, or the message is older than
    /// `UNATTENDED_MS_MAX`.
    async fn check_transaction(
        &self,
        partition: &Arc<Partition>,
        half_message: &Entry,
        check_count: i16,
    ) -> bool {
        let topic = &partition.id().topic;
        let partition_index = partition.id().index;
        let id = header_text(&half_message.record(), ID_HEADER).unwrap_or_default();
        let event = |event_name| {
            TraceEvent::new(
                event_name,
                id,
                topic,
                partition_index,
                half_message.offset.0,
            )
        };
        if check_count >= CHECKS_MAX {
            let dead_letter_topic = self
                .node
                .config()
                .dead_letter_topic_of(&format!("{UNRESOLVED_GROUP_PREFIX}{topic}"));
            match self
                .delays
                .dead_letter_half_record(partition, half_message, check_count, &dead_letter_topic)
                .await
            {
                Ok(()) => {
                    tracing::warn!(%topic, id, to = dead_letter_topic, "no producer resolved a transaction; its message is set aside");
                    self.driver.trace.record(&event("set aside"));
                }
                // The producer has ended the transaction meanwhile.
                Err(PendingMessageError::AlreadyEnded(_)) => {}
                Err(error) => {
                    tracing::warn!(%topic, id, %error, "cannot set a transaction aside; trying again");
                }
            }
            return false;
        }

        let mut nodes: Vec<_> = self
            .node
            .image()
            .brokers()
            .filter(|broker| !broker.fenced)
            .map(|broker| broker.id)
            .collect();
        let first = self.node.env.random.next_u64() as usize % nodes.len().max(1);
        nodes.rotate_left(first);

        // Producers without a transaction checker ignore the check, and those with one may be
        // stuck. So every second check prefers producers that are known to have one, and the others
        // go to any producer.
        let preferred = if check_count % 2 == 0 {
            ProducerFilter::WithChecker
        } else {
            ProducerFilter::Any
        };
        for filter in [preferred, ProducerFilter::Any] {
            for &node in &nodes {
                let request = CheckRequest {
                    topic: topic.clone(),
                    half_message: StoredRecord::new(partition_index, 1, half_message.clone()),
                    requires_checker: filter == ProducerFilter::WithChecker,
                };
                if self
                    .driver
                    .internal_client
                    .router
                    .call_node(node, &request, CHECK_TIMEOUT)
                    .await
                    .is_ok()
                {
                    self.driver.trace.record(&event("checked"));
                    return true;
                }
            }
        }
        Timestamp(self.node.env.clock.wall_ms()).ms_since(half_message.timestamp)
            > UNATTENDED_MS_MAX
    }
}
