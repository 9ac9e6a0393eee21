//! Limits how fast replicas that are far behind copy. A node has one [`Throttle`] for what it sends, and one for what it
//! receives.
//!
//! Only the bytes that shrink a replica's distance count. So a move ends however fast producers write, and a replica that
//! has caught up never waits, which would hold up the high watermark.

use std::time::Duration;

use metadata::NodeList;
use parking_lot::Mutex;

/// A throttled replica copies this many pieces a second. Small ones keep the syncs of other partitions from waiting long.
const PIECES_PER_SECOND: u64 = 200;
const PIECE_BYTES_MIN: u64 = 16 << 10;
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// The longest wait before the next look, because the rate may change.
const WAIT_MAX: Duration = Duration::from_millis(100);

const MICROS_PER_SECOND: i128 = 1_000_000;

/// Which replicas of a partition are throttled on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Throttled {
    /// The followers that this leader sends to at a limited rate.
    pub sent: NodeList,
    /// This follower is out of sync. It receives at a limited rate if it began empty.
    pub is_behind: bool,
    /// This follower receives at a limited rate, whether or not it began empty.
    pub is_received: bool,
}

/// A rate, and what was copied ahead of it.
#[derive(Debug)]
pub(crate) struct Throttle(Mutex<Account>);

#[derive(Debug)]
struct Account {
    bytes_per_second: u64,
    /// In millionths of a byte. Below zero it makes up for timers that fire late.
    debt: i128,
    at: Duration,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle(Mutex::new(Account { bytes_per_second: u64::MAX, debt: 0, at: Duration::ZERO }))
    }
}

impl Account {
    fn piece(&self) -> u64 {
        (self.bytes_per_second / PIECES_PER_SECOND).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }

    /// Pays off the debt for the time up to `now`. It builds up credit for at most one piece.
    fn advance(&mut self, now: Duration) {
        let micros = i128::try_from(now.saturating_sub(self.at).as_micros()).unwrap_or(i128::MAX);
        let paid = micros.saturating_mul(self.bytes_per_second.into());
        self.debt =
            self.debt.saturating_sub(paid).max(-i128::from(self.piece()) * MICROS_PER_SECOND);
        self.at = self.at.max(now);
    }
}

impl Throttle {
    pub fn set_rate(&self, bytes_per_second: u64, now: Duration) {
        let mut account = self.0.lock();
        account.advance(now);
        account.bytes_per_second = bytes_per_second.max(1);
    }

    /// The bytes that a throttled replica gets at a time.
    pub fn piece(&self) -> u64 {
        self.0.lock().piece()
    }

    /// How long to wait before the next piece, or before asking again.
    pub fn wait(&self, now: Duration) -> Duration {
        let mut account = self.0.lock();
        account.advance(now);
        let micros = account.debt.max(0) / i128::from(account.bytes_per_second);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)).min(WAIT_MAX)
    }

    /// Counts `bytes`, of which `paid` were counted in advance.
    pub fn charge(&self, bytes: u64, paid: u64, now: Duration) {
        let mut account = self.0.lock();
        account.advance(now);
        account.debt += (i128::from(bytes) - i128::from(paid)) * MICROS_PER_SECOND;
    }
}

/// How many of the `bytes` of a piece count against the throttle: only the part that shrinks the replica's lag. The piece had
/// `copied` offsets, and the partition has `grown` by so many since the last one.
pub(crate) fn cost(bytes: usize, copied: i64, grown: i64) -> u64 {
    let copied = i128::from(copied.max(1));
    let gained = copied - i128::from(grown).clamp(0, copied);
    u64::try_from(bytes as i128 * gained / copied).unwrap_or(0)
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
            match throttle.wait(now) {
                Duration::ZERO => {
                    throttle.charge(throttle.piece(), 0, now);
                    sent += throttle.piece();
                }
                wait => now += wait + Duration::from_millis(1),
            }
        }

        assert!((9_950_000..10_050_000).contains(&sent), "{sent}");
        throttle.set_rate(1, now);
        throttle.charge(1 << 20, 0, now);
        assert_eq!(throttle.wait(now + Duration::from_secs(60)), WAIT_MAX);

        throttle.set_rate(u64::MAX, now);
        assert_eq!(throttle.wait(now + Duration::from_secs(61)), Duration::ZERO);
    }

    #[test]
    fn what_producers_add_meanwhile_is_free() {
        assert_eq!([0, 25, 100, 500].map(|grown| cost(1_000, 100, grown)), [1_000, 750, 0, 0]);
    }
}
