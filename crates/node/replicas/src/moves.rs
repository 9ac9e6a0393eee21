//! Moves replicas between the log directories of this node (KIP-113), one at a time.
//!
//! 1. A [`Transfer`] copies the log while it is in use.
//! 2. The replica resigns, and the transfer copies the rest. Clients retry meanwhile.
//! 3. The metadata records the new directory, or the old one again if the copy failed.
//! 4. [`crate::apply`] opens the replica where the metadata says, and deletes the other copy.
//!
//! Nothing is written to either copy from 2 to 4, so both are right whichever a crash leaves in the metadata.
//! The next start deletes the other one.
//!
//! Each target directory lists its moves in a file, so the next start resumes them. It copies an unfinished replica again.

use std::collections::BTreeMap;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use log::{LogError, Pace, Transfer, TransferProgress};
use metadata::{DirectoryChange, Operation, Outcome};
use parking_lot::Mutex;
use replication::{Partition, PartitionId, Storage};
use tokio::sync::Notify;

use crate::limits::MOVE_REST_BYTES_MAX;
use crate::node::Node;
use crate::observer::Observer;
use crate::pace::{Stop, Throttle};
use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

/// The time between two attempts to record a directory.
const RECORD_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// The file with the moves to a log directory. Each line has a topic id and a partition.
const LIST: &str = "moves";
const LIST_BYTES_MAX: u64 = 64 << 20;

/// A move that waits or is under way.
#[derive(Debug)]
pub struct Move {
    /// The log directory that gets the replica.
    pub target: Arc<Storage>,
    /// How much of the replica is there.
    pub progress: TransferProgress,
    cancel: Stop,
}

/// Why a replica is not moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveRefusal {
    /// The path is not one of `log.dirs`.
    UnknownDirectory,
    /// This node has no such replica, or not yet.
    NoReplica,
    /// One of the two directories has failed, or the target is full.
    Storage,
}

/// A replica that has resigned for its move, and the directory with its second copy.
pub(crate) type Switching = Option<(Arc<Partition>, Arc<Storage>)>;

/// The moves of this node: at most one for each replica.
#[derive(Debug)]
pub struct Moves {
    node: Arc<Node>,
    replicas: Arc<Replicas>,
    observer: Arc<dyn Observer>,
    wanted: Mutex<BTreeMap<PartitionId, Arc<Move>>>,
    added: Notify,
    /// What the file of each directory says. Held while the files are written.
    saved: Mutex<BTreeMap<PathBuf, String>>,
    /// Held while files are copied. Taken before `switching`.
    copying: Mutex<()>,
    /// Held during step 2, and while a metadata change is applied.
    pub(crate) switching: Mutex<Switching>,
}

impl Moves {
    /// No replica moves until one is asked to.
    #[must_use]
    pub fn new(replicas: Arc<Replicas>, observer: Arc<dyn Observer>) -> Moves {
        Moves {
            node: replicas.node.clone(),
            replicas,
            observer,
            wanted: Mutex::default(),
            added: Notify::new(),
            saved: Mutex::default(),
            copying: Mutex::default(),
            switching: Mutex::new(None),
        }
    }

    /// Cancels all moves, and waits until no file is being copied.
    pub fn stop(&self) {
        for job in self.wanted.lock().values() {
            job.cancel.stop();
        }
        drop(self.copying.lock());
    }
}

/// Throttles a move to the rate that is set at the moment, and stops it when the replica is gone.
struct MovePace<'a> {
    node: &'a Node,
    replica: &'a Partition,
    throttle: Mutex<Throttle<'a>>,
}

impl Pace for MovePace<'_> {
    fn spent(&self, bytes: u64) -> bool {
        let mut throttle = self.throttle.lock();
        throttle.bytes_per_second = self.node.config().move_bytes_per_second;
        !self.replica.is_retired() && throttle.spent(bytes)
    }
}

