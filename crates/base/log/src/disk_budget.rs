//! The share of a disk that background work may take: compaction, checks, moves, cold reads and a local export.
//!
//! Such work goes in small steps, and pauses after each. The pauses grow while more than one commit of the journal in
//! a hundred is slow, and shrink otherwise. Each worker pauses by itself, but more workers make more commits slow.
//!
//! Two limits keep the work from starving. It always gets a minimum share of the time. And no pause slows it to less than
//! twice the rate of the appends, so that a cleaner or a consumer catches up.
//!
//! There is no lock, because threads of the lowest priority read this, and the committer must not wait for them. A lost
//! update only changes a pause.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The unit of `pause` and `pause_max`: a pause as long as the step before it has this value.
const WHOLE: u64 = 1000;
/// A slow commit adds this to `pause`. Any other commit subtracts a hundredth of it.
const GROWTH: u64 = 500;
/// A commit is slow if it takes longer than `SLOW_TIMES` times a quick commit, plus `SLOW_MORE_NS`.
const SLOW_TIMES: u64 = 3;
const SLOW_MORE_NS: u64 = 150_000;
/// The longest pause after one step.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// With fewer syncs per second than this, a disk counts as idle.
const BUSY_SYNCS_MIN: u64 = 10;
/// A sync counts as one more sync for each such interval that it takes, because an overloaded disk completes only few.
const LONG_SYNC_MS: u64 = 20;

/// Throttles background work on one disk while it slows down commits of the journal. The module's documentation describes how.
#[derive(Debug, Default)]
pub struct DiskBudget {
    /// The duration of a quick commit: about one commit in nine is faster than this.
    quick_ns: AtomicU64,
    pause: AtomicU64,
    pause_max: AtomicU64,
    /// The appends of the last two seconds. Index 0 counts the even seconds, index 1 the odd ones.
    seconds: [SecondCounters; 2],
}

/// The syncs and bytes of one second.
#[derive(Debug, Default)]
struct SecondCounters {
    number: AtomicU64,
    syncs: AtomicU64,
    bytes: AtomicU64,
}

impl DiskBudget {
    /// Sets the percentage of the time that background work gets in any case. Until this is called, background work never pauses.
    pub fn set_percent_min(&self, percent: u8) {
        self.pause_max.store(100 * WHOLE / u64::from(percent.clamp(1, 100)) - WHOLE, Relaxed);
    }

    /// Counts a sync that has made appends durable.
    pub(crate) fn note_synced(&self, bytes: u64, took: Duration, now: Duration) {
        let second = self.second(now);
        second
            .syncs
            .fetch_add(1 + u64::try_from(took.as_millis()).unwrap_or(0) / LONG_SYNC_MS, Relaxed);
        second.bytes.fetch_add(bytes, Relaxed);
    }

