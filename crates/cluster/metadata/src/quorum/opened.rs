//! Opens the files of the quorum, and checks that they fit together.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use env::Env;
use parking_lot::Mutex;

use super::config::QuorumConfig;
use super::error::QuorumError;
use super::published::PublishedImage;
use super::state_machine::{Snapshots, StateMachine};
use super::types::{self, StoredMembership};
use crate::files::error::FileError;
use crate::files::log::LogStore;
use crate::files::snapshot::{self, Snapshot};
use crate::files::writer::{self, KEEP_ALL, Writer};
use crate::files::{committed, recovery, vote};
use crate::ids::NodeId;
use crate::limits::SEGMENT_BYTES_MAX;

/// The opened files, ready to start the quorum on.
pub(super) struct OpenedFiles {
    pub(super) log: LogStore,
    pub(super) log_store_is_empty: bool,
    /// The members of the quorum according to the newest entry about them, committed or not.
    pub(super) members: StoredMembership,
    pub(super) state_machine: StateMachine,
    pub(super) published: Arc<PublishedImage>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) writer: Writer,
    pub(super) thread: env::thread::Thread,
    /// The bytes that were appended to the log since the last snapshot.
    pub(super) bytes_since_snapshot: Arc<AtomicU64>,
    /// Whether the cluster has never had another node; see [`super::Quorum::is_alone`].
    pub(super) is_alone: Arc<AtomicBool>,
}

/// The content of the files, before the quorum writes to them.
pub(super) struct StoredFiles {
    vote: Option<types::Vote>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) log: recovery::RecoveredLog,
}

impl StoredFiles {
    /// Reads the vote, the newest snapshot and the log in `dir`, and checks that they fit together.
    pub(super) fn read(env: &Env, dir: &Path) -> Result<StoredFiles, QuorumError> {
        let disk = &*env.disk;
        disk.create_dir_all(dir).map_err(FileError::io(dir))?;
        let vote = vote::read(disk, dir)?;
        let snapshot = snapshot::read_newest(disk, dir)?;
        let log = recovery::recover(disk, dir)?;
        let vote = vote.map(|vote| with_deferred_vote(vote, snapshot.as_ref(), &log));
        check_consistent(dir, vote.as_ref(), snapshot.as_ref(), &log)?;
        Ok(StoredFiles {
            vote,
            snapshot,
            log,
        })
    }
}

impl OpenedFiles {
    /// Syncs the metadata files as they were read, starts the writer thread, and builds Raft's log
    /// store and state machine on them.
    pub(super) fn open(
        env: &Env,
        dir: &Path,
        StoredFiles {
            vote,
            snapshot,
            log,
        }: StoredFiles,
        config: &QuorumConfig,
    ) -> Result<OpenedFiles, QuorumError> {
        let disk = &*env.disk;
        let oldest_retained = snapshot::oldest_retained_index(disk, dir)?;
        recovery::sync_recovered(disk, dir, &log)?;
        let committed = committed::read(disk, dir)?.filter(|id| log.contains(id));

        let keep_from = Arc::new(AtomicU64::new(oldest_retained.unwrap_or(KEEP_ALL)));
        let bytes_since_snapshot = Arc::new(AtomicU64::new(0));
        let (writer, thread) = writer::start(
            &env.supervisor,
            writer::Files {
                disk: env.disk.clone(),
                dir: dir.to_owned(),
                segments: log.segments.clone(),
                segment_bytes: config.segment_bytes.min(SEGMENT_BYTES_MAX),
                keep_from: keep_from.clone(),
            },
        )
        .map_err(FileError::io(dir))?;

        let newest_snapshot = snapshot.as_ref().map(|snapshot| (snapshot.meta(), None));
        let state = snapshot.unwrap_or_else(|| Snapshot {
            last_log_id: None,
            voters: StoredMembership::default(),
            image: Arc::default(),
        });
        let published = Arc::new(PublishedImage::new(state.image.clone()));
        let snapshots = Arc::new(Snapshots {
            disk: env.disk.clone(),
            dir: dir.to_owned(),
            newest: Mutex::new(newest_snapshot),
            keep_from,
            bytes_since_snapshot: bytes_since_snapshot.clone(),
            closed: Mutex::default(),
        });
        let is_alone = Arc::new(AtomicBool::new(false));
        Ok(OpenedFiles {
            log_store_is_empty: log.last_log_id().is_none() && state.last_log_id.is_none(),
            members: log
                .last_membership()
                .unwrap_or_else(|| state.voters.clone()),
            log: LogStore::new(
                writer.clone(),
                log,
                vote,
                committed,
                bytes_since_snapshot.clone(),
                is_alone.clone(),
            ),
            state_machine: StateMachine::new(state, published.clone(), snapshots.clone()),
            published,
            snapshots,
            writer,
            thread,
            bytes_since_snapshot,
            is_alone,
        })
    }
}

/// Whether `node` is the only member there ever was: the first entry has not been followed by
/// another one about members.
pub(super) fn is_alone(node: NodeId, members: &StoredMembership) -> bool {
    members.log_id().is_none_or(|id| id.index == 0)
        && members.nodes().all(|(member, _)| *member == node)
}

/// Returns the `stored` vote, or the later one that a full disk has kept from its file.
///
/// Only a node that is alone defers a vote ([`writer`]), and only one for itself. Its last entry
/// shows which term it has won.
fn with_deferred_vote(
    stored: types::Vote,
    snapshot: Option<&Snapshot>,
    log: &recovery::RecoveredLog,
) -> types::Vote {
    let node = stored.leader_id.node_id;
    let members = log
        .last_membership()
        .or_else(|| snapshot.map(|snapshot| snapshot.voters.clone()));
    // A snapshot can be written before the deferred entries that it covers.
    let last = log
        .last_log_id()
        .max(snapshot.and_then(|snapshot| snapshot.last_log_id));
    match last.map(|last| last.leader_id) {
        Some(leader)
            if leader.node_id == node
                && leader.term > stored.leader_id.term
                && members.is_some_and(|members| is_alone(node, &members)) =>
        {
            types::Vote::new_committed(leader.term, node)
        }
        _ => stored,
    }
}

/// Checks that the Raft vote, the snapshot and the log, each valid on its own, also fit together.
fn check_consistent(
    dir: &Path,
    vote: Option<&types::Vote>,
    snapshot: Option<&Snapshot>,
    log: &recovery::RecoveredLog,
) -> Result<(), FileError> {
    let snapshot_end = snapshot
        .and_then(|snapshot| snapshot.last_log_id)
        .map(|last| last.index);
    let log_start = log.purged.map(|purged| purged.index);
    if log_start > snapshot_end {
        let reason = format!(
            "the log begins after entry {log_start:?}, but the newest snapshot ends at entry \
             {snapshot_end:?}: the entries in between are missing"
        );
        return Err(FileError::damaged(dir, 0, reason));
    }

    // A new log stores its first entry before its first vote.
    let last_term = log.last_log_id().map_or(0, |last| last.leader_id.term);
    if vote.map_or(0, |vote| vote.leader_id.term) < last_term {
        let reason =
            format!("the log has entries of term {last_term}, but the stored vote is older");
        return Err(FileError::damaged(&dir.join("vote"), 0, reason));
    }
    Ok(())
}
