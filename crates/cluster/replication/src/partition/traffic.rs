//! Counters for metrics: what clients have written to a replica and read from it since the process
//! started.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use log::AppendInfo;

use super::Partition;

/// Counts the traffic of clients. Replication does not count.
#[derive(Debug, Default)]
pub struct ClientTraffic {
    /// Records that were appended.
    pub records_in: AtomicU64,
    /// Bytes of the batches that were appended.
    pub bytes_in: AtomicU64,
    /// Bytes of the batches that were sent to consumers.
    pub bytes_out: AtomicU64,
}

impl Partition {
    /// The traffic of this replica. Its log directory has the sum, which outlives deleted topics.
    #[must_use]
    pub fn traffic(&self) -> &ClientTraffic {
        &self.traffic
    }

    /// Counts a client's append.
    #[inline]
    pub fn count_produced(&self, appended: &AppendInfo) {
        for traffic in [&self.traffic, &self.storage.traffic] {
            traffic.records_in.fetch_add(appended.record_count, Relaxed);
            traffic.bytes_in.fetch_add(appended.bytes, Relaxed);
        }
    }

    /// Counts bytes that go to a consumer.
    #[inline]
    pub fn count_consumed(&self, bytes: usize) {
        if bytes > 0 {
            self.traffic.bytes_out.fetch_add(bytes as u64, Relaxed);
            self.storage
                .traffic
                .bytes_out
                .fetch_add(bytes as u64, Relaxed);
        }
    }

    /// The size of the local segments, without ever opening the log. A log that waits for recovery
    /// counts as empty.
    #[must_use]
    pub fn known_size_bytes(&self) -> u64 {
        match &*self.log.load() {
            Some(log) => log.size_bytes(),
            None if self.high_watermark().0 == 0 => 0,
            None => self
                .storage
                .dir
                .closed_log_state(self.id.topic_id.0, self.id.index)
                .map_or(0, |closed_log| closed_log.size_bytes),
        }
    }
}
