//! Uploads a partition's records from the exact offset at which the bucket's records end, wherever this replica's segments end.
//!
//! The order is: objects, manifest, metadata. After a crash between them, the next leader stores the same records again.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use archive::{Draft, Entry, Folder, Manifest, MissingPart};
use bucket::BucketError;
use bytes::Bytes;
use log::Log;
use metadata::{CrossingTransaction, PartitionImage, Remote};
use records::{LeaderEpoch, Offset, batches};

use super::notes::Backlog;
use super::{Job, RoundError, Tiers, folder_name};

/// Objects in one commit. Other partitions get their turn after that.
const OBJECTS_PER_COMMIT: usize = 32;
/// How many of the newest [`Remote::cuts`] are retained.
const CUTS_MAX: usize = 64;
/// The least pause between two listings for a hole in a manifest.
const LISTING_PAUSE: Duration = Duration::from_secs(10);
/// Health reports uploads that wait for a replica once this many bytes have piled up.
const HELD_BYTES_MAX: u64 = 1 << 30;

/// What the manifest and the metadata record about an uploaded object.
struct PackedObject {
    entry: Entry,
    epochs: Vec<(LeaderEpoch, Offset)>,
    /// Its transactional producers, each with the transaction that goes on after it.
    transactions: Vec<(i64, Option<CrossingTransaction>)>,
}

impl Tiers {
    /// Measures which records of a partition wait for their upload, into the job's backlog. It opens no log that had nothing waiting
    /// and has not changed since.
    pub(super) async fn measure(&self, job: &mut Job) -> Result<(), RoundError> {
        let uploaded = job.partition.remote().map(|it| it.end);
        let known = std::mem::take(&mut job.notes.backlog);
        match job.partition.at_rest() {
            Some((start, end)) if start == end => return Ok(()),
            Some((_, end)) if (known.empty_at, known.uploaded) == (Some(end), uploaded) => {
                job.notes.backlog = known;
                return Ok(());
            }
            _ => {}
        }

        let observer = self.observer.clone();
        let measuring = self.with_log(job, move |partition, log| {
            let from = uploaded.map_or(log.log_start(), Offset);
            let high_watermark = partition.high_watermark();
            let stable = log.last_stable(high_watermark);

            // The active segment counts too once the local retention has passed it.
            let closed = log.active_segment().max(log.expired(stable)?.0);
            // Delayed records that still wait are not uploaded. After a recovery they could be only in the bucket, where no schedule
            // finds them.
            let limit = stable.min(observer.upload_limit(partition, log)?);
            let empty = Backlog {
                uploaded,
                local_bytes: log.size_of_segments(from..Offset::MAX),
                ..Backlog::default()
            };
            Ok(if from < closed && log.config().tiering.is_some_and(|it| it.is_uploading) {
                Backlog {
                    end: closed.min(limit),
                    bytes: log.size_of_segments(from..closed),
                    ..empty
                }
            } else {
                Backlog { empty_at: Some(high_watermark), ..empty }
            })
        });

        job.notes.backlog = measuring.await?;
        // A replica that is behind may have a delayed record, and lack the copy that was moved or delivered. If a recovery
        // made it the leader, it would continue after the bucket, where no schedule finds that record.
        let image = self.node().image();
        let known = image.topic_by_id(job.led.topic).and_then(|it| it.partition(job.led.partition));

        if job.partition.delays_delivery() && !known.is_some_and(PartitionImage::is_whole) {
            job.notes.backlog.end = Offset::ZERO;
            if job.notes.backlog.bytes >= HELD_BYTES_MAX {
                return Err(RoundError::Held);
            }
        }
        Ok(())
    }

    /// Rebuilds the manifest if it is lost, or if the metadata has forgotten an upload, as after `cluster recover`.
    pub(super) async fn repair(&self, job: &mut Job, folder: &Folder) -> Result<(), RoundError> {
        let local_start = job.partition.local_start().0;
        let known = job.partition.remote();
        let lack = known.as_deref().and_then(|it| self.take_lack(it));
        let now = self.node().env.clock.monotonic();
        match known.as_deref() {
            Some(known) if lack == Some(MissingPart::List) || known.end < local_start => {
                self.rebuild(job, folder, Some(known), 0).await
            }
            // The manifest has a hole. Rebuild it now and then, because somebody may have put the object back.
            Some(known) if lack == Some(MissingPart::Entry) && now >= job.notes.next_listing => {
                let outcome = self.rebuild(job, folder, Some(known), known.bytes + 1).await;
                let end = self.node().env.clock.monotonic();
                job.notes.next_listing = end + LISTING_PAUSE.max(end.saturating_sub(now) * 20);
                outcome
            }
            None if local_start > 0 => self.rebuild(job, folder, None, 0).await,
            _ => Ok(()),
        }
    }

