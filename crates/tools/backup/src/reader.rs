//! Downloads the batches of one partition of a backup, in order. It changes nothing in the bucket.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use archive::{ManifestEntry, RemoteObject, RemotePartition};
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
const MAX_CONCURRENT_DOWNLOADS: usize = 4;
/// The log's limit for one decompressed batch.
pub(crate) const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// What a restore does about a missing or damaged object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLostObject {
    /// Its partition fails.
    #[default]
    Fail,
    /// Its offsets stay empty. Transactions that are open there are aborted, because their outcome
    /// may be lost.
    Skip,
}

/// Reads the record batches of one partition from a backup, in offset order.
pub(crate) struct PartitionReader<'a> {
    saved_partition: &'a SavedPartition,
    object_prefix: RemotePartition,
    progress: &'a Progress,
    offsets: Range<i64>,
    on_loss: OnLostObject,
    pending_objects: VecDeque<ManifestEntry>,
    downloads: VecDeque<(ManifestEntry, JoinHandle<Result<RemoteObject, BucketError>>)>,
    /// The producers with an open transaction, and the last batch. They are known only with
    /// [`OnLostObject::Skip`].
    open_transactions: BTreeMap<ProducerId, ProducerEpoch>,
    last_header: Option<BatchHeader>,
    /// A message for each range of offsets that was skipped.
    pub(crate) loss_messages: Vec<String>,
}

/// Lists the bucket objects with the records of a backed-up partition, and checks that they reach
/// its end offset without a gap.
///
/// The list comes from the partition's manifest. If that is missing or corrupt, the list is rebuilt
/// from the object names in the bucket.
#[env::boxed]
pub(crate) async fn list_objects(
    bucket: &Bucket,
    partition: &SavedPartition,
) -> Result<Vec<ManifestEntry>, BackupError> {
    let object_prefix = partition.object_prefix(bucket);
    let listing = async {
        let Some(name) = &partition.manifest else {
            return Ok(Vec::new());
        };
        object_prefix
            .entries(&*object_prefix.get_manifest(name).await?, partition.start)
            .await
    };
    let entries = match listing.await {
        Err(error @ (BucketError::Missing(_) | BucketError::Damaged(_))) => {
            // The last argument is the upload time for the rebuilt entries, which a restore does
            // not use.
            object_prefix
                .rebuild_exact(partition.start..partition.end, partition.bytes, 0)
                .await?
                .ok_or(error)?
                .objects
        }
        result => result?,
    };

    let contiguous_end = entries
        .iter()
        .fold(partition.start, |contiguous_end, entry| {
            if entry.first <= contiguous_end {
                entry.end
            } else {
                contiguous_end
            }
        });
    if contiguous_end != partition.end {
        return Err(malformed(format_args!(
            "the objects end at offset {contiguous_end}, and not at {}",
            partition.end
        )));
    }
    Ok(entries)
}

impl<'a> PartitionReader<'a> {
    /// Prepares to read the range `offsets` of a backed-up partition. `on_loss` says whether a
    /// missing or corrupt object is an error, or is skipped. The bytes of objects that need no
    /// download are added to `progress` at once.
    pub(crate) async fn open(
        bucket: &Bucket,
        saved_partition: &'a SavedPartition,
        offsets: Range<i64>,
        on_loss: OnLostObject,
        progress: &'a Progress,
    ) -> Result<PartitionReader<'a>, BackupError> {
        let offsets = offsets.start.max(saved_partition.start)..offsets.end;
        let mut reader = PartitionReader {
            saved_partition,
            object_prefix: saved_partition.object_prefix(bucket),
            progress,
            offsets: offsets.clone(),
            on_loss,
            pending_objects: VecDeque::new(),
            downloads: VecDeque::new(),
            open_transactions: BTreeMap::new(),
            last_header: None,
            loss_messages: Vec::new(),
        };
        if offsets.is_empty() {
            progress.add_bytes(saved_partition.bytes);
            return Ok(reader);
        }

