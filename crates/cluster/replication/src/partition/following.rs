//! The follower's side: reports this replica's fetch position, and applies the leader's responses
//! to the log.
//!
//! A position is reported only once all records below it are stored. So it is also an
//! acknowledgement.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::{ReplicaPosition, ReplicaRecords};
use log::{AppendError, DiskWait, Log, LogError};
use metadata::{NodeId, PartitionAtEpoch};
use records::{LeaderEpoch, Offset};

use super::context::FetcherTask;
use super::opening::LogBounds;
use super::{Partition, log_ends_of};
use crate::machine::Role;
use crate::machine::follower::{FetchPosition, FollowerAction, LeaderLogState};
use crate::machine::history::EpochHistory;

/// Soft limit for one partition in a response, as in Kafka (`replica.fetch.max.bytes`).
const PARTITION_BYTES_MAX: i32 = 1024 * 1024;

/// Takes the place of the high watermark in a response that makes a follower truncate its whole
/// log. It says that the leader's log start was not set explicitly, so the follower first
/// quarantines its older records.
pub(super) const QUARANTINE_SENTINEL: Offset = Offset(-1);

/// The position from which a replica continues to fetch, or why it has none now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextFetch {
    /// The position to report to the leader.
    Ready(ReplicaPosition),
    /// The replica has to finish a sync first. The fetcher will be woken.
    Syncing,
    /// Try again from a thread that may wait for the disk.
    WouldBlock,
    /// The log cannot be opened or written at the moment.
    RetryLater,
    /// The replica follows another leader, or none.
    NotFollowing,
}

/// The result of applying the leader's response to a follower's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    /// The batches were appended, and end here. [`Partition::start_sync`] has to follow.
    Appended {
        end: Offset,
        last_epoch: LeaderEpoch,
    },
    /// The position has changed and has to be reported.
    PositionChanged,
    /// The position is the same.
    Unchanged,
    /// Try again from a thread that may wait for the disk.
    WouldBlock,
    /// The log cannot be written at the moment, or the response was damaged.
    RetryLater,
    /// Nothing will be fetched until the metadata or the settings change.
    Stopped,
}

impl Partition {
    /// Hands the partition to the fetcher for its current leader, if it follows one, and tells the
    /// previous fetcher to drop it. A fetcher checks for each partition in its queue whether that
    /// still follows its leader.
    pub(crate) fn update_fetcher(self: &Arc<Partition>) {
        let mut state = self.state.lock();
        let leader = match state.replica.role() {
            Role::Follower(follower) if !self.is_stopped() => Some(follower.leader()),
            Role::Leader(_) | Role::Follower(_) | Role::None => None,
        };
        if leader.is_none() && state.fetcher_queue.is_none() {
            return;
        }

        let current_queue = leader.map(|leader| self.context.fetcher_queue(leader));
        let previous_queue = std::mem::replace(&mut state.fetcher_queue, current_queue.clone());
        drop(state);

        if let Some(previous_queue) = &previous_queue
            && current_queue
                .as_ref()
                .is_none_or(|current_queue| !Arc::ptr_eq(current_queue, previous_queue))
        {
            previous_queue.push(FetcherTask::Update(self.clone()));
        }
        if let Some(current_queue) = current_queue {
            current_queue.push(FetcherTask::Update(self.clone()));
        }
    }

    pub(super) fn wake_fetcher(&self) {
        let fetcher_queue = self.state.lock().fetcher_queue.clone();
        if let Some(fetcher_queue) = fetcher_queue {
            fetcher_queue.wake();
        }
    }

    /// Starts the sync of the fetched batches. All partitions of a response are appended first, so
    /// that they share it.
    pub(crate) fn start_sync(&self) {
        self.storage.syncer.wake();
    }

    /// Whether this replica is a follower of `leader`.
    pub(crate) fn follows(&self, leader: NodeId) -> bool {
        let state = self.state.lock();
        !self.is_stopped()
            && matches!(state.replica.role(), Role::Follower(follower) if follower.leader() == leader)
    }

