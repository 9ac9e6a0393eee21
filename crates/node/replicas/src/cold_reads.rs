//! Reads from disk, on threads of their own.
//!
//! A connection's worker only reads what is in memory. Everything else is read by a thread that may wait
//! for the disk. The number of these threads is limited; further reads wait in a queue, without a thread.

use std::io;
use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::limits::COLD_READS_MAX;

/// The queue for reads from disk. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ColdReads {
    permits: Arc<Semaphore>,
}

impl Default for ColdReads {
    fn default() -> ColdReads {
        ColdReads { permits: Arc::new(Semaphore::new(COLD_READS_MAX)) }
    }
}

impl ColdReads {
    /// Runs `work`, which may wait for the disk, on another thread. Work that has started continues if the
    /// future is dropped, and counts towards the limit until it ends.
    pub fn run<T, W>(&self, work: W) -> impl Future<Output = io::Result<T>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        let permits = self.permits.clone();
        async move {
            let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let done = env::blocking(move || {
                let _permit = permit;
                work()
            });
            done.await.map_err(io::Error::other)
        }
    }
}
