//! Counts delayed records for operators. Reads the log, because a schedule only knows where timers are.

use std::ops::Range;
use std::sync::Arc;

use coordinators::delay::{Hidden, each_hidden};
use records::Offset;
use replicas::Topic;
use replication::Partition;

use super::lanes::Delays;
use super::refusal::ScheduleError;
use super::schedule::Schedule;
use super::walk::{is_aborted, walk_within};
use crate::drops::{Reader, Reason};

/// The most bytes that are read to count the records of a deleted topic. Changes of the metadata wait for that read.
const DELETED_BYTES_MAX: usize = 16 << 20;

/// What is hidden in a partition.
#[derive(Default)]
pub(crate) struct HiddenCount {
    /// The offsets in the range that consumers do not get.
    pub offsets: i64,
    /// The records of the whole partition that are not due yet.
    pub waiting: i64,
    /// Whether the counts may be too low.
    pub is_partial: bool,
}

impl Delays {
    /// Counts the offsets in `range` that are hidden from consumers, and the partition's records that are not due yet. Reads about
    /// `bytes_left` at most, subtracts what it has read, and waits for the disk.
    pub(crate) fn count(
        &self,
        partition: &Arc<Partition>,
        range: Range<Offset>,
        bytes_left: &mut usize,
    ) -> HiddenCount {
        let mut count = HiddenCount::default();
        if partition.delays_delivery() && partition.at_rest().is_none_or(|(start, end)| start < end)
        {
            let waiting = self.count_waiting(partition, bytes_left, &mut count.waiting);
            let offsets = walk_within(partition, range.clone(), bytes_left, |batch| {
                let mut hidden = 0;
                each_hidden(batch, |_| hidden += 1)?;
                count.offsets +=
                    hidden.min(batch.header.next_offset().min(range.end) - range.start);
                Ok(())
            });
            count.is_partial = waiting.and(offsets).is_err() || *bytes_left == 0;
        }
        count
    }

    /// Reports the delayed records and the half records of a topic whose files are about to go.
    pub(crate) fn count_deleted(&self, topic: &Topic) {
        let mut bytes_left = DELETED_BYTES_MAX;
        for partition in topic.partitions() {
            let Some(lane) = self.lane(&partition) else { continue };
            let mut waiting = 0;
            let counted = self.count_waiting(&partition, &mut bytes_left, &mut waiting);
            if let Some(Schedule { timers, .. }) = &*lane.schedule.lock() {
                // A closed log cannot be opened any more, so each of its batches counts as one record.
                if counted.is_err() || bytes_left == 0 {
                    waiting = waiting.max(timers.batches().try_into().unwrap_or(0));
                }
                waiting += i64::try_from(timers.pending.newest_halves().count()).unwrap_or(0);
            }

            let number = partition.id().index;
            self.drops.report(
                Reader::Timer,
                "",
                &topic.name,
                number,
                Reason::TopicDeleted,
                waiting,
            );
        }
    }

    /// Adds the number of records that still wait for their delivery time to `waiting`. Reads about `bytes_left` at most.
    fn count_waiting(
        &self,
        partition: &Arc<Partition>,
        bytes_left: &mut usize,
        waiting: &mut i64,
    ) -> Result<(), ScheduleError> {
        let lane = self.lane(partition).ok_or(ScheduleError::Interrupted)?;
        let timers = lane.schedule.lock().as_ref().map(|it| it.timers.clone());
        let timers = timers.ok_or(ScheduleError::Interrupted)?;

        // The schedule may not have read the newest records yet.
        let unread = timers.scanned()..partition.high_watermark();
        let known = timers.ranges().map(|it| it.start..it.end.min(unread.start));
        for range in known.chain([unread.clone()]).filter(|it| !it.is_empty()) {
            walk_within(partition, range.clone(), bytes_left, |batch| {
                if !is_aborted(partition, &batch.header)? {
                    each_hidden(batch, |hidden| {
                        let Hidden::Waiting(timer, _) = hidden else { return };
                        *waiting +=
                            i64::from(range.contains(&timer.offset) && timers.is_waiting(timer));
                    })?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
