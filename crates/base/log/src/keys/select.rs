//! Finds the next offsets that may match any of several queries. A query is a list of terms, and
//! a record has to have all of them.
//!
//! The result may have too many offsets, but it lacks no match. The caller reads and compares.

use std::borrow::Cow;
use std::cell::Cell;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use env::File;
use records::{Batch, Offset};

use super::file::{
    BLOCK_ENTRIES, KeyEntry, RunHeader, RunTable, invalid_data, pack_entry, relative_offset_of,
};
use super::runs::IndexRun;
use super::terms::{CollectedEntries, KeyTerm, TERMS_PER_RECORD_MAX};
use crate::config::IndexedTerms;
use crate::index::to_relative_offset;
use crate::log::Log;

/// One step returns at most this many offsets for each query.
const HITS_MAX: usize = if cfg!(test) { 5 } else { 512 };

/// One step skips at most this many candidates for each query. Two common terms that rarely meet
/// would otherwise take it through a whole run.
const SKIPS_MAX: usize = if cfg!(test) { 3 } else { 16_384 };

/// A run in memory has at most this many entries, of 8 bytes each.
const MEMORY_ENTRIES_MAX: usize = if cfg!(test) { 2_000 } else { 4 << 20 };

/// A query ignores a term that fills this many times the blocks of its rarest term. Reading those
/// blocks would cost more than it saves.
const COMMON_TERM_FACTOR: usize = 3;

/// What the key index knows about the beginning of a range of offsets.
#[derive(Debug, PartialEq, Eq)]
pub enum Candidates {
    /// No other offset below `end` has a match.
    Listed {
        /// The offsets that may match, in ascending order.
        offsets: Vec<Offset>,
        /// The list covers the offsets below this one.
        end: Offset,
    },
    /// The index does not cover the offsets below `end`, so the caller has to scan them.
    Unindexed {
        /// Where the index goes on.
        end: Offset,
    },
}

/// Queries over the runs that a log had at one moment. Its methods wait for the disk.
#[derive(Debug)]
pub struct KeySelection<'a> {
    log: &'a Log,
    terms: IndexedTerms,
    /// The hashes of each query's terms. No query is empty.
    queries: Vec<Vec<u32>>,
    runs: Vec<IndexRun>,
    searched_bytes: Cell<usize>,
}

/// A run in memory, for batches that the log does not have on its disk.
#[derive(Debug)]
pub struct MemoryRun {
    offsets: Range<Offset>,
    /// `None` if the batches had too many terms, so that it has no entries.
    terms: Option<IndexedTerms>,
    entries: Vec<KeyEntry>,
}

/// The sorted entries of a run, in blocks.
trait EntryBlocks {
    /// The indexes of the blocks that may have some of these entries.
    fn blocks_with(&self, entries: &RangeInclusive<KeyEntry>) -> Range<usize>;
    fn block(&self, index: usize) -> io::Result<Cow<'_, [KeyEntry]>>;
}

struct OpenRun {
    file: Arc<dyn File>,
    table: RunTable,
}

/// Steps through the offsets of one term in one run. All offsets are relative to the run's start.
struct TermCursor<'a> {
    run: &'a dyn EntryBlocks,
    hash: u32,
    last_offset: u32,
    block_index: Option<usize>,
    block: Cow<'a, [KeyEntry]>,
    searched_bytes: &'a Cell<usize>,
}

/// The offsets that have all terms of a query, up to `last`.
struct CommonOffsets {
    hits: Vec<u32>,
    last: u32,
}

impl Log {
    /// Prepares a search of the key index for the records that have all terms of any query. `None`
    /// if the index cannot narrow every query, so that the caller has to scan anyway.
    #[must_use]
    pub fn select_keys(&self, queries: &[Vec<KeyTerm<'_>>]) -> Option<KeySelection<'_>> {
        let terms = self.config.load().indexed_terms()?;
        let hash_query = |query: &Vec<KeyTerm<'_>>| {
            let covered = query.iter().filter(|term| terms.covers(**term));
            let hashes = Vec::from_iter(covered.map(|term| self.hash_term(*term)));
            (!hashes.is_empty()).then_some(hashes)
        };
        let queries = queries.iter().map(hash_query).collect::<Option<_>>()?;

        let (runs, _) = self.validate_runs(terms);
        Some(KeySelection {
            log: self,
            terms,
            queries,
            runs,
            searched_bytes: Cell::new(0),
        })
    }
}

impl KeySelection<'_> {
    /// How many bytes of blocks and batches it has gone through since the last call.
    pub fn take_searched_bytes(&self) -> usize {
        self.searched_bytes.take()
    }

