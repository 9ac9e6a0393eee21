//! openraft's log storage: entries are kept in memory, and the writer thread makes them durable.
//!
//! Memory holds all entries since the last snapshot; the snapshot settings in `limits` bound them.
//! Files are read only at start.
//!
//! `append` returns only once its entries are durable, although openraft allows it earlier.
//! openraft would then send, replay and record as committed an entry that this node can still lose.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::Mutex;

use super::entry::encoded_records;
use super::recovery::RecoveredLog;
use super::segment::{self, RollReason};
use super::writer::{Frame, Writer, WriterCommand};
use crate::ids::NodeId;
use crate::limits::MESSAGE_BYTES;
use crate::quorum::types::{Entry, LogId, Types, Vote};
use crate::record::MetadataRecord;

/// The log store; clones share its state.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    writer: Writer,
    state: Arc<Mutex<MemoryLog>>,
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
    vote: Option<Vote>,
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

    /// Whether `node` has both the vote and the last entry.
    fn was_last_leader(&self, node: NodeId) -> bool {
        self.vote.is_some_and(|vote| vote.leader_id.node_id == node)
            && self
                .last_log_id()
                .is_some_and(|last| last.leader_id.node_id == node)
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
            vote,
            purged: recovered.purged,
            entries: recovered.entries,
        };
        LogStore {
            writer,
            state: Arc::new(Mutex::new(state)),
            committed,
            bytes_since_snapshot,
            is_alone,
        }
    }

    /// Keeps the node from reporting itself as the leader of its stored vote. The directory may be
    /// an old copy, so only an election may make it lead again.
    pub(crate) fn forget_leadership(&mut self, node: NodeId) {
        if let Some(vote) = &mut self.state.lock().vote
            && vote.leader_id.node_id == node
        {
            vote.committed = false;
        }
    }

    /// Drops the log if the snapshot that ends with `snapshot_end` is newer than all of it.
    ///
    /// A crash during the installation of a snapshot can leave entries of an earlier term that
    /// reach past it. openraft takes those for damage, and would not start.
    pub(crate) async fn purge_superseded(&mut self, snapshot_end: Option<LogId>) -> io::Result<()> {
        let log_end = self.state.lock().last_log_id();
        match snapshot_end {
            Some(upto) if log_end < snapshot_end => self.purge(upto).await,
            _ => Ok(()),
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

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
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

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state.lock().vote)
    }

    /// Returns the entries with indexes from `start` up to `end`, which is excluded: at least one,
    /// and about as many as fit into a message to another node.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.try_get_log_entries(start..end).await?;
        let mut bytes = 0;
        let fitting = entries.iter().take_while(|entry| {
            let fits = bytes < MESSAGE_BYTES;
            if let EntryPayload::Normal(batch) = &entry.payload {
                bytes += encoded_records(batch).len();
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

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state.lock();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last_log_id(),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        // A node that is alone elects itself again at each start, and promises nobody anything.
        let is_reelection = self.is_alone.load(Ordering::Acquire)
            && self.state.lock().was_last_leader(vote.leader_id.node_id);
        if is_reelection {
            self.writer.send(WriterCommand::DeferVote { vote })?;
        } else {
            self.writer
                .run(|done| WriterCommand::Vote { vote, done })
                .await?;
        }
        self.state.lock().vote = Some(vote);
        Ok(())
    }

    /// Records the commit index, without waiting for the write.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.committed = committed;
        // A single-node cluster commits its whole log at every start.
        if let Some(id) = committed
            && !self.is_alone.load(Ordering::Acquire)
        {
            self.writer.send(WriterCommand::Committed { id })?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed)
    }

    /// Adds entries to the in-memory log, and waits until the writer thread has made them durable.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let Some(last) = entries.last().map(|entry| entry.log_id) else {
            callback.io_completed(Ok(()));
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
        let is_alone = self.is_alone.load(Ordering::Acquire);
        let is_renewed = is_alone && entries.iter().all(is_rewritten_on_start);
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
            is_alone,
            is_rewritten_on_start: is_renewed,
        };
        self.writer
            .run(|done| WriterCommand::Append { frame, done })
            .await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    /// Drops the entries after `last_retained`. On disk this starts a new segment, so that no
    /// durable byte is overwritten.
    async fn truncate_after(&mut self, last_retained: Option<LogId>) -> io::Result<()> {
        let previous = {
            let mut state = self.state.lock();
            let retained_count =
                last_retained.map_or(0, |last| state.count_before(last.index.saturating_add(1)));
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
    }

    /// Drops the entries up to `upto`, which a snapshot covers. If the snapshot reaches past the
    /// log's end, the log continues in a new segment.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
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
                .await?;
        }
        self.writer
            .run(|done| WriterCommand::Purge { upto, done })
            .await
    }
}
