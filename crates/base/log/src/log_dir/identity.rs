//! Determines which node and cluster a log directory belongs to, and whether it is one of ours. A
//! directory that is not ours is never changed.

use std::io;
use std::path::{Path, PathBuf};

use env::disk::Lock;
use env::{Disk, Env};
use thiserror::Error;
use uuid::Uuid;

use crate::error::LogError;
use crate::names;
use crate::names::{LOCK, META, REPLACES_LOST};

/// The line of `meta.properties` that distinguishes our log directories from Kafka's.
const WALSER_VERSION_LINE: &str = "walser.version=1";

/// Largest `meta.properties` that is read, in bytes.
const META_BYTES_MAX: u64 = 1 << 20;

/// Why a directory cannot be used as a log directory.
#[derive(Debug, Error)]
pub enum LogDirError {
    /// Another process is using the directory.
    #[error("{path} is in use by another process")]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The directory contains other files.
    #[error("{path} is neither empty nor a log directory, it holds {}", found.join(", "))]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The names of some of these files.
        found: Vec<String>,
    },
    /// The directory belongs to an Apache Kafka broker.
    #[error("{path} is a log directory of a Kafka broker")]
    ForeignKafka {
        /// The directory.
        path: PathBuf,
    },
    /// The directory cannot be written to.
    #[error("{path} cannot be written: {source}")]
    Unwritable {
        /// The directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The directory belongs to another cluster.
    #[error("{path} belongs to cluster {found}, not {expected}")]
    WrongCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster it belongs to.
        found: String,
        /// The cluster of this node.
        expected: String,
    },
    /// The directory belongs to another node.
    #[error("{path} belongs to node {found}, not {expected}")]
    WrongNode {
        /// The directory.
        path: PathBuf,
        /// The node it belongs to.
        found: i32,
        /// This node.
        expected: i32,
    },
    /// A file in the directory is damaged.
    #[error("{path} is damaged: {what}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// Another error.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Identifies a log directory and the node it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDirIdentity {
    /// The cluster id.
    pub cluster_id: String,
    /// The node id.
    pub node_id: i32,
    /// The id of the directory itself.
    pub directory_id: Uuid,
}

/// A log directory that belongs to this node. It stays locked until the claim is dropped.
pub struct LogDirClaim {
    /// The directory's identity.
    pub identity: LogDirIdentity,
    /// Whether the directory was only now initialized.
    pub is_new: bool,
    pub(super) lock: Lock,
}

impl std::fmt::Debug for LogDirClaim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Claim")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl LogDirClaim {
    /// Locks a log directory for this node, and checks that its `meta.properties` matches the node
    /// and cluster. A directory that is missing or empty is initialized first, with the given
    /// cluster id and directory id. Those that are not given are drawn at random.
    pub fn acquire(
        env: &Env,
        path: &Path,
        node_id: i32,
        cluster_id: Option<&str>,
        directory_id: Option<Uuid>,
    ) -> Result<LogDirClaim, LogDirError> {
        let disk = &*env.disk;
        // This comes before the lock file is created, so that a foreign directory is never changed.
        let is_initialized = is_initialized_dir(disk, path)?;
        create_durably(disk, path).map_err(|source| unwritable_error(path, source))?;
        let lock = disk
            .lock(&path.join(LOCK))
            .map_err(|source| match source.kind() {
                io::ErrorKind::WouldBlock => LogDirError::Locked {
                    path: path.to_owned(),
                },
                _ => unwritable_error(path, source),
            })?;

        if is_initialized {
            let identity = read_identity(disk, path)?;
            identity.check(path, node_id, cluster_id)?;
            return Ok(LogDirClaim {
                identity,
                is_new: false,
                lock,
            });
        }

        let random_id = || Uuid::from_bytes(env.random.id());
        let identity = LogDirIdentity {
            cluster_id: cluster_id.map_or_else(|| names::format_id(random_id()), str::to_owned),
            node_id,
            directory_id: directory_id.unwrap_or_else(random_id),
        };
        disk.replace(
            &path.join(META),
            format_meta_properties(&identity).as_bytes(),
        )
        .map_err(|source| unwritable_error(path, source))?;
        Ok(LogDirClaim {
            identity,
            is_new: true,
            lock,
        })
    }

    /// Reads the identity without locking or changing the directory. Returns `None` if it is
    /// missing or empty.
    pub fn peek_identity(
        disk: &dyn Disk,
        path: &Path,
    ) -> Result<Option<LogDirIdentity>, LogDirError> {
        is_initialized_dir(disk, path)?
            .then(|| read_identity(disk, path))
            .transpose()
    }
}

