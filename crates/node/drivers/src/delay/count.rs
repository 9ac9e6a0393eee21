//! Counts delayed records for operators. Reads the log, because a schedule only knows where timers
//! are.

use std::ops::Range;
use std::sync::Arc;

use coordinators::delay::{HiddenRecord, for_each_hidden_record};
use records::Offset;
use replicas::Topic;
use replication::Partition;

use super::error::ScheduleError;
use super::scan::{for_each_hidden_batch_limited, is_aborted};
use super::schedule::DelaySchedule;
use super::workers::Delays;
use crate::drops::{ConsumerKind, DropReason};

/// The most bytes that are read to count the records of a deleted topic. Changes of the metadata
/// wait for that read.
const DELETED_BYTES_MAX: usize = 16 << 20;

/// What is hidden in a partition.
#[derive(Default)]
pub(crate) struct HiddenCount {
    /// The offsets in the range that consumers do not get.
    pub hidden_offsets: i64,
    /// The records of the whole partition that are not due yet.
    pub waiting: i64,
    /// Whether the counts may be too low.
    pub is_partial: bool,
}

impl Delays {
    /// Counts the offsets in `range` that are hidden from consumers, such as those of delayed
    /// records, and the partition's delayed records that are not due yet.
    ///
    /// Reads about `bytes_left` at most, subtracts what it has read, and blocks on the disk.
    pub(crate) fn count_hidden(
        &self,
        partition: &Arc<Partition>,
        range: Range<Offset>,
        bytes_left: &mut usize,
    ) -> HiddenCount {
        let mut count = HiddenCount::default();
        // A closed log that is empty need not be opened.
        if partition.delays_delivery()
            && partition
                .closed_log_offsets()
                .is_none_or(|(start, end)| start < end)
        {
            let waiting_result = self.count_waiting(partition, bytes_left, &mut count.waiting);
            let hidden_result =
                for_each_hidden_batch_limited(partition, range.clone(), bytes_left, |batch| {
                    let mut hidden = 0;
                    for_each_hidden_record(batch, |_| hidden += 1)?;
                    // The batch may reach beyond the range.
                    count.hidden_offsets +=
                        hidden.min(batch.header.next_offset().min(range.end) - range.start);
                    Ok(())
                });
            count.is_partial =
                waiting_result.is_err() || hidden_result.is_err() || *bytes_left == 0;
        }
        count
    }

    /// Reports the undelivered records of a deleted topic as dropped, before its files go: delayed
    /// records, and half records (uncommitted transactional messages of RocketMQ).
    pub(crate) fn report_deleted_topic(&self, topic: &Topic) {
        let mut bytes_left = DELETED_BYTES_MAX;
        for partition in topic.local_partitions() {
            let Some(worker) = self.worker_of(&partition) else {
                continue;
            };
            let mut waiting = 0;
            let result = self.count_waiting(&partition, &mut bytes_left, &mut waiting);
            if let Some(DelaySchedule { timers, .. }) = &*worker.schedule.lock() {
                // The count can be incomplete, for example because a closed log cannot be opened
                // any more. Then use the number of batches with delayed records as a lower bound.
                if result.is_err() || bytes_left == 0 {
                    waiting = waiting.max(timers.waiting_batch_count().try_into().unwrap_or(0));
                }
                waiting +=
                    i64::try_from(timers.pending.half_offsets_newest_first().count()).unwrap_or(0);
            }

            let index = partition.id().index;
            self.drops.report(
                ConsumerKind::Timer,
                // No group was waiting for these records.
                "",
                &topic.name,
                index,
                DropReason::TopicDeleted,
                waiting,
            );
        }
    }

    /// Adds the number of a partition's delayed records that still wait for their delivery time to
    /// `waiting`. Reads them from the log, about `bytes_left` at most, because the schedule knows
    /// only their offset ranges. Fails unless the schedule is loaded.
    fn count_waiting(
        &self,
        partition: &Arc<Partition>,
        bytes_left: &mut usize,
        waiting: &mut i64,
    ) -> Result<(), ScheduleError> {
        let worker = self
            .worker_of(partition)
            .ok_or(ScheduleError::Interrupted)?;
        let timers = worker
            .schedule
            .lock()
            .as_ref()
            .map(|schedule| schedule.timers.clone());
        let timers = timers.ok_or(ScheduleError::Interrupted)?;

        // The schedule knows the ranges with delayed records only up to `scanned_end`. Everything
        // after that has to be read too.
        let unread = timers.scanned_end()..partition.high_watermark();
        let scanned_ranges = timers
            .waiting_ranges()
            .map(|range| range.start..range.end.min(unread.start));
        for range in scanned_ranges
            .chain([unread.clone()])
            .filter(|range| !range.is_empty())
        {
            for_each_hidden_batch_limited(partition, range.clone(), bytes_left, |batch| {
                if !is_aborted(partition, &batch.header)? {
                    for_each_hidden_record(batch, |hidden| {
                        let HiddenRecord::Waiting(timer, _) = hidden else {
                            return;
                        };
                        if range.contains(&timer.offset) && timers.is_waiting(timer) {
                            *waiting += 1;
                        }
                    })?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
