//! The log directories of this node: which of them work, and which partition is in which.
//!
//! A directory is identified by the id in its `meta.properties`, wherever it is mounted. The
//! metadata lists the directories of this node. The first is its *home*, and partitions outside it
//! are recorded with the id of their directory. So a partition whose directory is missing is
//! offline, and is never created again in another directory. If the path of a known directory is
//! empty, its disk is probably not mounted. Such a path is left alone until an operator creates the
//! file [`log::REPLACES_LOST`] there.
//!
//! The node starts without directories that cannot be read, as long as the metadata and at least
//! one log directory can be. A directory that fails later is fenced by its [`LogDir`]. After that,
//! [`LogDirs::directory_loads`] no longer offers it to new partitions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use env::Env;
use log::{JournalConfig, LogDir, LogDirClaim, LogDirError, LogDirIdentity, REPLACES_LOST, Syncer};
use metadata::{DataLossReport, Directory, DirectoryLoads, Image, NodeId, TopicImage};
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
    /// The id of the default directory, which has every partition for which the metadata names no
    /// other.
    home_id: Uuid,
    /// The id of the directory with the metadata.
    metadata_dir_id: Uuid,
    online: Vec<Arc<Storage>>,
    offline: Vec<OfflineLogDir>,
    /// The lock on the metadata directory, if that is not one of the log directories.
    metadata_claim: Mutex<Option<LogDirClaim>>,
}

/// The state of a partition's replica on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaHealth {
    /// It can be read and written.
    Online,
    /// Its directory has failed. Durable records can be read, and nothing is written.
    Fenced,
    /// Its directory could not be opened at start. It can be neither read nor written.
    Offline,
}

/// The directories of a node, for the metadata.
pub(crate) struct NodeDirectories {
    /// All of them, the home (default) directory first, with missing ones that may still have
    /// partitions.
    pub(crate) all: Vec<Directory>,
    /// Directories that start empty because an operator replaced a lost disk.
    pub(crate) replaced: Vec<Uuid>,
}

/// What was found at a path of `log.dirs`, before anything is changed.
struct InspectedDir {
    path: PathBuf,
    /// The identity of the directory; `None` if it is empty or missing.
    identity: Result<Option<LogDirIdentity>, LogDirError>,
}

impl InspectedDir {
    fn id(&self) -> Option<Uuid> {
        self.identity
            .as_ref()
            .ok()?
            .as_ref()
            .map(|identity| identity.directory_id)
    }
}

/// The configured log directories before any is opened, with a claim (a lock against other
/// processes) on the one that has the metadata.
pub struct ClaimedLogDirs {
    inspected: Vec<InspectedDir>,
    metadata_dir: PathBuf,
    claim: LogDirClaim,
}

impl ClaimedLogDirs {
    /// Reads the identity of each directory in `log.dirs`, checks that all belong to this node and
    /// cluster, and locks the one with the metadata. Fails for a mistake in the configuration, but
    /// not for a directory that is merely unreadable.
    pub fn inspect_and_claim(
        env: &Env,
        config: &BrokerConfig,
    ) -> Result<ClaimedLogDirs, StartError> {
        let disk = &*env.disk;
        let metadata_dir = absolute(&config.metadata_log_dir);
        let mut inspected: Vec<InspectedDir> = Vec::new();
        for path in &config.log_dirs {
            let path = absolute(path);
            let dir = InspectedDir {
                identity: LogDirClaim::peek_identity(disk, &path),
                path,
            };
            let has_same_id =
                |other: &&InspectedDir| other.id().is_some() && other.id() == dir.id();
            if let Some(first) = inspected.iter().find(has_same_id) {
                let first = first.path.clone();
                return Err(StartError::SameLogDir {
                    first,
                    second: dir.path,
                });
            }
            inspected.push(dir);
        }

        let metadata_identity = LogDirClaim::peek_identity(disk, &metadata_dir)?;
        let cluster_id = metadata_identity
            .as_ref()
            .map(|identity| identity.cluster_id.as_str());
        for dir in &inspected {
            if let Ok(Some(identity)) = &dir.identity {
                identity.check(&dir.path, config.node_id, cluster_id)?;
            }
        }

        let is_misconfigured =
            |dir: &InspectedDir| dir.identity.as_ref().is_err_and(is_configuration_error);
        if let Some(index) = inspected.iter().position(is_misconfigured)
            && let Err(error) = inspected.swap_remove(index).identity
        {
            return Err(error.into());
        }

        // Starting with empty metadata would ignore the partitions of a directory that is already
        // in use.
        if !disk.exists(&metadata_dir.join(METADATA_DIR)) {
            let other_dirs = inspected.iter().filter(|dir| dir.path != metadata_dir);
            let mut used_dirs = other_dirs.filter(|dir| dir.id().is_some());
            if let Some(other) = used_dirs.next() {
                let other = other.path.clone();
                return Err(StartError::MetadataMissing {
                    metadata: metadata_dir,
                    other,
                });
            }
        }

        // The configured cluster id counts only for a directory that has no identity yet.
        let new_cluster_id = if metadata_identity.is_none() {
            config.cluster_id.as_deref()
        } else {
            None
        };
        let claim = LogDirClaim::acquire(env, &metadata_dir, config.node_id, new_cluster_id, None)?;
        Ok(ClaimedLogDirs {
            inspected,
            metadata_dir,
            claim,
        })
    }

