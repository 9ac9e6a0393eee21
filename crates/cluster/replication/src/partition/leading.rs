//! The leader's side: what each follower has, and what it gets.
//!
//! A follower's session reports the partition once, with the follower's position. Then the
//! partition waits until it has more, and puts itself in the queue of that session. An idle
//! partition is in no queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::ReplicaPosition;
use log::{DiskWait, Log, LogError, LogSlice, ReadError, Region};
use metadata::NodeId;
use records::{LeaderEpoch, Offset};

use super::opening::LogBounds;
use super::response::{
    FollowerBatches, FollowerFetchError, FollowerResponse, ReadLimit, ReadOutcome,
};
use super::session::FetchSession;
use super::{Partition, PartitionState};
use crate::machine::Role;
use crate::machine::ends::LogEnds;
use crate::machine::history::{LogComparison, compare_logs, end_of_unknown_epoch};
use crate::machine::leader::FollowerFetch;
use crate::throttle::throttled_bytes;
use crate::waiters::PendingWakeups;

/// A follower that fetches from this partition.
#[derive(Debug)]
pub(super) struct AttachedFollower {
    pub session: Arc<FetchSession>,
    /// Where the next batches for the follower begin.
    pub position: ReplicaPosition,
    /// The follower has stored all records below this offset. Only a [window](super::window) lets
    /// `position` pass it.
    pub stored_end: Offset,
    /// The follower has written all records below this offset.
    pub written_end: Offset,
    /// The follower has stored this log start.
    pub stored_log_start: Offset,
    /// What was sent since the follower last stored anything.
    pub unacked_bytes: usize,
    /// When the leader first saw that the follower had not stored those bytes.
    pub stalled_since: Option<Duration>,
    /// The state machine knows what the follower has stored.
    is_progress_recorded: bool,
    /// The follower has everything, and gets the next records as soon as there are any.
    pub is_caught_up: bool,
    /// The partition is in the session's queue of offset updates.
    is_offset_update_queued: bool,
    /// The offsets that the follower was last sent.
    pub sent_offsets: LeaderOffsets,
    /// For the session's queue of offset updates.
    partition: std::sync::Weak<Partition>,
}

/// The offsets of a leader that its followers learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderOffsets {
    pub high_watermark: Offset,
    pub log_start: Offset,
}

/// Stands in [`AttachedFollower::sent_offsets`] for an offset that the follower has not been sent.
const NOT_SENT: Offset = Offset(-1);

/// When a follower that has caught up learns of a new high watermark or log start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OffsetUpdateTiming {
    WithNextResponse,
    Immediately,
}

/// Whether a change of the metadata began a leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EpochChange {
    New,
    Same,
}

/// The leader's offsets at the moment when it recorded a follower's position.
#[derive(Clone, Copy, Debug)]
struct LeaderEnds {
    log_end: Offset,
    high_watermark: Offset,
}

/// What the leader has found out about a follower before it reads batches for it.
#[derive(Clone, Copy, Debug)]
struct FollowerRead {
    position: ReplicaPosition,
    leader_ends: LeaderEnds,
    /// The first offset of the leader's log.
    log_start: Offset,
    /// See [`Partition::high_watermark_if_throttled`].
    throttled_high_watermark: Option<Offset>,
}

impl AttachedFollower {
    /// Queues the new high watermark or log start for a follower that has caught up. Any other
    /// follower gets them with its next batches.
    pub(super) fn queue_offset_update(&mut self, timing: OffsetUpdateTiming) {
        if !self.is_offset_update_queued && self.is_caught_up {
            self.is_offset_update_queued = self.session.add_offset_update(&self.partition);
        }
        if timing == OffsetUpdateTiming::Immediately && self.is_caught_up {
            self.session.flush_offset_updates();
        }
    }
}

impl PartitionState {
    pub(super) fn is_in_isr(&self, node: NodeId) -> bool {
        matches!(self.replica.role(), Role::Leader(leader) if leader.is_in_isr(node))
    }

    /// The follower that fetches in `session`.
    fn follower(&self, session: &Arc<FetchSession>) -> Option<&AttachedFollower> {
        self.followers
            .iter()
            .find(|follower| Arc::ptr_eq(&follower.session, session))
    }

    /// The followers that cannot join the ISR because their logs begin too late.
    fn followers_blocked_by_log_start(&self) -> Vec<NodeId> {
        let Role::Leader(leader) = self.replica.role() else {
            return Vec::new();
        };
        leader.followers_blocked_by_log_start().collect()
    }
}

