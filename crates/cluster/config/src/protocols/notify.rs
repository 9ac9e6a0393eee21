//! Typed settings of notices.

pub(crate) mod keys;

use crate::list;
use crate::reader::SettingsReader;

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
    /// Reads the `notify.*` settings, which configure notifications to end users.
    pub(crate) fn read(reader: SettingsReader<'_>) -> NotifyConfig {
        let categories = reader
            .text("notify.long.term.categories")
            .unwrap_or_default();
        NotifyConfig {
            channels_file: reader
                .text("notify.channels.file")
                .filter(|path| !path.is_empty()),
            long_term_categories: list::items(&categories).map(str::to_owned).collect(),
            state_bytes_max: reader.parsed("notify.max.state.bytes"),
            streams_max: reader.parsed("notify.max.streams"),
            retention_ms: reader.parsed("notify.retention.ms"),
            partitions: reader.parsed("notify.state.topic.num.partitions"),
        }
    }
}
