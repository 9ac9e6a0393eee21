//! Searches the partitions of a topic within a budget, forwards or backwards, and merges them by
//! time.
//!
//! A log can only be read forwards. So a backward search reads windows that grow as they move back.
//! With an index of keys, the leader passes over the records that lack the key or id, and the
//! filter decides about the others.
//!
//! Invariants: every offset is either behind the cursor or still ahead of it, so the pages of a
//! search have each match exactly once. Every request makes progress, however small its budget: it
//! looks at one record at least.

use std::collections::{BinaryHeap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use gateway::finding::SearchTerm;
use schemars::JsonSchema;
use serde::Serialize;

use super::fetch::{Direction, HEADERS_MAX, TopicReader};
use super::filter::DecodingFilter;
use super::record::{Record, RecordView};
use crate::call::AppState;
use crate::error::Result;
use crate::limits::FOUND_BYTES_MAX;

/// The offsets in a partition's first window.
const WINDOW_MIN: i64 = 16;

/// Windows grow until they have about this many bytes.
const WINDOW_BYTES: usize = 1 << 20;

/// How long one search may occupy a worker before other requests get it.
const TIME_SLICE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Stopped")]
pub(crate) enum StopReason {
    End,
    Limit,
    Time,
    Bytes,
}

#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "Scanned")]
pub(crate) struct ScanStats {
    records: u64,
    pub bytes: usize,
    pub ms: u64,
}

pub(crate) struct Search {
    pub reader: TopicReader,
    pub filter: Arc<DecodingFilter>,
    /// The key or id that all matches have, if the topic has a key index.
    pub index_term: Option<SearchTerm>,
    pub direction: Direction,
    pub limit: usize,
    pub deadline: Deadline,
    pub bytes_max: usize,
}

pub(crate) struct SearchOutcome {
    pub records: Vec<Record>,
    pub scanned: ScanStats,
    pub stopped: StopReason,
    /// What is left of each partition.
    pub unread: Vec<(i32, Range<i64>)>,
}

/// One partition during a search.
struct PartitionScan {
    partition: i32,
    unread: Range<i64>,
    /// Matches that wait to be merged into the result, in the order of the search.
    matches: VecDeque<Record>,
    /// The timestamp at the edge of `unread`.
    edge_timestamp: Option<i64>,
    /// How many offsets to read next.
    window_size: i64,
}

/// Whether reading a window may stop before its first fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstFetch {
    /// The request has made no progress yet, so it fetches even without a budget.
    Required,
    IfBudgetAllows,
}

/// The result of reading one window.
#[derive(Default)]
struct WindowResult {
    matches: VecDeque<Record>,
    memory_size: usize,
    /// There were more matches than can be used. `matches` has those that come first in the search.
    is_full: bool,
    /// It took more than one [`TIME_SLICE`].
    is_slow: bool,
    edge_timestamp: Option<i64>,
    records: u64,
    bytes: usize,
}

