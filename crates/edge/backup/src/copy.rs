//! Brings the copy of one partition up to the end that the partition has now.
//!
//! A copy is a stretch of the log without a gap. It begins again if the log has lost its end, or has deleted what follows it.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use archive::{Draft, Folder, Manifest};
use broker::stored::LastBatch;
use bucket::BucketError;
use records::{LeaderEpoch, Offset, batches};
use tokio::task::JoinHandle;

use crate::error::{BackupError, malformed};
use crate::index::Saved;
use crate::source::Source;

/// Objects of one partition on their way to the bucket.
const UPLOADS_AT_ONCE: usize = 3;
/// A copy that has to begin again more often would never end.
const BEGINNINGS_MAX: usize = 100;

/// What a pass has made of a copy.
pub(crate) struct Copied {
    pub(crate) saved: Saved,
    /// Whether the log had deleted or lost records that the copy lacks.
    pub(crate) was_overtaken: bool,
}

pub(crate) struct Copy<'a> {
    source: &'a Source,
    folder: Folder,
    new_bytes: &'a AtomicU64,
    saved: Saved,
    /// `None` while the stored one is still right.
    manifest: Option<Manifest>,
    /// The names of objects that the bucket has already.
    stored: HashSet<String>,
    /// Where the objects of an incomplete copy end. New ones with the same ends also repair the earlier backups.
    ends: HashSet<i64>,
    draft: Draft,
    uploads: VecDeque<JoinHandle<Result<(), BucketError>>>,
}

