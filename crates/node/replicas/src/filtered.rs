//! The filtered read: the next records whose keys match some filters, and how far it has looked.
//!
//! The key index only says which batches to read. Each is read like any other
//! ([`crate::entries`]) and compared, so hidden and aborted records stay hidden, and an index that
//! lags or is damaged costs only time.
//!
//! Invariant: a result has every visible match among its offsets. It covers deleted offsets only if
//! it begins with them, so that its caller notices the loss.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinators::delay::limits::SECTION_BYTES_MAX;
use log::{Candidates, DiskWait, KeySelection};
use records::{Offset, Record};
use replication::Partition;

use crate::entries::{Entry, RecordWindow, WINDOW_READ_BYTES, WindowRead};
use crate::error::PartitionReadError;
use crate::key_filters::KeyFilters;
use crate::read::{Isolation, RemoteLogCache, read_with_download};
use crate::replicas::Replicas;
use crate::tiers::remote_keys::RemoteKeyIndexes;

/// A read ends once its matches have this size.
const MATCH_BYTES_MAX: usize = 64 << 10;

/// A read ends once it has gone through this much, so that it holds its thread for milliseconds.
const SEARCHED_BYTES_MAX: usize = 4 << 20;

/// A read ends once it has scanned this much without an index. Its caller may know where the next
/// match is, and skip to it.
const SCANNED_BYTES_MAX: usize = 128 << 10;

/// A look-up in the index counts as this many searched bytes for its table, besides its blocks.
const LOOKUP_BYTES: usize = 16 << 10;

const _: () = assert!(log::INDEXED_SECTION_BYTES_MAX >= SECTION_BYTES_MAX);

/// Fewer offsets are scanned, which is as fast as a look-up.
const INDEXED_OFFSETS_MIN: i64 = 8;

/// If this many candidates lie within [`DENSE_OFFSETS`], one large read costs less than a read for
/// each.
const DENSE_CANDIDATES: usize = 16;
const DENSE_OFFSETS: i64 = 128;

/// A request for the next records that match some filters.
#[derive(Clone, Debug)]
pub struct FilteredRead {
    /// The filters.
    pub filters: KeyFilters,
    /// The offsets to search. The result may end before them, or with the batch that has their end.
    pub offsets: Range<Offset>,
    /// What the reader may see.
    pub isolation: Isolation,
    /// How long to wait for tiered storage.
    pub download_timeout: Duration,
}

/// A filtered read under way, on a thread that may wait for the disk.
struct Search<'a> {
    request: &'a FilteredRead,
    partition: &'a Arc<Partition>,
    downloads: &'a RemoteLogCache,
    remote_keys: &'a RemoteKeyIndexes,
    /// The matches so far. The search goes on at the end of its offsets.
    found: RecordWindow,
    searched_bytes: usize,
    /// The part of `searched_bytes` that no index has covered.
    scanned_bytes: usize,
}

impl Replicas {
    /// Like [`Replicas::read_entries`], but the window has only the records that match the filters.
    /// Its offsets say how far the read has looked, so it can make progress without any record.
    #[env::boxed]
    pub async fn read_filtered(
        &self,
        partition: &Arc<Partition>,
        request: FilteredRead,
    ) -> Result<RecordWindow, PartitionReadError> {
        let from = request.offsets.start;
        let download_timeout = request.download_timeout;
        let downloads = self.downloads.clone();
        let remote_keys = self.remote_keys.clone();
        let replica = partition.clone();
        let result = read_with_download(&self.cold_reads, download_timeout, move || {
            let search = Search {
                request: &request,
                partition: &replica,
                downloads: &downloads,
                remote_keys: &remote_keys,
                found: RecordWindow::empty_at(from),
                searched_bytes: 0,
                scanned_bytes: 0,
            };
            search.run()
        });
        self.skip_if_lost(partition, from, result.await).await
    }
}

