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
use super::segment::{self, RollReason};
use super::writer::{Frame, Writer, WriterCommand};
use crate::ids::NodeId;
use crate::limits::MESSAGE_BYTES;
use crate::quorum::types::{Entry, LogId, StorageError, Types, Vote};
use crate::record::MetadataRecord;

/// The log store; clones share its state.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    writer: Writer,
    state: Arc<Mutex<MemoryLog>>,
    vote: Option<Vote>,
    /// The newest entry that was known to be committed when the node started.
    committed: Option<LogId>,
    /// Bytes appended since the counter was last reset.
    bytes_since_snapshot: Arc<AtomicU64>,
    /// Whether no other node is or was a member.
    is_alone: Arc<AtomicBool>,
}

/// The in-memory log. Its lock is held only briefly, never during I/O.
#[derive(Debug)]
struct MemoryLog {
    purged: Option<LogId>,
    /// Entries with consecutive indexes.
    entries: VecDeque<Entry>,
}

impl MemoryLog {
    fn last_log_id(&self) -> Option<LogId> {
        self.entries
            .back()
            .map(|entry| entry.log_id)
            .or(self.purged)
    }

    /// The number of entries before `index`.
    fn count_before(&self, index: u64) -> usize {
        let first = self
            .entries
            .front()
            .map_or(index, |entry| entry.log_id.index);
        usize::try_from(index.saturating_sub(first))
            .unwrap_or(usize::MAX)
            .min(self.entries.len())
    }
}

impl LogStore {
    pub(crate) fn new(
        writer: Writer,
        recovered: RecoveredLog,
        vote: Option<Vote>,
        committed: Option<LogId>,
        bytes_since_snapshot: Arc<AtomicU64>,
        is_alone: Arc<AtomicBool>,
    ) -> LogStore {
        let state = MemoryLog {
            purged: recovered.purged,
            entries: recovered.entries,
        };
        LogStore {
            writer,
            state: Arc::new(Mutex::new(state)),
            vote,
            committed,
            bytes_since_snapshot,
            is_alone,
        }
    }

    /// Keeps openraft from resuming as leader without an election. The directory may be an old
    /// copy, and the node would give its new entries the ids of those that it has lost.
    pub(crate) fn forget_leadership(&mut self, node: NodeId) {
        if let Some(vote) = self
            .vote
            .as_mut()
            .filter(|vote| vote.leader_id.node_id == node)
        {
            vote.committed = false;
        }
    }
}

/// Whether every start of a node writes an equivalent entry again.
fn is_rewritten_on_start(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Blank => true,
        EntryPayload::Normal(batch) => batch
            .records
            .iter()
            .all(MetadataRecord::is_rewritten_on_start),
        EntryPayload::Membership(_) => false,
    }
}

fn log_write_error(error: &io::Error) -> StorageError {
    StorageIOError::write_logs(error).into()
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let state = self.state.lock();
        let start = match range.start_bound() {
            Bound::Included(index) => state.count_before(*index),
            Bound::Excluded(index) => state.count_before(index.saturating_add(1)),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => state.count_before(index.saturating_add(1)),
            Bound::Excluded(index) => state.count_before(*index),
            Bound::Unbounded => state.entries.len(),
        };
        Ok(state
            .entries
            .iter()
            .take(end)
            .skip(start)
            .cloned()
            .collect())
    }

    /// Returns the entries with indexes from `start` up to `end`, which is excluded: at least one,
    /// and about as many as fit into a message to another node.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut entries = self.try_get_log_entries(start..end).await?;
        let mut bytes = 0;
        let fitting = entries.iter().take_while(|entry| {
            let fits = bytes < MESSAGE_BYTES;
            if let EntryPayload::Normal(batch) = &entry.payload {
                bytes += records_len(&batch.records);
            }
            fits
        });
        let fitting = fitting.count();
        entries.truncate(fitting);
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let state = self.state.lock();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last_log_id(),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let vote = *vote;
        self.writer
            .run(|done| WriterCommand::Vote { vote, done })
            .await
            .map_err(|error| StorageIOError::<NodeId>::write_vote(&error))?;
        self.vote = Some(vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.vote)
    }

    /// Records the commit index, without waiting for the write.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.committed = committed;
        // A single-node cluster commits its whole log at every start.
        if let Some(id) = committed
            && !self.is_alone.load(Ordering::Acquire)
        {
            self.writer
                .send(WriterCommand::Committed { id })
                .map_err(|error| log_write_error(&error))?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.committed)
    }

    /// Adds entries to the in-memory log, and queues them for the writer thread, which runs
    /// `callback` once they are durable.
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
                    self.is_alone.store(false, Ordering::Release);
                }
                // Tells the proposer that its batch has reached the log, so that it must not
                // propose it again.
                EntryPayload::Normal(batch) => batch.proposed.set(),
                EntryPayload::Membership(_) | EntryPayload::Blank => {}
            }
        }

        // A single node may delay such entries on a full disk, because its next start writes them
        // again.
        let is_renewed =
            self.is_alone.load(Ordering::Acquire) && entries.iter().all(is_rewritten_on_start);
        self.bytes_since_snapshot.fetch_add(
            u64::try_from(bytes.len()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
        let previous = {
            let mut state = self.state.lock();
            let previous = state.last_log_id();
            state.entries.extend(entries);
            previous
        };
        let frame = Frame {
            bytes,
            previous,
            last,
            is_rewritten_on_start: is_renewed,
        };
        self.writer
            .send(WriterCommand::Append {
                frame,
                done: callback,
            })
            .map_err(|error| log_write_error(&error))
    }

    /// Drops the entries from `from` on. On disk this starts a new segment, so that no durable byte
    /// is overwritten.
    async fn truncate(&mut self, from: LogId) -> Result<(), StorageError> {
        let previous = {
            let mut state = self.state.lock();
            let retained_count = state.count_before(from.index);
            if retained_count == state.entries.len() {
                return Ok(());
            }
            state.entries.truncate(retained_count);
            state.last_log_id()
        };
        self.writer
            .run(|done| WriterCommand::RollSegment {
                origin: RollReason::Truncated,
                previous,
                done,
            })
            .await
            .map_err(|error| log_write_error(&error))
    }

    /// Drops the entries up to `upto`, which a snapshot covers. If the snapshot reaches past the
    /// log's end, the log continues in a new segment.
    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError> {
        let needs_new_segment = {
            let mut state = self.state.lock();
            // After a crash while a snapshot was installed, entries of an earlier term can reach
            // past it. They go too.
            let is_past_end = state
                .last_log_id()
                .is_none_or(|last| last.index < upto.index || last < upto);
            let purged_count = if is_past_end {
                state.entries.len()
            } else {
                state.count_before(upto.index.saturating_add(1))
            };
            state.entries.drain(..purged_count);
            // A purge up to this entry has happened already.
            if state
                .purged
                .is_some_and(|purged| purged.index >= upto.index)
            {
                return Ok(());
            }
            state.purged = Some(upto);
            is_past_end
        };
        if needs_new_segment {
            let previous = Some(upto);
            self.writer
                .run(|done| WriterCommand::RollSegment {
                    origin: RollReason::Snapshot,
                    previous,
                    done,
                })
                .await
                .map_err(|error| log_write_error(&error))?;
        }
        self.writer
            .run(|done| WriterCommand::Purge { upto, done })
            .await
            .map_err(|error| log_write_error(&error))
    }
}
