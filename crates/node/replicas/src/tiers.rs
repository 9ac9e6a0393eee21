//! Tiered storage: the leader of a partition moves its old records to the bucket
//! (docs/design/tiers.md).
//!
//! Each iteration compares the logs with the metadata, and does what is missing. It remembers
//! nothing that a new leader would need. [`uploads`] stores objects, [`retention`] moves the log
//! start offset, and [`sweep`] deletes the objects below it, on the controller's node and after a
//! grace period. [`reads`] serves consumers, and [`check_schema_ids`] looks for lost objects. While
//! `remote.storage.read.only` is set, an iteration changes nothing in the bucket or in the
//! metadata. [`ahead`] pauses the deletions if another cluster has uploaded under the same prefix,
//! and [`location`] if a data directory runs on another host or path. [`marker`] keeps uploaded
//! records on the disks while a replica has another bucket.
//!
//! Invariant: a segment is deleted only below the end that the metadata has, and an object only
//! below the start there.

mod ahead;
mod check;
mod garbage;
mod location;
mod marker;
pub(crate) mod reads;
pub(crate) mod remote_keys;
mod retention;
pub(crate) mod state;
mod status;
mod sweep;
mod uploads;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use archive::{MARKER_BYTES_MAX, RemotePartition, cluster_marker_key};
use bucket::{Bucket, BucketError};
use bytes::Bytes;
use futures_util::StreamExt;
use metadata::{
    Operation, Outcome, PartitionAtEpoch, RemoteLogRange, TierGeneration, TierOperation,
};
use parking_lot::Mutex;
use replication::{Partition, PartitionId};
use tokio::sync::Semaphore;
use uuid::Uuid;

pub use self::state::{BucketFailure, TieringStatus};
use self::state::{JobState, MarkerState, SweepStatus};
use crate::node::Node;
use crate::observer::Observer;
use crate::replicas::Replicas;

/// Partitions that an iteration works on at the same time.
const CONCURRENT_PARTITIONS_MAX: usize = 4;
/// The most objects that are uploaded at a time. Each takes twice its size in memory, because it is
/// read back.
const CONCURRENT_UPLOADS_MAX: usize = 6;

/// The background work of tiered storage on one node.
#[derive(Debug)]
pub struct Tiers {
    replicas: Arc<Replicas>,
    observer: Arc<dyn Observer>,
    upload_permits: Arc<Semaphore>,
    /// The monotonic time until which the uploads so far have used up their rate.
    throttled_until: Mutex<Duration>,
    status: Mutex<TieringStatus>,
    /// The outcome of the last iteration that deletes objects.
    sweep_status: Mutex<SweepStatus>,
}

/// A partition and its prefix in the bucket.
#[derive(Clone, Copy)]
struct PartitionPrefix<'a> {
    /// The id that names the cluster's prefix.
    cluster_prefix: Uuid,
    generation: TierGeneration,
    partition: i32,
    prefix: &'a RemotePartition,
}

/// The tiered storage work on one partition in one iteration.
struct TieringJob {
    partition: Arc<Partition>,
    leader_partition: PartitionAtEpoch,
    /// Which generation of the topic's objects the work is for. Each has its own prefix in the
    /// bucket.
    generation: u32,
    state: JobState,
    /// Whether the iteration has left records that can be uploaded at once.
    has_more: bool,
}

/// What to do if the cluster has no prefix in the bucket yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingPrefix {
    Create,
    Ignore,
}

/// Why an iteration has not done its work on a partition.
#[derive(Debug, thiserror::Error)]
enum TieringError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("records cannot be read for their upload: {0}")]
    Log(String),
    #[error("a topic with delays uploads nothing until all its replicas are in sync")]
    WaitingForReplicas,
    /// A transient failure: the partition has changed meanwhile, or the quorum is unavailable.
    /// Other parts of the node report that.
    #[error("{0}")]
    Transient(String),
}

