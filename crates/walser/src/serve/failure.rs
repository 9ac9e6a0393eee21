//! Why a broker does not start.

use std::io;
use std::path::PathBuf;

use broker::config::Listener;
use log::LogDirError;
use metadata::QuorumError;

/// Why a broker did not start.
#[derive(Debug)]
pub enum StartError {
    /// Another process listens on the address.
    AddressTaken {
        /// The address.
        address: String,
    },
    /// The data directory cannot be used.
    DataDir {
        /// Its path.
        path: PathBuf,
        /// Why, and what to do.
        reason: String,
    },
    /// The data directory does not fit the cluster. The text names it.
    Halted(String),
    /// A setting does not fit the data directory or the machine.
    Settings(String),
    /// The operating system refused something that the broker needs.
    System(String),
}

impl std::fmt::Display for StartError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StartError::AddressTaken { address } => {
                write!(f, "another process listens on {address}")
            }
            StartError::DataDir { path, reason } => write!(f, "{}: {reason}", path.display()),
            StartError::Halted(text) | StartError::Settings(text) | StartError::System(text) => {
                f.write_str(text)
            }
        }
    }
}

impl std::error::Error for StartError {}

pub(super) fn listen_error(listener: &Listener, error: &io::Error) -> StartError {
    match error.kind() {
        io::ErrorKind::AddrInUse => StartError::AddressTaken {
            address: listener.host_and_port(),
        },
        _ => StartError::Settings(format!("cannot listen on {listener}: {error}")),
    }
}

/// Converts the broker's startup error into one that tells the operator what to do. `path` is the
/// data directory to name if the error names none.
pub(super) fn convert_start_error(path: PathBuf, error: broker::StartError) -> StartError {
    match error {
        broker::StartError::LogDir(error) => convert_log_dir_error(path, error),
        broker::StartError::Quorum(QuorumError::Halted { reason }) => StartError::Halted(reason),
        broker::StartError::Quorum(error) => StartError::DataDir {
            path,
            reason: error.to_string(),
        },
        broker::StartError::SameLogDir { first, second } => StartError::DataDir {
            path: second,
            reason: format!(
                "is the same log directory as {}, or a copy of it; name each once in log.dirs, and \
                 no copies",
                first.display()
            ),
        },
        broker::StartError::MetadataMissing { metadata, other } => StartError::DataDir {
            path: metadata,
            reason: format!(
                "the cluster metadata is missing here, although {} belongs to a cluster; \
                 nothing was changed. Mount its disk, or list the directory that has \
                 __cluster_metadata first in log.dirs, or set metadata.log.dir to it",
                other.display()
            ),
        },
        error @ broker::StartError::NoLogDir { .. } => StartError::DataDir {
            path,
            reason: error.to_string(),
        },
        broker::StartError::Security(error) => StartError::Settings(error.to_string()),
        error @ broker::StartError::Bucket(_) => StartError::Settings(error.to_string()),
        broker::StartError::Thread(error) => StartError::System(error.to_string()),
        broker::StartError::Registration(reason) => StartError::Settings(reason),
    }
}

/// Converts the error of opening a log directory into a message that says what is wrong and what to
/// do. `directory` is the path to name if the error names none.
fn convert_log_dir_error(directory: PathBuf, error: LogDirError) -> StartError {
    let (path, reason) = match error {
        LogDirError::Locked { path } => {
            let reason = "another process uses this data directory; stop it, or name another one with \
                          --data-dir";
            (path, reason.to_owned())
        }
        LogDirError::Foreign { path, found } => (
            path,
            format!(
                "this directory holds something else ({}); nothing was changed, name an empty or new \
                 one with --data-dir",
                found.join(", ")
            ),
        ),
        LogDirError::ForeignKafka { path } => {
            let reason = "this is the data directory of an Apache Kafka broker, as its meta.properties \
                          has no line walser.version=1 (put it back if that file is damaged); \
                          nothing was changed, name an empty or new directory with --data-dir";
            (path, reason.to_owned())
        }
        LogDirError::Unwritable { path, source } => (
            path,
            format!(
                "cannot be written ({source}); give this user write access, or name another directory"
            ),
        ),
        LogDirError::WrongCluster {
            path,
            found,
            expected,
        } => (
            path,
            format!("belongs to cluster {found}, not to {expected}"),
        ),
        LogDirError::WrongNode {
            path,
            found,
            expected,
        } => (
            path,
            format!(
                "belongs to node {found}, this is node {expected}; set node.id={found}, or name \
                 another directory with --data-dir"
            ),
        ),
        LogDirError::Damaged { path, what } => (
            path,
            format!("is damaged: {what}; nothing was changed, restore it from a copy"),
        ),
        LogDirError::Log(error) => (directory, error.to_string()),
    };
    StartError::DataDir { path, reason }
}
