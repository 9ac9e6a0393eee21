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

use archive::{Draft, Entry, Folder, Manifest};
use broker::stored::{LastBatch, StoredBatches};
use bucket::BucketError;
use futures_util::StreamExt;
use records::{LeaderEpoch, Offset, batches};
use tokio::task::JoinHandle;

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::source::Source;

/// The most uploads that one partition has in flight.
const UPLOADS_AT_ONCE: usize = 3;
/// Each object is verified once in this many backups: with nightly backups, once a week.
const VERIFY_EVERY: u32 = 7;
/// The most objects that one partition downloads at a time to verify them.
const VERIFIED_AT_ONCE: usize = 3;
/// A manifest is stored after this many objects, which bounds what the run after an interruption has to read again.
const OBJECTS_PER_MANIFEST: usize = 32;
/// The most restarts of one copy. A copy that needs more would never end.
const RESTARTS_MAX: usize = 100;

/// How far a copy goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Up to the log's current end. The copy comes from an earlier run, so it is checked first, and drops what the log has deleted
    /// since.
    Renew,
    /// Up to the log's current end.
    CatchUp,
    /// Exactly up to `offsets.end`, with every record that the log had when it ended there.
    Moment {
        offsets: Range<i64>,
        /// The log of a mirror gets the gaps of its source.
        may_have_gaps: bool,
    },
}

/// Copies the batches of one partition from its leader to objects in the bucket.
pub(crate) struct PartitionCopy<'a> {
    source: &'a Source<'a>,
    folder: Folder,
    saved: SavedPartition,
    /// The manifest with its pending changes. `None` while the stored manifest is still current.
    manifest: Option<Manifest>,
    /// The names of objects that the bucket has already.
    stored: HashSet<String>,
    /// Those of `stored` that this run has to verify before it reuses them.
    unverified: HashSet<String>,
    /// The end offset of each earlier object, by its first offset. A new object with the same bounds needs no upload, or replaces a
    /// lost one.
    bounds: BTreeMap<i64, i64>,
    draft: Draft,
    uploads: VecDeque<JoinHandle<Result<(), BucketError>>>,
    objects: usize,
}

impl Drop for PartitionCopy<'_> {
    fn drop(&mut self) {
        self.uploads.iter().for_each(JoinHandle::abort);
    }
}

