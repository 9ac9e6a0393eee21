//! Reading batches below the high watermark, and waiting for more.

use std::ops::Range;
use std::sync::Arc;
use std::task::{Wake, Waker};

pub use archive::RemoteLogCache;
use archive::RemoteObject;
use bytes::Bytes;
pub use coordinators::delay::has_hidden_records;
use log::{AbortedTransaction, DiskWait, FirstBatch, Log, LogSlice, OffsetSet, ReadError, Region};
use records::{LeaderEpoch, Offset};
use replication::Partition;
use tokio::sync::Notify;

use crate::error::{PartitionError, PartitionReadError};
use crate::tiers;
pub use crate::tiers::reads::{DOWNLOAD_TIMEOUT, read_with_download};
pub use crate::visible::is_aborted;
use crate::visible::{self, HiddenRecords, VisibleSlice};

/// The isolation level of a Fetch that stands for [`Isolation::Stored`].
pub const STORED_ISOLATION_LEVEL: i8 = 87;
/// The level of the feature `walser` from which a node knows [`STORED_ISOLATION_LEVEL`].
pub const STORED_ISOLATION_FEATURE_LEVEL: i16 = 2;

/// What a reader may see of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// All acknowledged records.
    Uncommitted,
    /// Kafka's `read_uncommitted`. The broker's own transactions still show only once they are
    /// committed: their protocols promise that nobody gets the messages of a rollback.
    ClientUncommitted,
    /// Only those before the first open transaction. The reader leaves out aborted ones itself.
    Committed,
    /// All acknowledged records as they are stored, including the hidden ones. Mirrors read at this
    /// level.
    Stored,
}

impl Isolation {
    /// The offset below which a consumer with this isolation level may read: the high watermark or
    /// a last stable offset.
    #[must_use]
    pub fn readable_end(self, partition: &Partition) -> Offset {
        match self {
            Isolation::Uncommitted | Isolation::Stored => partition.high_watermark(),
            Isolation::ClientUncommitted => partition.internal_last_stable_offset(),
            Isolation::Committed => partition.last_stable_offset(),
        }
    }

    /// Whether a consumer with this isolation level must not get the records of this aborted
    /// transaction.
    pub(crate) fn hides_aborted(self, transaction: &AbortedTransaction) -> bool {
        match self {
            Isolation::Uncommitted | Isolation::Stored => false,
            // Reserved producer ids are those of the broker's own transactions.
            Isolation::ClientUncommitted => transaction.producer_id.is_reserved(),
            Isolation::Committed => true,
        }
    }

    /// Whether damage in the log may have destroyed a transaction marker that decides what a
    /// consumer with this isolation level gets.
    pub(crate) fn may_miss_markers(self, log: &Log) -> bool {
        match self {
            Isolation::Uncommitted | Isolation::Stored => false,
            Isolation::ClientUncommitted => {
                log.may_have_missed_markers() && log.has_internal_transactions()
            }
            Isolation::Committed => log.may_have_missed_markers(),
        }
    }
}

/// Batches of one partition, and the partition's current offsets.
#[derive(Debug)]
pub struct FetchResult {
    /// The batches; may be empty.
    pub slice: LogSlice,
    /// Everything below this offset is acknowledged.
    pub high_watermark: Offset,
    /// No record below this offset belongs to an open transaction.
    pub last_stable: Offset,
    /// With [`Isolation::Committed`], the aborted transactions among the batches.
    pub aborted: Vec<AbortedTransaction>,
    /// The first offset of the partition.
    pub log_start: Offset,
    /// Whether the size limit left out batches that the reader may see.
    pub is_size_limited: bool,
    /// The slice holds only a stand-in: a transaction marker that moves the consumer past delayed
    /// records.
    pub is_stand_in: bool,
    /// The available bytes, up to the reader's limit. Includes part of the next batch if that did
    /// not fit.
    pub bytes_available: usize,
    /// The offset is in an older segment than the high watermark.
    pub in_older_segment: bool,
}

impl FetchResult {
    /// A result without batches and with the partition's current offsets, whatever the partition
    /// has at `offset`.
    #[must_use]
    pub fn empty_for(partition: &Partition, offset: Offset) -> FetchResult {
        let last_stable = partition.last_stable_offset();
        FetchResult {
            last_stable,
            ..FetchResult::empty(offset, partition.high_watermark(), partition.log_start())
        }
    }

