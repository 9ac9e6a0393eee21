//! Reads single records, for protocols that do not send batches.
//!
//! An [`Entry`] shares the bytes of its decompressed batch. Transaction markers, aborted records and delayed records that still wait are left out.

use std::borrow::Cow;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use coordinators::delay::limits::SECTION_BYTES_MAX;
use log::Wait;
use records::{Batch, Codec, Offset, Record, Records, Timestamp, batches};
use replication::Partition;

use crate::error::ReadRefusal;
use crate::read::{BUCKET_WAIT, Cache, Isolation, downloaded, is_aborted, load, read};
use crate::replicas::Replicas;

/// A window takes this much of the log, or one larger batch.
const WINDOW_READ_BYTES: usize = 64 << 10;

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
        Records::new(&self.bytes, 1).next().and_then(Result::ok).unwrap_or_default()
    }
}

/// All records that a consumer may see in a range of offsets.
#[derive(Debug, Default)]
#[deprecated = "RN:pub:8308746:Window:RecordWindow"]
pub struct Window {
    /// Empty at the end of the log.
    pub offsets: Range<Offset>,
    /// The records, in order.
    pub entries: Vec<Entry>,
    /// About how much memory the entries keep alive.
    #[deprecated = "RN:pub:6398694:bytes:retained_bytes"]
    pub bytes: usize,
}

impl Window {
    /// A window without records that starts at `from`.
    #[must_use]
    #[deprecated = "RN:pub:493594:at:empty_at"]
    pub fn at(from: Offset) -> Window {
        Window { offsets: from..from, ..Window::default() }
    }

    /// The first record at or after an offset.
    #[must_use]
    #[deprecated = "RN:pub:272894:since:first_at_or_after"]
    pub fn since(&self, offset: Offset) -> Option<&Entry> {
        self.entries.get(self.entries.partition_point(|entry| entry.offset < offset))
    }

    /// Decodes `batch`, and adds its records at or after the end of this window. Stops early when the window is full. `buffer` contains the batch, so that uncompressed records can share its memory.
    #[deprecated = "RN:pub:2756875:unpack:add_batch"]
    pub fn unpack(&mut self, batch: &Batch<'_>, buffer: &Bytes) -> Result<(), Box<dyn Error>> {
        // The checksum is verified here, because the client gets single records and never sees it.
        batch.check_crc()?;
        let record_bytes = match batch.uncompressed_records(SECTION_BYTES_MAX)? {
            Cow::Borrowed(record_bytes) => buffer.slice_ref(record_bytes),
            Cow::Owned(record_bytes) => record_bytes.into(),
        };
        self.bytes += record_bytes.len();

        let mut records = batch.records(&record_bytes);
        let mut position = 0;
        while let Some(record) = records.next() {
            let record = record?;
            let end = record_bytes.len() - records.rest().len();
            let offset = batch.header.base_offset.plus(record.offset_delta.into());
            if self.entries.len() >= WINDOW_ENTRIES_MAX {
                return Ok(());
            }

            if offset >= self.offsets.end {
                let timestamp = record.timestamp(&batch.header);
                let bytes = record_bytes.slice(position..end);
                self.entries.push(Entry { offset, timestamp, bytes });
                self.offsets.end = offset.next();
                self.bytes += size_of::<Entry>();
            }
            position = end;
        }

        // Compaction may have removed the last records of the batch.
        self.offsets.end = self.offsets.end.max(batch.header.next_offset());
        Ok(())
    }
}

impl Replicas {
    /// Reads some decoded records from an offset on, for protocols that deliver single messages. Waits a while for tiered storage. Offsets below the start of the log count as a gap, and so do damaged ones that no replica can repair: most of these consumers cannot seek past them.
    #[env::boxed]
    pub async fn read_entries(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
    ) -> Result<Window, ReadRefusal> {
        self.read_entries_with_timeout(partition, from, isolation, BUCKET_WAIT).await
    }

    /// Like [`Replicas::read_entries`], but does not wait for a download from tiered storage. For a consumer that already holds records, which must not be delayed.
    #[env::boxed]
    #[deprecated = "RN:pub:1048600:try_entries:try_read_entries"]
    pub async fn try_entries(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
    ) -> Result<Window, ReadRefusal> {
        self.read_entries_with_timeout(partition, from, isolation, Duration::ZERO).await
    }

