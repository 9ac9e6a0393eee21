//! Moves replicas between the log directories of this node (KIP-113), one at a time.
//!
//! 1. A [`PartitionTransfer`] copies the log while it is in use.
//! 2. The replica resigns, and the transfer copies the rest. Clients retry meanwhile.
//! 3. The metadata records the new directory, or the old one again if the copy failed.
//! 4. [`crate::apply`] opens the replica where the metadata says, and deletes the other copy.
//!
//! Nothing is written to either copy from 2 to 4, so both are right whichever a crash leaves in the
//! metadata. The next start deletes the other one.
//!
//! Each target directory lists its moves in a file, so the next start resumes them. It copies an
//! unfinished replica again.

use std::collections::BTreeMap;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use log::{IoThrottle, LogError, PartitionTransfer, TransferProgress};
use metadata::{DirectoryChange, Operation, Outcome};
use parking_lot::Mutex;
use replication::{Partition, PartitionId, Storage};
use tokio::sync::Notify;

use crate::limits::MOVE_REST_BYTES_MAX;
use crate::node::Node;
use crate::observer::Observer;
use crate::replicas::Replicas;
use crate::throttle::{StopSignal, Throttle, UNLIMITED_RATE};
use crate::topic_table::TopicRef;

/// The time between two attempts to record a directory.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// The file with the moves to a log directory. Each line has a topic id and a partition.
const MOVES_FILE: &str = "moves";
const MOVES_FILE_BYTES_MAX: u64 = 64 << 20;

/// A move of a replica to another log directory that is pending or under way.
#[derive(Debug)]
pub struct LogDirMove {
    /// The log directory that gets the replica.
    pub target: Arc<Storage>,
    /// How much of the replica is there.
    pub progress: TransferProgress,
    cancel: StopSignal,
}

/// Why a replica is not moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogDirMoveError {
    /// The path is not one of `log.dirs`.
    UnknownDirectory,
    /// This node has no such replica, or not yet.
    NoReplica,
    /// One of the two directories has failed, or the target is full.
    Storage,
}

/// A replica that has stopped serving to finish its move, and the log directory with its second
/// copy.
pub(crate) type PendingSwitch = Option<(Arc<Partition>, Arc<Storage>)>;

/// The moves of replicas between this node's log directories: at most one for each replica.
#[derive(Debug)]
pub struct LogDirMoves {
    node: Arc<Node>,
    replicas: Arc<Replicas>,
    observer: Arc<dyn Observer>,
    pending: Mutex<BTreeMap<PartitionId, Arc<LogDirMove>>>,
    move_added: Notify,
    /// What the file of each directory says. Held while the files are written.
    saved_files: Mutex<BTreeMap<PathBuf, String>>,
    /// Held while files are copied. Taken before `pending_switch`.
    copy_lock: Mutex<()>,
    /// Held while the rest of a log is copied, and while a metadata change is applied.
    pub(crate) pending_switch: Mutex<PendingSwitch>,
}

impl LogDirMoves {
    /// Creates the manager of moves between log directories, without any pending move.
    #[must_use]
    pub fn new(replicas: Arc<Replicas>, observer: Arc<dyn Observer>) -> LogDirMoves {
        LogDirMoves {
            node: replicas.node.clone(),
            replicas,
            observer,
            pending: Mutex::default(),
            move_added: Notify::new(),
            saved_files: Mutex::default(),
            copy_lock: Mutex::default(),
            pending_switch: Mutex::new(None),
        }
    }

    /// Cancels all moves, and waits until no file is being copied.
    pub fn stop(&self) {
        for job in self.pending.lock().values() {
            job.cancel.stop();
        }
        drop(self.copy_lock.lock());
    }
}

/// Throttles a move to the rate that is set at the moment, and stops it when the replica is gone.
struct MoveThrottle<'a> {
    node: &'a Node,
    replica: &'a Partition,
    throttle: Mutex<Throttle<'a>>,
}

impl IoThrottle for MoveThrottle<'_> {
    /// Sleeps after a copy step of `bytes`, at the current rate limit. Returns false if the move
    /// has to stop.
    fn continue_after(&self, bytes: u64) -> bool {
        let mut throttle = self.throttle.lock();
        throttle.bytes_per_second = self.node.config().move_bytes_per_second;
        !self.replica.is_stopped() && throttle.continue_after(bytes)
    }
}

