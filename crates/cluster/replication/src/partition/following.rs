//! The follower's side: reports this replica's position, and does what the leader's answer demands.
//!
//! A position is reported only once everything below it is held. So it is also an acknowledgement.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::{ReplicaPosition, ReplicaRecords};
use log::{AppendError, Log, LogError, Wait};
use metadata::{NodeId, PartitionAtEpoch};
use records::{LeaderEpoch, Offset};

use super::opening::Tail;
use super::{Partition, ends_of};
use crate::machine::Role;
use crate::machine::follower::{FetchPosition, LeaderState, Step};
use crate::machine::history::History;

/// Soft limit for one partition in an answer, as in Kafka (`replica.fetch.max.bytes`).
const PARTITION_BYTES_MAX: i32 = 1024 * 1024;

/// A marker in the high watermark field of an answer that makes a follower restart its log. It says that the leader's log start
/// is not decided, so the follower quarantines its older records.
pub(super) const KEEP_A_COPY: Offset = Offset(-1);

/// The position from which a replica continues to copy, or why it has none now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextPosition {
    /// The position to report to the leader.
    At(ReplicaPosition),
    /// The replica has to finish a sync first. The fetcher will be woken.
    Syncing,
    /// Ask again from a thread that may wait for the disk.
    NeedsDisk,
    /// The log cannot be opened or written at the moment.
    Later,
    /// The replica follows another leader, or none.
    Gone,
}

/// The result of applying the leader's answer to a follower's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    /// The batches were appended, and end here. [`Partition::sync_copied`] has to follow.
    Appended { end: Offset, last_epoch: LeaderEpoch },
    /// The position has changed and has to be reported.
    Moved,
    /// The position is the same.
    Same,
    /// Try again from a thread that may wait for the disk.
    NeedsDisk,
    /// The log cannot be written at the moment, or the answer was damaged.
    Later,
    /// Nothing will be copied until the metadata or the settings change.
    Stopped,
}

impl Partition {
    /// Hands the partition to the fetcher for its current leader, and tells the previous fetcher to drop it.
    pub(super) fn follow_leader(self: &Arc<Partition>) {
        let mut state = self.state.lock();
        let leader = match state.replica.role() {
            Role::Follower(follower) if !self.is_retired() => Some(follower.leader()),
            Role::Leader(_) | Role::Follower(_) | Role::None => None,
        };
        if leader.is_none() && state.fetcher.is_none() {
            return;
        }

        let current = leader.map(|leader| self.context.fetcher(leader));
        let previous = std::mem::replace(&mut state.fetcher, current.clone());
        drop(state);

        if let Some(previous) = &previous
            && current.as_ref().is_none_or(|current| !Arc::ptr_eq(current, previous))
        {
            previous.add(self.clone());
        }
        if let Some(current) = current {
            current.add(self.clone());
        }
    }

    pub(super) fn wake_fetcher(&self) {
        let fetcher = self.state.lock().fetcher.clone();
        if let Some(fetcher) = fetcher {
            fetcher.wake();
        }
    }

    /// Begins the commit of the copied batches. All partitions of an answer are copied first, so that they share it.
    pub(crate) fn sync_copied(&self) {
        self.storage.syncer.wake();
    }

    /// Whether this replica copies `leader`.
    pub(crate) fn follows(&self, leader: NodeId) -> bool {
        let state = self.state.lock();
        !self.is_retired()
            && matches!(state.replica.role(), Role::Follower(it) if it.leader() == leader)
    }

