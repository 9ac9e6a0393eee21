//! A disk in memory that forgets unsynced data.
//!
//! Every file has its current content, its durable content, and the unsynced changes between the
//! two. The same holds for names: a created, renamed or deleted name is durable only after its
//! directory has been synced. [`SimDisk::crash`] decides separately about each change. A file may
//! keep its name and lose its content, keep a later write and lose an earlier one, or keep only
//! some sectors of a write. A rename happens completely or not at all.
//!
//! A sync makes durable what had been written when it started. Anything written during the sync is
//! left to the next one; see [`SimDisk::stall_sync`].
//!
//! A crash invalidates the handles, locks and processes from before it. Tests request faults in
//! advance: see [`SimDisk::fail_write`], [`SimDisk::stop_at`] and the other methods in `inject.rs`,
//! and [`SimDisk::skip_syncs`] for syncs that do nothing. Nothing is random except with the seed of
//! [`CrashLoss::Random`].
//!
//! This disk is stricter than real file systems, where syncing a file usually makes its name
//! durable too. Code that works here does not depend on that.

mod content;
mod crash_random;
mod faults;
mod file;
mod inject;
mod names;
mod stall;
mod state;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

pub use self::content::SECTOR_BYTES;
use self::crash_random::CrashRandom;
use self::faults::InjectedFaults;
pub use self::faults::SkippedSyncs;
use self::file::SimFile;
use self::names::{Entry, Inode, NameChange};
use self::stall::Stall;
pub use self::stall::StallCallback;
use self::state::{ChangeOutcome, DiskState, io_error};
use super::clock::SimClock;
use crate::disk::{DirEntry, Disk, DiskSpace, File, Lock, OpenMode};

/// How much unsynced data a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashLoss {
    /// All of it.
    Everything,
    /// Some of it, as determined by the seed: writes may be kept, torn or lost, and so may changes
    /// of names.
    Random(u64),
    /// None of it. Only the process dies, and the kernel keeps running.
    Nothing,
}

/// The kernel's error for a process that has reached its limit on open files.
const EMFILE: i32 = 24;

/// The size of the disk, unless a test limits it.
const SPACE_BYTES: u64 = 1 << 40;

/// A disk in memory.
#[derive(Debug, Default)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    sync_stall: Arc<Stall>,
    read_stall: Arc<Stall>,
    /// The generation of the process that uses this disk, and dies with it. `None` is the test
    /// itself, which outlives crashes.
    process_generation: Option<u64>,
    /// The clock for modification times of files.
    clock: Arc<SimClock>,
}