    /// Removes the batches without records that clients with old versions of Fetch cannot read,
    /// such as kafka-go: runs of empty batches, and the stand-in, which is a marker that moves a
    /// consumer past hidden records.
    pub fn adapt_for_old_client(&mut self) {
        if !self.is_stand_in {
            return visible::collapse_empty_batches(&mut self.slice);
        }

        // They would mistake the marker for a record. The leader remembers how far the hidden
        // records go, and the next fetch continues there.
        self.slice.regions.clear();
        self.in_older_segment = false;
        if !self.is_size_limited {
            self.bytes_available = 0;
        }
    }

    /// A result without batches, for a partition without an open transaction.
    fn empty(offset: Offset, high_watermark: Offset, log_start: Offset) -> FetchResult {
        FetchResult {
            slice: LogSlice::empty(offset),
            high_watermark,
            last_stable: high_watermark,
            aborted: Vec::new(),
            log_start,
            is_size_limited: false,
            is_stand_in: false,
            bytes_available: 0,
            in_older_segment: false,
        }
    }
}

/// Reads batches of a partition for a consumer, from `offset` up to what `isolation` allows. Leaves
/// out delayed records that still wait.
///
/// With [`FirstBatch::AnySize`], returns the first batch even if it is larger than `bytes_max`.
/// With [`DiskWait::Never`], fails with [`PartitionReadError::NotInMemory`] instead of waiting for
/// the disk or opening the log. It never waits for tiered storage; see [`read_with_download`].
pub fn read_for_consumer(
    downloads: &RemoteLogCache,
    partition: &Arc<Partition>,
    offset: Offset,
    bytes_max: usize,
    first_batch: FirstBatch,
    wait: DiskWait,
    isolation: Isolation,
) -> Result<FetchResult, PartitionReadError> {
    if let Some((log_start, end)) = partition.closed_log_offsets()
        && offset == end
    {
        // Waiting at the end of an idle partition does not open its log.
        return Ok(FetchResult::empty(offset, end, log_start));
    }

    let log = match wait {
        DiskWait::Allowed => partition
            .log()
            .map_err(|error| PartitionReadError::Storage(error.to_string()))?,
        DiskWait::Never => partition
            .touch_log_if_open()
            .ok_or(PartitionReadError::NotInMemory)?,
    };

    let high_watermark = partition.high_watermark();
    let log_start = partition.log_start_given_local(log.log_start());
    if offset < log_start || offset > high_watermark.max(log_start) {
        // These records are not acknowledged yet. A consumer may have read them before a restart:
        // they are acknowledged again in a moment.
        if offset > high_watermark && offset <= log.log_end() {
            return Ok(FetchResult::empty(offset, high_watermark, log_start));
        }
        return Err(PartitionReadError::OutOfRange {
            requested: offset,
            start: log_start,
            end: high_watermark,
        });
    }

    if isolation.may_miss_markers(&log) && partition.report_damage() {
        return Err(PartitionReadError::Repairing);
    }

    let last_stable = log.last_stable_offset(high_watermark);
    let end = match isolation {
        Isolation::Uncommitted | Isolation::Stored => high_watermark,
        Isolation::ClientUncommitted => log.internal_last_stable_offset(high_watermark),
        Isolation::Committed => last_stable,
    };
    if offset >= end {
        return Ok(FetchResult {
            last_stable,
            ..FetchResult::empty(offset, high_watermark, log_start)
        });
    }

    let reader = PartitionRead {
        downloads,
        partition,
        log: &log,
        end,
        bytes_max,
        first_batch,
        wait,
        isolation,
        high_watermark,
    };
    // Check for delayed delivery after the high watermark is read: the setting is older than any
    // hidden record below it.
    let (VisibleSlice { slice, is_stand_in }, remote_object) =
        if partition.delays_delivery() && isolation != Isolation::Stored {
            reader.read_visible(offset)?
        } else {
            let (slice, remote_object) = reader.read_raw(offset, bytes_max)?;
            if reader
                .hidden_in(&slice, remote_object.as_deref())?
                .is_empty()
            {
                (VisibleSlice::from_slice(slice), remote_object)
            } else {
                reader.read_visible(offset)?
            }
        };

    let aborted = match isolation {
        Isolation::Uncommitted | Isolation::ClientUncommitted | Isolation::Stored => Vec::new(),
        Isolation::Committed => aborted_transactions(
            &log,
            remote_object.as_deref(),
            offset..slice.next_offset,
            wait,
        )?,
    };

    let is_size_limited = slice.next_offset < end;
    let active_segment_start = log.active_base_offset();
    Ok(FetchResult {
        is_size_limited,
        is_stand_in,
        bytes_available: slice.len().max(if is_size_limited { bytes_max } else { 0 }),
        in_older_segment: offset < active_segment_start && active_segment_start < high_watermark,
        slice,
        high_watermark,
        last_stable,
        aborted,
        log_start: partition.log_start_given_local(log.log_start()),
    })
}