impl Tiers {
    /// Creates the background work of tiered storage. It does nothing before [`Tiers::run`].
    #[must_use]
    pub fn new(replicas: Arc<Replicas>, observer: Arc<dyn Observer>) -> Tiers {
        let upload_permits = Arc::new(Semaphore::new(CONCURRENT_UPLOADS_MAX));
        Tiers {
            replicas,
            observer,
            upload_permits,
            throttled_until: Mutex::default(),
            status: Mutex::default(),
            sweep_status: Mutex::default(),
        }
    }

    /// Uploads records to tiered storage and deletes expired objects there, until the task is
    /// aborted. Without a bucket, it returns at once.
    #[env::boxed]
    pub async fn run(self: Arc<Tiers>) {
        let Some(bucket) = self.replicas.downloads.bucket() else {
            return;
        };
        futures_util::future::join(self.run_sweep_loop(bucket), self.run_upload_loop(bucket)).await;
    }

    /// The upload loop of tiered storage: works on all tiered partitions that this node leads, and
    /// updates the health status. Sleeps between two iterations unless a partition has more to
    /// upload. Each partition's state is carried over to the next iteration.
    async fn run_upload_loop(&self, bucket: &Bucket) {
        let mut job_states = HashMap::new();
        loop {
            let mut jobs = self.create_jobs(&mut job_states);
            let worst_error = self.run_iteration(bucket, &mut jobs).await;
            let has_more = jobs.iter().any(|job| job.has_more);
            self.update_status(&jobs, worst_error).await;
            self.refresh_follower_markers(&jobs).await;
            job_states = jobs
                .into_iter()
                .map(|job| ((job.partition.id().clone(), job.generation), job.state))
                .collect();
            self.replicas.downloads.evict_expired();
            self.replicas.remote_keys.evict_expired();
            if !has_more {
                env::clock::sleep(self.node().config().remote.interval).await;
            }
        }
    }

    fn node(&self) -> &Node {
        &self.replicas.node
    }

    fn may_write_bucket(&self) -> bool {
        !self.node().config().remote.is_read_only
    }

    /// Creates a job for each partition with tiered storage that this node leads. It gets the state
    /// that the last iteration has left for it in `job_states`, unless the topic's objects have
    /// begun a new generation.
    fn create_jobs(
        &self,
        job_states: &mut HashMap<(PartitionId, u32), JobState>,
    ) -> Vec<TieringJob> {
        let image = self.node().image();
        let mut jobs = Vec::new();
        for topic in self
            .replicas
            .topics
            .topics()
            .iter()
            .filter(|topic| topic.config().log.tiering.is_some())
        {
            let Some(generation) = image
                .topic_by_id(topic.id)
                .map(|topic_image| topic_image.tier_generation)
            else {
                continue;
            };
            jobs.extend(
                topic
                    .local_partitions()
                    .into_iter()
                    .filter(|partition| partition.is_leader())
                    .map(|partition| TieringJob {
                        leader_partition: partition_at_epoch(&partition),
                        state: job_states
                            .remove(&(partition.id().clone(), generation))
                            .unwrap_or_default(),
                        generation,
                        has_more: false,
                        partition,
                    }),
            );
        }
        jobs
    }

