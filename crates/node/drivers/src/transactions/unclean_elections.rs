//! Keeps two transactions of a producer apart when a recovery has lost what lay between them.
//!
//! Clients before version 2 use one epoch for many transactions, so only markers separate them. A
//! partition that has lost a marker would join two transactions. A coordinator that has lost the
//! end of one would commit the next with the old marker.
//!
//! So the commits of these clients record where the transaction starts in each partition. After a
//! recovery, a marker commits only the transaction that starts there. No clock is involved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::transactions::{EndRequest, MarkerWrite, TransactionError, TransactionStart};
use env::clock::Deadline;
use futures_util::future::join_all;
use log::Log;
use metadata::NodeId;
use records::{LeaderEpoch, Offset, ProducerId};
use replicas::TopicRef;
use replication::Partition;

use super::driver::Transactions;
use crate::elections::unclean_election_epoch;
use crate::requests::{FindOpenTransactions, NODE_TIMEOUT, OpenTransaction, TopicPartition};

/// A commit waits this long for the leaders of its partitions, which outlasts a failover. Then its
/// client has to try again.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(5);
const LEADERS_RETRY_BACKOFF: Duration = Duration::from_millis(20);

impl Transactions {
    /// Whether the producer's open transaction began before an unclean election of the partition.
    /// It may have lost records, so it must get no further record and no commit, and its client
    /// aborts it.
    pub(super) fn spans_unclean_election(
        &self,
        partition: &Partition,
        producer: ProducerId,
    ) -> bool {
        let election_epoch = self.election_epoch_of(partition);
        // Epoch zero means that the partition has had no unclean election.
        if election_epoch <= LeaderEpoch::ZERO {
            return false;
        }

        // An open transaction keeps its log open.
        let Some(log) = partition.log_if_open() else {
            return false;
        };
        open_transaction_in(&log, producer, election_epoch)
            .is_some_and(|transaction| transaction.spans_unclean_election)
    }

    /// Checks a commit before it reaches the coordinator. Rejects it if one of its partitions has
    /// had an unclean election during the transaction, which may have lost records.
    ///
    /// Clients before transaction version 2 use one epoch for many transactions. For those, it also
    /// fills in where the transaction starts in each partition, so that its markers cannot commit
    /// another one.
    #[env::boxed]
    pub(super) async fn prepare_commit(
        &self,
        request: &mut EndRequest,
    ) -> Result<(), TransactionError> {
        let image = self.node.image();
        let id = &request.transactional_id;
        let mut partitions = Vec::new();
        let reuses_epoch = request.version < 2;
        let needs_check = |(topic, index): &&TopicPartition| {
            reuses_epoch
                || image
                    .topic(topic)
                    .is_some_and(|topic| unclean_election_epoch(&image, topic.id, *index).0 > 0)
        };

        // Identifies the transaction that is checked here, so that the coordinator notices if
        // another has begun meanwhile. This default, for a coordinator that is still loading,
        // matches none.
        let mut checked_transaction = (u64::MAX, records::Timestamp::NONE);
        let mut stored_checksum = 0;
        if let Some(shard) = self.coordinator.shard_of(id) {
            shard.with_machine(|machine| {
                checked_transaction = machine.shard.transaction_token(id);
                stored_checksum = machine.shard.election_checksum_of(id);
                partitions.extend(
                    machine
                        .shard
                        .open_partitions(id)
                        .filter(needs_check)
                        .cloned(),
                );
            });
        }

        request.checked_transaction = Some(checked_transaction);
        let deadline = Deadline::after(LEADERS_TIMEOUT);
        let open_transactions = loop {
            match self
                .fetch_open_transactions(request.producer.id, &partitions)
                .await
            {
                Some(open_transactions) => break open_transactions,
                // A retriable error, so that the client tries again when the partitions have
                // leaders.
                None if deadline.has_passed() => {
                    return Err(TransactionError::ConcurrentTransactions);
                }
                None => env::clock::sleep(LEADERS_RETRY_BACKOFF).await,
            }
        };

        // The coordinator has summed these checksums when it added the partitions. A difference
        // shows an election since, which may have lost all records of the transaction in a
        // partition, or its first ones.
        let checksums = self.election_checksums(&partitions);
        let current_checksum: i64 = checksums
            .iter()
            .map(|(_, checksum)| i64::from(*checksum))
            .sum();
        let has_new_election = current_checksum != stored_checksum;
        if has_new_election
            || open_transactions
                .iter()
                .any(|(_, transaction)| transaction.spans_unclean_election)
        {
            return Err(TransactionError::Abortable);
        }
        if reuses_epoch {
            request.starts = open_transactions
                .into_iter()
                .map(|(partition, transaction)| (partition, transaction.start()))
                .collect();
        }
        Ok(())
    }

    /// Whether the commit marker of `marker_write` would commit a different transaction of the same
    /// producer in a partition. The other transaction then gets an abort marker instead.
    ///
    /// That can happen in two ways. An unclean election of the partition has lost the end of the
    /// other transaction. Or the coordinator has lost the record that this one's markers were
    /// written (`may_be_complete`).
    ///
    /// Returns `None` if the partition's leader cannot tell yet.
    pub(super) async fn would_commit_other_transaction(
        &self,
        marker_write: &MarkerWrite,
        topic_partition: &TopicPartition,
    ) -> Option<bool> {
        let image = self.node.image();
        let (topic, index) = topic_partition;
        let metadata = image.topic(topic).and_then(|topic| topic.partition(*index));
        // A partition without a leader may yet get an unclean election.
        let may_have_lost = metadata.is_some_and(|partition| {
            partition.leader.is_none() || partition.election_state.unclean_epoch().0 > 0
        });
        if !marker_write.committed || !(may_have_lost || marker_write.may_be_complete) {
            return Some(false);
        }

        let partitions = std::slice::from_ref(topic_partition);
        let transactions =
            Box::pin(self.fetch_open_transactions(marker_write.producer_id, partitions)).await?;
        Some(transactions.first().is_some_and(|(_, open)| {
            // Before transaction version 2, only the start tells transactions apart. From then on,
            // each has its own epoch, which the marker raises by one.
            let is_same_transaction = match marker_write.version {
                ..2 => marker_write
                    .starts
                    .get(topic_partition)
                    .is_some_and(|start| start.is_same_record(open.start())),
                _ => open.producer_epoch >= marker_write.epoch.0 - 1,
            };
            !is_same_transaction && (open.spans_unclean_election || marker_write.may_be_complete)
        }))
    }