    /// A read-only copy of a cluster rebuilds a manifest that the original has deleted, and stores it nowhere.
    pub(super) async fn repair_in_memory(
        &self,
        job: &Job,
        folder: &Folder,
    ) -> Result<(), RoundError> {
        if let Some(known) = job.partition.remote()
            && let Some(name) = &known.manifest
            && self.take_lack(&known) == Some(MissingPart::List)
        {
            folder.remember(
                name,
                Arc::new(self.list_objects(folder, Some(&known), known.end).await?),
            );
        }
        Ok(())
    }

    /// What readers have found missing of a partition's current manifest or its objects. The loss of a manifest is reported only once,
    /// so the caller has to rebuild it.
    fn take_lack(&self, known: &Remote) -> Option<MissingPart> {
        let mut lack = None;
        self.replicas.downloads.review_losses(|name, loss| {
            if folder_name(known) != Some(name) {
                return true;
            }
            // A slow reader may have asked for a manifest that a newer one has replaced.
            let is_current = Some(&loss.manifest) == known.manifest.as_ref();
            lack = is_current.then_some(loss.lack);
            loss.lack != MissingPart::List
        });
        lack
    }

    /// Builds a manifest up to the offset `end` from the names of the objects in the bucket.
    async fn list_objects(
        &self,
        folder: &Folder,
        known: Option<&Remote>,
        end: i64,
    ) -> Result<Manifest, BucketError> {
        let offsets = known.map_or(0, |it| it.start)..end;
        let now_ms = self.node().env.clock.wall_ms();
        if let Some(known) = known.filter(|it| it.end == end)
            && let Some(manifest) = folder.retrace(offsets.clone(), known.bytes, now_ms).await?
        {
            return Ok(manifest);
        }
        folder.rebuild(offsets, now_ms).await
    }

    /// Rebuilds the manifest from the names of the objects, and commits it. Changes nothing if the objects have less than `bytes_min`
    /// in all.
    #[env::boxed]
    async fn rebuild(
        &self,
        job: &Job,
        folder: &Folder,
        known: Option<&Remote>,
        bytes_min: u64,
    ) -> Result<(), RoundError> {
        // Only the objects up to this offset are sure to belong to the history of this replica.
        let end = job.partition.local_start().0.max(known.map_or(0, |it| it.end));
        let mut manifest = self.list_objects(folder, known, end).await?;
        if folder.size_from(&manifest, i64::MIN).await? < bytes_min {
            return Ok(());
        }

        let next = match (known, manifest.objects.first()) {
            (Some(known), _) => Remote {
                end,
                last_epoch: if end == known.end { known.last_epoch } else { None },
                crossing: if end == known.end { known.crossing.clone() } else { Vec::new() },
                ..known.clone()
            },
            (None, Some(first)) => Remote { end, ..Remote::empty(0, Offset(first.first)) },
            // The topic had lost its oldest records before it was tiered.
            (None, None) => return self.commit(job, None, Remote::empty(0, Offset(end))).await,
        };
        let id = job.partition.id();
        tracing::warn!(topic = %id.topic, partition = id.index, objects = manifest.objects.len(), "rebuilt the list of the records in the bucket");
        self.publish(job, folder, &mut manifest, known, next).await
    }

    /// Uploads the beginning of the backlog. Returns whether more of it is left.
    pub(super) async fn upload(&self, job: &mut Job, folder: &Folder) -> Result<bool, RoundError> {
        let local_start = job.partition.local_start();
        let known = job.partition.remote();
        let mut next = known.as_deref().cloned().unwrap_or_else(|| Remote::empty(0, local_start));
        let offsets = Offset(next.end)..job.notes.backlog.end;
        if offsets.is_empty() {
            return Ok(false);
        }

        let mut manifest = match self.manifest(job, folder, known.as_deref()).await? {
            Some(manifest) => (*manifest).clone(),
            None => Manifest::default(),
        };

        let rank = rank(job, folder, &next).await?;
        let (stored, outcome) = self.store(job, folder, offsets.clone(), rank).await;
        let count = stored.len();
        let image = self.node().image();
        let safety = image
            .topic_by_id(job.led.topic)
            .and_then(|it| it.partition(job.led.partition))
            .map(|it| &it.safety);

        for PackedObject { entry, epochs, transactions } in stored {
            for (producer, crossing) in transactions {
                next.crossing.retain(|it| it.producer != producer);
                next.crossing.extend(crossing);
            }

            for (epoch, first) in epochs {
                let before = next.last_epoch.replace(epoch.0).unwrap_or(-1);
                if before < epoch.0
                    && safety.is_some_and(|it| it.may_be_cut_after(LeaderEpoch(before.max(0))))
                {
                    next.cuts.push((epoch.0, first.0));
                }
            }

            next.end = entry.end;
            manifest.objects.push(entry);
        }

        next.cuts.drain(..next.cuts.len().saturating_sub(CUTS_MAX));
        let has_more = count == OBJECTS_PER_COMMIT && next.end < offsets.end.0;
        if count > 0 {
            self.publish(job, folder, &mut manifest, known.as_deref(), next).await?;
        }
        outcome.map(|()| has_more)
    }

