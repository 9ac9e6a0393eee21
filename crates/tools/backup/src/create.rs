//! Makes a backup in which all partitions end at one moment.
//!
//! 1. It copies each partition up to its end. This takes longest.
//! 2. From here on, the nodes neither trim nor compact. It copies what has come since.
//! 3. It takes a [`OffsetSnapshot`], and copies exactly up to that.
//!
//! Steps 2 and 3 run again if records were deleted before they were copied, because their effects
//! may lie after the moment. A partition that keeps failing does not block the others. The backup
//! then has that partition's last good copy, and is incomplete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use archive::RemotePartition;
use bucket::{Bucket, BucketError, DEFAULT_RETRY_TIMEOUT};
use client::Cluster;
use futures_util::StreamExt;
use gateway::BackupRequest;
use gateway::admin::AdminRequest;
use metadata::{ConfigResource, Image, TopicImage};
use uuid::Uuid;

use crate::copy::{CopyGoal, PartitionCopy};
use crate::error::{BackupError, malformed};
use crate::index::{Backup, PartitionKey, RESTORE_UNFINISHED, SavedPartition};
use crate::lock::{BucketLock, LockPurpose};
use crate::progress::Progress;
use crate::secrets;
use crate::selection::TopicSelection;
use crate::snapshot::{OffsetSnapshot, is_durable};
use crate::source::{ClusterClient, CopyOrigin, TRIM_SUSPENSION_INTERVAL, Trimming};

/// Partitions that are copied at the same time in step 1, and in the later steps, where each has
/// little.
const BULK_COPY_CONCURRENCY: usize = 4;
const CATCH_UP_CONCURRENCY: usize = 16;
/// How often steps 2 and 3 may run.
const SNAPSHOT_ATTEMPTS_MAX: usize = 12;
/// How often a run may lose its lock, and begin again with what it has stored.
const LOCK_ATTEMPTS_MAX: usize = 10;
/// The time limit of the first pause of acknowledgements in step 3. It doubles with each attempt,
/// to allow for a high latency to the cluster.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long to wait for a partition that has no leader.
const LEADER_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Kafka's default of `delete.retention.ms`.
const DEFAULT_DELETE_RETENTION_MS: i64 = 86_400_000;

/// How to make a backup.
#[derive(Clone, Default)]
pub struct Options {
    /// Encrypts the metadata.
    pub password: Option<String>,
    /// Whether to upload all records, also those that the bucket has.
    pub is_full: bool,
    /// The topics whose records it copies.
    pub selection: TopicSelection,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Options")
    }
}

type PartitionCopies = BTreeMap<PartitionKey, SavedPartition>;

/// One attempt to make a backup, under one lock.
struct BackupRun<'a> {
    client: &'a ClusterClient<'a>,
    bucket: &'a Bucket,
    options: &'a Options,
    began_ms: i64,
    cluster_identity: Uuid,
    /// The copies that earlier backups have made.
    earlier_copies: PartitionCopies,
    /// The copies that this run has checked or made.
    copies: PartitionCopies,
    /// Why partitions have failed since the last pass began.
    failures: BTreeMap<PartitionKey, String>,
}

/// The work of copying one partition in one pass.
struct CopyTask {
    saved: SavedPartition,
    goal: CopyGoal,
    is_compacted: bool,
    /// Whether the deletion of its topic is a failure.
    must_exist: bool,
}

/// Backs up the cluster to the bucket, reusing the objects of earlier backups. Holds a lock in the
/// bucket, so that `prune` deletes nothing meanwhile, and starts over if that lock expires.
///
/// The result may be incomplete: see [`Backup::describe_missing_data`].
#[env::boxed]
pub async fn create(
    cluster: &Cluster,
    bucket: &Bucket,
    options: &Options,
    progress: &Progress,
) -> Result<Backup, BackupError> {
    let client = ClusterClient::new(
        cluster,
        progress,
        bucket.retry_timeout(),
        bucket.retry_timeout().min(LEADER_RETRY_TIMEOUT),
    );
    let began_ms = client.now_ms();
    let image = client.fetch_image().await?;
    secrets::require_password_for_secrets(&image.to_records(), options.password.as_deref())?;
    options
        .selection
        .check_patterns_match(image.topics().map(|topic| &*topic.name))?;
    let identity = image.identity().map(|identity| identity.id);
    let identity = identity.ok_or_else(|| malformed("the cluster has no identity"))?;

    for _ in 0..LOCK_ATTEMPTS_MAX {
        let mut run = BackupRun {
            client: &client,
            bucket,
            options,
            began_ms,
            cluster_identity: identity,
            earlier_copies: PartitionCopies::new(),
            copies: PartitionCopies::new(),
            failures: BTreeMap::new(),
        };

        let lock =
            BucketLock::acquire(cluster.env(), bucket, LockPurpose::Create, progress).await?;
        let outcome = lock.run_while_held(run.run()).await;
        match &outcome {
            Some(Ok(backup)) if backup.describe_missing_data().is_empty() => {
                lock.release().await;
                report_completion(&client, backup).await;
            }
            // This leaves a marker, so that `prune` spares the uploaded objects for the next
            // attempt.
            _ => lock.release_unfinished().await,
        }

        if let Some(outcome) = outcome {
            return outcome;
        }
    }
    Err(BucketError::Failed("the lock of this backup cannot be renewed".to_owned()).into())
}