    /// The position from which this replica continues to copy `leader`. Requests a sync if some records are not held yet.
    pub(crate) fn next_position(self: &Arc<Partition>, leader: NodeId, wait: Wait) -> NextPosition {
        // Read before the log. If the role changes meanwhile, the leader or `copy` refuses this epoch.
        let epoch = self.leader_epoch();
        if !self.follows(leader) {
            return NextPosition::Gone;
        }

        let tail = match (self.open_log(), self.tail()) {
            (Some(log), _) => {
                let ends = ends_of(&log);
                if ends.held < ends.log_end {
                    self.storage.syncer.request(&log);
                    if self.fenced().is_none() {
                        return NextPosition::Syncing;
                    }
                    self.report_stuck();
                    return NextPosition::Later;
                }

                // Another sync, such as a checkpoint, may have included the records. It notifies nobody.
                self.hold(|| ends_of(&log).held);
                tail_of(&log)
            }
            (None, Some(tail)) => tail,
            (None, None) if wait == Wait::Never => return NextPosition::NeedsDisk,
            (None, None) => match self.log() {
                Ok(log) => tail_of(&log),
                Err(_) => {
                    self.report_stuck();
                    return NextPosition::Later;
                }
            },
        };

        NextPosition::At(ReplicaPosition {
            topic_id: self.id.topic_id.0,
            partition: self.id.index,
            leader_epoch: epoch,
            offset: tail.log_end,
            last_epoch: tail.last_epoch,
            log_start: tail.log_start,
            bytes_max: PARTITION_BYTES_MAX,
            serial: 0,
        })
    }

    /// Does what the leader's answer to `position` demands.
    pub(crate) fn copy(
        self: &Arc<Partition>,
        position: &ReplicaPosition,
        answer: &ReplicaRecords,
        wait: Wait,
    ) -> CopyOutcome {
        loop {
            match self.try_copy(position, answer, wait) {
                // Closed because it was idle, or because too many logs are open.
                Err(LogError::Closed) if !self.is_retired() && wait == Wait::ForDisk => {
                    if let Err(error) = self.log() {
                        return self.cannot_copy(&error);
                    }
                }
                Err(LogError::Closed) if wait == Wait::Never => return CopyOutcome::NeedsDisk,
                Err(error) => return self.cannot_copy(&error),
                Ok(copied) => return copied,
            }
        }
    }

    /// Appends the batches of an answer, or truncates or restarts the log as the state machine demands. Fails with
    /// [`LogError::Closed`] if the log has to be opened.
    fn try_copy(
        self: &Arc<Partition>,
        position: &ReplicaPosition,
        answer: &ReplicaRecords,
        wait: Wait,
    ) -> Result<CopyOutcome, LogError> {
        let has_batches = !answer.batches.is_empty();
        let (log, tail) = match self.open_log() {
            Some(log) => (Some(log), None),
            None => (None, self.tail()),
        };
        let leader = LeaderState {
            high_watermark: answer.high_watermark,
            log_start: answer.log_start,
            diverging: answer.diverging,
        };

        // The role cannot change until the batches are in the log.
        let leading = self.leading.read();
        if self.leader_epoch() != position.leader_epoch {
            return Ok(CopyOutcome::Stopped);
        }

        let step = match (&log, tail) {
            (Some(log), _) => self.answered(&**log, position, &leader),
            (None, Some(tail)) if !has_batches && leader.diverging.is_none() => {
                self.answered(&tail, position, &leader)
            }
            (None, _) => return Err(LogError::Closed),
        };

        let log_start = answer.log_start.min(self.high_watermark());
        let needs_disk = match step {
            Step::Ignore => return Ok(CopyOutcome::Moved),
            // The epochs of damaged records may be unknown, so they are no evidence against the
            // leader. This replica waits for its repair.
            Step::KeepCommitted(end)
                if log.as_deref().is_some_and(|log| is_damaged_from(log, end)) =>
            {
                self.report_stuck();
                return Ok(CopyOutcome::Later);
            }
            Step::KeepCommitted(end) => {
                self.dispute_leader(position.leader_epoch, end);
                return Ok(CopyOutcome::Stopped);
            }
            // The first batch may begin before the start of an empty log, which then starts anew.
            Step::Append => {
                let is_empty = |log: &Log| log.log_start() == log.log_end();
                let starts_anew = has_batches
                    && position.offset > Offset::ZERO
                    && log.as_deref().is_some_and(is_empty);
                log_start > self.local_start() || starts_anew
            }
            Step::Truncate(_) | Step::Restart(_) | Step::GiveUp(_) => true,
        };
        if needs_disk && wait == Wait::Never {
            return Ok(CopyOutcome::NeedsDisk);
        }

        let log = match log {
            Some(log) => log,
            None if needs_disk => return Err(LogError::Closed),
            None => return Ok(CopyOutcome::Same),
        };

        // Also if this fails, the log start follows the leader's: that is how a full disk gets room.
        let copied = match step {
            Step::Append if has_batches => {
                self.append_copy(&log, &answer.batches, position.leader_epoch)
            }
            _ => Ok(CopyOutcome::Same),
        };

        drop(leading);
        let is_cut = matches!(step, Step::Truncate(_) | Step::Restart(_) | Step::GiveUp(_));
        if !is_cut && log_start <= log.log_start() {
            return copied;
        }

        self.set_aside_before_cut(&log, step, position, answer)?;

        let _cutting = self.cutting.lock();
        if self.leader_epoch() != position.leader_epoch {
            return Ok(CopyOutcome::Stopped);
        }

        match step {
            // Compaction may have removed earlier records in favour of those that go now.
            Step::GiveUp(at) if at < log.log_start() || self.may_be_compacted(&log, at) => {
                log.restart_at(at.min(answer.log_start))?;
            }
            Step::Truncate(to) | Step::GiveUp(to) => {
                log.truncate_to(to)?;
                if log.doubts_transactions() {
                    self.report_damage();
                }
            }
            Step::Restart(at) if answer.high_watermark == KEEP_A_COPY => log.restart_at(at)?,
            Step::Restart(at) => log.restart_at(at).and_then(|()| log.advance_log_start(at))?,
            Step::Append | Step::KeepCommitted(_) | Step::Ignore => {
                // What was committed below it is deleted everywhere.
                log.advance_log_start(log_start)?;
                return copied;
            }
        }

        let what = if log.log_end() < position.offset {
            "removed records that the leader does not have"
        } else {
            "this replica begins again at the leader's log start"
        };
        tracing::info!(
            topic = %self.id.topic, partition = self.id.index, from = %position.offset,
            to = %log.log_end(),
            "{what}"
        );

        self.note_cut(&log)?;
        if matches!(step, Step::Restart(at) if at == answer.log_start) {
            log.inherit_producers(&answer.batches)?;
        }
        Ok(CopyOutcome::Moved)
    }

