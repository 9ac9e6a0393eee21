//! Finds the offsets that may have a term. The caller reads the records there and compares them.
//!
//! A lookup holds one open file and one block at a time, however many records have the term.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use env::File;
use records::Offset;

use super::file::{Entry, Head, Table, damaged, entry, relative_of};
use super::{gaps, segment_of};
use crate::index::relative;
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
pub struct Lookup<'a> {
    log: &'a Log,
    segments: Arc<Vec<Arc<Segment>>>,
    hash: u32,
    times: RangeInclusive<i64>,
    direction: Direction,
    /// Ranges inside one segment, each with its run if it has one.
    parts: std::vec::IntoIter<(Range<Offset>, Option<Head>)>,
    reading: Option<RunCursor>,
}

/// The state of a lookup within one run.
#[derive(Debug)]
struct RunCursor {
    file: Arc<dyn File>,
    table: Table,
    /// The offsets that the lookup has not passed yet. The caller gets them to scan if the run's file fails.
    rest: Range<Offset>,
    wanted: RangeInclusive<Entry>,
    blocks: Range<usize>,
    hits: std::vec::IntoIter<Entry>,
}

impl Log {
    /// Looks for the records in `offsets` that have `term` as their key or in an indexed header. It
    /// may leave out those whose timestamps are not in `times`.
    #[must_use]
    pub fn look_up(
        &self,
        term: &[u8],
        offsets: &Range<Offset>,
        times: RangeInclusive<i64>,
        direction: Direction,
    ) -> Lookup<'_> {
        let (runs, segments) = match self.config.load().key_index {
            Some(headers) => self.current_runs(headers),
            None => (Vec::new(), self.segments.load_full()),
        };
        let mut parts = Vec::new();
        for gap in gaps(offsets.clone(), runs.iter().map(|run| run.head.offsets.clone())) {
            let after = segments.partition_point(|segment| segment.base <= gap.start);
            let bases = segments.iter().skip(after).map(|segment| segment.base..segment.base);
            parts.extend(gaps(gap, bases).into_iter().map(|part| (part, None)));
        }

        parts.extend(runs.into_iter().filter_map(|run| {
            let run_offsets = &run.head.offsets;
            let run_times = &run.head.times;
            let part = run_offsets.start.max(offsets.start)..run_offsets.end.min(offsets.end);
            let is_in_time = run_times.start() <= times.end() && times.start() <= run_times.end();
            (is_in_time && !part.is_empty()).then_some((part, Some(run.head)))
        }));
        parts.sort_by_key(|(part, _)| part.start);
        let hash = self.hash_of_term(term);
        let parts = parts.into_iter();
        Lookup { log: self, segments, hash, times, direction, parts, reading: None }
    }
}

impl Lookup<'_> {
    /// Opens the run `head` to look up the term among the offsets `rest`. Fails if the file was replaced meanwhile.
    fn open(&self, rest: Range<Offset>, head: &Head) -> io::Result<RunCursor> {
        let (file, table) = self.log.open_run(&head.offsets)?;
        if table.head != *head {
            return Err(damaged("it was replaced"));
        }
        let at = |offset| entry(self.hash, relative(head.offsets.start, offset));
        let wanted = at(rest.start)..=at(rest.end.plus(-1));
        let blocks = table.blocks_with(&wanted);
        let hits = Vec::new().into_iter();
        Ok(RunCursor { file, table, rest, wanted, blocks, hits })
    }

    /// Whether all records of the segment with this offset are older than the wanted ones.
    fn is_too_old(&self, offset: Offset) -> bool {
        if *self.times.start() <= 0 {
            return false;
        }

        let segment = segment_of(&self.segments, offset);
        let newest = segment.map(|it| it.max_timestamp(&*self.log.env.disk, &self.log.warm));
        matches!(newest, Some(Ok(Some(newest))) if newest.timestamp.0 < *self.times.start())
    }
}

impl RunCursor {
    /// Returns the next offset in this run that has the term's hash, reading further blocks as needed.
    fn next(&mut self, direction: Direction) -> io::Result<Option<Offset>> {
        loop {
            if let Some(hit) = direction.next_of(&mut self.hits) {
                let offset = self.table.head.offsets.start.plus(relative_of(hit).into());
                match direction {
                    Direction::Forward => self.rest.start = offset.next(),
                    Direction::Backward => self.rest.end = offset,
                }
                return Ok(Some(offset));
            }

            let Some(number) = direction.next_of(&mut self.blocks) else { return Ok(None) };
            let mut block = self.table.block(&*self.file, number)?;
            block.retain(|entry| self.wanted.contains(entry));
            self.hits = block.into_iter();
        }
    }
}

impl Iterator for Lookup<'_> {
    type Item = Range<Offset>;

    fn next(&mut self) -> Option<Range<Offset>> {
        let (rest, head, error) = loop {
            if let Some(mut reading) = self.reading.take() {
                match reading.next(self.direction) {
                    Ok(Some(offset)) => {
                        self.reading = Some(reading);
                        return Some(offset..offset.next());
                    }
                    Ok(None) => {}
                    Err(error) => break (reading.rest, reading.table.head, error),
                }
            }
            match self.direction.next_of(&mut self.parts)? {
                (part, None) if self.is_too_old(part.start) => {}
                (part, None) => return Some(part),
                (part, Some(head)) => match self.open(part.clone(), &head) {
                    Ok(reading) => self.reading = Some(reading),
                    Err(error) => break (part, head, error),
                },
            }
        };
        self.log.keys.give_up(&self.log.dir, &head, &error);
        Some(rest)
    }
}
