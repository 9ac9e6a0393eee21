//! The leader's side: what each follower has, and what it gets.
//!
//! A follower's session reports the partition once, with the follower's position. Then the partition waits
//! until it has more, and puts itself on the list of that session. An idle partition is on no list.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::ReplicaPosition;
use log::{Log, LogError, ReadError, Region, Slice, Wait};
use metadata::NodeId;
use records::{LeaderEpoch, Offset};

use super::opening::Tail;
use super::session::{AnswerFault, AnswerPart, AnswerRecords, Session};
use super::{Partition, State};
use crate::machine::Role;
use crate::machine::ends::Ends;
use crate::machine::history::{LogComparison, end_of_unknown_epoch, stand};
use crate::machine::leader::FollowerFetch;
use crate::throttle::cost;
use crate::waiters::PendingWakeups;

/// A follower that reads from this partition.
#[derive(Debug)]
pub(super) struct AttachedFollower {
    pub session: Arc<Session>,
    /// Where the next batches for the follower begin.
    pub position: ReplicaPosition,
    /// The follower holds everything below this offset. Only a [window](super::window) lets `position` pass it.
    pub held: Offset,
    /// What was sent since the follower last acknowledged anything.
    pub sent_bytes: usize,
    /// The state machine knows what the follower holds.
    is_counted: bool,
    /// The follower has everything, and gets the next records as soon as there are any.
    pub is_waiting: bool,
    /// The partition is on the session's list of offset updates.
    has_offset_update: bool,
    /// The offsets that the follower was last told.
    pub told: LeaderOffsets,
    /// For the session's list of offset updates.
    partition: std::sync::Weak<Partition>,
}

/// The offsets of a leader that its followers learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderOffsets {
    pub high_watermark: Offset,
    pub log_start: Offset,
}

/// Stands in [`AttachedFollower::told`] for an offset that the follower has not been told.
const UNTOLD: Offset = Offset(-1);

/// What a follower gets of one partition.
#[derive(Debug)]
pub(crate) enum Reply {
    /// Records, or why there are none.
    Part(AnswerPart),
    /// The follower has everything.
    Nothing,
    /// The follower has to wait for the throttle.
    Throttled,
    /// The next batch does not fit into this answer.
    NoRoom,
    /// Ask again from a thread that may wait for the disk.
    NeedsDisk,
}

/// The bytes that a follower may get of one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimit {
    /// The limit for all batches together.
    pub bytes_max: usize,
    /// The first batch may be larger.
    pub at_least_one: bool,
}

/// The leader's offsets at the moment when it counted a follower's position.
#[derive(Clone, Copy, Debug)]
struct LeaderEnds {
    log_end: Offset,
    high_watermark: Offset,
}

/// What the leader has found out about a follower before it reads batches for it.
#[derive(Clone, Copy, Debug)]
struct FollowerRead {
    position: ReplicaPosition,
    counted: LeaderEnds,
    /// The first offset of the leader's log.
    log_start: Offset,
    /// See [`Partition::throttled_since`].
    throttled: Option<Offset>,
}

impl AttachedFollower {
    /// Notes that the high watermark or the log start has moved. A waiting follower learns it with the next answer, or at once if
    /// it `is_urgent`.
    pub(super) fn note_offsets(&mut self, is_urgent: bool) {
        if !self.has_offset_update && self.is_waiting {
            self.has_offset_update = self.session.add_offset_update(&self.partition);
        }
        if is_urgent && self.is_waiting {
            self.session.hurry();
        }
    }
}

impl State {
    pub(super) fn has_in_sync(&self, node: NodeId) -> bool {
        matches!(self.replica.role(), Role::Leader(it) if it.has_in_sync(node))
    }

    /// The follower that reads in `session`.
    fn follower(&self, session: &Arc<Session>) -> Option<&AttachedFollower> {
        self.attached.iter().find(|it| Arc::ptr_eq(&it.session, session))
    }

    /// The followers that cannot join the in-sync set because their logs begin too late.
    fn kept_out_by_start(&self) -> Vec<NodeId> {
        let Role::Leader(leader) = self.replica.role() else { return Vec::new() };
        leader.kept_out_by_start().collect()
    }
}