impl Moves {
    /// Begins to move a replica to the log directory at `path`. Cancels a move to any other directory.
    pub fn move_replica(&self, topic: &str, index: i32, path: &Path) -> Result<(), MoveRefusal> {
        let Some(target) =
            self.replicas.log_dirs.online().iter().find(|storage| storage.dir.path() == path)
        else {
            let is_offline = self.replicas.log_dirs.offline().iter().any(|dir| dir.path == path);
            return Err(if is_offline {
                MoveRefusal::Storage
            } else {
                MoveRefusal::UnknownDirectory
            });
        };

        let replica = self
            .replicas
            .topics
            .topic(TopicRef::Name(topic))
            .and_then(|topic| topic.replica(index));
        let replica = replica.ok_or(MoveRefusal::NoReplica)?;

        let cannot_copy =
            replica.fenced().is_some() || target.dir.fenced().is_some() || target.dir.is_full();
        if cannot_copy && !Arc::ptr_eq(replica.storage(), target) {
            return Err(MoveRefusal::Storage);
        }

        let mut wanted = self.wanted.lock();
        if wanted.get(replica.id()).is_none_or(|known| !Arc::ptr_eq(&known.target, target)) {
            // Queue the move even if the replica is in the target now, because it may be too late to cancel its move away from there.
            let job = Move {
                target: target.clone(),
                progress: TransferProgress::default(),
                cancel: Stop::default(),
            };
            if let Some(before) = wanted.insert(replica.id().clone(), Arc::new(job)) {
                before.cancel.stop();
            }
            self.added.notify_one();
        }
        Ok(())
    }

    /// The move of a replica to another log directory, if there is one.
    #[must_use]
    pub fn move_of(&self, replica: &Partition) -> Option<Arc<Move>> {
        let job = self.wanted.lock().get(replica.id()).cloned();
        job.filter(|job| !Arc::ptr_eq(&job.target, replica.storage()))
    }

    /// Saves the pending moves in their target directories, so that they survive a restart.
    pub async fn save(self: &Arc<Moves>) {
        let moves = self.clone();
        // The runtime is stopping if there is an error.
        let _ = env::blocking(move || moves.write_lists()).await;
    }