    /// Asks for another leader, because the log of the one in `epoch` ends at `leader_end` and lacks committed records.
    fn dispute_leader(&self, epoch: LeaderEpoch, leader_end: Offset) {
        tracing::error!(
            topic = %self.id.topic, partition = self.id.index, %leader_end,
            high_watermark = %self.high_watermark(),
            "the leader lacks records that were acknowledged. This replica keeps them, and asks for another \
             leader. If the partition gets none, run 'walser topic recover'"
        );
        let topic = self.id.topic_id;
        self.context.dispute(PartitionAtEpoch {
            topic,
            partition: self.id.index,
            leader_epoch: epoch.0,
        });
    }

    /// Quarantines a copy of the records that `step` will remove, if they may have been committed.
    fn set_aside_before_cut(
        &self,
        log: &Log,
        step: Step,
        position: &ReplicaPosition,
        answer: &ReplicaRecords,
    ) -> Result<(), LogError> {
        let was_away = self.compared_epoch.load(Ordering::Acquire) > position.last_epoch.0.max(0);
        match step {
            Step::GiveUp(from) => self.set_aside(log, from),
            // This replica missed the last comparison of logs. The leader may run from an old disk snapshot, which only this
            // replica's records would have revealed.
            Step::Truncate(from) if was_away => self.set_aside(log, from),
            Step::Restart(_) if answer.high_watermark == KEEP_A_COPY => {
                self.set_aside(log, log.log_start())
            }
            _ => Ok(()),
        }
    }

    /// Clamps the high watermark to a log that was truncated or restarted, and lowers the saved one if it went back.
    pub(super) fn note_cut(&self, log: &Log) -> Result<(), LogError> {
        let mut state = self.state.lock();
        let before = state.replica.high_watermark();
        let high_watermark = state.replica.cut(log.log_start(), log.log_end());
        self.high_watermark.store(high_watermark.0, Ordering::Release);

        let woken = self.waiters.reset(high_watermark);
        drop(state);
        woken.wake();
        if high_watermark < before {
            self.context.note_cut(&self.id);
            self.lower_saved_high_watermark(high_watermark)?;
        }
        Ok(())
    }

