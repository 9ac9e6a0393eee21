//! Uploads a partition's records from the exact offset at which the bucket's records end, wherever
//! this replica's segments end.
//!
//! The order is: objects, manifest, metadata. After a crash between them, the next leader stores
//! the same records again.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use archive::{Manifest, ManifestEntry, MissingPart, ObjectBuilder, RemotePartition};
use bucket::BucketError;
use bytes::Bytes;
use log::{FirstBatch, Log};
use metadata::{CrossingTransaction, PartitionImage, RemoteLogRange};
use records::{LeaderEpoch, Offset, batches};

use super::state::UploadBacklog;
use super::{MissingPrefix, TieringError, TieringJob, Tiers, manifest_prefix};

/// Objects in one commit. Other partitions are served after that.
const OBJECTS_PER_COMMIT: usize = 32;
/// How many of the newest [`RemoteLogRange::loss_boundaries`], the leader epochs that may have
/// begun after a truncation, are retained.
const TRUNCATION_EPOCHS_MAX: usize = 64;
/// The least pause between two listings for a hole in a manifest.
const LISTING_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Health reports uploads that wait for a replica once this many bytes have piled up.
const BLOCKED_UPLOAD_BYTES_MAX: u64 = 1 << 30;
/// As the least size of a rebuilt manifest: use whatever objects are left, however few.
const ANY_SIZE: u64 = 0;

/// What the manifest and the metadata record about an uploaded object.
struct ObjectSummary {
    entry: ManifestEntry,
    /// The leader epochs in it, each with its first offset.
    epochs: Vec<(LeaderEpoch, Offset)>,
    /// Its transactional producers, each with the transaction that goes on after it.
    transactions: Vec<(i64, Option<CrossingTransaction>)>,
}

impl Tiers {
    /// Measures which records of a partition wait for their upload to tiered storage, and stores
    /// that as the job's backlog. Those are the stable records of closed segments. It opens no log
    /// that had nothing waiting and has not changed since.
    pub(super) async fn measure_backlog(&self, job: &mut TieringJob) -> Result<(), TieringError> {
        let uploaded_end = job.partition.remote_log().map(|remote_log| remote_log.end);
        let previous = std::mem::take(&mut job.state.backlog);
        match job.partition.closed_log_offsets() {
            Some((start, end)) if start == end => return Ok(()),
            Some((_, end))
                if (previous.empty_at, previous.uploaded_end) == (Some(end), uploaded_end) =>
            {
                job.state.backlog = previous;
                return Ok(());
            }
            _ => {}
        }

        let observer = self.observer.clone();
        let measurement = self.with_log(job, move |partition, log| {
            let from = uploaded_end.map_or(log.log_start(), Offset);
            let high_watermark = partition.high_watermark();
            let last_stable = log.last_stable_offset(high_watermark);

            // The active segment counts too once the local retention has passed it.
            let closed_end = log
                .active_base_offset()
                .max(log.preview_retention(last_stable)?.0);
            // Delayed records that still wait are not uploaded. After a recovery they could be only
            // in the bucket, where the scheduler of delays does not find them.
            let limit = last_stable.min(observer.upload_limit(partition, log)?);
            let empty_backlog = UploadBacklog {
                uploaded_end,
                local_bytes: log.size_of_segments(from..Offset::MAX),
                ..UploadBacklog::default()
            };
            Ok(
                if from < closed_end
                    && log
                        .config()
                        .tiering
                        .is_some_and(|tiering| tiering.is_uploading)
                {
                    UploadBacklog {
                        end: closed_end.min(limit),
                        bytes: log.size_of_segments(from..closed_end),
                        ..empty_backlog
                    }
                } else {
                    UploadBacklog {
                        empty_at: Some(high_watermark),
                        ..empty_backlog
                    }
                },
            )
        });

        job.state.backlog = measurement.await?;
        // A topic with delayed delivery uploads nothing while a replica is out of sync. That
        // replica may have a delayed record, and lack the later copy with which it was rescheduled
        // or delivered. If a recovery made it the leader, its log would continue after the uploaded
        // records, and the scheduler of delays would not find that record.
        let image = self.node().image();
        let partition_image = image
            .topic_by_id(job.leader_partition.topic)
            .and_then(|topic| topic.partition(job.leader_partition.partition));

        if job.partition.delays_delivery()
            && !partition_image.is_some_and(PartitionImage::is_fully_in_sync)
        {
            job.state.backlog.end = Offset::ZERO;
            if job.state.backlog.bytes >= BLOCKED_UPLOAD_BYTES_MAX {
                return Err(TieringError::WaitingForReplicas);
            }
        }
        Ok(())
    }