impl LogDirMoves {
    /// Queues a move of a replica to the log directory at `path`, as for `AlterReplicaLogDirs`.
    /// Cancels a move to any other directory.
    pub fn move_replica(
        &self,
        topic: &str,
        partition_index: i32,
        path: &Path,
    ) -> Result<(), LogDirMoveError> {
        let Some(target) = self
            .replicas
            .log_dirs
            .online()
            .iter()
            .find(|storage| storage.dir.path() == path)
        else {
            let is_offline = self
                .replicas
                .log_dirs
                .offline()
                .iter()
                .any(|dir| dir.path == path);
            return Err(if is_offline {
                LogDirMoveError::Storage
            } else {
                LogDirMoveError::UnknownDirectory
            });
        };

        let replica = self
            .replicas
            .topics
            .topic(TopicRef::Name(topic))
            .and_then(|topic| topic.replica(partition_index));
        let replica = replica.ok_or(LogDirMoveError::NoReplica)?;

        let cannot_copy = replica.log_dir_failure().is_some()
            || target.dir.fatal_error().is_some()
            || target.dir.is_full();
        if cannot_copy && !Arc::ptr_eq(replica.storage(), target) {
            return Err(LogDirMoveError::Storage);
        }

        let mut pending = self.pending.lock();
        if pending
            .get(replica.id())
            .is_none_or(|existing| !Arc::ptr_eq(&existing.target, target))
        {
            // Queue the move even if the replica is in the target now, because it may be too late
            // to cancel its move away from there.
            let new_move = LogDirMove {
                target: target.clone(),
                progress: TransferProgress::default(),
                cancel: StopSignal::default(),
            };
            if let Some(replaced) = pending.insert(replica.id().clone(), Arc::new(new_move)) {
                replaced.cancel.stop();
            }
            self.move_added.notify_one();
        }
        Ok(())
    }

    /// The move of a replica to another log directory, if there is one.
    #[must_use]
    pub fn pending_move_of(&self, replica: &Partition) -> Option<Arc<LogDirMove>> {
        let job = self.pending.lock().get(replica.id()).cloned();
        job.filter(|job| !Arc::ptr_eq(&job.target, replica.storage()))
    }

    /// Saves the pending moves in their target directories, so that they survive a restart.
    pub async fn save(self: &Arc<LogDirMoves>) {
        let moves = self.clone();
        // The runtime is stopping if there is an error.
        let _ = env::blocking(move || moves.write_move_files()).await;
    }

