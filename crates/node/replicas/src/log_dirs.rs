//! The log directories of this node: which of them work, and which partition is in which.
//!
//! A directory is identified by the id in its `meta.properties`, wherever it is mounted. The metadata
//! lists the directories of this node. The first is its *home*, and partitions outside it are recorded
//! with the id of their directory. So a partition whose directory is missing is offline, and is never
//! created again in another directory. If the path of a known directory is empty, its disk is probably
//! not mounted. Such a path is left alone until an operator creates the file [`log::REPLACES_LOST`]
//! there.
//!
//! The node starts without directories that cannot be read, as long as the metadata and at least one
//! log directory can be. A directory that fails later is fenced by its [`LogDir`]. After that,
//! [`LogDirs::loads`] no longer offers it to new partitions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use env::Env;
use log::{Claim, Identity, JournalConfig, LogDir, LogDirError, REPLACES_LOST, Syncer};
use metadata::{Directory, DirectoryLoads, Image, NodeId, TopicImage};
use parking_lot::Mutex;
use replication::Storage;
use uuid::Uuid;

use crate::notifier::WorkerNotifier;
use crate::start_error::{OfflineLogDir, StartError};
use config::BrokerConfig;

/// The directory of the metadata log, below `metadata.log.dir`.
pub const METADATA_DIR: &str = "__cluster_metadata";

/// The log directories of a node.
#[derive(Debug)]
pub struct LogDirs {
    node: NodeId,
    home: Uuid,
    /// The id of the directory with the metadata.
    metadata_id: Uuid,
    online: Vec<Arc<Storage>>,
    offline: Vec<OfflineLogDir>,
    /// The claim on the metadata directory, if that is not one of the log directories.
    metadata: Mutex<Option<Claim>>,
}

/// The state of a partition's replica on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaHealth {
    /// It can be read and written.
    Works,
    /// Its directory has failed. Durable records can be read, and nothing is written.
    Fenced,
    /// Its directory could not be opened at start. It can be neither read nor written.
    Offline,
}

/// The directories of a node, for the metadata.
pub(crate) struct NodeDirectories {
    /// All of them, the home first, with missing ones that may still have partitions.
    pub(crate) all: Vec<Directory>,
    /// Directories that start empty because an operator replaced a lost disk.
    pub(crate) replaced: Vec<Uuid>,
}

/// What was found at a path of `log.dirs`, before anything is changed.
struct InspectedDir {
    path: PathBuf,
    /// The identity of the directory; `None` if it is empty or missing.
    look: Result<Option<Identity>, LogDirError>,
}

impl InspectedDir {
    fn id(&self) -> Option<Uuid> {
        self.look.as_ref().ok()?.as_ref().map(|identity| identity.directory_id)
    }
}

/// The configured log directories before any is opened, with a claim on the one that has the
/// metadata.
pub struct ClaimedLogDirs {
    found: Vec<InspectedDir>,
    metadata: PathBuf,
    claim: Claim,
}

impl ClaimedLogDirs {
    /// Checks that all directories belong together, and claims the one with the metadata.
    pub fn take(env: &Env, config: &BrokerConfig) -> Result<ClaimedLogDirs, StartError> {
        let disk = &*env.disk;
        let metadata = absolute(&config.metadata_log_dir);
        let mut found: Vec<InspectedDir> = Vec::new();
        for path in &config.log_dirs {
            let path = absolute(path);
            let dir = InspectedDir { look: Claim::look(disk, &path), path };
            let same = |other: &&InspectedDir| other.id().is_some() && other.id() == dir.id();
            if let Some(first) = found.iter().find(same) {
                let first = first.path.clone();
                return Err(StartError::SameLogDir { first, second: dir.path });
            }
            found.push(dir);
        }

        let expected = Claim::look(disk, &metadata)?;
        let cluster_id = expected.as_ref().map(|identity| identity.cluster_id.as_str());
        for dir in &found {
            if let Ok(Some(identity)) = &dir.look {
                identity.check(&dir.path, config.node_id, cluster_id)?;
            }
        }

        let is_mistaken = |dir: &InspectedDir| dir.look.as_ref().is_err_and(is_a_mistake);
        if let Some(index) = found.iter().position(is_mistaken)
            && let Err(error) = found.swap_remove(index).look
        {
            return Err(error.into());
        }

        if !disk.exists(&metadata.join(METADATA_DIR)) {
            let others = found.iter().filter(|dir| dir.path != metadata);
            let mut ours = others.filter(|dir| dir.id().is_some());
            if let Some(other) = ours.next() {
                let other = other.path.clone();
                return Err(StartError::MetadataMissing { metadata, other });
            }
        }

        // The configured cluster id counts only for a directory that has no identity yet.
        let founded = if expected.is_none() { config.cluster_id.as_deref() } else { None };
        let claim = Claim::take(env, &metadata, config.node_id, founded, None)?;
        Ok(ClaimedLogDirs { found, metadata, claim })
    }

