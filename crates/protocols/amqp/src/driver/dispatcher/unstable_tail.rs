//! Measures the messages that consumers cannot see yet, because an earlier transaction is open.
//! They count against a queue's limits.

use std::ops::Range;

use broker::entries::RecordWindow;
use records::Offset;

use crate::driver::reservations::QueueSize;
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
    /// Sets where the tail lies now. The measurement stays valid while its start does not move.
    pub(super) fn set_offsets(&mut self, offsets: Range<Offset>) {
        if self.offsets.start != offsets.start {
            self.measured_end = offsets.start;
            self.size = QueueSize::default();
        }
        self.offsets = offsets;
    }

    /// The first offset that is not measured yet, if there is one.
    pub(super) fn first_unmeasured(&self) -> Option<Offset> {
        (self.measured_end < self.offsets.end).then_some(self.measured_end)
    }

    /// Adds the records of a read from [`UnstableTail::first_unmeasured`].
    pub(super) fn measure(&mut self, window: &RecordWindow) {
        for entry in &window.entries {
            let bytes = DispatchInfo::from_record(&entry.record()).body_bytes;
            self.size = self.size.plus(QueueSize { messages: 1, bytes });
        }
        self.measured_end = window.offsets.end;
    }

    /// What is not measured yet counts as a message for each offset, and as `bytes_max` bytes.
    pub(super) fn size_max(&self, bytes_max: Option<i64>) -> QueueSize {
        let messages = (self.offsets.end - self.measured_end).max(0);
        let bytes = bytes_max.filter(|_| messages > 0).unwrap_or(0);
        self.size.plus(QueueSize { messages, bytes })
    }
}
