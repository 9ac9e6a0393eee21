//! Extends the copy of one partition.
//!
//! A copy is one range of the log, without the damaged records that it lists.
//! It restarts if the log was truncated, or has deleted the records that follow the copy. It
//! stores a manifest at intervals, so the run after an interrupted one resumes from there.
//!
//! Each run downloads a share of the objects that it reuses. A damaged one counts as missing, and
//! is uploaded again under the same name, which repairs the earlier backups too.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Range;

use archive::{Manifest, ManifestEntry, ObjectBuilder, RemotePartition};
use broker::stored::{LastBatch, StoredBatches};
use bucket::BucketError;
use futures_util::StreamExt;
use records::{LeaderEpoch, Offset, batches};
use tokio::task::JoinHandle;

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::source::{ClusterClient, CopyOrigin};

/// The most uploads that one partition has in flight.
const MAX_CONCURRENT_UPLOADS: usize = 3;
/// Each object is verified once in this many backups: with nightly backups, once a week.
const BACKUPS_PER_VERIFICATION: u32 = 7;
/// The most objects that one partition downloads at a time to verify them.
const MAX_CONCURRENT_VERIFICATIONS: usize = 3;
/// A manifest is stored after this many objects, which bounds what the run after an interruption
/// has to read again.
const OBJECTS_PER_MANIFEST: usize = 32;
/// The most restarts of one copy. A copy that needs more would never end.
const RESTARTS_MAX: usize = 100;

/// How far a copy goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyGoal {
    /// Up to the log's current end. The copy comes from an earlier run, so it is checked first, and
    /// drops what the log has deleted since.
    RevalidateAndCatchUp,
    /// Up to the log's current end.
    CatchUp,
    /// Exactly up to `offsets.end`, with every record that the log had when it ended there.
    UpToSnapshot {
        offsets: Range<i64>,
        /// The log of a mirror gets the gaps of its source.
        may_have_gaps: bool,
    },
}

/// Copies the batches of one partition from its leader to objects in the bucket.
pub(crate) struct PartitionCopy<'a> {
    source: &'a ClusterClient<'a>,
    object_prefix: RemotePartition,
    saved_partition: SavedPartition,
    /// The manifest with its pending changes. `None` while the stored manifest is still current.
    pending_manifest: Option<Manifest>,
    /// The names of objects that the bucket has already.
    existing_objects: HashSet<String>,
    /// Those of `existing_objects` that this run has to verify before it reuses them.
    objects_to_verify: HashSet<String>,
    /// The end offset of each earlier object, by its first offset. A new object with the same
    /// bounds needs no upload, or replaces a lost one.
    earlier_object_bounds: BTreeMap<i64, i64>,
    /// The batches that are buffered for the next object.
    open_object: ObjectBuilder,
    uploads: VecDeque<JoinHandle<Result<(), BucketError>>>,
    flushed_object_count: usize,
}

impl Drop for PartitionCopy<'_> {
    fn drop(&mut self) {
        self.uploads.iter().for_each(JoinHandle::abort);
    }
}

