//! The thread that writes the log and the vote, one job at a time.
//!
//! A job completes when its bytes are durable and the durable end has been recorded, which costs no
//! extra sync ([`durable_end`](super::durable_end)). After a failed write or sync, the thread
//! writes nothing more: the state of the disk is unknown until the next start reads it (a failed
//! fsync may drop dirty pages). Every later job fails with the reason of the first failure.
//!
//! A full disk is not a failure. Space for entries is allocated before they are proposed
//! ([`super::preallocation`]). If that was impossible, a job waits until there is space. On a node
//! that is alone, entries that every start writes again must not wait, because otherwise it could
//! not start on a full disk. They complete at once, stay in memory, and are written before anything
//! else. A crash before that loses them, and the next start creates them again. With other nodes,
//! which would keep what this one lost, they wait like any other.
//!
//! A node that is alone also begins a new term at each start. Its vote is written before the next
//! entry. The vote needs a new file, so a full disk may have room only for the entry. The entry
//! then goes first, because it may be the one that frees space, and the vote follows when there is
//! room.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use env::disk::{Disk, File, OpenMode};
use env::thread::{Receiver, Sender, Thread, channel};
use tokio::sync::oneshot;

use super::committed::CommittedFile;
use super::durable_end::{DurableEnd, DurableEndFile};
use super::error::{FileError, is_disk_full};
use super::preallocation::{PREALLOCATED_BYTES, Preallocator, ReservedSpace};
use super::recovery::Segment;
use super::segment::{self, Header, RollReason};
use super::vote;
use crate::quorum::types::{LogId, Vote};

/// Receives the result of a job.
pub(crate) type Done = oneshot::Sender<io::Result<()>>;

pub(crate) enum WriterCommand {
    /// Write one frame.
    Append { frame: Frame, done: Done },
    /// Allocate this much space for future entries, or as much as there is.
    Preallocate { bytes: u64, done: Done },
    /// Start a new segment that continues after `previous`.
    RollSegment {
        origin: RollReason,
        previous: Option<LogId>,
        done: Done,
    },
    /// A snapshot covers the log up to this entry, so that older segments may go.
    Purge { upto: LogId, done: Done },
    /// Store the vote.
    Vote { vote: Vote, done: Done },
    /// Store the vote of a node that is alone before the next frame, or once there is room.
    DeferVote { vote: Vote },
    /// Record that the log is committed up to this entry.
    Committed { id: LogId },
    /// Reply and stop the thread.
    Stop { done: Done },
}

/// What one append writes.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) bytes: Vec<u8>,
    /// The entry before its first.
    pub(crate) previous: Option<LogId>,
    /// Its last entry.
    pub(crate) last: LogId,
    /// Whether no other node is or was a member, also after these entries.
    pub(crate) is_alone: bool,
    /// Whether the next start writes all of these entries again, and no other node has them.
    pub(crate) is_rewritten_on_start: bool,
}

/// A handle that sends jobs to the thread.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    jobs: Sender<WriterCommand>,
    /// The space allocated for future entries.
    pub(crate) reserved_space: ReservedSpace,
    /// Whether the last attempt to write a deferred vote has found the disk full.
    pub(crate) is_vote_blocked: Arc<AtomicBool>,
    stopping: Arc<AtomicBool>,
}

impl Writer {
    pub(crate) fn send(&self, job: WriterCommand) -> io::Result<()> {
        self.jobs.send(job).map_err(|_| stopped())
    }

    /// Makes jobs that wait for disk space fail from now on.
    pub(crate) fn stop_waiting_for_space(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Sends a job and waits for its result.
    pub(crate) async fn run(&self, job: impl FnOnce(Done) -> WriterCommand) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.send(job(done))?;
        result.await.unwrap_or_else(|_| Err(stopped()))
    }
}

fn stopped() -> io::Error {
    io::Error::other("the metadata log is closed")
}

