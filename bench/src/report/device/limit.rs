//! The limit of the device for a workload: its batches are written and synced with nothing else
//! going on, without network, checksums or an index, and with one write per acknowledged batch.
//!
//! There are two such limits. Files that are overwritten already have their blocks, on the disk
//! and, if it is virtual, on its host. That is the most that a recycled journal can reach. For
//! files that grow, such as the segments of a log, blocks must be allocated first.
#![expect(clippy::disallowed_methods, reason = "the benchmark's own files, not a broker's")]

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use walser_bench::{Arrivals, Mode, Workload};

use super::{GROUP_BYTES_MAX, JOURNAL_BYTES, KIB, per_second, recycled};

/// How long each way of writing is tried, and how long the best one is measured.
const TRIED: Duration = Duration::from_millis(100);
const MEASURED: Duration = Duration::from_millis(300);

/// The alignment of writes that bypass the page cache.
const PAGE_BYTES: usize = 4 * KIB;

/// The number of batches per second that the device can make durable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Limits {
    /// In files that are overwritten.
    pub(crate) over: f64,
    /// In files that grow.
    pub(crate) growing: f64,
}

impl Limits {
    /// Takes the higher value of two measurements, because the speed of disks varies.
    pub(crate) fn or_better(self, other: Limits) -> Limits {
        Limits { over: self.over.max(other.over), growing: self.growing.max(other.growing) }
    }
}

/// A way to make batches durable.
#[derive(Clone, Copy, Debug)]
struct Way {
    /// Whether the files grow instead of being overwritten.
    growing: bool,
    /// Whether writes bypass the page cache.
    direct: bool,
    by: By,
}

#[derive(Clone, Copy, Debug)]
enum By {
    /// This many concurrent writers, each with its own file, its share of the batches and its own
    /// syncs.
    Writers(usize),
    /// One file per batch, and one sync of the whole file system for all of them.
    One,
}

/// Measures the limits for a workload in a directory.
///
/// In a closed window, every connection waits for its batch, so a sync can cover at most the
/// batches in flight. Within that limit, the best way to group them counts: through the page cache
/// or past it, with one writer or with as many as make it faster.
pub(crate) fn limits(dir: &Path, workload: &Workload) -> Result<Limits> {
    let Mode::Produce { arrivals: Arrivals::Closed { window }, .. } = workload.mode else {
        bail!("the device limit is defined only for a closed window");
    };

    let bench = Bench {
        dir: dir.to_owned(),
        in_flight: usize::try_from(workload.connections * window)?.max(1),
        batch_bytes: usize::try_from(workload.batch.records * workload.batch.value_bytes)?.max(1),
    };
    let dir = File::open(dir)?;

    // Writes that a broker has left in the page cache must not affect the device, and vice versa.
    rustix::fs::syncfs(&dir)?;
    let limits = Limits { over: bench.limit(false)?, growing: bench.limit(true)? };
    rustix::fs::syncfs(&dir)?;
    Ok(limits)
}

struct Bench {
    dir: PathBuf,
    in_flight: usize,
    batch_bytes: usize,
}

impl Bench {
    /// The batches per second with the best way.
    fn limit(&self, growing: bool) -> Result<f64> {
        let mut best = (0.0_f64, None);
        let mut writers = 1;
        loop {
            let gained = [false, true].into_iter().try_fold(false, |gained, direct| {
                let way = Way { growing, direct, by: By::Writers(writers) };
                Ok::<_, anyhow::Error>(self.try_way(way, &mut best)? || gained)
            })?;
            writers *= 2;
            if !gained || writers > self.in_flight {
                break;
            }
        }

        if growing && self.in_flight > 1 {
            self.try_way(Way { growing, direct: false, by: By::One }, &mut best)?;
        }

        let (tried, Some(way)) = best else { bail!("no way to write works here") };
        Ok(self.batches(way, MEASURED)?.unwrap_or(0.0).max(tried))
    }

    /// Tries a way. Returns whether it is better than the best so far.
    fn try_way(&self, way: Way, best: &mut (f64, Option<Way>)) -> Result<bool> {
        let Some(batches) = self.batches(way, TRIED)? else { return Ok(false) };
        let is_better = batches > best.0;
        if is_better {
            *best = (batches, Some(way));
        }
        Ok(is_better)
    }

