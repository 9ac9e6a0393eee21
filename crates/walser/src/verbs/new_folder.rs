//! Builds the data directory of a new cluster of one, for an import or a restore.
//!
//! It is built under another name and renamed when it is complete, so an interruption leaves nothing that a node would open.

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
    pub data: &'a Path,
    pub node: i32,
    pub work: BuildKind,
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
    pub(super) const IMPORT: BuildKind =
        BuildKind { article: "an", noun: "import", suffix: "importing" };
    pub(super) const RESTORE: BuildKind =
        BuildKind { article: "a", noun: "restore", suffix: "restoring" };
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::failed(error.to_string())
}

impl NewDataDir<'_> {
    /// The path of `data` with the suffix of an unfinished directory, such as `data.importing`.
    fn with_suffix(&self, data: &Path) -> PathBuf {
        PathBuf::from(format!(
            "{}.{}",
            data.display().to_string().trim_end_matches('/'),
            self.work.suffix
        ))
    }

    /// The path under which the data directory is built, before it gets its final name.
    pub(super) fn unfinished(&self) -> Result<PathBuf, Failure> {
        Ok(self.with_suffix(&self.resolved()?))
    }

    /// The absolute path of the data directory, with symbolic links resolved if it exists.
    fn resolved(&self) -> std::io::Result<PathBuf> {
        self.data.canonicalize().or_else(|_| std::path::absolute(self.data))
    }

    /// Checks that nothing would be overwritten.
    pub(super) fn check_free(&self, disk: &dyn Disk) -> Result<(), Failure> {
        self.check_target(disk)?;
        let unfinished = self.unfinished()?;
        let noun = self.work.noun;
        if disk.exists(&unfinished) {
            Err(Failure::usage(format!(
                "{} is left over from an interrupted {noun}; delete it",
                unfinished.display()
            )))
        } else {
            Ok(())
        }
    }

    /// Checks that the data directory can be created. An unfinished one may exist, so that work can go on in it.
    pub(super) fn check_target(&self, disk: &dyn Disk) -> Result<(), Failure> {
        let data = self.data;
        let BuildKind { article, noun, .. } = self.work;

        // `start` would take a path with a comma as a list of directories, and found an empty cluster there.
        if data.as_os_str().as_encoded_bytes().contains(&b',') {
            return Err(Failure::usage(format!(
                "{article} {noun} creates one data directory, whose path has no comma; add others at the start"
            )));
        }
        if disk.exists(data) && !disk.read_dir(data)?.is_empty() {
            return Err(Failure::usage(format!(
                "{} is not empty; {article} {noun} creates a new data directory",
                data.display()
            )));
        }
        let resolved = self.resolved()?;
        let device = |path: &Path| Some(path.metadata().ok()?.dev());
        if device(&resolved).is_some_and(|own| resolved.parent().and_then(device) != Some(own)) {
            return Err(Failure::usage(format!(
                "{} is a mount point, which {article} {noun} cannot replace; name a new directory inside it",
                data.display()
            )));
        }
        Ok(())
    }

    /// The free bytes on the volume of the data directory.
    pub(super) fn room(&self, disk: &dyn Disk) -> Result<u64, Failure> {
        let data = std::path::absolute(self.data)?;
        let there = data.ancestors().find(|dir| disk.exists(dir)).unwrap_or(Path::new("/"));
        Ok(disk.space(there)?.available)
    }

    /// Creates or opens the data directory under its temporary name.
    pub(super) fn open(&self, env: &Env, cluster_id: &str) -> Result<LogDir, Failure> {
        LogDir::open_in_cluster(env, &self.unfinished()?, self.node, Some(cluster_id))
            .map_err(failed)
    }

    /// Founds a cluster of one in `dir`, applies `operations` to its metadata, and renames the directory to its final name.
    pub(super) async fn finish(
        &self,
        env: &Env,
        dir: LogDir,
        cluster_id: &str,
        operations: Vec<Operation>,
    ) -> Result<(), Failure> {
        let disk = &*env.disk;
        let building = self.unfinished()?;
        let node = NodeId(self.node);
        let quorum =
            Quorum::start(env.clone(), building.join(METADATA_DIR), node, QuorumConfig::default())
                .await
                .map_err(failed)?;
        let founding = [
            Operation::Bootstrap { cluster_id: cluster_id.to_owned(), features: BTreeMap::new() },
            Operation::RegisterBroker {
                previous: None,
                directories: Vec::new(),
                replaced: Vec::new(),
                node,
                incarnation: Uuid::from_bytes(env.random.id()),
                endpoints: Vec::new(),
                rack: None,
                fenced: false,
            },
        ];

        for operation in founding.into_iter().chain(operations) {
            let refusal = match quorum.submit(operation).await.map_err(failed)? {
                Outcome::TopicsAdopted(answers) => answers.into_iter().find_map(Result::err),
                Outcome::ConfigsAltered(answers) => answers.into_iter().find_map(Result::err),
                Outcome::BrokerRegistered(Err(refusal)) | Outcome::Noted(Err(refusal)) => {
                    Some(refusal)
                }
                _ => None,
            };
            refusal.map_or(Ok(()), |it| Err(failed(it)))?;
        }

        quorum.shutdown().await;
        dir.close().map_err(failed)?;
        drop(dir);
        let data = self.resolved()?;
        disk.sync_all(&building)?;
        disk.rename(&building, &data)?;
        Ok(data.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))?)
    }
}
