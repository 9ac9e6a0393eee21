//! Reading batches below the high watermark, and waiting for more.

use std::ops::Range;
use std::sync::Arc;
use std::task::{Wake, Waker};

pub use archive::Cache;
use archive::Object;
use bytes::Bytes;
pub use coordinators::delay::has_hidden;
use log::{AbortedTransaction, Log, ReadError, Region, Slice, Wait};
use records::{LeaderEpoch, Offset};
use replication::Partition;
use tokio::sync::Notify;

use crate::error::{PartitionError, ReadRefusal};
use crate::tiers;
pub use crate::tiers::reads::{BUCKET_WAIT, downloaded};
pub use crate::visible::is_aborted;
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
    /// Kafka's `read_uncommitted`. The broker's own transactions still show only once they are committed: their protocols promise that
    /// nobody gets the messages of a rollback.
    ClientUncommitted,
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
            Isolation::ClientUncommitted => partition.last_stable_of_broker(),
            Isolation::Committed => partition.last_stable(),
        }
    }

    /// Whether the reader must not get the records of this aborted transaction.
    pub(crate) fn excludes(self, transaction: &AbortedTransaction) -> bool {
        match self {
            Isolation::Uncommitted | Isolation::Stored => false,
            Isolation::ClientUncommitted => transaction.producer_id.is_reserved(),
            Isolation::Committed => true,
        }
    }

    /// Whether damage in the log may have destroyed a marker that decides what the reader gets.
    pub(crate) fn is_in_doubt(self, log: &Log) -> bool {
        match self {
            Isolation::Uncommitted | Isolation::Stored => false,
            Isolation::ClientUncommitted => {
                log.doubts_transactions() && log.has_internal_transactions()
            }
            Isolation::Committed => log.doubts_transactions(),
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

    /// Leaves out what clients with old versions of Fetch cannot read, such as kafka-go.
    pub fn suit_old_client(&mut self) {
        if !self.is_stand_in {
            return visible::join_empty_batches(&mut self.slice);
        }

        // They would mistake the marker for a record. The leader remembers how far the hidden records go, and the next fetch goes on there.
        self.slice.regions.clear();
        self.in_older_segment = false;
        if !self.is_cut {
            self.bytes_available = 0;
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

    if isolation.is_in_doubt(&log) && partition.report_damage() {
        return Err(ReadRefusal::Repairing);
    }

    let last_stable = log.last_stable(high_watermark);
    let end = match isolation {
        Isolation::Uncommitted | Isolation::Stored => high_watermark,
        Isolation::ClientUncommitted => log.last_stable_of_broker(high_watermark),
        Isolation::Committed => last_stable,
    };
    if offset >= end {
        return Ok(Fetched { last_stable, ..Fetched::nothing(offset, high_watermark, log_start) });
    }

    let reading = Reading {
        downloads,
        partition,
        log: &log,
        end,
        bytes_max,
        at_least_one,
        wait,
        isolation,
        high_watermark,
    };
    // Read after the high watermark: the setting is older than any hidden record below it.
    let (VisibleSlice { slice, is_stand_in }, remote) =
        if partition.delays_delivery() && isolation != Isolation::Stored {
            reading.visible(offset)?
        } else {
            let (slice, remote) = reading.stored(offset, bytes_max)?;
            if reading.rolled_back(&slice, remote.as_deref())?.is_empty() {
                (VisibleSlice::all_of(slice), remote)
            } else {
                reading.visible(offset)?
            }
        };

    let aborted = match isolation {
        Isolation::Uncommitted | Isolation::ClientUncommitted | Isolation::Stored => Vec::new(),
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

/// The limits of one read.
struct Reading<'a> {
    downloads: &'a Cache,
    partition: &'a Arc<Partition>,
    log: &'a Log,
    end: Offset,
    high_watermark: Offset,
    bytes_max: usize,
    at_least_one: bool,
    wait: Wait,
    isolation: Isolation,
}

impl Reading<'_> {
    /// Reads batches as they are stored. Also returns the object in the bucket, if they come from there.
    fn stored(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<(Slice, Option<Arc<Object>>), ReadRefusal> {
        let Reading { downloads, partition, log, end, at_least_one, wait, .. } = *self;
        match log.try_read(from..end, (bytes_max, at_least_one), wait) {
            Ok(Some(slice)) => Ok((slice, None)),
            Ok(None) => Err(ReadRefusal::NotInMemory),
            Err(ReadError::OutOfRange { log_start: local_start, .. }) => {
                let start = partition.start_beside(local_start);
                if !(start..local_start).contains(&from) {
                    return Err(ReadRefusal::OutOfRange {
                        asked: from,
                        start,
                        end: self.high_watermark,
                    });
                }

                if wait == Wait::Never {
                    // Data from the bucket is not in a file, so it has to be copied. The threads for cold reads do that, which limits how
                    // much is copied at a time.
                    return Err(ReadRefusal::NotInMemory);
                }

                let (slice, object) =
                    tiers::reads::read(downloads, partition, from..end, bytes_max, at_least_one)?;
                Ok((slice, Some(object)))
            }
            Err(error) if partition.awaits_repair(&error) => Err(ReadRefusal::Repairing),
            Err(error) => Err(refusal(&error)),
        }
    }

    /// Reads batches without their hidden and rolled-back records.
    fn visible(&self, from: Offset) -> Result<(VisibleSlice, Option<Arc<Object>>), ReadRefusal> {
        // Removing records takes too long for a thread that serves connections.
        if self.wait == Wait::Never {
            return Err(ReadRefusal::NotInMemory);
        }

        // Only for consumers, because their stand-in may be left out, so that they ask for the same offset again.
        let epoch = self.partition.leader_epoch();
        let is_consumer =
            matches!(self.isolation, Isolation::ClientUncommitted | Isolation::Committed);
        let hidden_run_end = self.partition.with_spans(epoch, |spans| spans.hidden_run_end(from));
        let start = match hidden_run_end.flatten().filter(|_| is_consumer) {
            // If nothing follows the run, its last batch is read again, which gives the stand-in.
            Some(run_end) => run_end.min(self.end - 1),
            None => from,
        };

        let bytes_max = self.bytes_max.min(visible::READ_BYTES_MAX);
        let (slice, remote) = self.stored(start, bytes_max)?;
        let rolled_back = |slice: &Slice| self.rolled_back(slice, remote.as_deref());
        let read_on = |at| {
            remote
                .is_none()
                .then(|| self.log.read(at, self.end, bytes_max, self.at_least_one).ok())
                .flatten()
        };
        let found = visible::only(slice, start, rolled_back, read_on)?;
        if found.is_stand_in && is_consumer {
            self.partition
                .with_spans(epoch, |spans| spans.insert_hidden_run(from..found.slice.next));
        }
        Ok((found, remote))
    }

    /// The broker's own aborted transactions in a slice, if the reader would not leave them out itself. Sorted for [`is_aborted`].
    fn rolled_back(
        &self,
        slice: &Slice,
        remote: Option<&Object>,
    ) -> Result<Vec<AbortedTransaction>, ReadRefusal> {
        if self.isolation != Isolation::ClientUncommitted {
            return Ok(Vec::new());
        }

        let mut aborted = aborted_within(self.log, remote, slice.start..slice.next, self.wait)?;
        aborted.retain(|transaction| self.isolation.excludes(transaction));
        aborted.sort_unstable_by_key(|it| (it.producer_id, it.last));
        Ok(aborted)
    }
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

/// Reads a region into memory.
pub fn load(region: &Region, wait: Wait) -> Result<Bytes, ReadRefusal> {
    let loaded = match wait {
        Wait::ForDisk => region.load().map(Some),
        Wait::Never => region.load_in_memory(),
    };
    loaded.map_err(|error| ReadRefusal::Storage(error.to_string()))?.ok_or(ReadRefusal::NotInMemory)
}