/// The files that the thread writes.
pub(crate) struct Files {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) segments: VecDeque<Segment>,
    /// The size at which a segment is full.
    pub(crate) segment_bytes: u64,
    /// The index from which the log must be kept, or [`KEEP_ALL`]; see [`super::snapshot::write`].
    pub(crate) keep_from: Arc<AtomicU64>,
}

/// The value of `keep_from` while the whole log must be kept.
pub(crate) const KEEP_ALL: u64 = u64::MAX;

/// Starts the thread that writes the metadata log and the Raft vote. Returns the handle that sends
/// it commands, and the thread.
pub(crate) fn start(supervisor: &env::Supervisor, files: Files) -> io::Result<(Writer, Thread)> {
    let (jobs, queue) = channel();
    let reserved_space = ReservedSpace::default();
    let stopping = Arc::new(AtomicBool::new(false));
    let is_vote_blocked = Arc::new(AtomicBool::new(false));
    let writer = Writer {
        jobs,
        is_vote_blocked: is_vote_blocked.clone(),
        reserved_space: reserved_space.clone(),
        stopping: stopping.clone(),
    };
    let thread = supervisor.spawn_thread("metadata-log".to_owned(), move || {
        let writer_thread = WriterThread {
            files,
            active_file: None,
            durable_end: DurableEndFile::default(),
            committed: CommittedFile::default(),
            preallocator: Preallocator::new(reserved_space),
            has_partial_frame: false,
            deferred_frames: VecDeque::new(),
            deferred_vote: None,
            is_vote_blocked,
            stopping,
            failure: None,
        };
        writer_thread.run(&queue);
    })?;
    Ok((writer, thread))
}

/// The state of the writer thread.
struct WriterThread {
    files: Files,
    /// The newest segment; opened by the first write to it.
    active_file: Option<Arc<dyn File>>,
    durable_end: DurableEndFile,
    committed: CommittedFile,
    preallocator: Preallocator,
    /// Whether a write that found the disk full may have left bytes after the newest segment's end.
    has_partial_frame: bool,
    /// Frames that were acknowledged but not written, because the disk is full.
    deferred_frames: VecDeque<Frame>,
    /// A vote that was acknowledged but not written.
    deferred_vote: Option<Vote>,
    /// [`Writer::is_vote_blocked`]
    is_vote_blocked: Arc<AtomicBool>,
    /// Whether the quorum is stopping, so that jobs no longer wait for disk space.
    stopping: Arc<AtomicBool>,
    /// The reason of the first failure. Once it is set, nothing more is written.
    failure: Option<String>,
}

