//! Counters for metrics: what clients have written to a replica and read from it since the process started.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use log::AppendInfo;

use super::Partition;

/// Counts the traffic of clients. Replication does not count.
#[derive(Debug, Default)]
#[deprecated = "RN:pub:9179695:Traffic:ClientTraffic"]
pub struct Traffic {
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
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Counts a client's append.
    #[inline]
    #[deprecated = "RN:pub:2722671:count_in:count_produced"]
    pub fn count_in(&self, appended: &AppendInfo) {
        for traffic in [&self.traffic, &self.storage.traffic] {
            traffic.records_in.fetch_add(appended.records, Relaxed);
            traffic.bytes_in.fetch_add(appended.bytes, Relaxed);
        }
    }

    /// Counts bytes that go to a consumer.
    #[inline]
    #[deprecated = "RN:pub:5732204:count_out:count_consumed"]
    pub fn count_out(&self, bytes: usize) {
        if bytes > 0 {
            self.traffic.bytes_out.fetch_add(bytes as u64, Relaxed);
            self.storage.traffic.bytes_out.fetch_add(bytes as u64, Relaxed);
        }
    }

    /// The size of the local segments, without ever opening the log. A log that waits for recovery counts as empty.
    #[must_use]
    pub fn known_size_bytes(&self) -> u64 {
        match &*self.log.load() {
            Some(log) => log.size_bytes(),
            None if self.high_watermark().0 == 0 => 0,
            None => self
                .storage
                .dir
                .resting(self.id.topic_id.0, self.id.index)
                .map_or(0, |closed_log| closed_log.bytes),
        }
    }
}
