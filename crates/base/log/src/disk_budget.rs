//! The share of a disk that background work may take: compaction, checks, moves, cold reads, a
//! local export, the filling of a replica, and the removal of files.
//!
//! Such work goes in small steps, and pauses after each. The pauses grow while more than one commit
//! of the journal in a hundred is slow, and shrink otherwise. Each worker pauses by itself, but
//! more workers make more commits slow.
//!
//! Two limits keep the work from starving. It always gets a minimum share of the time. And no pause
//! slows it to less than twice the rate of the appends, so that a cleaner or a consumer catches up.
//!
//! There is no lock, because threads of the lowest priority read this, and the committer must not
//! wait for them. A lost update only changes a pause.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The unit of `pause_ratio` and `pause_ratio_max`: a pause as long as the step before it has this
/// value.
const RATIO_SCALE: u64 = 1000;
/// A slow commit adds this to `pause_ratio`. Any other commit subtracts a hundredth of it.
const PAUSE_RATIO_STEP: u64 = 500;
/// A commit is slow if it takes longer than `SLOW_COMMIT_FACTOR` times a quick commit, plus
/// `SLOW_COMMIT_MARGIN_NS`.
const SLOW_COMMIT_FACTOR: u64 = 3;
const SLOW_COMMIT_MARGIN_NS: u64 = 150_000;
/// The longest pause after one step.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// With fewer syncs per second than this, a disk counts as idle.
const BUSY_SYNCS_MIN: u64 = 10;
/// A sync counts as one more sync for each such interval that it takes, because an overloaded disk
/// completes only few.
const LONG_SYNC_MS: u64 = 20;
/// Work that cannot see how long its writes take assumes a disk of 250 MB/s.
const WRITE_NS_PER_BYTE: u64 = 4;

/// Throttles background work on one disk while it slows down commits of the journal. The module's
/// documentation describes how.
#[derive(Debug, Default)]
pub struct DiskBudget {
    /// The duration of a quick commit: about one commit in nine is faster than this.
    quick_commit_ns: AtomicU64,
    /// The length of a pause relative to the step of work before it, and its limit.
    pause_ratio: AtomicU64,
    pause_ratio_max: AtomicU64,
    /// The appends of the last two seconds. Index 0 counts the even seconds, index 1 the odd ones.
    seconds: [SecondCounters; 2],
}

/// The syncs and bytes of one second.
#[derive(Debug, Default)]
struct SecondCounters {
    second: AtomicU64,
    syncs: AtomicU64,
    bytes: AtomicU64,
    /// The part of `bytes` that background work has appended.
    background_bytes: AtomicU64,
}

impl DiskBudget {
    /// Sets the percentage of the time that background work gets in any case. Until this is called,
    /// background work never pauses.
    pub fn set_min_time_percent(&self, percent: u8) {
        self.pause_ratio_max.store(
            100 * RATIO_SCALE / u64::from(percent.clamp(1, 100)) - RATIO_SCALE,
            Relaxed,
        );
    }

    /// Counts a sync that has made `bytes` of appends durable, to measure how busy producers keep
    /// the disk. A long sync counts as several, because an overloaded disk completes only few.
    pub(crate) fn record_sync(&self, bytes: u64, duration: Duration, now: Duration) {
        let counters = self.current_counters(now);
        counters.syncs.fetch_add(
            1 + u64::try_from(duration.as_millis()).unwrap_or(0) / LONG_SYNC_MS,
            Relaxed,
        );
        counters.bytes.fetch_add(bytes, Relaxed);
    }

    /// Counts appends that nobody syncs.
    pub(crate) fn record_unsynced_write(&self, bytes: u64, now: Duration) {
        self.current_counters(now).bytes.fetch_add(bytes, Relaxed);
    }

