//! Reads from disk, on threads of their own.
//!
//! A connection's worker only reads what is in memory. Everything else is read by a thread that may
//! wait for the disk. The number of these threads is limited; further reads wait in a queue,
//! without a thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use env::Clock;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::limits::COLD_READS_MAX;

/// The queue for reads from disk. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ColdReads {
    permits: Arc<Semaphore>,
    running: Arc<RunningReads>,
}

/// The start time of each read that has a thread, by a rising id. The lock is held for a look-up.
#[derive(Debug)]
struct RunningReads {
    clock: Arc<dyn Clock>,
    start_times: Mutex<BTreeMap<u64, Duration>>,
}

impl RunningReads {
    /// Runs the disk read `work`, and lists its start time meanwhile, so that a read that hangs can
    /// be noticed.
    fn track<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut start_times = self.start_times.lock();
        let read_id = start_times
            .last_key_value()
            .map_or(0, |(last_id, _)| last_id + 1);
        start_times.insert(read_id, self.clock.monotonic());
        drop(start_times);

        let result = work();
        self.start_times.lock().remove(&read_id);
        result
    }
}

impl ColdReads {
    /// An empty queue.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> ColdReads {
        let running = Arc::new(RunningReads {
            clock,
            start_times: Mutex::default(),
        });
        ColdReads {
            permits: Arc::new(Semaphore::new(COLD_READS_MAX)),
            running,
        }
    }

    /// How long the oldest read has been running. A bad sector can hang one read while the rest of
    /// the disk responds.
    #[must_use]
    pub fn oldest_read_duration(&self) -> Duration {
        let oldest = self.running.start_times.lock().values().next().copied();
        oldest.map_or(Duration::ZERO, |start_time| {
            self.running.clock.monotonic().saturating_sub(start_time)
        })
    }
    /// Runs `work`, which may wait for the disk, on a blocking thread. Queues while
    /// `COLD_READS_MAX` others are running. Work that has started continues if the future is
    /// dropped, and counts towards the limit until it ends.
    pub fn run<T, W>(&self, work: W) -> impl Future<Output = io::Result<T>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        let ColdReads { permits, running } = self.clone();
        async move {
            let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let task = env::blocking(move || {
                let _permit = permit;
                running.track(work)
            });
            task.await.map_err(io::Error::other)
        }
    }
}

#[cfg(test)]
mod tests {
    use env::sim::SimClock;

    use super::*;

    #[tokio::test]
    async fn a_read_that_hangs_shows_while_others_end() {
        let clock = Arc::new(SimClock::default());
        let reads = ColdReads::new(clock.clone());
        let (began, has_begun) = tokio::sync::oneshot::channel();
        let (release, released) = tokio::sync::oneshot::channel::<()>();
        let hanging = env::spawn(reads.run(move || {
            began.send(()).unwrap();
            released.blocking_recv().unwrap();
        }));
        has_begun.await.unwrap();

        clock.advance(Duration::from_secs(40));
        reads.run(|| ()).await.unwrap();
        assert_eq!(reads.oldest_read_duration(), Duration::from_secs(40));

        release.send(()).unwrap();
        hanging.await.unwrap().unwrap();
        assert_eq!(reads.oldest_read_duration(), Duration::ZERO);
    }
}
