//! Writes the end markers of transactions to their partitions, here and on other brokers.
//!
//! The outcome of a transaction is committed before the first marker is written. Every marker is
//! repeated until its partition has it, or needs it no more. If this broker stops coordinating the
//! transaction meanwhile, the next coordinator writes all markers again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use log::{AppendError, Durability, TransactionMarker};
use metadata::NodeId;
use records::LeaderEpoch;
use replication::{AckError, AppendedBatches, Partition, PartitionAppendError};

use super::driver::Transactions;
use crate::coordinator::DueTask;
use crate::groups::OFFSETS_TOPIC;
use crate::requests::{REPLICATED_WRITE_TIMEOUT, WriteMarkers};
use coordinators::transactions::{MarkerWrite, MarkersWritten, TopicPartition};
use replicas::TopicRef;
use replicas::append::wait_for_acks;
use replicas::error::PartitionError;

/// The first wait before markers are repeated. It doubles.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(10);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Why a marker was not written.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// The partition cannot be used here.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The log rejected the marker.
    #[error(transparent)]
    Append(#[from] PartitionAppendError),
    /// The marker is in the log, but not on all replicas that have to store it.
    #[error(transparent)]
    Unacknowledged(#[from] AckError),
    /// The groups whose offsets the transaction commits are being loaded.
    #[error("the groups of this partition are being loaded")]
    Loading,
}

impl MarkerError {
    /// Whether the partition needs the marker no more: its producer has gone on, or another
    /// coordinator has ended the transaction.
    pub(crate) fn is_outdated(&self) -> bool {
        matches!(
            self,
            MarkerError::Append(PartitionAppendError::Log(
                AppendError::ProducerFenced { .. } | AppendError::CoordinatorFenced { .. }
            ))
        )
    }
}

impl Transactions {
    /// Writes a transaction's end marker to partitions that this broker leads, and waits until all
    /// in-sync replicas have it. Returns an outcome for each partition, in order.
    #[env::boxed]
    pub async fn write_markers(
        &self,
        marker: &TransactionMarker,
        partitions: &[TopicPartition],
    ) -> Vec<Result<(), MarkerError>> {
        // All markers are appended first, so that they are replicated at the same time.
        let appended: Vec<_> = partitions
            .iter()
            .map(|(topic, index)| {
                if self.node.is_cut_off_from_quorum() {
                    return Err(PartitionError::NotLeader.into());
                }
                let replica = self
                    .replicas
                    .topic(TopicRef::Name(topic))?
                    .leader_partition(*index)?;
                // A mirrored partition is read-only, so it has no records of this cluster's
                // transactions.
                if replica.is_mirror() {
                    return Ok(None);
                }
                let appended = self.append_marker(&replica, marker)?;
                Ok(Some((replica, appended)))
            })
            .collect();

        let mut outcomes = Vec::with_capacity(appended.len());
        for appended in appended {
            outcomes.push(match appended {
                Ok(None) => Ok(()),
                Ok(Some((
                    replica,
                    AppendedBatches {
                        end_offset: acknowledged_at,
                        epoch,
                        ..
                    },
                ))) => {
                    let synced = if marker.committed {
                        Ok(())
                    } else {
                        self.sync_abort(&replica).await
                    };
                    synced.and(
                        wait_for_acks(&replica, acknowledged_at, epoch)
                            .await
                            .map_err(MarkerError::from),
                    )
                }
                Err(error) => Err(error),
            });
        }
        outcomes
    }

    /// Syncs the log after an abort marker, if the topic has `durability=relaxed`. If a power loss
    /// took only that marker, the producer's next commit would cover the aborted records.
    async fn sync_abort(&self, replica: &Partition) -> Result<(), MarkerError> {
        let is_relaxed = replica.config().durability == Durability::Relaxed;
        let Some(log) = replica.log_if_open().filter(|_| is_relaxed) else {
            return Ok(());
        };
        let synced = self
            .replicas
            .cold_reads
            .run(move || log.sync().map(drop))
            .await;
        synced
            .unwrap_or(Err(log::LogError::Closed))
            .map_err(|error| PartitionAppendError::Log(AppendError::Storage(error)).into())
    }

    /// Appends a marker to one partition. On the offsets topic it goes through the group
    /// coordinator.
    fn append_marker(
        &self,
        replica: &Arc<Partition>,
        marker: &TransactionMarker,
    ) -> Result<AppendedBatches, MarkerError> {
        if &*replica.id().topic != OFFSETS_TOPIC {
            return Ok(replica.append_marker(marker)?);
        }
        // The groups have to learn that the transaction's offsets are now committed or aborted.
        match self.groups.write_marker(replica.id().index, marker) {
            Some(appended) => Ok(appended?),
            None => Err(MarkerError::Loading),
        }
    }

    /// Starts a task for each transaction whose outcome the coordinator has decided, which writes
    /// its markers. Runs as long as the broker does. Only the first call does anything.
    pub(crate) async fn run_marker_writer(self: Arc<Transactions>) {
        let Some(mut marker_writes) = self.marker_writes.lock().take() else {
            return;
        };
        // Dropping this set ends its tasks together with this one.
        let mut tasks = JoinSet::supervised(&self.node.env.supervisor);
        loop {
            tokio::select! {
                task = marker_writes.recv() => match task {
                    Some(task) => drop(tasks.spawn(self.clone().write_transaction_markers(task))),
                    None => return,
                },
                Some(_) = tasks.join_next() => {}
            }
        }
    }

    /// Writes the markers of one decided transaction to all its partitions, and reports them to the
    /// coordinator's state machine. It first waits until the decision is committed in `shard`, the
    /// partition of `__transaction_state`.
    ///
    /// Retries until all markers are written, or another write has taken over.
    async fn write_transaction_markers(self: Arc<Transactions>, task: DueTask<MarkerWrite>) {
        let DueTask {
            shard,
            epoch,
            after_offset: decision_end,
            task: mut marker_write,
        } = task;
        let coordinator_shard = self.coordinator.shard(shard);
        let Some(coordinator_shard) = coordinator_shard.filter(|shard| shard.epoch() == epoch)
        else {
            return;
        };
        if wait_for_acks(coordinator_shard.partition(), decision_end, epoch)
            .await
            .is_err()
        {
            return;
        }

        drop(coordinator_shard);
        let marker = TransactionMarker {
            producer_id: marker_write.producer_id,
            epoch: marker_write.epoch,
            committed: marker_write.committed,
            coordinator_epoch: epoch.0,
            version: marker_write.version,
        };

        let mut pending = std::mem::take(&mut marker_write.partitions);
        let mut failures = 0;
        while self.awaits_markers(shard, epoch, &marker_write) {
            let mut written = Vec::new();
            let mut to_end = Vec::new();
            let mut to_abort = Vec::new();
            for topic_partition in std::mem::take(&mut pending) {
                match self
                    .would_commit_other_transaction(&marker_write, &topic_partition)
                    .await
                {
                    Some(false) => to_end.push(topic_partition),
                    // A different transaction is open there, whose own outcome was lost.
                    Some(true) => to_abort.push(topic_partition),
                    // The leader cannot tell yet.
                    None => pending.push(topic_partition),
                }
            }

            for (marker, partitions_to_mark) in [
                (marker, to_end),
                (
                    TransactionMarker {
                        committed: false,
                        ..marker
                    },
                    to_abort,
                ),
            ] {
                if !self.awaits_markers(shard, epoch, &marker_write) {
                    return;
                }
                let (done, failed) = self.send_markers(marker, partitions_to_mark).await;
                written.extend(done);
                pending.extend(failed);
            }

            if !written.is_empty() {
                let report = MarkersWritten {
                    transactional_id: marker_write.transactional_id.clone(),
                    write_sequence: marker_write.sequence,
                    partitions: written,
                };
                self.report_markers_written(shard, report);
            }

            if pending.is_empty() {
                return;
            }

            env::clock::sleep(env::exponential_backoff(
                RETRY_BACKOFF_MIN,
                RETRY_BACKOFF_MAX,
                failures,
            ))
            .await;
            failures = failures.saturating_add(1);
        }
    }

    /// Whether this broker still coordinates a shard in the same epoch, and its transaction waits
    /// for this write.
    fn awaits_markers(&self, shard: i32, epoch: LeaderEpoch, write: &MarkerWrite) -> bool {
        let mut is_awaited = false;
        let current_shard = self.coordinator.shard(shard);
        if let Some(shard) = current_shard.filter(|shard| shard.epoch() == epoch) {
            shard.with_machine(|machine| is_awaited = machine.shard.awaits_markers(write));
        }
        is_awaited
    }

    /// Asks the leader of each partition to write a transaction's end marker, all at the same time.
    /// Returns the partitions that need it no more, and those for which this has to be repeated.
    async fn send_markers(
        self: &Arc<Transactions>,
        marker: TransactionMarker,
        partitions: Vec<TopicPartition>,
    ) -> (Vec<TopicPartition>, Vec<TopicPartition>) {
        let image = self.node.image();
        let mut written = Vec::new();
        let mut pending = Vec::new();
        let mut by_leader: BTreeMap<NodeId, Vec<TopicPartition>> = BTreeMap::new();
        for (topic, index) in partitions {
            let metadata = image.topic(&topic).and_then(|topic| topic.partition(index));
            match metadata.map(|partition| partition.leader) {
                // The topic is deleted.
                None => written.push((topic, index)),
                Some(Some(leader)) => by_leader.entry(leader).or_default().push((topic, index)),
                // The partition has no leader.
                Some(None) => pending.push((topic, index)),
            }
        }

        let mut calls = JoinSet::new();
        for (leader, partitions) in by_leader {
            let transactions = self.clone();
            calls.spawn(async move {
                let is_written = transactions
                    .send_marker_to_leader(leader, &marker, &partitions)
                    .await;
                (partitions, is_written)
            });
        }

        while let Some(result) = calls.join_next().await {
            let (partitions, is_written) = result.unwrap_or_default();
            for (partition, is_written) in partitions.into_iter().zip(is_written) {
                if is_written {
                    written.push(partition);
                } else {
                    pending.push(partition);
                }
            }
        }
        (written, pending)
    }

    /// Has `leader` write a transaction's end marker to `partitions`. Returns for each whether it
    /// no longer needs the marker.
    async fn send_marker_to_leader(
        &self,
        leader: NodeId,
        marker: &TransactionMarker,
        partitions: &[TopicPartition],
    ) -> Vec<bool> {
        let request = WriteMarkers {
            marker: *marker,
            partitions: partitions.to_vec(),
        };
        match self
            .node
            .link()
            .call(leader, &request, REPLICATED_WRITE_TIMEOUT)
            .await
        {
            Ok(is_written) => is_written,
            Err(error) => {
                tracing::debug!(%leader, %error, "no end markers written");
                vec![false; partitions.len()]
            }
        }
    }
}