    /// Rebuilds a partition's manifest (the list of its objects in the bucket) if it is lost or has
    /// a hole. Also if the local log starts after the uploads that the metadata knows, which has
    /// then forgotten some, as after `cluster recover`.
    pub(super) async fn repair_manifest(
        &self,
        job: &mut TieringJob,
        prefix: &RemotePartition,
    ) -> Result<(), TieringError> {
        let local_start = job.partition.local_start().0;
        let remote = job.partition.remote_log();
        let missing_part = remote
            .as_deref()
            .and_then(|remote_log| self.take_missing_part(remote_log));
        let now = self.node().env.clock.monotonic();
        match remote.as_deref() {
            Some(remote)
                if missing_part == Some(MissingPart::Manifest) || remote.end < local_start =>
            {
                self.rebuild_manifest(job, prefix, Some(remote), ANY_SIZE)
                    .await
            }
            // The manifest has a hole. Rebuild it now and then, because somebody may have put the
            // object back. The result counts only if it has more bytes.
            Some(remote)
                if missing_part == Some(MissingPart::Entry) && now >= job.state.next_listing =>
            {
                let result = self
                    .rebuild_manifest(job, prefix, Some(remote), remote.bytes + 1)
                    .await;
                let finished_at = self.node().env.clock.monotonic();
                // Listing takes at most a twentieth of the time.
                job.state.next_listing =
                    finished_at + LISTING_INTERVAL_MIN.max(finished_at.saturating_sub(now) * 20);
                result
            }
            None if local_start > 0 => self.rebuild_manifest(job, prefix, None, ANY_SIZE).await,
            _ => Ok(()),
        }
    }

    /// In a read-only copy of a cluster: rebuilds a partition's manifest (the list of its objects)
    /// if the original has deleted it. The result is only cached, because this cluster must not
    /// write to the bucket.
    pub(super) async fn repair_manifest_in_memory(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
    ) -> Result<(), TieringError> {
        if let Some(remote_log) = job.partition.remote_log()
            && let Some(manifest_name) = &remote_log.manifest
            && self.take_missing_part(&remote_log) == Some(MissingPart::Manifest)
        {
            prefix.cache_manifest(
                manifest_name,
                Arc::new(
                    self.manifest_from_listing(prefix, Some(&remote_log), remote_log.end)
                        .await?,
                ),
            );
        }
        Ok(())
    }

    /// What consumers have found missing in the bucket of a partition's current manifest or its
    /// objects; `None` if nothing. The loss of a manifest is forgotten by this call, so the caller
    /// has to rebuild it.
    fn take_missing_part(&self, remote_log: &RemoteLogRange) -> Option<MissingPart> {
        let mut missing_part = None;
        // The closure returns whether to keep the loss on record.
        self.replicas
            .downloads
            .retain_read_failures(|prefix, loss| {
                if manifest_prefix(remote_log) != Some(prefix) {
                    return true;
                }
                // A slow consumer may have requested a manifest that a newer one has replaced.
                let is_current = Some(&loss.manifest) == remote_log.manifest.as_ref();
                missing_part = is_current.then_some(loss.missing);
                loss.missing != MissingPart::Manifest
            });
        missing_part
    }

