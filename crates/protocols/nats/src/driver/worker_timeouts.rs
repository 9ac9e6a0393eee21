//! Workers that let calls time out and respond to none. They get no new actors while there are
//! others, except for a probe now and then.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use subjects::Peer;

/// After so many timeouts in a row, a worker counts as unresponsive.
const TIMEOUTS_MAX: u32 = 3;
const PROBE_PERIOD: Duration = Duration::from_secs(30);

/// The timeouts of workers that the shards of this node have seen.
#[derive(Default)]
pub(crate) struct WorkerTimeouts {
    /// The timeouts of each worker since its last response, and when it gets its next probe.
    workers: Mutex<HashMap<Peer, (u32, Duration)>>,
    /// Whether `workers` has an entry. A response takes the lock only then.
    has_any: AtomicBool,
}

impl WorkerTimeouts {
    pub(crate) fn record_timeout(&self, worker: Peer, now: Duration) {
        let mut workers = self.workers.lock();
        let (timeouts, probe_at) = workers.entry(worker).or_default();
        *timeouts = timeouts.saturating_add(1);
        *probe_at = now + PROBE_PERIOD;
        self.has_any.store(true, Relaxed);
    }

    /// Forgets the timeouts of workers that have responded or left.
    pub(crate) fn forget(&self, should_forget: impl Fn(Peer) -> bool) {
        if self.has_any.load(Relaxed) {
            let mut workers = self.workers.lock();
            workers.retain(|worker, _| !should_forget(*worker));
            self.has_any.store(!workers.is_empty(), Relaxed);
        }
    }

    /// Whether a worker may get a new actor. One that has timed out `TIMEOUTS_MAX` times in a row
    /// may only once per `PROBE_PERIOD`, and a true result uses that probe up.
    pub(crate) fn try_assign(&self, worker: Peer, now: impl FnOnce() -> Duration) -> bool {
        if !self.has_any.load(Relaxed) {
            return true;
        }

        let mut workers = self.workers.lock();
        let Some((TIMEOUTS_MAX.., probe_at)) = workers.get_mut(&worker) else {
            return true;
        };
        let now = now();
        let is_due = *probe_at <= now;
        if is_due {
            *probe_at = now + PROBE_PERIOD;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_worker_gets_only_probes_until_it_answers() {
        let silence = WorkerTimeouts::default();
        let worker = Peer { node: 1, id: 1 };
        let admits = |seconds| silence.try_assign(worker, || Duration::from_secs(seconds));
        for _ in 0..TIMEOUTS_MAX {
            assert!(admits(0));
            silence.record_timeout(worker, Duration::ZERO);
        }
        assert_eq!([1, 30, 31].map(admits), [false, true, false]);
        silence.forget(|peer| peer == worker);
        assert!(admits(32));
    }
}