    /// Reads the manifest, which lists a partition's objects in the bucket. `uploaded` is what the metadata says about those objects.
    /// Returns `None` if it names no manifest.
    ///
    /// If the manifest is missing or damaged, rebuilds it and still fails, so that the next attempt starts from the new metadata.
    pub(super) async fn manifest(
        &self,
        job: &Job,
        folder: &Folder,
        uploaded: Option<&Remote>,
    ) -> Result<Option<Arc<Manifest>>, RoundError> {
        let Some((name, start)) = uploaded.and_then(|it| Some((it.manifest.as_ref()?, it.start)))
        else {
            return Ok(None);
        };
        let reading = async {
            let manifest = folder.manifest(name).await?;
            // Check that the first page is readable too, because each commit needs it.
            let any_timestamp = i64::MIN;
            folder.find(&manifest, start, any_timestamp).await.map(|_| manifest)
        };
        match reading.await {
            Err(error @ (BucketError::Missing(_) | BucketError::Damaged(_))) => {
                // Rebuild from whatever objects are left, however few.
                let bytes_min = 0;
                self.rebuild(job, folder, uploaded, bytes_min).await?;
                Err(RoundError::Transient(error.to_string()))
            }
            outcome => Ok(Some(outcome?)),
        }
    }

    /// Stores a manifest, and commits it with the offsets of `next`.
    async fn publish(
        &self,
        job: &Job,
        folder: &Folder,
        manifest: &mut Manifest,
        known: Option<&Remote>,
        next: Remote,
    ) -> Result<(), RoundError> {
        manifest.drop_below(next.start);
        let revision = next.revision + 1;
        let name = folder.put_manifest(manifest, revision).await?;
        let oldest =
            folder.find(manifest, next.start, i64::MIN).await?.map(|it| (it.newest_ms(), it.bytes));
        let bytes = folder.size_from(manifest, next.start).await?;

        // If the last object is lost, it may have had the latest timestamp. Retain that, so that a search for it reaches the hole.
        let is_whole = next.end == next.start
            || folder.find(manifest, next.end - 1, i64::MIN).await?.is_some();
        let max_timestamp =
            manifest.max_timestamp().max(if is_whole { -1 } else { next.max_timestamp });

        // Check the marker again: if the bucket is a directory that was unmounted meanwhile, the objects went to the wrong place.
        if let Some(bucket) = self.replicas.downloads.bucket() {
            let may_create = false;
            self.cluster_folder(bucket, may_create).await?;
        }

        self.commit(
            job,
            known,
            Remote { revision, manifest: Some(name.into()), bytes, oldest, max_timestamp, ..next },
        )
        .await
    }