    /// Builds a partition's manifest up to the offset `end` from the names of the objects in the
    /// bucket. Prefers a chain of objects whose size matches `remote`, the state in the metadata,
    /// because that leaves out the uploads of a clone.
    async fn manifest_from_listing(
        &self,
        prefix: &RemotePartition,
        remote: Option<&RemoteLogRange>,
        end: i64,
    ) -> Result<Manifest, BucketError> {
        let offsets = remote.map_or(0, |remote_log| remote_log.start)..end;
        let now_ms = self.node().env.clock.wall_ms();
        if let Some(remote) = remote.filter(|remote_log| remote_log.end == end)
            && let Some(manifest) = prefix
                .rebuild_exact(offsets.clone(), remote.bytes, now_ms)
                .await?
        {
            return Ok(manifest);
        }
        prefix.rebuild(offsets, now_ms).await
    }

    /// Rebuilds a partition's manifest (the list of its objects in the bucket) from the names of
    /// the objects, and commits it to the metadata. `remote` is what the metadata says so far.
    /// Changes nothing if the objects have less than `bytes_min` in all.
    #[env::boxed]
    async fn rebuild_manifest(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
        remote: Option<&RemoteLogRange>,
        bytes_min: u64,
    ) -> Result<(), TieringError> {
        // Only the objects up to this offset are sure to belong to the history of this replica.
        let end = job
            .partition
            .local_start()
            .0
            .max(remote.map_or(0, |remote_log| remote_log.end));
        let mut manifest = self.manifest_from_listing(prefix, remote, end).await?;
        if prefix.size_from(&manifest, i64::MIN).await? < bytes_min {
            return Ok(());
        }

        // The last epoch and the open transactions are known only if the end offset stays the same.
        let new_remote = match (remote, manifest.objects.first()) {
            (Some(remote), _) => RemoteLogRange {
                end,
                last_epoch: if end == remote.end {
                    remote.last_epoch
                } else {
                    None
                },
                crossing_transactions: if end == remote.end {
                    remote.crossing_transactions.clone()
                } else {
                    Vec::new()
                },
                ..remote.clone()
            },
            (None, Some(first_object)) => RemoteLogRange {
                end,
                ..RemoteLogRange::empty(0, Offset(first_object.first))
            },
            // The topic had lost its oldest records before it was tiered.
            (None, None) => {
                return self
                    .commit_remote_state(job, None, RemoteLogRange::empty(0, Offset(end)))
                    .await;
            }
        };
        let id = job.partition.id();
        tracing::warn!(topic = %id.topic, partition = id.index, objects = manifest.objects.len(), "rebuilt the list of the records in the bucket");
        self.publish_manifest(job, prefix, &mut manifest, remote, new_remote)
            .await
    }

