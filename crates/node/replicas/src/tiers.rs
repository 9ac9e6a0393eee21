//! Tiered storage: the leader of a partition moves its old records to the bucket (docs/design/tiers.md).
//!
//! Each round compares the logs with the metadata, and does what is missing. It remembers nothing that a new leader would need.
//! [`uploads`] stores objects, [`retention`] moves the log start offset, and [`sweep`] deletes the objects below it, on the
//! controller's node and after a grace period. [`reads`] serves readers, and [`check`] looks for lost objects. While
//! `remote.storage.read.only` is set, a round changes nothing in the bucket or in the metadata. [`ahead`] pauses the deletions if
//! another cluster has uploaded to the same folder, and [`location`] if a data directory runs in a new place.
//! [`marker`] keeps uploaded records on the disks while a replica has another bucket.
//!
//! Invariant: a segment is deleted only below the end that the metadata has, and an object only below the start there.

mod ahead;
mod check;
mod garbage;
mod location;
mod marker;
pub(crate) mod notes;
pub(crate) mod reads;
mod retention;
mod status;
mod sweep;
mod uploads;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use archive::{Folder, MARKER_BYTES_MAX, marker_of};
use bucket::{Bucket, BucketError};
use bytes::Bytes;
use futures_util::StreamExt;
use metadata::{Generation, Operation, Outcome, PartitionAtEpoch, Remote, Tier};
use parking_lot::Mutex;
use replication::{Partition, PartitionId};
use tokio::sync::Semaphore;
use uuid::Uuid;

pub use self::notes::{Failure, Status};
use self::notes::{JobState, Marker, SweepStatus};
use crate::node::Node;
use crate::observer::Observer;
use crate::replicas::Replicas;

/// Partitions that a round works on at the same time.
const PARTITIONS_AT_ONCE: usize = 4;
/// The most objects that are uploaded at a time. Each takes twice its size in memory, because it is read back.
const UPLOADS_AT_ONCE: usize = 6;

/// The background work of tiered storage on one node.
#[derive(Debug)]
pub struct Tiers {
    replicas: Arc<Replicas>,
    observer: Arc<dyn Observer>,
    uploads: Arc<Semaphore>,
    /// The monotonic time until which the uploads so far have used up their rate.
    paid_until: Mutex<Duration>,
    status: Mutex<Status>,
    /// The outcome of the last round of deletions.
    sweeping: Mutex<SweepStatus>,
}

/// A partition and its folder in the bucket.
#[derive(Clone, Copy)]
struct Place<'a> {
    cluster: Uuid,
    generation: Generation,
    partition: i32,
    folder: &'a Folder,
}

/// The work on one partition in one round.
struct Job {
    partition: Arc<Partition>,
    led: PartitionAtEpoch,
    generation: u32,
    notes: JobState,
    /// Whether the round has left records that can be uploaded at once.
    has_more: bool,
}

/// Why a round has not done its work on a partition.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("records cannot be read for their upload: {0}")]
    Log(String),
    #[error("a topic with delays uploads nothing until all its replicas are in sync")]
    Held,
    /// A transient failure: the partition has changed meanwhile, or the quorum is unavailable. Other parts of the node report that.
    #[error("{0}")]
    Transient(String),
}

impl Tiers {
    /// Does nothing before [`Tiers::run`].
    #[must_use]
    pub fn new(replicas: Arc<Replicas>, observer: Arc<dyn Observer>) -> Tiers {
        let uploads = Arc::new(Semaphore::new(UPLOADS_AT_ONCE));
        Tiers {
            replicas,
            observer,
            uploads,
            paid_until: Mutex::default(),
            status: Mutex::default(),
            sweeping: Mutex::default(),
        }
    }

    /// Runs rounds until the task is aborted. Without a bucket, it returns at once.
    #[env::boxed]
    pub async fn run(self: Arc<Tiers>) {
        let Some(bucket) = self.replicas.downloads.bucket() else { return };
        futures_util::future::join(self.run_sweeps(bucket), self.run_rounds(bucket)).await;
    }