impl Partition {
    /// Records the position that a follower has reported, and makes an answer to it due.
    pub(crate) fn attach(self: &Arc<Partition>, session: &Arc<Session>, position: ReplicaPosition) {
        let mut state = self.state.lock();
        if self.is_retired() {
            session.refuse(position);
            return;
        }
        // A late report of a session that was replaced must not detach its successor.
        if session.is_over() {
            return;
        }

        let node = session.node();
        let before = state.attached.iter().position(|it| it.session.node() == node);
        let attached = AttachedFollower {
            session: session.clone(),
            position,
            held: position.offset,
            sent_bytes: 0,
            is_counted: false,
            is_waiting: false,
            has_offset_update: false,
            told: LeaderOffsets { high_watermark: UNTOLD, log_start: UNTOLD },
            partition: Arc::downgrade(self),
        };

        match before.and_then(|at| state.attached.get_mut(at)) {
            // Two fetches of a session can overtake each other.
            Some(known)
                if Arc::ptr_eq(&known.session, session)
                    && (known.position.leader_epoch > position.leader_epoch
                        || known.position.serial > position.serial) =>
            {
                return;
            }
            Some(known) if Arc::ptr_eq(&known.session, session) => {
                let mut told = known.told;

                // The follower drops late answers to its last position, so it has to hear the offsets again.
                told.log_start = UNTOLD;
                *known = AttachedFollower {
                    told,
                    has_offset_update: known.has_offset_update,
                    ..attached
                };
            }
            Some(known) => *known = attached,
            None => state.attached.push(attached),
        }

        drop(state);
        session.add_due(self);
    }

    /// Tells the followers about a new log start. To be called after records were deleted from the front of
    /// the log.
    pub fn announce_log_start(&self) {
        for follower in &mut self.state.lock().attached {
            follower.note_offsets(false);
        }
    }

    /// The followers whose logs begin after this leader's, or did so at their last fetch. Each comes with its log start offset,
    /// and whether that keeps it out of the in-sync set.
    #[must_use]
    pub fn followers_that_start_later(&self) -> Vec<(NodeId, Offset, bool)> {
        let own_start = self.local_start();
        let state = self.state.lock();
        let kept_out = state.kept_out_by_start();
        let starts = state.attached.iter().map(|it| (it.session.node(), it.position.log_start));
        let starts = starts.map(|(node, start)| (node, start, kept_out.contains(&node)));
        starts.filter(|&(_, start, is_out)| start > own_start || is_out).collect()
    }

    /// Sets whether a follower's log begins so late that it lacks records it should have. It is out of sync for that long.
    pub fn set_starts_late(self: &Arc<Partition>, node: NodeId, is_late: bool) {
        let mut state = self.state.lock();
        state.replica.set_starts_late(node, is_late);
        self.review(&mut state);
    }

    /// Notes that a consumer was sent to a follower.
    pub fn note_read_elsewhere(&self) {
        self.state.lock().is_read_elsewhere = true;
    }

    /// Puts the partition on the lists of the followers that lack records.
    pub(super) fn remind_followers(self: &Arc<Partition>) {
        let state = self.state.lock();
        for follower in &state.attached {
            if !follower.is_waiting && !follower.is_counted {
                follower.session.add_due(self);
            }
        }
    }

    /// If the follower is throttled and its position is below the high watermark that it last heard of, that high watermark.
    /// `None` if it may copy at full speed.
    fn throttled_since(
        &self,
        session: &Arc<Session>,
        position: &ReplicaPosition,
    ) -> Option<Offset> {
        let is_throttled =
            self.throttled.load().as_ref().is_some_and(|it| it.sent.contains(&session.node()));
        if !is_throttled {
            return None;
        }

        let told = self.state.lock().follower(session)?.told.high_watermark;
        let known = if told < Offset::ZERO { self.high_watermark() } else { told };
        (position.offset < known).then_some(known)
    }

    /// Forgets a follower, unless it has reported a position after `serial`.
    pub(crate) fn detach(&self, session: &Arc<Session>, serial: u64) {
        self.state
            .lock()
            .attached
            .retain(|it| !Arc::ptr_eq(&it.session, session) || it.position.serial > serial);
    }