/// How often a job that waits for disk space is tried again.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often writing the deferred frames is tried again.
const DEFERRED_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl WriterThread {
    /// Waits for the next command to the writer thread; `None` once all senders are gone.
    /// Meanwhile, keeps retrying the writes that were deferred on a full disk.
    fn next_command(&mut self, queue: &Receiver<WriterCommand>) -> Option<WriterCommand> {
        while (!self.deferred_frames.is_empty() || self.deferred_vote.is_some())
            && self.failure.is_none()
        {
            match queue.recv_timeout(DEFERRED_RETRY_INTERVAL) {
                Ok(command) => return Some(command),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {
                    // `run_unless_failed` logs a failure, and the next command reports it. 0
                    // preallocates only the usual amount.
                    let _ = self.run_unless_failed(|writer| writer.flush_and_preallocate(0));
                }
            }
        }
        queue.recv_timeout(Duration::MAX).ok()
    }

    /// The loop of the thread that writes the metadata log: carries out the commands in order and
    /// reports each result, until it is stopped.
    fn run(mut self, queue: &Receiver<WriterCommand>) {
        while let Some(command) = self.next_command(queue) {
            match command {
                WriterCommand::Append { frame, done } => {
                    let _ =
                        done.send(self.run_unless_failed(|writer| writer.write_or_defer(frame)));
                }
                WriterCommand::Preallocate { bytes, done } => {
                    let _ = done
                        .send(self.run_unless_failed(|writer| writer.flush_and_preallocate(bytes)));
                }
                WriterCommand::RollSegment {
                    origin: reason,
                    previous,
                    done,
                } => {
                    let result = self.run_unless_failed(|writer| {
                        writer.retry_while_disk_full(|writer| {
                            writer.write_deferred()?;
                            writer.roll_segment(reason, previous)
                        })
                    });
                    let _ = done.send(result);
                }
                WriterCommand::Purge { upto, done } => {
                    let _ = done.send(self.run_unless_failed(|writer| writer.purge(upto)));
                }
                WriterCommand::Vote { vote, done } => {
                    let result = self.run_unless_failed(|writer| {
                        writer.retry_while_disk_full(|writer| writer.write_vote(&vote))
                    });
                    let _ = done.send(result);
                }
                WriterCommand::DeferVote { vote } => self.deferred_vote = Some(vote),
                WriterCommand::Committed { id } => {
                    if self.failure.is_none() {
                        self.committed.put(&*self.files.disk, &self.files.dir, &id);
                    }
                }
                WriterCommand::Stop { done } => {
                    // The next start writes these frames again if they cannot be written now.
                    if self.failure.is_none() {
                        let _ = self.write_deferred();
                    }
                    let _ = done.send(Ok(()));
                    return;
                }
            }
        }
    }

    /// Runs `work`, unless an earlier write has failed. If `work` fails, all later calls fail too,
    /// because the state of the disk is then unknown.
    fn run_unless_failed(
        &mut self,
        work: impl FnOnce(&mut WriterThread) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(reason) = &self.failure {
            return Err(io::Error::other(reason.clone()));
        }
        work(self).inspect_err(|error| {
            if is_disk_full(error) && self.stopping.load(Ordering::Acquire) {
                // The disk is fine, but the quorum is stopping. Refuse further jobs without an
                // ERROR line.
                self.failure = Some(error.to_string());
                return;
            }
            let dir = self.files.dir.display();
            tracing::error!(dir = %dir, %error, "metadata log fenced after a failed write");
            self.failure = Some(format!("{dir} is fenced after a failed write: {error}"));
        })
    }

    /// Writes the entries of one append (a frame) to the metadata log, after all deferred ones.
    ///
    /// On a full disk, it waits for space. The exception are entries that every start of the node
    /// writes again: they are deferred in memory and reported as written, so that the node can
    /// still start.
    fn write_or_defer(&mut self, frame: Frame) -> io::Result<()> {
        let result = self.write_deferred().and_then(|()| self.append(&frame));
        match result {
            Err(error) if is_disk_full(&error) && frame.is_rewritten_on_start => {
                if self.deferred_frames.is_empty() {
                    tracing::error!(
                        dir = %self.files.dir.display(), %error,
                        "the disk is full: the metadata log cannot record this start yet; delete topics or \
                         records, shorten retention, or enlarge the disk"
                    );
                }
                self.preallocator.report_no_space();
                self.deferred_frames.push_back(frame);
                Ok(())
            }
            Err(error) if is_disk_full(&error) => self.retry_while_disk_full(|writer| {
                writer.write_deferred()?;
                writer.append(&frame)
            }),
            result => result,
        }
    }

    /// Replaces the stored vote, and any deferred one.
    fn write_vote(&mut self, vote: &Vote) -> io::Result<()> {
        vote::write(&*self.files.disk, &self.files.dir, vote).map_err(FileError::into_io)?;
        self.deferred_vote = None;
        self.is_vote_blocked.store(false, Ordering::Release);
        Ok(())
    }

    /// Writes the deferred vote if there is room, and then the frames that were deferred on a full
    /// disk, in order. What cannot be written stays deferred.
    fn write_deferred(&mut self) -> io::Result<()> {
        if let Some(vote) = self.deferred_vote
            && let Err(error) = self.write_vote(&vote)
            && !is_disk_full(&error)
        {
            return Err(error);
        }
        self.is_vote_blocked
            .store(self.deferred_vote.is_some(), Ordering::Release);

        while let Some(frame) = self.deferred_frames.pop_front() {
            if let Err(error) = self.append(&frame) {
                self.deferred_frames.push_front(frame);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Repeats `work` until it no longer fails for lack of disk space, or the node stops.
    fn retry_while_disk_full(
        &mut self,
        mut work: impl FnMut(&mut WriterThread) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut is_logged = false;
        loop {
            match work(self) {
                Err(error) if is_disk_full(&error) && !self.stopping.load(Ordering::Acquire) => {
                    if !is_logged {
                        is_logged = true;
                        tracing::error!(
                            dir = %self.files.dir.display(), %error,
                            "the disk is full: the metadata log waits for free space"
                        );
                    }
                    env::thread::pause(DISK_FULL_RETRY_INTERVAL);
                }
                result => return result,
            }
        }
    }

    /// Writes the deferred frames, then preallocates `bytes` for future entries. A full disk is not
    /// an error here.
    fn flush_and_preallocate(&mut self, bytes: u64) -> io::Result<()> {
        match self.write_deferred() {
            Err(error) if is_disk_full(&error) => return Ok(()),
            result => result?,
        }
        self.preallocate(bytes)
    }

    /// Preallocates at least `bytes` past the end of the newest segment, as far as the disk has
    /// space.
    fn preallocate(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(len) = self.files.segments.back().map(|newest| newest.len) {
            let file = self.active_segment_file()?;
            self.preallocator.preallocate(&*file, len, bytes);
        }
        Ok(())
    }

    /// Writes and syncs the entries of one append, in a new segment if the newest one is full. Then
    /// renews the preallocated space.
    fn append(&mut self, frame: &Frame) -> io::Result<()> {
        // With other members, a log that is ahead of the vote counts as damage.
        if let Some(vote) = self.deferred_vote.filter(|_| !frame.is_alone) {
            self.write_vote(&vote)?;
        }

        let frame_len = u64::try_from(frame.bytes.len()).unwrap_or(u64::MAX);
        let is_segment_full =
            self.files.segments.back().is_none_or(|newest| {
                newest.len.saturating_add(frame_len) > self.files.segment_bytes
            });

        if is_segment_full {
            match self.roll_segment(RollReason::Full, frame.previous) {
                // The current segment may still have allocated space.
                Err(error) if is_disk_full(&error) && !self.files.segments.is_empty() => {}
                result => result?,
            }
        }

        let file = self.active_segment_file()?;
        let Some(newest) = self.files.segments.back_mut() else {
            return Err(io::Error::other("no segment to append to"));
        };

        let written = file.write_all_at(&[IoSlice::new(&frame.bytes)], newest.len);
        self.has_partial_frame |= written.is_err();
        written?;
        // The error kind is hidden, so that a failed sync is never retried as a full disk.
        file.sync_data().map_err(io::Error::other)?;
        newest.len += frame_len;
        newest.last_index = Some(frame.last.index);
        self.record_durable_end();
        // 0 asks for no more than the usual amount.
        self.preallocate(0)
    }

    /// Records that everything in the segments is durable.
    fn record_durable_end(&mut self) {
        if let Some(Segment { sequence, len, .. }) = self.files.segments.back() {
            let end = DurableEnd {
                sequence: *sequence,
                len: *len,
            };
            self.durable_end
                .put(&*self.files.disk, &self.files.dir, end);
        }
    }

    /// The file of the newest segment, which is opened on first use.
    fn active_segment_file(&mut self) -> io::Result<Arc<dyn File>> {
        if let Some(file) = &self.active_file {
            return Ok(file.clone());
        }
        let sequence = self
            .files
            .segments
            .back()
            .map_or(1, |newest| newest.sequence);
        let path = segment::path(&self.files.dir, sequence);
        let file = self.files.disk.open(&path, OpenMode::Write)?;
        self.active_file = Some(file.clone());
        Ok(file)
    }

    /// Creates the next segment durably, with a header that says it continues after the entry
    /// `previous`.
    fn roll_segment(&mut self, reason: RollReason, previous: Option<LogId>) -> io::Result<()> {
        self.remove_partial_frame()?;
        let sequence = self
            .files
            .segments
            .back()
            .map_or(1, |newest| newest.sequence + 1);
        let header = Header {
            sequence,
            roll_reason: reason,
            previous,
        }
        .encode();
        let path = segment::path(&self.files.dir, sequence);
        let file = self.files.disk.open(&path, OpenMode::CreateSecret)?;

        // The previous segment keeps its allocated space until this one has as much.
        let allocation = match reason {
            RollReason::Full if !self.files.segments.is_empty() => {
                file.allocate(0, PREALLOCATED_BYTES)
            }
            RollReason::Full | RollReason::Truncated | RollReason::Snapshot => Ok(()),
        };
        let written = allocation.and_then(|()| file.write_all_at(&[IoSlice::new(&header)], 0));

        if let Err(error) = written {
            // Remove the unfinished file, because the roll is tried again once there is space.
            if is_disk_full(&error) {
                self.files
                    .disk
                    .remove_file(&path)
                    .map_err(io::Error::other)?;
            }
            return Err(error);
        }

        // The error kinds are hidden, so that a failed sync is never retried as a full disk.
        file.sync_data().map_err(io::Error::other)?;
        self.files
            .disk
            .sync_dir(&self.files.dir)
            .map_err(io::Error::other)?;
        self.release_preallocated();
        self.active_file = Some(file);

        let len = u64::try_from(header.len()).unwrap_or(u64::MAX);
        self.files.segments.push_back(Segment {
            sequence,
            last_index: None,
            len,
        });
        self.record_durable_end();
        Ok(())
    }

    /// Truncates what a failed write has left at the end of the newest segment, and syncs. This
    /// must precede a roll, because recovery takes a partial append in an older segment for damage.
    fn remove_partial_frame(&mut self) -> io::Result<()> {
        if self.has_partial_frame
            && let Some(len) = self.files.segments.back().map(|newest| newest.len)
        {
            let file = self.active_segment_file()?;
            file.set_len(len)?;
            self.preallocator.reset();
            file.sync_data().map_err(io::Error::other)?;
            self.has_partial_frame = false;
        }
        Ok(())
    }

    /// Frees the space allocated past the end of a segment that is no longer the newest.
    fn release_preallocated(&mut self) {
        self.preallocator.reset();
        if let (Some(file), Some(newest)) = (self.active_file.take(), self.files.segments.back()) {
            // If this fails, the space is freed when the segment is deleted.
            let _ = file.set_len(newest.len);
        }
    }

    /// Deletes the oldest log segments that the retained snapshots cover, up to the entry `upto`.
    /// Syncs each deletion before the next, so that a crash never leaves a gap.
    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let keep_from = match self.files.keep_from.load(Ordering::Acquire) {
            KEEP_ALL => return Ok(()),
            // The snapshot covers the entry it ends with.
            index => index + 1,
        };
        let keep_from = keep_from.min(upto.index.saturating_add(1));

        // The newest segment always stays.
        while self.files.segments.len() > 1 {
            let is_needed =
                |oldest: &Segment| oldest.last_index.is_some_and(|last| last >= keep_from);
            match self.files.segments.front() {
                Some(oldest) if !is_needed(oldest) => {
                    let path = segment::path(&self.files.dir, oldest.sequence);
                    self.files.disk.remove_file(&path)?;
                    self.files.disk.sync_dir(&self.files.dir)?;
                    self.files.segments.pop_front();
                }
                _ => break,
            }
        }
        Ok(())
    }
}