    /// Runs a round over all tiered partitions that this node leads, again and again. Pauses unless a partition has more to upload.
    async fn run_rounds(&self, bucket: &Bucket) {
        let mut notes = HashMap::new();
        loop {
            let mut jobs = self.jobs(&mut notes);
            let round_error = self.round(bucket, &mut jobs).await;
            let has_more = jobs.iter().any(|it| it.has_more);
            self.report(&jobs, round_error).await;
            self.ask_for_markers(&jobs).await;
            notes = jobs
                .into_iter()
                .map(|it| ((it.partition.id().clone(), it.generation), it.notes))
                .collect();
            self.replicas.downloads.forget_unused();
            if !has_more {
                env::clock::sleep(self.node().config().remote.interval).await;
            }
        }
    }

    fn node(&self) -> &Node {
        &self.replicas.node
    }

    fn may_write(&self) -> bool {
        !self.node().config().remote.is_read_only
    }

    /// A job for each tiered partition that this node leads, with the state that the last round left in `notes`.
    fn jobs(&self, notes: &mut HashMap<(PartitionId, u32), JobState>) -> Vec<Job> {
        let image = self.node().image();
        let mut jobs = Vec::new();
        for topic in
            self.replicas.topics.topics().iter().filter(|it| it.config().log.tiering.is_some())
        {
            let Some(generation) = image.topic_by_id(topic.id).map(|it| it.generation) else {
                continue;
            };
            jobs.extend(topic.partitions().into_iter().filter(|it| it.is_leader()).map(
                |partition| Job {
                    led: led(&partition),
                    notes: notes.remove(&(partition.id().clone(), generation)).unwrap_or_default(),
                    generation,
                    has_more: false,
                    partition,
                },
            ));
        }
        jobs
    }

    /// Measures the backlog of each job, and then does their work, a few at a time. Returns the worst error of the round.
    async fn round(&self, bucket: &Bucket, jobs: &mut [Job]) -> Option<RoundError> {
        let mut outcomes = Vec::new();
        for job in &mut *jobs {
            outcomes.push(self.measure(job).await);
        }

        // The image has the read-only setting of a copied cluster before this node's configuration does, so wait until it is applied.
        self.node().catch_up().await;
        let may_write = self.may_write();
        outcomes.extend(self.sweeping.lock().failure.clone().map(|it| Err(it.into())));
        match self.cluster_folder(bucket, may_write && !jobs.is_empty()).await {
            Ok(Some(cluster)) => {
                let steps = Vec::from_iter(jobs.iter_mut().map(|job| self.step(cluster, job)));
                outcomes.extend(
                    futures_util::stream::iter(steps)
                        .buffer_unordered(PARTITIONS_AT_ONCE)
                        .collect::<Vec<_>>()
                        .await,
                );
            }
            Err(round_error) if may_write => {
                for job in &*jobs {
                    outcomes.push(self.retain_segments(job).await);
                }
                outcomes.push(Err(round_error));
            }
            other => outcomes.push(other.map(drop)),
        }

        outcomes
            .into_iter()
            .filter_map(Result::err)
            .max_by_key(|it| !matches!(it, RoundError::Transient(_)))
    }

    /// The id of the cluster's folder in the bucket, once its marker object shows that this node has the right bucket. If the cluster
    /// has no folder yet, creates it with its marker if `is_wanted`, and otherwise returns `None`.
    async fn cluster_folder(
        &self,
        bucket: &Bucket,
        is_wanted: bool,
    ) -> Result<Option<Uuid>, RoundError> {
        let node = self.node();
        if node.image().bucket_folder().is_none() && is_wanted {
            let id = Uuid::from_bytes(node.env.random.id());
            bucket.put_verified(&marker_of(&id.to_string()), Bytes::new()).await?;
            submit(node, Tier::Claim(id)).await.map_err(RoundError::Transient)?;
            if node.image().bucket_folder().is_some_and(|it| it != id) {
                bucket.delete(&[marker_of(&id.to_string())]).await?;
            }
        }

        let Some(id) = node.image().bucket_folder() else { return Ok(None) };
        match bucket.get(&marker_of(&id.to_string()), MARKER_BYTES_MAX).await {
            Err(BucketError::Missing(marker)) => {
                self.note_marker(Marker::Missing);
                let reason = format!(
                    "it lacks {marker}, so it is not the bucket that this cluster has used; compare remote.storage.url on all nodes"
                );
                Err(BucketError::Failed(reason).into())
            }
            Err(error) => Err(error.into()),
            Ok(_) => {
                self.note_marker(Marker::Found);
                Ok(Some(id))
            }
        }
    }

