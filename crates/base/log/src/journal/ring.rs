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
use super::entry::{self, ALIGNMENT, EntryHeader};
use crate::error::LogError;
use crate::files;
use crate::names::JOURNAL;

/// A file is filled ahead by as much as it already holds, within these bounds.
const FILL_AHEAD_MIN: u64 = 64 << 10;
const FILL_AHEAD_MAX: u64 = 4 << 20;

/// The size of one step of filling. A commit to the same file has to wait for a step to end.
const FILL_STEP_BYTES: u64 = 128 << 10;

#[derive(Debug)]
struct RingFile {
    /// See [`RingFile::exclusive_descriptor`].
    descriptors: Vec<Arc<dyn File>>,
    path: Arc<Path>,
    /// The file holds entries or zeros up to this position.
    filled_len: u64,
    /// Sequence number of the last entry in the file, if it has any.
    last_sequence: Option<u64>,
}

impl RingFile {
    /// Returns a descriptor of the file that nobody else uses, and opens one if necessary. The
    /// kernel reports a failed write-back once to each descriptor, so of two syncs that share one,
    /// the wrong one might get the error.
    fn exclusive_descriptor(&mut self, disk: &dyn Disk) -> Result<Arc<dyn File>, LogError> {
        if let Some(unused) = self
            .descriptors
            .iter()
            .find(|file| Arc::strong_count(file) == 1)
        {
            return Ok(unused.clone());
        }
        let opened = disk.open(&self.path, OpenMode::Direct);
        let file = opened.map_err(|error| LogError::from_write(&self.path, "open", error))?;
        Ok(self.descriptors.push_mut(file).clone())
    }

    /// Whether the file has entries from the sequence number `first_needed` on.
    fn is_needed(&self, first_needed: u64) -> bool {
        self.last_sequence
            .is_some_and(|last_sequence| last_sequence >= first_needed)
    }
}

/// All files, and the position of the next entry.
#[derive(Debug)]
pub(super) struct FileRing {
    dir: PathBuf,
    /// An entry that would end after this position goes into another file.
    file_bytes: u64,
    files: Vec<RingFile>,
    current_index: Option<usize>,
    position: u64,
    /// Counts how often another file was begun.
    file_generation: u64,
    /// Intact entries may follow `position`, whose sequence numbers will be used again.
    has_orphans: bool,
    /// Sequence number of the first entry that is needed.
    first_needed: u64,
}

/// Where an entry is written: a file of the ring, and a position in it.
#[derive(Clone, Debug)]
pub(super) struct EntryLocation {
    /// Changes whenever another file is begun.
    pub file_generation: u64,
    file_index: usize,
    file: Arc<dyn File>,
    path: Arc<Path>,
    position: u64,
    /// The file holds entries or zeros up to `filled_len`, and may be filled up to
    /// `filled_len_max`.
    filled_len: u64,
    filled_len_max: u64,
}

/// How far the files are filled ahead of the entries.
struct FillProgress {
    /// The file to fill, or `None` if it does not exist yet.
    file_index: Option<usize>,
    /// How many filled bytes are left for entries, and how many there should be.
    available_bytes: u64,
    target_bytes: u64,
}

/// A range after the filled part of a file, which is to be filled with zeros.
#[derive(Debug)]
pub struct ZeroFillRange {
    file_index: usize,
    file: Arc<dyn File>,
    path: Arc<Path>,
    position: u64,
    pub(super) len: u64,
}

/// The result of filling a range with zeros.
#[derive(Debug)]
pub struct ZeroFillOutcome {
    pub(super) range: ZeroFillRange,
    pub(super) result: Result<(), LogError>,
}

