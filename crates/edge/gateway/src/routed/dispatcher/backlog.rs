//! Counts the records that wait, where offsets alone do not tell that: with priorities, limits, delays or transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use broker::entries::Window;
use broker::read::Isolation;
use broker::topology::Rules;
use records::Offset;

use super::{Dispatcher, Level};
use crate::error::Result;
use crate::routed::message::Facts;
use crate::routed::slots::Tally;

/// Reads of the log, after which requests and other tasks get their turn.
pub(super) const READS_MAX: usize = 32;

/// Counts each record from the end of its priority's progress up to `end`.
#[derive(Default)]
pub(super) struct Backlog {
    pub end: Offset,
    /// The records and the bytes of each priority. Empty if they have to be counted anew.
    sums: Vec<(i64, i64)>,
    /// Only for a queue with a limit on bytes.
    returned: Option<Returned>,
}

/// The ready records below the ends of the priorities: they were put back, or a selector has passed over them.
#[derive(Default)]
struct Returned {
    sizes: BTreeMap<Offset, i64>,
    bytes: i64,
    /// The sizes of the ready records among these offsets have yet to be read.
    unread: Vec<Range<Offset>>,
}

impl Backlog {
    fn begin(ends: &[Offset], rules: &Rules) -> Backlog {
        let mut backlog = Backlog {
            end: ends.iter().copied().min().unwrap_or_default(),
            sums: vec![(0, 0); ends.len()],
            returned: rules.bytes_max.map(|_| Returned::default()),
        };
        backlog.note_returned(Offset::ZERO..Offset::MAX);
        backlog
    }

    /// `ends` are those of the priorities.
    fn extend(&mut self, window: &Window, ends: &[Offset], rules: &Rules) {
        for entry in &window.entries {
            let facts = Facts::of(&entry.record());
            let level = usize::from(rules.level_of(facts.priority));
            if entry.offset >= ends[level] {
                self.sums[level] = (self.sums[level].0 + 1, self.sums[level].1 + facts.bytes);
            }
        }
        self.end = window.offsets.end;
    }

    /// The progress of a priority has passed a record.
    pub(super) fn remove(&mut self, level: usize, facts: Facts) {
        self.sums.get_mut(level).into_iter().for_each(|it| *it = (it.0 - 1, it.1 - facts.bytes));
    }

    /// Some of these records may be ready again.
    pub(super) fn note_returned(&mut self, offsets: Range<Offset>) {
        self.returned.iter_mut().for_each(|it| it.unread.push(offsets.clone()));
    }

    /// A record below the end of its priority is ready.
    pub(super) fn add_returned(&mut self, offset: Offset, facts: Facts) {
        if let Some(Returned { sizes, bytes, .. }) = &mut self.returned {
            *bytes += facts.bytes - sizes.insert(offset, facts.bytes).unwrap_or(0);
        }
    }

    /// None of these records is ready any more.
    pub(super) fn remove_returned(&mut self, offsets: Range<Offset>) {
        if let Some(Returned { sizes, bytes, .. }) =
            self.returned.as_mut().filter(|_| !offsets.is_empty())
        {
            *bytes -= sizes.extract_if(offsets, |_, _| true).map(|it| it.1).sum::<i64>();
        }
    }

    pub(super) fn count(&self, level: usize) -> i64 {
        self.sums.get(level).map_or(0, |it| it.0)
    }

    /// The records that were never delivered, and the bytes of all ready ones.
    pub(super) fn total(&self) -> (i64, i64) {
        let returned = self.returned.as_ref().map_or(0, |it| it.bytes);
        self.sums.iter().fold((0, returned), |sum, it| (sum.0 + it.0, sum.1 + it.1))
    }