    /// The id of the cluster that the metadata belongs to.
    pub fn cluster_id(&self) -> &str {
        &self.claim.identity.cluster_id
    }

    /// Opens the log directories at startup. One that cannot be opened is listed as offline, as is
    /// a known one whose path is empty, because its disk is probably not mounted. Fails if none
    /// opens, or if one belongs to somebody else. Also returns the node's new list of directories,
    /// for the metadata.
    ///
    /// `loss` is what the node has lost since its last run. If that is everything, no directory
    /// counts as missing.
    pub(crate) fn open(
        self,
        env: &Env,
        image: &Image,
        node: NodeId,
        loss: Option<&DataLossReport>,
    ) -> Result<(LogDirs, NodeDirectories), StartError> {
        let has_lost_everything = loss == Some(&DataLossReport::Everything);
        let ClaimedLogDirs {
            inspected,
            metadata_dir,
            claim,
        } = self;
        let mut registered = image.directories(node).to_vec();
        let cluster_id = claim.identity.cluster_id.clone();
        let metadata_dir_id = claim.identity.directory_id;
        let mut claim = Some(claim);
        let present_ids: Vec<Uuid> = inspected.iter().filter_map(InspectedDir::id).collect();
        registered.retain(|directory| !has_lost_everything || present_ids.contains(&directory.id));

        let mut online: Vec<LogDir> = Vec::new();
        let mut offline: Vec<OfflineLogDir> = Vec::new();
        let mut first_error = None;
        let mut replaced = Vec::new();
        for InspectedDir { path, identity } in inspected {
            let registered_id = registered
                .iter()
                .find(|directory| Path::new(&directory.path) == path)
                .map(|directory| directory.id);
            let missing_id = registered_id.filter(|id| !present_ids.contains(id));
            let replacement_flag_file = path.join(REPLACES_LOST);
            let result = match identity {
                // The directory with the metadata is locked already.
                _ if path == metadata_dir => match claim.take() {
                    Some(claim) => {
                        LogDir::open_claimed(env, &path, claim, JournalConfig::default())
                    }
                    None => continue,
                },
                Err(error) => Err(error),
                Ok(None) if missing_id.is_some() && !env.disk.exists(&replacement_flag_file) => {
                    offline.push(OfflineLogDir {
                        id: missing_id,
                        reason: format!(
                            "the directory is empty or missing; mount its disk. If the disk is lost \
                             for good, create the empty file {}: its partitions then start empty",
                            replacement_flag_file.display()
                        ),
                        path,
                    });
                    continue;
                }
                Ok(_) => LogDirClaim::acquire(env, &path, node.0, Some(&cluster_id), missing_id)
                    .and_then(|claim| {
                        LogDir::open_claimed(env, &path, claim, JournalConfig::default())
                    }),
            };

            match result {
                Ok(dir) => {
                    // An operator has confirmed with this file that the empty disk replaces a lost
                    // one.
                    if env.disk.exists(&replacement_flag_file) {
                        replaced.extend(missing_id);
                        let _ = env.disk.remove_file(&replacement_flag_file);
                    }
                    online.push(dir);
                }
                Err(error) if is_configuration_error(&error) => return Err(error.into()),
                Err(error) => {
                    let reason = error.to_string();
                    offline.push(OfflineLogDir {
                        id: registered_id,
                        path,
                        reason,
                    });
                    first_error = first_error.or(Some(error));
                }
            }
        }

        if online.is_empty() {
            return Err(first_error.map_or(StartError::NoLogDir { offline }, StartError::from));
        }

        let legacy_home_id = (!has_lost_everything).then_some(metadata_dir_id);
        let all_dirs = directories_to_register(
            image,
            node,
            &registered,
            &online,
            &mut offline,
            metadata_dir_id,
            legacy_home_id,
        );
        let home_id = all_dirs
            .first()
            .map(|directory| directory.id)
            .unwrap_or_default();
        for dir in &online {
            // The directories divide the process's limit on open files among themselves.
            dir.set_log_dir_count(online.len());
        }

        let online = online
            .into_iter()
            .map(|dir| start_storage(node, dir))
            .collect::<Result<_, _>>()?;
        let log_dirs = LogDirs {
            node,
            home_id,
            metadata_dir_id,
            online,
            offline,
            metadata_claim: Mutex::new(claim),
        };
        log_dirs.log_offline_dirs(image);
        Ok((
            log_dirs,
            NodeDirectories {
                all: all_dirs,
                replaced,
            },
        ))
    }
}

