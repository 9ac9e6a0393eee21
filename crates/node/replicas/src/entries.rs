//! Reads single records, for protocols that do not send batches.
//!
//! An [`Entry`] shares the bytes of its decompressed batch. Transaction markers, aborted records
//! and delayed records that still wait are left out.

use std::borrow::Cow;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use coordinators::delay::limits::SECTION_BYTES_MAX;
use log::{DiskWait, FirstBatch};
use records::{Batch, Codec, Offset, Record, Records, Timestamp, batches};
use replication::Partition;

use crate::error::PartitionReadError;
use crate::read::{
    DOWNLOAD_TIMEOUT, Isolation, RemoteLogCache, is_aborted, load_region, read_for_consumer,
    read_with_download,
};
use crate::replicas::Replicas;

/// A window takes this much of the log, or one larger batch.
pub(crate) const WINDOW_READ_BYTES: usize = 64 << 10;

/// A window takes no further batch once it has decompressed this much.
const WINDOW_DECODED_BYTES_MAX: usize = 1 << 20;

/// Records in a window. An entry can be several times as large as its record.
const WINDOW_ENTRIES_MAX: usize = 4_096;

/// One record of a log, with its absolute offset and timestamp.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its offset.
    pub offset: Offset,
    /// Its timestamp.
    pub timestamp: Timestamp,
    /// The record as its batch encodes it.
    pub bytes: Bytes,
}

impl Entry {
    /// Key, value and headers.
    #[must_use]
    pub fn record(&self) -> Record<'_> {
        Records::new(&self.bytes, 1)
            .next()
            .and_then(Result::ok)
            .unwrap_or_default()
    }
}

/// All records that a consumer may see in a range of offsets.
#[derive(Debug, Default)]
pub struct RecordWindow {
    /// Empty at the end of the log.
    pub offsets: Range<Offset>,
    /// The records, in order.
    pub entries: Vec<Entry>,
    /// About how much memory the entries keep alive.
    pub retained_bytes: usize,
}

impl RecordWindow {
    /// A window without records that starts at `from`.
    #[must_use]
    pub fn empty_at(from: Offset) -> RecordWindow {
        RecordWindow {
            offsets: from..from,
            ..RecordWindow::default()
        }
    }

    /// The first record at or after an offset.
    #[must_use]
    pub fn first_at_or_after(&self, offset: Offset) -> Option<&Entry> {
        self.entries
            .get(self.entries.partition_point(|entry| entry.offset < offset))
    }

    /// Decodes `batch`, and adds its records at or after the end of this window. Stops early when
    /// the window is full. `buffer` contains the batch, so that uncompressed records can share its
    /// memory.
    pub fn add_batch(&mut self, batch: &Batch<'_>, buffer: &Bytes) -> Result<(), Box<dyn Error>> {
        self.add_selected(batch, buffer, |_, _| true)
    }

    /// Like [`RecordWindow::add_batch`], but adds only the records for which `is_selected` is true.
    fn add_selected(
        &mut self,
        batch: &Batch<'_>,
        buffer: &Bytes,
        is_selected: impl Fn(Offset, &Record<'_>) -> bool,
    ) -> Result<(), Box<dyn Error>> {
        // The checksum is verified here, because the client gets single records and never sees it.
        batch.check_crc()?;
        let record_bytes = match batch.uncompressed_records(SECTION_BYTES_MAX)? {
            Cow::Borrowed(record_bytes) => buffer.slice_ref(record_bytes),
            Cow::Owned(record_bytes) => record_bytes.into(),
        };
        self.retained_bytes += record_bytes.len();

        let mut records = batch.records(&record_bytes);
        let mut position = 0;
        while let Some(record) = records.next() {
            let record = record?;
            let end = record_bytes.len() - records.rest().len();
            let offset = batch.header.base_offset.plus(record.offset_delta.into());
            if self.entries.len() >= WINDOW_ENTRIES_MAX {
                return Ok(());
            }

            if offset >= self.offsets.end && is_selected(offset, &record) {
                let timestamp = record.timestamp(&batch.header);
                let bytes = record_bytes.slice(position..end);
                self.entries.push(Entry {
                    offset,
                    timestamp,
                    bytes,
                });
                self.offsets.end = offset.next();
                self.retained_bytes += size_of::<Entry>();
            }
            position = end;
        }

        // Compaction may have removed the last records of the batch.
        self.offsets.end = self.offsets.end.max(batch.header.next_offset());
        Ok(())
    }
}

impl Replicas {
    /// Reads some decoded records from an offset on, for protocols that deliver single messages.
    /// Waits a while for tiered storage. Offsets below the start of the log count as a gap, and so
    /// do damaged ones that no replica can repair: most of these consumers cannot seek past them.
    #[env::boxed]
    pub async fn read_entries(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
    ) -> Result<RecordWindow, PartitionReadError> {
        let read = WindowRead::at(from, isolation);
        self.read_window(partition, read, Offset(i64::MAX), DOWNLOAD_TIMEOUT)
            .await
    }

