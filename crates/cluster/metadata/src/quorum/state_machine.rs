//! The state machine: replays committed entries into images and writes images as snapshots.
//!
//! The image is kept in memory. At start it is loaded from the newest snapshot, and openraft
//! replays the log after it. An entry whose records were decided against a different image is
//! skipped. Every node has the same image at this point, so all of them skip it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use env::Disk;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;

use super::published::{Change, PublishedImage};
use super::types::{Applied, Entry, LogId, RaftSnapshot, SnapshotMeta, StoredMembership, Types};
use crate::delta::Delta;
use crate::files::error::{FileError, is_disk_full};
use crate::files::snapshot::{self, Snapshot};
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::replay::ReplayError;

/// A snapshot, with its content if the disk had no room for it.
type NewestSnapshot = (SnapshotMeta, Option<Arc<[u8]>>);

/// The snapshot files.
#[derive(Debug)]
pub(crate) struct Snapshots {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    /// The newest snapshot that openraft knows.
    pub(crate) newest: Mutex<Option<NewestSnapshot>>,
    pub(crate) keep_from: Arc<AtomicU64>,
    /// Bytes appended to the log since the last snapshot.
    pub(crate) bytes_since_snapshot: Arc<AtomicU64>,
    /// Whether the files may no longer be touched. The lock is held during any work on them,
    /// because a blocking thread keeps running after everybody who waited for it has gone.
    pub(crate) closed: Mutex<bool>,
}

impl Snapshots {
    /// Runs `work` on a blocking thread. Only one runs at a time, and none after
    /// [`Snapshots::close`].
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Snapshots>,
        work: impl FnOnce(&Snapshots) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let snapshots = self.clone();
        let run = move || {
            let closed = snapshots.closed.lock();
            if *closed {
                return Err(io::Error::other("the metadata snapshots are closed"));
            }
            work(&snapshots)
        };
        env::blocking(run).await.map_err(io::Error::other)?
    }

    /// Waits for the work in progress and refuses any further work.
    pub(crate) async fn close(self: &Arc<Snapshots>) {
        let snapshots = self.clone();
        let closed = env::blocking(move || *snapshots.closed.lock() = true).await;
        if let Err(error) = closed {
            tracing::warn!(%error, "cannot close the metadata snapshots");
        }
    }

    /// The last entry of the newest snapshot that openraft knows.
    pub(super) fn newest_log_id(&self) -> Option<LogId> {
        let newest = self.newest.lock();
        newest.as_ref().and_then(|(meta, _)| meta.last_log_id)
    }

    /// Validates and writes a snapshot that has arrived from the leader, before openraft hears of
    /// it. Skips the write if a newer one exists. Returns the content.
    pub(super) async fn store(
        self: &Arc<Snapshots>,
        last_log_id: Option<LogId>,
        content: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        self.run(move |snapshots| {
            Snapshot::decode(&content).map_err(io::Error::other)?;
            if last_log_id > snapshots.newest_log_id() {
                snapshots.write(last_log_id, &content)?;
            }
            Ok(content)
        })
        .await
    }

    /// Writes a snapshot file, and updates how much of the log has to stay.
    fn write(&self, last_log_id: Option<LogId>, content: &[u8]) -> io::Result<()> {
        let oldest_retained = snapshot::write(&*self.disk, &self.dir, last_log_id, content)
            .map_err(FileError::into_io)?;
        if let Some(index) = oldest_retained {
            self.keep_from.store(index, Ordering::Release);
        }
        self.bytes_since_snapshot.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Offers a snapshot to other nodes from now on, unless a newer one was installed meanwhile.
    fn offer(&self, meta: SnapshotMeta, unwritten: Option<Arc<[u8]>>) {
        let mut newest = self.newest.lock();
        if newest
            .as_ref()
            .is_none_or(|(current, _)| current.last_log_id <= meta.last_log_id)
        {
            *newest = Some((meta, unwritten));
        }
    }
}

#[derive(Debug)]
pub(crate) struct StateMachine {
    state: Snapshot,
    published: Arc<PublishedImage>,
    snapshots: Arc<Snapshots>,
}

impl StateMachine {
    pub(crate) fn new(
        state: Snapshot,
        published: Arc<PublishedImage>,
        snapshots: Arc<Snapshots>,
    ) -> StateMachine {
        StateMachine {
            state,
            published,
            snapshots,
        }
    }

