//! The quorum's files: log segments, the durable end of the log, what is committed, the vote, the
//! incarnation, and snapshots. The byte tables are in `docs/format/metadata.md`.
//!
//! All calls block. One dedicated thread ([`writer`]) writes the log and the vote. Snapshots are
//! written on a blocking thread of the runtime. Files are opened before the node serves requests.
//!
//! After a crash, everything that was acknowledged is still there. An append that was in progress
//! may be there in part and is truncated. Anything else that fails its checks is damage: the quorum
//! refuses to start and leaves the directory unchanged.

pub(crate) mod ahead;
pub(crate) mod bytes;
pub(crate) mod committed;
pub(crate) mod durable_end;
pub(crate) mod entry;
mod in_place;
pub(crate) mod incarnation;
pub(crate) mod log;
pub(crate) mod recovery;
pub(crate) mod segment;
pub(crate) mod snapshot;
pub(crate) mod vote;
pub(crate) mod writer;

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

    /// For whoever looks at the kind of the failure.
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            FileError::Io { source, .. } if writer::is_full(&source) => source,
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
