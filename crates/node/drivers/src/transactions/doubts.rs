//! Keeps two transactions of a producer apart when a recovery has lost what lay between them.
//!
//! Clients before version 2 use one epoch for many transactions, so only markers separate them. A partition that has lost a marker
//! would join two transactions. A coordinator that has lost the end of one would commit the next with the old marker.
//!
//! So the commits of these clients record where the transaction starts in each partition. After a recovery, a marker commits only the
//! transaction that starts there. No clock is involved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::transactions::{EndRequest, Ending, Start, TransactionError};
use env::clock::Deadline;
use futures_util::future::join_all;
use log::Log;
use metadata::NodeId;
use records::{LeaderEpoch, Offset, ProducerId};
use replicas::TopicRef;
use replication::Partition;

use super::driver::Transactions;
use crate::positions::forced_epoch;
use crate::requests::{ANSWER_WITHIN, OpenInPartitions, OpenTransaction, TopicPartition};

/// A commit waits this long for the leaders of its partitions, which outlasts a failover. Then its client has to try again.
const LEADERS_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(20);

impl Transactions {
    /// Whether the producer's open transaction began before an unclean election of the partition. It must get no further
    /// record and no commit, so its client aborts it.
    pub(super) fn is_open_across_loss(&self, partition: &Partition, producer: ProducerId) -> bool {
        let loss = self.loss_of(partition);
        if loss <= LeaderEpoch::ZERO {
            return false;
        }

        let Some(log) = partition.open_log() else { return false };
        open_in(&log, producer, loss).is_some_and(|open| open.is_across_loss)
    }

    /// Checks a commit before it reaches the coordinator. Refuses it if one of its partitions has had an unclean election during the
    /// transaction. For clients before version 2, also fills in where the transaction starts in each partition.
    #[env::boxed]
    pub(super) async fn prepare_commit(
        &self,
        request: &mut EndRequest,
    ) -> Result<(), TransactionError> {
        let image = self.node.image();
        let id = &request.transactional_id;
        let mut partitions = Vec::new();
        let has_one_epoch = request.version < 2;
        let matters = |(topic, number): &&TopicPartition| {
            has_one_epoch
                || image.topic(topic).is_some_and(|it| forced_epoch(&image, it.id, *number).0 > 0)
        };

        // A shard that is still loading matches no transaction.
        let mut checked = (u64::MAX, records::Timestamp::NONE);
        let mut losses = 0;
        if let Some(shard) = self.coordinator.shard_of(id) {
            shard.look(|it| {
                checked = it.shard.mark_of(id);
                losses = it.shard.losses_of(id);
                partitions.extend(it.shard.open_partitions(id).filter(matters).cloned());
            });
        }

        request.checked = Some(checked);
        let until = Deadline::after(LEADERS_WITHIN);
        let open = loop {
            match self.ask_leaders(request.producer.id, &partitions).await {
                Some(open) => break open,
                None if until.has_passed() => return Err(TransactionError::ConcurrentTransactions),
                None => env::clock::sleep(ASK_EVERY).await,
            }
        };

        // A partition may have lost all records of the transaction, or its first ones.
        let has_new_loss = self
            .losses_in(&partitions)
            .iter()
            .map(|(_, checksum)| i64::from(*checksum))
            .sum::<i64>()
            != losses;
        if has_new_loss || open.iter().any(|(_, transaction)| transaction.is_across_loss) {
            return Err(TransactionError::Abortable);
        }
        if has_one_epoch {
            request.starts =
                open.into_iter().map(|(partition, it)| (partition, it.start())).collect();
        }
        Ok(())
    }

    /// Whether a commit marker would commit another transaction of its producer in a partition. That one has lost its own
    /// outcome, so it gets an abort marker. `None` if no leader can tell yet.
    pub(super) async fn has_other_open(
        &self,
        ending: &Ending,
        topic_partition: &TopicPartition,
    ) -> Option<bool> {
        let image = self.node.image();
        let known = image.topic(&topic_partition.0).and_then(|it| it.partition(topic_partition.1));
        let may_have_lost =
            known.is_some_and(|it| it.leader.is_none() || it.safety.forced_epoch().0 > 0);
        if !ending.committed || !(may_have_lost || ending.may_be_over) {
            return Some(false);
        }

        let partitions = std::slice::from_ref(topic_partition);
        let open = Box::pin(self.ask_leaders(ending.producer_id, partitions)).await?;
        Some(open.first().is_some_and(|(_, open)| {
            let is_own = match ending.version {
                ..2 => ending.starts.get(topic_partition).is_some_and(|it| it.is(open.start())),
                _ => open.producer_epoch >= ending.epoch.0 - 1,
            };
            !is_own && (open.is_across_loss || ending.may_be_over)
        }))
    }