    /// The candidates at the beginning of `offsets`, which must not be empty. A run that cannot be
    /// read is discarded, and its offsets count as unindexed.
    #[must_use]
    pub fn next_candidates(&self, offsets: Range<Offset>) -> Candidates {
        let run_index = self
            .runs
            .partition_point(|run| run.header.offsets.end <= offsets.start);
        let Some(IndexRun { header, .. }) = self.runs.get(run_index) else {
            return Candidates::Unindexed { end: offsets.end };
        };
        if offsets.start < header.offsets.start {
            let end = header.offsets.start.min(offsets.end);
            return Candidates::Unindexed { end };
        }

        let end = header.offsets.end.min(offsets.end);
        self.open(header)
            .and_then(|run| self.list(&run, header.offsets.start, offsets.start..end))
            .unwrap_or_else(|error| {
                let log = self.log;
                log.key_index.discard_run(&log.dir, header, &error);
                Candidates::Unindexed { end }
            })
    }

    /// Indexes `batches`, which are all that the log has had at `offsets`.
    #[must_use]
    pub fn index_in_memory<'b>(
        &self,
        offsets: Range<Offset>,
        batches: impl Iterator<Item = Batch<'b>>,
    ) -> MemoryRun {
        let mut collected = CollectedEntries::starting_at(offsets.start);
        for batch in batches {
            let record_count = batch.header.record_count.unsigned_abs() as usize;
            if collected.entries.len() + record_count * TERMS_PER_RECORD_MAX > MEMORY_ENTRIES_MAX {
                return MemoryRun {
                    offsets,
                    terms: None,
                    entries: Vec::new(),
                };
            }
            let bytes = self
                .log
                .collect_batch_entries(self.terms, &batch, &mut collected);
            self.searched_bytes.update(|searched| searched + bytes);
        }

        let mut entries = collected.entries;
        entries.sort_unstable();
        entries.shrink_to_fit();
        MemoryRun {
            offsets,
            terms: Some(self.terms),
            entries,
        }
    }

    /// The candidates at the beginning of `offsets`, which must begin in `run`.
    #[must_use]
    pub fn next_candidates_in(&self, run: &MemoryRun, offsets: Range<Offset>) -> Candidates {
        let end = run.offsets.end.min(offsets.end);
        let fits_entries = u32::try_from(run.offsets.end - run.offsets.start).is_ok();
        if run.terms != Some(self.terms) || !fits_entries {
            return Candidates::Unindexed { end };
        }
        self.list(run, run.offsets.start, offsets.start..end)
            .unwrap_or(Candidates::Unindexed { end })
    }

    fn open(&self, header: &RunHeader) -> io::Result<OpenRun> {
        let (file, table) = self.log.open_run(&header.offsets)?;
        if table.header != *header {
            return Err(invalid_data("it was replaced"));
        }
        Ok(OpenRun { file, table })
    }

    /// Lists the first candidates among `offsets`, which lie in a run that begins at `base`.
    fn list(
        &self,
        run: &dyn EntryBlocks,
        base: Offset,
        offsets: Range<Offset>,
    ) -> io::Result<Candidates> {
        let first = to_relative_offset(base, offsets.start);
        let mut last = to_relative_offset(base, offsets.end.plus(-1));
        let mut hits = Vec::new();
        for hashes in &self.queries {
            let common = find_common_offsets(run, hashes, first..=last, &self.searched_bytes)?;
            // This query may have further hits, so the list ends where it has stopped.
            last = common.last;
            hits.extend(common.hits);
        }

        hits.retain(|hit| *hit <= last);
        hits.sort_unstable();
        hits.dedup();
        Ok(Candidates::Listed {
            offsets: hits.iter().map(|hit| base.plus((*hit).into())).collect(),
            end: base.plus(last.into()).next(),
        })
    }
}

