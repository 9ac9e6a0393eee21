//! Reads from disk, on threads of their own.
//!
//! A connection's worker only reads what is in memory. Everything else is read by a thread that may wait
//! for the disk. The number of these threads is limited; further reads wait in a queue, without a thread.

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
    under_way: Arc<UnderWay>,
}

/// When each read that has a thread began, by its rising number. The lock is held for a look-up.
#[derive(Debug)]
struct UnderWay {
    clock: Arc<dyn Clock>,
    began: Mutex<BTreeMap<u64, Duration>>,
}

impl UnderWay {
    fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut began = self.began.lock();
        let number = began.last_key_value().map_or(0, |(last, _)| last + 1);
        began.insert(number, self.clock.monotonic());
        drop(began);

        let result = work();
        self.began.lock().remove(&number);
        result
    }
}

impl ColdReads {
    /// An empty queue.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> ColdReads {
        let under_way = Arc::new(UnderWay { clock, began: Mutex::default() });
        ColdReads { permits: Arc::new(Semaphore::new(COLD_READS_MAX)), under_way }
    }

    /// How long the oldest read has been running. A bad sector can hang one read while the rest of the disk answers.
    #[must_use]
    pub fn longest_under_way(&self) -> Duration {
        let oldest = self.under_way.began.lock().values().next().copied();
        oldest
            .map_or(Duration::ZERO, |began| self.under_way.clock.monotonic().saturating_sub(began))
    }
    /// Runs `work`, which may wait for the disk, on another thread. Work that has started continues if the
    /// future is dropped, and counts towards the limit until it ends.
    pub fn run<T, W>(&self, work: W) -> impl Future<Output = io::Result<T>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        let ColdReads { permits, under_way } = self.clone();
        async move {
            let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let done = env::blocking(move || {
                let _permit = permit;
                under_way.time(work)
            });
            done.await.map_err(io::Error::other)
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
        assert_eq!(reads.longest_under_way(), Duration::from_secs(40));

        release.send(()).unwrap();
        hanging.await.unwrap().unwrap();
        assert_eq!(reads.longest_under_way(), Duration::ZERO);
    }
}