    /// Rewrites the list of moves in each working log directory, if it has changed. It blocks.
    fn write_lists(&self) {
        let mut saved = self.saved.lock();
        let disk = &self.node.env.disk;
        for storage in self.replicas.log_dirs.online().iter().filter(|it| it.dir.fenced().is_none())
        {
            let line = |(id, job): (&PartitionId, &Arc<Move>)| {
                Arc::ptr_eq(&job.target, storage)
                    .then(|| format!("{} {}\n", id.topic_id.0, id.index))
            };
            let path = storage.dir.path().join(LIST);
            let list: String = self.wanted.lock().iter().filter_map(line).collect();
            if saved.get(&path).map_or("", String::as_str) == list {
                continue;
            }

            let written = if list.is_empty() {
                disk.remove_file(&path)
            } else {
                disk.replace(&path, list.as_bytes())
            };
            match written {
                Ok(()) => drop(saved.insert(path, list)),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "cannot save the moves, so a restart may end them");
                }
            }
        }
    }

    /// Resumes the moves that the last process has saved. It blocks.
    pub fn resume(&self) {
        for dir in self.replicas.log_dirs.dirs() {
            let path = dir.path().join(LIST);
            let Ok(list) = self.node.env.disk.read(&path, LIST_BYTES_MAX) else { continue };
            let list = String::from_utf8_lossy(&list).into_owned();
            for (id, number) in list.lines().filter_map(|line| line.split_once(' ')) {
                let topic = id
                    .parse()
                    .ok()
                    .and_then(|id| self.replicas.topics.topic(TopicRef::Id(metadata::TopicId(id))));
                if let Some((topic, number)) = topic.zip(number.parse().ok())
                    && let Err(refusal) = self.move_replica(&topic.name, number, dir.path())
                {
                    tracing::warn!(topic = %topic.name, partition = number, ?refusal, "cannot continue the move to another log directory");
                }
            }
            self.saved.lock().insert(path, list);
        }
    }

    /// Carries out the pending moves one at a time, until the task is aborted.
    pub async fn move_replicas(self: Arc<Moves>) {
        loop {
            self.save().await;
            let next =
                self.wanted.lock().first_key_value().map(|(id, job)| (id.clone(), job.clone()));
            let Some((id, job)) = next else {
                self.added.notified().await;
                continue;
            };

            if let Some(replica) =
                self.replica_of(&id).filter(|it| !Arc::ptr_eq(it.storage(), &job.target))
            {
                self.carry_out(&replica, &job).await;
                self.replicas.remove_deleted();
            }
            self.wanted.lock().retain(|_, other| !Arc::ptr_eq(other, &job));
        }
    }

    fn replica_of(&self, id: &PartitionId) -> Option<Arc<Partition>> {
        self.replicas.topics.topic(TopicRef::Id(id.topic_id))?.replica(id.index)
    }

    /// Copies a replica to the target of `job`. Then records in the metadata where to reopen it: in the target, or after a failure in
    /// its old directory.
    async fn carry_out(self: &Arc<Moves>, replica: &Arc<Partition>, job: &Arc<Move>) {
        let moves = self.clone();
        let moved = replica.clone();
        let moved_job = job.clone();
        let copied = env::blocking(move || moves.transfer(&moved, &moved_job)).await;
        let PartitionId { topic, index: partition, .. } = replica.id();
        let to = job.target.dir.path().display().to_string();

        match &copied {
            Ok(Ok(())) => tracing::info!(%topic, partition, to, "copied the partition"),
            Ok(Err(LogError::Closed)) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::error!(%topic, partition, to, %error, "cannot move the partition");
            }
        }

        let storage = if matches!(copied, Ok(Ok(()))) { &job.target } else { replica.storage() };
        // Retry until the change is applied. A request without an answer may still take effect, so it cannot be abandoned.
        while let Some(change) = self.directory_change(replica, storage) {
            let outcome = self.node.submit(Operation::ChangeDirectory(change)).await;
            if !matches!(outcome, Ok(Outcome::DirectoryChanged(Ok(())))) {
                tracing::debug!(%topic, partition, ?outcome, "the directory is not recorded yet");
                env::clock::sleep(RECORD_AGAIN_AFTER).await;
            }
        }
    }

    /// The request that opens a resigned replica again. `None` if there is no need for one.
    fn directory_change(
        &self,
        replica: &Arc<Partition>,
        storage: &Storage,
    ) -> Option<DirectoryChange> {
        // Take the image before the check below, so that its partition epoch is not that of a later replica.
        let image = self.node.image();
        let id = replica.id();
        self.replica_of(id).filter(|now| Arc::ptr_eq(now, replica) && now.is_retired())?;
        Some(DirectoryChange {
            topic: id.topic_id,
            partition: id.index,
            partition_epoch: image.topic_by_id(id.topic_id)?.partition(id.index)?.partition_epoch,
            node: self.node.id,
            broker_epoch: image.broker(self.node.id).map_or(-1, |broker| broker.epoch),
            directory: storage.dir.identity().directory_id,
        })
    }

    /// Steps 1 and 2: copies the log while it is in use, resigns the replica, and copies the rest. [`LogError::Closed`] means that the
    /// move was cancelled, or that the replica is gone.
    fn transfer(&self, replica: &Arc<Partition>, job: &Move) -> Result<(), LogError> {
        let _copying = self.copying.lock();
        let go_on = |after| {
            let is_wanted = job.cancel.wait(after) && !replica.is_retired();
            if is_wanted { Ok(()) } else { Err(LogError::Closed) }
        };
        go_on(Duration::ZERO)?;

        let id = replica.id();
        let source = &replica.storage().dir;
        let target = &job.target.dir;
        let throttle = Mutex::new(Throttle::new(&job.cancel, &self.node.env, source, f64::MAX));
        let rate = MovePace { node: &self.node, replica, throttle };

        let mut transfer = Transfer::begin(target, &id.topic, id.topic_id.0, id.index)?;
        loop {
            let log = replica.log()?;
            // Sync now, so that closing the log has little left to sync. A failure is ignored, because closing fails then too.
            let _ = log.sync();
            let rest = transfer.catch_up(&log, &rate, &job.progress)?;
            if self.node.is_cut_off() {
                go_on(RECORD_AGAIN_AFTER)?;
            } else if rest <= MOVE_REST_BYTES_MAX {
                break;
            }
        }

        let mut switching = self.switching.lock();
        go_on(Duration::ZERO)?;
        replica.resign();
        if let Some(topic) = self.replicas.topics.topic(TopicRef::Id(id.topic_id)) {
            self.observer.follow(&topic);
        }

        let log = source.open_log(&id.topic, id.index, id.topic_id.0, replica.config())?;
        transfer.finish(source, &log)?;
        *switching = Some((replica.clone(), job.target.clone()));
        Ok(())
    }
}