impl<'a> PartitionCopy<'a> {
    pub(crate) fn new(
        source: &'a ClusterClient<'a>,
        object_prefix: RemotePartition,
        saved_partition: SavedPartition,
    ) -> PartitionCopy<'a> {
        let open_object = ObjectBuilder::starting_at(Offset(saved_partition.end));
        PartitionCopy {
            source,
            object_prefix,
            saved_partition,
            pending_manifest: None,
            existing_objects: HashSet::new(),
            objects_to_verify: HashSet::new(),
            earlier_object_bounds: BTreeMap::new(),
            open_object,
            uploads: VecDeque::new(),
            flushed_object_count: 0,
        }
    }

    /// Copies batches from the partition's leader to the bucket until `goal` is reached. Restarts
    /// the copy if the log has diverged from it or has deleted the next records.
    ///
    /// Returns the partition's entry for the backup's index, or `None` if the topic was deleted.
    #[env::boxed]
    pub(crate) async fn run(
        &mut self,
        goal: CopyGoal,
    ) -> Result<Option<SavedPartition>, BackupError> {
        let initial_start_offset = self.saved_partition.start;
        if goal == CopyGoal::RevalidateAndCatchUp {
            self.find_resume_point().await?;
        }

        let mut target_end_offset = None;
        let mut restarts = 0;
        loop {
            let fetch_offset = self.end_offset();
            let is_first_revalidation =
                goal == CopyGoal::RevalidateAndCatchUp && target_end_offset.is_none();
            let origin = if is_first_revalidation {
                CopyOrigin::EarlierRun
            } else {
                CopyOrigin::ThisRun
            };
            let Some(response) = self
                .source
                .fetch_batches(&self.saved_partition, fetch_offset, origin)
                .await?
            else {
                return Ok(None);
            };

            // The log start offset moves back only in a recovery. An empty copy has no last batch
            // to compare, so this is its only sign of one.
            let log_start_moved_back =
                self.saved_partition.last.is_none() && response.start < self.saved_partition.start;
            if response.has_diverged || fetch_offset < response.start || log_start_moved_back {
                restarts += 1;
                if restarts > RESTARTS_MAX
                    || matches!(&goal, CopyGoal::UpToSnapshot { offsets, .. } if response.start > offsets.start)
                {
                    return Err(malformed(
                        "its records are deleted faster than they are copied",
                    ));
                }
                self.restart_at(response.start);
                target_end_offset = None;
                continue;
            }
            if is_first_revalidation {
                self.saved_partition.start = self.saved_partition.start.max(response.start);
            }

            let end_offset = match &goal {
                CopyGoal::UpToSnapshot { offsets, .. } => offsets.end,
                CopyGoal::RevalidateAndCatchUp | CopyGoal::CatchUp => {
                    *target_end_offset.get_or_insert(response.end)
                }
            };
            let damaged = response
                .damaged
                .clone()
                .filter(|damaged| damaged.start < end_offset);
            let readable_offset = damaged.as_ref().map_or(fetch_offset, |damaged| damaged.end);
            let start_offset = self.saved_partition.start;
            self.saved_partition
                .damaged
                .retain(|range| range.start != fetch_offset && range.end > start_offset);
            self.saved_partition.damaged.extend(damaged);
            if readable_offset >= end_offset {
                return self.finish(initial_start_offset).await.map(Some);
            }

            let has_gap = self.append_batches(&response, end_offset).await?;
            // Compaction has passed the snapshot's end offset, so it may have dropped records in
            // favour of later ones that the backup will not have.
            if has_gap
                && response.compacted_end > end_offset
                && matches!(
                    goal,
                    CopyGoal::UpToSnapshot {
                        may_have_gaps: false,
                        ..
                    }
                )
            {
                return Err(malformed(
                    "its records are compacted faster than they are copied",
                ));
            }
            if self.end_offset() >= end_offset {
                return self.finish(initial_start_offset).await.map(Some);
            }
            if response.batches.is_empty() {
                return Err(malformed(format_args!(
                    "the leader has no batch at offset {fetch_offset}"
                )));
            }
        }
    }

    fn end_offset(&self) -> i64 {
        self.open_object.offsets().end.0
    }

    /// Buffers the fetched batches for the next bucket object, until the copy reaches `end_offset`.
    /// Uploads each object that is full.
    ///
    /// Returns whether any offsets are missing between or inside the batches, as after compaction.
    async fn append_batches(
        &mut self,
        response: &StoredBatches,
        end_offset: i64,
    ) -> Result<bool, BackupError> {
        let mut has_gap = false;
        for batch in batches(&response.batches) {
            if self.end_offset() >= end_offset {
                break;
            }
            let batch = batch.map_err(malformed)?;
            has_gap |= batch.header.base_offset.0 > self.end_offset()
                || batch.header.record_count <= batch.header.last_offset_delta;

            // An object that has the same offsets as one from an earlier backup may need no upload.
            if batch.bytes.len() > self.open_object.free_bytes() || self.is_at_earlier_bound() {
                self.flush().await?;
            }
            self.open_object.add(&batch).map_err(malformed)?;
            self.saved_partition.last = Some(LastBatch::from_header(&batch.header));
        }
        Ok(has_gap)
    }

    /// Whether the open object should end here, so that its offsets line up with those of an object
    /// from an earlier run.
    fn is_at_earlier_bound(&self) -> bool {
        match self
            .earlier_object_bounds
            .get(&self.open_object.offsets().start.0)
        {
            Some(end) => *end == self.end_offset(),
            None => self.earlier_object_bounds.contains_key(&self.end_offset()),
        }
    }

    /// Prepares an incremental copy of the partition. Lists its objects in the bucket, picks the
    /// share of them that this run verifies, and decides at which offset the copy resumes.
    ///
    /// A compacted log is copied again from its start, because the old copy may lack tombstones. So
    /// is a log whose copy has lost an object, or has skipped corrupt records that the leader can
    /// serve again.
    async fn find_resume_point(&mut self) -> Result<(), BackupError> {
        if self.saved_partition.manifest.is_none() {
            // A fetch beyond the log's end returns only its offset range. So an empty partition
            // costs no request to the bucket.
            let log_range = self
                .source
                .fetch_batches(&self.saved_partition, i64::MAX, CopyOrigin::ThisRun)
                .await?;
            let Some(log_range) = log_range.filter(|response| response.start < response.end) else {
                return Ok(());
            };
            self.saved_partition.start = log_range.start;
        }

        // `reviews` counts the backups of this partition. Each verifies another share of the
        // objects, chosen by a hash of their names.
        self.saved_partition.reviews = self.saved_partition.reviews.wrapping_add(1);
        let mut max_object_end = 0;
        // Only the names and offsets are needed, so the entries' upload time can be 0.
        for (entry, _) in self.object_prefix.list_objects(0).await? {
            max_object_end = max_object_end.max(entry.end);
            if !self.saved_partition.is_compacted {
                self.earlier_object_bounds.insert(entry.first, entry.end);
            }
            let verification_slot =
                records::crc::crc32c(entry.name.as_bytes()) % BACKUPS_PER_VERIFICATION;
            if verification_slot == self.saved_partition.reviews % BACKUPS_PER_VERIFICATION {
                self.objects_to_verify.insert(entry.name.clone());
            }
            self.existing_objects.insert(entry.name);
        }
        if self.saved_partition.is_compacted || self.are_damaged_ranges_repaired().await? {
            self.restart_at(0);
            return Ok(());
        }

        // Objects beyond the last backup's end come from an interrupted run.
        let interrupted_manifest = if max_object_end > self.saved_partition.end {
            self.object_prefix
                .latest_manifest_after(self.saved_partition.end.unsigned_abs())
                .await?
        } else {
            None
        };
        for manifest_name in interrupted_manifest
            .into_iter()
            .chain(self.saved_partition.manifest.clone())
        {
            match self.resume_from_manifest(manifest_name).await {
                Ok(()) => return Ok(()),
                // This manifest is unusable, so try the next one.
                Err(BucketError::Missing(_) | BucketError::Damaged(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.restart_at(0);
        Ok(())
    }

    /// Whether the copy skipped offset ranges that were corrupt on all replicas, and the leader can
    /// serve all of them again.
    async fn are_damaged_ranges_repaired(&self) -> Result<bool, BackupError> {
        // Without a last batch, the leader does not check the copy for divergence.
        let without_last_batch = SavedPartition {
            last: None,
            ..self.saved_partition.clone()
        };
        for gap in &self.saved_partition.damaged {
            let response = self
                .source
                .fetch_batches(&without_last_batch, gap.start, CopyOrigin::ThisRun)
                .await?;
            if response
                .is_none_or(|response| response.damaged.is_some() || response.start > gap.start)
            {
                return Ok(false);
            }
        }
        Ok(!self.saved_partition.damaged.is_empty())
    }

    /// Downloads those objects of `entries` that this run has to verify. A missing or corrupt one
    /// no longer counts as existing, so that it is uploaded again.
    async fn verify_objects(&mut self, entries: &[ManifestEntry]) -> Result<(), BucketError> {
        let object_prefix = &self.object_prefix;
        let mut downloads = Vec::new();
        for entry in entries {
            if self.objects_to_verify.remove(&entry.name) {
                downloads
                    .push(async move { (entry, object_prefix.get_object(entry).await.map(drop)) });
            }
        }

        let mut outcomes =
            futures_util::stream::iter(downloads).buffer_unordered(MAX_CONCURRENT_VERIFICATIONS);
        while let Some((entry, outcome)) = outcomes.next().await {
            match outcome {
                Ok(()) => {}
                Err(BucketError::Missing(_) | BucketError::Damaged(_)) => {
                    self.existing_objects.remove(&entry.name);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Resumes the copy of a partition after the last object in `manifest_name`, a stored list of
    /// the copy's bucket objects. Fails with `Missing` if that list is empty, or if one of its
    /// objects is missing or corrupt.
    async fn resume_from_manifest(&mut self, manifest_name: String) -> Result<(), BucketError> {
        let manifest = self.object_prefix.get_manifest(&manifest_name).await?;
        let entries = self
            .object_prefix
            .entries(&manifest, self.saved_partition.start)
            .await?;
        self.earlier_object_bounds
            .extend(entries.iter().map(|entry| (entry.first, entry.end)));
        self.verify_objects(&entries).await?;
        if !entries
            .iter()
            .all(|entry| self.existing_objects.contains(&entry.name))
        {
            return Err(BucketError::Missing(manifest_name));
        }
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Err(BucketError::Missing(manifest_name));
        };

        // The manifest comes from an interrupted run, so the copy's state has to be rebuilt from
        // its last object.
        if self.saved_partition.manifest.as_ref() != Some(&manifest_name) {
            let object = self
                .object_prefix
                .get_object(last)
                .await
                // An unreadable object must be uploaded again, so it no longer counts as existing.
                .inspect_err(|_| _ = self.existing_objects.remove(&last.name))?;
            self.saved_partition.last = object
                .batches(Offset(last.end - 1))
                .last()
                .map(|batch| LastBatch::from_header(&batch.header));
            self.saved_partition.start = self.saved_partition.start.max(first.first);
            // A manifest of a copy with skipped corrupt ranges is stored as revision 0, which the
            // search for an interrupted run never returns. So this copy has no such ranges.
            self.saved_partition.damaged.clear();
            self.pending_manifest = Some((*manifest).clone());
            self.open_object = ObjectBuilder::starting_at(Offset(last.end));
        }
        Ok(())
    }

    /// Discards what was copied so far, and restarts the copy at the offset `start`.
    fn restart_at(&mut self, start: i64) {
        self.saved_partition.start = start;
        self.saved_partition.last = None;
        self.saved_partition.damaged.clear();
        self.pending_manifest = Some(Manifest::default());
        self.open_object = ObjectBuilder::starting_at(Offset(start));
    }

    /// Returns the manifest for editing, without the objects below the copy's start offset. Loads
    /// the stored manifest on first use.
    async fn manifest_mut(&mut self) -> Result<&mut Manifest, BucketError> {
        let manifest = match (self.pending_manifest.take(), &self.saved_partition.manifest) {
            (Some(manifest), _) => manifest,
            (None, Some(name)) => (*self.object_prefix.get_manifest(name).await?).clone(),
            (None, None) => Manifest::default(),
        };
        let manifest = self.pending_manifest.insert(manifest);
        manifest.drop_below(self.saved_partition.start);
        Ok(manifest)
    }

    /// Turns the buffered batches into one bucket object, and adds it to the manifest (the list of
    /// this copy's objects). Starts the upload, unless the bucket already has an intact object of
    /// that name.
    ///
    /// Stores the manifest at intervals, so that an interrupted backup can resume.
    async fn flush(&mut self) -> Result<(), BackupError> {
        let offsets = self.open_object.offsets();
        if offsets.is_empty() {
            return Ok(());
        }

        // The object lists no aborted transactions, because a restored log finds them by their
        // markers.
        let object = std::mem::replace(
            &mut self.open_object,
            ObjectBuilder::starting_at(offsets.end),
        );
        // The epoch in an object's name is that of the leader that uploads it. A backup is no
        // leader, so it always uses 0.
        let (entry, content) = object.finish(&[], LeaderEpoch::ZERO, self.source.now_ms());
        self.manifest_mut().await?.objects.push(entry.clone());
        self.verify_objects(std::slice::from_ref(&entry)).await?;
        if !self.existing_objects.contains(&entry.name) {
            self.wait_for_uploads(MAX_CONCURRENT_UPLOADS - 1).await?;
            self.source.progress.add_bytes(entry.bytes);
            let object_prefix = self.object_prefix.clone();
            self.uploads.push_back(env::spawn(async move {
                object_prefix.put_object(&entry, content).await
            }));
        }

        self.flushed_object_count += 1;
        // A compacted log is always copied from its start, so it has no use for a resume point.
        if self
            .flushed_object_count
            .is_multiple_of(OBJECTS_PER_MANIFEST)
            && !self.saved_partition.is_compacted
        {
            self.store_manifest().await?;
        }
        Ok(())
    }

    /// Waits for the oldest uploads, until at most `in_flight_max` remain.
    async fn wait_for_uploads(&mut self, in_flight_max: usize) -> Result<(), BackupError> {
        while self.uploads.len() > in_flight_max
            && let Some(upload) = self.uploads.pop_front()
        {
            upload.await.map_err(malformed)??;
        }
        Ok(())
    }

    /// Waits for all uploads, and then stores the manifest (the list of this copy's objects) in the
    /// bucket.
    async fn store_manifest(&mut self) -> Result<(), BackupError> {
        self.wait_for_uploads(0).await?;
        // After an interruption, the next run resumes from the manifest with the highest revision.
        // A manifest does not list skipped corrupt ranges, so a copy with such ranges uses revision
        // 0, which is never resumed.
        let revision = if self.saved_partition.damaged.is_empty() {
            self.end_offset().unsigned_abs()
        } else {
            0
        };
        let object_prefix = self.object_prefix.clone();
        self.saved_partition.manifest = Some(
            object_prefix
                .put_manifest(self.manifest_mut().await?, revision)
                .await?,
        );
        Ok(())
    }

    /// Completes the copy of a partition: uploads the buffered batches, and stores the manifest
    /// (the list of the copy's objects) if it has changed. Returns the partition's entry for the
    /// backup's index.
    ///
    /// `initial_start_offset` is the copy's start offset before this run.
    async fn finish(&mut self, initial_start_offset: i64) -> Result<SavedPartition, BackupError> {
        self.flush().await?;
        self.saved_partition.end = self.end_offset();
        let start_offset = self.saved_partition.start;
        // The copy has no records, so it needs no manifest.
        if start_offset >= self.saved_partition.end {
            return Ok(SavedPartition {
                damaged: self.saved_partition.damaged.clone(),
                ..self.saved_partition.emptied()
            });
        }
        match self.pending_manifest {
            Some(_) => self.store_manifest().await?,
            // Nothing has changed, so the earlier entry is still right.
            None if start_offset == initial_start_offset => {
                return Ok(self.saved_partition.clone());
            }
            // Only the start offset has moved. The stored manifest stays valid, but the size
            // changes.
            None => {}
        }

        let object_prefix = self.object_prefix.clone();
        let manifest = self.manifest_mut().await?;
        let bytes = object_prefix.size_from(manifest, start_offset).await?;
        let newest_ms = Some(manifest.max_timestamp()).filter(|timestamp| *timestamp >= 0);
        Ok(SavedPartition {
            bytes,
            newest_ms,
            ..self.saved_partition.clone()
        })
    }
}
