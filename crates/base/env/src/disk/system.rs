//! The files and directories of the operating system.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::tree::SyncedTree;
use super::{DirEntry, Disk, DiskSpace, File, Lock, OpenMode, PAGE_BYTES};
use crate::os;

/// The mode of an ordinary file, before the umask applies. No umask lets other users change it.
const FILE_MODE: u32 = 0o664;

/// The mode of an ordinary directory, before the umask applies.
const DIR_MODE: u32 = 0o775;

/// The mode of a file with secrets.
const SECRET_FILE_MODE: u32 = 0o600;

/// The mode of a directory with secrets.
const SECRET_DIR_MODE: u32 = 0o700;

/// The mode of a private directory, before the umask applies.
const PRIVATE_DIR_MODE: u32 = 0o770;

/// The bits of a mode that apply to users other than the owner and the group.
const OTHER_USERS_BITS: u32 = 0o007;

/// Our own limit on open files if the system sets none.
const OPEN_FILES_MAX: usize = 200_000;

/// More threads than this only wait for each other in the file system.
const THREADS_MAX: usize = 4;

/// The file systems of the operating system.
#[derive(Debug, Default)]
pub struct SystemDisk {
    /// Directories kept open for `sync_all`. The kernel reports a failed write-back once to every
    /// descriptor that was open before it. A descriptor opened later sees it only if nobody else
    /// has.
    watched_dirs: Mutex<BTreeMap<PathBuf, Arc<WatchedDir>>>,
}

/// A directory that is synced with all that is below it.
#[derive(Debug)]
struct WatchedDir {
    dir: std::fs::File,
    synced: Mutex<SyncedTree>,
}

impl WatchedDir {
    fn new(dir: std::fs::File) -> Arc<WatchedDir> {
        Arc::new(WatchedDir {
            dir,
            synced: Mutex::default(),
        })
    }
}

#[derive(Debug)]
struct SystemFile {
    file: std::fs::File,
    /// The file system cannot say what is in memory. It is a tmpfs, which keeps everything there,
    /// or an old file system.
    cached_reads_unsupported: AtomicBool,
    /// Writes bypass the page cache.
    uses_direct_io: AtomicBool,
    /// The kernel reads ahead after each read.
    reads_ahead: AtomicBool,
}

impl SystemFile {
    fn disable_read_ahead(&self) {
        if self.reads_ahead.load(Ordering::Relaxed) {
            self.reads_ahead.store(false, Ordering::Relaxed);
            os::disable_read_ahead(&self.file);
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "env may call the operating system"
)]
impl Disk for SystemDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::Write => options.write(true),
            OpenMode::Create | OpenMode::Direct => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
            OpenMode::CreateSecret => options.write(true).create_new(true).mode(SECRET_FILE_MODE),
        };

        let file = options.open(path)?;
        // A file system without direct I/O fails here or at the first write. Writes then use the
        // page cache.
        let direct = mode == OpenMode::Direct && os::enable_direct_io(&file).is_ok();
        Ok(Arc::new(SystemFile {
            file,
            cached_reads_unsupported: AtomicBool::new(false),
            uses_direct_io: AtomicBool::new(direct),
            reads_ahead: AtomicBool::new(true),
        }))
    }

    fn make_secret(&self, path: &Path) -> io::Result<()> {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(SECRET_FILE_MODE))
    }

    fn copy_owner(&self, from: &Path, to: &Path) {
        use std::os::unix::fs::{MetadataExt, lchown};

        if let Ok(metadata) = std::fs::symlink_metadata(from) {
            // Only root may give a file away.
            let _ = lchown(to, Some(metadata.uid()), Some(metadata.gid()));
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(DIR_MODE)
            .create(path)
    }

    fn create_secret_dir(&self, path: &Path) -> io::Result<()> {
        if let Some(parent) = path.parent() {
            self.create_dir_all(parent)?;
        }
        // With `recursive`, an existing directory is no error.
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(SECRET_DIR_MODE)
            .create(path)
    }

    fn create_private_dir(&self, path: &Path) -> io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(PRIVATE_DIR_MODE)
            .create(path)
    }

    fn make_private(&self, path: &Path) -> io::Result<()> {
        let mode = std::fs::metadata(path)?.permissions().mode();
        if mode & OTHER_USERS_BITS == 0 {
            return Ok(());
        }
        std::fs::set_permissions(
            path,
            std::fs::Permissions::from_mode(mode & !OTHER_USERS_BITS),
        )
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        std::fs::File::open(path)?.sync_all()
    }

    /// Makes all changes in the directory `path` and below it durable. Uses `syncfs`, and then also
    /// syncs file by file if this kernel's `syncfs` does not report write errors.
    fn sync_all(&self, path: &Path) -> io::Result<()> {
        // A descriptor that was opened earlier also sees write errors that the kernel has already
        // reported to others.
        let already_open = self.watched_dirs.lock().get(path).cloned();
        let watched_dir = match already_open {
            Some(watched_dir) => watched_dir,
            None => WatchedDir::new(std::fs::File::open(path)?),
        };

        // Even where it hides errors, this writes the files much faster than one sync after
        // another.
        os::sync_file_system(&watched_dir.dir)?;
        if os::file_system_sync_reports_errors() {
            return Ok(());
        }
        watched_dir.synced.lock().sync(&watched_dir.dir, path)
    }

    fn watch_write_errors(&self, path: &Path) -> io::Result<()> {
        // Fill the cache of this check now. Its first call opens a file, which may be impossible
        // when the result is needed.
        os::file_system_sync_reports_errors();
        let watched_dir = WatchedDir::new(std::fs::File::open(path)?);
        self.watched_dirs
            .lock()
            .insert(path.to_owned(), watched_dir);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::copy(from, to)?;
        let modified = std::fs::metadata(from)?.modified()?;
        // The copy may be read-only like the original, but its owner can still set the time.
        std::fs::File::open(to)?.set_modified(modified)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir: entry.file_type()?.is_dir(),
            });
        }
        entries.sort();
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    /// Takes an exclusive lock on a file, which is created if missing. Fails with `WouldBlock` if
    /// another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let file = std::fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(std::fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(std::fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            available: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn open_files_max(&self) -> usize {
        // Use three fifths of the process's limit. The rest is for connections and for files that
        // are open only briefly.
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let limit = limit
            .and_then(|limit| usize::try_from(limit).ok())
            .unwrap_or(OPEN_FILES_MAX);
        limit.min(OPEN_FILES_MAX) / 5 * 3
    }

    fn threads_max(&self) -> usize {
        std::thread::available_parallelism()
            .map_or(1, usize::from)
            .min(THREADS_MAX)
    }
}