    /// Packs `offsets` into objects and uploads them concurrently, at the configured rate. Returns the objects before the first
    /// failure, and that failure.
    async fn store(
        &self,
        job: &Job,
        folder: &Folder,
        mut offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> (Vec<PackedObject>, Result<(), RoundError>) {
        let env = &self.node().env;
        let mut uploads = Vec::new();
        let mut outcome = Ok(());
        let has_failed = Arc::new(AtomicBool::new(false));
        while !offsets.is_empty() && uploads.len() < OBJECTS_PER_COMMIT {
            let permit = self.uploads.clone().acquire_owned().await;
            if has_failed.load(Ordering::Relaxed) {
                break;
            }

            let began = env.clock.monotonic();
            let rest = offsets.clone();
            let now_ms = env.clock.wall_ms();
            let (packed, content) =
                match self.with_log(job, move |_, log| pack(log, rest, epoch, now_ms)).await {
                    Ok(Some(packed)) => packed,
                    // A trim has passed these records meanwhile.
                    Err(_) if job.partition.local_start() > offsets.start => break,
                    other => {
                        outcome = other.map(drop);
                        break;
                    }
                };

            let entry = &packed.entry;
            offsets.start = Offset(entry.end);
            let now = env.clock.monotonic();
            let pause = job.partition.storage().dir.budget().longest_pause(
                entry.bytes,
                now.saturating_sub(began),
                now,
            );
            let pause = pause.max(self.charge(entry.bytes, now));

            let folder = folder.clone();
            let has_failed = has_failed.clone();
            uploads.push(env::spawn(async move {
                let _permit = permit;
                let outcome = folder.put(&packed.entry, content).await;
                has_failed.fetch_or(outcome.is_err(), Ordering::Relaxed);
                outcome.map(|()| packed)
            }));
            env::clock::sleep(pause).await;
        }

        let mut stored = Vec::new();
        for upload in uploads {
            match upload.await {
                Ok(Ok(done)) => stored.push(done),
                Ok(Err(error)) => return (stored, Err(error.into())),
                Err(error) => return (stored, Err(RoundError::Transient(error.to_string()))),
            }
        }
        (stored, outcome)
    }

    /// Counts an upload of `bytes` against the rate of all partitions, and returns the pause that keeps them at that rate.
    fn charge(&self, bytes: u64, now: Duration) -> Duration {
        let rate = self.node().config().remote.upload_rate;
        let mut paid_until = self.paid_until.lock();
        *paid_until =
            now.max(*paid_until) + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        *paid_until - now
    }
}

/// The epoch to put in the names of this leader's objects. A rebuild prefers the objects with the highest epoch. A data directory that
/// was rolled back uses its leader epochs again, so this has to be higher than that of the uploads which it has forgotten.
async fn rank(job: &mut Job, folder: &Folder, known: &Remote) -> Result<LeaderEpoch, RoundError> {
    if job.notes.rank.is_none() {
        let found = folder.newest_from(known.revision).await?;
        // The next revision may be that of a leader which has died before its commit.
        if found.iter().any(|(_, revision, _)| *revision > known.revision + 1) {
            let id = job.partition.id();
            tracing::warn!(topic = %id.topic, partition = id.index, "the bucket has uploads that the cluster has forgotten, as after a rollback; new records take their offsets");
        }
        let ranks = found.iter().map(|(name, _, epoch)| {
            epoch.saturating_add((known.manifest.as_deref() != Some(name)).into())
        });
        job.notes.rank = Some(ranks.max().unwrap_or(0));
    }
    Ok(LeaderEpoch(job.led.leader_epoch.max(job.notes.rank.unwrap_or(0))))
}

/// Fills one object from the beginning of `offsets`. `None` if no batch ends among them.
fn pack(
    log: &Log,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
    now_ms: i64,
) -> Result<Option<(PackedObject, Bytes)>, Box<dyn std::error::Error + Send + Sync>> {
    if log.doubts_transactions() {
        return Err("damaged records may have ended a transaction".into());
    }

    let mut draft = Draft::at(offsets.start);
    loop {
        let rest = draft.offsets().end..offsets.end;
        let is_first = draft.offsets().is_empty();
        let slice = match log.read(rest.start, rest.end, draft.room(), is_first) {
            // After a read error, the records before it still get their object.
            Err(_) if !is_first => None,
            slice => Some(slice?),
        };
        let (Some(slice), end) = (slice.filter(|it| !it.is_empty()), draft.offsets().end) else {
            break;
        };

        draft.reserve(slice.regions.iter().map(|it| it.len).sum());
        for region in &slice.regions {
            batches(&region.load()?).try_for_each(|batch| draft.add(&batch?))?;
        }

        if draft.offsets().end != slice.next || slice.next == end {
            return Err(format!("the batches from offset {end} on have wrong offsets").into());
        }
    }

    let taken = draft.offsets();
    let epochs = std::mem::take(&mut draft.epochs);
    if taken.is_empty() {
        return Ok(None);
    }

    let aborted = log.aborted(taken.start, taken.end)?;
    let transactions = Vec::from_iter(draft.transactions.iter().map(|(id, open)| {
        let is_committed = !aborted.iter().any(|it| it.producer_id == *id && it.last >= taken.end);
        (
            id.0,
            open.map(|epoch| CrossingTransaction { producer: id.0, epoch: epoch.0, is_committed }),
        )
    }));
    let (entry, content) = draft.finish(&aborted, epoch, now_ms);
    Ok(Some((PackedObject { entry, epochs, transactions }, content)))
}
