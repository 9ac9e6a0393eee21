//! Reads single records, for protocols that do not send batches.
//!
//! An [`Entry`] shares the bytes of its unpacked batch. Markers, aborted records and hidden ones are left out.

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
const READ_BYTES: usize = 64 << 10;

/// A window takes no further batch once it has unpacked this much.
const UNPACKED_BYTES: usize = 1 << 20;

/// Records in a window. An entry can be several times as large as its record.
const ENTRIES_MAX: usize = 4_096;

/// One record.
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
pub struct Window {
    /// Empty at the end of the log.
    pub offsets: Range<Offset>,
    /// The records, in order.
    pub entries: Vec<Entry>,
    /// About how much memory the entries keep alive.
    pub bytes: usize,
}

impl Window {
    /// A window without records.
    #[must_use]
    pub fn at(from: Offset) -> Window {
        Window { offsets: from..from, ..Window::default() }
    }

    /// The first record at or after an offset.
    #[must_use]
    pub fn since(&self, offset: Offset) -> Option<&Entry> {
        self.entries.get(self.entries.partition_point(|entry| entry.offset < offset))
    }

    /// Adds the records of a batch that lies in `stored`.
    pub fn unpack(&mut self, batch: &Batch<'_>, stored: &Bytes) -> Result<(), Box<dyn Error>> {
        // The checksum is verified here, because the client gets single records and never sees it.
        batch.check_crc()?;
        let section = match batch.uncompressed_records(SECTION_BYTES_MAX)? {
            Cow::Borrowed(section) => stored.slice_ref(section),
            Cow::Owned(section) => section.into(),
        };
        self.bytes += section.len();

        let mut records = batch.records(&section);
        let mut position = 0;
        while let Some(record) = records.next() {
            let record = record?;
            let end = section.len() - records.rest().len();
            let offset = batch.header.base_offset.plus(record.offset_delta.into());
            if self.entries.len() >= ENTRIES_MAX {
                return Ok(());
            }

            if offset >= self.offsets.end {
                let timestamp = record.timestamp(&batch.header);
                let bytes = section.slice(position..end);
                self.entries.push(Entry { offset, timestamp, bytes });
                self.offsets.end = offset.next();
                self.bytes += size_of::<Entry>();
            }
            position = end;
        }

        self.offsets.end = self.offsets.end.max(batch.header.next_offset());
        Ok(())
    }
}

impl Replicas {
    /// Reads some records from an offset on. Offsets below the start of the log count as a gap, and so do damaged ones
    /// that no replica can repair: most of these readers cannot seek past them.
    #[env::boxed]
    pub async fn read_entries(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
    ) -> Result<Window, ReadRefusal> {
        self.entries_within(partition, from, isolation, BUCKET_WAIT).await
    }

    /// Like [`Replicas::read_entries`], but does not wait for the bucket. For a reader that already holds records, which must not be
    /// delayed.
    #[env::boxed]
    pub async fn try_entries(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
    ) -> Result<Window, ReadRefusal> {
        self.entries_within(partition, from, isolation, Duration::ZERO).await
    }

    /// Reads a window from memory if possible, else on a thread for cold reads. Waits up to `wait` for the bucket, and skips lost
    /// records.
    async fn entries_within(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        isolation: Isolation,
        wait: Duration,
    ) -> Result<Window, ReadRefusal> {
        let outcome = match window(&self.downloads, partition, from, isolation, Wait::Never) {
            Err(ReadRefusal::NotInMemory) => {
                let downloads = self.downloads.clone();
                let partition = partition.clone();
                downloaded(&self.cold_reads, wait, move || {
                    window(&downloads, &partition, from, isolation, Wait::ForDisk)
                })
                .await
            }
            other => other,
        };
        match outcome {
            Err(refusal @ ReadRefusal::Damaged(_)) => {
                Box::pin(self.pass_damage(partition, from)).await?.ok_or(refusal)
            }
            other => other,
        }
    }

    /// Examines the damage that a read at `from` has met. Returns an empty window that skips it if no replica can repair it, and `None`
    /// if that is not established. Fails with `Repairing` while a repair is possible.
    async fn pass_damage(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
    ) -> Result<Option<Window>, ReadRefusal> {
        let replica = partition.clone();
        let examine = move || {
            let log = replica.log().ok()?;
            // Only durable records count as damaged, and only a failed read makes their segment a suspect.
            let _ = log.sync();
            let _ = log.read(from, log.log_end(), 1, true);
            replica.storage().dir.examine_suspects(&log::FullSpeed);
            log.damages().into_iter().find(|it| (it.first..it.end).contains(&from))
        };

        let damage = self.cold_reads.run(examine).await.ok().flatten();
        if partition.report_damage() {
            return Err(ReadRefusal::Repairing);
        }

        let Some(damage) = damage.filter(|it| partition.is_lost(it)) else { return Ok(None) };
        let id = partition.id();
        let end = damage.end.min(partition.high_watermark());
        self.mended.passed.fetch_add((end - from).unsigned_abs(), Ordering::Relaxed);
        tracing::warn!(topic = %id.topic, partition = id.index, %from, %end, "a reader passes over damaged records");
        Ok(Some(Window { offsets: from..end, ..Window::default() }))
    }
}

/// Reads one window of visible records from `from` on. With `Wait::Never`, fails with `NotInMemory` rather than read the disk or
/// decompress.
fn window(
    downloads: &Cache,
    partition: &Arc<Partition>,
    from: Offset,
    isolation: Isolation,
    wait: Wait,
) -> Result<Window, ReadRefusal> {
    let at_least_one = true;
    let mut fetched =
        match read(downloads, partition, from, READ_BYTES, at_least_one, wait, isolation) {
            Err(ReadRefusal::OutOfRange { start, .. }) if from < start => {
                return Ok(Window { offsets: from..start, ..Window::default() });
            }
            other => other?,
        };

    fetched.aborted.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.last));
    let mut window = Window::at(from);
    let Some(region) = fetched.slice.regions.first() else {
        return Ok(Window { offsets: from..fetched.slice.next.max(from), ..window });
    };

    let stored = load(region, wait)?;
    for batch in batches(&stored) {
        let added = match batch {
            _ if window.bytes >= UNPACKED_BYTES || window.entries.len() >= ENTRIES_MAX => break,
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
            Ok(batch) => window.unpack(&batch, &stored),
        };
        match added {
            Ok(()) => {}
            // The next read reports damage after these records.
            Err(_) if !window.offsets.is_empty() => break,
            Err(error) => {
                return Err(ReadRefusal::Damaged(format!("the batch at offset {from}: {error}")));
            }
        }
    }

    window.bytes = window.bytes.max(stored.len());
    Ok(window)
}