    /// The id of the cluster that the metadata belongs to.
    pub fn cluster_id(&self) -> &str {
        &self.claim.identity.cluster_id
    }

    /// Opens all directories that can be opened. Also returns the new list of the node's directories, for the metadata. `is_lost` says
    /// that the node has lost all its replicas, so no directory counts as missing.
    pub(crate) fn open(
        self,
        env: &Env,
        image: &Image,
        node: NodeId,
        is_lost: bool,
    ) -> Result<(LogDirs, NodeDirectories), StartError> {
        let ClaimedLogDirs { found, metadata, claim } = self;
        let mut known = image.directories(node).to_vec();
        let cluster_id = claim.identity.cluster_id.clone();
        let metadata_id = claim.identity.directory_id;
        let mut claim = Some(claim);
        let present: Vec<Uuid> = found.iter().filter_map(InspectedDir::id).collect();
        known.retain(|directory| !is_lost || present.contains(&directory.id));

        let mut online: Vec<LogDir> = Vec::new();
        let mut offline: Vec<OfflineLogDir> = Vec::new();
        let mut first_error = None;
        let mut replaced = Vec::new();
        for InspectedDir { path, look } in found {
            let was_here = known.iter().find(|it| Path::new(&it.path) == path).map(|it| it.id);
            let lost = was_here.filter(|id| !present.contains(id));
            let replaces = path.join(REPLACES_LOST);
            let opened = match look {
                _ if path == metadata => match claim.take() {
                    Some(claim) => {
                        LogDir::open_claimed(env, &path, claim, JournalConfig::default())
                    }
                    None => continue,
                },
                Err(error) => Err(error),
                Ok(None) if lost.is_some() && !env.disk.exists(&replaces) => {
                    offline.push(OfflineLogDir {
                        id: lost,
                        reason: format!(
                            "the directory is empty or missing; mount its disk. If the disk is lost \
                             for good, create the empty file {}: its partitions then start empty",
                            replaces.display()
                        ),
                        path,
                    });
                    continue;
                }
                Ok(_) => {
                    Claim::take(env, &path, node.0, Some(&cluster_id), lost).and_then(|claim| {
                        LogDir::open_claimed(env, &path, claim, JournalConfig::default())
                    })
                }
            };

            match opened {
                Ok(dir) => {
                    if env.disk.exists(&replaces) {
                        replaced.extend(lost);
                        let _ = env.disk.remove_file(&replaces);
                    }
                    online.push(dir);
                }
                Err(error) if is_a_mistake(&error) => return Err(error.into()),
                Err(error) => {
                    let reason = error.to_string();
                    offline.push(OfflineLogDir { id: was_here, path, reason });
                    first_error = first_error.or(Some(error));
                }
            }
        }

        if online.is_empty() {
            return Err(first_error.map_or(StartError::NoLogDir { offline }, StartError::from));
        }

        let old_home = (!is_lost).then_some(metadata_id);
        let directories =
            directories(image, node, &known, &online, &mut offline, metadata_id, old_home);
        let home = directories.first().map(|home| home.id).unwrap_or_default();
        for dir in &online {
            dir.share_handles(online.len());
        }

        let online = online.into_iter().map(|dir| storage(node, dir)).collect::<Result<_, _>>()?;
        let log_dirs =
            LogDirs { node, home, metadata_id, online, offline, metadata: Mutex::new(claim) };
        log_dirs.report(image);
        Ok((log_dirs, NodeDirectories { all: directories, replaced }))
    }
}

