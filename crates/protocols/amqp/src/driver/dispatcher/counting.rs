//! Reads the log for the backlog of a dispatcher, and hands its counts on to the next dispatcher.

use std::ops::Range;

use gateway::Result;
use records::Offset;

use super::Dispatcher;
use super::backlog::Backlog;
use crate::driver::slots::BacklogCounts;
use crate::message::DispatchInfo;

/// The most reads of the log in one pass. After them, the dispatcher yields to requests and other tasks.
pub(super) const READS_MAX: usize = 32;

impl Dispatcher {
    fn ends(&self) -> Vec<Offset> {
        self.levels.iter().map(|it| it.progress.with(|it| it.end())).collect()
    }

    /// Counts the backlog up to the offset `end`, if the dispatcher keeps one. Returns false if it has stopped early, and has to be called
    /// again.
    pub(super) async fn count_backlog(&mut self, end: Offset) -> Result<bool> {
        let ends = if self.backlog.is_some() { self.ends() } else { Vec::new() };
        let Some(backlog) = &mut self.backlog else { return Ok(true) };
        let rules = &self.queue.rules;
        if backlog.sums.is_empty() {
            *backlog = Backlog::begin(&ends, rules);
        }

        let mut reads = 0..READS_MAX;
        while backlog.end < end {
            let window =
                super::read(&self.routing, &self.partition, backlog.end, &mut self.stall).await?;
            backlog.extend(&window, &ends, rules);
            if reads.next().is_none() {
                return Ok(false);
            }
        }

        while let Some(offsets) = self.backlog.as_mut().and_then(Backlog::take_unread) {
            self.count_returned_bytes(offsets).await?;
            if reads.next().is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the sizes of returned records to the backlog, with one read from the first ready record in `offsets`. The part of the range
    /// beyond that read is noted for a later call.
    async fn count_returned_bytes(&mut self, offsets: Range<Offset>) -> Result<()> {
        let heads = self.levels.iter().filter_map(|level| {
            level.progress.with(|it| Some(it.head(offsets.start).0).filter(|at| *at < it.end()))
        });
        let first = heads.min().filter(|it| *it < offsets.end);
        let Some((first, backlog)) = first.zip(self.backlog.as_mut()) else { return Ok(()) };
        let window = super::read(&self.routing, &self.partition, first, &mut self.stall).await;
        let window = window.inspect_err(|_| backlog.note_returned(offsets.clone()))?;

        for entry in window.entries.iter().take_while(|it| it.offset < offsets.end) {
            let at = entry.offset;
            let info = DispatchInfo::of(&entry.record());
            let level = &self.levels[usize::from(self.queue.rules.level_of(info.priority))];
            if level.progress.with(|it| at < it.end() && it.head(at).0 == at) {
                backlog.add_returned(at, info);
            }
        }

        backlog.note_returned(window.offsets.end..offsets.end);
        Ok(())
    }

    /// Starts a backlog if a count may be requested, and the log has offsets without a visible message, which delays and transactions
    /// leave. Returns whether it has started one.
    pub(super) fn begin_backlog_for_gaps(&mut self, end: Offset) -> bool {
        if self.backlog.is_some()
            || (self.postponed.is_empty() && !self.members.is_empty())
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

    /// Returns the counts that the next dispatcher can reuse.
    pub(super) fn tally(&self) -> Option<Box<BacklogCounts>> {
        let Backlog { end, sums, .. } = self.backlog.as_ref()?;
        Some(Box::new(BacklogCounts { ends: self.ends(), sums: sums.clone(), end: *end }))
    }

    /// Reuses the backlog counts of the previous dispatcher, if the progress and the log start have not invalidated them.
    pub(super) fn resume(&mut self, BacklogCounts { ends, sums, end }: BacklogCounts) {
        let is_still_in_log = ends.iter().all(|it| *it >= self.partition.log_start());
        if is_still_in_log && ends == self.ends() && !self.queue.rules.is_limited() {
            let backlog = self.backlog.insert(Backlog::default());
            backlog.end = end;
            backlog.sums = sums;
        }
    }
}
