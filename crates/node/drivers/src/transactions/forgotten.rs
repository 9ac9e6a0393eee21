//! Aborts transactions that a partition has open, and that no coordinator will end.
//!
//! A recovery of `__transaction_state` can lose a transaction, and a recovery of a partition can lose its marker. The transaction would
//! then block every reader of committed records for ever. So could a gateway's batch that arrives after its partition has forgotten the
//! producer. Without an unclean election, only the transactions of gateways are checked.
//!
//! A coordinator adds a partition before the first record, and drops it after the marker. So a transaction is forgotten if its
//! producer was the same in the partition before and after all coordinators said that they do not have it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::transactions::{
    ListRequest, TransactionReply, TransactionRequest, TransactionState,
};
use log::{Marker, ProducerEntry};
use metadata::{Image, NodeId};
use records::ProducerId;
use replicas::topics::TRANSACTION_STATE_TOPIC;
use replication::Partition;

use super::driver::Transactions;
use crate::positions::{forced_epoch, last_loss};
use crate::requests::{ANSWER_WITHIN, OpenAtCoordinator, TopicPartition};

/// The time between two checks. The coordinators are asked only about a transaction that did not change between two checks.
const LOOK_EVERY: Duration = Duration::from_secs(5);

impl Transactions {
    /// Periodically aborts the open transactions that no coordinator knows, as long as the broker runs.
    pub(crate) async fn abort_forgotten(self: Arc<Transactions>) {
        let mut before = Vec::new();
        loop {
            env::clock::sleep(LOOK_EVERY).await;
            let open = self.suspects(&self.node.image());
            let is_unchanged = |(partition, entry): &&(Arc<Partition>, ProducerEntry)| {
                before
                    .iter()
                    .any(|(other, earlier)| earlier == entry && Arc::ptr_eq(other, partition))
            };
            let unchanged = Vec::from_iter(open.iter().filter(is_unchanged));
            let producers = Vec::from_iter(unchanged.iter().map(|(_, entry)| entry.producer_id.0));

            if !unchanged.is_empty()
                && let Ok(known) = self.open_anywhere(producers).await.inspect_err(|error| {
                    tracing::warn!(
                        error,
                        "cannot tell yet whether open transactions have a coordinator"
                    );
                })
            {
                for (partition, entry) in unchanged {
                    let topic_partition = (partition.id().topic.clone(), partition.id().index);
                    if !known.contains(&(entry.producer_id.0, topic_partition.clone()))
                        && open_in(partition).contains(entry)
                    {
                        self.abort(topic_partition, entry).await;
                    }
                }
            }
            before = open;
        }
    }

    /// The open transactions of the partitions that this node leads, if they are a gateway's or a recovery may have touched them.
    fn suspects(&self, image: &Image) -> Vec<(Arc<Partition>, ProducerEntry)> {
        let Some(state) = image.topic(TRANSACTION_STATE_TOPIC) else {
            return Vec::new();
        };

        let doubts_all = state.partitions.iter().any(|it| it.safety.forced_epoch().0 > 0);
        let topics = self.replicas.topics.topics();
        let partitions = topics.iter().flat_map(|it| it.partitions());
        let mut suspects = Vec::new();
        for partition in partitions.filter(|it| {
            it.last_stable() < it.high_watermark() && it.is_leader() && !it.is_mirror()
        }) {
            let is_touched = doubts_all
                || [forced_epoch, last_loss].iter().any(|epoch_of| {
                    epoch_of(image, partition.id().topic_id, partition.id().index).0 > 0
                });
            let open = open_in(&partition).into_iter();
            let open = open.filter(|entry| is_touched || entry.producer_id.is_reserved());
            suspects.extend(open.map(|entry| (partition.clone(), entry)));
        }
        suspects
    }

    /// Asks all coordinators in which partitions these producers have unfinished transactions. Fails unless each of them answers.
    async fn open_anywhere(
        &self,
        producers: Vec<i64>,
    ) -> Result<Vec<(i64, TopicPartition)>, String> {
        let image = self.node.image();
        let mut by_leader = BTreeMap::<NodeId, Vec<i32>>::new();
        let state = image.topic(TRANSACTION_STATE_TOPIC).ok_or("there are no coordinators")?;
        for (number, shard) in (0..).zip(&state.partitions) {
            by_leader
                .entry(shard.leader.ok_or("a coordinator is missing")?)
                .or_default()
                .push(number);
        }

        let mut known = Vec::new();
        for (leader, shards) in by_leader {
            let request = OpenAtCoordinator { shards, producers: producers.clone() };
            let open = self.node.link().call(leader, &request, ANSWER_WITHIN).await;
            known.extend(open.map_err(|error| error.to_string())??);
        }
        Ok(known)
    }

    /// The partitions in which `shards`, which this node must lead, have yet to end transactions of these producers.
    pub(crate) async fn open_here(
        &self,
        shards: &[i32],
        producers: &[i64],
    ) -> Result<Vec<(i64, TopicPartition)>, String> {
        use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};
        let filter = ListRequest {
            states: [Ongoing, PrepareCommit, PrepareAbort].map(|it| it.to_string()).into(),
            producer_ids: producers.iter().copied().map(ProducerId).collect(),
            duration_ms: -1,
            pattern: None,
        };

        let mut open = Vec::new();
        for number in shards {
            let shard = self.coordinator.shard(*number).ok_or("another node is the coordinator")?;
            let list = TransactionRequest::List(filter.clone());
            let TransactionReply::List(Ok(listed)) = self.coordinator.ask(&shard, list, None).await
            else {
                return Err("the coordinator is not ready".to_owned());
            };

            for it in listed.transactions {
                let describe = TransactionRequest::Describe {
                    transactional_id: it.transactional_id.to_string(),
                };
                let TransactionReply::Describe(Ok(described)) =
                    self.coordinator.ask(&shard, describe, None).await
                else {
                    return Err("the coordinator is not ready".to_owned());
                };
                open.extend(
                    described.partitions.into_iter().map(|place| (described.producer.id.0, place)),
                );
            }
        }
        Ok(open)
    }

    /// Writes an abort marker for a forgotten transaction. After a failure, a later check finds the transaction again.
    async fn abort(&self, topic_partition: TopicPartition, entry: &ProducerEntry) {
        let marker = Marker {
            producer_id: entry.producer_id,
            epoch: entry.epoch,
            committed: false,
            coordinator_epoch: entry.coordinator_epoch.unwrap_or(0),
            version: 1,
        };

        let partitions = [topic_partition];
        let written =
            env::clock::timeout(LOOK_EVERY, self.write_markers(&marker, &partitions)).await;
        if written.is_some_and(|it| it.iter().all(Result::is_ok)) {
            let [(topic, partition)] = partitions;
            tracing::warn!(
                %topic, partition, producer = entry.producer_id.0, first = entry.txn_start.map(|it| it.0),
                "aborted a transaction whose end a recovery has given up"
            );
        }
    }
}

/// The producers with an open transaction in a partition. Empty while its log is closed: the first reader opens the log, and the
/// transaction then keeps it open.
fn open_in(partition: &Partition) -> Vec<ProducerEntry> {
    let mut producers = partition.open_log().map(|it| it.active_producers()).unwrap_or_default();
    producers.retain(|it| it.txn_start.is_some());
    producers
}