/// Returns all directories of the node, the home first: those that are open, and missing ones that
/// still have partitions. Adds missing ones to `offline` unless they are already in it.
fn directories(
    image: &Image,
    node: NodeId,
    known: &[Directory],
    online: &[LogDir],
    offline: &mut Vec<OfflineLogDir>,
    metadata_id: Uuid,
    old_home: Option<Uuid>,
) -> Vec<Directory> {
    let open = |id: Uuid| online.iter().find(|dir| dir.identity().directory_id == id);
    let path = |dir: &LogDir| dir.path().to_string_lossy().into_owned();
    let mut all: Vec<Directory> = Vec::new();
    for (index, directory) in known.iter().enumerate() {
        let Directory { id, .. } = *directory;
        match open(id) {
            Some(dir) => all.push(Directory { id, path: path(dir) }),
            None => {
                let is_listed = offline.iter().any(|missing| missing.id == Some(id));
                let is_empty = count(image, node, id, index == 0) == 0;
                // An empty directory that was removed from the configuration is no longer needed.
                if !is_listed && is_empty && index > 0 {
                    continue;
                }

                if !is_listed && !is_empty {
                    offline.push(OfflineLogDir {
                        id: Some(id),
                        path: PathBuf::from(&directory.path),
                        reason: "no directory in log.dirs has its id; add it there again"
                            .to_owned(),
                    });
                }
                all.push(directory.clone());
            }
        }
    }

    if all.is_empty() && image.topic_count() > 0 && old_home.is_some_and(|id| open(id).is_none()) {
        // The metadata comes from a version that supported only one directory, and that directory is
        // missing.
        all.push(Directory { id: metadata_id, path: String::new() });
    }

    if all.is_empty()
        && let Some(home) = open(metadata_id).or(online.first())
    {
        all.push(Directory { id: home.identity().directory_id, path: path(home) });
    }

    for dir in online {
        let id = dir.identity().directory_id;
        if all.iter().all(|it| it.id != id) {
            all.push(Directory { id, path: path(dir) });
        }
    }
    all
}

/// The number of the node's partitions in a directory.
fn count(image: &Image, node: NodeId, directory: Uuid, is_home: bool) -> usize {
    let of_topic = |topic: &Arc<TopicImage>| {
        let numbered = (0..).zip(&topic.partitions);
        let ours = numbered.filter(|(_, partition)| partition.replicas.contains(&node));
        let there = ours.filter(|(number, _)| match topic.directory(*number, node) {
            Some(id) => id == directory,
            None => is_home,
        });
        there.count()
    };
    image.topics().map(of_topic).sum()
}

/// Starts the threads that make the logs of a directory durable. If that fails, the directory is not at
/// fault, so the node does not start instead of running without it.
fn storage(node: NodeId, dir: LogDir) -> Result<Arc<Storage>, StartError> {
    dir.keep_ballast();
    let dir = Arc::new(dir);
    let syncer = Syncer::start(dir.clone(), WorkerNotifier::start(dir.env()))?;
    let partitions = AtomicUsize::new(0);
    Ok(Arc::new(Storage {
        node,
        syncer: Arc::new(syncer),
        dir,
        partitions,
        traffic: Default::default(),
    }))
}

