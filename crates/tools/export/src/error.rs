//! Why an export stops. Each message says what to do.

use std::io;
use std::path::{Path, PathBuf};

use client::{ClientError, TopicPartition};

/// Why a schema could not be looked up.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct RegistryError {
    /// The cause.
    pub message: String,
    /// Whether a later attempt can succeed.
    pub is_retriable: bool,
}

/// Why an export has stopped. The complete files are valid in every case.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum ExportError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("a schema cannot be looked up: {0}; --raw exports the bytes without decoding them")]
    Registry(#[from] RegistryError),
    #[error("{}: {source}; {}", path.display(), disk_advice(source))]
    Disk { path: PathBuf, source: io::Error },
    #[error("another export writes to {}; stop it, or name another directory with --to", .0.display())]
    Locked(PathBuf),
    #[error("{} holds {found} files; give --format {found}, or name another directory with --to", dir.display())]
    FormatMismatch { dir: PathBuf, found: &'static str },
    #[error("{} is not a whole file of an export: {reason}; move it away, and run the command again", path.display())]
    ForeignFile { path: PathBuf, reason: String },
    #[error(
        "{} holds the records of another topic with this name, which was deleted or is in another cluster; move that \
         directory away, or name another with --to", .0.display()
    )]
    TopicIdMismatch(PathBuf),
    #[error(
        "{place} starts at offset {start}, but the export continues at {next}: the records between were deleted. Give \
         --skip-missing to accept the gap, and export more often or raise retention.ms"
    )]
    RecordsExpired {
        place: TopicPartition,
        next: i64,
        start: i64,
    },
    #[error(
        "the log of {place} was cut at offset {offset} or before, but the export had read up to {next}. {}",
        truncation_advice(names, dir)
    )]
    LogTruncated {
        place: TopicPartition,
        next: i64,
        offset: i64,
        dir: PathBuf,
        names: Vec<String>,
    },
    #[error("{place} gives no records at offset {next}; 'walser cluster status' may show why")]
    Stuck { place: TopicPartition, next: i64 },
}

/// Tells the operator which files to move out of `dir` after a log truncation. `names` are the
/// files with records that the log has lost. Four or more are summarized.
///
/// A name that starts with `_` is a bookmark: an empty file that only stores the export's position.
fn truncation_advice(names: &[String], dir: &Path) -> String {
    let file_list = match names {
        [] => return "No file has records beyond the cut, so run the command again".to_owned(),
        [first, _, _, _, ..] => {
            let bookmark = names.last().filter(|name| name.starts_with('_'));
            let bookmark = bookmark
                .map(|name| format!(", and {name}"))
                .unwrap_or_default();
            format!("{first} and all later files of records{bookmark}")
        }
        few_names => few_names.join(" and "),
    };
    format!(
        "Move {file_list} out of {}, and run the command again",
        dir.display()
    )
}

fn disk_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "make room, and run the command again: it continues after the last complete file"
        }
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
            "--to has to name a directory"
        }
        _ => "the next run continues after the last complete file",
    }
}

impl ExportError {
    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            // The cluster has responded before. A node that is starting closes connections, and its
            // DNS name may be gone for a while.
            ExportError::Client(ClientError::NotKafka { .. } | ClientError::Resolve { .. }) => true,
            ExportError::Client(error) => error.is_retriable(),
            ExportError::Registry(error) => error.is_retriable,
            _ => false,
        }
    }
}

/// Returns a function that wraps an I/O error with the path of the failed operation.
pub(crate) fn disk_error(path: &Path) -> impl FnOnce(io::Error) -> ExportError {
    move |source| ExportError::Disk {
        path: path.to_owned(),
        source,
    }
}
