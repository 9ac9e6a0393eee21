//! The limit of the device for a workload: its batches are written and synced with nothing else
//! going on, without network, checksums or an index, and with one write per acknowledged batch.
//!
//! There are two such limits. Files that are overwritten already have their blocks, on the disk
//! and, if it is virtual, on its host. That is the most that a recycled journal can reach. For
//! files that grow, such as the segments of a log, blocks must be allocated first.
#![expect(
    clippy::disallowed_methods,
    reason = "the benchmark's own files, not a broker's"
)]

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use walser_bench::{Arrivals, Mode, Workload};

use super::{FileMode, GROUP_BYTES_MAX, JOURNAL_BYTES, KIB, create_preallocated, measure_rate};

/// How long each way of writing is tried, and how long the best one is measured.
const TRIAL_TIME: Duration = Duration::from_millis(100);
const MEASUREMENT_TIME: Duration = Duration::from_millis(300);

/// The alignment of writes that bypass the page cache.
const PAGE_BYTES: usize = 4 * KIB;

/// The number of batches per second that the device can make durable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct DeviceLimits {
    /// In files that are overwritten.
    pub(crate) overwriting: f64,
    /// In files that grow.
    pub(crate) growing: f64,
}

impl DeviceLimits {
    /// Takes the higher value of two measurements, because the speed of disks varies.
    pub(crate) fn max(self, other: DeviceLimits) -> DeviceLimits {
        DeviceLimits {
            overwriting: self.overwriting.max(other.overwriting),
            growing: self.growing.max(other.growing),
        }
    }
}

/// A way to make batches durable.
#[derive(Clone, Copy, Debug)]
struct WriteStrategy {
    mode: FileMode,
    /// Whether writes bypass the page cache.
    direct: bool,
    sync_scope: SyncScope,
}

#[derive(Clone, Copy, Debug)]
enum SyncScope {
    /// This many concurrent writers, each with its own file, its share of the batches and its own
    /// syncs.
    Writers(usize),
    /// One file per batch, and one sync of the whole file system for all of them.
    FileSystem,
}

/// Measures how many of a workload's batches per second the disk under `dir` can make durable,
/// without a broker.
///
/// Each connection keeps a fixed number of requests in flight, so one sync can cover at most those.
/// Within that limit, the best strategy counts: buffered or direct I/O, with one writer or several.
pub(crate) fn measure_device_limits(dir: &Path, workload: &Workload) -> Result<DeviceLimits> {
    let Mode::Produce {
        arrivals: Arrivals::Closed { window },
        ..
    } = workload.mode
    else {
        bail!("the device limit is defined only for a closed window");
    };

    let bench = DiskProbe {
        dir: dir.to_owned(),
        in_flight: usize::try_from(workload.connections * window)?.max(1),
        batch_bytes: usize::try_from(workload.batch.records * workload.batch.value_bytes)?.max(1),
    };
    let dir = File::open(dir)?;

    // Writes that a broker has left in the page cache must not affect the device, and vice versa.
    rustix::fs::syncfs(&dir)?;
    let limits = DeviceLimits {
        overwriting: bench.best_rate(FileMode::Overwritten)?,
        growing: bench.best_rate(FileMode::Growing)?,
    };
    rustix::fs::syncfs(&dir)?;
    Ok(limits)
}

struct DiskProbe {
    dir: PathBuf,
    in_flight: usize,
    batch_bytes: usize,
}

impl DiskProbe {
    /// Finds the most batches per second that the disk can make durable. Tries buffered and direct
    /// I/O with ever more writers, until neither gains, and then measures the best strategy for
    /// longer.
    fn best_rate(&self, mode: FileMode) -> Result<f64> {
        let mut best = (0.0_f64, None);
        let mut writers = 1;
        loop {
            let mut gained = false;
            for direct in [false, true] {
                gained |= self.try_strategy(
                    WriteStrategy {
                        mode,
                        direct,
                        sync_scope: SyncScope::Writers(writers),
                    },
                    &mut best,
                )?;
            }
            writers *= 2;
            if !gained || writers > self.in_flight {
                break;
            }
        }

        if mode == FileMode::Growing && self.in_flight > 1 {
            self.try_strategy(
                WriteStrategy {
                    mode,
                    direct: false,
                    sync_scope: SyncScope::FileSystem,
                },
                &mut best,
            )?;
        }

        let (trial_rate, Some(strategy)) = best else {
            bail!("no way to write works here")
        };
        Ok(self
            .batch_rate(strategy, MEASUREMENT_TIME)?
            .unwrap_or(0.0)
            .max(trial_rate))
    }

    /// Measures a strategy briefly. If it beats `best`, a rate with its strategy, replaces that and
    /// returns true.
    fn try_strategy(
        &self,
        strategy: WriteStrategy,
        best: &mut (f64, Option<WriteStrategy>),
    ) -> Result<bool> {
        let Some(batches) = self.batch_rate(strategy, TRIAL_TIME)? else {
            return Ok(false);
        };
        let is_better = batches > best.0;
        if is_better {
            *best = (batches, Some(strategy));
        }
        Ok(is_better)
    }

