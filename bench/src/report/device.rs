//! `--device`: how fast a disk can make writes durable, without any broker. Also computes the
//! limits that synced results are compared with.
//!
//! Three ways to make the appends of many partitions durable are measured, each after the same
//! writes to the segments: a sync of each segment, one `syncfs`, and one write and sync of a
//! preallocated journal file.
#![expect(
    clippy::disallowed_methods,
    reason = "the benchmark's own files, not a broker's"
)]

mod limit;

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

pub(crate) use self::limit::{DeviceLimits, measure_device_limits};
use crate::machine::now;

/// How long each figure is measured.
const MEASUREMENT_TIME: Duration = Duration::from_millis(1500);

/// The largest single write. The device reaches its full speed long before.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// The size of one partition's append in a group.
const APPEND_BYTES: usize = 1000;

/// The size of a batch of 16 records of 1,000 bytes. It is not a multiple of the page size.
const BATCH_BYTES: usize = 16_261;

/// The size of the journal file, larger than any single write.
const JOURNAL_BYTES: u64 = 64 << 20;

const KIB: usize = 1 << 10;

/// Whether writes go to blocks that the file has already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileMode {
    Overwritten,
    Growing,
}

/// Which file is synced to make an append durable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SyncTarget {
    Segment,
    Journal,
}

/// Measures how fast the disk under `scratch` makes writes durable, without a broker, and prints
/// Markdown tables. They compare syncing log segments directly with syncing one preallocated
/// write-ahead journal.
pub(crate) fn run(scratch: &Path) -> Result<()> {
    let dir = scratch.join("device");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir)?;
    let filesystem = crate::machine::filesystem(&dir)?;
    println!("write and fdatasync, one at a time, on {filesystem}\n");
    println!("| bytes | overwriting a file | appending to a growing file |");
    println!("|---|---|---|");
    for bytes in [4, 16, 64, 100, 256, 1024].map(|kib| kib * KIB) {
        let recycled = measure_sync_rate(&dir, bytes, FileMode::Overwritten)?;
        let growing = measure_sync_rate(&dir, bytes, FileMode::Growing)?;
        println!(
            "| {} KiB | {} | {} |",
            bytes / KIB,
            format_speed(recycled, bytes),
            format_speed(growing, bytes)
        );
    }

    println!("\ngroups per second: 1 KB is appended to each of N partitions and made durable\n");
    println!("| partitions | a sync of each segment | one syncfs | one journal |");
    println!("|---|---|---|---|");
    for partitions in [1, 100, 1_000, 10_000] {
        let per_segment = measure_group_commits(&dir, partitions, SyncStrategy::EachSegment)?;
        let syncfs = measure_group_commits(&dir, partitions, SyncStrategy::FileSystem)?;
        let journal = measure_group_commits(&dir, partitions, SyncStrategy::Journal)?;
        println!("| {partitions} | {per_segment:.1} | {syncfs:.1} | {journal:.1} |");
    }

    println!("\nbatches of 16 KB written to the page cache, appended to N files in turn\n");
    println!("| files | writes per second |");
    println!("|---|---|");
    for files in [1, 1_000, 10_000] {
        println!("| {files} | {:.0} |", measure_buffered_writes(&dir, files)?);
    }

    println!("\nappends per second of one partition, one at a time, by size\n");
    println!("| bytes | sync of the segment | journal, segment later |");
    println!("|---|---|---|");
    for bytes in [1, 4, 16, 32, 64, 128, 256, 1024].map(|kib| kib * KIB) {
        let segment = measure_durable_appends(&dir, bytes, SyncTarget::Segment)?;
        let journal = measure_durable_appends(&dir, bytes, SyncTarget::Journal)?;
        println!("| {} KiB | {segment:.0} | {journal:.0} |", bytes / KIB);
    }
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "sizes of writes are small")]
fn format_speed(per_second: f64, bytes: usize) -> String {
    format!(
        "{per_second:.0}/s, {:.0} MB/s",
        per_second * bytes as f64 / 1e6
    )
}

/// Repeats `work` for `duration`, and passes it the number of the iteration. Returns the iterations
/// per second.
fn measure_rate(duration: Duration, mut work: impl FnMut(u64) -> Result<()>) -> Result<f64> {
    let started_at = now();
    let mut iterations = 0_u32;
    while started_at.elapsed() < duration {
        work(u64::from(iterations))?;
        iterations += 1;
    }
    Ok(f64::from(iterations) / started_at.elapsed().as_secs_f64())
}

fn create(path: &Path) -> Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(true);
    options
        .open(path)
        .with_context(|| format!("cannot create {}", path.display()))
}

