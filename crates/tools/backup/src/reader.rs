//! Downloads the batches of one partition of a backup, in order. It changes nothing in the bucket.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use archive::{Entry, Folder, Object};
use bucket::{Bucket, BucketError};
use bytes::Bytes;
use records::{
    BatchBuilder, BatchHeader, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId,
    Timestamp, batches,
};
use tokio::task::JoinHandle;

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::progress::Progress;

/// Objects of one partition that are downloaded at the same time.
const DOWNLOADS_AT_ONCE: usize = 4;
/// The limit of the log for one unpacked batch.
pub(crate) const UNPACKED_BYTES_MAX: usize = 64 << 20;

/// What a restore does about a missing or damaged object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLoss {
    /// Its partition fails.
    #[default]
    Fail,
    /// Its offsets stay empty. Transactions that are open there are aborted, because their outcome may be lost.
    Skip,
}

pub(crate) struct Reader<'a> {
    saved: &'a SavedPartition,
    folder: Folder,
    progress: &'a Progress,
    offsets: Range<i64>,
    on_loss: OnLoss,
    waiting: VecDeque<Entry>,
    downloads: VecDeque<(Entry, JoinHandle<Result<Object, BucketError>>)>,
    /// The producers with an open transaction, and the last batch. They are known only with [`OnLoss::Skip`].
    open: BTreeMap<ProducerId, ProducerEpoch>,
    last: Option<BatchHeader>,
    /// A message for each range of offsets that was skipped.
    pub(crate) losses: Vec<String>,
}

/// Lists the objects of a partition, and checks that they reach its end offset. If the manifest is lost, the list is rebuilt from the
/// object names under the partition's prefix.
#[env::boxed]
pub(crate) async fn entries(
    bucket: &Bucket,
    saved: &SavedPartition,
) -> Result<Vec<Entry>, BackupError> {
    let folder = saved.folder(bucket);
    let listing = async {
        let Some(name) = &saved.manifest else { return Ok(Vec::new()) };
        folder.entries(&*folder.manifest(name).await?, saved.start).await
    };
    let entries = match listing.await {
        Err(lost @ (BucketError::Missing(_) | BucketError::Damaged(_))) => {
            folder.retrace(saved.start..saved.end, saved.bytes, 0).await?.ok_or(lost)?.objects
        }
        listed => listed?,
    };

    let end =
        entries.iter().fold(saved.start, |end, it| if it.first <= end { it.end } else { end });
    if end != saved.end {
        return Err(malformed(format_args!(
            "the objects end at offset {end}, and not at {}",
            saved.end
        )));
    }
    Ok(entries)
}

impl<'a> Reader<'a> {
    /// Prepares to read `offsets` of a saved partition. Objects outside that range count as progress at once.
    pub(crate) async fn open(
        bucket: &Bucket,
        saved: &'a SavedPartition,
        offsets: Range<i64>,
        on_loss: OnLoss,
        progress: &'a Progress,
    ) -> Result<Reader<'a>, BackupError> {
        let offsets = offsets.start.max(saved.start)..offsets.end;
        let mut reader = Reader {
            saved,
            folder: saved.folder(bucket),
            progress,
            offsets: offsets.clone(),
            on_loss,
            waiting: VecDeque::new(),
            downloads: VecDeque::new(),
            open: BTreeMap::new(),
            last: None,
            losses: Vec::new(),
        };
        if offsets.is_empty() {
            progress.add(saved.bytes);
            return Ok(reader);
        }