/// One read of a partition, with its limits.
struct PartitionRead<'a> {
    downloads: &'a RemoteLogCache,
    partition: &'a Arc<Partition>,
    log: &'a Log,
    end: Offset,
    high_watermark: Offset,
    bytes_max: usize,
    first_batch: FirstBatch,
    wait: DiskWait,
    isolation: Isolation,
}

impl PartitionRead<'_> {
    /// Reads batches as they are stored, from the local log or, below its start, from tiered
    /// storage. In that case, also returns the object that they come from.
    fn read_raw(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<(LogSlice, Option<Arc<RemoteObject>>), PartitionReadError> {
        let PartitionRead {
            downloads,
            partition,
            log,
            end,
            first_batch,
            wait,
            ..
        } = *self;
        match log.try_read(
            from..end,
            (bytes_max, first_batch == FirstBatch::AnySize),
            wait,
        ) {
            Ok(Some(slice)) => Ok((slice, None)),
            Ok(None) => Err(PartitionReadError::NotInMemory),
            Err(ReadError::OutOfRange {
                log_start: local_start,
                ..
            }) => {
                let start = partition.log_start_given_local(local_start);
                if !(start..local_start).contains(&from) {
                    return Err(PartitionReadError::OutOfRange {
                        requested: from,
                        start,
                        end: self.high_watermark,
                    });
                }

                if wait == DiskWait::Never {
                    // Data from the bucket is not in a file, so it has to be copied. The threads
                    // for cold reads do that, which limits how much is copied at a time.
                    return Err(PartitionReadError::NotInMemory);
                }

                let (slice, object) = tiers::reads::read_remote(
                    downloads,
                    partition,
                    from..end,
                    bytes_max,
                    first_batch,
                )?;
                Ok((slice, Some(object)))
            }
            Err(error) if partition.report_read_error(&error) => Err(PartitionReadError::Repairing),
            Err(error) => Err(to_read_error(&error)),
        }
    }

    /// Reads batches without the records that consumers must not see: delayed ones that still wait,
    /// those of the broker's own aborted transactions, and those that a stream has removed. If all
    /// are hidden, the result is a stand-in, which is a marker that moves the consumer past them.
    /// Also returns the object in tiered storage, if the batches come from there.
    fn read_visible(
        &self,
        from: Offset,
    ) -> Result<(VisibleSlice, Option<Arc<RemoteObject>>), PartitionReadError> {
        // Removing records takes too long for a thread that serves connections.
        if self.wait == DiskWait::Never {
            return Err(PartitionReadError::NotInMemory);
        }

        // The leader caches runs of hidden records, and skips them. It does so only for consumers,
        // because an old client does not get the stand-in, and fetches the same offset again.
        let epoch = self.partition.leader_epoch();
        let is_consumer = matches!(
            self.isolation,
            Isolation::ClientUncommitted | Isolation::Committed
        );
        let hidden_run_end = self
            .partition
            .with_range_cache(epoch, |spans| spans.hidden_run_end(from));
        let start = match hidden_run_end.flatten().filter(|_| is_consumer) {
            // If nothing follows the run, its last batch is read again, which gives the stand-in.
            Some(run_end) => run_end.min(self.end - 1),
            None => from,
        };

        let bytes_max = self.bytes_max.min(visible::READ_BYTES_MAX);
        let (slice, remote_object) = self.read_raw(start, bytes_max)?;
        let find_hidden = |slice: &LogSlice| self.hidden_in(slice, remote_object.as_deref());
        let read_next = |offset| {
            remote_object
                .is_none()
                .then(|| {
                    self.log
                        .read_with(offset, self.end, bytes_max, self.first_batch)
                        .ok()
                })
                .flatten()
        };
        let visible_slice = visible::remove_hidden_records(slice, start, find_hidden, read_next)?;
        if visible_slice.is_stand_in && is_consumer {
            self.partition.with_range_cache(epoch, |spans| {
                spans.insert_hidden_run(from..visible_slice.slice.next_offset);
            });
        }
        Ok((visible_slice, remote_object))
    }

    /// What a consumer must not get of a slice, beside delayed records.
    fn hidden_in(
        &self,
        slice: &LogSlice,
        remote_object: Option<&RemoteObject>,
    ) -> Result<HiddenRecords, PartitionReadError> {
        Ok(HiddenRecords {
            aborted: self.aborted_to_hide(slice, remote_object)?,
            removed: removed_in(self.partition, slice, self.isolation)?,
        })
    }

    /// The broker's own aborted transactions in a slice, for a `read_uncommitted` client, which
    /// would not leave them out itself. Empty at any other isolation level. Sorted for
    /// [`is_aborted`].
    fn aborted_to_hide(
        &self,
        slice: &LogSlice,
        remote_object: Option<&RemoteObject>,
    ) -> Result<Vec<AbortedTransaction>, PartitionReadError> {
        if self.isolation != Isolation::ClientUncommitted {
            return Ok(Vec::new());
        }

        let mut aborted = aborted_transactions(
            self.log,
            remote_object,
            slice.start_offset..slice.next_offset,
            self.wait,
        )?;
        aborted.retain(|transaction| self.isolation.hides_aborted(transaction));
        aborted.sort_unstable_by_key(|transaction| {
            (transaction.producer_id, transaction.marker_offset)
        });
        Ok(aborted)
    }
}