    /// Reads the first records of some `offsets` as they are stored, for the owner of a stream. It
    /// takes about `bytes_max` of the log, and at least one batch. The window may cover later
    /// offsets, but has no entries for those.
    pub async fn read_stored_entries(
        &self,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
        bytes_max: usize,
    ) -> Result<RecordWindow, PartitionReadError> {
        let read = WindowRead {
            bytes_max,
            ..WindowRead::at(offsets.start, Isolation::Stored)
        };
        self.read_window(partition, read, offsets.end, DOWNLOAD_TIMEOUT)
            .await
    }

    /// Like [`Replicas::read_entries`], but does not wait for a download from tiered storage. For a
    /// consumer that already holds records, which must not be delayed.
    #[env::boxed]
    pub async fn try_read_entries(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
    ) -> Result<RecordWindow, PartitionReadError> {
        let read = WindowRead::at(from, isolation);
        self.read_window(partition, read, Offset(i64::MAX), Duration::ZERO)
            .await
    }

    /// Reads some decoded records below `end`: from memory if possible, else on a thread that may
    /// wait for the disk. Waits up to `download_timeout` for tiered storage. Skips damaged records
    /// that no replica can repair.
    async fn read_window(
        &self,
        partition: &Arc<Partition>,
        read: WindowRead,
        end: Offset,
        download_timeout: Duration,
    ) -> Result<RecordWindow, PartitionReadError> {
        let result = match read.run(&self.downloads, partition, |offset, _| offset < end) {
            Err(PartitionReadError::NotInMemory) => {
                let downloads = self.downloads.clone();
                let partition = partition.clone();
                read_with_download(&self.cold_reads, download_timeout, move || {
                    let wait = DiskWait::Allowed;
                    let read = WindowRead { wait, ..read };
                    read.run(&downloads, &partition, |offset, _| offset < end)
                })
                .await
            }
            other => other,
        };
        self.skip_if_lost(partition, read.from, result).await
    }

    /// Replaces the `result` of a read at `from` by a gap, if it has met damaged records that no
    /// replica can repair.
    pub(crate) async fn skip_if_lost(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        result: Result<RecordWindow, PartitionReadError>,
    ) -> Result<RecordWindow, PartitionReadError> {
        match result {
            Err(error @ PartitionReadError::Damaged(_)) => {
                Box::pin(self.skip_lost_records(partition, from))
                    .await?
                    .ok_or(error)
            }
            other => other,
        }
    }

