//! Measures the messages that consumers cannot see yet, because an earlier transaction is open.
//! They count against a queue's limits.

use std::ops::Range;

use broker::read::Isolation;
use records::Offset;

use super::Dispatcher;
use super::counting::READS_PER_PASS_MAX;
use crate::driver::reservations::QueueSize;
use crate::driver::rpc::QueueRequest;
use crate::message::DispatchInfo;

/// The messages after those that the backlog has counted, including aborted ones.
#[derive(Default)]
pub(super) struct UnstableTail {
    /// Where they lie, as of the last measurement.
    offsets: Range<Offset>,
    /// `size` covers the records below this offset.
    measured_end: Offset,
    size: QueueSize,
}

impl UnstableTail {
    /// What is not measured yet counts as a message for each offset, and as `bytes_max` bytes.
    pub(super) fn size_max(&self, bytes_max: Option<i64>) -> QueueSize {
        let messages = (self.offsets.end - self.measured_end).max(0);
        let bytes = bytes_max.filter(|_| messages > 0).unwrap_or(0);
        self.size.plus(QueueSize { messages, bytes })
    }
}

impl Dispatcher {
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

        let offsets = self.unstable_offsets();
        let tail = &mut self.unstable_tail;
        if tail.offsets.start != offsets.start {
            tail.measured_end = offsets.start;
            tail.size = QueueSize::default();
        }
        tail.offsets = offsets;

        let replicas = &self.queue_manager.internal_client.replicas;
        for _ in 0..READS_PER_PASS_MAX {
            if tail.measured_end >= tail.offsets.end {
                return;
            }
            let read =
                replicas.try_read_entries(&self.partition, tail.measured_end, Isolation::Stored);
            let Ok(window) = read.await else { return };
            for entry in &window.entries {
                let bytes = DispatchInfo::from_record(&entry.record()).body_bytes;
                tail.size = tail.size.plus(QueueSize { messages: 1, bytes });
            }
            tail.measured_end = window.offsets.end;
        }
    }
}
