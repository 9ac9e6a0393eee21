//! The text of the file that names the topic id of a partition's directory.

use uuid::Uuid;

use crate::names;

pub(crate) fn format_partition_metadata(topic_id: Uuid) -> String {
    format!("version: 0\ntopic_id: {}", names::format_id(topic_id))
}

/// Parses the topic id in a `partition.metadata` file.
pub(crate) fn parse_topic_id(bytes: &[u8]) -> Option<Uuid> {
    let mut lines = std::str::from_utf8(bytes).ok()?.lines();
    if lines.next()?.strip_prefix("version:")?.trim() != "0" {
        return None;
    }
    names::parse_id(lines.next()?.strip_prefix("topic_id:")?.trim())
}