    /// The batches per second with this way. Returns `None` if the file system does not support
    /// writes past the page cache.
    fn batches(&self, way: Way, time: Duration) -> Result<Option<f64>> {
        let at_once = self.in_flight.min(GROUP_BYTES_MAX / self.batch_bytes).max(1);
        let (files, group) = match way.by {
            By::Writers(writers) => (writers, (at_once / writers).max(1)),
            By::One => (at_once, 1),
        };
        let bytes = (group * self.batch_bytes).next_multiple_of(PAGE_BYTES);
        let Some(files) = self.open(way, files)? else { return Ok(None) };
        let syncs = match way.by {
            By::Writers(_) => side_by_side(&files, bytes, way.growing, time)?,
            By::One => together(&files, bytes, time)? * float(files.len()),
        };
        drop(files);
        if way.growing {
            // Delete the files, so that the next ones need new blocks and the broker has the space.
            std::fs::remove_dir_all(self.growing_dir())?;
        }
        Ok(Some(syncs * float(group)))
    }

    fn growing_dir(&self) -> PathBuf {
        self.dir.join("device-limit-growing")
    }

    fn open(&self, way: Way, files: usize) -> Result<Option<Vec<File>>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(way.growing);
        if way.direct {
            options.custom_flags(i32::try_from(rustix::fs::OFlags::DIRECT.bits())?);
        }

        let dir = if way.growing { self.growing_dir() } else { self.dir.clone() };
        std::fs::create_dir_all(&dir)?;
        let mut opened = Vec::new();
        for number in 0..files {
            let path = dir.join(format!("device-limit-{number}"));
            if !way.growing && !path.exists() {
                recycled(&path)?;
            }
            match options.open(&path) {
                Ok(file) => opened.push(file),
                Err(error) if way.direct && error.kind() == std::io::ErrorKind::InvalidInput => {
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
fn side_by_side(files: &[File], bytes: usize, growing: bool, time: Duration) -> Result<f64> {
    let room = if growing { u64::MAX } else { JOURNAL_BYTES / bytes as u64 };
    std::thread::scope(|scope| {
        let work = |file: &File| {
            let memory = vec![2; bytes + PAGE_BYTES];
            let piece = pages(&memory, bytes);
            per_second(time, |n| {
                file.write_all_at(piece, n % room * bytes as u64)?;
                Ok(file.sync_data()?)
            })
        };
        let running: Vec<_> = files.iter().map(|file| scope.spawn(move || work(file))).collect();
        running
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a writer panicked"))?)
            .sum()
    })
}

/// Appends to each file and then syncs them all at once. Returns how many times per second this was
/// done.
fn together(files: &[File], bytes: usize, time: Duration) -> Result<f64> {
    let first = files.first().context("no files")?;
    let piece = vec![2; bytes];
    per_second(time, |n| {
        files.iter().try_for_each(|file| file.write_all_at(&piece, n * bytes as u64))?;
        Ok(rustix::fs::syncfs(first)?)
    })
}

/// Returns `bytes` page-aligned bytes from a buffer that is one page longer.
fn pages(memory: &[u8], bytes: usize) -> &[u8] {
    let start = memory.as_ptr().align_offset(PAGE_BYTES);
    memory.get(start..).and_then(|pages| pages.get(..bytes)).unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "counts of batches are small")]
fn float(count: usize) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_aligned() {
        for len in [1, 4096, 70_000] {
            let memory = vec![1; len + PAGE_BYTES];
            let pages = pages(&memory, len);
            assert_eq!(pages.len(), len);
            assert_eq!(pages.as_ptr().align_offset(PAGE_BYTES), 0);
        }
    }

    #[test]
    fn or_better_takes_the_higher_limits() {
        let first = Limits { over: 3.0, growing: 1.0 };
        let second = Limits { over: 2.0, growing: 2.0 };
        assert_eq!(first.or_better(second), Limits { over: 3.0, growing: 2.0 });
    }
}
