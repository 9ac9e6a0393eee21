//! Typed settings of notices.

pub(crate) mod keys;

use crate::list;
use crate::reader::Reader;

/// The broker's `notify.*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifyConfig {
    /// `notify.channels.file`.
    pub channels_file: Option<String>,
    /// `notify.long.term.categories`.
    pub long_term_categories: Vec<String>,
    /// `notify.max.state.bytes`.
    pub state_bytes_max: usize,
    /// `notify.max.streams`.
    pub streams_max: usize,
    /// `notify.retention.ms`.
    pub retention_ms: i64,
    /// `notify.state.topic.num.partitions`.
    pub partitions: i32,
}

impl NotifyConfig {
    pub(crate) fn read(read: Reader<'_>) -> NotifyConfig {
        let categories = read.text("notify.long.term.categories").unwrap_or_default();
        NotifyConfig {
            channels_file: read.text("notify.channels.file").filter(|it| !it.is_empty()),
            long_term_categories: list::items(&categories).map(str::to_owned).collect(),
            state_bytes_max: read.parsed("notify.max.state.bytes"),
            streams_max: read.parsed("notify.max.streams"),
            retention_ms: read.parsed("notify.retention.ms"),
            partitions: read.parsed("notify.state.topic.num.partitions"),
        }
    }
}