    /// The position from which this replica continues to fetch from `leader`. A position
    /// acknowledges all records below it, so this first requests a sync if some are not stored yet.
    /// `wait` says whether it may block to open the log.
    pub(crate) fn next_fetch_position(
        self: &Arc<Partition>,
        leader: NodeId,
        wait: DiskWait,
    ) -> NextFetch {
        // Read before the log. If the role changes meanwhile, the leader or `apply_fetch_response`
        // rejects this epoch.
        let epoch = self.leader_epoch();
        if !self.follows(leader) {
            return NextFetch::NotFollowing;
        }

        let bounds = match (self.log_if_open(), self.closed_log_bounds()) {
            (Some(log), _) => {
                let ends = log_ends_of(&log);
                if ends.stored_end < ends.log_end {
                    self.storage.syncer.request_sync(&log);
                    if self.log_dir_failure().is_none() {
                        return NextFetch::Syncing;
                    }
                    self.report_unwritable();
                    return NextFetch::RetryLater;
                }

                // Another sync, such as a checkpoint, may have included the records. It notifies
                // nobody.
                self.record_stored(|| log_ends_of(&log).stored_end);
                bounds_of(&log)
            }
            (None, Some(bounds)) => bounds,
            (None, None) if wait == DiskWait::Never => return NextFetch::WouldBlock,
            (None, None) => match self.log() {
                Ok(log) => bounds_of(&log),
                Err(_) => {
                    self.report_unwritable();
                    return NextFetch::RetryLater;
                }
            },
        };

        NextFetch::Ready(ReplicaPosition {
            topic_id: self.id.topic_id.0,
            partition: self.id.index,
            leader_epoch: epoch,
            offset: bounds.log_end,
            last_epoch: bounds.last_epoch,
            log_start: self
                .log_if_open()
                .map_or(bounds.log_start, |log| log.stored_log_start()),
            bytes_max: PARTITION_BYTES_MAX,
            // The fetcher numbers the position when it sends it.
            serial: 0,
        })
    }

    /// Applies the leader's response to the fetch from `position`: appends its batches, or
    /// truncates the log. Reopens a closed log if `wait` allows blocking.
    pub(crate) fn apply_fetch_response(
        self: &Arc<Partition>,
        position: &ReplicaPosition,
        response: &ReplicaRecords,
        wait: DiskWait,
    ) -> FetchOutcome {
        loop {
            match self.try_apply_fetch_response(position, response, wait) {
                // Closed because it was idle, or because too many logs are open.
                Err(LogError::Closed) if !self.is_stopped() && wait == DiskWait::Allowed => {
                    if let Err(error) = self.log() {
                        return self.handle_storage_error(&error);
                    }
                }
                Err(LogError::Closed) if wait == DiskWait::Never => {
                    return FetchOutcome::WouldBlock;
                }
                Err(error) => return self.handle_storage_error(&error),
                Ok(outcome) => return outcome,
            }
        }
    }

    /// Appends the batches of the leader's response, or truncates the log as the state machine
    /// demands, and follows the leader's log start. Fails with [`LogError::Closed`] if the log has
    /// to be opened.
    fn try_apply_fetch_response(
        self: &Arc<Partition>,
        position: &ReplicaPosition,
        response: &ReplicaRecords,
        wait: DiskWait,
    ) -> Result<FetchOutcome, LogError> {
        let has_batches = !response.batches.is_empty();
        let (log, closed_bounds) = match self.log_if_open() {
            Some(log) => (Some(log), None),
            None => (None, self.closed_log_bounds()),
        };
        let leader = LeaderLogState {
            high_watermark: response.high_watermark,
            log_start: response.log_start,
            diverging: response.diverging,
        };

        // The role cannot change until the batches are in the log.
        let role_guard = self.leader_info.read();
        if self.leader_epoch() != position.leader_epoch {
            return Ok(FetchOutcome::Stopped);
        }

        let action = match (&log, closed_bounds) {
            (Some(log), _) => self.decide_follower_action(&**log, position, &leader),
            (None, Some(closed_bounds)) if !has_batches && leader.diverging.is_none() => {
                self.decide_follower_action(&closed_bounds, position, &leader)
            }
            (None, _) => return Err(LogError::Closed),
        };

        let would_block = match action {
            FollowerAction::Ignore => return Ok(FetchOutcome::PositionChanged),
            // The epochs of damaged records may be unknown, so they are no evidence against the
            // leader. This replica waits for its repair.
            FollowerAction::KeepCommitted(leader_end)
                if log
                    .as_deref()
                    .is_some_and(|log| is_damaged_from(log, leader_end)) =>
            {
                self.report_unwritable();
                return Ok(FetchOutcome::RetryLater);
            }
            FollowerAction::KeepCommitted(leader_end) => {
                self.report_leader_lacks_records(position.leader_epoch, leader_end);
                return Ok(FetchOutcome::Stopped);
            }
            FollowerAction::Append => {
                // The log start follows the leader's even if the append fails: that is how a full
                // disk gets free space.
                self.follow_log_start(position.leader_epoch, response.log_start);

                // The first batch may begin before the start of an empty log, which then starts
                // anew.
                let is_empty = |log: &Log| log.log_start() == log.log_end();
                has_batches
                    && position.offset > Offset::ZERO
                    && log.as_deref().is_some_and(is_empty)
            }
            FollowerAction::Truncate(_)
            | FollowerAction::TruncateFully(_)
            | FollowerAction::QuarantineAndTruncate(_) => true,
        };
        if would_block && wait == DiskWait::Never {
            return Ok(FetchOutcome::WouldBlock);
        }

        let log = match log {
            Some(log) => log,
            None if would_block => return Err(LogError::Closed),
            None => return Ok(FetchOutcome::Unchanged),
        };

        if action == FollowerAction::Append {
            if !has_batches {
                return Ok(FetchOutcome::Unchanged);
            }
            return self.append_fetched_batches(&log, &response.batches, position.leader_epoch);
        }

        drop(role_guard);
        self.truncate_for_leader(&log, action, position, response)
    }