/// Reports a complete backup to the controller, for the metric of the last backup's age. A backup
/// of only some topics is not reported, because it would hide that the backups of the whole cluster
/// fail.
async fn report_completion(client: &ClusterClient<'_>, backup: &Backup) {
    if backup.covers_whole_cluster() {
        // After a failure, the metric errs on the safe side.
        _ = client
            .call_controller::<()>(BackupRequest::Complete(backup.time_ms()).encode())
            .await;
    }
}

/// Collects the newest copy of each partition from the earlier backups of a cluster, as the base of
/// an incremental backup. Reads from the newest backup to the oldest, and skips corrupt ones.
async fn load_earlier_copies(
    bucket: &Bucket,
    cluster_identity: Uuid,
    selection: &TopicSelection,
) -> Result<PartitionCopies, BackupError> {
    let mut copies = PartitionCopies::new();
    for id in Backup::list_ids(bucket).await?.iter().rev() {
        let backup = match Backup::read(bucket, id).await {
            Ok(backup) if backup.identity == cluster_identity => backup,
            Err(error @ BackupError::Bucket(BucketError::Failed(_))) => return Err(error),
            _ => continue,
        };

        for saved_partition in backup
            .partitions
            .into_iter()
            .filter(|partition| partition.manifest.is_some())
        {
            copies
                .entry(saved_partition.key())
                .or_insert(SavedPartition {
                    failure: None,
                    ..saved_partition
                });
        }
        // This backup has covered all selected topics, so older ones have nothing to add.
        if backup.selection == *selection || backup.selection == TopicSelection::default() {
            break;
        }
    }
    Ok(copies)
}

