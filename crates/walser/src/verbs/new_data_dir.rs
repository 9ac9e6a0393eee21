//! Builds the data directory of a new single-node cluster, for an import or a restore.
//!
//! It is built under another name and renamed when it is complete, so an interruption leaves
//! nothing that a node would open.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use broker::METADATA_DIR;
use env::{Disk, Env};
use log::LogDir;
use metadata::{NodeId, Operation, Outcome, Quorum, QuorumConfig};
use uuid::Uuid;

use crate::failure::Failure;

/// The new data directory and its node id.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewDataDir<'a> {
    pub path: &'a Path,
    pub node_id: i32,
    pub kind: BuildKind,
}

/// Whether an import or a restore builds the data directory, as the words for messages and paths.
#[derive(Clone, Copy, Debug)]
pub(super) struct BuildKind {
    article: &'static str,
    noun: &'static str,
    /// Ends the name of the unfinished directory.
    suffix: &'static str,
}

impl BuildKind {
    pub(super) const IMPORT: BuildKind = BuildKind {
        article: "an",
        noun: "import",
        suffix: "importing",
    };
    pub(super) const RESTORE: BuildKind = BuildKind {
        article: "a",
        noun: "restore",
        suffix: "restoring",
    };
}

fn to_failure(error: impl std::fmt::Display) -> Failure {
    Failure::failed(error.to_string())
}

impl NewDataDir<'_> {
    /// Appends the suffix of an unfinished directory to `path`, as in `data.importing`.
    fn with_suffix(&self, path: &Path) -> PathBuf {
        PathBuf::from(format!(
            "{}.{}",
            path.display().to_string().trim_end_matches('/'),
            self.kind.suffix
        ))
    }

    /// The path under which the data directory is built, before it gets its final name.
    pub(super) fn temporary_path(&self) -> Result<PathBuf, Failure> {
        Ok(self.with_suffix(&self.resolved_path()?))
    }

    /// The absolute path of the data directory, with symbolic links resolved if it exists.
    fn resolved_path(&self) -> std::io::Result<PathBuf> {
        self.path
            .canonicalize()
            .or_else(|_| std::path::absolute(self.path))
    }

    /// Checks that nothing would be overwritten: the data directory can be created, and no
    /// unfinished one is left over from an interrupted import or restore.
    pub(super) fn check_unused(&self, disk: &dyn Disk) -> Result<(), Failure> {
        self.check_final_path(disk)?;
        let temporary_dir = self.temporary_path()?;
        let noun = self.kind.noun;
        if disk.exists(&temporary_dir) {
            Err(Failure::usage(format!(
                "{} is left over from an interrupted {noun}; delete it",
                temporary_dir.display()
            )))
        } else {
            Ok(())
        }
    }

    /// Checks that the data directory can be created by renaming the unfinished one: its path has
    /// no comma, it is empty or missing, and it is no mount point. An unfinished one may exist, so
    /// that work can go on in it.
    pub(super) fn check_final_path(&self, disk: &dyn Disk) -> Result<(), Failure> {
        let data_dir = self.path;
        let BuildKind { article, noun, .. } = self.kind;

        // `start` would take a path with a comma as a list of directories, and bootstrap an empty
        // cluster there.
        if data_dir.as_os_str().as_encoded_bytes().contains(&b',') {
            return Err(Failure::usage(format!(
                "{article} {noun} creates one data directory, whose path has no comma; add others at the start"
            )));
        }
        if disk.exists(data_dir) && !disk.read_dir(data_dir)?.is_empty() {
            return Err(Failure::usage(format!(
                "{} is not empty; {article} {noun} creates a new data directory",
                data_dir.display()
            )));
        }
        let resolved = self.resolved_path()?;
        let device = |path: &Path| Some(path.metadata().ok()?.dev());
        if device(&resolved)
            .is_some_and(|dir_device| resolved.parent().and_then(device) != Some(dir_device))
        {
            return Err(Failure::usage(format!(
                "{} is a mount point, which {article} {noun} cannot replace; name a new directory inside it",
                data_dir.display()
            )));
        }
        Ok(())
    }

    /// The free bytes on the volume of the data directory.
    pub(super) fn free_bytes(&self, disk: &dyn Disk) -> Result<u64, Failure> {
        let data_dir = std::path::absolute(self.path)?;
        let existing_ancestor = data_dir
            .ancestors()
            .find(|dir| disk.exists(dir))
            .unwrap_or(Path::new("/"));
        Ok(disk.space(existing_ancestor)?.available)
    }

    /// Creates or opens the data directory under its temporary name.
    pub(super) fn open(&self, env: &Env, cluster_id: &str) -> Result<LogDir, Failure> {
        LogDir::open_in_cluster(env, &self.temporary_path()?, self.node_id, Some(cluster_id))
            .map_err(to_failure)
    }

    /// Bootstraps a single-node cluster in `dir`, applies `operations` to its metadata, and renames
    /// the directory from its temporary to its final name.
    pub(super) async fn finish(
        &self,
        env: &Env,
        dir: LogDir,
        cluster_id: &str,
        operations: Vec<Operation>,
    ) -> Result<(), Failure> {
        let disk = &*env.disk;
        let temporary_dir = self.temporary_path()?;
        let node = NodeId(self.node_id);
        let quorum = Quorum::start(
            env.clone(),
            temporary_dir.join(METADATA_DIR),
            node,
            QuorumConfig::default(),
        )
        .await
        .map_err(to_failure)?;
        let bootstrap = [
            Operation::Bootstrap {
                cluster_id: cluster_id.to_owned(),
                features: BTreeMap::new(),
            },
            Operation::RegisterBroker {
                previous_epoch: None,
                directories: Vec::new(),
                replaced_directories: Vec::new(),
                node,
                incarnation: Uuid::from_bytes(env.random.id()),
                endpoints: Vec::new(),
                rack: None,
                fenced: false,
            },
        ];

        for operation in bootstrap.into_iter().chain(operations) {
            let rejection = match quorum.submit(operation).await.map_err(to_failure)? {
                Outcome::TopicsAdopted(results) => results.into_iter().find_map(Result::err),
                Outcome::ConfigsAltered(results) => results.into_iter().find_map(Result::err),
                Outcome::BrokerRegistered(Err(rejection)) | Outcome::Noted(Err(rejection)) => {
                    Some(rejection)
                }
                _ => None,
            };
            if let Some(error) = rejection {
                return Err(to_failure(error));
            }
        }

        quorum.shutdown().await;
        dir.close().map_err(to_failure)?;
        drop(dir);
        let data_dir = self.resolved_path()?;
        // Synced before the rename, so that a crash never leaves an incomplete directory under the
        // final name.
        disk.sync_all(&temporary_dir)?;
        disk.rename(&temporary_dir, &data_dir)?;
        Ok(data_dir
            .parent()
            .map_or(Ok(()), |parent| disk.sync_dir(parent))?)
    }
}
