//! Finds the offsets that may have a term. The caller reads the records there and compares them.
//!
//! A lookup holds one open file and one block at a time, however many records have the term.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use env::File;
use records::Offset;

use super::file::{KeyEntry, RunHeader, RunTable, invalid_data, pack_entry, relative_offset_of};
use super::terms::KeyTerm;
use super::{segment_for_offset, uncovered_ranges};
use crate::index::to_relative_offset;
use crate::log::Log;
use crate::segment::Segment;

/// The order in which a search visits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The oldest first.
    Forward,
    /// The newest first.
    Backward,
}

impl Direction {
    /// Takes the next item in this direction from `items`, which are in ascending order.
    pub fn next_of<I: DoubleEndedIterator>(self, items: &mut I) -> Option<I::Item> {
        match self {
            Direction::Forward => items.next(),
            Direction::Backward => items.next_back(),
        }
    }
}

/// Yields ranges that together have every record with the term: single offsets from the index, and
/// whatever the index does not cover. It waits for the disk.
#[derive(Debug)]
pub struct KeyLookup<'a> {
    log: &'a Log,
    segments: Arc<Vec<Arc<Segment>>>,
    hash: u32,
    timestamps: RangeInclusive<i64>,
    direction: Direction,
    /// Ranges inside one segment, each with its run if it has one.
    ranges: std::vec::IntoIter<(Range<Offset>, Option<RunHeader>)>,
    cursor: Option<RunCursor>,
}

/// The state of a lookup within one run.
#[derive(Debug)]
struct RunCursor {
    file: Arc<dyn File>,
    table: RunTable,
    /// The offsets that the lookup has not passed yet. The caller gets them to scan if the run's
    /// file fails.
    remaining_offsets: Range<Offset>,
    matching_entries: RangeInclusive<KeyEntry>,
    blocks: Range<usize>,
    hits: std::vec::IntoIter<KeyEntry>,
}

impl Log {
    /// Starts a search of the key index for the records in `offsets` that have `term` as their key
    /// or in an indexed header. The result yields candidate offsets, and whole ranges to scan where
    /// no run (index file) covers the log. It may leave out records whose timestamps are not in
    /// `timestamps`.
    #[must_use]
    pub fn look_up_key(
        &self,
        term: &[u8],
        offsets: &Range<Offset>,
        timestamps: RangeInclusive<i64>,
        direction: Direction,
    ) -> KeyLookup<'_> {
        let (runs, segments) = match self.config.load().indexed_terms() {
            Some(terms) => self.validate_runs(terms),
            None => (Vec::new(), self.segments.load_full()),
        };
        let mut ranges = Vec::new();
        for gap in uncovered_ranges(
            offsets.clone(),
            runs.iter().map(|run| run.header.offsets.clone()),
        ) {
            // Split the gap at the segment boundaries, so that each range can be skipped by its
            // segment's age.
            let next_segment_index =
                segments.partition_point(|segment| segment.base_offset <= gap.start);
            let segment_boundaries = segments
                .iter()
                .skip(next_segment_index)
                .map(|segment| segment.base_offset..segment.base_offset);
            ranges.extend(
                uncovered_ranges(gap, segment_boundaries)
                    .into_iter()
                    .map(|range| (range, None)),
            );
        }

        ranges.extend(runs.into_iter().filter_map(|run| {
            let run_offsets = &run.header.offsets;
            let run_times = &run.header.timestamps;
            let range = run_offsets.start.max(offsets.start)..run_offsets.end.min(offsets.end);
            let overlaps_timestamps =
                run_times.start() <= timestamps.end() && timestamps.start() <= run_times.end();
            (overlaps_timestamps && !range.is_empty()).then_some((range, Some(run.header)))
        }));
        ranges.sort_by_key(|(range, _)| range.start);
        let hash = self.hash_term(KeyTerm::Key(term));
        let ranges = ranges.into_iter();
        KeyLookup {
            log: self,
            segments,
            hash,
            timestamps,
            direction,
            ranges,
            cursor: None,
        }
    }
}

impl KeyLookup<'_> {
    /// Opens the key index file with this `header`, to look up the search term's hash among
    /// `offsets`. Fails if the file was replaced meanwhile.
    fn open_cursor(&self, offsets: Range<Offset>, header: &RunHeader) -> io::Result<RunCursor> {
        let (file, table) = self.log.open_run(&header.offsets)?;
        if table.header != *header {
            return Err(invalid_data("it was replaced"));
        }
        let entry_for =
            |offset| pack_entry(self.hash, to_relative_offset(header.offsets.start, offset));
        let matching_entries = entry_for(offsets.start)..=entry_for(offsets.end.plus(-1));
        let blocks = table.blocks_with(&matching_entries);
        let hits = Vec::new().into_iter();
        Ok(RunCursor {
            file,
            table,
            remaining_offsets: offsets,
            matching_entries,
            blocks,
            hits,
        })
    }

    /// Whether all records of the segment with this offset are older than the requested timestamps,
    /// so that the search can skip it. False if that is unknown.
    fn is_too_old(&self, offset: Offset) -> bool {
        if *self.timestamps.start() <= 0 {
            return false;
        }

        let segment = segment_for_offset(&self.segments, offset);
        let newest = segment
            .map(|segment| segment.max_timestamp(&*self.log.env.disk, &self.log.segment_cache));
        matches!(newest, Some(Ok(Some(newest))) if newest.timestamp.0 < *self.timestamps.start())
    }
}

impl RunCursor {
    /// Returns the next offset in this key index file that has the search term's hash, reading
    /// further blocks as needed. `None` when there are no more.
    fn next_hit(&mut self, direction: Direction) -> io::Result<Option<Offset>> {
        loop {
            if let Some(hit) = direction.next_of(&mut self.hits) {
                let offset = self
                    .table
                    .header
                    .offsets
                    .start
                    .plus(relative_offset_of(hit).into());
                match direction {
                    Direction::Forward => self.remaining_offsets.start = offset.next(),
                    Direction::Backward => self.remaining_offsets.end = offset,
                }
                return Ok(Some(offset));
            }

            let Some(block_index) = direction.next_of(&mut self.blocks) else {
                return Ok(None);
            };
            let mut block = self.table.read_block(&*self.file, block_index)?;
            block.retain(|entry| self.matching_entries.contains(entry));
            self.hits = block.into_iter();
        }
    }
}

impl Iterator for KeyLookup<'_> {
    type Item = Range<Offset>;

    /// Returns the next offsets that may have the search term: a single one from the key index, or
    /// a range that the caller has to scan. If an index file cannot be read, it is discarded, and
    /// its remaining offsets are returned for a scan.
    fn next(&mut self) -> Option<Range<Offset>> {
        let (unsearched_offsets, header, error) = loop {
            if let Some(mut cursor) = self.cursor.take() {
                match cursor.next_hit(self.direction) {
                    Ok(Some(offset)) => {
                        self.cursor = Some(cursor);
                        return Some(offset..offset.next());
                    }
                    Ok(None) => {}
                    Err(error) => break (cursor.remaining_offsets, cursor.table.header, error),
                }
            }
            match self.direction.next_of(&mut self.ranges)? {
                (range, None) if self.is_too_old(range.start) => {}
                (range, None) => return Some(range),
                (range, Some(header)) => match self.open_cursor(range.clone(), &header) {
                    Ok(cursor) => self.cursor = Some(cursor),
                    Err(error) => break (range, header, error),
                },
            }
        };
        self.log
            .key_index
            .discard_run(&self.log.dir, &header, &error);
        Some(unsearched_offsets)
    }
}