        let entries = match entries(bucket, saved).await {
            Ok(entries) => entries,
            Err(error) => return reader.skip(offsets, error).map(|_| reader),
        };
        for entry in entries {
            // Only the earlier objects tell which transactions are open at a loss.
            let is_needed =
                (entry.end > offsets.start || on_loss == OnLoss::Skip) && entry.first < offsets.end;
            if is_needed {
                reader.waiting.push_back(entry);
            } else {
                progress.add(entry.bytes);
            }
        }
        Ok(reader)
    }

    /// The batches of the next object. `None` at the end.
    #[env::boxed]
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        loop {
            while self.downloads.len() < DOWNLOADS_AT_ONCE
                && let Some(entry) = self.waiting.pop_front()
            {
                let folder = self.folder.clone();
                self.downloads.push_back((
                    entry.clone(),
                    env::spawn(async move { folder.object(&entry).await }),
                ));
            }
            let Some((entry, download)) = self.downloads.pop_front() else { return Ok(None) };

            let offsets = entry.first.max(self.saved.start)..entry.end.min(self.offsets.end);
            let all = match download.await.map_err(malformed)? {
                Ok(object) => object
                    .read(Offset(offsets.start)..Offset(offsets.end), usize::MAX, true)
                    .load()
                    .map_err(malformed)?,
                Err(error) => self.skip(offsets, error.into())?,
            };
            self.note_transactions(&all);
            self.progress.add(entry.bytes);

            let new = after(&all, Offset(self.offsets.start));
            if !new.is_empty() {
                return Ok(Some(new));
            }
        }
    }

    /// Updates the set of open transactions and the last batch header from the batches in `all`.
    fn note_transactions(&mut self, all: &[u8]) {
        for header in batches(all).flatten().map(|it| it.header) {
            match header.producer_id.filter(|_| header.attributes.is_transactional()) {
                Some(id) if header.attributes.is_control() => self.open.remove(&id),
                Some(id) => self.open.insert(id, header.producer_epoch),
                None => None,
            };
            self.last = Some(header);
        }
    }

    /// Skips `offsets`, whose object is lost, and returns abort markers for the open transactions to put there. Ends the reading if the
    /// markers do not fit into the gap. Returns `error` if skipping is not allowed, or if it is not about a lost object.
    fn skip(&mut self, offsets: Range<i64>, error: BackupError) -> Result<Bytes, BackupError> {
        if self.on_loss == OnLoss::Fail || !error.is_loss() {
            return Err(error);
        }
        let SavedPartition { topic, partition, .. } = self.saved;
        self.losses.push(format!(
            "{topic}-{partition} lacks the offsets {} to {}: {error}",
            offsets.start,
            offsets.end - 1
        ));

        let Some(last) = self.last else { return Ok(Bytes::new()) };
        let mut markers = Markers {
            bytes: Vec::new(),
            next: Offset(offsets.start),
            epoch: last.leader_epoch,
            time: last.max_timestamp,
        };
        let committed = false;
        self.open.iter().try_for_each(|(id, epoch)| markers.push(*id, *epoch, committed))?;
        if markers.next.0 <= offsets.end {
            return Ok(markers.bytes.into());
        }

        // A later commit would take in records that were aborted.
        self.losses.push(format!("{topic}-{partition} ends there, because the outcomes of its open transactions are unknown"));
        self.waiting.clear();
        self.downloads.clear();
        Ok(Bytes::new())
    }
}

/// Drops the leading batches that lie wholly below `offset`, and returns the others.
pub(crate) fn after(all: &Bytes, offset: Offset) -> Bytes {
    let known = batches(all).flatten().take_while(|it| it.header.next_offset() <= offset);
    all.slice(known.map(|it| it.bytes.len()).sum::<usize>()..)
}

/// Builds transaction markers at consecutive offsets.
pub(crate) struct Markers {
    pub(crate) bytes: Vec<u8>,
    pub(crate) next: Offset,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) time: Timestamp,
}

impl Markers {
    /// Appends a commit or abort marker for a producer.
    pub(crate) fn push(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        committed: bool,
    ) -> Result<(), BackupError> {
        let marker = EndTxnMarker { committed, coordinator_epoch: 0 };
        let mut batch = BatchBuilder::new(records::Codec::None)
            .base_offset(self.next)
            .leader_epoch(self.epoch)
            .producer(id, epoch, -1)
            .transactional()
            .control();
        batch.push(self.time, Some(&marker.kind().key()), Some(&marker.value()), &[]);

        self.bytes.extend(batch.build().map_err(malformed)?);
        self.next = self.next.next();
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