impl FileRing {
    /// Opens the existing files of the journal in `dir`, which are reused as a ring. Entries from
    /// the sequence number `first_needed` on must be kept. `last_sequences` has the last entry of
    /// each file that has any. The next entry begins another file.
    pub fn open(
        disk: &dyn Disk,
        dir: &Path,
        file_bytes: u64,
        first_needed: u64,
        last_sequences: &BTreeMap<PathBuf, u64>,
    ) -> Result<FileRing, LogError> {
        let mut ring_files = Vec::new();
        for path in list_journal_files(disk, dir)? {
            let to_error = |error| LogError::io(&path, "open", error);
            let file = disk.open(&path, OpenMode::Direct).map_err(to_error)?;
            let filled_len = file.len().map_err(to_error)? / ALIGNMENT * ALIGNMENT;
            let last_sequence = last_sequences.get(&path).copied();
            ring_files.push(RingFile {
                descriptors: vec![file],
                path: path.into(),
                filled_len,
                last_sequence,
            });
        }
        Ok(FileRing {
            dir: dir.to_owned(),
            file_bytes,
            files: ring_files,
            current_index: None,
            position: 0,
            file_generation: 0,
            has_orphans: false,
            first_needed,
        })
    }

    /// Sets the first entry that is needed, so that files with only earlier ones can be reused.
    pub fn release_before(&mut self, first_needed: u64) {
        self.first_needed = first_needed;
    }

    /// The size of the journal files that have entries which a restart would replay. The current
    /// file counts up to its last entry.
    pub fn retained_bytes(&self) -> u64 {
        let mut bytes = 0;
        for (index, ring_file) in self.files.iter().enumerate() {
            if Some(index) == self.current_index {
                bytes += self.position;
            } else if ring_file.is_needed(self.first_needed) {
                bytes += ring_file.filled_len;
            }
        }
        bytes
    }

    /// Whether writing a journal entry of `len` bytes would begin, truncate or grow a file, and not
    /// just overwrite preallocated space.
    pub fn needs_file_change(&self, len: u64) -> bool {
        let end_position = self.position + entry::padded_len(len);
        let current_file = self.current_index.and_then(|index| self.files.get(index));
        self.position == 0
            || self.has_orphans
            || end_position > self.file_bytes
            || current_file.is_none_or(|ring_file| end_position > ring_file.filled_len)
    }

    /// Returns where a journal entry of `len` bytes goes: after the last entry, or at the beginning
    /// of another file if it does not fit. That is a file whose entries are no longer needed, or a
    /// new one.
    pub fn locate_next_entry(
        &mut self,
        disk: &dyn Disk,
        len: u64,
    ) -> Result<EntryLocation, LogError> {
        self.remove_orphaned_entries(disk)?;

        let end_position = self.position + entry::padded_len(len);
        let file_index = match self.current_index {
            Some(current_index) if end_position <= self.file_bytes => current_index,
            _ => {
                let next_index = match self.find_reusable_file() {
                    Some(index) => index,
                    None => self.add_file(disk)?,
                };
                // Closes the extra descriptors that overlapping commits have opened.
                for ring_file in &mut self.files {
                    ring_file.descriptors.truncate(1);
                }
                self.position = 0;
                self.file_generation += 1;
                self.current_index = Some(next_index);
                next_index
            }
        };
        let Some(ring_file) = self.files.get_mut(file_index) else {
            return Err(LogError::Closed);
        };
        Ok(EntryLocation {
            file_generation: self.file_generation,
            file_index,
            file: ring_file.exclusive_descriptor(disk)?,
            path: ring_file.path.clone(),
            position: self.position,
            filled_len: ring_file.filled_len,
            filled_len_max: self.file_bytes,
        })
    }

    /// Moves the write position past the entry with this `header`, which goes where
    /// [`FileRing::locate_next_entry`] last said.
    pub fn advance(&mut self, header: EntryHeader) {
        self.position += header.padded_len();
    }

    /// Moves the write position back to `location` after a failed write. `later_commits` were in
    /// flight after it, and may have left intact entries.
    pub fn rewind(&mut self, location: &EntryLocation, later_commits: usize) {
        self.position = location.position;
        self.has_orphans = later_commits > 0;
    }