    /// Uploads the oldest records of a partition that wait for tiered storage, up to
    /// `OBJECTS_PER_COMMIT` objects. Then commits a manifest with the new objects, also if a later
    /// one has failed. Returns whether more records wait.
    pub(super) async fn upload_backlog(
        &self,
        job: &mut TieringJob,
        prefix: &RemotePartition,
    ) -> Result<bool, TieringError> {
        let local_start = job.partition.local_start();
        let remote = job.partition.remote_log();
        let mut new_remote = remote
            .as_deref()
            .cloned()
            .unwrap_or_else(|| RemoteLogRange::empty(0, local_start));
        let offsets = Offset(new_remote.end)..job.state.backlog.end;
        if offsets.is_empty() {
            return Ok(false);
        }

        let mut manifest = match self.load_manifest(job, prefix, remote.as_deref()).await? {
            Some(manifest) => (*manifest).clone(),
            None => Manifest::default(),
        };

        let object_epoch = epoch_for_object_names(job, prefix, &new_remote).await?;
        let (objects, upload_result) = self
            .upload_objects(job, prefix, offsets.clone(), object_epoch)
            .await;
        let object_count = objects.len();
        let image = self.node().image();
        let loss_history = image
            .topic_by_id(job.leader_partition.topic)
            .and_then(|topic| topic.partition(job.leader_partition.partition))
            .map(|partition| &partition.election_state);

        for ObjectSummary {
            entry,
            epochs,
            transactions,
        } in objects
        {
            // The metadata lists the transactions that are open at the end of the uploaded records.
            for (producer, open_transaction) in transactions {
                new_remote
                    .crossing_transactions
                    .retain(|transaction| transaction.producer != producer);
                new_remote.crossing_transactions.extend(open_transaction);
            }

            // It also lists the leader epochs that may have begun after a truncation, with their
            // first offsets.
            for (epoch, first_offset) in epochs {
                let previous_epoch = new_remote.last_epoch.replace(epoch.0).unwrap_or(-1);
                if previous_epoch < epoch.0
                    && loss_history.is_some_and(|history| {
                        history.may_be_truncated_after(LeaderEpoch(previous_epoch.max(0)))
                    })
                {
                    new_remote.loss_boundaries.push((epoch.0, first_offset.0));
                }
            }

            new_remote.end = entry.end;
            manifest.objects.push(entry);
        }

        new_remote.loss_boundaries.drain(
            ..new_remote
                .loss_boundaries
                .len()
                .saturating_sub(TRUNCATION_EPOCHS_MAX),
        );
        let has_more = object_count == OBJECTS_PER_COMMIT && new_remote.end < offsets.end.0;
        if object_count > 0 {
            self.publish_manifest(job, prefix, &mut manifest, remote.as_deref(), new_remote)
                .await?;
        }
        upload_result.map(|()| has_more)
    }

    /// Reads the manifest, which lists a partition's objects in the bucket. `uploaded` is what the
    /// metadata says about those objects. Returns `None` if it names no manifest.
    ///
    /// If the manifest is missing or damaged, rebuilds it and still fails, so that the next attempt
    /// starts from the new metadata.
    pub(super) async fn load_manifest(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
        uploaded: Option<&RemoteLogRange>,
    ) -> Result<Option<Arc<Manifest>>, TieringError> {
        let Some((name, start)) =
            uploaded.and_then(|remote_log| Some((remote_log.manifest.as_ref()?, remote_log.start)))
        else {
            return Ok(None);
        };
        let read_manifest = async {
            let manifest = prefix.get_manifest(name).await?;
            // Check that the first page is readable too, because each commit needs it.
            let any_timestamp = i64::MIN;
            prefix
                .find_entry(&manifest, start, any_timestamp)
                .await
                .map(|_| manifest)
        };
        match read_manifest.await {
            Err(error @ (BucketError::Missing(_) | BucketError::Damaged(_))) => {
                self.rebuild_manifest(job, prefix, uploaded, ANY_SIZE)
                    .await?;
                Err(TieringError::Transient(error.to_string()))
            }
            result => Ok(Some(result?)),
        }
    }