    /// After a change of the metadata, makes an answer due for the followers that knew the change before this node: a new epoch,
    /// or that they have a replica. A new epoch also detaches the followers of older ones.
    pub(super) fn readmit_followers(self: &Arc<Partition>, has_new_epoch: bool) {
        let mut state = self.state.lock();
        let epoch = state.replica.epoch();
        state.attached.retain(|it| it.position.leader_epoch >= epoch || !has_new_epoch);
        for attached in state.attached.iter_mut().filter(|it| it.position.leader_epoch == epoch) {
            // A follower that does not wait reports its next position anyway.
            if has_new_epoch || attached.is_waiting {
                attached.is_counted = false;
                attached.session.add_due(self);
            }
        }
    }

    /// Offers new records to the followers that have everything else, and has the replicator watch for lagging ones.
    pub(super) fn offer(self: &Arc<Partition>) {
        let mut state = self.state.lock();
        for attached in state.attached.iter_mut().filter(|it| it.is_waiting) {
            attached.is_waiting = false;
            attached.session.add_due(self);
        }
        if !state.is_watched {
            state.is_watched = true;
            self.context.to_watch.add(self.clone());
        }
    }

    /// The next reply for the follower of `session`: batches, a fault, or why it gets nothing now. A fault detaches the follower.
    pub(crate) fn reply(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        answer_limit: ReadLimit,
        wait: Wait,
    ) -> Reply {
        let Some(position) = self.position_of(session) else { return Reply::Nothing };
        self.try_reply(session, position, answer_limit, wait).unwrap_or_else(|fault| {
            self.detach(session, position.serial);
            Reply::Part(AnswerPart { position, outcome: Err(fault) })
        })
    }

