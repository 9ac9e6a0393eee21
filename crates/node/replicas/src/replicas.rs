//! The partitions of this node, and what all readers and writers of them share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use archive::RemoteLogCache;
use bucket::Bucket;
use metadata::{NodeId, Operation, Outcome};
use replication::{Partition, Replicator};

use crate::budget::Budget;
use crate::cleaner_state::Cleaners;
use crate::cold_reads::ColdReads;
use crate::error::PartitionError;
use crate::limits::{HANDLES_FOR_A_RECOVERY, RECOVERIES_AT_ONCE};
use crate::log_dirs::LogDirs;
use crate::node::Node;
use crate::schema_gate::SchemaGate;
use crate::tiers::remote_keys::RemoteKeyIndexes;
use crate::tiers::state::MarkerState;
use crate::topic_table::{Topic, TopicRef, TopicTable};

/// The partitions of this node.
#[derive(Debug)]
pub struct Replicas {
    /// The node.
    pub node: Arc<Node>,
    /// Its log directories.
    pub log_dirs: LogDirs,
    /// Its topics.
    pub topics: TopicTable,
    /// Copies from leaders, and serves followers.
    pub replicator: Arc<Replicator>,
    /// The threads that compact its logs.
    pub cleaners: Cleaners,
    pub(crate) free_requests: crate::free_requests::FreeingQueue,
    /// Runs reads that have to wait for a disk.
    pub cold_reads: ColdReads,
    /// Downloads records from the bucket.
    pub downloads: RemoteLogCache,
    /// Indexes the keys of downloaded records.
    pub(crate) remote_keys: Arc<RemoteKeyIndexes>,
    /// Whether this node, and the followers of the tiered partitions that it leads, have found the
    /// cluster's marker object in their bucket.
    pub(crate) bucket_markers: parking_lot::Mutex<BTreeMap<NodeId, MarkerState>>,
    /// The memory for requests and responses in flight.
    pub budget: Budget,
    /// What became of damaged replicas.
    pub repair_stats: RepairStats,
    /// Checks the schema ids of records for topics that demand schemas.
    pub schema_gate: SchemaGate,
    /// Deletions of records are rejected until this monotonic time; see
    /// [`Replicas::block_deletions_for`].
    pub(crate) deletions_blocked_until: parking_lot::Mutex<Duration>,
    pub(crate) pause: parking_lot::Mutex<Option<crate::pause_state::Pause>>,
}

/// The damage on this node, since its process started.
#[derive(Debug, Default)]
pub struct RepairStats {
    /// Ranges that were overwritten, and replicas that were copied from scratch.
    pub repaired: AtomicU64,
    /// The number of damaged offsets that readers have skipped.
    pub skipped_offsets: AtomicU64,
    /// Replicas that are damaged now, and have another one to repair them from.
    pub(crate) under_repair: AtomicU64,
    /// The only replicas of their partitions that were damaged when their logs were last seen open.
    pub(crate) damaged_sole_replicas:
        parking_lot::Mutex<std::collections::BTreeSet<(metadata::TopicId, i32)>>,
    /// The damaged replicas that the first attempt has not repaired.
    pub(crate) unrepaired: parking_lot::Mutex<std::collections::BTreeSet<(metadata::TopicId, i32)>>,
}

impl Replicas {
    /// Creates the node's replica manager. `bucket` is the tiered storage, if there is one. No
    /// partition is known until the metadata is applied.
    #[must_use]
    pub fn new(node: Arc<Node>, log_dirs: LogDirs, bucket: Option<Bucket>) -> Replicas {
        let config = node.config();
        let replicator = Replicator::new(node.env.clone(), node.id);
        replicator.set_max_lag(Duration::from_millis(config.replica_lag_time_max_ms));
        Replicas {
            topics: TopicTable::default(),
            cleaners: Cleaners::new(&node.env, log_dirs.dirs()),
            free_requests: crate::free_requests::FreeingQueue::default(),
            cold_reads: ColdReads::new(node.env.clock.clone()),
            downloads: bucket
                .map(|bucket| RemoteLogCache::new(&node.env, bucket, config.remote.cache_bytes))
                .unwrap_or_default(),
            remote_keys: Arc::new(RemoteKeyIndexes::new(node.env.clock.clone())),
            bucket_markers: parking_lot::Mutex::default(),
            repair_stats: RepairStats::default(),
            deletions_blocked_until: Duration::ZERO.into(),
            pause: parking_lot::Mutex::default(),
            schema_gate: SchemaGate::new(node.clone()),
            budget: Budget::new(
                config.queued_max_request_bytes,
                config.socket_request_max_bytes,
            ),
            node,
            log_dirs,
            replicator,
        }
    }