impl SimDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    /// Creates an empty disk whose modification times come from this clock.
    #[must_use]
    pub fn with_clock(clock: Arc<SimClock>) -> SimDisk {
        SimDisk {
            clock,
            ..SimDisk::default()
        }
    }

    /// Returns a handle of this simulated disk for a newly started process. The handle remembers
    /// the disk's generation, which each simulated crash increments. So after the next crash, a
    /// leftover thread of that process can no longer use the disk.
    #[must_use]
    pub fn for_new_process(&self) -> SimDisk {
        let process_generation = Some(self.state.lock().generation);
        let sync_stall = self.sync_stall.clone();
        let read_stall = self.read_stall.clone();
        let clock = self.clock.clone();
        SimDisk {
            state: self.state.clone(),
            sync_stall,
            read_stall,
            process_generation,
            clock,
        }
    }

    /// Fails with `EMFILE` if the limit on open files that a test has set is exceeded.
    fn check_open_file_limit(&self, state: &DiskState) -> io::Result<()> {
        // Each open file holds a reference to the state, and hardly anything else does. So the
        // reference count estimates the open files.
        match state.faults.open_files_max {
            // The test sets the limit for long-lived files. As on the real disk, that is three
            // fifths of the kernel's limit, which applies here.
            Some(long_lived_max) if Arc::strong_count(&self.state) > long_lived_max / 3 * 5 => {
                Err(io::Error::from_raw_os_error(EMFILE))
            }
            _ => Ok(()),
        }
    }

    /// Locks the state of the simulated disk. Fails if the process that uses this handle has died
    /// in a simulated crash, which starts a new generation.
    fn lock_if_alive(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.state.lock();
        match self.process_generation {
            Some(generation) if generation != state.generation => {
                Err(io::Error::other("the process died in a crash"))
            }
            _ => Ok(state),
        }
    }

    /// Simulates a power loss or the death of the process. Whatever `loss` leaves is durable
    /// afterwards, except with [`CrashLoss::Nothing`], where unsynced data stays unsynced. Handles
    /// and locks become invalid, and injected faults that are still pending are dropped.
    pub fn crash(&self, loss: CrashLoss) {
        let mut state = self.state.lock();
        state.generation += 1;
        state.locks.clear();
        state.watched_dirs.clear();
        state.faults = InjectedFaults::default();

        let mut rng = match loss {
            CrashLoss::Nothing => return,
            CrashLoss::Everything => None,
            CrashLoss::Random(seed) => Some(CrashRandom(seed)),
        };
        for file in state.files.values_mut() {
            file.crash(rng.as_mut());
        }

        state.namespace.crash(rng.as_mut());
        // A file without a directory entry does not survive.
        let linked_inodes = state.namespace.inodes();
        state.files.retain(|inode, _| linked_inodes.contains(inode));
    }

    /// The number of changes requested so far: writes, syncs and changes of names.
    #[must_use]
    pub fn change_count(&self) -> u64 {
        self.state.lock().change_count
    }

    /// Copies the complete simulated disk, without the injected faults that are still pending.
    #[must_use]
    pub fn duplicate(&self) -> SimDisk {
        let state = self.state.lock();
        let copy = DiskState {
            last_inode: state.last_inode,
            files: state.files.clone(),
            namespace: state.namespace.clone(),
            skipped_syncs: state.skipped_syncs,
            ..DiskState::default()
        };
        let clock = self.clock.clone();
        SimDisk {
            state: Arc::new(Mutex::new(copy)),
            clock,
            ..SimDisk::default()
        }
    }
}

struct SimLock {
    state: Arc<Mutex<DiskState>>,
    generation: u64,
    path: PathBuf,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        // A simulated crash has already released the lock, and a new process may hold it now.
        if state.generation == self.generation {
            state.locks.remove(&self.path);
        }
    }
}

impl Disk for SimDisk {
    /// Opens or creates a file on the simulated disk, as `mode` says. The handle is valid until the
    /// next simulated crash.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.lock_if_alive()?;
        self.check_open_file_limit(&state)?;
        let existing = state.file_at(path);
        let is_missing = matches!(&existing, Err(error) if error.kind() == io::ErrorKind::NotFound);
        let inode = match mode {
            OpenMode::Read | OpenMode::Write => existing?,
            OpenMode::Create | OpenMode::Direct if is_missing => state.create_file(path)?,
            OpenMode::Create | OpenMode::Direct => existing?,
            OpenMode::CreateNew | OpenMode::CreateSecret if is_missing => {
                state.create_file(path)?
            }
            OpenMode::CreateNew | OpenMode::CreateSecret => {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
        };

        Ok(Arc::new(SimFile {
            state: self.state.clone(),
            sync_stall: self.sync_stall.clone(),
            read_stall: self.read_stall.clone(),
            generation: state.generation,
            inode,
            path: path.to_owned(),
            mode,
            clock: self.clock.clone(),
        }))
    }

    /// Creates a directory and its missing parents on the simulated disk. Each creation counts as
    /// one change, at which a test can inject a fault.
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        let mut missing: Vec<PathBuf> = Vec::new();
        for dir in path.ancestors() {
            match state.namespace.get(dir) {
                Some(Entry::Dir) => break,
                Some(Entry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None if dir.parent().is_none() => break,
                None => missing.push(dir.to_owned()),
            }
        }

        for dir in missing.into_iter().rev() {
            state.begin_atomic_change_at(&dir)?;
            state.namespace.apply(NameChange::Create(dir, Entry::Dir));
        }
        Ok(())
    }