    /// Records that background work has appended `bytes`. They must not count as the rate of the
    /// producers, or that work would have to keep up with itself.
    pub fn record_background_append(&self, bytes: u64, now: Duration) {
        let counters = self.current_counters(now);
        counters.background_bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the counters of the current second. Two sets alternate between even and odd seconds.
    /// The first call in a new second resets its set, and shortens the pauses of background work by
    /// a sixteenth.
    fn current_counters(&self, now: Duration) -> &SecondCounters {
        let [even, odd] = &self.seconds;
        let counters = if now.as_secs().is_multiple_of(2) {
            even
        } else {
            odd
        };
        let previous_second = counters.second.swap(now.as_secs(), Relaxed);
        if previous_second != now.as_secs() {
            counters.syncs.store(0, Relaxed);
            counters.bytes.store(0, Relaxed);
            counters.background_bytes.store(0, Relaxed);
            // Large batches bypass the journal, so there may be too few commits to shorten the
            // pauses.
            self.pause_ratio
                .store(self.pause_ratio.load(Relaxed) / 16 * 15, Relaxed);
        }
        counters
    }

    /// Adapts the throttling of background work to one commit (write and sync) of the write-ahead
    /// journal. Updates the estimate of how long an undisturbed commit takes. Lengthens the pauses
    /// of background work if this commit was much slower, and shortens them a little otherwise.
    pub(crate) fn record_commit(&self, duration: Duration) {
        let duration_ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let quick_ns = match self.quick_commit_ns.load(Relaxed) {
            0 => duration_ns,
            // The estimate rises more slowly than it falls, so that background work which delays
            // most commits does not make them count as quick.
            quick_ns if duration_ns > quick_ns => quick_ns + quick_ns / 1024 + 1,
            quick_ns => quick_ns - quick_ns / 128,
        };

        self.quick_commit_ns.store(quick_ns, Relaxed);
        let pause_ratio = self.pause_ratio.load(Relaxed);
        let pause_ratio =
            if duration_ns.saturating_sub(SLOW_COMMIT_MARGIN_NS) / SLOW_COMMIT_FACTOR > quick_ns {
                pause_ratio + PAUSE_RATIO_STEP
            } else {
                pause_ratio.saturating_sub(PAUSE_RATIO_STEP / 100)
            };
        self.pause_ratio
            .store(pause_ratio.min(self.pause_ratio_max.load(Relaxed)), Relaxed);
    }

    /// Whether producers are writing.
    #[must_use]
    pub fn is_busy(&self, now: Duration) -> bool {
        self.recent_max(now, |second| second.syncs.load(Relaxed)) >= BUSY_SYNCS_MIN
    }

    /// How long background work should pause after a step that has read or written `bytes`, and
    /// took `work_time`.
    #[must_use]
    pub fn pause_after(&self, bytes: u64, work_time: Duration, now: Duration) -> Duration {
        let desired_pause = work_time
            .saturating_mul(u32::try_from(self.pause_ratio.load(Relaxed)).unwrap_or(u32::MAX))
            / 1000;
        desired_pause.min(self.longest_pause(bytes, work_time, now))
    }

    /// Like [`DiskBudget::pause_after`], for a step that has written `bytes` into the page cache.
    /// The disk does that work later, so its time is estimated.
    #[must_use]
    pub fn pause_after_write(&self, bytes: u64, now: Duration) -> Duration {
        let work_time = Duration::from_nanos(bytes.saturating_mul(WRITE_NS_PER_BYTE));
        self.pause_after(bytes, work_time, now)
    }

    /// The longest pause after a step of background work, which handled `bytes` in `work_time`,
    /// with which that work still runs at twice the rate of the producers and so catches up. Zero
    /// on an idle disk, or if throttling is off. Use it in place of [`DiskBudget::pause_after`] for
    /// a step whose main cost comes later, such as an upload.
    #[must_use]
    pub fn longest_pause(&self, bytes: u64, work_time: Duration, now: Duration) -> Duration {
        if !self.is_busy(now) || self.pause_ratio_max.load(Relaxed) == 0 {
            return Duration::ZERO;
        }
        let min_bytes_per_second = self.append_rate(now).saturating_mul(2).max(1);
        let step_time_max =
            Duration::from_micros(bytes.saturating_mul(1_000_000) / min_bytes_per_second);
        step_time_max.saturating_sub(work_time).min(PAUSE_MAX)
    }

    /// The bytes that producers append in a second.
    fn append_rate(&self, now: Duration) -> u64 {
        self.recent_max(now, |second| {
            let background_bytes = second.background_bytes.load(Relaxed);
            second.bytes.load(Relaxed).saturating_sub(background_bytes)
        })
    }

    /// The higher value of the counter that `counter` selects, in this second and the one before.
    fn recent_max(&self, now: Duration, counter: fn(&SecondCounters) -> u64) -> u64 {
        let is_recent = |second: &&SecondCounters| second.second.load(Relaxed) + 1 >= now.as_secs();
        self.seconds
            .iter()
            .filter(is_recent)
            .map(counter)
            .max()
            .unwrap_or(0)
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
            budget.record_sync(bytes, Duration::ZERO, NOW);
            budget.record_commit(Duration::from_micros(if number % nth == 0 {
                5000
            } else {
                200
            }));
        }
    }

