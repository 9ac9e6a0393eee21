//! Where a group starts to read a partition for which it has no position.

use std::time::Duration;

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
            _ => duration(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
        }
    }
}

/// Parses `PnDTnHnMn.nS`. Any part may be missing, but not all of them.
fn duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = parts.split_once('T').unwrap_or((parts, ""));
    let mut seconds = 0.0;
    for (mut rest, units) in
        [(date, &[('D', 86_400.0)][..]), (time, &[('H', 3600.0), ('M', 60.0), ('S', 1.0)])]
    {
        for &(unit, factor) in units {
            let Some((number, after)) = rest.split_once(unit) else { continue };
            if !number.chars().all(|c| c.is_ascii_digit() || (c == '.' && unit == 'S')) {
                return None;
            }
            seconds += number.parse::<f64>().ok()? * factor;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Duration::try_from_secs_f64(seconds).ok().filter(|all| i64::try_from(all.as_millis()).is_ok())
}