    /// Asks the state machine what to do with the leader's answer, and publishes the high watermark if that moved.
    fn answered(
        &self,
        log: &impl History,
        position: &ReplicaPosition,
        leader: &LeaderState,
    ) -> Step {
        let may_lose = self.may_discard_committed();
        let mut state = self.state.lock();
        let asked = FetchPosition { log_end: position.offset, last_epoch: position.last_epoch };
        let (step, moved) = state.replica.answered(log, asked, leader, may_lose);
        if let Step::Truncate(to) = step {
            assert!(
                to >= state.replica.high_watermark(),
                "{:?} would cut committed records at {to}",
                self.id
            );
        }

        let woken = self.publish(&mut state, moved);
        drop(state);
        woken.wake();
        step
    }

    /// Appends those of the leader's batches that the log lacks, and queues their sync.
    fn append_copy(
        &self,
        log: &Arc<Log>,
        batches: &[u8],
        epoch: LeaderEpoch,
    ) -> Result<CopyOutcome, LogError> {
        log.touch();
        if log.log_start() == log.log_end() {
            log.inherit_producers(batches)?;
        }

        let batches = missing(batches, log.log_end());
        if batches.is_empty() {
            return Ok(CopyOutcome::Moved);
        }

        // A deposed leader may have replaced the end of its file while it sent it. Its own records, followed by
        // those of its successor, would hide from the successor that this log diverges.
        let has_later_epoch = records::batches(batches)
            .map_while(Result::ok)
            .any(|batch| batch.header.leader_epoch > epoch);
        if has_later_epoch {
            return Ok(CopyOutcome::Later);
        }

        match log.append_as_follower(batches) {
            Ok(info) => {
                self.trace("copied", info.log_end);
                if log.acknowledges_synced() {
                    self.storage.syncer.enqueue(log, &info);
                } else {
                    self.hold(|| log.log_end());
                    self.wake_fetcher();
                }
                Ok(CopyOutcome::Appended { end: info.log_end, last_epoch: log.last_epoch() })
            }
            Err(AppendError::Storage(error)) => Err(error),
            Err(error) => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, at = %log.log_end(), %error,
                    "the leader sent batches that cannot be appended"
                );
                Ok(CopyOutcome::Later)
            }
        }
    }

    /// Reports that this follower cannot store records, and returns whether to try again later or to stop.
    fn cannot_copy(&self, error: &LogError) -> CopyOutcome {
        // The log reports failures of its disk itself.
        tracing::debug!(
            topic = %self.id.topic, partition = self.id.index, %error, "cannot copy from the leader"
        );
        if self.is_retired() {
            return CopyOutcome::Stopped;
        }
        self.report_stuck();
        CopyOutcome::Later
    }
}

/// The batches that a log with this end does not have. An answer can be late, and repeat what another one has
/// brought in the same epoch.
fn missing(bytes: &[u8], log_end: Offset) -> &[u8] {
    let known = records::batches(bytes)
        .map_while(Result::ok)
        .take_while(|batch| batch.header.next_offset() <= log_end)
        .map(|batch| batch.bytes.len())
        .sum();
    bytes.get(known..).unwrap_or_default()
}

/// Whether all records from `offset` on are quarantined.
fn is_damaged_from(log: &Log, offset: Offset) -> bool {
    log.damages().iter().any(|range| range.first <= offset && range.end >= log.log_end())
}

pub(super) fn tail_of(log: &Log) -> Tail {
    Tail { log_start: log.log_start(), log_end: log.log_end(), last_epoch: log.last_epoch() }
}

/// Enough for an answer without records. An answer that diverges opens the log.
impl History for Tail {
    fn log_start(&self) -> Offset {
        self.log_start
    }

    fn log_end(&self) -> Offset {
        self.log_end
    }

    fn oldest_epoch(&self) -> Option<LeaderEpoch> {
        None
    }

    fn last_epoch(&self) -> LeaderEpoch {
        self.last_epoch
    }

    fn end_of_epoch(&self, _: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        None
    }
}