/// Builds the list of log directories with which the node registers: those that are open, and
/// missing ones that still have partitions. The first is the home directory, which has the
/// partitions for which the metadata names no other. Adds missing ones to `offline` unless they are
/// already in it.
///
/// `registered` is the previous list. `legacy_home_id` is the home directory if metadata of an old
/// version has no list.
fn directories_to_register(
    image: &Image,
    node: NodeId,
    registered: &[Directory],
    online: &[LogDir],
    offline: &mut Vec<OfflineLogDir>,
    metadata_dir_id: Uuid,
    legacy_home_id: Option<Uuid>,
) -> Vec<Directory> {
    let find_online = |id: Uuid| online.iter().find(|dir| dir.identity().directory_id == id);
    let path_of = |dir: &LogDir| dir.path().to_string_lossy().into_owned();
    let mut directories: Vec<Directory> = Vec::new();
    for (index, directory) in registered.iter().enumerate() {
        let Directory { id, .. } = *directory;
        match find_online(id) {
            Some(dir) => directories.push(Directory {
                id,
                path: path_of(dir),
            }),
            None => {
                let is_offline = offline.iter().any(|missing| missing.id == Some(id));
                let is_empty =
                    count_partitions_in_dir(image, node, id, (index == 0).then_some(id)) == 0;
                // An empty directory that was removed from the configuration is no longer needed.
                if !is_offline && is_empty && index > 0 {
                    continue;
                }

                if !is_offline && !is_empty {
                    offline.push(OfflineLogDir {
                        id: Some(id),
                        path: PathBuf::from(&directory.path),
                        reason: "no directory in log.dirs has its id; add it there again"
                            .to_owned(),
                    });
                }
                directories.push(directory.clone());
            }
        }
    }

    if directories.is_empty()
        && image.topic_count() > 0
        && legacy_home_id.is_some_and(|id| find_online(id).is_none())
    {
        // The metadata comes from a version that supported only one directory, and that directory
        // is missing.
        directories.push(Directory {
            id: metadata_dir_id,
            path: String::new(),
        });
    }

    if directories.is_empty()
        && let Some(home) = find_online(metadata_dir_id).or(online.first())
    {
        directories.push(Directory {
            id: home.identity().directory_id,
            path: path_of(home),
        });
    }

    for dir in online {
        let id = dir.identity().directory_id;
        if directories.iter().all(|directory| directory.id != id) {
            directories.push(Directory {
                id,
                path: path_of(dir),
            });
        }
    }
    directories
}

/// The number of replicas that the metadata assigns to one log directory of `node`. A replica for
/// which it names no directory is in `home`.
fn count_partitions_in_dir(
    image: &Image,
    node: NodeId,
    directory: Uuid,
    home: Option<Uuid>,
) -> usize {
    let count_in_topic = |topic: &Arc<TopicImage>| {
        let indexed_partitions = (0..).zip(&topic.partitions);
        let on_node =
            indexed_partitions.filter(|(_, partition)| partition.replicas.contains(&node));
        let in_directory =
            on_node.filter(
                |(partition_index, _)| match topic.directory(*partition_index, node) {
                    Some(id) => id == directory,
                    None => home == Some(directory),
                },
            );
        in_directory.count()
    };
    image.topics().map(count_in_topic).sum()
}

/// Prepares an opened log directory for its partitions, and starts the threads that sync its logs.
/// If that fails, the directory is not at fault, so the node does not start instead of running
/// without it.
fn start_storage(node: NodeId, dir: LogDir) -> Result<Arc<Storage>, StartError> {
    // The ballast file holds a few megabytes that are released when the disk fills up.
    dir.maintain_ballast();
    let dir = Arc::new(dir);
    let syncer = Syncer::start(dir.clone(), WorkerNotifier::start(dir.env()))?;
    let partition_count = AtomicUsize::new(0);
    Ok(Arc::new(Storage {
        node,
        syncer: Arc::new(syncer),
        dir,
        partition_count,
        traffic: Default::default(),
    }))
}