impl BackupRun<'_> {
    /// Makes one backup. Copies the bulk of each partition first. Then suspends log trimming and
    /// compaction on all nodes, copies the rest up to a consistent snapshot of the end offsets, and
    /// stores the backup's index.
    #[env::boxed]
    async fn run(&mut self) -> Result<Backup, BackupError> {
        let client = self.client;
        if !self.options.is_full {
            self.earlier_copies =
                load_earlier_copies(self.bucket, self.cluster_identity, &self.options.selection)
                    .await?;
        }
        self.catch_up(&*client.fetch_image().await?, BULK_COPY_CONCURRENCY)
            .await?;

        client.set_trimming(Trimming::Suspended).await;
        let renew_suspension = async {
            loop {
                env::clock::sleep(TRIM_SUSPENSION_INTERVAL).await;
                client.set_trimming(Trimming::Suspended).await;
            }
        };
        let outcome = tokio::select! {
            outcome = self.copy_to_snapshot() => outcome,
            never = renew_suspension => never,
        };
        client.set_trimming(Trimming::Allowed).await;
        self.store_index(outcome?).await
    }

    /// Copies each partition exactly up to a consistent snapshot of all end offsets, and returns
    /// that snapshot.
    ///
    /// Tries again with a new snapshot if a partition fails, or if a topic was deleted meanwhile.
    /// Gives up once the only failures left are partitions that have failed to catch up twice in a
    /// row, or after [`SNAPSHOT_ATTEMPTS_MAX`] attempts.
    async fn copy_to_snapshot(&mut self) -> Result<OffsetSnapshot, BackupError> {
        let mut failed_before = BTreeSet::from_iter(self.failures.keys().copied());
        let mut attempts = 0;
        loop {
            let image = self.client.fetch_image().await?;
            self.catch_up(&image, CATCH_UP_CONCURRENCY).await?;
            let failed = BTreeSet::from_iter(self.failures.keys().copied());

            let snapshot = self.take_offset_snapshot().await?;
            let tasks = self.plan_copy_tasks(&snapshot);
            self.run_copy_tasks(tasks, CATCH_UP_CONCURRENCY).await?;
            self.fail_recovered_partitions(&image).await?;

            attempts += 1;
            let has_failed_twice = |key| failed.contains(key) && failed_before.contains(key);
            if attempts == SNAPSHOT_ATTEMPTS_MAX
                || (snapshot.deleted_topics.is_empty()
                    && self.failures.keys().all(has_failed_twice))
            {
                return Ok(snapshot);
            }
            failed_before = failed;
        }
    }

    /// Returns the topic and the index of each selected partition.
    fn selected_partitions<'i>(&self, image: &'i Image) -> Vec<(&'i TopicImage, i32)> {
        let topics = image
            .topics()
            .filter(|topic| self.options.selection.includes(&topic.name));
        topics
            .flat_map(|topic| {
                (0..)
                    .zip(&topic.partitions)
                    .map(|(index, _)| (&**topic, index))
            })
            .collect()
    }

    /// The newest copy of a partition: from this run, else from an earlier backup, else an empty
    /// one.
    fn last_copy(&self, topic: &TopicImage, partition: i32) -> SavedPartition {
        let key = (topic.id.0, partition);
        self.copies
            .get(&key)
            .or_else(|| self.earlier_copies.get(&key))
            .cloned()
            .unwrap_or_else(|| empty_saved_partition(topic, partition))
    }

    /// Copies each selected partition up to its current log end offset, `concurrency` of them at a
    /// time. Resets `failures` first.
    async fn catch_up(&mut self, image: &Image, concurrency: usize) -> Result<(), BackupError> {
        let mut tasks = Vec::new();
        for (topic, partition_index) in self.selected_partitions(image) {
            let is_compacted = is_compacted(image, topic);
            let tombstone_retention_ms = effective_setting(
                image,
                topic,
                "delete.retention.ms",
                "log.cleaner.delete.retention.ms",
            )
            .and_then(|value| value.parse().ok());
            // The log may have compacted away tombstones and transaction markers that were written
            // after this run first copied it.
            let is_stale = is_compacted
                && self.client.now_ms() - self.began_ms
                    >= tombstone_retention_ms.unwrap_or(DEFAULT_DELETE_RETENTION_MS);

            let mut saved_partition = self.last_copy(topic, partition_index);
            saved_partition.is_compacted |= is_compacted;
            // A copy from an earlier backup must be checked against the log before it is extended.
            // A full backup reuses no such copy.
            let needs_revalidation = if self.copies.contains_key(&saved_partition.key()) {
                is_stale
            } else {
                !self.options.is_full
            };
            let goal = if needs_revalidation {
                CopyGoal::RevalidateAndCatchUp
            } else {
                CopyGoal::CatchUp
            };
            tasks.push(CopyTask {
                saved: saved_partition,
                goal,
                is_compacted,
                must_exist: false,
            });
        }

        self.failures.clear();
        self.run_copy_tasks(tasks, concurrency).await
    }

    /// Takes a consistent snapshot of all end offsets, for which the nodes briefly pause their
    /// produce acknowledgements.
    ///
    /// Retries with a doubled pause while a selected partition is missing from the snapshot, or a
    /// topic was deleted meanwhile. At the longest pause, returns the snapshot as it is.
    async fn take_offset_snapshot(&self) -> Result<OffsetSnapshot, BackupError> {
        let mut max_pause = FIRST_PAUSE_MAX;
        loop {
            let mut snapshot = OffsetSnapshot::take(self.client, max_pause).await?;
            snapshot
                .deleted_topics
                .retain(|topic| self.options.selection.includes(topic));
            let has_all_partitions = self.selected_partitions(&snapshot.image).into_iter().all(
                |(topic, partition_index)| {
                    // A partition may be missing if its copy has already failed, or if it belongs
                    // to a transient queue.
                    let key = (topic.id.0, partition_index);
                    snapshot.offsets.contains_key(&key)
                        || self.failures.contains_key(&key)
                        || !is_durable(&snapshot.image, topic.id)
                },
            );
            if (has_all_partitions && snapshot.deleted_topics.is_empty())
                || max_pause >= broker::pauses::PAUSE_MAX
            {
                return Ok(snapshot);
            }

            env::clock::sleep(max_pause).await;
            max_pause *= 2;
        }
    }

    /// Returns a copy task for each partition whose copy ends before its end offset in `snapshot`.
    /// Records a failure for each durable partition without a usable end offset.
    ///
    /// New partitions come first, because they are the likeliest to be deleted soon.
    fn plan_copy_tasks(&mut self, snapshot: &OffsetSnapshot) -> Vec<CopyTask> {
        let mut tasks = Vec::new();
        for (topic, partition_index) in self.selected_partitions(&snapshot.image) {
            let key = (topic.id.0, partition_index);
            let must_exist = is_durable(&snapshot.image, topic.id);
            let saved_partition = self
                .copies
                .get(&key)
                .cloned()
                .unwrap_or_else(|| empty_saved_partition(topic, partition_index));
            match snapshot.offsets.get(&key).cloned() {
                _ if self.failures.contains_key(&key) => {}
                // There is nothing to copy: the copy is up to date, or the log is empty.
                Some(offsets)
                    if offsets.end == saved_partition.end
                        || (offsets.is_empty() && offsets.end > saved_partition.end) =>
                {
                    let saved_partition = if offsets.is_empty() {
                        SavedPartition {
                            end: offsets.end,
                            ..saved_partition
                        }
                        .emptied()
                    } else {
                        saved_partition
                    };
                    self.copies.insert(key, saved_partition);
                }
                Some(offsets) if offsets.end > saved_partition.end => {
                    let goal = CopyGoal::UpToSnapshot {
                        offsets,
                        may_have_gaps: topic.is_read_only(),
                    };
                    tasks.push(CopyTask {
                        saved: saved_partition,
                        goal,
                        is_compacted: is_compacted(&snapshot.image, topic),
                        must_exist,
                    });
                }
                _ if !must_exist => {}
                _ => drop(self.failures.insert(
                    key,
                    "its leader keeps changing, or answers too slowly".to_owned(),
                )),
            }
        }

        // An empty copy ends at offset 0, so new partitions sort first.
        tasks.sort_by_key(|task| task.saved.end);
        tasks
    }

    /// Marks those partitions as failed whose logs an unclean recovery may have truncated since
    /// `earlier_image`. In such a log, the backup's end offset may belong to other records. Fails
    /// if the whole cluster was recovered, which changes its identity.
    async fn fail_recovered_partitions(
        &mut self,
        earlier_image: &Image,
    ) -> Result<(), BackupError> {
        let image = self.client.fetch_image().await?;
        if image.identity().map(|identity| identity.id) != Some(self.cluster_identity) {
            return Err(malformed(
                "the cluster was recovered meanwhile; make the backup again",
            ));
        }

        for (topic, partition_index) in self.selected_partitions(earlier_image) {
            let current = image
                .topic_by_id(topic.id)
                .and_then(|topic| topic.partition(partition_index));
            if topic
                .partition(partition_index)
                .zip(current)
                .is_some_and(|(earlier, current)| {
                    current
                        .election_state
                        .may_be_truncated_after(earlier.leader_epoch)
                })
            {
                self.failures.insert(
                    (topic.id.0, partition_index),
                    "it was recovered meanwhile".to_owned(),
                );
            }
        }
        Ok(())
    }

    /// Runs the tasks, `concurrency` at a time, and records each outcome in `copies` or `failures`.
    /// Returns an error only if the whole bucket or the whole cluster fails.
    async fn run_copy_tasks(
        &mut self,
        tasks: Vec<CopyTask>,
        concurrency: usize,
    ) -> Result<(), BackupError> {
        let BackupRun {
            client: source,
            bucket,
            cluster_identity: identity,
            ..
        } = *self;
        let copies = tasks.into_iter().map(|task: CopyTask| async move {
            let key = task.saved.key();
            let object_prefix = RemotePartition::new(
                bucket,
                &format!(
                    "{identity}/{}/{}",
                    task.saved.topic_id, task.saved.partition
                ),
            );
            let outcome = match PartitionCopy::new(source, object_prefix, task.saved)
                .run(task.goal)
                .await
            {
                Ok(None) if task.must_exist => {
                    Err("it was deleted before it was copied".to_owned())
                }
                Ok(saved) => Ok(saved.map(|partition| SavedPartition {
                    is_compacted: task.is_compacted,
                    ..partition
                })),
                Err(error) => {
                    // An outage ends the backup. Any other error fails only this partition.
                    probe_cluster_and_bucket(source, bucket, identity).await?;
                    Err(error.to_string())
                }
            };
            Ok::<_, BackupError>((key, outcome))
        });

        let mut outcomes =
            futures_util::stream::iter(Vec::from_iter(copies)).buffer_unordered(concurrency);
        while let Some(next) = outcomes.next().await {
            match next? {
                (key, Ok(saved)) => self.copies.extend(saved.map(|partition| (key, partition))),
                (key, Err(cause)) => drop(self.failures.insert(key, cause)),
            }
        }
        Ok(())
    }

    /// Builds the backup's index entry for a partition whose topic is not selected. The entry has
    /// no records, only the log end offset. A restore needs that offset, so that no group's
    /// committed offset lies beyond the end of the log.
    async fn offset_only_entry(
        &self,
        saved_partition: SavedPartition,
        snapshot: &OffsetSnapshot,
    ) -> SavedPartition {
        let end = match snapshot.offsets.get(&saved_partition.key()) {
            Some(offsets) => offsets.end,
            // A fetch beyond the log's end returns only its offset range.
            None => match self
                .client
                .fetch_batches(&saved_partition, i64::MAX, CopyOrigin::ThisRun)
                .await
            {
                Ok(log_range) => log_range.map_or(0, |response| response.end),
                Err(error) => {
                    return SavedPartition {
                        failure: Some(error.to_string()),
                        ..saved_partition
                    };
                }
            },
        };
        SavedPartition {
            end,
            ..saved_partition
        }
        .emptied()
    }

    /// Completes the backup by writing its index object, with an entry for each partition and the
    /// cluster metadata of `snapshot`.
    async fn store_index(&mut self, snapshot: OffsetSnapshot) -> Result<Backup, BackupError> {
        let mut partitions = Vec::new();
        for topic in snapshot.image.topics() {
            for (partition_index, _) in (0..).zip(&topic.partitions) {
                let key = (topic.id.0, partition_index);
                // A topic that is being restored has only a part of its records, so its copy is
                // incomplete.
                if snapshot.image.is_restoring(topic.id) {
                    self.failures.insert(key, RESTORE_UNFINISHED.to_owned());
                }
                partitions.push(if self.options.selection.includes(&topic.name) {
                    SavedPartition {
                        failure: self.failures.remove(&key),
                        ..self.last_copy(topic, partition_index)
                    }
                } else {
                    self.offset_only_entry(empty_saved_partition(topic, partition_index), &snapshot)
                        .await
                });
            }
        }

        let mut backup = Backup {
            cluster_id: snapshot.image.cluster_id().to_owned(),
            identity: self.cluster_identity,
            began_ms: self.began_ms,
            moment_ms: Some(snapshot.time_ms),
            selection: self.options.selection.clone(),
            vanished: snapshot.deleted_topics.into_iter().collect(),
            new_bytes: self.client.progress.bytes(),
            partitions,
            ..Backup::default()
        };
        backup.set_metadata(
            self.client.cluster.env(),
            &snapshot.image.to_records(),
            self.options.password.as_deref(),
        )?;
        backup.store(self.bucket, self.client.now_ms()).await?;
        Ok(backup)
    }
}

