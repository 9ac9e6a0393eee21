//! Writes the end markers of transactions to their partitions, here and on other brokers.
//!
//! The outcome of a transaction is committed before the first marker is written. Every marker is repeated
//! until its partition has it, or needs it no more. If this broker stops coordinating the transaction
//! meanwhile, the next coordinator writes all markers again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use log::{AppendError, Durability, Marker};
use metadata::NodeId;
use records::LeaderEpoch;
use replication::{AppendRefusal, Appended, Partition, Unacknowledged};

use super::driver::Transactions;
use crate::coordinator::DueTask;
use crate::groups::OFFSETS_TOPIC;
use crate::requests::{REPLICATED_WITHIN, WriteMarkers};
use coordinators::transactions::{Ending, MarkersWritten, TopicPartition};
use replicas::TopicRef;
use replicas::append::acknowledged;
use replicas::error::PartitionError;

/// The first wait before markers are repeated. It doubles.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// Why a marker was not written.
#[derive(Debug, thiserror::Error)]
pub enum MarkerFault {
    /// The partition cannot be used here.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The log refused the marker.
    #[error(transparent)]
    Append(#[from] AppendRefusal),
    /// The marker is in the log, but not on all replicas that have to store it.
    #[error(transparent)]
    Unacknowledged(#[from] Unacknowledged),
    /// The groups whose offsets the transaction commits are being loaded.
    #[error("the groups of this partition are being loaded")]
    Loading,
}

impl MarkerFault {
    /// Whether the partition needs the marker no more: its producer has gone on, or another coordinator has
    /// ended the transaction.
    pub(crate) fn is_outdated(&self) -> bool {
        matches!(
            self,
            MarkerFault::Append(AppendRefusal::Log(
                AppendError::ProducerFenced { .. } | AppendError::CoordinatorFenced { .. }
            ))
        )
    }
}

impl Transactions {
    /// Writes a marker to partitions that this broker leads, and waits until all in-sync replicas have it.
    /// Returns an outcome for each partition, in order.
    #[env::boxed]
    pub async fn write_markers(
        &self,
        marker: &Marker,
        partitions: &[TopicPartition],
    ) -> Vec<Result<(), MarkerFault>> {
        let appended: Vec<_> = partitions
            .iter()
            .map(|(topic, number)| {
                if self.node.is_cut_off() {
                    return Err(PartitionError::NotLeader.into());
                }
                let replica = self.replicas.topic(TopicRef::Name(topic))?.partition(*number)?;
                // A mirror has refused the records of this cluster's transactions.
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
                Ok(Some((replica, Appended { acknowledged_at, epoch, .. }))) => {
                    let synced =
                        if marker.committed { Ok(()) } else { self.sync_abort(&replica).await };
                    synced.and(
                        acknowledged(&replica, acknowledged_at, epoch)
                            .await
                            .map_err(MarkerFault::from),
                    )
                }
                Err(fault) => Err(fault),
            });
        }
        outcomes
    }

    /// Syncs the log of a relaxed topic after an abort marker. If a power loss took only that marker, the producer's next commit would
    /// cover the aborted records.
    async fn sync_abort(&self, replica: &Partition) -> Result<(), MarkerFault> {
        let is_relaxed = replica.config().durability == Durability::Relaxed;
        let Some(log) = replica.open_log().filter(|_| is_relaxed) else { return Ok(()) };
        let synced = self.replicas.cold_reads.run(move || log.sync().map(drop)).await;
        synced
            .unwrap_or(Err(log::LogError::Closed))
            .map_err(|error| AppendRefusal::Log(AppendError::Storage(error)).into())
    }

    /// Appends a marker to one partition. On the offsets topic it goes through the group coordinator.
    fn append_marker(
        &self,
        replica: &Arc<Partition>,
        marker: &Marker,
    ) -> Result<Appended, MarkerFault> {
        if &*replica.id().topic != OFFSETS_TOPIC {
            return Ok(replica.append_marker(marker)?);
        }
        // The groups have to learn that the transaction's offsets are now committed or aborted.
        match self.groups.write_marker(replica.id().index, marker) {
            Some(appended) => Ok(appended?),
            None => Err(MarkerFault::Loading),
        }
    }

    /// Ends transactions whose outcome is decided, as long as the broker runs.
    pub(crate) async fn end_transactions(self: Arc<Transactions>) {
        let Some(mut endings) = self.endings.lock().take() else { return };
        // Dropping this set ends its tasks together with this one.
        let mut running = JoinSet::supervised(&self.node.env.supervisor);
        loop {
            tokio::select! {
                due = endings.recv() => match due {
                    Some(due) => drop(running.spawn(self.clone().end_transaction(due))),
                    None => return,
                },
                Some(_) = running.join_next() => {}
            }
        }
    }

    /// Writes the markers of one decided transaction to all its partitions, and reports them to the shard. Retries until all are
    /// written, or this broker no longer coordinates the shard.
    async fn end_transaction(self: Arc<Transactions>, due: DueTask<Ending>) {
        let DueTask { shard, epoch, after, task: mut ending } = due;
        let coordinated = self.coordinator.shard(shard);
        let Some(coordinated) = coordinated.filter(|shard| shard.epoch() == epoch) else { return };
        if acknowledged(coordinated.partition(), after, epoch).await.is_err() {
            return;
        }

        drop(coordinated);
        let marker = Marker {
            producer_id: ending.producer_id,
            epoch: ending.epoch,
            committed: ending.committed,
            coordinator_epoch: epoch.0,
            version: ending.version,
        };

        let mut pending = std::mem::take(&mut ending.partitions);
        let mut failures = 0;
        while self.coordinates(shard, epoch) {
            let [mut written, mut ended, mut aborted] = <[Vec<TopicPartition>; 3]>::default();
            for topic_partition in std::mem::take(&mut pending) {
                match self.has_other_open(&ending, &topic_partition).await {
                    Some(false) => ended.push(topic_partition),
                    Some(true) => aborted.push(topic_partition),
                    None => pending.push(topic_partition),
                }
            }

            for (marker, partitions_to_mark) in
                [(marker, ended), (Marker { committed: false, ..marker }, aborted)]
            {
                let (done, undone) = self.spread_markers(marker, partitions_to_mark).await;
                written.extend(done);
                pending.extend(undone);
            }

            if !written.is_empty() {
                let report = MarkersWritten {
                    transactional_id: ending.transactional_id.clone(),
                    ending: ending.number,
                    partitions: written,
                };
                self.report(shard, report);
            }

            if pending.is_empty() {
                return;
            }

            env::clock::sleep(env::doubled(RETRY_MIN, RETRY_MAX, failures)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Whether this broker still coordinates a shard in the same epoch.
    fn coordinates(&self, shard: i32, epoch: LeaderEpoch) -> bool {
        let shard = self.coordinator.shard(shard);
        shard.is_some_and(|shard| shard.epoch() == epoch)
    }

    /// Asks the leader of each partition to write a marker. Returns the partitions that need it no more, and the
    /// others.
    async fn spread_markers(
        self: &Arc<Transactions>,
        marker: Marker,
        partitions: Vec<TopicPartition>,
    ) -> (Vec<TopicPartition>, Vec<TopicPartition>) {
        let image = self.node.image();
        let mut written = Vec::new();
        let mut pending = Vec::new();
        let mut by_leader: BTreeMap<NodeId, Vec<TopicPartition>> = BTreeMap::new();
        for (topic, number) in partitions {
            let known = image.topic(&topic).and_then(|topic| topic.partition(number));
            match known.map(|partition| partition.leader) {
                // The topic is deleted.
                None => written.push((topic, number)),
                Some(Some(leader)) => by_leader.entry(leader).or_default().push((topic, number)),
                Some(None) => pending.push((topic, number)),
            }
        }

        let mut asked = JoinSet::new();
        for (leader, partitions) in by_leader {
            let transactions = self.clone();
            asked.spawn(async move {
                let is_written = transactions.have_written(leader, &marker, &partitions).await;
                (partitions, is_written)
            });
        }

        while let Some(answer) = asked.join_next().await {
            let (partitions, is_written) = answer.unwrap_or_default();
            for (partition, is_written) in partitions.into_iter().zip(is_written) {
                if is_written { written.push(partition) } else { pending.push(partition) }
            }
        }
        (written, pending)
    }

    /// Has `leader` write the marker to `partitions`. Returns for each whether it no longer needs the marker.
    async fn have_written(
        &self,
        leader: NodeId,
        marker: &Marker,
        partitions: &[TopicPartition],
    ) -> Vec<bool> {
        let request = WriteMarkers { marker: *marker, partitions: partitions.to_vec() };
        match self.node.link().call(leader, &request, REPLICATED_WITHIN).await {
            Ok(is_written) => is_written,
            Err(error) => {
                tracing::debug!(%leader, %error, "no end markers written");
                vec![false; partitions.len()]
            }
        }
    }
}
