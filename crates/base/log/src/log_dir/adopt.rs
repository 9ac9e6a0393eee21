//! Takes over logs that another broker wrote.

use std::sync::Arc;

use records::Offset;
use uuid::Uuid;

use super::LogDir;
use crate::catalogue::CheckpointOffsets;
use crate::config::LogConfig;
use crate::error::LogError;
use crate::log::Log;

impl LogDir {
    /// Opens a log whose files were copied here and synced. The batches from `log_start` to
    /// `log_end` must be known to be complete.
    ///
    /// [`LogDir::open_log`] would not know how much of the log is durable. It would mistake gaps
    /// that compaction or retention left for torn writes, and truncate the log there.
    pub fn adopt_log(
        &self,
        topic: &str,
        partition: i32,
        topic_id: Uuid,
        config: impl Into<Arc<LogConfig>>,
        (log_start, log_end): (Offset, Offset),
    ) -> Result<Arc<Log>, LogError> {
        let offsets = CheckpointOffsets {
            log_start,
            recovery_point: log_end,
            durable_end: log_end,
        };
        self.logs
            .lock()
            .catalogue
            .entry((topic_id, partition), topic)
            .offsets = offsets;
        self.open_log(topic, partition, topic_id, config)
    }
}