    /// Reads the sizes of the records that have come back. Returns false if it has to be called again.
    async fn weigh(&mut self, levels: &[Level], reader: &Reader<'_>) -> Result<bool> {
        let is_ready = |level: &Level, at: Offset| {
            level.progress.with(|it| at < it.end() && it.head(at).0 == at)
        };
        let mut reads = 0..READS_MAX;
        while let Some(offsets) = self.returned.as_mut().and_then(|it| it.unread.pop()) {
            let heads = levels.iter().filter_map(|level| {
                level.progress.with(|it| Some(it.head(offsets.start).0).filter(|at| *at < it.end()))
            });
            let Some(first) = heads.min().filter(|it| *it < offsets.end) else { continue };
            let window = reader.read(first).await?;
            for entry in window.entries.iter().take_while(|it| it.offset < offsets.end) {
                let facts = Facts::of(&entry.record());
                if is_ready(
                    &levels[usize::from(reader.rules.level_of(facts.priority))],
                    entry.offset,
                ) {
                    self.add_returned(entry.offset, facts);
                }
            }
            if !window.offsets.is_empty() {
                self.note_returned(window.offsets.end..offsets.end);
            }
            if reads.next().is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// What a backlog needs of its dispatcher.
struct Reader<'a> {
    replicas: &'a broker::Replicas,
    partition: &'a std::sync::Arc<broker::Partition>,
    rules: &'a Rules,
}

impl Reader<'_> {
    async fn read(&self, from: Offset) -> Result<Window> {
        Ok(self.replicas.read_entries(self.partition, from, Isolation::Committed).await?)
    }
}

impl Dispatcher {
    fn ends(&self) -> Vec<Offset> {
        self.levels.iter().map(|it| it.progress.with(|it| it.end())).collect()
    }

    /// Brings the backlog up to `end`, if there is one. Returns false if it has to be called again.
    pub(super) async fn count_backlog(&mut self, end: Offset) -> Result<bool> {
        let ends = if self.backlog.is_some() { self.ends() } else { Vec::new() };
        let Some(backlog) = &mut self.backlog else { return Ok(true) };
        let reader = Reader {
            replicas: &self.routing.remote.router.here.replicas,
            partition: &self.partition,
            rules: &self.queue.rules,
        };
        if backlog.sums.is_empty() {
            *backlog = Backlog::begin(&ends, reader.rules);
        }
        let mut reads = 0..READS_MAX;
        while backlog.end < end {
            let window = reader.read(backlog.end).await?;
            backlog.extend(&window, &ends, reader.rules);
            if reads.next().is_none() || window.offsets.is_empty() {
                return Ok(false);
            }
        }
        backlog.weigh(&self.levels, &reader).await
    }

    /// Begins a backlog if a count may be asked for, and offsets without a message would spoil it. Returns whether it did.
    pub(super) fn begin_backlog_for_gaps(&mut self, end: Offset) -> bool {
        if self.backlog.is_some()
            || (self.later.is_empty() && !self.members.is_empty())
            || self.levels[0].progress.with(|it| it.end()) >= end
            || std::mem::replace(&mut self.plain_until, end) == end
        {
            return false;
        }
        let has_gaps = self.partition.delays_delivery()
            || self.partition.log().is_ok_and(|it| it.has_ended_transactions());
        self.backlog = has_gaps.then(Backlog::default);
        has_gaps
    }

    /// What the next dispatcher can reuse.
    pub(super) fn tally(&self) -> Option<Box<Tally>> {
        let Backlog { end, sums, .. } = self.backlog.as_ref()?;
        Some(Box::new(Tally { ends: self.ends(), sums: sums.clone(), end: *end }))
    }

    /// Goes on with the counts of the last dispatcher, if they still hold.
    pub(super) fn resume(&mut self, Tally { ends, sums, end }: Tally) {
        let is_whole = ends.iter().all(|it| *it >= self.partition.log_start());
        if is_whole && ends == self.ends() && !self.queue.rules.is_limited() {
            self.backlog = Some(Backlog { end, sums, returned: None });
        }
    }
}
