//! Aborts hanging transactions: those that a partition has open, and that no coordinator will end.
//!
//! A recovery of `__transaction_state` can lose a transaction, and a recovery of a partition can
//! lose its marker. The transaction would then block every reader of committed records for ever. So
//! could a gateway's batch that arrives after its partition has forgotten the producer. Without an
//! unclean election, only the transactions of gateways are checked.
//!
//! A coordinator adds a partition before the first record, and drops it after the marker. So a
//! transaction hangs if its producer's state in the partition was the same before and after all
//! coordinators said that they do not have it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::transactions::{
    ListRequest, TransactionReply, TransactionRequest, TransactionState,
};
use log::{ProducerEntry, TransactionMarker};
use metadata::{Image, NodeId};
use records::ProducerId;
use replicas::topics::TRANSACTION_STATE_TOPIC;
use replication::Partition;

use super::driver::Transactions;
use crate::elections::{last_truncation_epoch, unclean_election_epoch};
use crate::requests::{FindTransactionPartitions, NODE_TIMEOUT, TopicPartition};

/// The time between two checks. The coordinators are asked only about a transaction that did not
/// change between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Transactions {
    /// Periodically aborts hanging transactions, as long as the broker runs. Those are open in a
    /// partition that this node leads, have not changed between two checks, and are unknown to all
    /// coordinators.
    pub(crate) async fn abort_hanging_transactions(self: Arc<Transactions>) {
        let mut previous_suspects = Vec::new();
        loop {
            env::clock::sleep(CHECK_INTERVAL).await;
            let suspects = self.find_suspect_transactions(&self.node.image());
            let is_unchanged = |(partition, entry): &&(Arc<Partition>, ProducerEntry)| {
                previous_suspects
                    .iter()
                    .any(|(other, earlier)| earlier == entry && Arc::ptr_eq(other, partition))
            };
            let unchanged = Vec::from_iter(suspects.iter().filter(is_unchanged));
            let producers = Vec::from_iter(unchanged.iter().map(|(_, entry)| entry.producer_id.0));

            if !unchanged.is_empty()
                && let Ok(coordinated) = self
                    .fetch_coordinated_partitions(producers)
                    .await
                    .inspect_err(|error| {
                        tracing::warn!(
                            error,
                            "cannot tell yet whether open transactions have a coordinator"
                        );
                    })
            {
                for (partition, entry) in unchanged {
                    let topic_partition = (partition.id().topic.clone(), partition.id().index);
                    // The log is checked again, because the transaction may have ended while the
                    // coordinators were asked.
                    if !coordinated.contains(&(entry.producer_id.0, topic_partition.clone()))
                        && producers_in_transaction(partition).contains(entry)
                    {
                        self.abort_hanging(topic_partition, entry).await;
                    }
                }
            }
            previous_suspects = suspects;
        }
    }

    /// Finds the open transactions that could be hanging, in the partitions that this node leads.
    ///
    /// If an unclean election may have lost a marker or a coordinator's state, all are suspect.
    /// Otherwise only those with a reserved producer id are. The broker runs those itself for AMQP
    /// and STOMP, and their batches can arrive after the end.
    fn find_suspect_transactions(&self, image: &Image) -> Vec<(Arc<Partition>, ProducerEntry)> {
        let Some(state_topic) = image.topic(TRANSACTION_STATE_TOPIC) else {
            return Vec::new();
        };

        let coordinator_may_have_lost = state_topic
            .partitions
            .iter()
            .any(|partition| partition.election_state.unclean_epoch().0 > 0);
        let topics = self.replicas.topics.topics();
        let partitions = topics.iter().flat_map(|topic| topic.local_partitions());
        let mut suspects = Vec::new();
        for partition in partitions.filter(|partition| {
            partition.last_stable_offset() < partition.high_watermark()
                && partition.is_leader()
                && !partition.is_mirror()
        }) {
            let (topic, index) = (partition.id().topic_id, partition.id().index);
            let may_have_lost_records = coordinator_may_have_lost
                || unclean_election_epoch(image, topic, index).0 > 0
                || last_truncation_epoch(image, topic, index).0 > 0;
            let open = producers_in_transaction(&partition).into_iter();
            let open =
                open.filter(|entry| may_have_lost_records || entry.producer_id.is_reserved());
            suspects.extend(open.map(|entry| (partition.clone(), entry)));
        }
        suspects
    }

    /// Asks all transaction coordinators in which partitions these producers have unfinished
    /// transactions. Returns pairs of a producer id and a partition. Fails unless each coordinator
    /// responds.
    async fn fetch_coordinated_partitions(
        &self,
        producers: Vec<i64>,
    ) -> Result<Vec<(i64, TopicPartition)>, String> {
        let image = self.node.image();
        let mut by_leader = BTreeMap::<NodeId, Vec<i32>>::new();
        let state_topic = image
            .topic(TRANSACTION_STATE_TOPIC)
            .ok_or("there are no coordinators")?;
        for (index, partition) in (0..).zip(&state_topic.partitions) {
            by_leader
                .entry(partition.leader.ok_or("a coordinator is missing")?)
                .or_default()
                .push(index);
        }

        let mut pairs = Vec::new();
        for (leader, shards) in by_leader {
            let request = FindTransactionPartitions {
                shards,
                producers: producers.clone(),
            };
            let response = self.node.link().call(leader, &request, NODE_TIMEOUT).await;
            pairs.extend(response.map_err(|error| error.to_string())??);
        }
        Ok(pairs)
    }

    /// Lists the unfinished transactions of these producers, as pairs of a producer id and a
    /// partition. `shards` are the partitions of `__transaction_state` to search. Fails unless this
    /// node leads and has loaded all of them.
    pub(crate) async fn list_coordinated_partitions(
        &self,
        shards: &[i32],
        producers: &[i64],
    ) -> Result<Vec<(i64, TopicPartition)>, String> {
        use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};
        let filter = ListRequest {
            states: [Ongoing, PrepareCommit, PrepareAbort]
                .map(|state| state.to_string())
                .into(),
            producer_ids: producers.iter().copied().map(ProducerId).collect(),
            // No filter by duration.
            duration_ms: -1,
            pattern: None,
        };

        let mut pairs = Vec::new();
        for index in shards {
            let shard = self
                .coordinator
                .shard(*index)
                .ok_or("another node is the coordinator")?;
            let list = TransactionRequest::List(filter.clone());
            let TransactionReply::List(Ok(listed)) =
                self.coordinator.submit(&shard, list, None).await
            else {
                return Err("the coordinator is not ready".to_owned());
            };

            for transaction in listed.transactions {
                let describe = TransactionRequest::Describe {
                    transactional_id: transaction.transactional_id.to_string(),
                };
                let TransactionReply::Describe(Ok(described)) =
                    self.coordinator.submit(&shard, describe, None).await
                else {
                    return Err("the coordinator is not ready".to_owned());
                };
                pairs.extend(
                    described
                        .partitions
                        .into_iter()
                        .map(|topic_partition| (described.producer.id.0, topic_partition)),
                );
            }
        }
        Ok(pairs)
    }

    /// Writes an abort marker for a hanging transaction. After a failure, a later check finds the
    /// transaction again.
    async fn abort_hanging(&self, topic_partition: TopicPartition, entry: &ProducerEntry) {
        let marker = TransactionMarker {
            producer_id: entry.producer_id,
            epoch: entry.epoch,
            committed: false,
            coordinator_epoch: entry.coordinator_epoch.unwrap_or(0),
            // The marker of transaction version 1 keeps the producer's epoch.
            version: 1,
        };

        let partitions = [topic_partition];
        let written =
            env::clock::timeout(CHECK_INTERVAL, self.write_markers(&marker, &partitions)).await;
        if written.is_some_and(|outcomes| outcomes.iter().all(Result::is_ok)) {
            let [(topic, partition)] = partitions;
            tracing::warn!(
                %topic, partition, producer = entry.producer_id.0, first = entry.txn_start.map(|start| start.0),
                "aborted a transaction whose end a recovery has given up"
            );
        }
    }
}

/// The producers with an open transaction in a partition. Empty while its log is closed: the first
/// reader opens the log, and the transaction then keeps it open.
fn producers_in_transaction(partition: &Partition) -> Vec<ProducerEntry> {
    let mut producers = partition
        .log_if_open()
        .map(|log| log.active_producers())
        .unwrap_or_default();
    producers.retain(|entry| entry.txn_start.is_some());
    producers
}
