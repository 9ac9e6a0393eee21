//! openraft's log storage: entries are kept in memory, and the writer thread makes them durable.
//!
//! Memory holds all entries since the last snapshot; the snapshot settings in `limits` bound them.
//! Files are read only at start. Entries are readable as soon as `append` returns, and durable once
//! its callback runs.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::Mutex;

use super::entry::records_len;
use super::recovery::RecoveredLog;
use super::segment::{self, Origin};
use super::writer::{Frame, Job, Writer};
use crate::ids::NodeId;
use crate::limits::MESSAGE_BYTES;
use crate::quorum::types::{Entry, LogId, StorageError, Types, Vote};
use crate::record::MetadataRecord;

/// The log store; clones share its state.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    writer: Writer,
    state: Arc<Mutex<State>>,
    vote: Option<Vote>,
    /// The newest entry that was known to be committed when the node started.
    committed: Option<LogId>,
    /// Bytes appended since the counter was last reset.
    grown: Arc<AtomicU64>,
    /// Whether no other node is or was a member.
    alone: Arc<AtomicBool>,
}

/// The in-memory log. Its lock is held only briefly, never during I/O.
#[derive(Debug)]
struct State {
    purged: Option<LogId>,
    /// Entries with consecutive indexes.
    entries: VecDeque<Entry>,
}

impl State {
    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    /// The number of entries before `index`.
    fn before(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(index, |entry| entry.log_id.index);
        usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.entries.len())
    }
}

impl LogStore {
    pub(crate) fn new(
        writer: Writer,
        recovered: RecoveredLog,
        vote: Option<Vote>,
        committed: Option<LogId>,
        grown: Arc<AtomicU64>,
        alone: Arc<AtomicBool>,
    ) -> LogStore {
        let state = State { purged: recovered.purged, entries: recovered.entries };
        LogStore { writer, state: Arc::new(Mutex::new(state)), vote, committed, grown, alone }
    }

    /// Keeps openraft from resuming as leader without an election. The directory may be an old copy, and the node would give its
    /// new entries the ids of those that it has lost.
    pub(crate) fn forget_leadership(&mut self, node: NodeId) {
        if let Some(vote) = self.vote.as_mut().filter(|vote| vote.leader_id.node_id == node) {
            vote.committed = false;
        }
    }
}

/// Whether every start of a node writes an equivalent entry again.
fn is_renewed(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Blank => true,
        EntryPayload::Normal(batch) => batch.records.iter().all(MetadataRecord::is_renewed),
        EntryPayload::Membership(_) => false,
    }
}

fn failed_logs(error: &io::Error) -> StorageError {
    StorageIOError::write_logs(error).into()
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let state = self.state.lock();
        let start = match range.start_bound() {
            Bound::Included(index) => state.before(*index),
            Bound::Excluded(index) => state.before(index.saturating_add(1)),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => state.before(index.saturating_add(1)),
            Bound::Excluded(index) => state.before(*index),
            Bound::Unbounded => state.entries.len(),
        };
        Ok(state.entries.iter().take(end).skip(start).cloned().collect())
    }

    /// Returns at least one entry, and no more than fit into a message to another node.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut entries = self.try_get_log_entries(start..end).await?;
        let mut bytes = 0;
        let fit = entries.iter().take_while(|entry| {
            let fits = bytes < MESSAGE_BYTES;
            if let EntryPayload::Normal(batch) = &entry.payload {
                bytes += records_len(&batch.records);
            }
            fits
        });
        let fit = fit.count();
        entries.truncate(fit);
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let state = self.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let vote = *vote;
        self.writer
            .run(|done| Job::Vote { vote, done })
            .await
            .map_err(|error| StorageIOError::<NodeId>::write_vote(&error))?;
        self.vote = Some(vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.committed = committed;
        // A node that is alone commits its whole log at every start.
        if let Some(id) = committed
            && !self.alone.load(Ordering::Acquire)
        {
            self.writer.send(Job::Committed { id }).map_err(|error| failed_logs(&error))?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let Some(last) = entries.last().map(|entry| entry.log_id) else {
            callback.log_io_completed(Ok(()));
            return Ok(());
        };

        let bytes = segment::encode_frame(&entries);
        for entry in &entries {
            match &entry.payload {
                EntryPayload::Membership(members) if members.nodes().count() > 1 => {
                    self.alone.store(false, Ordering::Release);
                }
                EntryPayload::Normal(batch) => batch.proposed.set(),
                EntryPayload::Membership(_) | EntryPayload::Blank => {}
            }
        }

        let is_renewed = self.alone.load(Ordering::Acquire) && entries.iter().all(is_renewed);
        self.grown.fetch_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX), Ordering::Relaxed);
        let previous = {
            let mut state = self.state.lock();
            let previous = state.last();
            state.entries.extend(entries);
            previous
        };
        let frame = Frame { bytes, previous, last, is_renewed };
        self.writer.send(Job::Append { frame, done: callback }).map_err(|error| failed_logs(&error))
    }

    async fn truncate(&mut self, from: LogId) -> Result<(), StorageError> {
        let previous = {
            let mut state = self.state.lock();
            let keep = state.before(from.index);
            if keep == state.entries.len() {
                return Ok(());
            }
            state.entries.truncate(keep);
            state.last()
        };
        self.writer
            .run(|done| Job::Begin { origin: Origin::Truncated, previous, done })
            .await
            .map_err(|error| failed_logs(&error))
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError> {
        let beyond_the_end = {
            let mut state = self.state.lock();
            // After a crash while a snapshot was installed, entries of an earlier term can reach past it. They go too.
            let beyond = state.last().is_none_or(|last| last.index < upto.index || last < upto);
            let gone = if beyond {
                state.entries.len()
            } else {
                state.before(upto.index.saturating_add(1))
            };
            state.entries.drain(..gone);
            if state.purged.is_some_and(|purged| purged.index >= upto.index) {
                return Ok(());
            }
            state.purged = Some(upto);
            beyond
        };
        if beyond_the_end {
            let previous = Some(upto);
            self.writer
                .run(|done| Job::Begin { origin: Origin::Snapshot, previous, done })
                .await
                .map_err(|error| failed_logs(&error))?;
        }
        self.writer.run(|done| Job::Purge { upto, done }).await.map_err(|error| failed_logs(&error))
    }
}
