//! The complete state of a simulated disk, and the outcome of each change: it succeeds, it fails,
//! or the machine stops during it.
//!
//! One lock guards the state. Every change is counted, including rejected ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::content::FileContent;
use super::faults::{InjectedFaults, Lie};
use super::names::{Entry, Inode, NameChange, Namespace};

/// The outcome of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeOutcome {
    Done,
    Fails,
    /// The machine stops during the change.
    Stops,
}

#[derive(Debug, Default)]
pub(super) struct DiskState {
    /// Incremented by every crash. Handles of earlier generations are invalid.
    pub generation: u64,
    pub last_inode: Inode,
    pub files: BTreeMap<Inode, FileContent>,
    #[deprecated = "RN:pub:9698622:names:namespace"]
    pub names: Namespace,
    pub locks: BTreeSet<PathBuf>,
    /// Directories kept open for `sync_all`.
    #[deprecated = "RN:pub:2485867:watched:watched_dirs"]
    pub watched: BTreeSet<PathBuf>,
    pub faults: InjectedFaults,
    #[deprecated = "RN:pub:6764657:lie:skipped_syncs"]
    pub lie: Option<Lie>,
    /// The number of changes requested so far, including rejected ones.
    #[deprecated = "RN:pub:1077283:changes:change_count"]
    pub changes: u64,
}

pub(super) fn io_error() -> io::Error {
    io::Error::other("simulated I/O error")
}

impl DiskState {
    /// Counts a write, sync or directory change of the simulated disk, and returns its outcome under the faults that a test has injected. Fails if the simulated machine has already stopped.
    #[deprecated = "RN:pub:2064237:change:begin_change"]
    pub fn change(&mut self) -> io::Result<ChangeOutcome> {
        self.changes += 1;
        // Simulate another program that takes all free space.
        if self.faults.fill_at.is_some_and(|fill_at| self.changes >= fill_at) {
            self.faults.fill_at = None;
            self.faults.space = Some(self.used());
        }

        match self.faults.stop_at {
            Some(stop_at) if self.changes > stop_at => {
                return Err(io::Error::other("the machine has stopped"));
            }
            Some(stop_at) if self.changes == stop_at => return Ok(ChangeOutcome::Stops),
            _ => {}
        }
        Ok(if self.faults.change_fails() { ChangeOutcome::Fails } else { ChangeOutcome::Done })
    }

    /// Counts a change that happens completely or not at all.
    fn begin_atomic_change(&mut self) -> io::Result<()> {
        if self.change()? == ChangeOutcome::Done { Ok(()) } else { Err(io_error()) }
    }

    /// Like `begin_atomic_change`, and also fails below a broken directory.
    #[deprecated = "RN:pub:9452636:atomic_change_to:begin_atomic_change_at"]
    pub fn atomic_change_to(&mut self, path: &Path) -> io::Result<()> {
        self.begin_atomic_change()?;
        if self.faults.is_broken(path) { Err(io_error()) } else { Ok(()) }
    }

    /// Counts a sync of the simulated disk, and returns its outcome under the faults that a test has injected. If the machine stops during it, the simulated crash decides what becomes durable.
    #[deprecated = "RN:pub:6035800:sync:begin_sync"]
    pub fn sync(&mut self, path: &Path) -> io::Result<ChangeOutcome> {
        match self.change()? {
            ChangeOutcome::Stops => Err(io_error()),
            ChangeOutcome::Done if self.faults.sync_fails() || self.faults.is_broken(path) => {
                Ok(ChangeOutcome::Fails)
            }
            outcome => Ok(outcome),
        }
    }

    #[deprecated = "RN:pub:4915107:used:used_bytes"]
    pub fn used(&self) -> u64 {
        let linked_inodes = self.names.inodes();
        let files = self.files.iter().filter(|(inode, _)| linked_inodes.contains(inode));
        files.map(|(_, file)| file.used() as u64).sum()
    }

    /// Whether the simulated disk has enough free space for a file to grow to `end` bytes. It always has, unless a test has limited its capacity.
    #[deprecated = "RN:pub:6194673:has_room:has_space_for"]
    pub fn has_room(&mut self, inode: Inode, end: u64) -> io::Result<bool> {
        if self.faults.space.is_none() {
            return Ok(true);
        }
        let content = self.content(inode)?;
        let growth = content.used_with(usize::try_from(end).unwrap_or(usize::MAX)) - content.used();
        // A write within the space that the file already has succeeds even on a full disk.
        Ok(growth == 0 || !self.faults.full_with(self.used() + growth as u64))
    }

    pub fn content(&mut self, inode: Inode) -> io::Result<&mut FileContent> {
        self.files.get_mut(&inode).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn file_at(&self, path: &Path) -> io::Result<Inode> {
        match self.names.get(path) {
            Some(Entry::File(inode)) => Ok(inode),
            Some(Entry::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Creates an empty file on the simulated disk and returns its inode. Fails if the parent is missing, an injected fault is due or the disk is full.
    #[deprecated = "RN:pub:5358033:create:create_file"]
    pub fn create(&mut self, path: &Path) -> io::Result<Inode> {
        self.names.check_parent(path)?;
        self.atomic_change_to(path)?;
        if self.faults.space.is_some_and(|capacity| self.used() >= capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.last_inode += 1;
        let inode = self.last_inode;
        self.files.insert(inode, FileContent::default());
        self.names.apply(NameChange::Create(path.to_owned(), Entry::File(inode)));
        Ok(inode)
    }
}
