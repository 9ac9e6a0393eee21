//! The logs that wait for a commit of the journal, and when the next commit begins.
//!
//! A commit begins at once if none is in flight. On a slow disk, further ones begin at even
//! intervals. Without these, a burst would start all of them together, and the next append would
//! wait for a whole sync.

use std::sync::Arc;
use std::time::Duration;

use env::Clock;
use env::thread::Condvar;
use parking_lot::Mutex;

use crate::journal::COMMITS_IN_FLIGHT_MAX;
use crate::log::Log;

/// The shortest interval between overlapping commits. Each costs CPU time and an operation of the
/// disk, and network volumes allow only a few thousand a second.
const INTERVAL_MIN: Duration = Duration::from_micros(500);
/// Commits overlap only if they take at least this long.
const OVERLAP_COMMIT_TIME_MIN: Duration = Duration::from_micros(750);

/// The queue of logs that wait for a commit of the journal. It also decides when the next commit
/// may begin.
#[derive(Debug, Default)]
pub(super) struct CommitQueue {
    state: Mutex<CommitQueueState>,
    wakeup: Condvar,
}

#[derive(Debug, Default)]
struct CommitQueueState {
    logs: Vec<Arc<Log>>,
    in_flight: usize,
    /// The interval between the beginnings of overlapping commits. `None` on a quick disk, where
    /// they do not overlap.
    interval: Option<Duration>,
    last_started_at: Duration,
    /// A committer is awake or has a timer, and will look at `logs` without another notification.
    is_committer_awake: bool,
    is_stopping: bool,
}

impl CommitQueueState {
    /// The time until the next commit of the journal may begin: at once if none is in flight, and
    /// otherwise at even intervals on a slow disk. `None` if it has to wait for a queued log, or
    /// for the end of a commit.
    fn time_until_commit(&self, clock: &dyn Clock) -> Option<Duration> {
        if self.logs.is_empty() {
            return None;
        }
        if self.in_flight == 0 || self.is_stopping {
            return Some(Duration::ZERO);
        }
        Some((self.last_started_at + self.interval?).saturating_sub(clock.monotonic()))
    }
}

impl CommitQueue {
    /// Adds a log. [`CommitQueue::wake`] has to follow.
    pub fn push(&self, log: Arc<Log>) {
        self.state.lock().logs.push(log);
    }

    /// Wakes a thread to commit the journal, if logs are queued, a commit may begin, and no thread
    /// is already about to look.
    pub fn wake(&self) {
        let mut state = self.state.lock();
        let may_begin = state.in_flight == 0 || state.interval.is_some();
        if may_begin && !state.is_committer_awake && !state.logs.is_empty() {
            state.is_committer_awake = true;
            drop(state);
            self.wakeup.notify_one();
        }
    }

    /// Waits until a commit of the journal may begin, and takes the logs that wait for it. Returns
    /// `None` once the queue is stopped and empty.
    pub fn wait_for_commit(&self, clock: &dyn Clock) -> Option<Vec<Arc<Log>>> {
        let mut state = self.state.lock();
        loop {
            let delay = state.time_until_commit(clock);
            // A thread that sleeps with a timer looks at the queue again without a notification.
            state.is_committer_awake = delay.is_some_and(|duration| !duration.is_zero());
            match delay {
                Some(Duration::ZERO) => break,
                Some(duration) => self.wakeup.wait_for(&mut state, duration),
                None if state.is_stopping => return None,
                None => self.wakeup.wait(&mut state),
            }
        }

        state.in_flight += 1;
        if state.interval.is_some() {
            state.last_started_at = clock.monotonic();
        }
        Some(std::mem::take(&mut state.logs))
    }

    /// Records the end of a commit of the journal, and sets from `commit_time` the interval at
    /// which further commits may overlap. Returns whether the disk is slow enough for that. The
    /// caller has to call [`CommitQueue::wait_for_commit`] next.
    pub fn finish_commit(&self, commit_time: Duration) -> bool {
        let mut state = self.state.lock();
        state.in_flight -= 1;
        state.interval = (commit_time >= OVERLAP_COMMIT_TIME_MIN).then(|| {
            INTERVAL_MIN.max(commit_time / u32::try_from(COMMITS_IN_FLIGHT_MAX).unwrap_or(1))
        });
        state.interval.is_some()
    }

    pub fn stop(&self) {
        self.state.lock().is_stopping = true;
        self.wakeup.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogConfig;
    use crate::testing::Bench;

    #[test]
    fn commits_overlap_at_even_intervals_and_only_on_a_slow_disk() {
        let bench = Bench::new(LogConfig::default());
        let clock = &*bench.sim.clock;
        for (commit_us, wait_us) in [(200, None), (1_000, Some(500)), (20_000, Some(2_500))] {
            let commits = CommitQueue::default();
            commits.push(bench.log.clone());
            commits.wait_for_commit(clock);
            commits.finish_commit(Duration::from_micros(commit_us));

            commits.push(bench.log.clone());
            assert_eq!(
                commits.state.lock().time_until_commit(clock),
                Some(Duration::ZERO),
                "the disk is idle"
            );
            commits.wait_for_commit(clock);

            commits.push(bench.log.clone());
            assert_eq!(
                commits.state.lock().time_until_commit(clock),
                wait_us.map(Duration::from_micros)
            );
        }
    }
}
