//! Files and directories.
//!
//! A crash may lose unsynced bytes, in part and in any order. A name that was created, renamed or
//! deleted is durable only after [`Disk::sync_dir`] on its directory. The simulated disk
//! ([`crate::sim::SimDisk`]) loses both as harshly as a real disk may.

pub(crate) mod system;
mod tree;

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Writes to a file opened with [`OpenMode::Direct`] must start and end at multiples of this, both
/// in the file and in memory.
pub const PAGE_BYTES: usize = 4096;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Opens a file for reading and writing, and creates it if missing.
    Create,
    /// Creates a file for reading and writing. Fails if it exists.
    CreateNew,
    /// Like `CreateNew`, for a file that only its owner may read.
    CreateSecret,
    /// Opens a file for writing whole pages, and creates it if missing. Writes bypass the page
    /// cache if the file system supports that. Meant for data that this process does not read
    /// again. Like all writes, they are durable only after a sync.
    Direct,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The name, without the path of the directory.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
}

/// The space on a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub total: u64,
    /// The space that this process may still use.
    pub available: u64,
}

/// An exclusive lock on a file, held until it is dropped.
pub type Lock = Box<dyn Send + Sync>;

/// A file system.
pub trait Disk: Send + Sync + Debug {
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Creates a directory and its missing parents. It may already exist.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Like [`Disk::create_dir_all`], for a directory that only its owner may enter. Its parents
    /// get the usual permissions, and an existing directory keeps its own.
    fn create_secret_dir(&self, path: &Path) -> io::Result<()> {
        self.create_dir_all(path)
    }
    /// Like [`Disk::create_dir_all`], for a private directory: only its owner and its group have
    /// permissions on it. An existing directory keeps its own.
    fn create_private_dir(&self, path: &Path) -> io::Result<()> {
        self.create_dir_all(path)
    }
    /// Removes the permissions of users other than the owner and the group.
    fn make_private(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Makes created, renamed and deleted names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes all earlier changes in the directory `path` and below it durable, and reports write
    /// errors. Needs a free descriptor, except on Linux 5.8 and later after
    /// [`Disk::watch_write_errors`].
    fn sync_all(&self, path: &Path) -> io::Result<()>;
    /// After this call, [`Disk::sync_all`] with the same path reports every failed write-back, even
    /// one that another caller's sync has already reported.
    fn watch_write_errors(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Renames a file or directory, atomically replacing an existing file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Copies a file to a new one. Shares the blocks if the file system supports that. The copy
    /// keeps the modification time and is not synced.
    fn copy(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Deletes a file. Open handles can still read it.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Deletes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory, sorted by name.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Whether the path exists.
    fn exists(&self, path: &Path) -> bool;
    /// Lets only the owner of a file read it.
    fn make_secret(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Gives `to` the owner of `from`, if this process may. So a node can still read a secret that
    /// root has replaced.
    fn copy_owner(&self, _from: &Path, _to: &Path) {}
    /// Locks a file against other processes, and creates it if missing. Does not wait:
    /// `ErrorKind::WouldBlock` means that another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Lock>;
    /// The space on the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// The number of files that may be kept open for a long time.
    fn open_files_max(&self) -> usize;
    /// The useful number of threads for work on many files. A disk for reproducible runs returns 1.
    fn threads_max(&self) -> usize {
        1
    }
}

/// An open file. Positions count bytes from the start of the file.
pub trait File: Send + Sync + Debug {
    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Reads up to `bytes.len()` bytes. Returns 0 at the end of the file.
    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize>;
    /// Reads only bytes that are in memory, so that it never waits for the disk. Fails with
    /// `ErrorKind::WouldBlock` if the first byte is not in memory. On file systems that cannot
    /// tell, this is the same as [`File::read_at`]. The first call also turns off the kernel's
    /// read-ahead for this handle.
    fn read_in_memory_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_at(bytes, position)
    }
    /// Asks the system to start reading part of the file into memory. This is only a hint.
    fn prefetch(&self, _position: u64, _len: u64) {}
    /// Asks the system to start writing the file, and to drop what is written from memory. This is
    /// only a hint.
    fn evict(&self) {}
    /// Like [`File::read_at`], but leaves nothing in the page cache that was not there before.
    /// Meant for large amounts of data that are read once. Reads with a page-aligned position,
    /// length and buffer take a fifth of the time of others.
    fn read_uncached(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_at(bytes, position)
    }
    /// Writes all parts one after the other, in a single system call if the kernel allows it.
    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()>;
    /// Makes the content durable, and the length if it is needed to read the content.
    fn sync_data(&self) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Reserves blocks without changing the length. Does nothing if the file system does not
    /// support it.
    fn allocate(&self, position: u64, len: u64) -> io::Result<()>;
    /// When the content was last changed, in milliseconds since the Unix epoch.
    fn modified_ms(&self) -> io::Result<i64>;
    /// When the file was created, in nanoseconds since 1970, if the file system knows. On Linux, no
    /// program can set this time, so it tells a file from a copy of it.
    fn created_ns(&self) -> Option<i128> {
        None
    }
    /// Sets the time that [`File::modified_ms`] returns, for a file that replaces an older one.
    fn set_modified_ms(&self, ms: i64) -> io::Result<()>;
    /// The file descriptor for `sendfile`, if there is one.
    fn fd(&self) -> Option<BorrowedFd<'_>>;
}

impl dyn File + '_ {
    /// Reads exactly `bytes.len()` bytes, or fails with `UnexpectedEof`.
    pub fn read_exact_at(&self, bytes: &mut [u8], position: u64) -> io::Result<()> {
        read_exact_with(bytes, position, |bytes, position| {
            self.read_at(bytes, position)
        })
    }

    /// Reads exactly `bytes.len()` bytes with [`File::read_uncached`], or fails with
    /// `UnexpectedEof`.
    pub fn read_exact_uncached(&self, bytes: &mut [u8], position: u64) -> io::Result<()> {
        read_exact_with(bytes, position, |bytes, position| {
            self.read_uncached(bytes, position)
        })
    }
}

/// Calls `read` until `bytes` is full, and retries after interruptions. Fails with `UnexpectedEof`
/// if the file ends first.
fn read_exact_with(
    mut bytes: &mut [u8],
    mut position: u64,
    read: impl Fn(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<()> {
    while !bytes.is_empty() {
        match read(bytes, position) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                bytes = &mut bytes[len..];
                position += len as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// A view of a file that reads only what is in memory. Reads that would have to wait for the disk
/// fail with `ErrorKind::WouldBlock`.
#[derive(Debug)]
pub struct CachedOnly<'a>(pub &'a dyn File);

impl File for CachedOnly<'_> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.0.read_in_memory_at(bytes, position)
    }
    fn read_in_memory_at(&self, bytes: &mut [u8], position: u64) -> io::Result<usize> {
        self.0.read_in_memory_at(bytes, position)
    }
    fn prefetch(&self, position: u64, len: u64) {
        self.0.prefetch(position, len);
    }
    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.0.write_all_at(parts, position)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.0.allocate(position, len)
    }
    fn modified_ms(&self) -> io::Result<i64> {
        self.0.modified_ms()
    }
    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.0.set_modified_ms(ms)
    }
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.fd()
    }
}

