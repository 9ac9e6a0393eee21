//! The logs that wait for a commit of the journal, and when the next commit begins.
//!
//! A commit begins at once if none is under way. On a slow disk, further ones begin at even intervals. Without these, a
//! burst would start all of them together, and the next append would wait for a whole sync.

use std::sync::Arc;
use std::time::Duration;

use env::Clock;
use env::thread::Condvar;
use parking_lot::Mutex;

use crate::journal::COMMITS_AT_ONCE;
use crate::log::Log;

/// The shortest interval between overlapping commits. Each costs CPU time and an operation of the disk, and network volumes allow only
/// a few thousand a second.
const INTERVAL_MIN: Duration = Duration::from_micros(500);
/// Commits overlap only if they take at least this long.
const OVERLAP_FROM: Duration = Duration::from_micros(750);

/// The queue of logs that wait for a commit of the journal. It also decides when the next commit may begin.
#[derive(Debug, Default)]
pub(super) struct Commits {
    state: Mutex<State>,
    called: Condvar,
}

#[derive(Debug, Default)]
struct State {
    logs: Vec<Arc<Log>>,
    under_way: usize,
    /// The interval between the beginnings of overlapping commits. `None` on a quick disk, where they do not overlap.
    interval: Option<Duration>,
    began_at: Duration,
    /// A committer is awake or has a timer, and will look at `logs` without another notification.
    is_called: bool,
    is_stopping: bool,
}

impl State {
    /// The time until the next commit may begin. `None` if it has to wait for a log, or for the end of a commit.
    fn wait(&self, clock: &dyn Clock) -> Option<Duration> {
        if self.logs.is_empty() {
            return None;
        }
        if self.under_way == 0 || self.is_stopping {
            return Some(Duration::ZERO);
        }
        Some((self.began_at + self.interval?).saturating_sub(clock.monotonic()))
    }
}

impl Commits {
    /// Adds a log. [`Commits::wake`] has to follow.
    pub fn push(&self, log: Arc<Log>) {
        self.state.lock().logs.push(log);
    }

    /// Wakes a committer, if one has something to do.
    pub fn wake(&self) {
        let mut state = self.state.lock();
        let may_begin = state.under_way == 0 || state.interval.is_some();
        if may_begin && !state.is_called && !state.logs.is_empty() {
            state.is_called = true;
            drop(state);
            self.called.notify_one();
        }
    }

    /// Waits until a commit may begin, and takes its logs. Returns `None` once the queue is stopped and empty.
    pub fn begin(&self, clock: &dyn Clock) -> Option<Vec<Arc<Log>>> {
        let mut state = self.state.lock();
        loop {
            let wait = state.wait(clock);
            state.is_called = wait.is_some_and(|time| !time.is_zero());
            match wait {
                Some(Duration::ZERO) => break,
                Some(time) => self.called.wait_for(&mut state, time),
                None if state.is_stopping => return None,
                None => self.called.wait(&mut state),
            }
        }

        state.under_way += 1;
        if state.interval.is_some() {
            state.began_at = clock.monotonic();
        }
        Some(std::mem::take(&mut state.logs))
    }

    /// Ends a commit. The caller has to call [`Commits::begin`] next. Returns whether commits of this length overlap.
    pub fn end(&self, commit_time: Duration) -> bool {
        let mut state = self.state.lock();
        state.under_way -= 1;
        state.interval = (commit_time >= OVERLAP_FROM)
            .then(|| INTERVAL_MIN.max(commit_time / u32::try_from(COMMITS_AT_ONCE).unwrap_or(1)));
        state.interval.is_some()
    }

    pub fn stop(&self) {
        self.state.lock().is_stopping = true;
        self.called.notify_all();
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
            let commits = Commits::default();
            commits.push(bench.log.clone());
            commits.begin(clock);
            commits.end(Duration::from_micros(commit_us));

            commits.push(bench.log.clone());
            assert_eq!(commits.state.lock().wait(clock), Some(Duration::ZERO), "the disk is idle");
            commits.begin(clock);

            commits.push(bench.log.clone());
            assert_eq!(commits.state.lock().wait(clock), wait_us.map(Duration::from_micros));
        }
    }
}
