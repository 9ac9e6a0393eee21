//! Stalls of the disk. A sync of a compaction or a cold read of a slow reader is delayed while
//! other operations run. Then it continues, or the machine crashes.
//!
//! While a compaction stalls, all partitions are appended to and read, and the other partitions are
//! committed. The compacted partition itself is committed only while the compaction writes its new
//! files, because it then holds no lock that others need. While a reader stalls, the segments that
//! it reads are compacted, replaced and deleted. In the end, the reader must have seen every
//! remaining record, and none that did not exist when it began.

use std::collections::BTreeMap;
use std::path::Path;

use log::{LogDir, Unthrottled};
use records::Offset;

use crate::check::{self, Read};
use crate::common::machine::{LOG_DIR, Stop};
use crate::common::stall::during;
use crate::mutant::Mutant;
use crate::trial::Trial;

/// The stalled sync is one of the first this many of a compaction.
const SYNCS: u64 = 12;

impl Trial {
    pub fn stall(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        if self.parts[n].is_compacted && self.dice(2) == 0 {
            self.stall_compaction(dir, n)
        } else {
            self.stall_reader(dir, n)
        }
    }

    fn stall_compaction(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let disk = self.sim.disk.clone();
        let nth = 1 + self.dice(SYNCS);
        self.note(|| format!("{n}: compact, stalling at sync {nth}"));

        let planned = self.begin_compaction(n);
        let mut others = Ok(());
        let result = during(
            |meanwhile| disk.stall_sync(nth, meanwhile),
            || log.compact(planned.limit, &planned.config, &Unthrottled),
            |path| others = self.run_during_compaction(dir, n, path),
        );
        others?;
        self.end_compaction(n, &planned, result)?;
        if self.mutant == Mutant::AcknowledgeDuringStall {
            self.promise(n, log.log_end());
        }
        Ok(())
    }

    fn run_during_compaction(&mut self, dir: &LogDir, n: usize, path: &Path) -> Result<(), Stop> {
        self.note(|| format!("stalled: {}", path.display()));
        self.work.count("stalled syncs", 1);
        let is_new_file = path.to_string_lossy().ends_with(".cleaned");
        let is_journal = path.starts_with(Path::new(LOG_DIR).join("journal"));
        for _ in 0..1 + self.dice(5) {
            let other = usize::try_from(self.dice(self.parts.len() as u64)).unwrap();
            let is_free = other != n || is_new_file;
            self.work.count("steps during a stall", 1);
            match self.dice(10) {
                0..=4 => self.append(other)?,
                5 if is_free => self.sync(other)?,
                6 if is_free && !is_journal => self.commit(other)?,
                7 if is_new_file => self.checkpoint(dir)?,
                8 if is_new_file => self.truncate(other)?,
                _ => self.holds(other).map(drop)?,
            }
        }

        self.perhaps_stop();
        Ok(())
    }

    /// Stalls a reader that reads from a random offset to the current log end.
    fn stall_reader(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let end = log.log_end();
        let from = self.pick(log.log_start(), end);
        let within = |read: &Read| read.0.offset >= from && read.0.offset < end;
        let mut before = self.holds(n)?;
        before.retain(within);

        let disk = self.sim.disk.clone();
        disk.drop_page_cache();
        let nth = 1 + self.dice(4);
        let bytes_max = usize::try_from(1 + self.dice(1500)).unwrap();
        self.note(|| format!("{n}: a reader from {from} to {end} stalls at its cold read {nth}"));

        let mut others = Ok(());
        let read = during(
            |meanwhile| disk.stall_read(nth, meanwhile),
            || check::contents_to(&log, from, end, bytes_max),
            |path| others = self.run_during_read(dir, n, path),
        );
        let mut read =
            read.map_err(|what| Stop::Wrong(format!("a reader that was behind failed: {what}")))?;
        read.retain(within);
        if self.mutant == Mutant::SkipForReader {
            read.pop();
        }

        if matches!(others, Ok(()) | Err(Stop::Machine)) {
            let mut after = check::contents(&log, log.log_start(), 5000).map_err(Stop::Wrong)?;
            after.retain(within);
            check_read(&before, &read, &after, from)?;
        }
        others
    }

    fn run_during_read(&mut self, dir: &LogDir, n: usize, path: &Path) -> Result<(), Stop> {
        self.note(|| format!("stalled: {}", path.display()));
        self.work.count("stalled reads", 1);
        for _ in 0..1 + self.dice(5) {
            self.work.count("steps during a stall", 1);
            match self.dice(8) {
                0..=2 => self.append(n)?,
                3 => self.sync(n)?,
                4 => self.checkpoint(dir)?,
                // This removes the files of replaced segments.
                5 => self.retain(n)?,
                _ if self.parts[n].is_compacted => {
                    self.commit(n)?;
                    self.compact(n)?;
                    self.work.count("behind", 1);
                }
                _ => self.commit(n)?,
            }
        }

        self.perhaps_stop();
        Ok(())
    }
}

/// Checks that the reader got all remaining records, only records that existed, and both in offset
/// order.
fn check_read(before: &[Read], read: &[Read], after: &[Read], from: Offset) -> Result<(), Stop> {
    if !read.is_sorted_by_key(|(record, _)| record.offset) {
        return Err(Stop::Wrong(format!(
            "a reader that was behind from {from} got offsets out of order"
        )));
    }
    for (some, all, fault) in [
        (read, before, "got a record that did not exist"),
        (after, read, "missed a record that still exists"),
    ] {
        let all: BTreeMap<Offset, &Read> = all.iter().map(|read| (read.0.offset, read)).collect();
        if let Some(strange) = some
            .iter()
            .find(|read| all.get(&read.0.offset) != Some(read))
        {
            let what = format!("a reader that was behind from {from} {fault}: {strange:?}");
            return Err(Stop::Wrong(what));
        }
    }
    Ok(())
}