impl Search<'_> {
    fn run(mut self) -> Result<RecordWindow, PartitionReadError> {
        match self.search() {
            Err(error) if self.found.offsets.is_empty() => Err(error),
            // The next read reports an error after this progress.
            Ok(()) | Err(_) => Ok(self.found),
        }
    }

    fn cursor(&self) -> Offset {
        self.found.offsets.end
    }

    fn is_full(&self) -> bool {
        self.found.retained_bytes >= MATCH_BYTES_MAX
            || self.searched_bytes >= SEARCHED_BYTES_MAX
            || self.scanned_bytes >= SCANNED_BYTES_MAX
    }

    /// Extends `found` until it is full, or has reached the end of the readable offsets.
    fn search(&mut self) -> Result<(), PartitionReadError> {
        let Search {
            request, partition, ..
        } = *self;
        let from = self.cursor();
        let readable_end = request.isolation.readable_end(partition);
        let end = request.offsets.end.min(readable_end);
        if from < partition.log_start() || end <= from.next() {
            // One batch covers a single offset. An ordinary read also knows what to say about an
            // offset outside of the log.
            return self.read_batches(1, |_| true).map(drop);
        }

        let log = partition
            .log()
            .map_err(|error| PartitionReadError::Storage(error.to_string()))?;
        let selection = if end - from >= INDEXED_OFFSETS_MIN {
            log.select_keys(&request.filters.index_queries())
        } else {
            None
        };

        while self.cursor() < end && !self.is_full() {
            let flow = match self.next_candidates(selection.as_ref(), self.cursor()..end)? {
                Candidates::Listed { offsets, end } => self.read_listed(&offsets, end)?,
                Candidates::Unindexed { end } => self.scan(end)?,
            };
            // Counted only now, so that each read makes progress.
            self.searched_bytes += selection
                .as_ref()
                .map_or(0, KeySelection::take_searched_bytes);
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Asks the index of the local log or of tiered storage about the beginning of `offsets`.
    fn next_candidates(
        &mut self,
        selection: Option<&KeySelection<'_>>,
        offsets: Range<Offset>,
    ) -> Result<Candidates, PartitionReadError> {
        let Some(selection) = selection else {
            return Ok(Candidates::Unindexed { end: offsets.end });
        };

        self.searched_bytes += LOOKUP_BYTES;
        let local_start = self.partition.local_start();
        if offsets.start >= local_start {
            return Ok(selection.next_candidates(offsets));
        }
        let remote_offsets = offsets.start..offsets.end.min(local_start);
        self.remote_keys
            .next_candidates(self.downloads, self.partition, selection, remote_offsets)
    }

    /// Reads the batches of `candidates`, and skips the other offsets below `end`.
    fn read_listed(
        &mut self,
        candidates: &[Offset],
        end: Offset,
    ) -> Result<ControlFlow<()>, PartitionReadError> {
        // A read may go beyond `end`, where the list says nothing.
        let may_match = |offset| offset >= end || candidates.binary_search(&offset).is_ok();
        for (index, &candidate) in candidates.iter().enumerate() {
            let is_dense = candidates
                .get(index + DENSE_CANDIDATES)
                .is_some_and(|later| *later - candidate <= DENSE_OFFSETS);
            // A read always returns its first batch.
            let bytes_max = if is_dense { WINDOW_READ_BYTES } else { 1 };

            // An earlier read may have covered the candidate, and one may end before it.
            while self.cursor() <= candidate {
                if self.skip_to(candidate).is_break()
                    || self.is_full()
                    || self.read_batches(bytes_max, may_match)?.is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(self.skip_to(end))
    }

    /// Reads all batches up to `end`.
    fn scan(&mut self, end: Offset) -> Result<ControlFlow<()>, PartitionReadError> {
        while self.cursor() < end {
            let searched_before = self.searched_bytes;
            if self.is_full() || self.read_batches(WINDOW_READ_BYTES, |_| true)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            self.scanned_bytes += self.searched_bytes - searched_before;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Moves past offsets without a match, unless retention has deleted them meanwhile.
    fn skip_to(&mut self, offset: Offset) -> ControlFlow<()> {
        if self.cursor() < self.partition.log_start() {
            return ControlFlow::Break(());
        }
        self.found.offsets.end = self.cursor().max(offset);
        ControlFlow::Continue(())
    }

    /// Reads up to `bytes_max` at the cursor, and keeps the matches among the offsets that
    /// `may_match`. Breaks if the search cannot go on.
    fn read_batches(
        &mut self,
        bytes_max: usize,
        may_match: impl Fn(Offset) -> bool,
    ) -> Result<ControlFlow<()>, PartitionReadError> {
        let from = self.cursor();
        let filters = &self.request.filters;
        let read = WindowRead {
            from,
            bytes_max,
            isolation: self.request.isolation,
            wait: DiskWait::Allowed,
        };
        let is_match =
            |offset, record: &Record<'_>| may_match(offset) && filters.matches(record.key);
        let window = read.run(self.downloads, self.partition, is_match)?;

        // If retention has overtaken the search, the window may be a gap. The next read then begins
        // with that gap.
        let is_overtaken = from < self.partition.log_start();
        if window.offsets.is_empty() || (is_overtaken && from > self.request.offsets.start) {
            return Ok(ControlFlow::Break(()));
        }

        self.searched_bytes += window.retained_bytes;
        self.found.offsets.end = window.offsets.end;
        for entry in window.entries {
            // A copy, so that a small match does not keep a large batch in memory.
            let bytes = Bytes::copy_from_slice(&entry.bytes);
            self.found.retained_bytes += size_of::<Entry>() + bytes.len();
            self.found.entries.push(Entry { bytes, ..entry });
        }

        Ok(if is_overtaken {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }
}