    /// Rewrites the file in each working log directory that lists the pending moves into it, if
    /// that list has changed. The next start resumes them. It blocks.
    fn write_move_files(&self) {
        let mut saved_files = self.saved_files.lock();
        let disk = &self.node.env.disk;
        for storage in self
            .replicas
            .log_dirs
            .online()
            .iter()
            .filter(|storage| storage.dir.fatal_error().is_none())
        {
            let line_for = |(id, job): (&PartitionId, &Arc<LogDirMove>)| {
                Arc::ptr_eq(&job.target, storage)
                    .then(|| format!("{} {}\n", id.topic_id.0, id.index))
            };
            let path = storage.dir.path().join(MOVES_FILE);
            let content: String = self.pending.lock().iter().filter_map(line_for).collect();
            if saved_files.get(&path).map_or("", String::as_str) == content {
                continue;
            }

            let result = if content.is_empty() {
                disk.remove_file(&path)
            } else {
                disk.replace(&path, content.as_bytes())
            };
            match result {
                Ok(()) => drop(saved_files.insert(path, content)),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "cannot save the moves, so a restart may end them");
                }
            }
        }
    }

    /// Queues the moves between log directories again that the last process has saved in their
    /// target directories. It blocks.
    pub fn resume(&self) {
        for dir in self.replicas.log_dirs.dirs() {
            let path = dir.path().join(MOVES_FILE);
            // A directory without the file has no moves.
            let Ok(content) = self.node.env.disk.read(&path, MOVES_FILE_BYTES_MAX) else {
                continue;
            };
            let content = String::from_utf8_lossy(&content).into_owned();
            for (topic_id, partition_index) in
                content.lines().filter_map(|line| line.split_once(' '))
            {
                let topic = topic_id.parse().ok().and_then(|topic_id| {
                    self.replicas
                        .topics
                        .topic(TopicRef::Id(metadata::TopicId(topic_id)))
                });
                if let Some((topic, partition_index)) = topic.zip(partition_index.parse().ok())
                    && let Err(error) = self.move_replica(&topic.name, partition_index, dir.path())
                {
                    tracing::warn!(topic = %topic.name, partition = partition_index, refusal = ?error, "cannot continue the move to another log directory");
                }
            }
            self.saved_files.lock().insert(path, content);
        }
    }

    /// Carries out the pending moves between log directories one at a time, until the task is
    /// aborted.
    pub async fn run(self: Arc<LogDirMoves>) {
        loop {
            self.save().await;
            let next_move = self
                .pending
                .lock()
                .first_key_value()
                .map(|(id, job)| (id.clone(), job.clone()));
            let Some((id, job)) = next_move else {
                self.move_added.notified().await;
                continue;
            };

            if let Some(replica) = self
                .local_replica(&id)
                .filter(|replica| !Arc::ptr_eq(replica.storage(), &job.target))
            {
                self.execute_move(&replica, &job).await;
                self.replicas.purge_deleted_files();
            }
            // A newer move of the same replica stays.
            self.pending
                .lock()
                .retain(|_, other| !Arc::ptr_eq(other, &job));
        }
    }

    fn local_replica(&self, id: &PartitionId) -> Option<Arc<Partition>> {
        self.replicas
            .topics
            .topic(TopicRef::Id(id.topic_id))?
            .replica(id.index)
    }

    /// Copies a replica to the target log directory of `job`. Then records in the metadata where to
    /// reopen it: in the target, or after a failure in its old directory.
    async fn execute_move(
        self: &Arc<LogDirMoves>,
        replica: &Arc<Partition>,
        job: &Arc<LogDirMove>,
    ) {
        let moves = self.clone();
        let replica_to_copy = replica.clone();
        let job_to_copy = job.clone();
        let copy_result =
            env::blocking(move || moves.copy_replica(&replica_to_copy, &job_to_copy)).await;
        let PartitionId {
            topic,
            index: partition,
            ..
        } = replica.id();
        let to = job.target.dir.path().display().to_string();

        match &copy_result {
            Ok(Ok(())) => tracing::info!(%topic, partition, to, "copied the partition"),
            // The move was cancelled, the replica is gone, or the node is stopping.
            Ok(Err(LogError::Closed)) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::error!(%topic, partition, to, %error, "cannot move the partition");
            }
        }

        let storage = if matches!(copy_result, Ok(Ok(()))) {
            &job.target
        } else {
            replica.storage()
        };
        // Retry until the change is applied. A request without a response may still take effect, so
        // it cannot be abandoned.
        while let Some(change) = self.directory_change(replica, storage) {
            let outcome = self.node.submit(Operation::ChangeDirectory(change)).await;
            if !matches!(outcome, Ok(Outcome::DirectoryChanged(Ok(())))) {
                tracing::debug!(%topic, partition, ?outcome, "the directory is not recorded yet");
                env::clock::sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Builds the metadata change that assigns `replica` to the log directory `storage`, which
    /// reopens it there after it has stopped serving for a move. `None` if no change is needed: the
    /// replica still serves, has been reopened, or is gone.
    fn directory_change(
        &self,
        replica: &Arc<Partition>,
        storage: &Storage,
    ) -> Option<DirectoryChange> {
        // Take the image before the check below, so that its partition epoch is not that of a later
        // replica.
        let image = self.node.image();
        let id = replica.id();
        self.local_replica(id)
            .filter(|current| Arc::ptr_eq(current, replica) && current.is_stopped())?;
        Some(DirectoryChange {
            topic: id.topic_id,
            partition: id.index,
            partition_epoch: image
                .topic_by_id(id.topic_id)?
                .partition(id.index)?
                .partition_epoch,
            node: self.node.id,
            broker_epoch: image.broker(self.node.id).map_or(-1, |broker| broker.epoch),
            directory: storage.dir.identity().directory_id,
        })
    }

    /// Copies a replica's log to another log directory. Copies while the log is in use, until
    /// little is left. Then stops the replica from serving, and copies the rest.
    /// [`LogError::Closed`] means that the move was cancelled, or that the replica is gone.
    fn copy_replica(&self, replica: &Arc<Partition>, job: &LogDirMove) -> Result<(), LogError> {
        let _copy_guard = self.copy_lock.lock();
        let wait_unless_cancelled = |pause| {
            let should_continue = job.cancel.sleep_unless_stopped(pause) && !replica.is_stopped();
            if should_continue {
                Ok(())
            } else {
                Err(LogError::Closed)
            }
        };
        wait_unless_cancelled(Duration::ZERO)?;

        let id = replica.id();
        let source = &replica.storage().dir;
        let target = &job.target.dir;
        let throttle = Mutex::new(Throttle::new(
            &job.cancel,
            &self.node.env,
            source,
            UNLIMITED_RATE,
        ));
        let move_throttle = MoveThrottle {
            node: &self.node,
            replica,
            throttle,
        };

        let mut transfer = PartitionTransfer::begin(target, &id.topic, id.topic_id.0, id.index)?;
        loop {
            let log = replica.log()?;
            // Sync now, so that closing the log has little left to sync. A failure is ignored,
            // because closing fails then too.
            let _ = log.sync();
            let remaining_bytes = transfer.catch_up(&log, &move_throttle, &job.progress)?;
            // Without the quorum, the new directory could not be recorded, and the stopped replica
            // could not be reopened.
            if self.node.is_cut_off_from_quorum() {
                wait_unless_cancelled(RETRY_BACKOFF)?;
            } else if remaining_bytes <= MOVE_REST_BYTES_MAX {
                break;
            }
        }

        let mut pending_switch = self.pending_switch.lock();
        wait_unless_cancelled(Duration::ZERO)?;
        replica.resign_and_stop();
        // The coordinators on top of the replica have to resign too.
        if let Some(topic) = self.replicas.topics.topic(TopicRef::Id(id.topic_id)) {
            self.observer.on_topic_changed(&topic);
        }

        let log = source.open_log(&id.topic, id.index, id.topic_id.0, replica.config())?;
        transfer.finish(source, &log)?;
        *pending_switch = Some((replica.clone(), job.target.clone()));
        Ok(())
    }
}
