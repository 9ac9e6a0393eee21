//! Reading batches below the high watermark, and waiting for more.

use std::ops::Range;
use std::sync::Arc;
use std::task::{Wake, Waker};

pub use archive::Cache;
use archive::Object;
use bytes::Bytes;
pub use coordinators::delay::has_hidden;
use log::{AbortedTransaction, Log, ReadError, Region, Slice, Wait};
use records::{BatchHeader, LeaderEpoch, Offset};
use replication::Partition;
use tokio::sync::Notify;

use crate::error::{PartitionError, ReadRefusal};
use crate::tiers;
pub use crate::tiers::reads::{BUCKET_WAIT, downloaded};
use crate::visible::{self, VisibleSlice};

/// The isolation level of a Fetch that stands for [`Isolation::Stored`].
pub const STORED_LEVEL: i8 = 87;
/// The level of the feature `walser` from which a node knows [`STORED_LEVEL`].
pub const STORED_SINCE: i16 = 2;

/// What a reader may see of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All acknowledged records.
    Uncommitted,
    /// Only those before the first open transaction. The reader leaves out aborted ones itself.
    Committed,
    /// All acknowledged records as they are stored, including the hidden ones. Mirrors read at this level.
    Stored,
}

impl Isolation {
    /// The reader sees records below this offset.
    #[must_use]
    pub fn end(self, partition: &Partition) -> Offset {
        match self {
            Isolation::Uncommitted | Isolation::Stored => partition.high_watermark(),
            Isolation::Committed => partition.last_stable(),
        }
    }
}

/// Batches of one partition, and the partition's current offsets.
#[derive(Debug)]
pub struct Fetched {
    /// The batches; may be empty.
    pub slice: Slice,
    /// Everything below this offset is acknowledged.
    pub high_watermark: Offset,
    /// No record below this offset belongs to an open transaction.
    pub last_stable: Offset,
    /// With [`Isolation::Committed`], the aborted transactions among the batches.
    pub aborted: Vec<AbortedTransaction>,
    /// The first offset of the partition.
    pub log_start: Offset,
    /// Whether the size limit left out batches that the reader may see.
    pub is_cut: bool,
    /// The slice holds only a transaction marker, which stands in for delayed records.
    pub is_stand_in: bool,
    /// The available bytes, up to the reader's limit. Includes part of the next batch if that did not fit.
    pub bytes_available: usize,
    /// The offset is in an older segment than the high watermark.
    pub in_older_segment: bool,
}

impl Fetched {
    /// A result without batches and with the partition's current offsets, whatever the partition has at `offset`.
    #[must_use]
    pub fn none_of(partition: &Partition, offset: Offset) -> Fetched {
        let last_stable = partition.last_stable();
        Fetched {
            last_stable,
            ..Fetched::nothing(offset, partition.high_watermark(), partition.log_start())
        }
    }

    /// No batches.
    fn nothing(offset: Offset, high_watermark: Offset, log_start: Offset) -> Fetched {
        Fetched {
            slice: Slice::empty(offset),
            high_watermark,
            last_stable: high_watermark,
            aborted: Vec::new(),
            log_start,
            is_cut: false,
            is_stand_in: false,
            bytes_available: 0,
            in_older_segment: false,
        }
    }
}

