//! The errors of the quorum's files.

use std::io;
use std::path::{Path, PathBuf};

/// Why the files cannot be used. The message is for an administrator: what is wrong, where, and
/// what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    /// An I/O call failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Durable bytes have changed since they were written.
    #[error(
        "{}: damaged at position {position}: {reason}. Nothing was changed. Restore the directory \
         from a copy or another node",
        path.display()
    )]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// The byte position of the damage.
        position: u64,
        /// The check that failed.
        reason: String,
    },
}

impl FileError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> FileError {
        let path = path.to_owned();
        move |source| FileError::Io { path, source }
    }

    /// Converts to an I/O error. A full disk keeps its error kind, so that callers can recognize it
    /// with [`is_disk_full`].
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            FileError::Io { source, .. } if is_disk_full(&source) => source,
            error => io::Error::other(error),
        }
    }

    pub(crate) fn damaged(path: &Path, position: usize, reason: impl Into<String>) -> FileError {
        FileError::Damaged {
            path: path.to_owned(),
            position: u64::try_from(position).unwrap_or(u64::MAX),
            reason: reason.into(),
        }
    }
}

/// Whether a write failed only because the disk is full. Do not use it for syncs: after a failed
/// sync, it is unknown what is durable.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
