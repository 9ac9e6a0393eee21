//! The directory `security` in a node's data directory, and the names of its files.
//!
//! Each file is replaced as a whole. A key shares its file with its certificate, so a crash never
//! leaves a mismatched pair.

use std::path::{Path, PathBuf};

use env::Env;

use crate::error::{SetupError, with_context};

/// The directory `security` in a data directory.
#[derive(Clone, Debug)]
pub struct SecurityDir(PathBuf);

impl SecurityDir {
    /// The security directory in the data directory that has the cluster metadata.
    #[must_use]
    pub fn in_data_dir(data_dir: &Path) -> SecurityDir {
        SecurityDir(data_dir.join("security"))
    }

    /// The certificates of the trusted authorities, which clients need. This file is not secret.
    #[must_use]
    pub fn trusted_cas_file(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    /// The key and the certificates of this node.
    #[must_use]
    pub fn node_key_file(&self) -> PathBuf {
        self.0.join("node.pem")
    }

    /// The address at which other nodes reach this one, as of its last start.
    #[must_use]
    pub fn address_file(&self) -> PathBuf {
        self.0.join("address")
    }

    pub(crate) fn audit_log_file(&self) -> PathBuf {
        self.0.join("audit.log")
    }

    /// The key and the certificate of the authority that signs, followed by the other trusted
    /// authorities.
    pub(crate) fn ca_key_file(&self) -> PathBuf {
        self.0.join("ca-key.pem")
    }

    /// The value of `cluster.authority.location` at the last start, for the commands that have only
    /// this directory.
    pub(crate) fn ca_location_file(&self) -> PathBuf {
        self.0.join("ca-location")
    }

    /// A copy of the revoked keys in the metadata. A starting node uses it until it has read the
    /// metadata.
    pub(crate) fn revoked_keys_file(&self) -> PathBuf {
        self.0.join("revoked-keys")
    }

    /// Exists from the node's removal from its cluster until it joins one again.
    pub(crate) fn removal_marker_file(&self) -> PathBuf {
        self.0.join("removed")
    }

    /// Deletes a file of the directory durably, if it exists.
    pub(crate) fn remove(&self, env: &Env, path: &Path) -> Result<(), SetupError> {
        if !env.disk.exists(path) {
            return Ok(());
        }
        let removed = env
            .disk
            .remove_file(path)
            .and_then(|()| env.disk.sync_dir(&self.0));
        removed.map_err(with_context(format!("cannot delete {}", path.display())))
    }

    pub(crate) fn create(&self, env: &Env) -> Result<(), SetupError> {
        let created = env.disk.create_dir_all(&self.0);
        let synced = created.and_then(|()| env.disk.sync_dir(self.0.parent().unwrap_or(&self.0)));
        synced.map_err(with_context(format!("cannot create {}", self.0.display())))
    }
}

/// The read permissions of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadableBy {
    Owner,
    Everybody,
}

/// Writes a file, unless it has this content already. Skipping the write lets a node start on a
/// full disk.
pub(crate) fn write_if_changed(
    env: &Env,
    path: &Path,
    content: &[u8],
    readable_by: ReadableBy,
) -> Result<(), SetupError> {
    if env
        .disk
        .read(path, content.len() as u64)
        .is_ok_and(|current| current == content)
    {
        return Ok(());
    }

    let written = match readable_by {
        ReadableBy::Owner => env.disk.replace_secret(path, content),
        ReadableBy::Everybody => env.disk.replace(path, content),
    };
    written.map_err(with_context(format!("cannot write {}", path.display())))
}
