//! The retention of a stream queue, as settings of its topic.

/// A segment holds the largest message.
const SEGMENT_BYTES_MIN: i64 = 17 << 20;
const SEGMENT_BYTES_MAX: i64 = 1 << 30;
/// The size that the topic of every queue begins with.
const SEGMENT_BYTES: i64 = 64 << 20;

/// The arguments of a stream queue. Without a limit, it keeps every message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// `x-max-age`.
    pub age_ms: Option<i64>,
    /// `x-max-length-bytes`.
    pub bytes: Option<i64>,
    /// `x-stream-max-segment-size-bytes`.
    pub segment_bytes: Option<i64>,
}

impl Retention {
    /// The settings of the topic that enforce it.
    pub(crate) fn settings(&self) -> [(&'static str, i64); 3] {
        let segment_bytes = self.segment_bytes.unwrap_or(SEGMENT_BYTES);
        [
            ("retention.ms", self.age_ms.unwrap_or(-1)),
            ("retention.bytes", self.bytes.unwrap_or(-1)),
            (
                "segment.bytes",
                segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            ),
        ]
    }
}

/// Reads an age such as `7D` as milliseconds. The units are RabbitMQ's: `Y`, `M`, `D`, `h`, `m` and
/// `s`.
#[must_use]
pub fn parse_age_ms(text: &str) -> Option<i64> {
    const DAY: i64 = 86_400;

    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let seconds = match unit {
        "Y" => 365 * DAY,
        "M" => 30 * DAY,
        "D" => DAY,
        "h" => 3_600,
        "m" => 60,
        "s" => 1,
        _ => return None,
    };
    // `parse` would accept a plus sign.
    if count.starts_with('+') {
        return None;
    }
    let count: u32 = count.parse().ok()?;
    i64::from(count).checked_mul(seconds * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_a_count_and_a_unit() {
        assert_eq!(
            ["90s", "2m", "1h", "7D", "1M", "1Y"].map(|text| parse_age_ms(text).unwrap() / 1_000),
            [90, 120, 3_600, 604_800, 2_592_000, 31_536_000]
        );
        for text in [
            "",
            "s",
            "10",
            "1d",
            "-1s",
            "+1s",
            "1.5h",
            " 1h",
            "1é",
            "4000000000Y",
        ] {
            assert_eq!(parse_age_ms(text), None, "{text}");
        }
    }
}