    /// A topic that has partitions on this node.
    pub fn topic(&self, topic: TopicRef<'_>) -> Result<Arc<Topic>, PartitionError> {
        self.topics.topic(topic).ok_or(match topic {
            TopicRef::Name(_) => PartitionError::UnknownTopic,
            TopicRef::Id(_) => PartitionError::UnknownTopicId,
        })
    }

    /// Sends the changes of in-sync sets that this node's leaders want to the controller, like
    /// Kafka's `AlterPartition`. Tells a leader if its change has failed; a success arrives with
    /// the metadata. Runs until the task is aborted.
    pub async fn send_isr_changes(self: Arc<Replicas>) {
        loop {
            let changes = self.replicator.next_isr_changes().await;
            let broker_epoch = self
                .node
                .image()
                .broker(self.node.id)
                .map_or(-1, |broker| broker.epoch);
            let operation = Operation::AlterPartitions {
                node: self.node.id,
                broker_epoch,
                changes: changes.clone(),
            };

            match self.node.quorum.submit(operation).await {
                Ok(Outcome::PartitionsAltered(results)) => {
                    for (change, result) in changes.iter().zip(results) {
                        if let Err(error) = result {
                            tracing::debug!(?change, refusal = %error, "in-sync set not changed");
                            self.replicator.on_isr_change_failed(change, Some(&error));
                        }
                    }
                }
                Ok(_) | Err(_) => {
                    for change in changes.iter() {
                        self.replicator.on_isr_change_failed(change, None);
                    }
                }
            }
        }
    }

    /// Syncs and closes all logs, and marks the log directories as cleanly closed.
    pub fn close_logs(&self) {
        for storage in self.log_dirs.online() {
            storage.syncer.stop();
            if let Err(error) = storage.dir.close() {
                tracing::error!(
                    dir = %storage.dir.path().display(), %error,
                    "cannot close the log directory cleanly; the next start checks its logs"
                );
            }
        }
        self.log_dirs.close();
    }

    /// This node's replica of a partition, for followers to read from. `None` for a replica that is
    /// out of service, so that one that changes its log directory is looked up again.
    pub fn active_replica(
        &self,
        topic: metadata::TopicId,
        partition_index: i32,
    ) -> Option<Arc<Partition>> {
        self.topics
            .topic(TopicRef::Id(topic))?
            .replica(partition_index)
            .filter(|replica| !replica.is_stopped())
    }

    /// Removes the files of deleted topics in the background. Large files take a while, and neither
    /// the next metadata change nor the start should wait for them.
    pub(crate) fn purge_deleted_files(&self) {
        for dir in self.log_dirs.dirs() {
            let dir = dir.clone();
            env::blocking(move || {
                if let Err(error) = dir.remove_deleted_files() {
                    tracing::warn!(
                        %error,
                        "cannot remove the files of a deleted topic; the next start tries again"
                    );
                }
            });
        }
    }

    /// Opens the logs that were in use when the last process died, on several threads. So no
    /// request has to wait for their recovery later, and damage is reported now. It blocks.
    pub fn recover_unclean_logs(&self) {
        let partitions = self
            .topics
            .topics()
            .into_iter()
            .flat_map(|topic| topic.local_partitions());
        let unrecovered = Vec::from_iter(partitions.filter(|partition| {
            partition
                .storage()
                .dir
                .needs_recovery(partition.id().topic_id.0, partition.id().index)
        }));
        let log_count = unrecovered.len();
        let unrecovered = parking_lot::Mutex::new(unrecovered.into_iter());
        let open_remaining = || {
            loop {
                let Some(partition) = unrecovered.lock().next() else {
                    return;
                };
                // The partition has already logged a failure.
                let _ = partition.log();
            }
        };

        let disk = &self.node.env.disk;
        let thread_count = match disk.threads_max() {
            // A disk that allows only one thread, as in a simulation, gets no helpers.
            1 => 1,
            _ => RECOVERIES_AT_ONCE.min(disk.open_files_max() / HANDLES_FOR_A_RECOVERY),
        };
        std::thread::scope(|scope| {
            for _ in 1..thread_count.min(log_count) {
                // Without another thread, this one does all the work.
                let _ = std::thread::Builder::new()
                    .name("recover".to_owned())
                    .spawn_scoped(scope, open_remaining);
            }
            open_remaining();
        });
    }
}