    /// After a failed write, truncates and syncs the current journal file at the write position.
    /// This removes the intact entries that followed the failed one, whose sequence numbers will be
    /// used again.
    fn remove_orphaned_entries(&mut self, disk: &dyn Disk) -> Result<(), LogError> {
        if self.has_orphans
            && let Some(ring_file) = self
                .current_index
                .and_then(|index| self.files.get_mut(index))
        {
            let file = ring_file.exclusive_descriptor(disk)?;
            file.set_len(self.position)
                .map_err(|error| LogError::from_write(&ring_file.path, "truncate", error))?;
            file.sync_data()
                .map_err(|error| LogError::io(&ring_file.path, "sync", error))?;
            ring_file.filled_len = self.position;
            self.has_orphans = false;
        }
        Ok(())
    }

    /// Records that an entry is durable, and that its file has grown by `grown_bytes`.
    pub fn record_written(
        &mut self,
        location: &EntryLocation,
        header: EntryHeader,
        grown_bytes: u64,
    ) {
        if let Some(ring_file) = self.files.get_mut(location.file_index) {
            ring_file.last_sequence = Some(header.sequence);
            ring_file.filled_len += grown_bytes;
        }
    }

    /// Whether the zeros ahead of the entries run short, so that the next step of filling is due.
    /// Each step is taken as soon as the entries have used up as much, because commits would have
    /// to wait for a burst of steps.
    pub fn needs_zero_fill(&self) -> bool {
        self.fill_progress().is_some_and(|progress| {
            progress.available_bytes
                < progress.target_bytes - FILL_STEP_BYTES.min(progress.target_bytes / 2)
        })
    }

    /// Returns the next range of a journal file to preallocate with zeros, so that commits need not
    /// grow the file. `None` if enough is filled ahead of the entries. If the current file will
    /// soon be full, prepares the next one, and creates it if necessary.
    pub fn next_zero_fill_range(
        &mut self,
        disk: &dyn Disk,
    ) -> Result<Option<ZeroFillRange>, LogError> {
        let Some(FillProgress {
            file_index: existing_index,
            available_bytes,
            target_bytes,
        }) = self
            .fill_progress()
            .filter(|progress| progress.available_bytes < progress.target_bytes)
        else {
            return Ok(None);
        };

        let file_index = match existing_index {
            Some(index) => index,
            None => self.add_file(disk)?,
        };
        let Some(ring_file) = self.files.get_mut(file_index) else {
            return Err(LogError::Closed);
        };
        let len = FILL_STEP_BYTES
            .min(target_bytes - available_bytes)
            .min(self.file_bytes.saturating_sub(ring_file.filled_len));
        let len = len / ALIGNMENT * ALIGNMENT;
        let file = ring_file.exclusive_descriptor(disk)?;
        let path = ring_file.path.clone();
        let range = ZeroFillRange {
            file_index,
            file,
            path,
            position: ring_file.filled_len,
            len,
        };
        Ok((len > 0).then_some(range))
    }

    pub fn record_zero_fill(&mut self, range: &ZeroFillRange) {
        if let Some(ring_file) = self.files.get_mut(range.file_index) {
            ring_file.filled_len += range.len;
        }
    }

    /// How many bytes are preallocated with zeros ahead of the journal's write position, how many
    /// should be, and which file to fill next. `None` before the first entry, when there is nothing
    /// to fill.
    fn fill_progress(&self) -> Option<FillProgress> {
        let current_file = self.files.get(self.current_index?)?;
        if current_file.filled_len + ALIGNMENT <= self.file_bytes {
            let available_bytes = current_file.filled_len.saturating_sub(self.position);
            let target_bytes = current_file
                .filled_len
                .clamp(FILL_AHEAD_MIN, FILL_AHEAD_MAX);
            return Some(FillProgress {
                file_index: self.current_index,
                available_bytes,
                target_bytes,
            });
        }
        // The current file is filled to its end, so filling continues in the next one.
        let file_index = self.find_reusable_file();
        let next_filled_len = file_index
            .and_then(|index| self.files.get(index))
            .map_or(0, |file| file.filled_len);
        let available_bytes = self.file_bytes.saturating_sub(self.position) + next_filled_len;
        Some(FillProgress {
            file_index,
            available_bytes,
            target_bytes: FILL_AHEAD_MAX.min(self.file_bytes / 4),
        })
    }

