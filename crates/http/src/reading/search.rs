//! Searches the partitions of a topic within a budget, forwards or backwards, and merges them by time.
//!
//! A log can only be read forwards. So a backward search reads windows that grow as they move back. With an index of
//! keys, the leader passes over the records that lack the key or id, and the filter decides about the others.
//!
//! Invariants: every offset is either behind the cursor or still ahead of it, so the pages of a search have each
//! match exactly once. Every request makes progress, however small its budget: it looks at one record at least.

use std::collections::{BinaryHeap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use gateway::finding::Term;
use schemars::JsonSchema;
use serde::Serialize;

use super::fetch::{HEADERS_MAX, Source};
use super::filter::Selector;
use super::record::{Record, RecordView};
use crate::call::App;
use crate::error::Result;
use crate::limits::FOUND_BYTES_MAX;

/// The offsets in a partition's first window.
const WINDOW_MIN: i64 = 16;

/// Windows grow until they have about this many bytes.
const WINDOW_BYTES: usize = 1 << 20;

/// How long one search may occupy a worker before other requests get it.
const TURN: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stopped {
    End,
    Limit,
    Time,
    Bytes,
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Scanned {
    records: u64,
    pub bytes: usize,
    pub ms: u64,
}

pub(crate) struct Search {
    pub source: Source,
    pub filter: Arc<Selector>,
    /// The key or id that all matches have, if the topic has a key index.
    pub indexed: Option<Term>,
    pub is_backward: bool,
    pub limit: usize,
    pub until: Deadline,
    pub bytes_max: usize,
}

pub(crate) struct Outcome {
    pub records: Vec<Record>,
    pub scanned: Scanned,
    pub stopped: Stopped,
    /// What is left of each partition.
    pub rest: Vec<(i32, Range<i64>)>,
}

/// One partition during a search.
struct PartitionScan {
    partition: i32,
    unread: Range<i64>,
    /// Matches that wait to be merged into the result, in the order of the search.
    found: VecDeque<Record>,
    /// The timestamp at the edge of `unread`.
    reached: Option<i64>,
    window: i64,
}

/// The result of reading one window.
#[derive(Default)]
struct Window {
    found: VecDeque<Record>,
    cost: usize,
    /// There were more matches than can be used. `found` has those that come first in the search.
    is_full: bool,
    /// It took more than one [`TURN`].
    is_slow: bool,
    reached: Option<i64>,
    records: u64,
    bytes: usize,
}

impl Search {
    /// Searches these offset ranges of partitions, and merges the matches by timestamp, until the limit or the budget is reached.
    pub async fn run(&self, app: &App, ranges: Vec<(i32, Range<i64>)>) -> Result<Outcome> {
        let scan = |(partition, unread)| PartitionScan {
            partition,
            unread,
            found: VecDeque::new(),
            reached: None,
            window: WINDOW_MIN,
        };

        let mut scans: Vec<_> = ranges.into_iter().map(scan).collect();
        // The first window is read whatever the budget says.
        if self.is_backward
            && let Some(first) = scans.last_mut()
        {
            first.window = 1;
        }

        let mut turns: BinaryHeap<_> = (0..scans.len()).map(|at| (i64::MAX, at)).collect();
        let mut records = Vec::new();
        let mut scanned = Scanned::default();
        let mut held = 0;
        let mut stopped = None;
        let mut has_moved = false;
        while records.len() < self.limit
            && let Some((_, at)) = turns.pop()
        {
            let scan = &mut scans[at];
            if let Some(record) = scan.found.pop_front() {
                records.push(record);
            } else {
                stopped = self.spent(scanned.bytes, held).filter(|_| has_moved);
                // Once the budget is spent, partitions that have buffered matches still contribute them.
                if stopped.is_some() || scan.unread.is_empty() {
                    continue;
                }

                let wanted = self.limit - records.len();
                held += match &self.indexed {
                    Some(term) => self.look_up(app, scan, term, &mut scanned).await?,
                    None => self.advance(app, scan, wanted, has_moved, &mut scanned).await?,
                };
                has_moved = true;
            }

            let time = scan.found.front().map(|it| it.timestamp).or(scan.reached);
            turns.push((time.map_or(i64::MAX, |it| if self.is_backward { it } else { !it }), at));
        }

        let rest: Vec<_> = scans
            .iter()
            .map(|it| (it.partition, self.rest(it)))
            .filter(|it| !it.1.is_empty())
            .collect();
        let stopped = match stopped {
            _ if rest.is_empty() => Stopped::End,
            Some(stopped) if records.len() < self.limit => stopped,
            _ => Stopped::Limit,
        };
        Ok(Outcome { records, scanned, stopped, rest })
    }

    /// Which budget is used up, if any. `scanned` is the bytes read so far, and `held` the memory of the matches.
    fn spent(&self, scanned: usize, held: usize) -> Option<Stopped> {
        if scanned >= self.bytes_max || held >= FOUND_BYTES_MAX {
            return Some(Stopped::Bytes);
        }
        self.until.has_passed().then_some(Stopped::Time)
    }

    /// The offsets of a partition that the next page has to search, including those of matches that were not returned.
    fn rest(&self, scan: &PartitionScan) -> Range<i64> {
        match scan.found.front() {
            None => scan.unread.clone(),
            Some(next) if self.is_backward => scan.unread.start..next.offset + 1,
            Some(next) => next.offset..scan.unread.end,
        }
    }

    /// Gets the next matches of one partition from the key index, and stores them in `scan`. Returns their size in memory.
    async fn look_up(
        &self,
        app: &App,
        scan: &mut PartitionScan,
        term: &Term,
        scanned: &mut Scanned,
    ) -> Result<usize> {
        let partition = scan.partition;
        let count = scan.window.try_into().unwrap_or(usize::MAX);
        let unread = scan.unread.clone();
        let mut page =
            self.source.look_up(term, count, partition, unread, self.is_backward).await?;
        scan.unread = match page.rest.pop() {
            Some(rest) => rest.offsets,
            None if self.is_backward => scan.unread.start..scan.unread.start,
            None => scan.unread.end..scan.unread.end,
        };
        scan.window = scan.window.saturating_mul(4);

        let Some(last) = page.messages.last() else { return Ok(0) };
        scan.reached = Some(last.timestamp);
        let filter = self.filter.clone();
        let filtering = app.work(move || {
            let mut window = Window::default();
            for stored in page.messages {
                let entry = stored.entry();
                let offset = stored.offset;
                let timestamp = stored.timestamp;
                let records::Record { key, value, headers, .. } = entry.record();
                let headers: Vec<_> = headers.take(HEADERS_MAX).collect();
                let view =
                    RecordView { partition, offset, timestamp, key, value, headers: &headers };
                let is_backward = false;
                // The page has the order of the search and a limit of its own, so the window keeps all matches.
                let _ = window.add(&view, &filter, usize::MAX, is_backward);
            }
            Ok(window)
        });

        let window = filtering.await?;
        scanned.records += window.records;
        scanned.bytes += window.bytes;
        scan.found = window.found;
        Ok(window.cost)
    }

    /// Reads and filters the next window of offsets in one partition, stores the matches in `scan`, and adapts the window's size. Returns
    /// the size of the matches in memory.
    ///
    /// With `may_give_up`, it reads nothing if the budget is already spent.
    async fn advance(
        &self,
        app: &App,
        scan: &mut PartitionScan,
        wanted: usize,
        may_give_up: bool,
        scanned: &mut Scanned,
    ) -> Result<usize> {
        let Range { start, end } = scan.unread.clone();
        let is_backward = self.is_backward;
        let (start, end) = if is_backward {
            (start.max(end - scan.window), end)
        } else {
            (start, end.min(start.saturating_add(scan.window)))
        };

        let mut window = Window::default();
        let mut next = start;
        let mut fetch_bytes = i32::try_from(scan.window.min(1024) << 10).unwrap_or(i32::MAX);
        while next < end && (is_backward || !window.is_full) {
            if (may_give_up || next > start)
                && self.spent(scanned.bytes + window.bytes, 0).is_some()
            {
                break;
            }

            let mut chunk = self.source.read(scan.partition, next, fetch_bytes).await?;
            let filter = self.filter.clone();
            let until = self.until;
            let visiting = app.work(move || {
                let turn = Deadline::after(TURN);
                chunk.visit(end, turn.min(until), &mut |view| {
                    window.add(view, &filter, wanted, is_backward)
                })?;
                window.is_slow |= turn.has_passed();
                Ok((window, chunk.next))
            });
            (window, next) = visiting.await?;
            fetch_bytes = (fetch_bytes * 2).min(1 << 20);
        }

        scanned.bytes += window.bytes;
        if !is_backward {
            scan.unread.start = next;
        } else if next >= end {
            scan.unread.end = match window.found.back() {
                Some(oldest) if window.is_full => oldest.offset,
                _ => start,
            };
        } else {
            // The newest part of the window is unread, so none of it counts.
            return Ok(0);
        }

        scanned.records += window.records;
        scan.window = if window.bytes < WINDOW_BYTES && !window.is_full && !window.is_slow {
            scan.window.saturating_mul(4)
        } else {
            (scan.window / 2).max(1)
        };
        scan.found = window.found;
        scan.reached = window.reached.or(scan.reached);
        Ok(window.cost)
    }
}

impl Window {
    /// Counts a record, and keeps it if it matches. A forward search breaks once the window is full. A backward search goes on, and drops
    /// its oldest matches instead.
    fn add(
        &mut self,
        view: &RecordView<'_>,
        filter: &Selector,
        wanted: usize,
        is_backward: bool,
    ) -> ControlFlow<()> {
        self.records += 1;
        // An empty record takes time too.
        self.bytes += view.size().max(8);
        if !is_backward || self.reached.is_none() {
            self.reached = Some(view.timestamp);
        }

        let Some(record) = filter.select(view) else { return ControlFlow::Continue(()) };
        self.cost += record.cost();
        if !is_backward {
            self.found.push_back(record);
            self.is_full = self.found.len() >= wanted || self.cost > WINDOW_BYTES;
            return if self.is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        }

        self.found.push_front(record);
        while (self.found.len() > wanted || (self.cost > WINDOW_BYTES && self.found.len() > 1))
            && let Some(oldest) = self.found.pop_back()
        {
            self.cost -= oldest.cost();
            self.reached = Some(oldest.timestamp);
            self.is_full = true;
        }
        ControlFlow::Continue(())
    }
}