    /// Counts appends that nobody syncs.
    pub(crate) fn note_relaxed(&self, bytes: u64, now: Duration) {
        self.second(now).bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the counters of the current second. The first call in a new second resets them, and shortens the pauses a little.
    fn second(&self, now: Duration) -> &SecondCounters {
        let [even, odd] = &self.seconds;
        let second = if now.as_secs().is_multiple_of(2) { even } else { odd };
        if second.number.swap(now.as_secs(), Relaxed) != now.as_secs() {
            second.syncs.store(0, Relaxed);
            second.bytes.store(0, Relaxed);
            // Large batches bypass the journal, so there may be too few commits to shorten the pauses.
            self.pause.store(self.pause.load(Relaxed) / 16 * 15, Relaxed);
        }
        second
    }

    /// Updates the estimate of a quick commit with one that took `took`. Lengthens the pauses if it was slow, and shortens them
    /// otherwise.
    pub(crate) fn note_commit(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let quick = match self.quick_ns.load(Relaxed) {
            0 => took,
            // The estimate rises more slowly than it falls, so that background work which delays most commits does not make them count
            // as quick.
            quick if took > quick => quick + quick / 1024 + 1,
            quick => quick - quick / 128,
        };

        self.quick_ns.store(quick, Relaxed);
        let pause = self.pause.load(Relaxed);
        let pause = if took.saturating_sub(SLOW_MORE_NS) / SLOW_TIMES > quick {
            pause + GROWTH
        } else {
            pause.saturating_sub(GROWTH / 100)
        };
        self.pause.store(pause.min(self.pause_max.load(Relaxed)), Relaxed);
    }

    /// Whether producers are writing.
    #[must_use]
    pub fn is_busy(&self, now: Duration) -> bool {
        self.recent(now, |second| &second.syncs) >= BUSY_SYNCS_MIN
    }

    /// How long to pause after a step that has read or written `bytes`, and took `worked`.
    #[must_use]
    pub fn pause_after(&self, bytes: u64, worked: Duration, now: Duration) -> Duration {
        let wanted = worked
            .saturating_mul(u32::try_from(self.pause.load(Relaxed)).unwrap_or(u32::MAX))
            / 1000;
        wanted.min(self.longest_pause(bytes, worked, now))
    }

    /// The longest pause after a step of `bytes` with which the work still runs at twice the rate of the appends. Zero on an idle disk.
    /// Use it in place of [`DiskBudget::pause_after`] for a step whose main cost comes later, such as an upload.
    #[must_use]
    pub fn longest_pause(&self, bytes: u64, worked: Duration, now: Duration) -> Duration {
        if !self.is_busy(now) || self.pause_max.load(Relaxed) == 0 {
            return Duration::ZERO;
        }
        let rate = self.recent(now, |second| &second.bytes).saturating_mul(2).max(1);
        let keeping_up = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        keeping_up.saturating_sub(worked).min(PAUSE_MAX)
    }

    /// The higher value of the counter that `count` selects, in this second and the one before.
    fn recent(&self, now: Duration, count: fn(&SecondCounters) -> &AtomicU64) -> u64 {
        let is_recent = |second: &&SecondCounters| second.number.load(Relaxed) + 1 >= now.as_secs();
        self.seconds.iter().filter(is_recent).map(|it| count(it).load(Relaxed)).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(2);
    const NOW: Duration = Duration::from_secs(7);

    /// A second with 1,000 commits of `bytes`, of which every `nth` is slow.
    fn commit(budget: &DiskBudget, nth: u64, bytes: u64) {
        for number in 1..=1000 {
            budget.note_synced(bytes, Duration::ZERO, NOW);
            budget.note_commit(Duration::from_micros(if number % nth == 0 { 5000 } else { 200 }));
        }
    }

    fn limited(percent: u8) -> DiskBudget {
        let budget = DiskBudget::default();
        budget.set_percent_min(percent);
        budget
    }

    #[test]
    fn pauses_grow_with_slow_commits_and_shrink_without() {
        let budget = limited(10);
        commit(&budget, 333, 100);
        assert!(budget.pause_after(1 << 20, STEP, NOW) <= STEP / 2, "the p99 is not affected");
        commit(&budget, 10, 100);
        assert_eq!(budget.pause_after(1 << 20, STEP, NOW), 9 * STEP, "a tenth of the time is left");
        (0..2).for_each(|_| commit(&budget, u64::MAX, 100));
        assert_eq!(budget.pause_after(1 << 20, STEP, NOW), Duration::ZERO);
    }

    #[test]
    fn a_disk_with_few_long_syncs_is_busy() {
        let budget = limited(10);
        budget.note_synced(100, Duration::from_millis(1), NOW);
        assert!(!budget.is_busy(NOW));
        budget.note_synced(100, Duration::from_millis(300), NOW);
        assert!(budget.is_busy(NOW));
    }

    #[test]
    fn work_keeps_up_with_relaxed_topics_too() {
        let bench = crate::testing::Bench::new(crate::LogConfig {
            durability: crate::Durability::Relaxed,
            ..Default::default()
        });
        bench.append_times(35, &"a".repeat(100_000));
        let now = bench.sim.env().clock.monotonic();
        assert_eq!(bench.dir.budget().recent(now, |second| &second.bytes), 3 << 20);
    }

    #[test]
    fn uploads_are_spread_although_no_commit_is_slow() {
        let budget = limited(1);
        commit(&budget, 2_000, 50_000);
        assert_eq!(budget.pause_after(1_000_000, STEP, NOW), Duration::ZERO);
        assert_eq!(STEP + budget.longest_pause(1_000_000, STEP, NOW), Duration::from_millis(10));
    }

    #[test]
    fn work_does_not_starve() {
        let budget = limited(1);
        commit(&budget, 2, 50_000);
        let pause = budget.pause_after(1_000_000, STEP, NOW);
        assert_eq!(STEP + pause, Duration::from_millis(10), "twice the 50 MB/s of the appends");
        assert_eq!(budget.pause_after(1 << 40, NOW, NOW), PAUSE_MAX);

        let later = NOW + Duration::from_secs(2);
        assert_eq!(
            budget.pause_after(1_000_000, STEP, later),
            Duration::ZERO,
            "nobody writes any more"
        );

        let unlimited = limited(100);
        commit(&unlimited, 2, 100);
        assert_eq!(unlimited.longest_pause(1_000_000, STEP, NOW), Duration::ZERO);
        assert_eq!(unlimited.pause_after(1_000_000, STEP, NOW), Duration::ZERO);
    }
}