        let entries = match list_objects(bucket, saved_partition).await {
            Ok(entries) => entries,
            Err(error) => return reader.skip_lost_range(offsets, error).map(|_| reader),
        };
        for entry in entries {
            // To skip a lost object, the reader has to know which transactions are open there, and
            // only the earlier objects tell that.
            let is_needed = (entry.end > offsets.start || on_loss == OnLostObject::Skip)
                && entry.first < offsets.end;
            if is_needed {
                reader.pending_objects.push_back(entry);
            } else {
                progress.add_bytes(entry.bytes);
            }
        }
        Ok(reader)
    }

    /// Returns the record batches of the next object, and downloads some objects ahead. `None` at
    /// the end of the range.
    #[env::boxed]
    pub(crate) async fn next_batches(&mut self) -> Result<Option<Bytes>, BackupError> {
        loop {
            while self.downloads.len() < MAX_CONCURRENT_DOWNLOADS
                && let Some(entry) = self.pending_objects.pop_front()
            {
                let object_prefix = self.object_prefix.clone();
                self.downloads.push_back((
                    entry.clone(),
                    env::spawn(async move { object_prefix.get_object(&entry).await }),
                ));
            }
            let Some((entry, download)) = self.downloads.pop_front() else {
                return Ok(None);
            };

            let offsets =
                entry.first.max(self.saved_partition.start)..entry.end.min(self.offsets.end);
            let object_batches = match download.await.map_err(malformed)? {
                Ok(object) => object
                    .read(Offset(offsets.start)..Offset(offsets.end), usize::MAX, true)
                    .load()
                    .map_err(malformed)?,
                Err(error) => self.skip_lost_range(offsets, error.into())?,
            };
            self.track_transactions(&object_batches);
            self.progress.add_bytes(entry.bytes);

            let requested_batches =
                batches_from_offset(&object_batches, Offset(self.offsets.start));
            if !requested_batches.is_empty() {
                return Ok(Some(requested_batches));
            }
        }
    }

    /// Updates the set of open transactions and the last batch header from the batches in `bytes`.
    fn track_transactions(&mut self, bytes: &[u8]) {
        for header in batches(bytes).flatten().map(|batch| batch.header) {
            match header
                .producer_id
                .filter(|_| header.attributes.is_transactional())
            {
                Some(id) if header.attributes.is_control() => self.open_transactions.remove(&id),
                Some(id) => self.open_transactions.insert(id, header.producer_epoch),
                None => None,
            };
            self.last_header = Some(header);
        }
    }

    /// Skips `offsets`, whose bucket object is missing or corrupt, and records a message about the
    /// loss. Returns `error` if skipping is not allowed, or if the error has another cause.
    ///
    /// The lost range may have ended the open transactions, so this returns an abort marker for
    /// each, to put into the gap. If the gap is too small for the markers, the partition ends
    /// there.
    fn skip_lost_range(
        &mut self,
        offsets: Range<i64>,
        error: BackupError,
    ) -> Result<Bytes, BackupError> {
        if self.on_loss == OnLostObject::Fail || !error.is_lost_object() {
            return Err(error);
        }
        let SavedPartition {
            topic, partition, ..
        } = self.saved_partition;
        self.loss_messages.push(format!(
            "{topic}-{partition} lacks the offsets {} to {}: {error}",
            offsets.start,
            offsets.end - 1
        ));

        // No batch has been read yet, so no transaction is known to be open.
        let Some(last) = self.last_header else {
            return Ok(Bytes::new());
        };
        let mut markers = TxnMarkerBuilder {
            bytes: Vec::new(),
            next_offset: Offset(offsets.start),
            leader_epoch: last.leader_epoch,
            timestamp: last.max_timestamp,
        };
        self.open_transactions
            .iter()
            .try_for_each(|(id, epoch)| markers.push(*id, *epoch, TransactionResult::Abort))?;
        if markers.next_offset.0 <= offsets.end {
            return Ok(markers.bytes.into());
        }

        // Without the abort markers, a later commit marker would commit records that were aborted.
        self.loss_messages.push(format!("{topic}-{partition} ends there, because the outcomes of its open transactions are unknown"));
        self.pending_objects.clear();
        self.downloads.clear();
        Ok(Bytes::new())
    }
}

/// Drops the leading batches that lie wholly below `offset`, and returns the others.
pub(crate) fn batches_from_offset(bytes: &Bytes, offset: Offset) -> Bytes {
    let skipped = batches(bytes)
        .flatten()
        .take_while(|batch| batch.header.next_offset() <= offset);
    bytes.slice(skipped.map(|batch| batch.bytes.len()).sum::<usize>()..)
}

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionResult {
    Abort,
    Commit,
}

/// Builds transaction markers at consecutive offsets.
pub(crate) struct TxnMarkerBuilder {
    pub(crate) bytes: Vec<u8>,
    pub(crate) next_offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) timestamp: Timestamp,
}

impl TxnMarkerBuilder {
    /// Appends a commit or abort marker for a producer.
    pub(crate) fn push(
        &mut self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        result: TransactionResult,
    ) -> Result<(), BackupError> {
        let committed = result == TransactionResult::Commit;
        let marker = EndTxnMarker {
            committed,
            coordinator_epoch: 0,
        };
        let mut batch = BatchBuilder::new(records::Codec::None)
            .base_offset(self.next_offset)
            .leader_epoch(self.leader_epoch)
            .producer(producer_id, producer_epoch, -1)
            .transactional()
            .control();
        batch.push(
            self.timestamp,
            Some(&marker.kind().key()),
            Some(&marker.value()),
            &[],
        );

        self.bytes.extend(batch.build().map_err(malformed)?);
        self.next_offset = self.next_offset.next();
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