impl dyn Disk + '_ {
    /// Reads a whole file. Fails without allocating if it is longer than `bytes_max`.
    pub fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let len = file.len()?;
        if len > bytes_max {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!(
                    "{} has {len} bytes, but at most {bytes_max} were expected",
                    path.display()
                ),
            ));
        }

        let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Replaces a file atomically: after a crash it has either the old content or the new. Writes
    /// and syncs a temporary file, renames it, and syncs the directory. If the disk is full, the
    /// temporary file is deleted.
    pub fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace_with_mode(path, content, OpenMode::Create)
    }

    /// Like `replace`, for a file that only its owner may read.
    pub fn replace_secret(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace_with_mode(path, content, OpenMode::CreateSecret)
    }

    /// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the
    /// directory. The temporary file is opened with `mode`.
    fn replace_with_mode(&self, path: &Path, content: &[u8], mode: OpenMode) -> io::Result<()> {
        let temp_path = PathBuf::from(format!("{}.tmp", path.display()));
        // `CreateSecret` fails if the file exists, and a crash may have left one.
        if mode == OpenMode::CreateSecret && self.exists(&temp_path) {
            self.remove_file(&temp_path)?;
        }

        let file = self.open(&temp_path, mode)?;
        if mode == OpenMode::CreateSecret {
            // The node must still be able to read a secret that root has replaced.
            self.copy_owner(path, &temp_path);
        }
        file.set_len(0)?;
        if let Err(error) = file.write_all_at(&[IoSlice::new(content)], 0) {
            if error.kind() == io::ErrorKind::StorageFull {
                // Remove the temporary file, because it would occupy the last free space.
                let _ = self.remove_file(&temp_path);
            }
            return Err(error);
        }

        file.sync_data()?;
        self.rename(&temp_path, path)?;
        match path.parent() {
            Some(dir) => self.sync_dir(dir),
            None => Ok(()),
        }
    }
}
