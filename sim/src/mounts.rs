//! The file system of a process: its host's disk, and a network volume that all hosts share.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use env::disk::{DirEntry, Disk, File, Lock, OpenMode, Space};
use env::sim::SimDisk;

use crate::history;
use crate::plan::{DATA_DIR, SHARED_DIR};
use crate::syncs::JournalFile;

pub(crate) const VOLUME_IS_DOWN: &str = "the shared volume is down";

#[derive(Debug, Default)]
pub(crate) struct SharedVolume {
    pub disk: SimDisk,
    pub is_down: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Mounts {
    pub own: SimDisk,
    pub shared: Arc<SharedVolume>,
}

impl Mounts {
    fn of(&self, path: &Path) -> io::Result<&SimDisk> {
        if !path.starts_with(SHARED_DIR) {
            return Ok(&self.own);
        }
        if self.own.stopped() || self.shared.is_down.load(Ordering::Relaxed) {
            return Err(io::Error::other(VOLUME_IS_DOWN));
        }
        Ok(&self.shared.disk)
    }
}

impl Disk for Mounts {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.of(path)?.open(path, mode)?;
        let is_journal =
            mode == OpenMode::Direct && path.starts_with(Path::new(DATA_DIR).join("journal"));
        Ok(if is_journal { Arc::new(JournalFile(file)) } else { file })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.sync_all(path)
    }

    fn watch(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.watch(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.of(from)?.rename(from, to)?;
        history::note_file(to);
        Ok(())
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.of(from)?.copy(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.remove_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.of(path)?.read_dir(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.of(path).is_ok_and(|disk| disk.exists(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.of(path)?.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.of(path)?.space(path)
    }

    fn handles_max(&self) -> usize {
        self.own.handles_max()
    }
}