    /// Truncates the log as the state machine demands, unless the leader epoch has ended.
    fn truncate_for_leader(
        self: &Arc<Partition>,
        log: &Log,
        action: FollowerAction,
        position: &ReplicaPosition,
        response: &ReplicaRecords,
    ) -> Result<FetchOutcome, LogError> {
        self.quarantine_before_truncation(log, action, position, response)?;

        let _truncation_guard = self.truncation_lock.lock();
        if self.leader_epoch() != position.leader_epoch {
            return Ok(FetchOutcome::Stopped);
        }

        match action {
            // Compaction may have removed earlier records in favour of those that go now.
            FollowerAction::QuarantineAndTruncate(offset)
                if offset < log.log_start() || self.may_be_compacted(log, offset) =>
            {
                log.truncate_fully_and_start_at(offset.min(response.log_start))?;
            }
            FollowerAction::Truncate(truncate_to)
            | FollowerAction::QuarantineAndTruncate(truncate_to) => {
                log.truncate_to(truncate_to)?;
                if log.may_have_missed_markers() {
                    self.report_damage();
                }
            }
            // The leader's log start is not explicit, so this one must not become explicit either.
            FollowerAction::TruncateFully(offset)
                if response.high_watermark == QUARANTINE_SENTINEL =>
            {
                log.truncate_fully_and_start_at(offset)?;
            }
            FollowerAction::TruncateFully(offset) => {
                log.truncate_fully_and_start_at(offset)
                    .and_then(|()| log.advance_log_start(offset))?;
            }
            FollowerAction::Append | FollowerAction::KeepCommitted(_) | FollowerAction::Ignore => {
                return Ok(FetchOutcome::Unchanged);
            }
        }

        let message = if log.log_end() < position.offset {
            "removed records that the leader does not have"
        } else {
            "this replica begins again at the leader's log start"
        };
        tracing::info!(
            topic = %self.id.topic, partition = self.id.index, from = %position.offset,
            to = %log.log_end(),
            "{message}"
        );

        self.on_log_truncated(log)?;
        if matches!(action, FollowerAction::TruncateFully(offset) if offset == response.log_start) {
            log.inherit_producers(&response.batches)?;
        }
        Ok(FetchOutcome::PositionChanged)
    }

    /// Asks the controller for another leader, because the log of the one in `epoch` ends at
    /// `leader_end` and lacks committed records.
    fn report_leader_lacks_records(&self, epoch: LeaderEpoch, leader_end: Offset) {
        tracing::error!(
            topic = %self.id.topic, partition = self.id.index, %leader_end,
            high_watermark = %self.high_watermark(),
            "the leader lacks records that were acknowledged. This replica keeps them, and asks for another \
             leader. If the partition gets none, run 'walser topic recover'"
        );
        let topic = self.id.topic_id;
        self.context.events.request_election(PartitionAtEpoch {
            topic,
            partition: self.id.index,
            leader_epoch: epoch.0,
        });
    }

    /// Quarantines the records that `action` will truncate, if they may have been committed: copies
    /// them to a separate directory for the operator.
    fn quarantine_before_truncation(
        &self,
        log: &Log,
        action: FollowerAction,
        position: &ReplicaPosition,
        response: &ReplicaRecords,
    ) -> Result<(), LogError> {
        let missed_log_comparison =
            self.last_log_comparison_epoch.load(Ordering::Acquire) > position.last_epoch.0.max(0);
        match action {
            FollowerAction::QuarantineAndTruncate(from) => self.quarantine_from(log, from),
            // This replica missed the last comparison of logs, which elects a leader after a crash.
            // The leader may run from an old disk snapshot, which only this replica's records would
            // have revealed.
            FollowerAction::Truncate(from) if missed_log_comparison => {
                self.quarantine_from(log, from)
            }
            // The leader signals that it did not delete these older records on purpose.
            FollowerAction::TruncateFully(_) if response.high_watermark == QUARANTINE_SENTINEL => {
                self.quarantine_from(log, log.log_start())
            }
            _ => Ok(()),
        }
    }