    /// Compares the follower's position with the log, counts what it holds, and reads its next batches.
    fn try_reply(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        position: ReplicaPosition,
        answer_limit: ReadLimit,
        wait: Wait,
    ) -> Result<Reply, AnswerFault> {
        let throttled = self.throttled_since(session, &position);
        if throttled.is_some()
            && !self.context.sending.wait(self.context.env.clock.monotonic()).is_zero()
        {
            return Ok(Reply::Throttled);
        }

        let log = match self.open_log() {
            Some(log) => Some(log),
            None if self.has_all_of_closed_log(&position) => None,
            None if wait == Wait::Never => return Ok(Reply::NeedsDisk),
            None => Some(self.log().map_err(|_| AnswerFault::Storage)?),
        };

        // The role cannot change while the follower is judged by this log.
        let leading = self.leading.read();
        let current = self.leader_epoch();
        if position.leader_epoch > current {
            // It comes back to the list once this node knows the epoch, too.
            return Ok(Reply::Nothing);
        }
        if position.leader_epoch < current {
            return Err(AnswerFault::FencedEpoch);
        }

        let epoch = leading.ok_or(AnswerFault::NotLeader)?.epoch;
        let standing = match &log {
            None => LogComparison::Matches,
            Some(log) => {
                if log.latest_epoch() != Some(epoch) {
                    log.begin_epoch(epoch).map_err(|_| AnswerFault::Storage)?;
                }
                stand(&**log, epoch, position.offset, position.last_epoch)
            }
        };

        let log_start = log.as_ref().map_or_else(|| self.local_start(), |log| log.log_start());
        let reply_without_batches = |high_watermark, diverging| {
            let mut slice = Slice::empty(position.offset);
            // A follower at or before the log start begins anew there, and needs the state of earlier producers.
            if position.offset <= log_start
                && let Some(log) = &log
            {
                slice.regions.extend(log.producers_below(log_start).map(Region::of));
            }
            if slice.len() > answer_limit.bytes_max && !answer_limit.at_least_one {
                return Ok(Reply::NoRoom);
            }

            let records =
                AnswerRecords { slice, high_watermark, log_start, diverging, continues: false };
            Ok(Reply::Part(AnswerPart { position, outcome: Ok(records) }))
        };

        // The follower has records below this leader's log start, and that start is not decided.
        let keeps_older_records = || self.log_start_for(&position, log_start) < log_start;
        let watermark_to_tell = || {
            if keeps_older_records() {
                super::following::KEEP_A_COPY
            } else {
                self.high_watermark()
            }
        };
        match standing {
            LogComparison::Matches => {}
            LogComparison::BeforeStart => return reply_without_batches(watermark_to_tell(), None),
            // All below the start was committed, so a follower in sync has the right records there.
            LogComparison::Diverges(..)
                if position.offset == log_start
                    && keeps_older_records()
                    && self.has_in_sync(session.node()) => {}
            LogComparison::Diverges(epoch, end) => {
                // Compaction has passed no record that a follower in sync lacks.
                if let Some(log) = log.as_ref().filter(|_| !self.has_in_sync(session.node()))
                    && let Some(later) = end_of_unknown_epoch(&**log, position.last_epoch)
                {
                    if wait == Wait::Never {
                        return Ok(Reply::NeedsDisk);
                    }
                    if log.is_in_gap(later - 1).map_err(|_| AnswerFault::Storage)? {
                        let unknown = (LeaderEpoch::NONE, later);
                        return reply_without_batches(watermark_to_tell(), Some(unknown));
                    }
                }
                return reply_without_batches(watermark_to_tell(), Some((epoch, end)));
            }
            LogComparison::Ahead => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, follower = %session.node(),
                    at = %position.offset, last_epoch = %position.last_epoch, leader_epoch = %epoch,
                    "a follower has records of this leader that the leader does not have; it keeps them"
                );
                return Err(AnswerFault::Storage);
            }
        }

        let Some(counted) = self.count_position(session, &position, log.as_ref()) else {
            // The log was closed or opened meanwhile, or the follower has moved on.
            session.add_due(self);
            return Ok(Reply::Nothing);
        };
        drop(leading);

        match log {
            Some(log) if position.offset < counted.log_end => {
                let read = FollowerRead { position, counted, log_start, throttled };
                self.read_batches(session, &log, read, answer_limit, wait)
            }
            Some(_) | None => Ok(Reply::Nothing),
        }
    }

    /// Whether the log is closed, and the follower has all of it and need not keep older records. The log can then stay closed.
    fn has_all_of_closed_log(&self, position: &ReplicaPosition) -> bool {
        self.tail().is_some_and(|tail| {
            is_at_end(position, &tail)
                && self.log_start_for(position, tail.log_start) == tail.log_start
        })
    }

    /// Reads the next batches for a follower whose log matches this one and ends earlier.
    fn read_batches(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        log: &Arc<Log>,
        read: FollowerRead,
        answer_limit: ReadLimit,
        wait: Wait,
    ) -> Result<Reply, AnswerFault> {
        let FollowerRead { position, counted, log_start, throttled } = read;
        let LeaderEnds { log_end, high_watermark } = counted;
        let throttle = &self.context.sending;
        log.touch();

        let limit = usize::try_from(position.bytes_max).unwrap_or(0).min(answer_limit.bytes_max);
        let bytes_max = match throttled {
            Some(_) => limit.min(usize::try_from(throttle.piece()).unwrap_or(limit)),
            None => limit,
        };
        let at_least_one = throttled.is_some() || answer_limit.at_least_one;

        match log.try_read(position.offset..log_end, (bytes_max, at_least_one), wait) {
            Ok(Some(slice)) if slice.is_empty() => Ok(Reply::NoRoom),
            Ok(Some(mut slice)) => {
                // An empty follower may have missed the state of earlier producers, or lost it in a crash.
                if position.offset == position.log_start
                    && !self.has_in_sync(session.node())
                    && let Some(producers) = log.producers_below(position.offset)
                {
                    slice.regions.insert(0, Region::of(producers));
                }

                if let Some(known) = throttled {
                    let bytes =
                        cost(slice.len(), slice.next - position.offset, high_watermark - known);
                    throttle.charge(bytes, 0, self.context.env.clock.monotonic());
                }

                let continues =
                    throttled.is_none() && self.send_ahead(session, &position, &slice, log);
                let log_start = self.log_start_for(&position, log_start);
                let records =
                    AnswerRecords { slice, high_watermark, log_start, diverging: None, continues };
                Ok(Reply::Part(AnswerPart { position, outcome: Ok(records) }))
            }
            Ok(None) => Ok(Reply::NeedsDisk),
            Err(ReadError::Storage(LogError::Closed) | ReadError::OutOfRange { .. }) => {
                session.add_due(self);
                Ok(Reply::Nothing)
            }
            // The follower asks again in a moment.
            Err(error) if error.is_damage() && self.report_damage() => Err(AnswerFault::NotLeader),
            Err(error) => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, %error,
                    "a follower cannot be served"
                );
                Err(AnswerFault::Storage)
            }
        }
    }

    /// Tells the state machine where the follower is, and returns the leader's offsets at that moment. A follower that has
    /// everything waits from now on. `None` if `log` is not the current one any more, or if the follower has reported another
    /// position.
    fn count_position(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        position: &ReplicaPosition,
        log: Option<&Arc<Log>>,
    ) -> Option<LeaderEnds> {
        let mut guard = self.state.lock();
        let state = &mut *guard;

        // An append that this misses finds the follower waiting: it takes the lock after the record is in
        // the log.
        let current = self.log.load();
        let is_current = match (&*current, log) {
            (Some(current), Some(log)) => Arc::ptr_eq(current, log),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let at = state.attached.iter().position(|it| Arc::ptr_eq(&it.session, session))?;
        if !is_current || state.attached.get(at).is_none_or(|it| it.position != *position) {
            return None;
        }

        let log_end = log.map_or(position.offset, |log| log.log_end());
        let mut woken = PendingWakeups::default();
        if state.attached.get(at).is_some_and(|it| !it.is_counted) {
            let moved = match log {
                Some(_) => None,
                None => state.replica.opened(Ends { log_end, held: log_end }),
            };
            let moved = self.count_held(state, at, log_end).or(moved);
            woken = self.publish(state, moved);
            self.review(state);
        }

        let high_watermark = state.replica.high_watermark();
        let offsets = LeaderOffsets { high_watermark, log_start: self.local_start() };
        if let Some(attached) = state.attached.get_mut(at) {
            attached.is_counted = true;
            attached.is_waiting = position.offset >= log_end;
            if !attached.is_waiting {
                attached.told = offsets;
            } else if attached.told != offsets {
                attached.note_offsets(state.is_read_elsewhere);
            }
        }

        drop(guard);
        woken.wake();
        Some(LeaderEnds { log_end, high_watermark })
    }

    /// Tells the state machine what the follower at `index` of `state.attached` holds. Returns the high watermark if it moved.
    pub(super) fn count_held(
        &self,
        state: &mut State,
        index: usize,
        log_end: Offset,
    ) -> Option<Offset> {
        let AttachedFollower { session, position, held, .. } = state.attached.get(index)?;
        let fetched = FollowerFetch {
            node: session.node(),
            node_epoch: session.node_epoch(),
            offset: *held,
            is_alive: self.may_join(state)(session.node(), session.node_epoch()),
            starts_later: position.log_start > self.local_start(),
        };

        let moved = state.replica.fetched(fetched, log_end);
        if fetched.starts_later && !state.kept_out_by_start().is_empty() {
            self.context.late_start.notify_one();
        }
        moved
    }

    fn has_in_sync(&self, node: NodeId) -> bool {
        self.state.lock().has_in_sync(node)
    }

    /// The log start to tell a follower, which then deletes its records below it. That is the leader's, `own_start`, unless that
    /// is later than the follower's and not decided yet.
    fn log_start_for(&self, position: &ReplicaPosition, own_start: Offset) -> Offset {
        let is_decided = || match self.open_log() {
            Some(log) => log.is_start_decided(),
            None => self.is_start_decided.load(Ordering::Acquire),
        };
        if own_start <= position.log_start || is_decided() { own_start } else { position.log_start }
    }

    /// The high watermark and the log start, if the follower does not know them yet.
    pub(crate) fn offset_update(&self, session: &Arc<Session>) -> Option<AnswerPart> {
        let log_start = self.local_start();
        let mut state = self.state.lock();
        let high_watermark = state.replica.high_watermark();
        let attached = state.attached.iter_mut().find(|it| Arc::ptr_eq(&it.session, session))?;
        attached.has_offset_update = false;

        let offsets = LeaderOffsets { high_watermark, log_start };
        if !attached.is_waiting || attached.told == offsets {
            return None;
        }

        attached.told = offsets;
        let records = AnswerRecords {
            slice: Slice::empty(attached.position.offset),
            high_watermark,
            log_start: self.log_start_for(&attached.position, log_start),
            diverging: None,
            continues: false,
        };
        Some(AnswerPart { position: attached.position, outcome: Ok(records) })
    }

    fn position_of(&self, session: &Arc<Session>) -> Option<ReplicaPosition> {
        self.state.lock().follower(session).map(|it| it.position)
    }
}

/// Whether the follower has all of a closed log.
fn is_at_end(position: &ReplicaPosition, tail: &Tail) -> bool {
    let is_empty = position.last_epoch == LeaderEpoch::NONE;
    position.offset == tail.log_end && (is_empty || position.last_epoch == tail.last_epoch)
}
