//! The file system of a process: its host's disk, and a network volume that all hosts share.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use env::disk::{DirEntry, Disk, DiskSpace, File, Lock, OpenMode};
use env::sim::SimDisk;

use crate::history;
use crate::journal_file::JournalFile;
use crate::plan::{DATA_DIR, SHARED_DIR};

pub(crate) const VOLUME_IS_DOWN: &str = "the shared volume is down";

#[derive(Debug, Default)]
pub(crate) struct SharedVolume {
    pub disk: SimDisk,
    pub is_down: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Mounts {
    pub local: SimDisk,
    pub shared: Arc<SharedVolume>,
}

impl Mounts {
    /// The disk that stores `path`. Fails for a path on the shared volume while that is down, or
    /// while this host has no power.
    fn disk_for(&self, path: &Path) -> io::Result<&SimDisk> {
        if !path.starts_with(SHARED_DIR) {
            return Ok(&self.local);
        }
        if self.local.stopped() || self.shared.is_down.load(Ordering::Relaxed) {
            return Err(io::Error::other(VOLUME_IS_DOWN));
        }
        Ok(&self.shared.disk)
    }
}

impl Disk for Mounts {
    /// Opens a file. A file of the broker's write-ahead journal is wrapped, so that the simulation
    /// can slow its syncs.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.disk_for(path)?.open(path, mode)?;
        let is_journal =
            mode == OpenMode::Direct && path.starts_with(Path::new(DATA_DIR).join("journal"));
        Ok(if is_journal {
            Arc::new(JournalFile(file))
        } else {
            file
        })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path)?.create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path)?.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path)?.sync_all(path)
    }

    fn watch_write_errors(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path)?.watch_write_errors(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_for(from)?.rename(from, to)?;
        history::record_rename(to);
        Ok(())
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_for(from)?.copy(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path)?.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk_for(path)?.remove_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk_for(path)?.read_dir(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk_for(path).is_ok_and(|disk| disk.exists(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.disk_for(path)?.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk_for(path)?.space(path)
    }

    fn open_files_max(&self) -> usize {
        self.local.open_files_max()
    }
}