impl File for SystemFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        std::os::unix::fs::FileExt::read_at(&self.file, bytes, position)
    }

    /// Reads only from the page cache, and fails with `WouldBlock` instead of waiting for the disk.
    /// Falls back to an ordinary read on file systems that do not support this.
    fn read_in_memory_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        if self.cached_reads_unsupported.load(Ordering::Relaxed) {
            return self.read_at(bytes, position);
        }
        // With read-ahead, looking for a missing page would make the kernel start reading
        // megabytes, which costs this thread milliseconds.
        self.disable_read_ahead();
        match os::read_cached(&self.file, bytes, position) {
            Ok(len) => Ok(len),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                self.cached_reads_unsupported.store(true, Ordering::Relaxed);
                self.read_at(bytes, position)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn prefetch(&self, position: u64, len: u64) {
        os::prefetch(&self.file, position, len);
    }

    fn evict(&self) {
        os::evict(&self.file, 0, 0);
    }

    /// Reads without leaving new pages in the page cache. Uses direct I/O if the read is
    /// page-aligned, and otherwise evicts what it has read from the disk.
    fn read_uncached(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        if is_page_aligned(bytes, position)
            && let Ok(direct_file) = os::reopen_direct(&self.file)
            && let Ok(len) = std::os::unix::fs::FileExt::read_at(&direct_file, bytes, position)
        {
            return Ok(len);
        }

        // Take what is in the page cache from there, and leave it for other readers.
        match os::read_cached(&self.file, bytes, position) {
            Ok(len) if len > 0 => return Ok(len),
            // Not in memory, at the end of the file, or unsupported by the file system.
            Ok(_) | Err(_) => {}
        }

        // Pages that were read ahead would be left in the page cache.
        self.disable_read_ahead();
        let len = self.read_at(bytes, position)?;
        os::evict(&self.file, position, len as u64);
        Ok(len)
    }

    /// Writes all `parts` at `position`, and retries after short writes. Falls back to buffered
    /// writes if the file system rejects direct I/O.
    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let total: usize = parts.iter().map(|part| part.len()).sum();
        let mut written = 0;
        while written < total {
            // Read this before the call: another thread may turn direct writes off while this one's
            // write is rejected.
            let is_direct = self.uses_direct_io.load(Ordering::Acquire);
            // The first call takes all parts as they are. After a short write, the rest is sliced
            // again.
            let result = if written == 0 {
                rustix::io::pwritev(&self.file, parts, position)
            } else {
                let rest = skip_bytes(parts, written);
                rustix::io::pwritev(&self.file, &rest, position + written as u64)
            };
            match result {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => written += len,
                Err(Errno::INTR) => {}
                // The file system does not support direct writes, or needs larger pages.
                Err(error) if is_direct && is_direct_io_unsupported(error) => {
                    os::disable_direct_io(&self.file)?;
                    self.uses_direct_io.store(false, Ordering::Release);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let _stopwatch = crate::timings::FSYNC_TIMINGS.begin();
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        os::allocate(&self.file, position, len)
    }

    fn modified_ms(&self) -> io::Result<i64> {
        let since_1970 = self.file.metadata()?.modified()?.duration_since(UNIX_EPOCH);
        // A file from before 1970 has a clock that was wrong.
        Ok(i64::try_from(since_1970.unwrap_or_default().as_millis()).unwrap_or(i64::MAX))
    }

    fn created_ns(&self) -> Option<i128> {
        os::created_ns(&self.file)
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        let since_1970 = Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        self.file.set_modified(UNIX_EPOCH + since_1970)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

/// Whether this error means that the file system does not support direct writes, or not in pages as
/// small as ours. The same write then goes through the page cache. Disk errors are none of these.
fn is_direct_io_unsupported(error: Errno) -> bool {
    [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOSYS].contains(&error)
}

/// Whether the buffer and its position in the file are page-aligned.
fn is_page_aligned(bytes: &[u8], position: u64) -> bool {
    position.is_multiple_of(PAGE_BYTES as u64)
        && bytes.len().is_multiple_of(PAGE_BYTES)
        && bytes.as_ptr().addr().is_multiple_of(PAGE_BYTES)
}

/// The rest of `parts` after the first `skip` bytes.
fn skip_bytes<'a>(parts: &'a [IoSlice<'a>], mut skip: usize) -> Vec<IoSlice<'a>> {
    let mut rest = Vec::with_capacity(parts.len());
    for part in parts {
        if skip >= part.len() {
            skip -= part.len();
        } else {
            rest.push(IoSlice::new(&part[skip..]));
            skip = 0;
        }
    }
    rest
}

#[cfg(test)]
mod tests;