/// Whether a log directory works but is the wrong one: in use, or of another node, cluster or
/// program. Starting without it would hide the mistake.
fn is_configuration_error(error: &LogDirError) -> bool {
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
    pub(crate) fn dir_of_replica(
        &self,
        topic: &TopicImage,
        partition: i32,
    ) -> Option<&Arc<Storage>> {
        let id = topic
            .directory(partition, self.node)
            .unwrap_or(self.home_id);
        self.online
            .iter()
            .find(|storage| storage.dir.identity().directory_id == id)
    }

    /// The state of a partition's replica on this node.
    #[must_use]
    pub fn replica_health(&self, topic: &TopicImage, partition: i32) -> ReplicaHealth {
        match self.dir_of_replica(topic, partition) {
            None => ReplicaHealth::Offline,
            Some(storage) if storage.dir.fatal_error().is_some() => ReplicaHealth::Fenced,
            Some(_) => ReplicaHealth::Online,
        }
    }

    /// Whether all directories are online and not fenced.
    #[must_use]
    pub fn are_all_healthy(&self) -> bool {
        self.offline.is_empty() && self.dirs().all(|dir| dir.fatal_error().is_none())
    }

    /// The log directories that accept new partitions, with the number of partitions in each, so
    /// that the controller can choose one. `None` if there is no choice, because the default
    /// directory is the only one. Full directories are included only if all are full, and fenced
    /// (failed) ones only if all are fenced.
    pub(crate) fn directory_loads(&self) -> Option<DirectoryLoads> {
        if let [only] = self.online.as_slice()
            && only.dir.identity().directory_id == self.home_id
            && self.offline.is_empty()
        {
            return None;
        }

        let is_working = |storage: &&Arc<Storage>| storage.dir.fatal_error().is_none();
        let has_free_space =
            |storage: &&Arc<Storage>| is_working(storage) && !storage.dir.is_full();
        let load_of = |storage: &Arc<Storage>| {
            let partition_count = storage.partition_count.load(Ordering::Relaxed);
            (
                storage.dir.identity().directory_id,
                u64::try_from(partition_count).unwrap_or(u64::MAX),
            )
        };
        let mut loads: Vec<_> = self
            .online
            .iter()
            .filter(has_free_space)
            .map(load_of)
            .collect();
        if loads.is_empty() {
            loads = self.online.iter().filter(is_working).map(load_of).collect();
        }
        if loads.is_empty() {
            loads = self.online.iter().map(load_of).collect();
        }
        Some(DirectoryLoads {
            node: self.node,
            loads,
        })
    }

    /// Finds the log directories that were restored from an old copy: the broker epoch saved in
    /// them is below the one that `last_epochs` has for their last use. The metadata directory
    /// cannot tell by itself that another disk was restored.
    pub(crate) fn find_stale_dirs(&self, last_epochs: &BTreeMap<Uuid, i64>) -> Vec<Uuid> {
        let mut stale_ids = Vec::new();
        for dir in self.dirs_without_metadata() {
            let id = dir.identity().directory_id;
            if dir
                .last_broker_epoch()
                .zip(last_epochs.get(&id))
                .is_some_and(|(saved_epoch, last_epoch)| saved_epoch < *last_epoch)
            {
                tracing::warn!(
                    dir = %dir.path().display(),
                    "this log directory is an old copy. Its replicas do not lead until they have copied what they lack"
                );
                stale_ids.push(id);
            }
        }
        stale_ids
    }

    /// Saves the broker epoch `epoch` in each log directory other than the one with the metadata,
    /// so that an old copy of it can be recognized. Returns the directories for which that
    /// succeeded.
    pub(crate) fn save_broker_epoch(&self, epoch: i64) -> impl Iterator<Item = (Uuid, i64)> {
        self.dirs_without_metadata().filter_map(move |dir| {
            dir.save_high_watermarks(|saved| saved.broker_epoch = Some(epoch))
                .ok()?;
            Some((dir.identity().directory_id, epoch))
        })
    }

    fn dirs_without_metadata(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.dirs()
            .filter(|dir| dir.identity().directory_id != self.metadata_dir_id)
    }

    /// Releases the metadata directory, so that another process can use it.
    pub(crate) fn close(&self) {
        *self.metadata_claim.lock() = None;
    }

    /// Logs an error for each log directory that could not be opened, with the number of its
    /// partitions.
    fn log_offline_dirs(&self, image: &Image) {
        for dir in &self.offline {
            let partitions = dir.id.map_or(0, |id| {
                count_partitions_in_dir(image, self.node, id, Some(self.home_id))
            });
            tracing::error!(
                dir = %dir.path.display(), partitions, reason = %dir.reason,
                "a log directory is offline, and so are its partitions; all others are served. \
                 Restart the broker when it is back"
            );
        }
    }
}
