//! A handle of a simulated file. It becomes invalid with the next crash.

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::names::Inode;
use super::stall::Stall;
use super::state::{ChangeOutcome, DiskState, io_error};
use crate::clock::Clock;
use crate::disk::{File, OpenMode, PAGE_BYTES};
use crate::sim::clock::SimClock;

#[derive(Debug)]
pub(super) struct SimFile {
    pub state: Arc<Mutex<DiskState>>,
    pub sync_stall: Arc<Stall>,
    pub read_stall: Arc<Stall>,
    pub generation: u64,
    pub inode: Inode,
    /// The path used to open the file.
    pub path: PathBuf,
    pub mode: OpenMode,
    pub clock: Arc<SimClock>,
}

impl SimFile {
    /// Runs `action` on the locked state of the simulated disk. Fails if the file was opened before
    /// the last simulated crash.
    fn with_state<T>(&self, action: impl FnOnce(&mut DiskState) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the file was opened before the crash"));
        }
        action(&mut state)
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.mode {
            OpenMode::Read => Err(io::ErrorKind::PermissionDenied.into()),
            _ => Ok(()),
        }
    }

    /// Rejects a direct write that is not aligned to pages, as most real file systems do.
    fn check_alignment(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let is_aligned = |part: &IoSlice<'_>| {
            part.as_ptr().align_offset(PAGE_BYTES) == 0 && part.len().is_multiple_of(PAGE_BYTES)
        };
        let all_aligned =
            position.is_multiple_of(PAGE_BYTES as u64) && parts.iter().all(is_aligned);
        match self.mode {
            OpenMode::Direct if !all_aligned => Err(io::ErrorKind::InvalidInput.into()),
            _ => Ok(()),
        }
    }
}

impl File for SimFile {
    fn len(&self) -> io::Result<u64> {
        self.with_state(|state| Ok(state.content(self.inode)?.len() as u64))
    }

    /// Reads from the simulated file. A test can shorten the read. If it misses the simulated page
    /// cache, a test can also delay it or fail it.
    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        // A file opened for direct I/O is meant only for writing.
        if self.mode == OpenMode::Direct {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let len = bytes.len();
        let misses_cache =
            |state: &mut DiskState| Ok(state.content(self.inode)?.cached_len(position, len) < len);
        if self.with_state(misses_cache)? {
            self.read_stall.wait(&self.path);
        }

        self.with_state(|state| {
            if misses_cache(state)? && state.faults.reads_fail {
                return Err(io_error());
            }
            let read_max = state.faults.read_bytes_max.unwrap_or(usize::MAX);
            let bytes = bytes.get_mut(..len.min(read_max)).unwrap_or_default();
            let content = state.content(self.inode)?;
            content.mark_cached(position, bytes.len());
            Ok(content.read(bytes, position))
        })
    }

    /// Reads only what is in the simulated page cache. Fails with `WouldBlock` if the first byte is
    /// not there.
    fn read_in_memory_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.with_state(|state| {
            let read_max = state.faults.read_bytes_max.unwrap_or(usize::MAX);
            let content = state.content(self.inode)?;
            let cached_len = content.cached_len(position, bytes.len());
            if cached_len == 0 && !bytes.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let bytes = bytes
                .get_mut(..cached_len.min(read_max))
                .unwrap_or_default();
            Ok(content.read(bytes, position))
        })
    }

    fn prefetch(&self, _position: u64, _len: u64) {}

    /// Writes to the simulated file. If a test has injected a fault, or the disk is full, only the
    /// first half is written and the call fails.
    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.check_writable()?;
        self.check_alignment(parts, position)?;
        let mut bytes: Vec<u8> = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            bytes.extend_from_slice(part);
        }

        self.with_state(|state| {
            let fails = state.begin_change()? != ChangeOutcome::Done
                || state.faults.write_fails()
                || state.faults.is_broken(&self.path);
            let is_full = !state.has_space_for(self.inode, position + bytes.len() as u64)?;
            if fails || is_full {
                bytes.truncate(bytes.len() / 2);
            }

            let content = state.content(self.inode)?;
            content.write(position, bytes);
            content.modified_ms = self.clock.wall_ms();
            match (is_full, fails) {
                (true, _) => Err(io::ErrorKind::StorageFull.into()),
                (false, true) => Err(io_error()),
                (false, false) => Ok(()),
            }
        })
    }

    /// Makes the writes from before this call durable. A test can delay the sync, fail it, or make
    /// it report success without any effect.
    fn sync_data(&self) -> io::Result<()> {
        let change_count =
            self.with_state(|state| Ok(state.content(self.inode)?.change_count()))?;
        self.sync_stall.wait(&self.path);
        self.with_state(|state| {
            let is_skipped = state
                .skipped_syncs
                .is_some_and(|skipped_syncs| skipped_syncs.applies_to_file(&self.path));
            if state.begin_sync(&self.path)? == ChangeOutcome::Fails {
                // As on Linux, data whose write-back has failed never becomes durable.
                state.content(self.inode)?.forget_unsynced(change_count);
                return Err(io_error());
            }
            if !is_skipped {
                state.content(self.inode)?.sync(change_count);
            }
            Ok(())
        })
    }

    /// Truncates or extends the simulated file, unless a test has injected a fault for this change.
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            state.begin_atomic_change_at(&self.path)?;
            let content = state.content(self.inode)?;
            content.set_len(usize::try_from(len).map_err(io::Error::other)?);
            content.modified_ms = self.clock.wall_ms();
            Ok(())
        })
    }

    /// Reserves space on the simulated disk without changing the file's length, like `fallocate`.
    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            let end = position + len;
            if !state.has_space_for(self.inode, end)? {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state
                .content(self.inode)?
                .allocate(usize::try_from(end).map_err(io::Error::other)?);
            Ok(())
        })
    }

    fn modified_ms(&self) -> io::Result<i64> {
        self.with_state(|state| Ok(state.content(self.inode)?.modified_ms))
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            state.content(self.inode)?.modified_ms = ms;
            Ok(())
        })
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
