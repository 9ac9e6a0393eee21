//! The complete state of a simulated disk, and the outcome of each change: it succeeds, it fails,
//! or the machine stops during it.
//!
//! One lock guards the state. Every change is counted, including rejected ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::content::FileContent;
use super::faults::{InjectedFaults, SkippedSyncs};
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
    pub namespace: Namespace,
    pub locks: BTreeSet<PathBuf>,
    /// Directories kept open for `sync_all`.
    pub watched_dirs: BTreeSet<PathBuf>,
    pub faults: InjectedFaults,
    pub skipped_syncs: Option<SkippedSyncs>,
    /// The number of changes requested so far, including rejected ones.
    pub change_count: u64,
}

pub(super) fn io_error() -> io::Error {
    io::Error::other("simulated I/O error")
}

impl DiskState {
    /// Counts a write, sync or directory change of the simulated disk, and returns its outcome
    /// under the faults that a test has injected. Fails if the simulated machine has already
    /// stopped.
    pub fn begin_change(&mut self) -> io::Result<ChangeOutcome> {
        self.change_count += 1;
        // Simulate another program that takes all free space.
        if self
            .faults
            .fill_at
            .is_some_and(|fill_at| self.change_count >= fill_at)
        {
            self.faults.fill_at = None;
            self.faults.capacity_bytes = Some(self.used_bytes());
        }

        match self.faults.stop_at {
            Some(stop_at) if self.change_count > stop_at => {
                return Err(io::Error::other("the machine has stopped"));
            }
            Some(stop_at) if self.change_count == stop_at => return Ok(ChangeOutcome::Stops),
            _ => {}
        }
        Ok(if self.faults.change_fails() {
            ChangeOutcome::Fails
        } else {
            ChangeOutcome::Done
        })
    }

    /// Counts a change that happens completely or not at all.
    fn begin_atomic_change(&mut self) -> io::Result<()> {
        if self.begin_change()? == ChangeOutcome::Done {
            Ok(())
        } else {
            Err(io_error())
        }
    }

    /// Like `begin_atomic_change`, and also fails below a broken directory.
    pub fn begin_atomic_change_at(&mut self, path: &Path) -> io::Result<()> {
        self.begin_atomic_change()?;
        if self.faults.is_broken(path) {
            Err(io_error())
        } else {
            Ok(())
        }
    }

    /// Counts a sync of the simulated disk, and returns its outcome under the faults that a test
    /// has injected. If the machine stops during it, the simulated crash decides what becomes
    /// durable.
    pub fn begin_sync(&mut self, path: &Path) -> io::Result<ChangeOutcome> {
        match self.begin_change()? {
            ChangeOutcome::Stops => Err(io_error()),
            ChangeOutcome::Done if self.faults.sync_fails() || self.faults.is_broken(path) => {
                Ok(ChangeOutcome::Fails)
            }
            outcome => Ok(outcome),
        }
    }

    pub fn used_bytes(&self) -> u64 {
        let linked_inodes = self.namespace.inodes();
        let files = self
            .files
            .iter()
            .filter(|(inode, _)| linked_inodes.contains(inode));
        files.map(|(_, file)| file.used_bytes() as u64).sum()
    }

    /// Whether the simulated disk has enough free space for a file to grow to `end` bytes. It
    /// always has, unless a test has limited its capacity.
    pub fn has_space_for(&mut self, inode: Inode, end: u64) -> io::Result<bool> {
        if self.faults.capacity_bytes.is_none() {
            return Ok(true);
        }
        let content = self.content(inode)?;
        let growth = content.used_bytes_with_len(usize::try_from(end).unwrap_or(usize::MAX))
            - content.used_bytes();
        // A write within the space that the file already has succeeds even on a full disk.
        Ok(growth == 0
            || !self
                .faults
                .exceeds_capacity(self.used_bytes() + growth as u64))
    }

    pub fn content(&mut self, inode: Inode) -> io::Result<&mut FileContent> {
        self.files
            .get_mut(&inode)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn file_at(&self, path: &Path) -> io::Result<Inode> {
        match self.namespace.get(path) {
            Some(Entry::File(inode)) => Ok(inode),
            Some(Entry::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Creates an empty file on the simulated disk and returns its inode. Fails if the parent is
    /// missing, an injected fault is due or the disk is full.
    pub fn create_file(&mut self, path: &Path) -> io::Result<Inode> {
        self.namespace.check_parent(path)?;
        self.begin_atomic_change_at(path)?;
        if self
            .faults
            .capacity_bytes
            .is_some_and(|capacity| self.used_bytes() >= capacity)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.last_inode += 1;
        let inode = self.last_inode;
        self.files.insert(inode, FileContent::default());
        self.namespace
            .apply(NameChange::Create(path.to_owned(), Entry::File(inode)));
        Ok(inode)
    }
}
