//! A file in the tmpfs that holds memory and releases it as fast as the brokers' logs grow.
//!
//! A virtual machine may return free memory to its host within a second, and touching such a page
//! again costs several times as much as the write itself. The first program to write would pay that
//! price for all others, and a run that writes a gigabyte per second would measure little else.
//!
//! So a file in the same tmpfs is filled before the run and truncated during it. The log then takes
//! pages that have just been freed on the broker's own core, because the core's free list hands out
//! the newest pages first. The kernel charges the truncation to the runner, not to the broker.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::machine;

/// How far truncation stays ahead of the logs: several times what is written between two checks.
const AHEAD_BYTES: u64 = 16 << 20;

/// The interval at which the growth of the logs is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The number of bytes written at a time to fill the file.
const CHUNK_BYTES: usize = 1 << 20;

/// The ballast file in the tmpfs of a run.
#[derive(Debug)]
pub(crate) struct Ballast {
    file: File,
}

impl Ballast {
    /// Creates an empty file.
    #[expect(
        clippy::disallowed_methods,
        reason = "the benchmark's own file, not a broker's"
    )]
    pub(crate) fn new(dir: &Path) -> Result<Ballast> {
        let file = File::options()
            .append(true)
            .create(true)
            .open(dir.join("ballast"))?;
        Ok(Ballast { file })
    }

    /// The current size in bytes.
    pub(crate) fn bytes(&self) -> Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Grows the file that reserves memory in the tmpfs to `bytes`, but leaves half of the free
    /// space.
    pub(crate) fn fill(&self, bytes: u64) -> Result<()> {
        let mut size = self.bytes()?;
        let bytes = bytes.min((size + self.free_bytes()?) / 2);
        let chunk = vec![0; CHUNK_BYTES];
        while size < bytes {
            (&self.file).write_all(&chunk)?;
            size += chunk.len() as u64;
        }
        Ok(())
    }

    /// Runs `work`, while a thread truncates this memory-reserving file as fast as the broker's
    /// logs grow in the same tmpfs. The logs then get freshly freed pages. In a virtual machine,
    /// pages that were long unused are much slower to touch.
    pub(crate) fn shrink_during<T>(&self, work: impl FnOnce() -> T) -> Result<T> {
        let target_free_bytes = self.free_bytes()? + AHEAD_BYTES;
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let truncator = scope.spawn(|| -> Result<()> {
                // A core reuses the pages that were last freed on it.
                machine::pin_this_thread(machine::BROKER_CORE)?;
                while !is_done.load(Ordering::Relaxed) {
                    let missing = target_free_bytes.saturating_sub(self.free_bytes()?);
                    if missing > 0 {
                        self.file.set_len(self.bytes()?.saturating_sub(missing))?;
                    }
                    machine::sleep(CHECK_INTERVAL);
                }
                Ok(())
            });

            let result = work();
            is_done.store(true, Ordering::Relaxed);
            truncator
                .join()
                .map_err(|_| anyhow!("the thread that truncates the ballast panicked"))??;
            Ok(result)
        })
    }

    /// The free bytes in this file system.
    pub(crate) fn free_bytes(&self) -> Result<u64> {
        let stats = rustix::fs::fstatvfs(&self.file)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }
}