    /// Stores `manifest`, the list of a partition's objects, in the bucket as the next revision.
    /// Then commits it to the metadata with the offsets of `new_remote`, provided that `previous`
    /// is still the state there.
    async fn publish_manifest(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
        manifest: &mut Manifest,
        previous: Option<&RemoteLogRange>,
        new_remote: RemoteLogRange,
    ) -> Result<(), TieringError> {
        manifest.drop_below(new_remote.start);
        let revision = new_remote.revision + 1;
        let name = prefix.put_manifest(manifest, revision).await?;
        // `i64::MIN` accepts an object with any timestamp.
        let oldest = prefix
            .find_entry(manifest, new_remote.start, i64::MIN)
            .await?
            .map(|object| (object.retention_timestamp_ms(), object.bytes));
        let bytes = prefix.size_from(manifest, new_remote.start).await?;

        // If the last object is lost, it may have had the latest timestamp. Retain that, so that a
        // search for it reaches the hole.
        let has_last_object = new_remote.end == new_remote.start
            || prefix
                .find_entry(manifest, new_remote.end - 1, i64::MIN)
                .await?
                .is_some();
        let max_timestamp = manifest.max_timestamp().max(if has_last_object {
            -1
        } else {
            new_remote.max_timestamp
        });

        // Check the cluster's marker object again: if the bucket is a directory that was unmounted
        // meanwhile, the objects went to the wrong disk.
        if let Some(bucket) = self.replicas.downloads.bucket() {
            self.verify_cluster_prefix(bucket, MissingPrefix::Ignore)
                .await?;
        }

        self.commit_remote_state(
            job,
            previous,
            RemoteLogRange {
                revision,
                manifest: Some(name.into()),
                bytes,
                oldest,
                max_timestamp,
                ..new_remote
            },
        )
        .await
    }

    /// Packs the records at `offsets` into objects and uploads them concurrently, at the configured
    /// rate. `epoch` goes into their names. Returns the objects before the first failure, and that
    /// failure.
    async fn upload_objects(
        &self,
        job: &TieringJob,
        prefix: &RemotePartition,
        mut offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> (Vec<ObjectSummary>, Result<(), TieringError>) {
        let env = &self.node().env;
        let mut uploads = Vec::new();
        let mut result = Ok(());
        let has_failed = Arc::new(AtomicBool::new(false));
        while !offsets.is_empty() && uploads.len() < OBJECTS_PER_COMMIT {
            let permit = self.upload_permits.clone().acquire_owned().await;
            if has_failed.load(Ordering::Relaxed) {
                break;
            }

            let start_time = env.clock.monotonic();
            let remaining = offsets.clone();
            let now_ms = env.clock.wall_ms();
            let (object, content) = match self
                .with_log(job, move |_, log| {
                    build_object(log, remaining, epoch, now_ms)
                })
                .await
            {
                Ok(Some(object)) => object,
                // These records were deleted meanwhile.
                Err(_) if job.partition.local_start() > offsets.start => break,
                other => {
                    result = other.map(drop);
                    break;
                }
            };

            let entry = &object.entry;
            offsets.start = Offset(entry.end);
            let now = env.clock.monotonic();
            // Pause for the disk's budget for background work, or for the upload rate, whichever is
            // longer.
            let pause = job.partition.storage().dir.disk_budget().longest_pause(
                entry.bytes,
                now.saturating_sub(start_time),
                now,
            );
            let pause = pause.max(self.throttle_upload(entry.bytes, now));

            let prefix = prefix.clone();
            let has_failed = has_failed.clone();
            uploads.push(env::spawn(async move {
                let _permit = permit;
                let result = prefix.put_object(&object.entry, content).await;
                has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
                result.map(|()| object)
            }));
            env::clock::sleep(pause).await;
        }

        let mut uploaded = Vec::new();
        for upload in uploads {
            match upload.await {
                Ok(Ok(uploaded_object)) => uploaded.push(uploaded_object),
                Ok(Err(error)) => return (uploaded, Err(error.into())),
                Err(error) => return (uploaded, Err(TieringError::Transient(error.to_string()))),
            }
        }
        (uploaded, result)
    }

    /// Counts an upload of `bytes` against the rate of all partitions, and returns the pause that
    /// keeps them at that rate.
    fn throttle_upload(&self, bytes: u64, now: Duration) -> Duration {
        let bytes_per_second = self.node().config().remote.upload_rate;
        let mut throttled_until = self.throttled_until.lock();
        *throttled_until = now.max(*throttled_until)
            + Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second);
        *throttled_until - now
    }
}

