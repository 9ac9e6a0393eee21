//! The journal's files, which are used as a ring.
//!
//! A file is written from its beginning to its end, and then left alone until none of its entries
//! is needed. Then it is reused as it is. Syncing a file that already has its blocks is twice as
//! fast as syncing one that grows. So new files are filled with zeros ahead of the entries. A
//! background thread does that ([`super::filling`]); a commit does it itself only if that thread
//! cannot keep up.
//!
//! All writes go past the page cache where the file system can do that. Only a start reads the
//! journal, and copying it into the cache and out again would cost the committer as much time as
//! the rest of a commit.
//!
//! The names of the files mean nothing. The numbers of the entries give the order.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::disk::{OpenMode, PAGE_BYTES};
use env::{Disk, File};

use super::buffer;
use super::entry::{self, ALIGNMENT, Header};
use crate::error::LogError;
use crate::files;
use crate::names::JOURNAL;

/// A file is filled ahead by as much as it already holds, within these bounds.
const AHEAD_MIN: u64 = 64 << 10;
const AHEAD_MAX: u64 = 4 << 20;

/// The size of one step of filling. A commit to the same file has to wait for a step to end.
const FILL_BYTES: u64 = 128 << 10;

#[derive(Debug)]
struct Slot {
    /// See [`Slot::descriptor`].
    descriptors: Vec<Arc<dyn File>>,
    path: Arc<Path>,
    /// The file holds entries or zeros up to this position.
    filled: u64,
    /// Number of the last entry in the file, if it has any.
    last: Option<u64>,
}

impl Slot {
    /// Returns a descriptor of the file that nobody else uses, and opens one if necessary. The kernel reports a failed write-back once
    /// to each descriptor, so of two syncs that share one, the wrong one might get the error.
    fn descriptor(&mut self, disk: &dyn Disk) -> Result<Arc<dyn File>, LogError> {
        if let Some(free) = self.descriptors.iter().find(|file| Arc::strong_count(file) == 1) {
            return Ok(free.clone());
        }
        let opened = disk.open(&self.path, OpenMode::Direct);
        let file = opened.map_err(|error| LogError::of_write(&self.path, "open", error))?;
        Ok(self.descriptors.push_mut(file).clone())
    }

    /// Whether the file has entries from `start` on.
    fn is_needed(&self, start: u64) -> bool {
        self.last.is_some_and(|last| last >= start)
    }
}

/// All files, and the position of the next entry.
#[derive(Debug)]
pub(super) struct Ring {
    dir: PathBuf,
    /// An entry that would end after this position goes into another file.
    file_bytes: u64,
    slots: Vec<Slot>,
    current: Option<usize>,
    position: u64,
    /// Counts how often another file was begun.
    turn: u64,
    /// Whole entries may follow `position`, whose numbers will be used again.
    has_orphans: bool,
    /// Number of the first entry that is needed.
    start: u64,
}

/// Where an entry is written: a file of the ring, and a position in it.
#[derive(Clone, Debug)]
pub(super) struct EntryLocation {
    /// Changes whenever another file is begun.
    pub turn: u64,
    slot: usize,
    file: Arc<dyn File>,
    path: Arc<Path>,
    position: u64,
    /// The file holds entries or zeros up to `filled`, and may be filled up to `filled_max`.
    filled: u64,
    filled_max: u64,
}

/// How far the files are filled ahead of the entries.
struct FillProgress {
    /// The file to fill, or `None` if it does not exist yet.
    slot: Option<usize>,
    /// How many filled bytes are left for entries, and how many there should be.
    left: u64,
    ahead: u64,
}

/// A range after the filled part of a file, which is to be filled with zeros.
#[derive(Debug)]
pub struct Gap {
    slot: usize,
    file: Arc<dyn File>,
    path: Arc<Path>,
    position: u64,
    pub(super) len: u64,
}

/// The result of filling a gap.
#[derive(Debug)]
pub struct Filled {
    pub(super) gap: Gap,
    pub(super) result: Result<(), LogError>,
}

impl Ring {
    /// Opens the existing files. Entries from `start` on are needed. `last_entries` has the last
    /// entry of each file that has any.
    pub fn open(
        disk: &dyn Disk,
        dir: &Path,
        file_bytes: u64,
        start: u64,
        last_entries: &BTreeMap<PathBuf, u64>,
    ) -> Result<Ring, LogError> {
        let mut slots = Vec::new();
        for path in paths(disk, dir)? {
            let failed = |error| LogError::io(&path, "open", error);
            let file = disk.open(&path, OpenMode::Direct).map_err(failed)?;
            let filled = file.len().map_err(failed)? / ALIGNMENT * ALIGNMENT;
            let last = last_entries.get(&path).copied();
            slots.push(Slot { descriptors: vec![file], path: path.into(), filled, last });
        }
        Ok(Ring {
            dir: dir.to_owned(),
            file_bytes,
            slots,
            current: None,
            position: 0,
            turn: 0,
            has_orphans: false,
            start,
        })
    }

