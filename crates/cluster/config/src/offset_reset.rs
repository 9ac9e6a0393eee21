//! Where a group starts to read a partition for which it has no position.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Where a share group starts in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the end.
    Latest,
    /// At the start.
    Earliest,
    /// At the first record that is at most this old.
    ByDuration(Duration),
}

impl OffsetReset {
    pub(crate) fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "latest" => Some(OffsetReset::Latest),
            "earliest" => Some(OffsetReset::Earliest),
            _ => {
                parse_iso_duration(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration)
            }
        }
    }
}

/// Parses `PnDTnHnMn.nS`. Any part may be missing, but not all of them.
fn parse_iso_duration(text: &str) -> Option<Duration> {
    // The parser would also take forms such as `1h`, a sign, and weeks, which Kafka rejects.
    let has_kafka_form = text.starts_with(['P', 'p']) && !text.contains(['W', 'w']);
    let span: Span = text.parse().ok().filter(|_| has_kafka_form)?;
    span.to_duration(SpanRelativeTo::days_are_24_hours())
        .ok()?
        .try_into()
        .ok()
}
