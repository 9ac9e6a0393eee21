//! The complete state of a simulated disk, and the outcome of each change: it succeeds, it fails,
//! or the machine stops during it.
//!
//! One lock guards the state. Every change is counted, including refused ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::content::Content;
use super::faults::{Faults, Lie};
use super::names::{Entry, Inode, NameChange, Names};

/// The outcome of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Fails,
    /// The machine stops during the change.
    Stops,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Incremented by every crash. Handles of earlier generations are invalid.
    pub generation: u64,
    pub last_inode: Inode,
    pub files: BTreeMap<Inode, Content>,
    pub names: Names,
    pub locks: BTreeSet<PathBuf>,
    /// Directories kept open for `sync_all`.
    pub watched: BTreeSet<PathBuf>,
    pub faults: Faults,
    pub lie: Option<Lie>,
    /// The number of changes requested so far, including refused ones.
    pub changes: u64,
}

pub(super) fn io_error() -> io::Error {
    io::Error::other("simulated I/O error")
}

impl State {
    /// Counts a change and returns its outcome. Fails if the machine has already stopped.
    pub fn change(&mut self) -> io::Result<Outcome> {
        self.changes += 1;
        if self.faults.fill_at.is_some_and(|fill| self.changes >= fill) {
            self.faults.fill_at = None;
            self.faults.space = Some(self.used());
        }

        match self.faults.stop_at {
            Some(stop) if self.changes > stop => {
                return Err(io::Error::other("the machine has stopped"));
            }
            Some(stop) if self.changes == stop => return Ok(Outcome::Stops),
            _ => {}
        }
        Ok(if self.faults.change_fails() { Outcome::Fails } else { Outcome::Done })
    }

    /// Counts a change that happens completely or not at all.
    fn atomic_change(&mut self) -> io::Result<()> {
        if self.change()? == Outcome::Done { Ok(()) } else { Err(io_error()) }
    }

    /// Like `atomic_change`, and also fails below a broken directory.
    pub fn atomic_change_to(&mut self, path: &Path) -> io::Result<()> {
        self.atomic_change()?;
        if self.faults.is_broken(path) { Err(io_error()) } else { Ok(()) }
    }

    /// Counts a sync. If the machine stops during it, the crash decides what becomes durable.
    pub fn sync(&mut self, path: &Path) -> io::Result<Outcome> {
        match self.change()? {
            Outcome::Stops => Err(io_error()),
            Outcome::Done if self.faults.sync_fails() || self.faults.is_broken(path) => {
                Ok(Outcome::Fails)
            }
            outcome => Ok(outcome),
        }
    }

    pub fn used(&self) -> u64 {
        let named = self.names.inodes();
        let files = self.files.iter().filter(|(inode, _)| named.contains(inode));
        files.map(|(_, file)| file.used() as u64).sum()
    }

    /// Whether the disk has room for a file that ends at `end`.
    pub fn has_room(&mut self, inode: Inode, end: u64) -> io::Result<bool> {
        if self.faults.space.is_none() {
            return Ok(true);
        }
        let content = self.content(inode)?;
        let grows = content.used_with(usize::try_from(end).unwrap_or(usize::MAX)) - content.used();
        // A write within the space that the file already has succeeds even on a full disk.
        Ok(grows == 0 || !self.faults.full_with(self.used() + grows as u64))
    }

    pub fn content(&mut self, inode: Inode) -> io::Result<&mut Content> {
        self.files.get_mut(&inode).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn file_at(&self, path: &Path) -> io::Result<Inode> {
        match self.names.get(path) {
            Some(Entry::File(inode)) => Ok(inode),
            Some(Entry::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Creates an empty file and returns its inode. Fails if the parent is missing, a fault is due or the disk is full.
    pub fn create(&mut self, path: &Path) -> io::Result<Inode> {
        self.names.check_parent(path)?;
        self.atomic_change_to(path)?;
        if self.faults.space.is_some_and(|space| self.used() >= space) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.last_inode += 1;
        let inode = self.last_inode;
        self.files.insert(inode, Content::default());
        self.names.apply(NameChange::Create(path.to_owned(), Entry::File(inode)));
        Ok(inode)
    }
}