/// Finds the first of `offsets` that have all the rarer terms among `hashes`. Stops after
/// [`HITS_MAX`] hits or [`SKIPS_MAX`] skips.
fn find_common_offsets(
    run: &dyn EntryBlocks,
    hashes: &[u32],
    offsets: RangeInclusive<u32>,
    searched_bytes: &Cell<usize>,
) -> io::Result<CommonOffsets> {
    let (first, last) = offsets.into_inner();
    let block_count = |hash: u32| {
        run.blocks_with(&(pack_entry(hash, first)..=pack_entry(hash, last)))
            .len()
    };
    let fewest_blocks = hashes.iter().map(|hash| block_count(*hash)).min();
    let blocks_max = fewest_blocks.unwrap_or_default() * COMMON_TERM_FACTOR;
    let mut cursors: Vec<_> = hashes
        .iter()
        .filter(|hash| block_count(**hash) <= blocks_max)
        .map(|hash| TermCursor {
            run,
            hash: *hash,
            last_offset: last,
            block_index: None,
            block: Cow::Borrowed(&[]),
            searched_bytes,
        })
        .collect();
    // The rarest term goes first, because it skips the most.
    cursors.sort_by_key(|cursor| block_count(cursor.hash));

    let mut hits = Vec::new();
    let mut candidate = first;
    let mut skips = 0;
    'candidates: while hits.len() < HITS_MAX && skips < SKIPS_MAX {
        for cursor in &mut cursors {
            match cursor.seek(candidate)? {
                None => return Ok(CommonOffsets { hits, last }),
                Some(next) if next > candidate => {
                    candidate = next;
                    skips += 1;
                    continue 'candidates;
                }
                Some(_) => {}
            }
        }

        hits.push(candidate);
        if candidate == last {
            return Ok(CommonOffsets { hits, last });
        }
        candidate += 1;
    }
    // Each hit and each skip has moved the candidate past `first`.
    let last = candidate - 1;
    Ok(CommonOffsets { hits, last })
}

impl TermCursor<'_> {
    /// The first offset from `from` on that has the term.
    fn seek(&mut self, from: u32) -> io::Result<Option<u32>> {
        let entries = pack_entry(self.hash, from)..=pack_entry(self.hash, self.last_offset);
        for block_index in self.run.blocks_with(&entries) {
            if self.block_index != Some(block_index) {
                self.block = self.run.block(block_index)?;
                self.block_index = Some(block_index);
                let bytes = size_of_val(&*self.block);
                self.searched_bytes.update(|searched| searched + bytes);
            }

            let index = self.block.partition_point(|entry| entry < entries.start());
            if let Some(entry) = self.block.get(index) {
                return Ok(entries.contains(entry).then(|| relative_offset_of(*entry)));
            }
        }
        Ok(None)
    }
}

impl EntryBlocks for OpenRun {
    fn blocks_with(&self, entries: &RangeInclusive<KeyEntry>) -> Range<usize> {
        self.table.blocks_with(entries)
    }

    fn block(&self, index: usize) -> io::Result<Cow<'_, [KeyEntry]>> {
        self.table.read_block(&*self.file, index).map(Cow::Owned)
    }
}

impl MemoryRun {
    /// The offsets that it covers.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// The memory that it takes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        size_of::<MemoryRun>() + size_of_val(self.entries.as_slice())
    }
}

impl EntryBlocks for MemoryRun {
    fn blocks_with(&self, entries: &RangeInclusive<KeyEntry>) -> Range<usize> {
        let start = self
            .entries
            .partition_point(|entry| entry < entries.start());
        let end = self.entries.partition_point(|entry| entry <= entries.end());
        start / BLOCK_ENTRIES..end.div_ceil(BLOCK_ENTRIES)
    }

    fn block(&self, index: usize) -> io::Result<Cow<'_, [KeyEntry]>> {
        let block = self.entries.chunks(BLOCK_ENTRIES).nth(index);
        Ok(Cow::Borrowed(block.unwrap_or_default()))
    }
}