impl<'a> PartitionCopy<'a> {
    pub(crate) fn new(
        source: &'a Source<'a>,
        folder: Folder,
        saved: SavedPartition,
    ) -> PartitionCopy<'a> {
        let draft = Draft::at(Offset(saved.end));
        PartitionCopy {
            source,
            folder,
            saved,
            manifest: None,
            stored: HashSet::new(),
            unverified: HashSet::new(),
            bounds: BTreeMap::new(),
            draft,
            uploads: VecDeque::new(),
            objects: 0,
        }
    }

    /// Copies batches until `goal` is reached, and returns the partition's entry for the backup. `None` if the topic was deleted.
    #[env::boxed]
    pub(crate) async fn run(&mut self, goal: Goal) -> Result<Option<SavedPartition>, BackupError> {
        let start_before = self.saved.start;
        if goal == Goal::Renew {
            self.review().await?;
        }

        let mut target = None;
        let mut restarts = 0;
        loop {
            let from = self.end();
            let is_old = goal == Goal::Renew && target.is_none();
            let Some(answer) = self.source.read(&self.saved, from, is_old).await? else {
                return Ok(None);
            };

            // The log start offset moves back only in a recovery. An empty copy has no last batch to compare, so this is its only sign
            // of one.
            let has_gone_back = self.saved.last.is_none() && answer.start < self.saved.start;
            if answer.has_diverged || from < answer.start || has_gone_back {
                restarts += 1;
                if restarts > RESTARTS_MAX
                    || matches!(&goal, Goal::Moment { offsets, .. } if answer.start > offsets.start)
                {
                    return Err(malformed("its records are deleted faster than they are copied"));
                }
                self.begin_at(answer.start);
                target = None;
                continue;
            }
            if is_old {
                self.saved.start = self.saved.start.max(answer.start);
            }

            let end = match &goal {
                Goal::Moment { offsets, .. } => offsets.end,
                Goal::Renew | Goal::CatchUp => *target.get_or_insert(answer.end),
            };
            let damaged = answer.damaged.clone().filter(|damaged| damaged.start < end);
            let reached = damaged.as_ref().map_or(from, |damaged| damaged.end);
            let start = self.saved.start;
            self.saved.damaged.retain(|known| known.start != from && known.end > start);
            self.saved.damaged.extend(damaged);
            if reached >= end {
                return self.finish(start_before).await.map(Some);
            }

            let has_gap = self.take(&answer, end).await?;
            if has_gap
                && answer.compacted_end > end
                && matches!(goal, Goal::Moment { may_have_gaps: false, .. })
            {
                return Err(malformed("its records are compacted faster than they are copied"));
            }
            if self.end() >= end {
                return self.finish(start_before).await.map(Some);
            }
            if answer.batches.is_empty() {
                return Err(malformed(format_args!("the leader has no batch at offset {from}")));
            }
        }
    }

    fn end(&self) -> i64 {
        self.draft.offsets().end.0
    }

    /// Appends the fetched batches until the copy reaches `end`. Returns whether offsets are missing among them.
    async fn take(&mut self, answer: &StoredBatches, end: i64) -> Result<bool, BackupError> {
        let mut has_gap = false;
        for batch in batches(&answer.batches) {
            if self.end() >= end {
                break;
            }
            let batch = batch.map_err(malformed)?;
            has_gap |= batch.header.base_offset.0 > self.end()
                || batch.header.record_count <= batch.header.last_offset_delta;

            if batch.bytes.len() > self.draft.room() || self.is_at_earlier_bound() {
                self.flush().await?;
            }
            self.draft.add(&batch).map_err(malformed)?;
            self.saved.last = Some(LastBatch::of(&batch.header));
        }
        Ok(has_gap)
    }

    /// Whether the draft should end here, so that its bounds line up with those of an object from an earlier run.
    fn is_at_earlier_bound(&self) -> bool {
        match self.bounds.get(&self.draft.offsets().start.0) {
            Some(end) => *end == self.end(),
            None => self.bounds.contains_key(&self.end()),
        }
    }

    /// Lists the partition's objects in the bucket, and decides where the copy resumes.
    ///
    /// A compacted log is read again from its start, because the copy may lack tombstones, and still has records that the log has
    /// dropped. So is a log whose copy has lost an object, or lacks damaged records that are repaired by now.
    async fn review(&mut self) -> Result<(), BackupError> {
        if self.saved.manifest.is_none() {
            let is_from_earlier_run = false;
            // An empty partition costs no request to the bucket.
            let bounds = self.source.read(&self.saved, i64::MAX, is_from_earlier_run).await?;
            let Some(bounds) = bounds.filter(|it| it.start < it.end) else { return Ok(()) };
            self.saved.start = bounds.start;
        }

        self.saved.reviews = self.saved.reviews.wrapping_add(1);
        let mut newest_end = 0;
        for (entry, _) in self.folder.objects(0).await? {
            newest_end = newest_end.max(entry.end);
            if !self.saved.is_compacted {
                self.bounds.insert(entry.first, entry.end);
            }
            let turn = records::crc::crc32c(entry.name.as_bytes()) % VERIFY_EVERY;
            if turn == self.saved.reviews % VERIFY_EVERY {
                self.unverified.insert(entry.name.clone());
            }
            self.stored.insert(entry.name);
        }
        if self.saved.is_compacted || self.is_repaired().await? {
            self.begin_at(0);
            return Ok(());
        }

        let later = if newest_end > self.saved.end {
            self.folder.manifest_after(self.saved.end.unsigned_abs()).await?
        } else {
            None
        };
        for name in later.into_iter().chain(self.saved.manifest.clone()) {
            match self.continue_after(name).await {
                Ok(()) => return Ok(()),
                Err(BucketError::Missing(_) | BucketError::Damaged(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.begin_at(0);
        Ok(())
    }

    /// Whether the copy lacks damaged records, and the log has all of them again.
    async fn is_repaired(&self) -> Result<bool, BackupError> {
        let without_history = SavedPartition { last: None, ..self.saved.clone() };
        for gap in &self.saved.damaged {
            let is_from_earlier_run = false;
            let answer = self.source.read(&without_history, gap.start, is_from_earlier_run).await?;
            if answer.is_none_or(|answer| answer.damaged.is_some() || answer.start > gap.start) {
                return Ok(false);
            }
        }
        Ok(!self.saved.damaged.is_empty())
    }

    /// Downloads those of `entries` whose turn it is, and forgets that the bucket has the damaged ones.
    async fn verify(&mut self, entries: &[Entry]) -> Result<(), BucketError> {
        let folder = &self.folder;
        let mut downloads = Vec::new();
        for entry in entries {
            if self.unverified.remove(&entry.name) {
                downloads.push(async move { (entry, folder.object(entry).await.map(drop)) });
            }
        }

        let mut outcomes = futures_util::stream::iter(downloads).buffer_unordered(VERIFIED_AT_ONCE);
        while let Some((entry, outcome)) = outcomes.next().await {
            match outcome {
                Ok(()) => {}
                Err(BucketError::Missing(_) | BucketError::Damaged(_)) => {
                    self.stored.remove(&entry.name);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Resumes the copy after the last object of the manifest `name`. Fails with `Missing` unless the bucket has all its objects. With
    /// the next read, the leader checks that its log still has the copy's last batch.
    async fn continue_after(&mut self, name: String) -> Result<(), BucketError> {
        let manifest = self.folder.manifest(&name).await?;
        let entries = self.folder.entries(&manifest, self.saved.start).await?;
        self.bounds.extend(entries.iter().map(|it| (it.first, it.end)));
        self.verify(&entries).await?;
        if !entries.iter().all(|it| self.stored.contains(&it.name)) {
            return Err(BucketError::Missing(name));
        }
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Err(BucketError::Missing(name));
        };

        if self.saved.manifest.as_ref() != Some(&name) {
            let object = self
                .folder
                .object(last)
                .await
                .inspect_err(|_| _ = self.stored.remove(&last.name))?;
            self.saved.last =
                object.batches(Offset(last.end - 1)).last().map(|it| LastBatch::of(&it.header));
            self.saved.start = self.saved.start.max(first.first);
            // A manifest with gaps is never the later one.
            self.saved.damaged.clear();
            self.manifest = Some((*manifest).clone());
            self.draft = Draft::at(Offset(last.end));
        }
        Ok(())
    }

    /// Discards what was copied so far, and restarts the copy at the offset `start`.
    fn begin_at(&mut self, start: i64) {
        self.saved.start = start;
        self.saved.last = None;
        self.saved.damaged.clear();
        self.manifest = Some(Manifest::default());
        self.draft = Draft::at(Offset(start));
    }

    /// Returns the manifest for editing, without the objects below the copy's start offset. Loads the stored manifest on first use.
    async fn edited(&mut self) -> Result<&mut Manifest, BucketError> {
        let manifest = match (self.manifest.take(), &self.saved.manifest) {
            (Some(manifest), _) => manifest,
            (None, Some(name)) => (*self.folder.manifest(name).await?).clone(),
            (None, None) => Manifest::default(),
        };
        let manifest = self.manifest.insert(manifest);
        manifest.drop_below(self.saved.start);
        Ok(manifest)
    }

    /// Turns the draft into an object and starts its upload, unless the draft is empty or the bucket has that object.
    async fn flush(&mut self) -> Result<(), BackupError> {
        let offsets = self.draft.offsets();
        if offsets.is_empty() {
            return Ok(());
        }

        // A restored log finds its aborted transactions by their markers.
        let draft = std::mem::replace(&mut self.draft, Draft::at(offsets.end));
        let (entry, content) = draft.finish(&[], LeaderEpoch::ZERO, self.source.now_ms());
        self.edited().await?.objects.push(entry.clone());
        self.verify(std::slice::from_ref(&entry)).await?;
        if !self.stored.contains(&entry.name) {
            self.wait_for_uploads(UPLOADS_AT_ONCE - 1).await?;
            self.source.progress.add(entry.bytes);
            let folder = self.folder.clone();
            self.uploads.push_back(env::spawn(async move { folder.put(&entry, content).await }));
        }

        self.objects += 1;
        if self.objects.is_multiple_of(OBJECTS_PER_MANIFEST) && !self.saved.is_compacted {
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

    async fn store_manifest(&mut self) -> Result<(), BackupError> {
        self.wait_for_uploads(0).await?;
        // The run after an interruption resumes from the highest revision, and would not know of the gaps.
        let revision = if self.saved.damaged.is_empty() { self.end().unsigned_abs() } else { 0 };
        let folder = self.folder.clone();
        self.saved.manifest = Some(folder.put_manifest(self.edited().await?, revision).await?);
        Ok(())
    }

    /// Uploads the last object, stores the manifest if it has changed, and returns the partition's entry for the backup. `start_before`
    /// is the copy's start offset before this run.
    async fn finish(&mut self, start_before: i64) -> Result<SavedPartition, BackupError> {
        self.flush().await?;
        self.saved.end = self.end();
        let start = self.saved.start;
        if start >= self.saved.end {
            return Ok(SavedPartition {
                damaged: self.saved.damaged.clone(),
                ..self.saved.emptied()
            });
        }
        match self.manifest {
            Some(_) => self.store_manifest().await?,
            None if start == start_before => return Ok(self.saved.clone()),
            None => {}
        }

        let folder = self.folder.clone();
        let manifest = self.edited().await?;
        let bytes = folder.size_from(manifest, start).await?;
        let newest_ms = Some(manifest.max_timestamp()).filter(|it| *it >= 0);
        Ok(SavedPartition { bytes, newest_ms, ..self.saved.clone() })
    }
}