impl Search {
    /// Searches these offset ranges of partitions, and merges the matches by timestamp, until the
    /// limit or the budget is reached. It reads each partition in windows of offsets, and always
    /// continues with the one whose next timestamp comes first.
    pub async fn run(
        &self,
        app: &AppState,
        ranges: Vec<(i32, Range<i64>)>,
    ) -> Result<SearchOutcome> {
        let scan = |(partition, unread)| PartitionScan {
            partition,
            unread,
            matches: VecDeque::new(),
            edge_timestamp: None,
            window_size: WINDOW_MIN,
        };

        let mut scans: Vec<_> = ranges.into_iter().map(scan).collect();
        // The first window, that of the last partition, is read whatever the budget says. So it is
        // as small as possible.
        if self.direction == Direction::Backward
            && let Some(first) = scans.last_mut()
        {
            first.window_size = 1;
        }

        // A max-heap of priorities and indexes into `scans`. A partition without a known timestamp
        // comes first.
        let mut queue: BinaryHeap<_> = (0..scans.len()).map(|index| (i64::MAX, index)).collect();
        let mut records = Vec::new();
        let mut scanned = ScanStats::default();
        let mut matches_memory = 0;
        let mut stop_reason = None;
        let mut has_progressed = false;
        while records.len() < self.limit
            && let Some((_, index)) = queue.pop()
        {
            let scan = &mut scans[index];
            if let Some(record) = scan.matches.pop_front() {
                records.push(record);
            } else {
                stop_reason = self
                    .exhausted_budget(scanned.bytes, matches_memory)
                    .filter(|_| has_progressed);
                // Once the budget is spent, partitions that have buffered matches still contribute
                // them.
                if stop_reason.is_some() || scan.unread.is_empty() {
                    continue;
                }

                let matches_max = self.limit - records.len();
                matches_memory += match &self.index_term {
                    Some(term) => {
                        self.read_from_key_index(app, scan, term, &mut scanned)
                            .await?
                    }
                    None => {
                        let first_fetch = if has_progressed {
                            FirstFetch::IfBudgetAllows
                        } else {
                            FirstFetch::Required
                        };
                        self.read_window(app, scan, matches_max, first_fetch, &mut scanned)
                            .await?
                    }
                };
                has_progressed = true;
            }

            let time = scan
                .matches
                .front()
                .map(|record| record.timestamp)
                .or(scan.edge_timestamp);
            let priority = match (time, self.direction) {
                (None, _) => i64::MAX,
                (Some(time), Direction::Backward) => time,
                // Reverses the order without overflow, so that the oldest comes first.
                (Some(time), Direction::Forward) => !time,
            };
            queue.push((priority, index));
        }

        let unread_ranges: Vec<_> = scans
            .iter()
            .map(|scan| (scan.partition, self.remaining_range(scan)))
            .filter(|(_, range)| !range.is_empty())
            .collect();
        let stop_reason = match stop_reason {
            _ if unread_ranges.is_empty() => StopReason::End,
            Some(stop_reason) if records.len() < self.limit => stop_reason,
            _ => StopReason::Limit,
        };
        Ok(SearchOutcome {
            records,
            scanned,
            stopped: stop_reason,
            unread: unread_ranges,
        })
    }

    /// Which budget is used up, if any.
    fn exhausted_budget(&self, scanned_bytes: usize, matches_memory: usize) -> Option<StopReason> {
        if scanned_bytes >= self.bytes_max || matches_memory >= FOUND_BYTES_MAX {
            return Some(StopReason::Bytes);
        }
        self.deadline.has_passed().then_some(StopReason::Time)
    }

    /// The offsets of a partition that the next page has to search, including those of matches that
    /// were not returned.
    fn remaining_range(&self, scan: &PartitionScan) -> Range<i64> {
        match scan.matches.front() {
            None => scan.unread.clone(),
            Some(next_match) if self.direction == Direction::Backward => {
                scan.unread.start..next_match.offset + 1
            }
            Some(next_match) => next_match.offset..scan.unread.end,
        }
    }

    /// Gets the next candidates of one partition from its key index, filters them, and stores the
    /// matches in `scan`. Each call asks for more than the last. Returns the size of the matches in
    /// memory.
    async fn read_from_key_index(
        &self,
        app: &AppState,
        scan: &mut PartitionScan,
        term: &SearchTerm,
        scanned: &mut ScanStats,
    ) -> Result<usize> {
        let partition = scan.partition;
        let count = scan.window_size.try_into().unwrap_or(usize::MAX);
        let unread = scan.unread.clone();
        let mut page = self
            .reader
            .search_key_index(term, count, partition, unread, self.direction)
            .await?;
        scan.unread = match page.rest.pop() {
            Some(rest) => rest.offsets,
            None if self.direction == Direction::Backward => scan.unread.start..scan.unread.start,
            None => scan.unread.end..scan.unread.end,
        };
        scan.window_size = scan.window_size.saturating_mul(4);

        let Some(last) = page.messages.last() else {
            return Ok(0);
        };
        scan.edge_timestamp = Some(last.timestamp);
        let filter = self.filter.clone();
        let filtering = app.run_blocking(move || {
            let mut window = WindowResult::default();
            for message in page.messages {
                let entry = message.entry();
                let offset = message.offset;
                let timestamp = message.timestamp;
                let records::Record {
                    key,
                    value,
                    headers,
                    ..
                } = entry.record();
                let headers: Vec<_> = headers.take(HEADERS_MAX).collect();
                let view = RecordView {
                    partition,
                    offset,
                    timestamp,
                    key,
                    value,
                    headers: &headers,
                };
                // The page has the order of the search and a limit of its own, so the window keeps
                // all matches.
                let _ = window.add(&view, &filter, usize::MAX, Direction::Forward);
            }
            Ok(window)
        });

        let window = filtering.await?;
        scanned.records += window.records;
        scanned.bytes += window.bytes;
        scan.matches = window.matches;
        Ok(window.memory_size)
    }

