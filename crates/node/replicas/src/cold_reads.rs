//! Reads from disk, on threads of their own.
//!
//! A connection's worker only reads what is in memory. Everything else is read by a thread that may
//! wait for the disk. The number of these threads is limited; further reads wait in a queue,
//! without a thread.

use std::io;
use std::sync::Arc;

use env::Clock;
use env::latency::RunningOperations;
use tokio::sync::Semaphore;

use crate::limits::COLD_READS_MAX;

/// The queue for reads from disk. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ColdReads {
    permits: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
    /// The reads that have a thread.
    pub running: Arc<RunningOperations>,
}

impl ColdReads {
    /// An empty queue.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> ColdReads {
        ColdReads {
            permits: Arc::new(Semaphore::new(COLD_READS_MAX)),
            clock,
            running: Arc::default(),
        }
    }

    /// Runs `work`, which may wait for the disk, on a blocking thread. Queues while
    /// `COLD_READS_MAX` others are running. Work that has started continues if the future is
    /// dropped, and counts towards the limit until it ends.
    pub fn run<T, W>(&self, work: W) -> impl Future<Output = io::Result<T>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        let ColdReads {
            permits,
            clock,
            running,
        } = self.clone();
        async move {
            let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let task = env::blocking(move || {
                let _permit = permit;
                running.track(clock.monotonic(), work)
            });
            task.await.map_err(io::Error::other)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
        assert_eq!(
            reads.running.oldest_duration(clock.monotonic()),
            Duration::from_secs(40)
        );

        release.send(()).unwrap();
        hanging.await.unwrap().unwrap();
        assert_eq!(
            reads.running.oldest_duration(clock.monotonic()),
            Duration::ZERO
        );
    }
}