    /// Asks the leaders of `partitions` which transaction the producer has open in each. Leaves out
    /// the partitions without one, and deleted ones. Returns `None` unless all leaders respond.
    async fn fetch_open_transactions(
        &self,
        producer: ProducerId,
        partitions: &[TopicPartition],
    ) -> Option<Vec<(TopicPartition, OpenTransaction)>> {
        let image = self.node.image();

        let mut by_leader = BTreeMap::<NodeId, Vec<TopicPartition>>::new();
        for topic_partition in partitions {
            let (topic, index) = topic_partition;
            if let Some(partition) = image.topic(topic).and_then(|topic| topic.partition(*index)) {
                by_leader
                    .entry(partition.leader?)
                    .or_default()
                    .push(topic_partition.clone());
            }
        }

        let calls =
            by_leader.into_iter().map(async |(leader, partitions)| {
                let request = FindOpenTransactions {
                    producer,
                    partitions: partitions.clone(),
                };
                let transactions = self
                    .node
                    .link()
                    .call(leader, &request, NODE_TIMEOUT)
                    .await
                    .ok()?
                    .ok()?;
                Some(partitions.into_iter().zip(transactions).filter_map(
                    |(topic_partition, transaction)| Some((topic_partition, transaction?)),
                ))
            });
        let responses: Option<Vec<_>> = join_all(Vec::from_iter(calls)).await.into_iter().collect();
        Some(responses?.into_iter().flatten().collect())
    }

    /// The producer's open transaction in each of `partitions`, in order. Fails unless this node
    /// leads all of them.
    pub(crate) async fn find_open_transactions(
        &self,
        producer: ProducerId,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OpenTransaction>>, String> {
        let mut transactions = Vec::with_capacity(partitions.len());
        for (topic, index) in partitions {
            let partition = self
                .replicas
                .topic(TopicRef::Name(topic))
                .and_then(|topic| topic.leader_partition(*index));
            let partition: Arc<Partition> = partition.map_err(|error| error.to_string())?;
            if !partition.is_leader() || self.node.is_cut_off_from_quorum() {
                return Err(format!("this node does not lead {topic}-{index}"));
            }

            let election_epoch = self.election_epoch_of(&partition);
            let log = match partition.log_if_open() {
                Some(log) => log,
                None => {
                    let opened = self.replicas.cold_reads.run(move || partition.log()).await;
                    opened
                        .map_err(|error| error.to_string())?
                        .map_err(|error| error.to_string())?
                }
            };
            transactions.push(open_transaction_in(&log, producer, election_epoch));
        }
        Ok(transactions)
    }

    /// Those of `partitions` that have had an unclean election, each with a checksum of the last
    /// one.
    ///
    /// A transaction stores the sum of these checksums. If the sum differs at its commit, there was
    /// another election. In a sum of plain epochs, a change in one partition could cancel out a
    /// change in another.
    pub(super) fn election_checksums(
        &self,
        partitions: &[TopicPartition],
    ) -> Vec<(TopicPartition, u32)> {
        let image = self.node.image();
        let with_checksum = |partition: &TopicPartition| {
            let (name, index) = partition;
            let topic = image.topic(name)?.id;
            let epoch =
                Some(unclean_election_epoch(&image, topic, *index).0).filter(|epoch| *epoch > 0)?;
            let parts = [
                &topic.0.as_bytes()[..],
                &index.to_be_bytes(),
                &epoch.to_be_bytes(),
            ];
            Some((partition.clone(), records::crc::crc32c_parts(&parts)))
        };
        partitions.iter().filter_map(with_checksum).collect()
    }

    fn election_epoch_of(&self, partition: &Partition) -> LeaderEpoch {
        unclean_election_epoch(
            &self.node.image(),
            partition.id().topic_id,
            partition.id().index,
        )
    }
}

impl OpenTransaction {
    fn start(self) -> TransactionStart {
        TransactionStart {
            offset: Offset(self.offset),
            epoch: self.epoch.map(LeaderEpoch),
        }
    }
}

/// A producer's open transaction in `log`. `election_epoch` is the leader epoch that began with the
/// log's last unclean election.
fn open_transaction_in(
    log: &Log,
    producer: ProducerId,
    election_epoch: LeaderEpoch,
) -> Option<OpenTransaction> {
    let (producer_epoch, offset) = log.open_transaction(producer)?;
    // If the transaction's first record is deleted, use the oldest remaining record, whose epoch is
    // no earlier.
    let first_epoch = log.epoch_for_offset(offset.max(log.log_start()));
    Some(OpenTransaction {
        producer_epoch: producer_epoch.0,
        offset: offset.0,
        epoch: log.epoch_for_offset(offset).map(|epoch| epoch.0),
        spans_unclean_election: first_epoch.is_some_and(|epoch| epoch < election_epoch),
    })
}