    /// One iteration of tiered storage: measures how much each partition has to upload, and then
    /// works on the partitions, a few at a time. Returns the most serious error, if any.
    async fn run_iteration(
        &self,
        bucket: &Bucket,
        jobs: &mut [TieringJob],
    ) -> Option<TieringError> {
        let mut results = Vec::new();
        for job in &mut *jobs {
            results.push(self.measure_backlog(job).await);
        }

        // The metadata has the read-only setting of a copied cluster before this node's
        // configuration does, so wait until it is applied.
        self.node().wait_until_applied().await;
        let may_write = self.may_write_bucket();
        results.extend(
            self.sweep_status
                .lock()
                .failure
                .clone()
                .map(|error| Err(error.into())),
        );
        let if_missing = if may_write && !jobs.is_empty() {
            MissingPrefix::Create
        } else {
            MissingPrefix::Ignore
        };
        match self.verify_cluster_prefix(bucket, if_missing).await {
            Ok(Some(cluster_prefix)) => {
                let tasks = Vec::from_iter(
                    jobs.iter_mut()
                        .map(|job| self.process_partition(cluster_prefix, job)),
                );
                results.extend(
                    futures_util::stream::iter(tasks)
                        .buffer_unordered(CONCURRENT_PARTITIONS_MAX)
                        .collect::<Vec<_>>()
                        .await,
                );
            }
            Err(bucket_error) if may_write => {
                // The bucket is unusable, but retention of the local segments does not need it.
                for job in &*jobs {
                    results.push(self.apply_local_retention(job).await);
                }
                results.push(Err(bucket_error));
            }
            other => results.push(other.map(drop)),
        }

        // An error that is not transient takes precedence.
        results
            .into_iter()
            .filter_map(Result::err)
            .max_by_key(|error| !matches!(error, TieringError::Transient(_)))
    }

    /// Returns the id of the cluster's prefix in the bucket, after checking that the bucket has the
    /// cluster's marker object. Fails if it does not, because this node then has the wrong bucket.
    /// If the cluster has no prefix yet, either creates one with its marker or returns `None`, as
    /// `if_missing` says.
    async fn verify_cluster_prefix(
        &self,
        bucket: &Bucket,
        if_missing: MissingPrefix,
    ) -> Result<Option<Uuid>, TieringError> {
        let node = self.node();
        if node.image().bucket_prefix().is_none() && if_missing == MissingPrefix::Create {
            let id = Uuid::from_bytes(node.env.random.id());
            bucket
                .put_verified(&cluster_marker_key(&id.to_string()), Bytes::new())
                .await?;
            submit_tier_change(node, TierOperation::ClaimPrefix(id))
                .await
                .map_err(TieringError::Transient)?;
            // Another node has registered its prefix first.
            if node
                .image()
                .bucket_prefix()
                .is_some_and(|chosen_id| chosen_id != id)
            {
                bucket
                    .delete(&[cluster_marker_key(&id.to_string())])
                    .await?;
            }
        }

        let Some(id) = node.image().bucket_prefix() else {
            return Ok(None);
        };
        match bucket
            .get(&cluster_marker_key(&id.to_string()), MARKER_BYTES_MAX)
            .await
        {
            Err(BucketError::Missing(marker)) => {
                self.record_local_marker(MarkerState::Missing);
                let reason = format!(
                    "it lacks {marker}, so it is not the bucket that this cluster has used; compare remote.storage.url on all nodes"
                );
                Err(BucketError::Failed(reason).into())
            }
            Err(error) => Err(error.into()),
            Ok(_) => {
                self.record_local_marker(MarkerState::Found);
                Ok(Some(id))
            }
        }
    }

    /// Does one iteration of tiered storage for a partition: rebuilds its manifest (the list of its
    /// objects) if that is lost, applies retention, uploads records, and looks for lost objects.
    #[env::boxed]
    async fn process_partition(
        &self,
        cluster_prefix: Uuid,
        job: &mut TieringJob,
    ) -> Result<(), TieringError> {
        let generation = TierGeneration {
            topic: job.leader_partition.topic,
            number: job.generation,
        };
        let prefix_name = format!(
            "{}/{}",
            topic_prefix(cluster_prefix, generation),
            job.leader_partition.partition
        );
        let prefix = self.replicas.downloads.partition(&prefix_name)?;
        if !self.may_write_bucket() {
            // Another cluster may upload meanwhile, so look for unknown uploads again once this one
            // may write.
            job.state.has_checked_unknown_uploads = false;
            return self.repair_manifest_in_memory(job, &prefix).await;
        }

        let partition_prefix = PartitionPrefix {
            cluster_prefix,
            generation,
            partition: job.leader_partition.partition,
            prefix: &prefix,
        };
        let repair_result = match self.check_unknown_uploads_once(job, partition_prefix).await {
            Ok(()) => self.repair_manifest(job, &prefix).await,
            failed => failed,
        };
        // Retention frees space, so it also runs if the bucket accepts nothing.
        let retention_result = self
            .apply_remote_retention(job, &prefix)
            .await
            .and(self.apply_local_retention(job).await);
        repair_result?;
        job.has_more = match self.upload_backlog(job, &prefix).await {
            // The next leader deletes what this one has stored too late.
            Err(error)
                if self.node().may_have_lost_leadership()
                    || partition_at_epoch(&job.partition) != job.leader_partition =>
            {
                return Err(TieringError::Transient(error.to_string()));
            }
            result => result?,
        };
        retention_result.and(self.check_for_lost_objects(job, &prefix).await)
    }

