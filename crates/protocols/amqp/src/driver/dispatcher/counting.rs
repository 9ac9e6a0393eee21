//! Reads the log for the backlog of a dispatcher, and hands its counts on to the next dispatcher.

use std::ops::Range;

use broker::read::Isolation;
use gateway::Result;
use records::Offset;

use super::Dispatcher;
use super::backlog::Backlog;
use crate::driver::rpc::QueueRequest;
use crate::driver::slots::BacklogCounts;
use crate::message::DispatchInfo;

/// The most reads of the log in one pass. After them, the dispatcher yields to requests and other
/// tasks.
pub(super) const READS_PER_PASS_MAX: usize = 32;

impl Dispatcher {
    /// Returns, for each priority level, the offset from which its records were never delivered.
    fn progress_ends(&self) -> Vec<Offset> {
        self.priority_levels
            .iter()
            .map(|priority_level| {
                priority_level
                    .progress
                    .update(|progress| progress.end_offset())
            })
            .collect()
    }

    /// Reads the log up to the offset `end` to count the waiting messages and their bytes, if this
    /// queue needs such a count (`backlog`). Returns false if it has reached its limit of reads,
    /// and has to be called again.
    pub(super) async fn count_backlog(&mut self, end: Offset) -> Result<bool> {
        let progress_ends = if self.backlog.is_some() {
            self.progress_ends()
        } else {
            Vec::new()
        };
        let Some(backlog) = &mut self.backlog else {
            return Ok(true);
        };
        let queue_arguments = &self.queue.arguments;
        // The counts were reset, so counting starts anew.
        if backlog.count_and_bytes_by_level.is_empty() {
            *backlog = Backlog::new(&progress_ends, queue_arguments);
        }

        let mut reads_left = 0..READS_PER_PASS_MAX;
        while backlog.counted_end < end {
            let window = super::read_committed(
                &self.queue_manager,
                &self.partition,
                backlog.counted_end,
                &mut self.read_stall,
            )
            .await?;
            backlog.count_window(&window, &progress_ends, queue_arguments);
            if reads_left.next().is_none() {
                return Ok(false);
            }
        }

        while let Some(offsets) = self
            .backlog
            .as_mut()
            .and_then(Backlog::pop_unmeasured_range)
        {
            self.count_requeued_bytes(offsets).await?;
            if reads_left.next().is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the sizes of requeued records to the queue's count of waiting bytes, with one read from
    /// the first ready record in `offsets`. The part of the range beyond that read is left for a
    /// later call.
    async fn count_requeued_bytes(&mut self, offsets: Range<Offset>) -> Result<()> {
        let first_ready_by_level = self.priority_levels.iter().filter_map(|priority_level| {
            priority_level.progress.update(|progress| {
                Some(progress.first_available(offsets.start).0)
                    .filter(|ready_offset| *ready_offset < progress.end_offset())
            })
        });
        let first_ready = first_ready_by_level
            .min()
            .filter(|offset| *offset < offsets.end);
        let Some((first_ready, backlog)) = first_ready.zip(self.backlog.as_mut()) else {
            return Ok(());
        };
        let window = super::read_committed(
            &self.queue_manager,
            &self.partition,
            first_ready,
            &mut self.read_stall,
        )
        .await;
        // After a failed read, the range has to be measured again.
        let window = window.inspect_err(|_| backlog.mark_requeued(offsets.clone()))?;

        for entry in window
            .entries
            .iter()
            .take_while(|entry| entry.offset < offsets.end)
        {
            let ready_offset = entry.offset;
            let info = DispatchInfo::from_record(&entry.record());
            let priority_level = &self.priority_levels
                [usize::from(self.queue.arguments.priority_level(info.priority))];
            if priority_level.progress.update(|progress| {
                ready_offset < progress.end_offset()
                    && progress.first_available(ready_offset).0 == ready_offset
            }) {
                backlog.add_requeued(ready_offset, info);
            }
        }

        backlog.mark_requeued(window.offsets.end..offsets.end);
        Ok(())
    }

    /// The acknowledged records that no count of the ready messages includes.
    pub(super) fn unstable_offsets(&self) -> Range<Offset> {
        let start = match &self.backlog {
            Some(backlog) if self.read_stall.is_none() => {
                backlog.counted_end.max(self.partition.log_start())
            }
            _ => self.partition.last_stable_offset(),
        };
        start..self.partition.high_watermark()
    }

    /// Brings the measurement up to date, if a publisher waits for it. While the same transaction
    /// stays open, it reads each record only once.
    pub(super) async fn measure_unstable_tail(&mut self) {
        let is_needed = self.postponed_requests.iter().any(|(request, _)| {
            matches!(
                request,
                QueueRequest::CountAll {
                    for_deletion: false
                }
            )
        });
        if !is_needed {
            return;
        }

        self.unstable_tail.set_offsets(self.unstable_offsets());
        let replicas = &self.queue_manager.internal_client.replicas;
        for _ in 0..READS_PER_PASS_MAX {
            let Some(from) = self.unstable_tail.first_unmeasured() else {
                return;
            };
            let read = replicas.try_read_entries(&self.partition, from, Isolation::Stored);
            let Ok(window) = read.await else { return };
            self.unstable_tail.measure(&window);
        }
    }

    /// Starts to count the waiting messages by reading the log, if offsets no longer tell their
    /// number. Delayed messages and transaction markers leave such gaps. Returns whether it has
    /// started a count.
    ///
    /// It does so only if a request may need the count, and checks each log end `end` only once.
    pub(super) fn start_backlog_if_log_has_gaps(&mut self, end: Offset) -> bool {
        let may_need_count = !self.postponed_requests.is_empty() || self.consumers.is_empty();
        if self.backlog.is_some()
            || !may_need_count
            || self.priority_levels[0]
                .progress
                .update(|progress| progress.end_offset())
                >= end
            || self.gap_check_end == end
        {
            return false;
        }
        self.gap_check_end = end;

        let has_gaps = self.partition.delays_delivery()
            || self
                .partition
                .log()
                .is_ok_and(|log| log.has_ended_transactions());
        self.backlog = has_gaps.then(Backlog::default);
        has_gaps
    }

    /// Returns the counts that the next dispatcher can reuse.
    pub(super) fn backlog_counts(&self) -> Option<Box<BacklogCounts>> {
        let Backlog {
            counted_end: end,
            count_and_bytes_by_level: sums,
            ..
        } = self.backlog.as_ref()?;
        Some(Box::new(BacklogCounts {
            progress_ends: self.progress_ends(),
            count_and_bytes_by_level: sums.clone(),
            counted_end: *end,
        }))
    }

    /// Reuses the counts of waiting messages from the previous dispatcher, to save reading the log
    /// again. They are dropped if the progress has moved, if retention has deleted counted records,
    /// or if the queue has a length limit.
    pub(super) fn restore_backlog_counts(
        &mut self,
        BacklogCounts {
            progress_ends: ends,
            count_and_bytes_by_level: sums,
            counted_end: end,
        }: BacklogCounts,
    ) {
        let is_still_in_log = ends
            .iter()
            .all(|progress_end| *progress_end >= self.partition.log_start());
        if is_still_in_log && ends == self.progress_ends() && !self.queue.arguments.is_limited() {
            let backlog = self.backlog.insert(Backlog::default());
            backlog.counted_end = end;
            backlog.count_and_bytes_by_level = sums;
        }
    }
}