/// Creates a file whose blocks have all been written.
fn create_preallocated(path: &Path) -> Result<File> {
    let file = create(path)?;
    let chunk = vec![1; 1 << 20];
    for position in (0..JOURNAL_BYTES).step_by(chunk.len()) {
        file.write_all_at(&chunk, position)?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Measures how many writes of `bytes` per second one file takes, each followed by `fdatasync`.
fn measure_sync_rate(dir: &Path, bytes: usize, mode: FileMode) -> Result<f64> {
    let path = dir.join("file");
    let (file, slots) = match mode {
        FileMode::Overwritten => (create_preallocated(&path)?, JOURNAL_BYTES / bytes as u64),
        FileMode::Growing => (create(&path)?, u64::MAX),
    };
    let chunk = vec![2; bytes];
    measure_rate(MEASUREMENT_TIME, |iteration| {
        file.write_all_at(&chunk, iteration % slots * bytes as u64)?;
        Ok(file.sync_data()?)
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SyncStrategy {
    EachSegment,
    FileSystem,
    Journal,
}

/// Measures how often per second a small append to each of `partitions` files can be made durable:
/// by a sync of each file, of the file system, or of one preallocated journal with a copy of the
/// appends.
fn measure_group_commits(dir: &Path, partitions: usize, strategy: SyncStrategy) -> Result<f64> {
    let segments = dir.join("segments");
    std::fs::create_dir_all(&segments)?;
    let open = |iteration: usize| create(&segments.join(iteration.to_string()));
    let files = (0..partitions).map(open).collect::<Result<Vec<_>>>()?;
    let journal = create_preallocated(&dir.join("journal"))?;
    let chunk = vec![3; APPEND_BYTES];
    let entry = vec![4; (partitions * APPEND_BYTES).next_multiple_of(4096)];
    let slots = JOURNAL_BYTES / entry.len() as u64;
    rustix::fs::syncfs(&journal)?;

    let rate = measure_rate(MEASUREMENT_TIME, |iteration| {
        for file in &files {
            file.write_all_at(&chunk, iteration * APPEND_BYTES as u64)?;
        }
        match strategy {
            SyncStrategy::EachSegment => files.iter().try_for_each(File::sync_data)?,
            SyncStrategy::FileSystem => rustix::fs::syncfs(&journal)?,
            SyncStrategy::Journal => {
                journal.write_all_at(&entry, iteration % slots * entry.len() as u64)?;
                journal.sync_data()?;
            }
        }
        Ok(())
    })?;
    drop(files);
    std::fs::remove_dir_all(&segments)?;
    Ok(rate)
}

/// Writes to the ends of this many files in turn, without syncing. Returns the writes per second.
fn measure_buffered_writes(dir: &Path, files: u64) -> Result<f64> {
    let segments = dir.join("segments");
    std::fs::create_dir_all(&segments)?;
    let open = |iteration: u64| create(&segments.join(iteration.to_string()));
    let opened = (0..files).map(open).collect::<Result<Vec<_>>>()?;
    let chunk = vec![7; BATCH_BYTES];
    for file in &opened {
        file.write_all_at(&chunk, 0)?;
    }

    opened.iter().take(1).try_for_each(rustix::fs::syncfs)?;
    let mut rotation = opened.iter().cycle();
    let rate = measure_rate(MEASUREMENT_TIME, |iteration| {
        let file = rotation.next().context("no files")?;
        Ok(file.write_all_at(&chunk, (1 + iteration / files) * chunk.len() as u64)?)
    })?;
    drop(opened);
    std::fs::remove_dir_all(&segments)?;
    Ok(rate)
}

/// Measures the durable appends of `bytes` per second to one log segment. Either the segment is
/// synced, or a copy in a preallocated journal.
fn measure_durable_appends(dir: &Path, bytes: usize, target: SyncTarget) -> Result<f64> {
    let segment = create(&dir.join("segment"))?;
    let journal = create_preallocated(&dir.join("journal"))?;
    let chunk = vec![5; bytes];
    let entry = vec![6; (bytes + 100).next_multiple_of(4096)];
    let slots = JOURNAL_BYTES / entry.len() as u64;
    measure_rate(MEASUREMENT_TIME, |iteration| {
        segment.write_all_at(&chunk, iteration * bytes as u64)?;
        if target == SyncTarget::Journal {
            journal.write_all_at(&entry, iteration % slots * entry.len() as u64)?;
            Ok(journal.sync_data()?)
        } else {
            Ok(segment.sync_data()?)
        }
    })
}
