//! Searches one partition for the records that have a key or an id, a step at a time.
//!
//! The log's index says where such records may be. Each is read and compared, so the index never decides. Markers,
//! hidden records and the aborted ones that the reader's isolation excludes are no results.
//!
//! Invariant: a step returns every match between where it began and where it stopped, and it always makes progress.

use std::collections::VecDeque;
use std::error::Error;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use coordinators::delay::limits::SECTION_BYTES_MAX;
use coordinators::delay::{has_hidden, reveal};
pub use log::Direction;
use log::{Log, ReadError};
use records::{Batch, Offset, Record, Timestamp, batches};
use replication::Partition;

use crate::entries::Entry;
use crate::error::{PartitionError, ReadRefusal};
use crate::read::{Cache, Isolation, is_aborted, refusal};
use crate::tiers;

/// A step ends once it has read this much, so that it holds its thread for milliseconds.
pub const STEP_BYTES: usize = 8 << 20;

/// A step ends once its matches have this size.
const FOUND_BYTES: usize = 1 << 20;

/// A step ends once it has this many matches, whatever the caller wants.
const FOUND_MAX: usize = 4_096;

/// The size of a read where the index does not help.
const READ_BYTES: usize = 64 << 10;

/// A log can only be read forwards. So a scan reads windows, which grow until they have about this size.
const WINDOW_BYTES: usize = 256 << 10;

/// The offsets in the first window.
const WINDOW_MIN: i64 = 16;

/// What to look for.
pub struct Search<'a> {
    /// The key or header value that the index is asked for. Without one, the search reads all records.
    pub term: Option<&'a [u8]>,
    /// An offset that may match although the index does not have the term for it.
    pub also: Option<Offset>,
    /// Decides about a record, given its offset and timestamp.
    pub matches: &'a dyn Fn(&Record<'_>, Offset, Timestamp) -> bool,
    /// The timestamps of the records.
    pub times: RangeInclusive<i64>,
    /// The most matches to return.
    pub count: usize,
    /// Whether the oldest or the newest matches come first.
    pub direction: Direction,
    /// What the reader may see.
    pub isolation: Isolation,
}

/// The outcome of a step.
#[derive(Debug, Default)]
pub struct Step {
    /// The matches, in the order of the search.
    pub entries: Vec<Entry>,
    /// The offsets that are left.
    pub rest: Range<Offset>,
    /// How much was read or unpacked.
    pub read_bytes: usize,
    found_bytes: usize,
}

/// The matches in some whole batches.
#[derive(Default)]
struct Window {
    offsets: Range<Offset>,
    /// Only those that come first in the search, if there are too many.
    entries: VecDeque<Entry>,
    read_bytes: usize,
}