    /// Reads and filters the next window of offsets in one partition, and stores up to about
    /// `matches_max` matches in `scan`. A log can only be read forwards, so a backward search takes
    /// the window at the end of the unread range. The next window is larger if this one was cheap,
    /// and else smaller. Returns the size of the matches in memory.
    async fn read_window(
        &self,
        app: &AppState,
        scan: &mut PartitionScan,
        matches_max: usize,
        first_fetch: FirstFetch,
        scanned: &mut ScanStats,
    ) -> Result<usize> {
        let Range { start, end } = scan.unread.clone();
        let direction = self.direction;
        let is_backward = direction == Direction::Backward;
        let (start, end) = if is_backward {
            (start.max(end - scan.window_size), end)
        } else {
            (start, end.min(start.saturating_add(scan.window_size)))
        };

        let mut window = WindowResult::default();
        let mut next_offset = start;
        // The first fetch asks for 1 KiB for each offset, and each further one for twice as much,
        // up to 1 MiB.
        let mut fetch_bytes = i32::try_from(scan.window_size.min(1024) << 10).unwrap_or(i32::MAX);
        while next_offset < end && (is_backward || !window.is_full) {
            if (first_fetch == FirstFetch::IfBudgetAllows || next_offset > start)
                && self
                    .exhausted_budget(scanned.bytes + window.bytes, 0)
                    .is_some()
            {
                break;
            }

            let mut chunk = self
                .reader
                .read(scan.partition, next_offset, fetch_bytes)
                .await?;
            let filter = self.filter.clone();
            let deadline = self.deadline;
            let filtering = app.run_blocking(move || {
                let time_slice = Deadline::after(TIME_SLICE);
                chunk.visit_records(end, time_slice.min(deadline), &mut |view| {
                    window.add(view, &filter, matches_max, direction)
                })?;
                window.is_slow |= time_slice.has_passed();
                Ok((window, chunk.next_offset))
            });
            (window, next_offset) = filtering.await?;
            fetch_bytes = (fetch_bytes * 2).min(1 << 20);
        }

        scanned.bytes += window.bytes;
        if !is_backward {
            scan.unread.start = next_offset;
        } else if next_offset >= end {
            scan.unread.end = match window.matches.back() {
                Some(oldest) if window.is_full => oldest.offset,
                _ => start,
            };
        } else {
            // The newest part of the window is unread, so none of it counts.
            return Ok(0);
        }

        scanned.records += window.records;
        scan.window_size = if window.bytes < WINDOW_BYTES && !window.is_full && !window.is_slow {
            scan.window_size.saturating_mul(4)
        } else {
            (scan.window_size / 2).max(1)
        };
        scan.matches = window.matches;
        scan.edge_timestamp = window.edge_timestamp.or(scan.edge_timestamp);
        Ok(window.memory_size)
    }
}

impl WindowResult {
    /// Counts a record, and keeps it if it matches. The result is full at `matches_max` matches, or
    /// if they take too much memory. A forward search then breaks. A backward search needs the
    /// newest matches, so it goes on and drops its oldest ones.
    fn add(
        &mut self,
        view: &RecordView<'_>,
        filter: &DecodingFilter,
        matches_max: usize,
        direction: Direction,
    ) -> ControlFlow<()> {
        let is_backward = direction == Direction::Backward;
        self.records += 1;
        // An empty record takes time too.
        self.bytes += view.size().max(8);
        if !is_backward || self.edge_timestamp.is_none() {
            self.edge_timestamp = Some(view.timestamp);
        }

        let Some(record) = filter.select(view) else {
            return ControlFlow::Continue(());
        };
        self.memory_size += record.memory_size();
        if !is_backward {
            self.matches.push_back(record);
            self.is_full = self.matches.len() >= matches_max || self.memory_size > WINDOW_BYTES;
            return if self.is_full {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            };
        }

        self.matches.push_front(record);
        while (self.matches.len() > matches_max
            || (self.memory_size > WINDOW_BYTES && self.matches.len() > 1))
            && let Some(oldest) = self.matches.pop_back()
        {
            self.memory_size -= oldest.memory_size();
            self.edge_timestamp = Some(oldest.timestamp);
            self.is_full = true;
        }
        ControlFlow::Continue(())
    }
}