    fn limited(percent: u8) -> DiskBudget {
        let budget = DiskBudget::default();
        budget.set_min_time_percent(percent);
        budget
    }

    #[test]
    fn pauses_grow_with_slow_commits_and_shrink_without() {
        let budget = limited(10);
        commit(&budget, 333, 100);
        assert!(
            budget.pause_after(1 << 20, STEP, NOW) <= STEP / 2,
            "the p99 is not affected"
        );
        commit(&budget, 10, 100);
        assert_eq!(
            budget.pause_after(1 << 20, STEP, NOW),
            9 * STEP,
            "a tenth of the time is left"
        );
        (0..2).for_each(|_| commit(&budget, u64::MAX, 100));
        assert_eq!(budget.pause_after(1 << 20, STEP, NOW), Duration::ZERO);
    }

    #[test]
    fn a_disk_with_few_long_syncs_is_busy() {
        let budget = limited(10);
        budget.record_sync(100, Duration::from_millis(1), NOW);
        assert!(!budget.is_busy(NOW));
        budget.record_sync(100, Duration::from_millis(300), NOW);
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
        assert_eq!(bench.dir.disk_budget().append_rate(now), 3 << 20);
    }

    #[test]
    fn uploads_are_spread_although_no_commit_is_slow() {
        let budget = limited(1);
        commit(&budget, 2_000, 50_000);
        assert_eq!(budget.pause_after(1_000_000, STEP, NOW), Duration::ZERO);
        assert_eq!(
            STEP + budget.longest_pause(1_000_000, STEP, NOW),
            Duration::from_millis(10)
        );
    }

    #[test]
    fn work_need_not_keep_up_with_its_own_appends() {
        let budget = limited(10);
        commit(&budget, 2, 200_000);
        assert_eq!(budget.pause_after_write(1_000_000, NOW), Duration::ZERO);

        budget.record_background_append(199_000_000, NOW);
        let pause = budget.pause_after_write(1_000_000, NOW);
        assert!(pause > Duration::from_millis(30), "{pause:?}");
    }

    #[test]
    fn work_does_not_starve() {
        let budget = limited(1);
        commit(&budget, 2, 50_000);
        let pause = budget.pause_after(1_000_000, STEP, NOW);
        assert_eq!(
            STEP + pause,
            Duration::from_millis(10),
            "twice the 50 MB/s of the appends"
        );
        assert_eq!(budget.pause_after(1 << 40, NOW, NOW), PAUSE_MAX);

        let later = NOW + Duration::from_secs(2);
        assert_eq!(
            budget.pause_after(1_000_000, STEP, later),
            Duration::ZERO,
            "nobody writes any more"
        );

        let unlimited = limited(100);
        commit(&unlimited, 2, 100);
        assert_eq!(
            unlimited.longest_pause(1_000_000, STEP, NOW),
            Duration::ZERO
        );
        assert_eq!(unlimited.pause_after(1_000_000, STEP, NOW), Duration::ZERO);
    }
}