    /// Makes the entries of a directory durable on the simulated disk. A test can delay this sync,
    /// fail it, or make it report success without any effect.
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let state = self.lock_if_alive()?;
        self.check_open_file_limit(&state)?;
        // The sync covers only the changes from before it began. The lock is released during a
        // delay, so that the test can make more.
        let change_count = state.namespace.change_count();
        drop(state);
        self.sync_stall.wait(path);

        let mut state = self.lock_if_alive()?;
        state.namespace.check_dir(path)?;
        if state.begin_sync(path)? == ChangeOutcome::Fails {
            return Err(io_error());
        }
        if state.skipped_syncs != Some(SkippedSyncs::Directories) {
            state.namespace.sync(path, change_count);
        }
        Ok(())
    }

    fn watch_write_errors(&self, path: &Path) -> io::Result<()> {
        self.lock_if_alive()?.watched_dirs.insert(path.to_owned());
        Ok(())
    }

    /// Makes all files and directory entries durable on the simulated disk, as far as they were
    /// written before the call. A test can delay this sync, fail it, or make it skip the
    /// directories.
    fn sync_all(&self, path: &Path) -> io::Result<()> {
        let (name_change_count, file_change_counts) = {
            let state = self.lock_if_alive()?;
            // A watched directory already has an open descriptor.
            if !state.watched_dirs.contains(path) {
                self.check_open_file_limit(&state)?;
            }
            let file_change_counts = state
                .files
                .iter()
                .map(|(inode, content)| (*inode, content.change_count()));
            (
                state.namespace.change_count(),
                file_change_counts.collect::<BTreeMap<Inode, u64>>(),
            )
        };

        self.sync_stall.wait(path);
        let mut state = self.lock_if_alive()?;
        if state.faults.is_broken(path) {
            return Err(io_error());
        }

        let fails = state.begin_sync(path)? == ChangeOutcome::Fails;
        for (inode, content) in &mut state.files {
            let change_count = file_change_counts.get(inode).copied().unwrap_or(0);
            // As on Linux, data whose write-back has failed never becomes durable.
            if fails {
                content.forget_unsynced(change_count);
            } else {
                content.sync(change_count);
            }
        }

        if fails {
            return Err(io_error());
        }
        if state.skipped_syncs != Some(SkippedSyncs::Directories) {
            state.namespace.sync_all(name_change_count);
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        if state.namespace.get(from).is_none() {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.namespace.check_parent(to)?;
        // This counts the change, and fails it if a test has injected a fault.
        state.begin_atomic_change_at(from)?;
        state
            .namespace
            .apply(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        let bytes = (self as &dyn Disk).read(from, u64::MAX)?;
        let copy = self.open(to, OpenMode::CreateNew)?;
        copy.write_all_at(&[IoSlice::new(&bytes)], 0)?;
        copy.set_modified_ms(self.open(from, OpenMode::Read)?.modified_ms()?)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        state.file_at(path)?;
        state.begin_atomic_change_at(path)?;
        state.namespace.apply(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        state.namespace.check_dir(path)?;
        state.begin_atomic_change_at(path)?;
        state.namespace.apply(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.lock_if_alive()?;
        state.namespace.check_dir(path)?;
        Ok(state.namespace.children(path))
    }

    fn exists(&self, path: &Path) -> bool {
        let Ok(state) = self.lock_if_alive() else {
            return false;
        };
        path.parent().is_none() || state.namespace.get(path).is_some()
    }

    /// Takes an exclusive lock on a simulated file, which is created if missing. Fails with
    /// `WouldBlock` if it is locked already. A simulated crash releases the lock.
    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let mut state = self.lock_if_alive()?;
        if state.file_at(path).is_err() {
            state.create_file(path)?;
        }
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        Ok(Box::new(SimLock {
            state: self.state.clone(),
            generation: state.generation,
            path: path.to_owned(),
        }))
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let state = self.lock_if_alive()?;
        let total = state.faults.capacity_bytes.unwrap_or(SPACE_BYTES);
        Ok(DiskSpace {
            total,
            available: total.saturating_sub(state.used_bytes()),
        })
    }

    fn open_files_max(&self) -> usize {
        self.state
            .lock()
            .faults
            .open_files_max
            .unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests;