    /// Clamps the high watermark to a log that was just truncated. If it went back, committed
    /// records are gone: reports that, and lowers the checkpoint on disk too.
    pub(super) fn on_log_truncated(&self, log: &Log) -> Result<(), LogError> {
        let mut state = self.state.lock();
        let previous_high_watermark = state.replica.high_watermark();
        let high_watermark = state.replica.on_truncated(log.log_start(), log.log_end());
        self.high_watermark
            .store(high_watermark.0, Ordering::Release);

        let wakeups = self.high_watermark_waiters.reset(high_watermark);
        drop(state);
        wakeups.wake();
        if high_watermark < previous_high_watermark {
            self.context.events.record_committed_truncation(&self.id);
            self.lower_high_watermark_checkpoint(high_watermark)?;
        }
        Ok(())
    }

    /// Asks the state machine what to do with the leader's response to the fetch from `position`,
    /// and publishes the high watermark if that moved.
    fn decide_follower_action(
        &self,
        log: &impl EpochHistory,
        position: &ReplicaPosition,
        leader: &LeaderLogState,
    ) -> FollowerAction {
        let committed_records = self.committed_records_policy();
        let mut state = self.state.lock();
        let fetch_position = FetchPosition {
            log_end: position.offset,
            last_epoch: position.last_epoch,
        };
        let (action, new_high_watermark) =
            state
                .replica
                .on_fetch_response(log, fetch_position, leader, committed_records);
        if let FollowerAction::Truncate(to) = action {
            assert!(
                to >= state.replica.high_watermark(),
                "{:?} would cut committed records at {to}",
                self.id
            );
        }

        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        drop(state);
        wakeups.wake();
        action
    }

    /// Appends those of the leader's batches that the log lacks, and queues their sync. `epoch` is
    /// the leader epoch of the fetch.
    fn append_fetched_batches(
        &self,
        log: &Arc<Log>,
        batches: &[u8],
        epoch: LeaderEpoch,
    ) -> Result<FetchOutcome, LogError> {
        log.touch();
        // To an empty follower, the leader may send the state of earlier producers as the first
        // batch.
        if log.log_start() == log.log_end() {
            log.inherit_producers(batches)?;
        }

        let batches = skip_duplicate_batches(batches, log.log_end());
        if batches.is_empty() {
            return Ok(FetchOutcome::PositionChanged);
        }

        // A deposed leader may have replaced the end of its file while it sent it. Its own records,
        // followed by those of its successor, would hide from the successor that this log diverges.
        let has_later_epoch = records::batches(batches)
            .map_while(Result::ok)
            .any(|batch| batch.header.leader_epoch > epoch);
        if has_later_epoch {
            return Ok(FetchOutcome::RetryLater);
        }

        match log.append_as_follower(batches) {
            Ok(info) => {
                self.trace_timeline("copied", info.log_end);
                if log.requires_sync_before_ack() {
                    self.storage.syncer.enqueue(log, &info);
                } else {
                    // With `durability=relaxed`, records count as stored without a sync.
                    self.record_stored(|| log.log_end());
                    self.wake_fetcher();
                }
                Ok(FetchOutcome::Appended {
                    end: info.log_end,
                    last_epoch: log.last_epoch(),
                })
            }
            Err(AppendError::Storage(error)) => Err(error),
            Err(error) => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, at = %log.log_end(), %error,
                    "the leader sent batches that cannot be appended"
                );
                Ok(FetchOutcome::RetryLater)
            }
        }
    }

    /// Reports that this follower cannot store records, and returns whether to try again later or
    /// to stop.
    fn handle_storage_error(&self, error: &LogError) -> FetchOutcome {
        // The log reports failures of its disk itself.
        tracing::debug!(
            topic = %self.id.topic, partition = self.id.index, %error, "cannot copy from the leader"
        );
        if self.is_stopped() {
            return FetchOutcome::Stopped;
        }
        self.report_unwritable();
        FetchOutcome::RetryLater
    }
}

/// The batches in `bytes` that a log with this end does not have yet. A response can be late, and
/// repeat what another one has brought in the same epoch.
fn skip_duplicate_batches(bytes: &[u8], log_end: Offset) -> &[u8] {
    let duplicate_len = records::batches(bytes)
        .map_while(Result::ok)
        .take_while(|batch| batch.header.next_offset() <= log_end)
        .map(|batch| batch.bytes.len())
        .sum();
    bytes.get(duplicate_len..).unwrap_or_default()
}

/// Whether all records from `offset` on are quarantined.
fn is_damaged_from(log: &Log, offset: Offset) -> bool {
    log.damaged_ranges()
        .iter()
        .any(|range| range.start_offset <= offset && range.end_offset >= log.log_end())
}

pub(super) fn bounds_of(log: &Log) -> LogBounds {
    LogBounds {
        log_start: log.log_start(),
        log_end: log.log_end(),
        last_epoch: log.last_epoch(),
    }
}

/// Enough for a response without records. A response with a diverging epoch opens the log.
impl EpochHistory for LogBounds {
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