    /// Sets the first entry that is needed, so that files with only earlier ones can be reused.
    pub fn release(&mut self, start: u64) {
        self.start = start;
    }

    /// Size of the files with entries that are needed. The current file counts up to its last
    /// entry.
    pub fn held_bytes(&self) -> u64 {
        let held = self.slots.iter().enumerate();
        held.filter(|(n, slot)| Some(*n) == self.current || slot.is_needed(self.start))
            .map(|(n, slot)| if Some(n) == self.current { self.position } else { slot.filled })
            .sum()
    }

    /// Whether an entry of `len` bytes would grow, truncate or begin a file.
    pub fn exceeds_filled(&self, len: u64) -> bool {
        let end = self.position + entry::footprint(len);
        let current = self.current.and_then(|current| self.slots.get(current));
        self.position == 0
            || self.has_orphans
            || end > self.file_bytes
            || current.is_none_or(|slot| end > slot.filled)
    }

    /// Returns where an entry of `len` bytes goes: after the last entry, or at the beginning of another file.
    pub fn place(&mut self, disk: &dyn Disk, len: u64) -> Result<EntryLocation, LogError> {
        self.remove_orphans(disk)?;

        let end = self.position + entry::footprint(len);
        let number = match self.current {
            Some(current) if end <= self.file_bytes => current,
            _ => {
                let slot = match self.reusable() {
                    Some(slot) => slot,
                    None => self.add_file(disk)?,
                };
                for slot in &mut self.slots {
                    slot.descriptors.truncate(1);
                }
                self.position = 0;
                self.turn += 1;
                self.current = Some(slot);
                slot
            }
        };
        let Some(slot) = self.slots.get_mut(number) else { return Err(LogError::Closed) };
        Ok(EntryLocation {
            turn: self.turn,
            slot: number,
            file: slot.descriptor(disk)?,
            path: slot.path.clone(),
            position: self.position,
            filled: slot.filled,
            filled_max: self.file_bytes,
        })
    }

    /// Moves the write position past `entry`, which goes where [`Ring::place`] last said.
    pub fn advance(&mut self, entry: Header) {
        self.position += entry.footprint();
    }

    /// Moves the write position back to `place` after a failed write. `has_orphans` says that later entries may have been written after
    /// it.
    pub fn rewind(&mut self, place: &EntryLocation, has_orphans: bool) {
        self.position = place.position;
        self.has_orphans = has_orphans;
    }

    /// After a rewind, truncates and syncs the current file at the write position. This removes the entries that followed a failed one,
    /// whose numbers will be used again.
    fn remove_orphans(&mut self, disk: &dyn Disk) -> Result<(), LogError> {
        if self.has_orphans
            && let Some(slot) = self.current.and_then(|it| self.slots.get_mut(it))
        {
            let file = slot.descriptor(disk)?;
            file.set_len(self.position)
                .map_err(|error| LogError::of_write(&slot.path, "truncate", error))?;
            file.sync_data().map_err(|error| LogError::io(&slot.path, "sync", error))?;
            slot.filled = self.position;
            self.has_orphans = false;
        }
        Ok(())
    }

    /// Notes that an entry is durable, and that its file has grown by `grown` bytes.
    pub fn note_written(&mut self, place: &EntryLocation, entry: Header, grown: u64) {
        if let Some(slot) = self.slots.get_mut(place.slot) {
            slot.last = Some(entry.sequence);
            slot.filled += grown;
        }
    }

    /// Whether the zeros ahead of the entries run short, so that the next step of filling is due. Each step is taken as soon as the
    /// entries have used up as much, because commits would have to wait for a burst of steps.
    pub fn is_short(&self) -> bool {
        self.lead().is_some_and(|lead| lead.left < lead.ahead - FILL_BYTES.min(lead.ahead / 2))
    }

    /// Returns the next range to fill. If the current file will soon be full, creates the next one.
    pub fn gap(&mut self, disk: &dyn Disk) -> Result<Option<Gap>, LogError> {
        let Some(FillProgress { slot, left, ahead }) =
            self.lead().filter(|lead| lead.left < lead.ahead)
        else {
            return Ok(None);
        };

        let number = match slot {
            Some(number) => number,
            None => self.add_file(disk)?,
        };
        let Some(slot) = self.slots.get_mut(number) else { return Err(LogError::Closed) };
        let len = FILL_BYTES.min(ahead - left).min(self.file_bytes.saturating_sub(slot.filled));
        let len = len / ALIGNMENT * ALIGNMENT;
        let file = slot.descriptor(disk)?;
        let path = slot.path.clone();
        let gap = Gap { slot: number, file, path, position: slot.filled, len };
        Ok((len > 0).then_some(gap))
    }