    /// Reads some decoded records from `from` on: from memory if possible, else on a thread that may wait for the disk. Waits up to `download_timeout` for tiered storage. Skips damaged records that no replica can repair.
    async fn read_entries_with_timeout(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
        download_timeout: Duration,
    ) -> Result<Window, ReadRefusal> {
        let result = match read_window(&self.downloads, partition, from, isolation, Wait::Never) {
            Err(ReadRefusal::NotInMemory) => {
                let downloads = self.downloads.clone();
                let partition = partition.clone();
                downloaded(&self.cold_reads, download_timeout, move || {
                    read_window(&downloads, &partition, from, isolation, Wait::ForDisk)
                })
                .await
            }
            other => other,
        };
        match result {
            Err(error @ ReadRefusal::Damaged(_)) => {
                Box::pin(self.skip_lost_records(partition, from)).await?.ok_or(error)
            }
            other => other,
        }
    }

    /// Examines the damage that a read at `from` has met. Returns a window without records that skips the damaged offsets if no replica can repair them, and `None` if that is not established. Fails with `Repairing` while a repair is possible.
    async fn skip_lost_records(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
    ) -> Result<Option<Window>, ReadRefusal> {
        let replica = partition.clone();
        let find_damage = move || {
            let log = replica.log().ok()?;
            // Only durable records count as damaged, and only a failed read makes their segment a suspect.
            let _ = log.sync();
            let _ = log.read(from, log.log_end(), 1, true);
            replica.storage().dir.examine_suspects(&log::FullSpeed);
            log.damages().into_iter().find(|damage| (damage.first..damage.end).contains(&from))
        };

        let damage = self.cold_reads.run(find_damage).await.ok().flatten();
        if partition.report_damage() {
            return Err(ReadRefusal::Repairing);
        }

        let Some(damage) = damage.filter(|damage| partition.is_lost(damage)) else {
            return Ok(None);
        };
        let id = partition.id();
        let end = damage.end.min(partition.high_watermark());
        self.mended.passed.fetch_add((end - from).unsigned_abs(), Ordering::Relaxed);
        tracing::warn!(topic = %id.topic, partition = id.index, %from, %end, "a reader passes over damaged records");
        Ok(Some(Window { offsets: from..end, ..Window::default() }))
    }
}

/// Reads and decodes some records from `from` on, without transaction markers and aborted records. Offsets below the log start count as a gap. With `Wait::Never`, fails with `NotInMemory` rather than read the disk or decompress.
fn read_window(
    downloads: &Cache,
    partition: &Arc<Partition>,
    from: Offset,
    isolation: Isolation,
    wait: Wait,
) -> Result<Window, ReadRefusal> {
    let at_least_one = true;
    let mut fetched =
        match read(downloads, partition, from, WINDOW_READ_BYTES, at_least_one, wait, isolation) {
            Err(ReadRefusal::OutOfRange { start, .. }) if from < start => {
                return Ok(Window { offsets: from..start, ..Window::default() });
            }
            other => other?,
        };

    // `is_aborted` does a binary search.
    fetched.aborted.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.last));
    let mut window = Window::at(from);
    let Some(region) = fetched.slice.regions.first() else {
        return Ok(Window { offsets: from..fetched.slice.next.max(from), ..window });
    };

    let batch_bytes = load(region, wait)?;
    for batch in batches(&batch_bytes) {
        let result = match batch {
            _ if window.bytes >= WINDOW_DECODED_BYTES_MAX
                || window.entries.len() >= WINDOW_ENTRIES_MAX =>
            {
                break;
            }
            Err(error) => Err(error.into()),
            Ok(batch) if batch.header.next_offset() > fetched.slice.next => {
                Err("its offset is wrong".into())
            }
            Ok(batch)
                if batch.header.attributes.is_control()
                    || is_aborted(&batch.header, &fetched.aborted) =>
            {
                let skipped =
                    batch.check_crc().map(|()| window.offsets.end = batch.header.next_offset());
                skipped.map_err(Into::into)
            }
            // Decompression takes too long for a thread that serves connections.
            Ok(batch) if batch.header.codec() != Codec::None && matches!(wait, Wait::Never) => {
                return Err(ReadRefusal::NotInMemory);
            }
            Ok(batch) => window.unpack(&batch, &batch_bytes),
        };
        match result {
            Ok(()) => {}
            // The next read reports damage after these records.
            Err(_) if !window.offsets.is_empty() => break,
            Err(error) => {
                return Err(ReadRefusal::Damaged(format!("the batch at offset {from}: {error}")));
            }
        }
    }

    window.bytes = window.bytes.max(batch_bytes.len());
    Ok(window)
}
