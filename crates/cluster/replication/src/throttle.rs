//! Limits how fast replicas that are far behind catch up. A node has one [`Throttle`] for what it
//! sends, and one for what it receives.
//!
//! Only the bytes that shrink a replica's lag count. So a reassignment ends however fast producers
//! write, and a replica that has caught up never waits, which would hold up the high watermark.
//!
//! Beside the rate, those bytes follow the budget of the disk that they are read from or written
//! to, like all background work ([`log::DiskBudget`]).

use std::time::Duration;

use metadata::NodeList;
use parking_lot::Mutex;

/// A throttled replica fetches this many chunks a second. Small ones keep the syncs of other
/// partitions from waiting long.
const CHUNKS_PER_SECOND: u64 = 200;
const CHUNK_BYTES_MIN: u64 = 16 << 10;
const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// The longest delay before the throttle is checked again, because the rate may change.
const DELAY_MAX: Duration = Duration::from_millis(100);

/// Pauses for the disks add up to at most this.
const PAUSES_MAX: Duration = Duration::from_secs(1);

const MICROS_PER_SECOND: i128 = 1_000_000;

/// Which replicas of a partition are throttled on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionThrottle {
    /// The followers that this leader sends to at a limited rate.
    pub followers: NodeList,
    /// This follower is out of sync. It receives at a limited rate if it began empty.
    pub is_out_of_sync: bool,
    /// This follower receives at a limited rate, whether or not it began empty.
    pub is_follower_throttled: bool,
}

/// A rate, and the bytes that were replicated ahead of it.
#[derive(Debug)]
pub(crate) struct Throttle(Mutex<ThrottleState>);

#[derive(Debug)]
struct ThrottleState {
    bytes_per_second: u64,
    /// In millionths of a byte. Below zero it makes up for timers that fire late.
    debt: i128,
    updated_at: Duration,
    /// The end of the pauses that the disks' budgets have demanded.
    paused_until: Duration,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle(Mutex::new(ThrottleState {
            bytes_per_second: u64::MAX,
            debt: 0,
            updated_at: Duration::ZERO,
            paused_until: Duration::ZERO,
        }))
    }
}

impl ThrottleState {
    fn chunk_bytes(&self) -> u64 {
        (self.bytes_per_second / CHUNKS_PER_SECOND).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX)
    }

    /// Pays off the debt, the bytes that went ahead of the rate, for the time up to `now`. It
    /// builds up credit for at most one chunk.
    fn advance(&mut self, now: Duration) {
        let elapsed_micros =
            i128::try_from(now.saturating_sub(self.updated_at).as_micros()).unwrap_or(i128::MAX);
        let allowance = elapsed_micros.saturating_mul(self.bytes_per_second.into());
        self.debt = self
            .debt
            .saturating_sub(allowance)
            .max(-i128::from(self.chunk_bytes()) * MICROS_PER_SECOND);
        self.updated_at = self.updated_at.max(now);
    }
}

impl Throttle {
    pub fn set_rate(&self, bytes_per_second: u64, now: Duration) {
        let mut state = self.0.lock();
        state.advance(now);
        state.bytes_per_second = bytes_per_second.max(1);
    }

    /// The bytes that a throttled replica gets at a time.
    pub fn chunk_bytes(&self) -> u64 {
        self.0.lock().chunk_bytes()
    }

    /// How long to wait before the next chunk, or before checking again.
    pub fn delay(&self, now: Duration) -> Duration {
        let mut state = self.0.lock();
        state.advance(now);
        let micros = state.debt.max(0) / i128::from(state.bytes_per_second);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
            .max(state.paused_until.saturating_sub(now))
            .min(DELAY_MAX)
    }

    /// Delays the next chunk by a pause that the budget of a disk demands.
    pub fn add_pause(&self, pause: Duration, now: Duration) {
        let mut state = self.0.lock();
        state.paused_until = (state.paused_until.max(now) + pause).min(now + PAUSES_MAX);
    }

    /// Charges `bytes`, of which `prepaid` were charged in advance.
    pub fn charge(&self, bytes: u64, prepaid: u64, now: Duration) {
        let mut state = self.0.lock();
        state.advance(now);
        state.debt += (i128::from(bytes) - i128::from(prepaid)) * MICROS_PER_SECOND;
    }
}

/// How many of the `bytes` of a fetch count against the throttle: only the part that shrinks the
/// replica's lag. The fetch had `fetched_offsets`, and the partition has grown by `new_offsets`
/// since the last one.
pub(crate) fn throttled_bytes(bytes: usize, fetched_offsets: i64, new_offsets: i64) -> u64 {
    let fetched_offsets = i128::from(fetched_offsets.max(1));
    let lag_reduction = fetched_offsets - i128::from(new_offsets).clamp(0, fetched_offsets);
    u64::try_from(bytes as i128 * lag_reduction / fetched_offsets).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_follow_the_rate_also_when_it_changes() {
        let throttle = Throttle::default();
        let mut now = Duration::from_secs(5);
        let mut sent = 0;
        throttle.set_rate(1_000_000, now);
        while now < Duration::from_secs(15) {
            match throttle.delay(now) {
                Duration::ZERO => {
                    throttle.charge(throttle.chunk_bytes(), 0, now);
                    sent += throttle.chunk_bytes();
                }
                wait => now += wait + Duration::from_millis(1),
            }
        }

        assert!((9_950_000..10_050_000).contains(&sent), "{sent}");
        throttle.set_rate(1, now);
        throttle.charge(1 << 20, 0, now);
        assert_eq!(throttle.delay(now + Duration::from_secs(60)), DELAY_MAX);

        throttle.set_rate(u64::MAX, now);
        assert_eq!(
            throttle.delay(now + Duration::from_secs(61)),
            Duration::ZERO
        );
    }

    #[test]
    fn pauses_for_a_disk_delay_the_next_chunk_at_any_rate() {
        let throttle = Throttle::default();
        let now = Duration::from_secs(5);
        throttle.add_pause(Duration::from_millis(20), now);
        throttle.add_pause(Duration::from_millis(30), now);
        assert_eq!(throttle.delay(now), Duration::from_millis(50));

        throttle.add_pause(Duration::from_secs(60), now);
        assert_eq!(throttle.delay(now + PAUSES_MAX), Duration::ZERO);
    }

    #[test]
    fn what_producers_add_meanwhile_is_free() {
        assert_eq!(
            [0, 25, 100, 500].map(|grown| throttled_bytes(1_000, 100, grown)),
            [1_000, 750, 0, 0]
        );
    }
}
