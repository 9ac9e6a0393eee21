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
const LOOK: Duration = Duration::from_millis(1);

/// The number of bytes written at a time to fill the file.
const PIECE: usize = 1 << 20;

/// The ballast file in the tmpfs of a run.
#[derive(Debug)]
pub(crate) struct Ballast {
    file: File,
}

impl Ballast {
    /// Creates an empty file.
    #[expect(clippy::disallowed_methods, reason = "the benchmark's own file, not a broker's")]
    pub(crate) fn new(dir: &Path) -> Result<Ballast> {
        let file = File::options().append(true).create(true).open(dir.join("ballast"))?;
        Ok(Ballast { file })
    }

    /// The current size in bytes.
    pub(crate) fn bytes(&self) -> Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Grows the file to `bytes`, but leaves half of the free memory.
    pub(crate) fn fill(&self, bytes: u64) -> Result<()> {
        let mut held = self.bytes()?;
        let bytes = bytes.min((held + self.free_bytes()?) / 2);
        let piece = vec![0; PIECE];
        while held < bytes {
            (&self.file).write_all(&piece)?;
            held += piece.len() as u64;
        }
        Ok(())
    }

    /// Runs `work` while keeping the used space of the file system constant: whatever others write
    /// is cut from this file, slightly in advance.
    pub(crate) fn while_giving_way<T>(&self, work: impl FnOnce() -> T) -> Result<T> {
        let free = self.free_bytes()? + AHEAD_BYTES;
        let over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let cutting = scope.spawn(|| -> Result<()> {
                machine::pin_this_thread(machine::BROKER_CORE)?;
                while !over.load(Ordering::Relaxed) {
                    let missing = free.saturating_sub(self.free_bytes()?);
                    if missing > 0 {
                        self.file.set_len(self.bytes()?.saturating_sub(missing))?;
                    }
                    machine::pause(LOOK);
                }
                Ok(())
            });

            let done = work();
            over.store(true, Ordering::Relaxed);
            cutting
                .join()
                .map_err(|_| anyhow!("the thread that truncates the ballast panicked"))??;
            Ok(done)
        })
    }

    /// The free bytes in this file system.
    pub(crate) fn free_bytes(&self) -> Result<u64> {
        let about = rustix::fs::fstatvfs(&self.file)?;
        Ok(about.f_bavail.saturating_mul(about.f_frsize))
    }
}
