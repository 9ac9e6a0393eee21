//! A file outside the data directory that says: this directory belongs to a cluster of several
//! nodes.
//!
//! An empty directory cannot tell a first start from a lost disk. Without the marker, the first
//! node of a cluster would found a second one, and acknowledge records that its cluster never gets.

use std::path::PathBuf;

use broker::METADATA_DIR;
use broker::config::BrokerConfig;
use env::Env;
use metadata::Quorum;

use crate::failure::Failure;

/// The marker of one data directory.
pub(super) struct MemberMarker {
    env: Env,
    path: PathBuf,
    data_dir: PathBuf,
}

impl MemberMarker {
    /// Locates the marker file for this node's data directory, in the user's XDG state directory.
    /// The file records that the data directory belongs to a cluster of several nodes, and its name
    /// is a hash of that path. Returns `None` if the user has no home.
    pub(super) fn locate(env: &Env, config: &BrokerConfig) -> Option<MemberMarker> {
        let state_dir = std::env::var_os("XDG_STATE_HOME")
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".local/state")))?;
        let data_dir = std::path::absolute(&config.metadata_log_dir).ok()?;
        let normalized = PathBuf::from_iter(data_dir.components());
        let path_hash = records::crc::crc32c_parts(&[normalized.as_os_str().as_encoded_bytes()]);
        let path = state_dir.join(format!("walser/members/{path_hash:08x}"));
        Some(MemberMarker {
            env: env.clone(),
            path,
            data_dir,
        })
    }

    /// Rejects a start that would bootstrap a new cluster in an empty data directory, if the marker
    /// file shows that the directory has belonged to a cluster of several nodes. That means a lost
    /// disk, and the node would form a second cluster.
    pub(super) fn check_not_lost_disk(&self, config: &BrokerConfig) -> Result<(), Failure> {
        let would_bootstrap = config.cluster_join.is_empty()
            && Quorum::is_empty(&self.env, &self.data_dir.join(METADATA_DIR));
        if !would_bootstrap || !self.env.disk.exists(&self.path) {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "{} is empty, but has belonged to a cluster of several nodes. To return to that cluster, start with --join and another node's address. To found a new cluster, delete {}",
            self.data_dir.display(),
            self.path.display()
        )))
    }

    /// Keeps the marker file up to date: removes it while the node is alone, and writes it once the
    /// cluster has several nodes. Never returns.
    pub(super) async fn maintain(&self, quorum: &Quorum) -> std::convert::Infallible {
        if quorum.is_alone() {
            self.remove();
        }
        quorum.until_in_cluster().await;

        let disk = &self.env.disk;
        let content = format!("{}\n", self.data_dir.display());
        let result = disk
            .create_dir_all(self.path.parent().unwrap_or(&self.path))
            .and_then(|()| disk.replace(&self.path, content.as_bytes()));
        // Not fatal: the marker is only a safeguard, and a node with `--join` bootstraps no cluster
        // in any case.
        if let Err(error) = result {
            tracing::info!(file = %self.path.display(), %error, "cannot mark this node as a member; after the loss of its disk, start it with --join");
        }
        std::future::pending().await
    }

    pub(super) fn remove(&self) {
        // A missing marker is the goal. One that stays only makes a later start ask the operator.
        let _ = self.env.disk.remove_file(&self.path);
    }
}