    /// Commits `remote` to the metadata as the partition's new state in tiered storage, provided
    /// that `previous` is still the current one.
    async fn commit_remote_state(
        &self,
        job: &TieringJob,
        previous: Option<&RemoteLogRange>,
        remote: RemoteLogRange,
    ) -> Result<(), TieringError> {
        let leader_partition = job.leader_partition;
        let generation = job.generation;
        let previous = previous.map(|remote_log| remote_log.revision);
        submit_tier_change(
            self.node(),
            TierOperation::Commit {
                partition: leader_partition,
                generation,
                previous_revision: previous,
                remote: Box::new(remote),
            },
        )
        .await
        .map_err(TieringError::Transient)
    }

    /// Runs `work` with a partition's log, on a thread that may wait for the disk. Its failure
    /// counts as transient if the leader epoch has changed or the log was closed meanwhile.
    async fn with_log<T: Send + 'static>(
        &self,
        job: &TieringJob,
        work: impl FnOnce(
            &Arc<Partition>,
            &log::Log,
        ) -> Result<T, Box<dyn std::error::Error + Send + Sync>>
        + Send
        + 'static,
    ) -> Result<T, TieringError> {
        let partition = job.partition.clone();
        // Prefer `open_log`, which does not count as a use of the log and so does not keep it open.
        let task = self.replicas.cold_reads.run(move || {
            work(
                &partition,
                &*partition
                    .log_if_open()
                    .map_or_else(|| partition.log(), Ok)?,
            )
        });
        match task
            .await
            .map_err(|error| TieringError::Transient(error.to_string()))?
        {
            Err(error)
                if partition_at_epoch(&job.partition) != job.leader_partition
                    || job.partition.log_if_open().is_none() =>
            {
                Err(TieringError::Transient(error.to_string()))
            }
            result => result.map_err(|error| TieringError::Log(error.to_string())),
        }
    }
}

/// The prefix in the bucket of one generation of a topic's objects.
fn topic_prefix(cluster_prefix: Uuid, generation: TierGeneration) -> String {
    format!(
        "{cluster_prefix}/{}-{}",
        generation.topic.0, generation.number
    )
}

/// The prefix in the bucket of a partition's manifest, if it has one.
fn manifest_prefix(remote: &RemoteLogRange) -> Option<&str> {
    remote.manifest.as_deref().map(RemotePartition::prefix_of)
}

/// Identifies a partition in its current leader epoch.
pub(crate) fn partition_at_epoch(partition: &Partition) -> PartitionAtEpoch {
    let id = partition.id();
    PartitionAtEpoch {
        topic: id.topic_id,
        partition: id.index,
        leader_epoch: partition.leader_epoch().0,
    }
}

/// Submits a change of tiered storage to the controller, and returns once this node has applied it.
pub(crate) async fn submit_tier_change(node: &Node, change: TierOperation) -> Result<(), String> {
    match node
        .submit(Operation::Tier(change))
        .await
        .map_err(|error| error.to_string())?
    {
        Outcome::Noted(result) => result.map_err(|rejection| rejection.to_string()),
        other => Err(format!("the metadata quorum has answered {other:?}")),
    }
}