/// Reads from `offset` up to what the isolation allows. With `at_least_one`, returns the first batch even if it
/// is larger than `bytes_max`. With [`Wait::Never`], fails with [`ReadRefusal::NotInMemory`] instead of
/// waiting for the disk or opening the log. It never waits for the bucket; see [`downloaded`].
pub fn read(
    downloads: &Cache,
    partition: &Arc<Partition>,
    offset: Offset,
    bytes_max: usize,
    at_least_one: bool,
    wait: Wait,
    isolation: Isolation,
) -> Result<Fetched, ReadRefusal> {
    if let Some((log_start, end)) = partition.at_rest()
        && offset == end
    {
        // Waiting at the end of an idle partition does not open its log.
        return Ok(Fetched::nothing(offset, end, log_start));
    }

    let log = match wait {
        Wait::ForDisk => {
            partition.log().map_err(|error| ReadRefusal::Storage(error.to_string()))?
        }
        Wait::Never => partition.log_at_hand().ok_or(ReadRefusal::NotInMemory)?,
    };

    let high_watermark = partition.high_watermark();
    let log_start = partition.start_beside(log.log_start());
    if offset < log_start || offset > high_watermark.max(log_start) {
        // These records are not acknowledged yet. A consumer may have read them before a restart: they
        // are acknowledged again in a moment.
        if offset > high_watermark && offset <= log.log_end() {
            return Ok(Fetched::nothing(offset, high_watermark, log_start));
        }
        return Err(ReadRefusal::OutOfRange {
            asked: offset,
            start: log_start,
            end: high_watermark,
        });
    }

    if isolation == Isolation::Committed && log.doubts_transactions() && partition.report_damage() {
        return Err(ReadRefusal::Repairing);
    }

    let last_stable = log.last_stable(high_watermark);
    let end = match isolation {
        Isolation::Uncommitted | Isolation::Stored => high_watermark,
        Isolation::Committed => last_stable,
    };
    if offset >= end {
        return Ok(Fetched { last_stable, ..Fetched::nothing(offset, high_watermark, log_start) });
    }

    // Read after the high watermark: the setting is older than any hidden record below it.
    let may_hide = partition.delays_delivery() && isolation != Isolation::Stored;
    let bytes_max = if may_hide { bytes_max.min(visible::READ_BYTES_MAX) } else { bytes_max };
    let found = match wait {
        // Removing hidden records takes too long for a thread that serves connections.
        Wait::Never if may_hide => Ok(None),
        _ => log.try_read(offset..end, (bytes_max, at_least_one), wait),
    };

    // The object in the bucket, if the batches come from there.
    let mut remote = None;
    let VisibleSlice { slice, is_stand_in } = match found {
        Ok(Some(slice)) if may_hide => {
            let read_on = |at| log.read(at, end, bytes_max, at_least_one).ok();
            visible::only(slice, offset, read_on)?
        }
        Ok(Some(slice)) => VisibleSlice::all_of(slice),
        Ok(None) => return Err(ReadRefusal::NotInMemory),
        Err(ReadError::OutOfRange { log_start: local_start, .. }) => {
            let start = partition.start_beside(local_start);
            if !(start..local_start).contains(&offset) {
                return Err(ReadRefusal::OutOfRange { asked: offset, start, end: high_watermark });
            }
            if wait == Wait::Never {
                // Data from the bucket is not in a file, so it has to be copied. The threads for cold reads do that, which limits how
                // much is copied at a time.
                return Err(ReadRefusal::NotInMemory);
            }

            let (slice, object) =
                tiers::reads::read(downloads, partition, offset..end, bytes_max, at_least_one)?;
            remote = Some(object);
            if may_hide {
                visible::only(slice, offset, |_| None)?
            } else {
                VisibleSlice::all_of(slice)
            }
        }
        Err(error) if partition.awaits_repair(&error) => {
            return Err(ReadRefusal::Repairing);
        }
        Err(error) => return Err(refusal(&error)),
    };

    let aborted = match isolation {
        Isolation::Uncommitted | Isolation::Stored => Vec::new(),
        Isolation::Committed => aborted_within(&log, remote.as_deref(), offset..slice.next, wait)?,
    };

    let is_cut = slice.next < end;
    let active = log.active_segment();
    Ok(Fetched {
        is_cut,
        is_stand_in,
        bytes_available: slice.len().max(if is_cut { bytes_max } else { 0 }),
        in_older_segment: offset < active && active < high_watermark,
        slice,
        high_watermark,
        last_stable,
        aborted,
        log_start: partition.start_beside(log.log_start()),
    })
}

/// The aborted transactions among `offsets`: from the object in the bucket that has these records, or else from the log.
fn aborted_within(
    log: &Log,
    remote: Option<&Object>,
    offsets: Range<Offset>,
    wait: Wait,
) -> Result<Vec<AbortedTransaction>, ReadRefusal> {
    if let Some(object) = remote {
        return Ok(object.aborted(offsets.start, offsets.end));
    }

    let aborted = match wait {
        Wait::ForDisk => log.aborted(offsets.start, offsets.end).map(Some),
        Wait::Never => log.aborted_in_memory(offsets.start, offsets.end),
    };
    aborted
        .map_err(|error| ReadRefusal::Storage(error.to_string()))?
        .ok_or(ReadRefusal::NotInMemory)
}

pub(crate) fn refusal(error: &ReadError) -> ReadRefusal {
    if error.is_damage() {
        ReadRefusal::Damaged(error.to_string())
    } else {
        ReadRefusal::Storage(error.to_string())
    }
}

/// Checks the leader epoch that a client knows (KIP-320), if it sent one.
pub fn check_epoch(
    partition: &Partition,
    known: Option<LeaderEpoch>,
) -> Result<(), PartitionError> {
    let ours = partition.leader_epoch();
    match known {
        Some(known) if known < ours => Err(PartitionError::FencedEpoch),
        Some(known) if known > ours => Err(PartitionError::UnknownEpoch),
        Some(_) | None => Ok(()),
    }
}

/// Waits until the high watermark of one of the partitions has passed its offset.
pub async fn wait_for_more(partitions: &[(Arc<Partition>, Offset)]) {
    let long_poll = Arc::new(LongPollWaker::default());
    let waker = Waker::from(long_poll.clone());
    let mut tickets = Vec::with_capacity(partitions.len());
    for (partition, beyond) in partitions {
        match partition.waiters().wait(beyond.next(), &waker) {
            Some(ticket) => tickets.push(ticket),
            None => return,
        }
    }
    long_poll.0.notified().await;
}

/// The waker that a long poll registers with each partition once. The task may be woken for other reasons meanwhile, and then need
/// not register again.
#[derive(Debug, Default)]
struct LongPollWaker(Notify);

impl Wake for LongPollWaker {
    fn wake(self: Arc<LongPollWaker>) {
        self.0.notify_one();
    }
}

/// Whether the batch belongs to one of the `aborted` transactions, which are sorted by producer and offset.
#[must_use]
pub fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let Some(producer) = header.producer_id else { return false };
    if !header.attributes.is_transactional() {
        return false;
    }

    let offset = header.base_offset;
    let at = aborted.partition_point(|it| (it.producer_id, it.last) < (producer, offset));
    aborted.get(at).is_some_and(|next| next.producer_id == producer && next.first <= offset)
}

/// Reads a region into memory.
pub fn load(region: &Region, wait: Wait) -> Result<Bytes, ReadRefusal> {
    let loaded = match wait {
        Wait::ForDisk => region.load().map(Some),
        Wait::Never => region.load_in_memory(),
    };
    loaded.map_err(|error| ReadRefusal::Storage(error.to_string()))?.ok_or(ReadRefusal::NotInMemory)
}