/// Checks that the cluster responds and that the bucket accepts writes. Called after one partition
/// has failed, to detect a general outage. Otherwise each remaining partition would wait for its
/// own timeout.
async fn probe_cluster_and_bucket(
    client: &ClusterClient<'_>,
    bucket: &Bucket,
    cluster_identity: Uuid,
) -> Result<(), BackupError> {
    client.fetch_image().await?;
    let bucket = bucket.with_retry_timeout(bucket.retry_timeout().min(DEFAULT_RETRY_TIMEOUT * 10));
    Ok(bucket
        .put_verified(&format!("{cluster_identity}/probe"), "probe".into())
        .await?)
}

fn is_compacted(image: &Image, topic: &TopicImage) -> bool {
    effective_setting(image, topic, "cleanup.policy", "log.cleanup.policy")
        .is_some_and(|policy| policy.contains("compact"))
}

/// The topic's value of `topic_key`, or else the cluster-wide value of `cluster_key`.
fn effective_setting<'a>(
    image: &'a Image,
    topic: &TopicImage,
    topic_key: &str,
    cluster_key: &str,
) -> Option<&'a str> {
    let topic_value = image
        .config(&ConfigResource::Topic(topic.name.to_string()))
        .and_then(|config| config.get(topic_key));
    topic_value
        .map(String::as_str)
        .or_else(|| image.shared_setting(cluster_key))
}

fn empty_saved_partition(topic: &TopicImage, partition: i32) -> SavedPartition {
    SavedPartition {
        topic: topic.name.to_string(),
        topic_id: topic.id.0,
        partition,
        ..SavedPartition::default()
    }
}