impl Partition {
    /// Records the fetch position that a follower has reported in `session`, and queues the
    /// partition for that session's next response.
    pub(crate) fn attach_follower(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        position: ReplicaPosition,
    ) {
        let mut state = self.state.lock();
        if self.is_stopped() {
            session.reject_position(position);
            return;
        }
        // A late report of a session that was replaced must not detach its successor.
        if session.is_closed() {
            return;
        }

        let node = session.node();
        let existing_index = state
            .followers
            .iter()
            .position(|follower| follower.session.node() == node);
        let follower = AttachedFollower {
            session: session.clone(),
            position,
            stored_end: position.offset,
            written_end: position.offset,
            stored_log_start: position.log_start,
            unacked_bytes: 0,
            stalled_since: None,
            is_progress_recorded: false,
            is_caught_up: false,
            is_offset_update_queued: false,
            sent_offsets: LeaderOffsets {
                high_watermark: NOT_SENT,
                log_start: NOT_SENT,
            },
            partition: Arc::downgrade(self),
        };

        match existing_index.and_then(|index| state.followers.get_mut(index)) {
            // Two fetches of a session can overtake each other.
            Some(existing)
                if Arc::ptr_eq(&existing.session, session)
                    && (existing.position.leader_epoch > position.leader_epoch
                        || existing.position.serial > position.serial) =>
            {
                return;
            }
            Some(existing) if Arc::ptr_eq(&existing.session, session) => {
                let mut sent_offsets = existing.sent_offsets;

                // The follower drops late responses to its last position, so it has to get the
                // offsets again.
                sent_offsets.log_start = NOT_SENT;
                *existing = AttachedFollower {
                    sent_offsets,
                    is_offset_update_queued: existing.is_offset_update_queued,
                    ..follower
                };
            }
            // The follower's new session replaces its old one.
            Some(existing) => *existing = follower,
            None => state.followers.push(follower),
        }

        drop(state);
        session.mark_ready(self);
    }

    /// Tells the followers about a new log start. To be called after records were deleted from the
    /// front of the log.
    pub fn announce_log_start(&self) {
        for follower in &mut self.state.lock().followers {
            follower.queue_offset_update(OffsetUpdateTiming::WithNextResponse);
        }
    }

    /// The followers whose logs begin after this leader's, or did so at their last fetch. Each
    /// comes with its log start offset, and whether that keeps it out of the ISR.
    #[must_use]
    pub fn followers_with_later_log_start(&self) -> Vec<(NodeId, Offset, bool)> {
        let leader_start = self.local_start();
        let state = self.state.lock();
        let blocked_followers = state.followers_blocked_by_log_start();
        let starts = state
            .followers
            .iter()
            .map(|follower| (follower.session.node(), follower.position.log_start));
        let starts = starts.map(|(node, start)| (node, start, blocked_followers.contains(&node)));
        starts
            .filter(|&(_, start, is_blocked)| start > leader_start || is_blocked)
            .collect()
    }

    /// Sets whether a follower's log begins so late that it lacks records that the topic retains.
    /// It stays out of the ISR for that long.
    pub fn set_starts_late(self: &Arc<Partition>, node: NodeId, is_late: bool) {
        let mut state = self.state.lock();
        state.replica.set_starts_late(node, is_late);
        self.schedule_isr_checks(&mut state);
    }

    /// Records that a consumer was sent to a follower (KIP-392). From now on, followers get each
    /// new high watermark at once.
    pub fn enable_follower_reads(&self) {
        self.state.lock().offset_update_timing = OffsetUpdateTiming::Immediately;
    }

    /// Queues the partition again for the followers whose last fetch position is not served yet,
    /// such as those that wait for the throttle.
    pub(super) fn requeue_unserved_followers(self: &Arc<Partition>) {
        let state = self.state.lock();
        for follower in &state.followers {
            if !follower.is_caught_up && !follower.is_progress_recorded {
                follower.session.mark_ready(self);
            }
        }
    }