    /// Examines the damage that a read at `from` has met. Returns a window without records that
    /// skips the damaged offsets if no replica can repair them, and `None` if that is not
    /// established. Fails with `Repairing` while a repair is possible.
    async fn skip_lost_records(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
    ) -> Result<Option<RecordWindow>, PartitionReadError> {
        let replica = partition.clone();
        let find_damage = move || {
            let log = replica.log().ok()?;
            // Only durable records count as damaged, and only a failed read makes their segment a
            // suspect.
            let _ = log.sync();
            let _ = log.read(from, log.log_end(), 1);
            replica
                .storage()
                .dir
                .scrub_suspect_segments(&log::Unthrottled);
            log.damaged_ranges()
                .into_iter()
                .find(|damage| (damage.start_offset..damage.end_offset).contains(&from))
        };

        let damage = self.cold_reads.run(find_damage).await.ok().flatten();
        if partition.report_damage() {
            return Err(PartitionReadError::Repairing);
        }

        let Some(damage) = damage.filter(|damage| partition.is_lost(damage)) else {
            return Ok(None);
        };
        let id = partition.id();
        let end = damage.end_offset.min(partition.high_watermark());
        self.repair_stats
            .skipped_offsets
            .fetch_add((end - from).unsigned_abs(), Ordering::Relaxed);
        tracing::warn!(topic = %id.topic, partition = id.index, %from, %end, "a reader passes over damaged records");
        Ok(Some(RecordWindow {
            offsets: from..end,
            ..RecordWindow::default()
        }))
    }
}

/// One read of a window.
#[derive(Clone, Copy)]
pub(crate) struct WindowRead {
    pub from: Offset,
    /// The first batch is read even if it is larger.
    pub bytes_max: usize,
    pub isolation: Isolation,
    pub wait: DiskWait,
}

impl WindowRead {
    /// A read of the usual size that does not wait for the disk.
    fn at(from: Offset, isolation: Isolation) -> WindowRead {
        WindowRead {
            from,
            bytes_max: WINDOW_READ_BYTES,
            isolation,
            wait: DiskWait::Never,
        }
    }

    /// Reads and decodes some records, without transaction markers and aborted records, and keeps
    /// those for which `is_selected` is true. Offsets below the log start count as a gap. With
    /// [`DiskWait::Never`], fails with `NotInMemory` rather than read the disk or decompress.
    pub(crate) fn run(
        self,
        downloads: &RemoteLogCache,
        partition: &Arc<Partition>,
        is_selected: impl Fn(Offset, &Record<'_>) -> bool,
    ) -> Result<RecordWindow, PartitionReadError> {
        let WindowRead {
            from,
            bytes_max,
            isolation,
            wait,
        } = self;
        let mut fetched = match read_for_consumer(
            downloads,
            partition,
            from,
            bytes_max,
            FirstBatch::AnySize,
            wait,
            isolation,
        ) {
            Err(PartitionReadError::OutOfRange { start, .. }) if from < start => {
                return Ok(RecordWindow {
                    offsets: from..start,
                    ..RecordWindow::default()
                });
            }
            other => other?,
        };

        // `is_aborted` does a binary search.
        fetched
            .aborted
            .sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.marker_offset));
        let mut window = RecordWindow::empty_at(from);
        let Some(region) = fetched.slice.regions.first() else {
            return Ok(RecordWindow {
                offsets: from..fetched.slice.next_offset.max(from),
                ..window
            });
        };

        let batch_bytes = load_region(region, wait)?;
        for batch in batches(&batch_bytes) {
            let result = match batch {
                _ if window.retained_bytes >= WINDOW_DECODED_BYTES_MAX
                    || window.entries.len() >= WINDOW_ENTRIES_MAX =>
                {
                    break;
                }
                Err(error) => Err(error.into()),
                Ok(batch) if batch.header.next_offset() > fetched.slice.next_offset => {
                    Err("its offset is wrong".into())
                }
                Ok(batch)
                    if batch.header.attributes.is_control()
                        || is_aborted(&batch.header, &fetched.aborted) =>
                {
                    let skipped = batch
                        .check_crc()
                        .map(|()| window.offsets.end = batch.header.next_offset());
                    skipped.map_err(Into::into)
                }
                // Decompression takes too long for a thread that serves connections.
                Ok(batch)
                    if batch.header.codec() != Codec::None && matches!(wait, DiskWait::Never) =>
                {
                    return Err(PartitionReadError::NotInMemory);
                }
                Ok(batch) => window.add_selected(&batch, &batch_bytes, &is_selected),
            };
            match result {
                Ok(()) => {}
                // The next read reports damage after these records.
                Err(_) if !window.offsets.is_empty() => break,
                Err(error) => {
                    return Err(PartitionReadError::Damaged(format!(
                        "the batch at offset {from}: {error}"
                    )));
                }
            }
        }

        window.retained_bytes = window.retained_bytes.max(batch_bytes.len());
        Ok(window)
    }
}