impl LogDirIdentity {
    /// Checks that the log directory at `path`, which has this identity, belongs to the node and,
    /// if one is given, to the cluster.
    pub fn check(
        &self,
        path: &Path,
        node_id: i32,
        cluster_id: Option<&str>,
    ) -> Result<(), LogDirError> {
        if let Some(expected_cluster) = cluster_id
            && expected_cluster != self.cluster_id
        {
            return Err(LogDirError::WrongCluster {
                path: path.to_owned(),
                found: self.cluster_id.clone(),
                expected: expected_cluster.to_owned(),
            });
        }
        if node_id != self.node_id {
            return Err(LogDirError::WrongNode {
                path: path.to_owned(),
                found: self.node_id,
                expected: node_id,
            });
        }
        Ok(())
    }
}

pub(super) fn unwritable_error(path: &Path, source: io::Error) -> LogDirError {
    LogDirError::Unwritable {
        path: path.to_owned(),
        source,
    }
}

/// Creates a directory with its missing parents, and makes them durable.
fn create_durably(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let missing_dirs: Vec<&Path> = path
        .ancestors()
        .take_while(|dir| !dir.as_os_str().is_empty() && !disk.exists(dir))
        .collect();
    disk.create_dir_all(path)?;
    for parent in missing_dirs.iter().rev().filter_map(|dir| dir.parent()) {
        let parent = if parent.as_os_str().is_empty() {
            Path::new(".")
        } else {
            parent
        };
        disk.sync_dir(parent)?;
    }
    Ok(())
}

/// Returns true if `path` is a log directory of Walser, and false if it is missing or empty and may
/// be initialized. Fails if it belongs to a Kafka broker or holds other files.
fn is_initialized_dir(disk: &dyn Disk, path: &Path) -> Result<bool, LogDirError> {
    if !disk.exists(path) {
        return Ok(false);
    }

    let meta_path = path.join(META);
    if disk.exists(&meta_path) {
        let bytes = disk
            .read(&meta_path, META_BYTES_MAX)
            .map_err(|error| LogError::io(&meta_path, "read", error))?;
        let text = String::from_utf8_lossy(&bytes);
        if text.lines().any(|line| line.trim() == WALSER_VERSION_LINE) {
            return Ok(true);
        }
        return Err(LogDirError::ForeignKafka {
            path: path.to_owned(),
        });
    }

    let entries = disk
        .read_dir(path)
        .map_err(|source| unwritable_error(path, source))?;
    // Files left by an interrupted first start of ours or by `rm *`, and files that file systems
    // create.
    let harmless_names = [
        LOCK,
        REPLACES_LOST,
        names::BALLAST,
        names::IN_USE,
        names::PROBE,
        "meta.properties.tmp",
        "lost+found",
    ];

    let foreign_names: Vec<String> = entries
        .into_iter()
        .map(|entry| entry.name)
        .filter(|name| !harmless_names.contains(&name.as_str()))
        .take(3)
        .collect();
    if foreign_names.is_empty() {
        return Ok(false);
    }
    Err(LogDirError::Foreign {
        path: path.to_owned(),
        found: foreign_names,
    })
}

/// The content of a log directory's `meta.properties`: Kafka's version 1, with one more line that
/// marks it as Walser's.
fn format_meta_properties(identity: &LogDirIdentity) -> String {
    format!(
        "version=1\ncluster.id={}\nnode.id={}\ndirectory.id={}\n{WALSER_VERSION_LINE}\n",
        identity.cluster_id,
        identity.node_id,
        names::format_id(identity.directory_id)
    )
}

/// Reads the ids of the cluster, the node and the directory from the [`META`] file of the log
/// directory `path`.
fn read_identity(disk: &dyn Disk, path: &Path) -> Result<LogDirIdentity, LogDirError> {
    let meta_path = path.join(META);
    let bytes = disk
        .read(&meta_path, META_BYTES_MAX)
        .map_err(|error| LogError::io(&meta_path, "read", error))?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let property = |key: &str| {
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('='));
        line.map(str::trim).ok_or_else(|| LogDirError::Damaged {
            path: meta_path.clone(),
            what: format!("{key} is missing"),
        })
    };

    let malformed = |what: &str| LogDirError::Damaged {
        path: meta_path.clone(),
        what: what.to_owned(),
    };
    Ok(LogDirIdentity {
        cluster_id: property("cluster.id")?.to_owned(),
        node_id: property("node.id")?
            .parse()
            .map_err(|_| malformed("node.id is not a number"))?,
        directory_id: names::parse_id(property("directory.id")?)
            .ok_or_else(|| malformed("directory.id is not a valid id"))?,
    })
}
