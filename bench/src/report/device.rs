//! `--device`: how fast a disk can make writes durable, without any broker. Also computes the
//! limits that synced results are compared with.
//!
//! Three ways to make the appends of many partitions durable are measured, each after the same
//! writes to the segments: a sync of each segment, one `syncfs`, and one write and sync of a
//! preallocated journal file.
#![expect(clippy::disallowed_methods, reason = "the benchmark's own files, not a broker's")]

mod limit;

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

pub(crate) use self::limit::{Limits, limits};
use crate::machine::now;

/// How long each figure is measured.
const MEASURED: Duration = Duration::from_millis(1500);

/// The largest single write. The device reaches its full speed long before.
const GROUP_BYTES_MAX: usize = 16 << 20;

/// The size of one partition's append in a group.
const APPEND_BYTES: usize = 1000;

/// The size of a batch of 16 records of 1,000 bytes. It is not a multiple of the page size.
const BATCH_BYTES: usize = 16_261;

/// The size of the journal file, larger than any single write.
const JOURNAL_BYTES: u64 = 64 << 20;

const KIB: usize = 1 << 10;

/// Runs the measurements in a directory on the disk and prints the results.
pub(crate) fn run(scratch: &Path) -> Result<()> {
    let dir = scratch.join("device");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir)?;
    let kind = crate::machine::filesystem(&dir)?;
    println!("write and fdatasync, one at a time, on {kind}\n");
    println!("| bytes | overwriting a file | appending to a growing file |");
    println!("|---|---|---|");
    for bytes in [4, 16, 64, 100, 256, 1024].map(|kib| kib * KIB) {
        let recycled = syncs(&dir, bytes, true)?;
        let growing = syncs(&dir, bytes, false)?;
        println!(
            "| {} KiB | {} | {} |",
            bytes / KIB,
            speed(recycled, bytes),
            speed(growing, bytes)
        );
    }

    println!("\ngroups per second: 1 KB is appended to each of N partitions and made durable\n");
    println!("| partitions | a sync of each segment | one syncfs | one journal |");
    println!("|---|---|---|---|");
    for partitions in [1, 100, 1_000, 10_000] {
        let each = groups(&dir, partitions, Way::Each)?;
        let all = groups(&dir, partitions, Way::All)?;
        let journal = groups(&dir, partitions, Way::Journal)?;
        println!("| {partitions} | {each:.1} | {all:.1} | {journal:.1} |");
    }

    println!("\nbatches of 16 KB written to the page cache, appended to N files in turn\n");
    println!("| files | writes per second |");
    println!("|---|---|");
    for files in [1, 1_000, 10_000] {
        println!("| {files} | {:.0} |", writes(&dir, files)?);
    }

    println!("\nappends per second of one partition, one at a time, by size\n");
    println!("| bytes | sync of the segment | journal, segment later |");
    println!("|---|---|---|");
    for bytes in [1, 4, 16, 32, 64, 128, 256, 1024].map(|kib| kib * KIB) {
        let segment = appends(&dir, bytes, false)?;
        let journal = appends(&dir, bytes, true)?;
        println!("| {} KiB | {segment:.0} | {journal:.0} |", bytes / KIB);
    }
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "sizes of writes are small")]
fn speed(per_second: f64, bytes: usize) -> String {
    format!("{per_second:.0}/s, {:.0} MB/s", per_second * bytes as f64 / 1e6)
}

/// Repeats the work for some time. Returns how many times per second it was done.
fn per_second(time: Duration, mut work: impl FnMut(u64) -> Result<()>) -> Result<f64> {
    let began = now();
    let mut done = 0_u32;
    while began.elapsed() < time {
        work(u64::from(done))?;
        done += 1;
    }
    Ok(f64::from(done) / began.elapsed().as_secs_f64())
}

fn create(path: &Path) -> Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(true);
    options.open(path).with_context(|| format!("cannot create {}", path.display()))
}

/// Creates a file whose blocks have all been written.
fn recycled(path: &Path) -> Result<File> {
    let file = create(path)?;
    let piece = vec![1; 1 << 20];
    for at in (0..JOURNAL_BYTES).step_by(piece.len()) {
        file.write_all_at(&piece, at)?;
    }
    file.sync_all()?;
    Ok(file)
}

fn syncs(dir: &Path, bytes: usize, over: bool) -> Result<f64> {
    let path = dir.join("file");
    let file = if over { recycled(&path)? } else { create(&path)? };
    let piece = vec![2; bytes];
    let room = if over { JOURNAL_BYTES / bytes as u64 } else { u64::MAX };
    per_second(MEASURED, |n| {
        file.write_all_at(&piece, n % room * bytes as u64)?;
        Ok(file.sync_data()?)
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Each,
    All,
    Journal,
}

fn groups(dir: &Path, partitions: usize, way: Way) -> Result<f64> {
    let segments = dir.join("segments");
    std::fs::create_dir_all(&segments)?;
    let open = |n: usize| create(&segments.join(n.to_string()));
    let files = (0..partitions).map(open).collect::<Result<Vec<_>>>()?;
    let journal = recycled(&dir.join("journal"))?;
    let piece = vec![3; APPEND_BYTES];
    let entry = vec![4; (partitions * APPEND_BYTES).next_multiple_of(4096)];
    let room = JOURNAL_BYTES / entry.len() as u64;
    rustix::fs::syncfs(&journal)?;

    let speed = per_second(MEASURED, |n| {
        for file in &files {
            file.write_all_at(&piece, n * APPEND_BYTES as u64)?;
        }
        match way {
            Way::Each => files.iter().try_for_each(File::sync_data)?,
            Way::All => rustix::fs::syncfs(&journal)?,
            Way::Journal => {
                journal.write_all_at(&entry, n % room * entry.len() as u64)?;
                journal.sync_data()?;
            }
        }
        Ok(())
    })?;
    drop(files);
    std::fs::remove_dir_all(&segments)?;
    Ok(speed)
}

/// Writes to the ends of this many files in turn, without syncing. Returns the writes per second.
fn writes(dir: &Path, files: u64) -> Result<f64> {
    let segments = dir.join("segments");
    std::fs::create_dir_all(&segments)?;
    let open = |n: u64| create(&segments.join(n.to_string()));
    let opened = (0..files).map(open).collect::<Result<Vec<_>>>()?;
    let piece = vec![7; BATCH_BYTES];
    for file in &opened {
        file.write_all_at(&piece, 0)?;
    }

    opened.iter().take(1).try_for_each(rustix::fs::syncfs)?;
    let mut next = opened.iter().cycle();
    let speed = per_second(MEASURED, |n| {
        let file = next.next().context("no files")?;
        Ok(file.write_all_at(&piece, (1 + n / files) * piece.len() as u64)?)
    })?;
    drop(opened);
    std::fs::remove_dir_all(&segments)?;
    Ok(speed)
}

fn appends(dir: &Path, bytes: usize, by_journal: bool) -> Result<f64> {
    let segment = create(&dir.join("segment"))?;
    let journal = recycled(&dir.join("journal"))?;
    let piece = vec![5; bytes];
    let entry = vec![6; (bytes + 100).next_multiple_of(4096)];
    let room = JOURNAL_BYTES / entry.len() as u64;
    per_second(MEASURED, |n| {
        segment.write_all_at(&piece, n * bytes as u64)?;
        if by_journal {
            journal.write_all_at(&entry, n % room * entry.len() as u64)?;
            Ok(journal.sync_data()?)
        } else {
            Ok(segment.sync_data()?)
        }
    })
}