/// Whether the directory works but is the wrong one. Starting without it would hide the mistake.
fn is_a_mistake(error: &LogDirError) -> bool {
    match error {
        LogDirError::Locked { .. }
        | LogDirError::Foreign { .. }
        | LogDirError::ForeignKafka { .. }
        | LogDirError::WrongCluster { .. }
        | LogDirError::WrongNode { .. } => true,
        LogDirError::Unwritable { .. } | LogDirError::Damaged { .. } | LogDirError::Log(_) => false,
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

impl LogDirs {
    /// The directories that could be opened, including fenced ones. There is at least one.
    #[must_use]
    pub fn online(&self) -> &[Arc<Storage>] {
        &self.online
    }

    /// The directories that could not be opened.
    #[must_use]
    pub fn offline(&self) -> &[OfflineLogDir] {
        &self.offline
    }

    /// Like [`LogDirs::online`], without the threads that sync them.
    pub fn dirs(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.online.iter().map(|storage| &storage.dir)
    }

    /// The directory of a partition's replica on this node; `None` if that directory is offline.
    #[must_use]
    pub(crate) fn of(&self, topic: &TopicImage, partition: i32) -> Option<&Arc<Storage>> {
        let id = topic.directory(partition, self.node).unwrap_or(self.home);
        self.online.iter().find(|storage| storage.dir.identity().directory_id == id)
    }

    /// The state of a partition's replica on this node.
    #[must_use]
    pub fn health(&self, topic: &TopicImage, partition: i32) -> ReplicaHealth {
        match self.of(topic, partition) {
            None => ReplicaHealth::Offline,
            Some(storage) if storage.dir.fenced().is_some() => ReplicaHealth::Fenced,
            Some(_) => ReplicaHealth::Works,
        }
    }

    /// Whether all directories are online and not fenced.
    #[must_use]
    pub fn all_work(&self) -> bool {
        self.offline.is_empty() && self.dirs().all(|dir| dir.fenced().is_none())
    }

    /// The directories that accept new partitions, with the number of partitions in each. `None` if
    /// the home is the only one. Full directories are included only if all are full, and fenced ones
    /// only if all are fenced.
    pub(crate) fn loads(&self) -> Option<DirectoryLoads> {
        if let [only] = self.online.as_slice()
            && only.dir.identity().directory_id == self.home
            && self.offline.is_empty()
        {
            return None;
        }

        let working = |storage: &&Arc<Storage>| storage.dir.fenced().is_none();
        let roomy = |storage: &&Arc<Storage>| working(storage) && !storage.dir.is_full();
        let load = |storage: &Arc<Storage>| {
            let partitions = storage.partitions.load(Ordering::Relaxed);
            (storage.dir.identity().directory_id, u64::try_from(partitions).unwrap_or(u64::MAX))
        };
        let mut loads: Vec<_> = self.online.iter().filter(roomy).map(load).collect();
        if loads.is_empty() {
            loads = self.online.iter().filter(working).map(load).collect();
        }
        if loads.is_empty() {
            loads = self.online.iter().map(load).collect();
        }
        Some(DirectoryLoads { node: self.node, loads })
    }

    /// The log directories that are old copies: their saved broker epoch is below the one that `runs` has for their last use. The
    /// metadata directory cannot tell by itself that another disk was restored.
    pub(crate) fn behind(&self, runs: &BTreeMap<Uuid, i64>) -> Vec<Uuid> {
        let mut behind = Vec::new();
        for dir in self.beside_metadata() {
            let id = dir.identity().directory_id;
            if dir.last_run().zip(runs.get(&id)).is_some_and(|(saved, known)| saved < *known) {
                tracing::warn!(
                    dir = %dir.path().display(),
                    "this log directory is an old copy. Its replicas do not lead until they have copied what they lack"
                );
                behind.push(id);
            }
        }
        behind
    }

    /// Saves `epoch` as the last use in each log directory other than the one with the metadata. Returns those for which that
    /// succeeded.
    pub(crate) fn begin_run(&self, epoch: i64) -> impl Iterator<Item = (Uuid, i64)> {
        self.beside_metadata().filter_map(move |dir| {
            dir.save_high_watermarks(|saved| saved.run = Some(epoch)).ok()?;
            Some((dir.identity().directory_id, epoch))
        })
    }

    fn beside_metadata(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.dirs().filter(|dir| dir.identity().directory_id != self.metadata_id)
    }

    /// Releases the metadata directory, so that another process can use it.
    pub(crate) fn close(&self) {
        *self.metadata.lock() = None;
    }

    fn report(&self, image: &Image) {
        for dir in &self.offline {
            let partitions = dir.id.map_or(0, |id| count(image, self.node, id, id == self.home));
            tracing::error!(
                dir = %dir.path.display(), partitions, reason = %dir.reason,
                "a log directory is offline, and so are its partitions; all others are served. \
                 Restart the broker when it is back"
            );
        }
    }
}