    /// The index of a file that holds no needed entry and is not the current one.
    fn find_reusable_file(&self) -> Option<usize> {
        self.files
            .iter()
            .enumerate()
            .position(|(index, ring_file)| {
                Some(index) != self.current_index && !ring_file.is_needed(self.first_needed)
            })
    }

    /// Creates a journal file with the lowest free number as its name, syncs the directory, and
    /// returns its index in the ring.
    fn add_file(&mut self, disk: &dyn Disk) -> Result<usize, LogError> {
        let is_in_use = |path: &Path| self.files.iter().any(|ring_file| *ring_file.path == *path);
        let paths_by_number = (0..).map(|n: u32| self.dir.join(format!("{n:04}{JOURNAL}")));
        let path = paths_by_number
            .into_iter()
            .find(|path| !is_in_use(path))
            .unwrap_or_default();

        // The file may already exist. It is empty then: last time, its directory could not be
        // synced for lack of a file descriptor, and nothing is written to a file before that is
        // done.
        let file = disk
            .open(&path, OpenMode::Direct)
            .map_err(|error| LogError::from_write(&path, "create", error))?;
        files::sync_dir(disk, &self.dir)?;
        self.files.push(RingFile {
            descriptors: vec![file],
            path: path.into(),
            filled_len: 0,
            last_sequence: None,
        });
        Ok(self.files.len() - 1)
    }
}

impl EntryLocation {
    /// Writes a journal entry, which consists of whole pages, and syncs it. If it extends the file,
    /// also writes some zeros after it, so that the next commits need not. Returns by how many
    /// bytes the file grew.
    pub fn write_and_sync(&self, entry: &[u8]) -> Result<u64, LogError> {
        let end_position = self.position + u64::try_from(entry.len()).unwrap_or(u64::MAX);
        let to_error = |operation| move |error| LogError::io(&self.path, operation, error);
        self.file
            .write_all_at(&[IoSlice::new(entry)], self.position)
            .map_err(|error| LogError::from_write(&self.path, "write", error))?;

        let mut filled_len = self.filled_len;
        if end_position > filled_len {
            let zero_bytes = filled_len.clamp(FILL_AHEAD_MIN, FILL_STEP_BYTES);
            let zero_bytes = zero_bytes.min(self.filled_len_max.saturating_sub(end_position))
                / ALIGNMENT
                * ALIGNMENT;
            filled_len = match write_zeros(&*self.file, end_position, zero_bytes) {
                Ok(()) => end_position + zero_bytes,
                // The zeros only make later commits faster.
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => end_position,
                Err(error) => return Err(to_error("write")(error)),
            };
        }

        self.file.sync_data().map_err(to_error("sync"))?;
        Ok(filled_len - self.filled_len)
    }
}

impl ZeroFillRange {
    /// Writes zeros to this range of a journal file and syncs them, so that later commits need not
    /// grow the file.
    pub fn fill(self) -> ZeroFillOutcome {
        let result = write_zeros(&*self.file, self.position, self.len)
            .map_err(|error| LogError::from_write(&self.path, "write", error))
            .and_then(|()| {
                self.file
                    .sync_data()
                    .map_err(|error| LogError::io(&self.path, "sync", error))
            });
        ZeroFillOutcome {
            range: self,
            result,
        }
    }
}

/// Writes `len` zeros, which must be whole pages.
fn write_zeros(file: &dyn File, position: u64, len: u64) -> std::io::Result<()> {
    let len = usize::try_from(len).unwrap_or(0);
    let zeros = vec![0; len + PAGE_BYTES];
    file.write_all_at(
        &[IoSlice::new(buffer::aligned_slice(&zeros, len))],
        position,
    )
}

/// Lists the journal's files.
pub(super) fn list_journal_files(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, LogError> {
    let entries = disk
        .read_dir(dir)
        .map_err(|error| LogError::io(dir, "list", error))?;
    let journals = entries
        .into_iter()
        .filter(|entry| entry.name.ends_with(JOURNAL));
    Ok(journals.map(|entry| dir.join(entry.name)).collect())
}