    /// Applies one committed Raft entry and publishes the new image. A batch of records that was
    /// decided against another metadata version is skipped as `Outdated`. Every entry advances the
    /// version.
    fn replay(&mut self, entry: &Entry) -> Result<Applied, ReplayError> {
        let id = entry.log_id;
        let before = &self.state.image;
        let next = match &entry.payload {
            EntryPayload::Normal(batch) if batch.base_version == before.version() => {
                Some(before.try_apply(&batch.records)?)
            }
            EntryPayload::Normal(_) | EntryPayload::Blank => None,
            EntryPayload::Membership(voters) => {
                self.state.voters = StoredMembership::new(Some(id), voters.clone());
                None
            }
        };

        let applied = match (&next, &entry.payload) {
            (Some(_), _) => Applied::Replayed,
            (None, EntryPayload::Normal(_)) => Applied::Outdated,
            (None, _) => Applied::Nothing,
        };
        let (image, mut delta) = next.unwrap_or_else(|| ((**before).clone(), Delta::default()));
        let image = Arc::new(image.with_version(id.index, Some(id.leader_id.node_id)));
        delta.controller_changed = before.controller() != image.controller();
        self.state.image = image.clone();
        self.state.last_log_id = Some(id);
        self.published.publish(&Change {
            image,
            delta: Arc::new(delta),
        });
        Ok(applied)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.state.last_log_id, self.state.voters.clone()))
    }

    /// Replays the entries. The proposer of each gets its response after the image is published.
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = self.replay(&entry).map_err(|error| {
                io::Error::other(format!("entry {}: {error}", entry.log_id.index))
            })?;
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
        }
    }

    /// Replaces the metadata image with a snapshot from the leader, writes its file unless that
    /// exists, and publishes the change.
    async fn install_snapshot(&mut self, _: &SnapshotMeta, content: Vec<u8>) -> io::Result<()> {
        let write = move |snapshots: &Snapshots| {
            let snapshot = Snapshot::decode(&content).map_err(io::Error::other)?;
            if !snapshots
                .disk
                .exists(&snapshot::path(&snapshots.dir, snapshot.last_log_id))
            {
                snapshots.write(snapshot.last_log_id, &content)?;
            }
            snapshots.offer(snapshot.meta(), None);
            Ok(snapshot)
        };

        let snapshot = self.snapshots.run(write).await?;
        let delta = Arc::new(Delta::between(&self.state.image, &snapshot.image));
        self.published.publish(&Change {
            image: snapshot.image.clone(),
            delta,
        });
        self.state = snapshot;
        Ok(())
    }

    /// Returns the newest snapshot for a follower, from its file, or from memory if the disk was
    /// too full to write it.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let Some((meta, in_memory)) = self.snapshots.newest.lock().clone() else {
            return Ok(None);
        };

        let last_log_id = meta.last_log_id;
        // The receiver checks the content, so it is sent as it is.
        let read = move |snapshots: &Snapshots| match in_memory {
            Some(content) => Ok(content.to_vec()),
            None => snapshots.disk.read(
                &snapshot::path(&snapshots.dir, last_log_id),
                SNAPSHOT_BYTES_MAX,
            ),
        };
        let snapshot = self.snapshots.run(read).await?;
        Ok(Some(RaftSnapshot { meta, snapshot }))
    }
}

/// Writes one image as a snapshot while newer entries are replayed.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    state: Snapshot,
    snapshots: Arc<Snapshots>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Vec<u8>;

    /// Encodes the metadata image and writes it as a snapshot file. On a full disk, keeps the
    /// snapshot in memory instead.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let state = self.state.clone();
        let write = move |snapshots: &Snapshots| {
            let content = state.encode();
            let in_memory = match snapshots.write(state.last_log_id, &content) {
                // The files of the log stay until a snapshot covers them, see `keep_from`. But
                // openraft drops the entries, and asks for the snapshot when another node needs
                // them.
                Err(error) if is_disk_full(&error) => {
                    tracing::warn!(
                        dir = %snapshots.dir.display(), %error,
                        "cannot write a snapshot of the cluster metadata: the next start has more to read"
                    );
                    Some(content.as_slice().into())
                }
                result => result.map(|()| None)?,
            };
            snapshots.offer(state.meta(), in_memory);
            Ok(content)
        };

        let snapshot = self.snapshots.run(write).await?;
        let meta = self.state.meta();
        Ok(RaftSnapshot { meta, snapshot })
    }
}