    /// Decides whether the replication throttle applies to a fetch: the follower has to be
    /// throttled, and `position` below the high watermark that it was last sent. Returns that high
    /// watermark, or `None` if the follower may fetch at full speed.
    fn high_watermark_if_throttled(
        &self,
        session: &Arc<FetchSession>,
        position: &ReplicaPosition,
    ) -> Option<Offset> {
        let is_throttled = self
            .throttled_replicas
            .load()
            .as_ref()
            .is_some_and(|replicas| replicas.followers.contains(&session.node()));
        if !is_throttled {
            return None;
        }

        let last_sent = self
            .state
            .lock()
            .follower(session)?
            .sent_offsets
            .high_watermark;
        // A negative offset means that none was sent yet.
        let high_watermark = if last_sent < Offset::ZERO {
            self.high_watermark()
        } else {
            last_sent
        };
        (position.offset < high_watermark).then_some(high_watermark)
    }

    /// Forgets the follower of `session`, unless it has reported a position with a serial number
    /// above `serial`.
    pub(crate) fn detach_follower(&self, session: &Arc<FetchSession>, serial: u64) {
        self.state.lock().followers.retain(|follower| {
            !Arc::ptr_eq(&follower.session, session) || follower.position.serial > serial
        });
    }

    /// After a change of the metadata, serves again the followers that knew the change before this
    /// node: a new leader epoch, or that they have a replica. A new epoch also detaches the
    /// followers of older ones.
    pub(super) fn requeue_followers(self: &Arc<Partition>, epoch_change: EpochChange) {
        let has_new_epoch = epoch_change == EpochChange::New;
        let mut state = self.state.lock();
        let epoch = state.replica.leader_epoch();
        state
            .followers
            .retain(|follower| follower.position.leader_epoch >= epoch || !has_new_epoch);
        for follower in state
            .followers
            .iter_mut()
            .filter(|follower| follower.position.leader_epoch == epoch)
        {
            // A follower that has not caught up reports its next position anyway.
            if has_new_epoch || follower.is_caught_up {
                follower.is_progress_recorded = false;
                follower.session.mark_ready(self);
            }
        }
    }

    /// After an append, queues the partition for the followers that had caught up, and has the
    /// replicator check it for lagging followers.
    pub(super) fn notify_followers(self: &Arc<Partition>) {
        let mut state = self.state.lock();
        for follower in state
            .followers
            .iter_mut()
            .filter(|follower| follower.is_caught_up)
        {
            follower.is_caught_up = false;
            follower.session.mark_ready(self);
        }
        if !state.is_lag_watched {
            state.is_lag_watched = true;
            self.context.lag_watch_queue.push(self.clone());
        }
    }

    /// Serves the current fetch position of the follower of `session`: returns batches, an error,
    /// or why it gets nothing now. After an error, the follower has to report a new position.
    /// `wait` says whether the read may block on the disk.
    pub(crate) fn read_for_follower(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        response_limit: ReadLimit,
        wait: DiskWait,
    ) -> ReadOutcome {
        let Some(position) = self.follower_position(session) else {
            return ReadOutcome::Nothing;
        };
        self.try_read_for_follower(session, position, response_limit, wait)
            .unwrap_or_else(|error| {
                self.detach_follower(session, position.serial);
                ReadOutcome::Response(FollowerResponse {
                    position,
                    outcome: Err(error),
                })
            })
    }