/// The epoch to put in the names of the objects that this leader uploads. It is usually the leader
/// epoch. But rebuilding a lost manifest prefers the objects with the highest epoch, and a data
/// directory that was rolled back uses its leader epochs again. So this has to be higher than that
/// of any upload which the metadata has forgotten. Lists the bucket only on the first call.
async fn epoch_for_object_names(
    job: &mut TieringJob,
    prefix: &RemotePartition,
    remote_log: &RemoteLogRange,
) -> Result<LeaderEpoch, TieringError> {
    if job.state.object_epoch_min.is_none() {
        let manifests = prefix.manifests_since(remote_log.revision).await?;
        // The next revision may be that of a leader which has died before its commit.
        if manifests
            .iter()
            .any(|(_, revision, _)| *revision > remote_log.revision + 1)
        {
            let id = job.partition.id();
            tracing::warn!(topic = %id.topic, partition = id.index, "the bucket has uploads that the cluster has forgotten, as after a rollback; new records take their offsets");
        }
        let epochs_min = manifests.iter().map(|(name, _, epoch)| {
            let is_committed = remote_log.manifest.as_deref() == Some(name);
            if is_committed {
                *epoch
            } else {
                epoch.saturating_add(1)
            }
        });
        job.state.object_epoch_min = Some(epochs_min.max().unwrap_or(0));
    }
    Ok(LeaderEpoch(
        job.leader_partition
            .leader_epoch
            .max(job.state.object_epoch_min.unwrap_or(0)),
    ))
}

/// Builds one object for tiered storage from the first batches at `offsets`. Returns what the
/// manifest and the metadata need to know of it, and its content. `None` if no batch ends among the
/// offsets. `epoch` goes into the object's name.
fn build_object(
    log: &Log,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
    now_ms: i64,
) -> Result<Option<(ObjectSummary, Bytes)>, Box<dyn std::error::Error + Send + Sync>> {
    if log.may_have_missed_markers() {
        return Err("damaged records may have ended a transaction".into());
    }

    let mut draft = ObjectBuilder::starting_at(offsets.start);
    loop {
        let remaining = draft.offsets().end..offsets.end;
        let is_first_read = draft.offsets().is_empty();
        let first_batch = if is_first_read {
            FirstBatch::AnySize
        } else {
            FirstBatch::WithinLimit
        };
        let slice = match log.read_with(
            remaining.start,
            remaining.end,
            draft.free_bytes(),
            first_batch,
        ) {
            // After a read error, the records before it still get their object.
            Err(_) if !is_first_read => None,
            slice => Some(slice?),
        };
        let Some(slice) = slice.filter(|slice| !slice.is_empty()) else {
            break;
        };
        let end = draft.offsets().end;

        draft.reserve(slice.regions.iter().map(|region| region.len).sum());
        for region in &slice.regions {
            batches(&region.load()?).try_for_each(|batch| draft.add(&batch?))?;
        }

        if draft.offsets().end != slice.next_offset || slice.next_offset == end {
            return Err(format!("the batches from offset {end} on have wrong offsets").into());
        }
    }

    let object_offsets = draft.offsets();
    let epochs = std::mem::take(&mut draft.epochs);
    if object_offsets.is_empty() {
        return Ok(None);
    }

    let aborted = log.aborted_transactions(object_offsets.start, object_offsets.end)?;
    let transactions =
        Vec::from_iter(draft.transactions.iter().map(|(producer_id, open_epoch)| {
            // A transaction that is open at the end of the object is committed, unless it is
            // aborted at a later offset.
            let is_committed = !aborted.iter().any(|transaction| {
                transaction.producer_id == *producer_id
                    && transaction.marker_offset >= object_offsets.end
            });
            (
                producer_id.0,
                open_epoch.map(|epoch| CrossingTransaction {
                    producer: producer_id.0,
                    epoch: epoch.0,
                    is_committed,
                }),
            )
        }));
    let (entry, content) = draft.finish(&aborted, epoch, now_ms);
    Ok(Some((
        ObjectSummary {
            entry,
            epochs,
            transactions,
        },
        content,
    )))
}
