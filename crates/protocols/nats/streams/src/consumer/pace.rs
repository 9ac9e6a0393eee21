//! Slows a consumer down for `rate_limit_bps`, and for the replay policy `original`.

use crate::config::consumer::{ConsumerConfig, ReplayPolicy};
use crate::index::{Indexed, MessageIndex};
use crate::sequence::Sequence;
use crate::time::Now;

/// A rate limit allows a burst of this length.
const BURST_US: i64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the rate limit allows the next delivery, in microseconds.
    allowed_us: i64,
    /// The messages up to this one keep their pauses.
    replay_end: Sequence,
    /// The monotonic time of the first of those, minus its time in the stream.
    replay_shift_ms: Option<i64>,
}

impl Pace {
    pub fn new(config: &ConsumerConfig, index: &MessageIndex) -> Pace {
        let is_replayed = config.replay_policy == ReplayPolicy::Original;
        Pace {
            replay_end: if is_replayed {
                index.last_sequence()
            } else {
                0
            },
            ..Pace::default()
        }
    }

    /// The earliest time for a delivery.
    pub fn earliest_ms(&mut self, message: Indexed<'_>, now: Now) -> i64 {
        let allowed_ms = self.allowed_us / 1_000;
        if message.sequence > self.replay_end {
            return allowed_ms;
        }
        let time_ms = message.facts.time_ms;
        allowed_ms.max(time_ms + *self.replay_shift_ms.get_or_insert(now.ms - time_ms))
    }

    pub fn count_bytes(&mut self, bytes: usize, bits_per_second: u64, now: Now) {
        if let Some(duration_us) = (bytes as u64 * 8_000_000).checked_div(bits_per_second) {
            let start_us = self.allowed_us.max(now.ms * 1_000 - BURST_US);
            self.allowed_us = start_us.saturating_add_unsigned(duration_us);
        }
    }
}