    /// Compares the follower's position with the log, records what it has stored, and reads its
    /// next batches.
    fn try_read_for_follower(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        position: ReplicaPosition,
        response_limit: ReadLimit,
        wait: DiskWait,
    ) -> Result<ReadOutcome, FollowerFetchError> {
        let throttled_high_watermark = self.high_watermark_if_throttled(session, &position);
        if throttled_high_watermark.is_some()
            && !self
                .context
                .leader_throttle
                .delay(self.context.env.clock.monotonic())
                .is_zero()
        {
            return Ok(ReadOutcome::Throttled);
        }

        let log = match self.log_if_open() {
            Some(log) => Some(log),
            None if self.is_caught_up_with_closed_log(&position) => None,
            None if wait == DiskWait::Never => return Ok(ReadOutcome::WouldBlock),
            None => Some(self.log().map_err(|_| FollowerFetchError::Storage)?),
        };

        // The role cannot change while the follower is judged by this log.
        let leader_info = self.leader_info.read();
        let current_epoch = self.leader_epoch();
        if position.leader_epoch > current_epoch {
            // The partition is queued again once this node knows the epoch, too.
            return Ok(ReadOutcome::Nothing);
        }
        if position.leader_epoch < current_epoch {
            return Err(FollowerFetchError::FencedEpoch);
        }

        let epoch = leader_info.ok_or(FollowerFetchError::NotLeader)?.epoch;
        let comparison = match &log {
            None => LogComparison::Matches,
            Some(log) => {
                if log.latest_epoch() != Some(epoch) {
                    log.begin_epoch(epoch)
                        .map_err(|_| FollowerFetchError::Storage)?;
                }
                compare_logs(&**log, epoch, position.offset, position.last_epoch)
            }
        };

        let log_start = log
            .as_ref()
            .map_or_else(|| self.local_start(), |log| log.log_start());
        let respond_without_batches = |high_watermark, diverging| {
            let mut slice = LogSlice::empty(position.offset);
            // A follower at or before the log start begins anew there, and needs the state of
            // earlier producers.
            if position.offset <= log_start
                && let Some(log) = &log
            {
                slice.regions.extend(
                    log.encode_producers_below(log_start)
                        .map(Region::from_bytes),
                );
            }
            if slice.len() > response_limit.bytes_max && !response_limit.at_least_one {
                return Ok(ReadOutcome::ResponseFull);
            }

            let records = FollowerBatches {
                slice,
                high_watermark,
                log_start,
                diverging,
                streams_more: false,
            };
            Ok(ReadOutcome::Response(FollowerResponse {
                position,
                outcome: Ok(records),
            }))
        };

        // The follower has records below this leader's log start, and that start was not set
        // explicitly.
        let keeps_older_records = || self.log_start_to_send(&position, log_start) < log_start;
        let high_watermark_to_send = || {
            if keeps_older_records() {
                super::following::QUARANTINE_SENTINEL
            } else {
                self.high_watermark()
            }
        };
        match comparison {
            LogComparison::Matches => {}
            LogComparison::BeforeStart => {
                return respond_without_batches(high_watermark_to_send(), None);
            }
            // All below the start was committed, so a follower in sync has the right records there.
            LogComparison::Diverges(..)
                if position.offset == log_start
                    && keeps_older_records()
                    && self.is_in_isr(session.node()) => {}
            LogComparison::Diverges(epoch, end) => {
                // The leader may not know the follower's last epoch because compaction has removed
                // all its batches. That cannot affect a follower in the ISR: compaction has passed
                // no record that it lacks.
                if let Some(log) = log.as_ref().filter(|_| !self.is_in_isr(session.node()))
                    && let Some(next_epoch_start) =
                        end_of_unknown_epoch(&**log, position.last_epoch)
                {
                    if wait == DiskWait::Never {
                        return Ok(ReadOutcome::WouldBlock);
                    }
                    if log
                        .is_in_gap(next_epoch_start - 1)
                        .map_err(|_| FollowerFetchError::Storage)?
                    {
                        let incomparable = (LeaderEpoch::NONE, next_epoch_start);
                        return respond_without_batches(
                            high_watermark_to_send(),
                            Some(incomparable),
                        );
                    }
                }
                return respond_without_batches(high_watermark_to_send(), Some((epoch, end)));
            }
            LogComparison::Ahead => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, follower = %session.node(),
                    at = %position.offset, last_epoch = %position.last_epoch, leader_epoch = %epoch,
                    "a follower has records of this leader that the leader does not have; it keeps them"
                );
                return Err(FollowerFetchError::Storage);
            }
        }

        let Some(leader_ends) = self.record_fetch_position(session, &position, log.as_ref()) else {
            // The log was closed or opened meanwhile, or the follower has moved on.
            session.mark_ready(self);
            return Ok(ReadOutcome::Nothing);
        };
        drop(leader_info);

        match log {
            Some(log) if position.offset < leader_ends.log_end => {
                let read = FollowerRead {
                    position,
                    leader_ends,
                    log_start,
                    throttled_high_watermark,
                };
                self.read_batches(session, &log, read, response_limit, wait)
            }
            Some(_) | None => Ok(ReadOutcome::Nothing),
        }
    }

    /// Whether the log is closed, and the follower has all of it and need not keep older records.
    /// The log can then stay closed.
    fn is_caught_up_with_closed_log(&self, position: &ReplicaPosition) -> bool {
        self.closed_log_bounds().is_some_and(|bounds| {
            is_at_log_end(position, &bounds)
                && self.log_start_to_send(position, bounds.log_start) == bounds.log_start
        })
    }

    /// Reads the next batches for a follower whose log matches this one and ends earlier, and
    /// charges the replication throttle if it applies.
    fn read_batches(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        log: &Arc<Log>,
        read: FollowerRead,
        response_limit: ReadLimit,
        wait: DiskWait,
    ) -> Result<ReadOutcome, FollowerFetchError> {
        let FollowerRead {
            position,
            leader_ends,
            log_start,
            throttled_high_watermark,
        } = read;
        let LeaderEnds {
            log_end,
            high_watermark,
        } = leader_ends;
        let throttle = &self.context.leader_throttle;
        log.touch();

        let limit = usize::try_from(position.bytes_max)
            .unwrap_or(0)
            .min(response_limit.bytes_max);
        let bytes_max = match throttled_high_watermark {
            Some(_) => limit.min(usize::try_from(throttle.chunk_bytes()).unwrap_or(limit)),
            None => limit,
        };
        let at_least_one = throttled_high_watermark.is_some() || response_limit.at_least_one;

        let clock = &self.context.env.clock;
        let throttled_since = throttled_high_watermark.map(|_| clock.monotonic());
        match log.try_read(position.offset..log_end, (bytes_max, at_least_one), wait) {
            Ok(Some(slice)) if slice.is_empty() => Ok(ReadOutcome::ResponseFull),
            Ok(Some(mut slice)) => {
                // An empty follower may have missed the state of earlier producers, or lost it in a
                // crash.
                if position.offset == position.log_start
                    && !self.is_in_isr(session.node())
                    && let Some(producers) = log.encode_producers_below(position.offset)
                {
                    slice.regions.insert(0, Region::from_bytes(producers));
                }

                if let Some(previous_high_watermark) = throttled_high_watermark {
                    let charged_bytes = throttled_bytes(
                        slice.len(),
                        slice.next_offset - position.offset,
                        high_watermark - previous_high_watermark,
                    );
                    let now = clock.monotonic();
                    throttle.charge(charged_bytes, 0, now);

                    let disk_bytes = charged_bytes.min(slice.disk_bytes as u64);
                    let read_time = now.saturating_sub(throttled_since.unwrap_or(now));
                    let budget = self.storage.dir.disk_budget();
                    throttle.add_pause(budget.pause_after(disk_bytes, read_time, now), now);
                }

                let streams_more = throttled_high_watermark.is_none()
                    && self.advance_send_window(session, &position, &slice, log);
                let log_start = self.log_start_to_send(&position, log_start);
                let records = FollowerBatches {
                    slice,
                    high_watermark,
                    log_start,
                    diverging: None,
                    streams_more,
                };
                Ok(ReadOutcome::Response(FollowerResponse {
                    position,
                    outcome: Ok(records),
                }))
            }
            // The read would have to wait for the disk.
            Ok(None) => Ok(ReadOutcome::WouldBlock),
            // The log was closed or its start has moved since the comparison, so that has to be
            // repeated.
            Err(ReadError::Storage(LogError::Closed) | ReadError::OutOfRange { .. }) => {
                session.mark_ready(self);
                Ok(ReadOutcome::Nothing)
            }
            // Another replica can repair the damage. This error makes the follower fetch again in a
            // moment.
            Err(error) if error.is_damage() && self.report_damage() => {
                Err(FollowerFetchError::NotLeader)
            }
            Err(error) => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, %error,
                    "a follower cannot be served"
                );
                Err(FollowerFetchError::Storage)
            }
        }
    }

    /// Tells the state machine the follower's fetch position, and returns the leader's offsets at
    /// that moment. `log` is the log that the position was compared with, or `None` if that is
    /// closed. Returns `None` if the log was opened or closed since, or if the follower has
    /// reported another position.
    fn record_fetch_position(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        position: &ReplicaPosition,
        log: Option<&Arc<Log>>,
    ) -> Option<LeaderEnds> {
        let mut guard = self.state.lock();
        let state = &mut *guard;

        // An append that this misses finds the follower marked as caught up, and notifies it: it
        // takes the lock after the record is in the log.
        let current_log = self.log.load();
        let is_current = match (&*current_log, log) {
            (Some(current_log), Some(log)) => Arc::ptr_eq(current_log, log),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let index = state
            .followers
            .iter()
            .position(|follower| Arc::ptr_eq(&follower.session, session))?;
        if !is_current
            || state
                .followers
                .get(index)
                .is_none_or(|follower| follower.position != *position)
        {
            return None;
        }

        // The log stays closed only for a follower that has all of it.
        let log_end = log.map_or(position.offset, |log| log.log_end());
        let mut wakeups = PendingWakeups::default();
        if state
            .followers
            .get(index)
            .is_some_and(|follower| !follower.is_progress_recorded)
        {
            let new_high_watermark = match log {
                Some(_) => None,
                None => state.replica.on_log_opened(LogEnds {
                    log_end,
                    stored_end: log_end,
                }),
            };
            let new_high_watermark = self
                .record_follower_progress(state, index, log_end)
                .or(new_high_watermark);
            wakeups = self.publish_high_watermark(state, new_high_watermark);
            self.schedule_isr_checks(state);
        }

        let high_watermark = state.replica.high_watermark();
        let offsets = LeaderOffsets {
            high_watermark,
            log_start: self.local_start(),
        };
        if let Some(follower) = state.followers.get_mut(index) {
            follower.is_progress_recorded = true;
            follower.is_caught_up = position.offset >= log_end;
            if !follower.is_caught_up {
                follower.sent_offsets = offsets;
            } else if follower.sent_offsets != offsets {
                follower.queue_offset_update(state.offset_update_timing);
            }
        }

        drop(guard);
        wakeups.wake();
        Some(LeaderEnds {
            log_end,
            high_watermark,
        })
    }

    /// Tells the state machine what the follower at `index` of `state.followers` has stored. If a
    /// later log start keeps a follower out of the ISR, wakes the task that examines those. Returns
    /// the high watermark if it moved.
    pub(super) fn record_follower_progress(
        &self,
        state: &mut PartitionState,
        index: usize,
        log_end: Offset,
    ) -> Option<Offset> {
        let AttachedFollower {
            session,
            position,
            stored_end,
            written_end,
            ..
        } = state.followers.get(index)?;
        let fetch = FollowerFetch {
            node: session.node(),
            broker_epoch: session.broker_epoch(),
            offset: *stored_end,
            written_end: *written_end,
            is_alive: self.isr_eligibility(state)(session.node(), session.broker_epoch()),
            starts_after_leader: position.log_start > self.local_start(),
        };

        let new_high_watermark = state.replica.on_follower_fetch(fetch, log_end);
        if fetch.starts_after_leader && !state.followers_blocked_by_log_start().is_empty() {
            self.context.follower_starts_late.notify_one();
        }
        new_high_watermark
    }

    fn is_in_isr(&self, node: NodeId) -> bool {
        self.state.lock().is_in_isr(node)
    }

    /// The log start to send to a follower, which then deletes its records below it. That is
    /// `leader_start`, unless it is later than the follower's and was not set explicitly: older
    /// releases let each replica apply retention by itself.
    pub(super) fn log_start_to_send(
        &self,
        position: &ReplicaPosition,
        leader_start: Offset,
    ) -> Offset {
        let is_explicit = || match self.log_if_open() {
            Some(log) => log.is_start_explicit(),
            None => self.is_log_start_explicit.load(Ordering::Acquire),
        };
        if leader_start <= position.log_start || is_explicit() {
            leader_start
        } else {
            position.log_start
        }
    }

    /// A response without batches that carries the high watermark and the log start to a follower
    /// that has caught up. `None` if it already has them, or gets them with its next batches.
    pub(crate) fn take_offset_update(
        &self,
        session: &Arc<FetchSession>,
    ) -> Option<FollowerResponse> {
        let log_start = self.local_start();
        let mut state = self.state.lock();
        let high_watermark = state.replica.high_watermark();
        let follower = state
            .followers
            .iter_mut()
            .find(|follower| Arc::ptr_eq(&follower.session, session))?;
        follower.is_offset_update_queued = false;

        let offsets = LeaderOffsets {
            high_watermark,
            log_start,
        };
        if !follower.is_caught_up || follower.sent_offsets == offsets {
            return None;
        }

        follower.sent_offsets = offsets;
        let records = FollowerBatches {
            slice: LogSlice::empty(follower.position.offset),
            high_watermark,
            log_start: self.log_start_to_send(&follower.position, log_start),
            diverging: None,
            streams_more: false,
        };
        Some(FollowerResponse {
            position: follower.position,
            outcome: Ok(records),
        })
    }

    fn follower_position(&self, session: &Arc<FetchSession>) -> Option<ReplicaPosition> {
        self.state
            .lock()
            .follower(session)
            .map(|follower| follower.position)
    }
}

/// Whether the follower has all of a closed log.
fn is_at_log_end(position: &ReplicaPosition, bounds: &LogBounds) -> bool {
    let is_empty = position.last_epoch == LeaderEpoch::NONE;
    position.offset == bounds.log_end && (is_empty || position.last_epoch == bounds.last_epoch)
}