impl Search<'_> {
    /// Searches the beginning of `offsets`, or their end if it goes backwards. Waits for the disk, but not for the bucket.
    pub fn step(
        &self,
        downloads: &Cache,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Result<Step, ReadRefusal> {
        loop {
            let local_start = partition.local_start();
            let step = self.try_step(downloads, partition, offsets.clone())?;
            // Repeat the step if records have left the disk meanwhile, because the index has forgotten them.
            if partition.remote().is_none() || partition.local_start() == local_start {
                return Ok(step);
            }
        }
    }

    /// One attempt of [`Search::step`]: scans the index's candidates among the local records, and all records in the bucket.
    fn try_step(
        &self,
        downloads: &Cache,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Result<Step, ReadRefusal> {
        let is_empty = partition.at_rest().is_some_and(|(start, end)| start >= end);
        if is_empty && partition.knows_high_watermark() {
            return Ok(Step::default());
        }

        let log = partition.log().map_err(|error| ReadRefusal::Storage(error.to_string()))?;
        if !partition.knows_high_watermark() {
            return Err(ReadRefusal::Partition(PartitionError::EndUnknown));
        }

        if self.isolation.is_in_doubt(&log) && partition.report_damage() {
            return Err(ReadRefusal::Repairing);
        }

        let end = self.isolation.end(partition);
        let local_start = log.log_start();
        let all = offsets.start.max(partition.start_beside(local_start))..offsets.end.min(end);
        let mut step = Step { rest: all.clone(), ..Step::default() };
        let look_up =
            |term, offsets| log.look_up(term, &offsets, self.times.clone(), self.direction);

        // The bucket has no index.
        let local = all.start.max(local_start).min(all.end)..all.end;
        // Each part is a range of offsets, and whether the index covers it.
        let mut parts = vec![(all.start..local.start, false)];
        match self.also.filter(|also| local.contains(also)) {
            Some(also) => parts.extend([
                (local.start..also, true),
                (also..also.next(), false),
                (also.next()..local.end, true),
            ]),
            None => parts.push((local, true)),
        }

        let source = Source { downloads, partition, log: &log, end };
        let mut parts = parts.into_iter();
        while let Some((part, is_indexed)) = self.direction.next_of(&mut parts) {
            let term = if is_indexed { self.term } else { None };
            let whole = term.is_none().then(|| part.clone());
            let candidates = term.map(|it| look_up(it, part)).into_iter().flatten();
            for candidate in candidates.chain(whole) {
                match self.scan(source, &candidate, &mut step) {
                    Ok(true) => {}
                    Err(ReadRefusal::Downloading(_)) if step.rest != all => return Ok(step),
                    Err(error) if step.entries.is_empty() => return Err(error),
                    // The next step reports an error after these matches.
                    Ok(false) | Err(_) => return Ok(step),
                }
            }
        }
        Ok(Step { rest: Range::default(), ..step })
    }

    fn wanted(&self) -> usize {
        self.count.clamp(1, FOUND_MAX)
    }

    /// Scans `range` window by window, adds its matches to `step`, and moves the step past it. Returns false if the step is full.
    fn scan(
        &self,
        source: Source<'_>,
        range: &Range<Offset>,
        step: &mut Step,
    ) -> Result<bool, ReadRefusal> {
        let mut span = WINDOW_MIN;
        let mut read_bytes = step.read_bytes;
        loop {
            let left = range.start.max(step.rest.start)..range.end.min(step.rest.end);
            if left.is_empty() {
                return Ok(true);
            }
            if step.read_bytes >= STEP_BYTES {
                return Ok(false);
            }

            let span_now = span.min(left.end - left.start);
            let asked = match self.direction {
                Direction::Forward => left.start..left.start.plus(span_now),
                Direction::Backward => left.end.plus(-span_now)..left.end,
            };
            let window = self.window(source, &asked, &step.rest)?;
            read_bytes += window.read_bytes;
            span = if window.read_bytes < WINDOW_BYTES {
                span_now.saturating_mul(4)
            } else {
                (span_now / 2).max(1)
            };

            if self.direction == Direction::Backward && window.offsets.end < asked.end {
                // The records have become larger, so the window ended before the newest of them. Discard it, and retry with a smaller
                // one.
                span = (span_now / 16).max(1);
                continue;
            }

            step.read_bytes = read_bytes;
            if !self.take(window, step) {
                return Ok(false);
            }
        }
    }

    /// Adds a window's matches to `step`, and moves the step past them. Returns false if the step is full before the window's end.
    fn take(&self, window: Window, step: &mut Step) -> bool {
        let pass = |rest: &mut Range<Offset>, passed: Range<Offset>| match self.direction {
            Direction::Forward => rest.start = passed.end,
            Direction::Backward => rest.end = passed.start,
        };
        let mut entries = window.entries.into_iter();
        while let Some(entry) = self.direction.next_of(&mut entries) {
            pass(&mut step.rest, entry.offset..entry.offset.next());
            step.found_bytes += entry.bytes.len();
            step.entries.push(entry);
            if step.entries.len() >= self.wanted() || step.found_bytes >= FOUND_BYTES {
                return false;
            }
        }

        pass(&mut step.rest, window.offsets);
        true
    }

    /// Reads the batches that cover `asked`, or the first of them if they are large. Collects their matches anywhere in `rest`, so that
    /// a batch with many records is read only once.
    fn window(
        &self,
        source: Source<'_>,
        asked: &Range<Offset>,
        rest: &Range<Offset>,
    ) -> Result<Window, ReadRefusal> {
        let Source { downloads, partition, log, end } = source;
        let storage = |error: &dyn Error| ReadRefusal::Storage(error.to_string());
        let mut window = Window { offsets: asked.start..asked.start, ..Window::default() };
        while window.offsets.end < asked.end && window.read_bytes < STEP_BYTES {
            let from = window.offsets.end;
            let bytes_max = if asked.end - from > 1 { READ_BYTES } else { 1 };
            let (slice, remote) = match log.read(from, end, bytes_max, true) {
                Ok(slice) => (slice, None),
                Err(ReadError::OutOfRange { log_start, .. }) if from < log_start => {
                    let start = partition.start_beside(log_start);
                    if from < start {
                        // Retention has deleted the records meanwhile.
                        window.offsets.end = start;
                        continue;
                    }
                    let at_least_one = true;
                    let (slice, object) = tiers::reads::read(
                        downloads,
                        partition,
                        from..end,
                        bytes_max,
                        at_least_one,
                    )?;
                    (slice, Some(object))
                }
                Err(error) if partition.awaits_repair(&error) => {
                    return Err(ReadRefusal::Repairing);
                }
                Err(error) => return Err(refusal(&error)),
            };

            let mut aborted = match remote {
                Some(object) => object.aborted(from, slice.next),
                None => log.aborted(from, slice.next).map_err(|error| storage(&error))?,
            };
            aborted.retain(|transaction| self.isolation.excludes(transaction));

            aborted.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.last));
            let stored = slice.load().map_err(|error| storage(&error))?;
            let damaged = |error: &dyn Error| {
                ReadRefusal::Damaged(format!("a batch from offset {from} on: {error}"))
            };

            // Without a batch, compaction has left nothing up to the end.
            window.offsets.end = if stored.is_empty() { asked.end } else { from };
            for batch in batches(&stored) {
                let batch = batch.map_err(|error| damaged(&error))?;
                let header = batch.header;
                window.read_bytes += batch.bytes.len();
                if !header.attributes.is_control() && !is_aborted(&header, &aborted) {
                    self.add(&batch, rest, &mut window).map_err(|error| damaged(&*error))?;
                }

                window.offsets.start = window.offsets.start.min(header.base_offset);
                window.offsets.end = header.next_offset().max(from.next());
                if window.offsets.end >= asked.end || window.read_bytes >= STEP_BYTES {
                    break;
                }
            }
        }
        Ok(window)
    }

    /// Adds the matching records of a batch that lie in `rest` to `window`. Hidden records are left out.
    fn add(
        &self,
        batch: &Batch<'_>,
        rest: &Range<Offset>,
        window: &mut Window,
    ) -> Result<(), Box<dyn Error>> {
        if has_hidden(&batch.header) {
            let (visible, unpacked) = reveal(batch, Offset::ZERO)?;
            window.read_bytes += unpacked.saturating_sub(batch.bytes.len());
            return batches(&visible).try_for_each(|batch| self.add(&batch?, rest, window));
        }

        batch.check_crc()?;
        let section = batch.uncompressed_records(SECTION_BYTES_MAX)?;
        window.read_bytes += section.len().saturating_sub(batch.bytes.len());
        let mut records = batch.records(&section);
        let mut before = &*section;
        while let Some(record) = records.next() {
            let record = record?;
            let after = records.rest();
            let bytes = std::mem::replace(&mut before, after);
            let offset = batch.header.base_offset.plus(record.offset_delta.into());
            let timestamp = record.timestamp(&batch.header);

            if !rest.contains(&offset)
                || !self.times.contains(&timestamp.0)
                || !(self.matches)(&record, offset, timestamp)
            {
                continue;
            }

            if window.entries.len() >= self.wanted() {
                match self.direction {
                    Direction::Forward => break,
                    Direction::Backward => drop(window.entries.pop_front()),
                }
            }

            // A copy, so that a small match does not keep a large batch in memory.
            let bytes = Bytes::copy_from_slice(&bytes[..bytes.len() - after.len()]);
            window.entries.push_back(Entry { offset, timestamp, bytes });
        }
        Ok(())
    }
}

/// What a scan reads from.
#[derive(Clone, Copy)]
struct Source<'a> {
    downloads: &'a Cache,
    partition: &'a Arc<Partition>,
    log: &'a Log,
    /// The end of what the reader may see.
    end: Offset,
}