/// The offsets of a slice whose messages a stream has removed. Only its leader knows them.
pub(crate) fn removed_in(
    partition: &Partition,
    slice: &LogSlice,
    isolation: Isolation,
) -> Result<OffsetSet, PartitionError> {
    if !partition.is_stream() || isolation == Isolation::Stored {
        return Ok(OffsetSet::new());
    }
    let offsets = slice.start_offset..slice.next_offset;
    let removed = partition
        .stream_owner()
        .and_then(|(_, owner)| owner.removed_among(offsets));
    removed.ok_or(PartitionError::NotLeader)
}

/// The aborted transactions among `offsets`: from the object in tiered storage that has these
/// records, or else from the log.
fn aborted_transactions(
    log: &Log,
    remote_object: Option<&RemoteObject>,
    offsets: Range<Offset>,
    wait: DiskWait,
) -> Result<Vec<AbortedTransaction>, PartitionReadError> {
    if let Some(object) = remote_object {
        return Ok(object.aborted(offsets.start, offsets.end));
    }

    let aborted = match wait {
        DiskWait::Allowed => log
            .aborted_transactions(offsets.start, offsets.end)
            .map(Some),
        DiskWait::Never => log.cached_aborted_transactions(offsets.start, offsets.end),
    };
    aborted
        .map_err(|error| PartitionReadError::Storage(error.to_string()))?
        .ok_or(PartitionReadError::NotInMemory)
}

pub(crate) fn to_read_error(error: &ReadError) -> PartitionReadError {
    if error.is_damage() {
        PartitionReadError::Damaged(error.to_string())
    } else {
        PartitionReadError::Storage(error.to_string())
    }
}

/// Checks the current leader epoch that a client has sent (KIP-320), if any, against the
/// partition's.
pub fn check_leader_epoch(
    partition: &Partition,
    client_epoch: Option<LeaderEpoch>,
) -> Result<(), PartitionError> {
    let leader_epoch = partition.leader_epoch();
    match client_epoch {
        Some(client_epoch) if client_epoch < leader_epoch => Err(PartitionError::FencedEpoch),
        Some(client_epoch) if client_epoch > leader_epoch => Err(PartitionError::UnknownEpoch),
        Some(_) | None => Ok(()),
    }
}

/// Waits until one of the partitions has a committed record at the offset that is paired with it.
/// This is the long poll of a fetch.
pub async fn wait_for_records(partitions: &[(Arc<Partition>, Offset)]) {
    let long_poll = Arc::new(LongPollWaker::default());
    let waker = Waker::from(long_poll.clone());
    // Dropping these deregisters the waker.
    let mut registrations = Vec::with_capacity(partitions.len());
    for (partition, next_offset) in partitions {
        match partition.waiters().wait(next_offset.next(), &waker) {
            Some(registration) => registrations.push(registration),
            // The record is there already.
            None => return,
        }
    }
    long_poll.0.notified().await;
}

/// The waker that a long poll registers with each partition once. The task may be woken for other
/// reasons meanwhile, and then need not register again.
#[derive(Debug, Default)]
struct LongPollWaker(Notify);

impl Wake for LongPollWaker {
    fn wake(self: Arc<LongPollWaker>) {
        self.0.notify_one();
    }
}

/// Reads a byte range of a log into memory. With [`DiskWait::Never`], fails with `NotInMemory`
/// unless the page cache has it.
pub fn load_region(region: &Region, wait: DiskWait) -> Result<Bytes, PartitionReadError> {
    let loaded = match wait {
        DiskWait::Allowed => region.load().map(Some),
        DiskWait::Never => region.load_in_memory(),
    };
    loaded
        .map_err(|error| PartitionReadError::Storage(error.to_string()))?
        .ok_or(PartitionReadError::NotInMemory)
}