    /// Does one round's work on a partition: repairs its manifest, applies retention, uploads, and looks for lost objects.
    #[env::boxed]
    async fn step(&self, cluster: Uuid, job: &mut Job) -> Result<(), RoundError> {
        let generation = Generation { topic: job.led.topic, number: job.generation };
        let name = format!("{}/{}", folder_of(cluster, generation), job.led.partition);
        let folder = self.replicas.downloads.folder(&name)?;
        if !self.may_write() {
            // Another cluster may upload meanwhile.
            job.notes.has_compared = false;
            return self.repair_in_memory(job, &folder).await;
        }

        let place = Place { cluster, generation, partition: job.led.partition, folder: &folder };
        let repaired = match self.compare_once(job, place).await {
            Ok(()) => self.repair(job, &folder).await,
            failed => failed,
        };
        // Retention frees room, so it also runs if the bucket takes nothing.
        let retained = self.retain_objects(job, &folder).await.and(self.retain_segments(job).await);
        repaired?;
        job.has_more = match self.upload(job, &folder).await {
            // The next leader deletes what this one has stored too late.
            Err(error) if self.node().may_be_deposed() || led(&job.partition) != job.led => {
                return Err(RoundError::Transient(error.to_string()));
            }
            outcome => outcome?,
        };
        retained.and(self.check(job, &folder).await)
    }

    /// Stores `remote` in the metadata as the partition's new state in the bucket, provided that `previous` is still the current one.
    async fn commit(
        &self,
        job: &Job,
        previous: Option<&Remote>,
        remote: Remote,
    ) -> Result<(), RoundError> {
        let of = job.led;
        let generation = job.generation;
        let previous = previous.map(|it| it.revision);
        submit(self.node(), Tier::Commit { of, generation, previous, remote: Box::new(remote) })
            .await
            .map_err(RoundError::Transient)
    }

    /// Runs `work` with a partition's log, on a thread that may wait for the disk.
    async fn with_log<T: Send + 'static>(
        &self,
        job: &Job,
        work: impl FnOnce(
            &Arc<Partition>,
            &log::Log,
        ) -> Result<T, Box<dyn std::error::Error + Send + Sync>>
        + Send
        + 'static,
    ) -> Result<T, RoundError> {
        let partition = job.partition.clone();
        // Prefer `open_log`, which does not count as a use of the log and so does not keep it open.
        let working = self.replicas.cold_reads.run(move || {
            work(&partition, &*partition.open_log().map_or_else(|| partition.log(), Ok)?)
        });
        match working.await.map_err(|error| RoundError::Transient(error.to_string()))? {
            Err(error) if led(&job.partition) != job.led || job.partition.open_log().is_none() => {
                Err(RoundError::Transient(error.to_string()))
            }
            outcome => outcome.map_err(|error| RoundError::Log(error.to_string())),
        }
    }
}

/// The name of the folder with a topic's partitions.
fn folder_of(cluster: Uuid, generation: Generation) -> String {
    format!("{cluster}/{}-{}", generation.topic.0, generation.number)
}

/// The name of a manifest's folder, if a partition has one.
fn folder_name(remote: &Remote) -> Option<&str> {
    remote.manifest.as_deref().map(Folder::name_of)
}

/// Identifies a partition in its current leader epoch.
pub(crate) fn led(partition: &Partition) -> PartitionAtEpoch {
    let id = partition.id();
    PartitionAtEpoch {
        topic: id.topic_id,
        partition: id.index,
        leader_epoch: partition.leader_epoch().0,
    }
}

/// Submits a change of tiered storage to the controller, and returns once this node has applied it.
pub(crate) async fn submit(node: &Node, tier: Tier) -> Result<(), String> {
    match node.submit(Operation::Tier(tier)).await.map_err(|error| error.to_string())? {
        Outcome::Noted(outcome) => outcome.map_err(|refusal| refusal.to_string()),
        other => Err(format!("the metadata quorum has answered {other:?}")),
    }
}