    /// Measures the durable batches per second with one write strategy. `None` if the file system
    /// does not support direct I/O.
    fn batch_rate(&self, strategy: WriteStrategy, time: Duration) -> Result<Option<f64>> {
        let batches_in_flight = self
            .in_flight
            .min(GROUP_BYTES_MAX / self.batch_bytes)
            .max(1);
        let (files, batches_per_write) = match strategy.sync_scope {
            SyncScope::Writers(writers) => (writers, (batches_in_flight / writers).max(1)),
            SyncScope::FileSystem => (batches_in_flight, 1),
        };
        let bytes = (batches_per_write * self.batch_bytes).next_multiple_of(PAGE_BYTES);
        let Some(files) = self.open_files(strategy, files)? else {
            return Ok(None);
        };
        let writes_per_second = match strategy.sync_scope {
            SyncScope::Writers(_) => sync_in_parallel(&files, bytes, strategy.mode, time)?,
            SyncScope::FileSystem => sync_with_syncfs(&files, bytes, time)? * to_f64(files.len()),
        };
        drop(files);
        if strategy.mode == FileMode::Growing {
            // Delete the files, so that the next ones need new blocks and the broker has the space.
            std::fs::remove_dir_all(self.growing_dir())?;
        }
        Ok(Some(writes_per_second * to_f64(batches_per_write)))
    }

    fn growing_dir(&self) -> PathBuf {
        self.dir.join("device-limit-growing")
    }

    /// Opens `files` files for a write strategy: new ones that will grow, or preallocated ones to
    /// overwrite. `None` if the file system rejects direct I/O.
    fn open_files(&self, strategy: WriteStrategy, files: usize) -> Result<Option<Vec<File>>> {
        let is_growing = strategy.mode == FileMode::Growing;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(is_growing);
        if strategy.direct {
            options.custom_flags(i32::try_from(rustix::fs::OFlags::DIRECT.bits())?);
        }

        let dir = if is_growing {
            self.growing_dir()
        } else {
            self.dir.clone()
        };
        std::fs::create_dir_all(&dir)?;
        let mut opened = Vec::new();
        for index in 0..files {
            let path = dir.join(format!("device-limit-{index}"));
            if !is_growing && !path.exists() {
                create_preallocated(&path)?;
            }
            match options.open(&path) {
                Ok(file) => opened.push(file),
                Err(error)
                    if strategy.direct && error.kind() == std::io::ErrorKind::InvalidInput =>
                {
                    return Ok(None);
                }
                Err(error) => {
                    return Err(error).with_context(|| format!("cannot open {}", path.display()));
                }
            }
        }
        Ok(Some(opened))
    }
}

/// Writes and syncs all files concurrently, `bytes` at a time. Returns the total number of writes
/// per second.
fn sync_in_parallel(files: &[File], bytes: usize, mode: FileMode, time: Duration) -> Result<f64> {
    let slots = if mode == FileMode::Growing {
        u64::MAX
    } else {
        JOURNAL_BYTES / bytes as u64
    };
    std::thread::scope(|scope| {
        let work = |file: &File| {
            let memory = vec![2; bytes + PAGE_BYTES];
            let chunk = page_aligned(&memory, bytes);
            measure_rate(time, |iteration| {
                file.write_all_at(chunk, iteration % slots * bytes as u64)?;
                Ok(file.sync_data()?)
            })
        };
        let running: Vec<_> = files
            .iter()
            .map(|file| scope.spawn(move || work(file)))
            .collect();
        running
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a writer panicked"))?)
            .sum()
    })
}

/// Appends to each file and then syncs them all at once. Returns how many times per second this was
/// done.
fn sync_with_syncfs(files: &[File], bytes: usize, time: Duration) -> Result<f64> {
    let first = files.first().context("no files")?;
    let chunk = vec![2; bytes];
    measure_rate(time, |iteration| {
        files
            .iter()
            .try_for_each(|file| file.write_all_at(&chunk, iteration * bytes as u64))?;
        Ok(rustix::fs::syncfs(first)?)
    })
}

/// Returns `bytes` page-aligned bytes from a buffer that is one page longer.
fn page_aligned(memory: &[u8], bytes: usize) -> &[u8] {
    let start = memory.as_ptr().align_offset(PAGE_BYTES);
    memory
        .get(start..)
        .and_then(|pages| pages.get(..bytes))
        .unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "counts of batches are small")]
fn to_f64(count: usize) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_aligned() {
        for len in [1, 4096, 70_000] {
            let memory = vec![1; len + PAGE_BYTES];
            let pages = page_aligned(&memory, len);
            assert_eq!(pages.len(), len);
            assert_eq!(pages.as_ptr().align_offset(PAGE_BYTES), 0);
        }
    }

    #[test]
    fn or_better_takes_the_higher_limits() {
        let first = DeviceLimits {
            overwriting: 3.0,
            growing: 1.0,
        };
        let second = DeviceLimits {
            overwriting: 2.0,
            growing: 2.0,
        };
        assert_eq!(
            first.max(second),
            DeviceLimits {
                overwriting: 3.0,
                growing: 2.0
            }
        );
    }
}
