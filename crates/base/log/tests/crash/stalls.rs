//! Stalls of the disk. A sync or a cold read is delayed while other operations run. Then it
//! continues, or the machine crashes.
//!
//! The delayed operations are syncs of segments and small files, commits of the journal,
//! checkpoints, logs that come to rest, and cold reads. Meanwhile, all partitions are appended to
//! and read. Other partitions are also synced and committed, unless the journal stalls or the log's
//! own lock is held. While a log comes to rest, checkpoints are made as well. The stalled sync does
//! not include what is written during the stall ([`env::sim::SimDisk::stall_sync`]), so
//! acknowledging that by mistake loses it. Not covered: stalls of truncations and retention, and
//! stalls on a full disk.

use std::path::Path;

use log::LogDir;
use records::Offset;

use crate::check;
use crate::common::machine::{LOG_DIR, Stop};
use crate::common::stall::during;
use crate::model::Appended;
use crate::mutant::Mutant;
use crate::trial::{Part, Trial};

/// The stalled sync is one of the first this many of an operation.
const SYNCS: u64 = 5;

/// The operation that stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stalled {
    Sync,
    Commit,
    Checkpoint,
    Rest,
    Read,
}

impl Trial {
    pub fn stall(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        match self.dice(5) {
            0 => self.stall_sync(dir, n, Stalled::Sync),
            1 => self.stall_sync(dir, n, Stalled::Commit),
            2 => self.stall_sync(dir, n, Stalled::Checkpoint),
            3 => self.stall_rest(dir, n),
            _ => self.stall_read(dir, n),
        }
    }

    fn stall_sync(&mut self, dir: &LogDir, n: usize, stalled: Stalled) -> Result<(), Stop> {
        let log = self.log(n);
        let ends: Vec<Offset> = self.parts.iter().map(|part| part.model.end()).collect();
        let disk = self.sim.disk.clone();
        let nth = 1 + self.dice(SYNCS);
        self.note(|| format!("{n}: {stalled:?}, stalling at sync {nth}"));

        let work = || match stalled {
            Stalled::Sync => log.sync().map(Some),
            Stalled::Commit => log.commit().map(Some),
            Stalled::Checkpoint | Stalled::Rest | Stalled::Read => dir.checkpoint().map(|()| None),
        };
        let mut others = Ok(());
        let done = during(
            |meanwhile| disk.stall_sync(nth, meanwhile),
            work,
            |path| others = self.run_others(dir, n, stalled, path),
        );
        others?;

        match self.ok(done)? {
            Some(end) => {
                let promised = match self.mutant {
                    Mutant::AcknowledgeDuringStall => log.log_end(),
                    _ => end,
                };
                self.promise(n, promised);
            }
            None => {
                for (n, end) in ends.into_iter().enumerate() {
                    self.promise(n, end);
                    let part = &mut self.parts[n];
                    part.marked = part.marked.max(end);
                }
            }
        }

        if self.dice(3) == 0 && !self.sim.disk.stopped() {
            // Crash soon afterwards, before much else is synced.
            self.sim.disk.stop_at(1 + self.dice(3));
        }
        Ok(())
    }

    /// Stalls the sync of a log that comes to rest.
    fn stall_rest(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let disk = self.sim.disk.clone();
        let nth = 1 + self.dice(SYNCS);
        self.note(|| format!("{n}: come to rest, stalling at sync {nth}"));

        let mut others = Ok(());
        during(
            |meanwhile| disk.stall_sync(nth, meanwhile),
            || dir.close_log(&log),
            |path| others = self.run_others(dir, n, Stalled::Rest, path),
        );
        others?;
        self.rested(dir)
    }

    /// Stalls a reader. It must still get exactly the batches that existed when it began.
    fn stall_read(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let start = log.log_start();
        let end = log.log_end();
        let there = |batch: &&Appended| batch.next() > start && batch.base < end;
        let expected: Vec<Appended> = self.parts[n]
            .model
            .history
            .iter()
            .filter(there)
            .cloned()
            .collect();
        let disk = self.sim.disk.clone();
        disk.drop_page_cache();

        let nth = 1 + self.dice(3);
        let bytes_max = usize::try_from(1 + self.dice(1500)).unwrap();
        self.note(|| format!("{n}: a reader from {start} to {end} stalls at its cold read {nth}"));
        let mut others = Ok(());
        let read = during(
            |meanwhile| disk.stall_read(nth, meanwhile),
            || check::contents_to(&log, start, end, bytes_max),
            |path| others = self.run_others(dir, n, Stalled::Read, path),
        );
        others?;

        let read = read.map_err(|what| Stop::Wrong(format!("a stalled reader failed: {what}")))?;
        if read != expected {
            let read = read.len();
            let expected = expected.len();
            let what = format!("a stalled reader got {read} batches, expected {expected}");
            return Err(Stop::Wrong(what));
        }
        Ok(())
    }

    /// Runs other operations while the disk delays a call for the file or directory at `path`.
    fn run_others(
        &mut self,
        dir: &LogDir,
        n: usize,
        stalled: Stalled,
        path: &Path,
    ) -> Result<(), Stop> {
        self.note(|| format!("stalled: {}", path.display()));
        let kind = if stalled == Stalled::Read {
            "stalled reads"
        } else {
            "stalled syncs"
        };
        self.work.count(kind, 1);
        let is_journal = path.starts_with(Path::new(LOG_DIR).join("journal"));
        for _ in 0..1 + self.dice(5) {
            let other = usize::try_from(self.dice(self.parts.len() as u64)).unwrap();
            let is_free = match stalled {
                Stalled::Read => true,
                Stalled::Sync | Stalled::Commit | Stalled::Rest => other != n,
                Stalled::Checkpoint => {
                    let part = &self.parts[other];
                    let name = format!("{}-{}", part.topic, part.number);
                    path != Path::new(LOG_DIR) && !path.starts_with(Path::new(LOG_DIR).join(name))
                }
            };

            self.work.count("steps during a stall", 1);
            match self.dice(8) {
                // The log that comes to rest takes no more appends.
                0..=3 if stalled == Stalled::Rest && other == n => {}
                0..=1 => self.append(other)?,
                2..=3 => self.copy(other)?,
                4 if is_free => self.sync(other)?,
                5 if is_free && !is_journal => drop(self.commit(other)?),
                6 if stalled == Stalled::Read => self.checkpoint(dir)?,
                6 if stalled == Stalled::Rest => {
                    // The checkpoint promises nothing about the log that is not synced yet. Its
                    // marks do not count either, because it may keep the journal, which may say
                    // that a log was truncated.
                    let marks = |part: &Part| (part.model.acknowledged, part.marked, part.proven);
                    let before: Vec<_> = self.parts.iter().map(marks).collect();
                    self.checkpoint(dir)?;
                    for (at, (acknowledged, marked, proven)) in before.into_iter().enumerate() {
                        let part = &mut self.parts[at];
                        part.marked = marked;
                        part.proven = proven;
                        if at == n {
                            part.model.acknowledged = acknowledged;
                        }
                    }
                }
                _ => self.look(other)?,
            }
        }

        self.perhaps_stop();
        Ok(())
    }
}