    pub fn note_filled(&mut self, gap: &Gap) {
        if let Some(slot) = self.slots.get_mut(gap.slot) {
            slot.filled += gap.len;
        }
    }

    /// How far the files are filled ahead. There is nothing to fill before the first entry.
    fn lead(&self) -> Option<FillProgress> {
        let current = self.slots.get(self.current?)?;
        if current.filled + ALIGNMENT <= self.file_bytes {
            let left = current.filled.saturating_sub(self.position);
            let ahead = current.filled.clamp(AHEAD_MIN, AHEAD_MAX);
            return Some(FillProgress { slot: self.current, left, ahead });
        }
        let slot = self.reusable();
        let next = slot.and_then(|next| self.slots.get(next)).map_or(0, |next| next.filled);
        let left = self.file_bytes.saturating_sub(self.position) + next;
        Some(FillProgress { slot, left, ahead: AHEAD_MAX.min(self.file_bytes / 4) })
    }

    /// The index of a file that holds no needed entry and is not the current one.
    fn reusable(&self) -> Option<usize> {
        self.slots
            .iter()
            .enumerate()
            .position(|(n, slot)| Some(n) != self.current && !slot.is_needed(self.start))
    }

    /// Creates a journal file with the lowest free number, syncs the directory, and returns the index of its slot.
    fn add_file(&mut self, disk: &dyn Disk) -> Result<usize, LogError> {
        let taken = |path: &Path| self.slots.iter().any(|slot| *slot.path == *path);
        let names = (0..).map(|n: u32| self.dir.join(format!("{n:04}{JOURNAL}")));
        let path = names.into_iter().find(|path| !taken(path)).unwrap_or_default();

        // The file may already exist. It is empty then: last time, its directory could not be
        // synced for lack of a file descriptor, and nothing is written to a file before that is
        // done.
        let file = disk
            .open(&path, OpenMode::Direct)
            .map_err(|error| LogError::of_write(&path, "create", error))?;
        files::sync_dir(disk, &self.dir)?;
        self.slots.push(Slot { descriptors: vec![file], path: path.into(), filled: 0, last: None });
        Ok(self.slots.len() - 1)
    }
}

impl EntryLocation {
    /// Writes an entry, which consists of whole pages, and syncs it. Returns by how many bytes the
    /// file grew.
    pub fn write(&self, entry: &[u8]) -> Result<u64, LogError> {
        let end = self.position + u64::try_from(entry.len()).unwrap_or(u64::MAX);
        let failed = |doing| move |error| LogError::io(&self.path, doing, error);
        self.file
            .write_all_at(&[IoSlice::new(entry)], self.position)
            .map_err(|error| LogError::of_write(&self.path, "write", error))?;

        let mut filled = self.filled;
        if end > filled {
            let more = filled.clamp(AHEAD_MIN, FILL_BYTES);
            let more = more.min(self.filled_max.saturating_sub(end)) / ALIGNMENT * ALIGNMENT;
            filled = match fill(&*self.file, end, more) {
                Ok(()) => end + more,
                // The zeros only make later commits faster.
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => end,
                Err(error) => return Err(failed("write")(error)),
            };
        }

        self.file.sync_data().map_err(failed("sync"))?;
        Ok(filled - self.filled)
    }
}

impl Gap {
    /// Fills the gap with zeros and syncs them.
    pub fn fill(self) -> Filled {
        let result = fill(&*self.file, self.position, self.len)
            .map_err(|error| LogError::of_write(&self.path, "write", error))
            .and_then(|()| {
                self.file.sync_data().map_err(|error| LogError::io(&self.path, "sync", error))
            });
        Filled { gap: self, result }
    }
}

/// Writes `len` zeros, which must be whole pages.
fn fill(file: &dyn File, position: u64, len: u64) -> std::io::Result<()> {
    let len = usize::try_from(len).unwrap_or(0);
    let zeros = vec![0; len + PAGE_BYTES];
    file.write_all_at(&[IoSlice::new(buffer::pages_in(&zeros, len))], position)
}

/// Lists the journal's files.
pub(super) fn paths(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, LogError> {
    let entries = disk.read_dir(dir).map_err(|error| LogError::io(dir, "list", error))?;
    let journals = entries.into_iter().filter(|entry| entry.name.ends_with(JOURNAL));
    Ok(journals.map(|entry| dir.join(entry.name)).collect())
}