    /// Asks the leaders of `partitions` which transaction the producer has open in each. `None` unless all leaders answer. A deleted
    /// partition has nothing open.
    async fn ask_leaders(
        &self,
        producer: ProducerId,
        partitions: &[TopicPartition],
    ) -> Option<Vec<(TopicPartition, OpenTransaction)>> {
        let image = self.node.image();

        let mut by_leader = BTreeMap::<NodeId, Vec<TopicPartition>>::new();
        for topic_partition in partitions {
            if let Some(partition) =
                image.topic(&topic_partition.0).and_then(|it| it.partition(topic_partition.1))
            {
                by_leader.entry(partition.leader?).or_default().push(topic_partition.clone());
            }
        }

        let asking = by_leader.into_iter().map(async |(leader, partitions)| {
            let request = OpenInPartitions { producer, partitions: partitions.clone() };
            let open = self.node.link().call(leader, &request, ANSWER_WITHIN).await.ok()?.ok()?;
            Some(
                partitions
                    .into_iter()
                    .zip(open)
                    .filter_map(|(topic_partition, it)| Some((topic_partition, it?))),
            )
        });
        let answers: Option<Vec<_>> = join_all(Vec::from_iter(asking)).await.into_iter().collect();
        Some(answers?.into_iter().flatten().collect())
    }

    /// The producer's open transaction in each of `partitions`, in order. Fails unless this node leads all of them.
    pub(crate) async fn open_in_led(
        &self,
        producer: ProducerId,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OpenTransaction>>, String> {
        let mut all = Vec::with_capacity(partitions.len());
        for (topic, number) in partitions {
            let partition =
                self.replicas.topic(TopicRef::Name(topic)).and_then(|it| it.partition(*number));
            let partition: Arc<Partition> = partition.map_err(|error| error.to_string())?;
            if !partition.is_leader() || self.node.is_cut_off() {
                return Err(format!("this node does not lead {topic}-{number}"));
            }

            let loss = self.loss_of(&partition);
            let log = match partition.open_log() {
                Some(log) => log,
                None => {
                    let opened = self.replicas.cold_reads.run(move || partition.log()).await;
                    opened.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?
                }
            };
            all.push(open_in(&log, producer, loss));
        }
        Ok(all)
    }

    /// Those of `partitions` that have had an unclean election, each with a checksum of its last one. The checksums are summed, and
    /// unlike with plain epochs, a change in one partition cannot cancel out a change in another.
    pub(super) fn losses_in(&self, partitions: &[TopicPartition]) -> Vec<(TopicPartition, u32)> {
        let image = self.node.image();
        let loss = |partition: &TopicPartition| {
            let topic = image.topic(&partition.0)?.id;
            let epoch = Some(forced_epoch(&image, topic, partition.1).0).filter(|it| *it > 0)?;
            let parts = [&topic.0.as_bytes()[..], &partition.1.to_be_bytes(), &epoch.to_be_bytes()];
            Some((partition.clone(), records::crc::crc32c_parts(&parts)))
        };
        partitions.iter().filter_map(loss).collect()
    }

    fn loss_of(&self, partition: &Partition) -> LeaderEpoch {
        forced_epoch(&self.node.image(), partition.id().topic_id, partition.id().index)
    }
}

impl OpenTransaction {
    fn start(self) -> Start {
        Start { offset: Offset(self.offset), epoch: self.epoch.map(LeaderEpoch) }
    }
}

/// A producer's open transaction in `log`. `loss` is the epoch that began with the log's last unclean election.
fn open_in(log: &Log, producer: ProducerId, loss: LeaderEpoch) -> Option<OpenTransaction> {
    let (producer_epoch, offset) = log.open_transaction(producer)?;
    // If the transaction's first record is deleted, use the oldest remaining record, whose epoch is no earlier.
    let oldest = log.epoch_of(offset.max(log.log_start()));
    Some(OpenTransaction {
        producer_epoch: producer_epoch.0,
        offset: offset.0,
        epoch: log.epoch_of(offset).map(|it| it.0),
        is_across_loss: oldest.is_some_and(|it| it < loss),
    })
}
