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
pub(super) struct NewFolder<'a> {
    pub data: &'a Path,
    pub node: i32,
    /// What builds it, for messages and names: an article, the noun, and the participle.
    pub work: (&'static str, &'static str, &'static str),
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::failed(error.to_string())
}

impl NewFolder<'_> {
    fn beside(&self, data: &Path) -> PathBuf {
        PathBuf::from(format!(
            "{}.{}",
            data.display().to_string().trim_end_matches('/'),
            self.work.2
        ))
    }

    /// The path under which it is built.
    pub(super) fn unfinished(&self) -> Result<PathBuf, Failure> {
        Ok(self.beside(&self.resolved()?))
    }

    /// The path of the directory itself, if the given one is a link.
    fn resolved(&self) -> std::io::Result<PathBuf> {
        self.data.canonicalize().or_else(|_| std::path::absolute(self.data))
    }

    /// Checks that nothing would be overwritten.
    pub(super) fn check_free(&self, disk: &dyn Disk) -> Result<(), Failure> {
        self.check_target(disk)?;
        let unfinished = self.unfinished()?;
        let (_, noun, _) = self.work;
        match disk.exists(&unfinished) {
            true => Err(Failure::usage(format!(
                "{} is left over from an interrupted {noun}; delete it",
                unfinished.display()
            ))),
            false => Ok(()),
        }
    }

    /// The same for work that goes on in its unfinished directory.
    pub(super) fn check_target(&self, disk: &dyn Disk) -> Result<(), Failure> {
        let data = self.data;
        let (article, noun, _) = self.work;

        // `start` would take it as a list, and found an empty cluster.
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
                "{} is a mount point, which {article} {noun} cannot replace; name a new folder inside it",
                data.display()
            )));
        }
        Ok(())
    }

    /// The free bytes on its volume.
    pub(super) fn room(&self, disk: &dyn Disk) -> Result<u64, Failure> {
        let data = std::path::absolute(self.data)?;
        let there = data.ancestors().find(|dir| disk.exists(dir)).unwrap_or(Path::new("/"));
        Ok(disk.space(there)?.available)
    }

    /// Creates it under its unfinished name.
    pub(super) fn open(&self, env: &Env, cluster_id: &str) -> Result<LogDir, Failure> {
        LogDir::open_in_cluster(env, &self.unfinished()?, self.node, Some(cluster_id))
            .map_err(failed)
    }

    /// Founds the cluster, carries out the operations, and gives the directory its name.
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