impl<'a> Copy<'a> {
    pub(crate) fn new(
        source: &'a Source,
        folder: Folder,
        saved: Saved,
        new_bytes: &'a AtomicU64,
    ) -> Copy<'a> {
        let draft = Draft::at(Offset(saved.end));
        Copy {
            source,
            folder,
            new_bytes,
            saved,
            manifest: None,
            stored: HashSet::new(),
            ends: HashSet::new(),
            draft,
            uploads: VecDeque::new(),
        }
    }

    /// With `is_first`, the copy is that of an earlier backup, and gives up what the log has deleted since. `None` if the topic is gone.
    pub(crate) async fn run(mut self, is_first: bool) -> Result<Option<Copied>, BackupError> {
        if is_first {
            self.review().await?;
        }
        let (mut target, mut was_overtaken, mut beginnings) = (None, false, 0);
        loop {
            let from = self.draft.offsets().end.0;
            let Some(answer) =
                self.source.read(&self.saved, from, is_first && target.is_none()).await?
            else {
                return Ok(None);
            };
            // A start goes back only in a recovery, which an empty copy has no batch to notice by.
            if answer.has_diverged
                || from < answer.start
                || (self.saved.last.is_none() && answer.start < self.saved.start)
            {
                was_overtaken |= !is_first || target.is_some();
                beginnings += 1;
                if beginnings > BEGINNINGS_MAX {
                    return Err(malformed("its records are deleted faster than they are copied"));
                }
                self.begin_at(answer.start);
                target = None;
                continue;
            }
            if is_first && target.is_none() {
                self.saved.start = self.saved.start.max(answer.start);
            }
            let end = target.unwrap_or(answer.end).max(answer.compacted_end);
            target = Some(end);
            for batch in batches(&answer.batches) {
                let batch = batch.map_err(malformed)?;
                if batch.bytes.len() > self.draft.room()
                    || self.ends.contains(&self.draft.offsets().end.0)
                {
                    self.flush().await?;
                }
                self.draft.add(&batch).map_err(malformed)?;
                self.saved.last = Some(LastBatch::of(&batch.header));
            }
            if self.draft.offsets().end.0 >= end {
                break;
            } else if answer.batches.is_empty() {
                // The cleaner takes only acknowledged records, so nothing above the high watermark has replaced one.
                match from >= answer.end {
                    true => break,
                    false => {
                        return Err(malformed(format_args!(
                            "the leader has no batch at offset {from}"
                        )));
                    }
                }
            }
        }
        self.finish().await.map(|saved| Some(Copied { saved, was_overtaken }))
    }

    /// A compacted log is copied again, because the copy may lack tombstones, and has what the log has dropped. So is a log whose
    /// copy has lost an object.
    async fn review(&mut self) -> Result<(), BackupError> {
        let Some(name) = &self.saved.manifest else { return Ok(()) };
        let (present, mut is_whole) =
            (HashSet::<String>::from_iter(self.folder.names().await?), true);
        let reading = async {
            let (manifest, mut from) = (self.folder.manifest(name).await?, self.saved.start);
            while let Some(entry) = self.folder.find(&manifest, from, i64::MIN).await? {
                from = entry.end;
                self.ends.extend((!self.saved.is_compacted).then_some(entry.end));
                is_whole &= present.contains(&entry.name);
                self.stored.extend(present.get(&entry.name).cloned());
            }
            Ok(())
        };
        match reading.await {
            Ok(()) if is_whole && !self.saved.is_compacted => {
                (self.stored, self.ends) = Default::default();
            }
            Ok(()) | Err(BucketError::Missing(_) | BucketError::Damaged(_)) => self.begin_at(0),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn begin_at(&mut self, start: i64) {
        (self.saved.start, self.saved.last) = (start, None);
        (self.manifest, self.draft) = (Some(Manifest::default()), Draft::at(Offset(start)));
    }

    async fn edited(&mut self) -> Result<&mut Manifest, BucketError> {
        let manifest = match (self.manifest.take(), &self.saved.manifest) {
            (Some(manifest), _) => manifest,
            (None, Some(name)) => (*self.folder.manifest(name).await?).clone(),
            (None, None) => Manifest::default(),
        };
        Ok(self.manifest.insert(manifest))
    }

    /// Makes an object of the draft, if that has any batch.
    async fn flush(&mut self) -> Result<(), BackupError> {
        let offsets = self.draft.offsets();
        if offsets.is_empty() {
            return Ok(());
        }
        // A restored log finds its aborted transactions by their markers.
        let now_ms = self.source.cluster.env().clock.wall_ms();
        let (entry, content) = std::mem::replace(&mut self.draft, Draft::at(offsets.end)).finish(
            &[],
            LeaderEpoch::ZERO,
            now_ms,
        );
        self.edited().await?.objects.push(entry.clone());
        if !self.stored.contains(&entry.name) {
            self.wait_for_uploads(UPLOADS_AT_ONCE - 1).await?;
            self.new_bytes.fetch_add(entry.bytes, Ordering::Relaxed);
            let folder = self.folder.clone();
            self.uploads.push_back(env::spawn(async move { folder.put(&entry, content).await }));
        }
        Ok(())
    }

    async fn wait_for_uploads(&mut self, left: usize) -> Result<(), BackupError> {
        for upload in self.uploads.drain(..self.uploads.len().saturating_sub(left)) {
            upload.await.map_err(malformed)??;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<Saved, BackupError> {
        self.flush().await?;
        self.wait_for_uploads(0).await?;
        let (start, end, folder) =
            (self.saved.start, self.draft.offsets().end.0, self.folder.clone());
        if start >= end {
            return Ok(Saved {
                end,
                last: None,
                bytes: 0,
                newest_ms: None,
                manifest: None,
                ..self.saved
            });
        }
        let (is_edited, mut name) = (self.manifest.is_some(), self.saved.manifest.clone());
        let manifest = self.edited().await?;
        manifest.drop_below(start);
        if is_edited {
            name = Some(folder.put_manifest(manifest, end.unsigned_abs()).await?);
        }
        let (bytes, newest_ms) = (
            folder.size_from(manifest, start).await?,
            Some(manifest.max_timestamp()).filter(|it| *it >= 0),
        );
        Ok(Saved { end, bytes, newest_ms, manifest: name, ..self.saved })
    }
}
