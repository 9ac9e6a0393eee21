//! The leader's side: what each follower has, and what it gets.
//!
//! A follower's session names the partition once, with the follower's position. Then the partition waits
//! until it has more, and puts itself on the list of that session. An idle partition is on no list.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::ReplicaPlace;
use log::{Log, LogError, ReadError, Region, Slice, Wait};
use metadata::{IsrChange, NodeId, Refusal};
use records::{LeaderEpoch, Offset};

use super::opening::Tail;
use super::session::{AnswerFault, AnswerPart, AnswerRecords, Session, Transport};
use super::{Partition, State};
use crate::machine::Role;
use crate::machine::ends::Ends;
use crate::machine::history::{Standing, stand};
use crate::machine::leader::Fetched;
use crate::throttle::cost;
use crate::waiters::Woken;

/// A follower that reads from this partition.
#[derive(Debug)]
pub(super) struct Attached {
    pub session: Arc<Session>,
    /// Where the next batches for the follower begin.
    pub place: ReplicaPlace,
    /// The follower holds everything below this offset. Only a [window](super::window) lets `place` pass it.
    pub held: Offset,
    /// What was sent since the follower last acknowledged anything.
    pub sent_bytes: usize,
    /// The rules know what the follower holds.
    is_counted: bool,
    /// The follower has everything, and gets the next records as soon as there are any.
    pub is_waiting: bool,
    /// The partition is on the session's list of small news.
    is_quiet_news: bool,
    /// The high watermark and log start that the follower knows.
    pub told: (Offset, Offset),
    /// For the list of small news.
    partition: std::sync::Weak<Partition>,
}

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
pub(crate) struct Share {
    /// Limit for all batches.
    pub bytes_max: usize,
    /// The first batch may be larger.
    pub at_least_one: bool,
}

impl Attached {
    /// The high watermark or the log start has moved. The follower learns it with the next answer, or at once if it `is_urgent`.
    pub(super) fn note_offsets(&mut self, is_urgent: bool) {
        if !self.is_quiet_news && self.is_waiting {
            self.is_quiet_news = self.session.add_quiet(&self.partition);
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

    fn kept_out_by_start(&self) -> Vec<NodeId> {
        let Role::Leader(leader) = self.replica.role() else { return Vec::new() };
        leader.kept_out_by_start().collect()
    }
}

impl Partition {
    /// A follower named its position.
    pub(crate) fn attach(self: &Arc<Partition>, session: &Arc<Session>, place: ReplicaPlace) {
        let mut state = self.state.lock();
        if self.is_retired() {
            return session.refuse(place);
        } // A late report of a session that was replaced must not detach its successor.
        if session.is_over() {
            return;
        }

        let node = session.node();
        let before = state.attached.iter().position(|it| it.session.node() == node);
        let attached = Attached {
            session: session.clone(),
            place,
            held: place.offset,
            sent_bytes: 0,
            is_counted: false,
            is_waiting: false,
            is_quiet_news: false,
            told: (Offset(-1), Offset(-1)),
            partition: Arc::downgrade(self),
        };

        match before.and_then(|at| state.attached.get_mut(at)) {
            // Two fetches of a session can overtake each other.
            Some(known)
                if Arc::ptr_eq(&known.session, session)
                    && (known.place.leader_epoch > place.leader_epoch
                        || known.place.serial > place.serial) =>
            {
                return;
            }
            Some(known) if Arc::ptr_eq(&known.session, session) => {
                let mut told = known.told;
                if session.transport == Transport::Stream {
                    // The follower drops late answers to its last position, so it has to hear the offsets again.
                    told.1 = Offset(-1);
                }
                *known = Attached { told, is_quiet_news: known.is_quiet_news, ..attached };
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
        self.state.lock().attached.iter_mut().for_each(|it| it.note_offsets(false));
    }

    /// The followers whose logs begin after this leader's, or did so at their last fetch. Each has its first offset, and whether
    /// that keeps it out of the in-sync set.
    #[must_use]
    pub fn followers_that_start_later(&self) -> Vec<(NodeId, Offset, bool)> {
        let own = self.local_start();
        let state = self.state.lock();
        let kept_out = state.kept_out_by_start();
        let starts = state.attached.iter().map(|it| (it.session.node(), it.place.log_start));
        let starts = starts.map(|(node, start)| (node, start, kept_out.contains(&node)));
        starts.filter(|&(_, start, is_out)| start > own || is_out).collect()
    }

    /// Sets whether one of those lacks records that it should have. It is out of sync for that long.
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
        let is_held = |it: &&Attached| !it.is_waiting && !it.is_counted;
        state.attached.iter().filter(is_held).for_each(|it| it.session.add_due(self));
    }

    /// If the follower is throttled and far behind, the high watermark that it knows.
    fn throttled_since(&self, session: &Arc<Session>, place: &ReplicaPlace) -> Option<Offset> {
        self.throttled.load().as_ref().filter(|it| it.sent.contains(&session.node()))?;
        let told =
            self.state.lock().attached.iter().find(|it| Arc::ptr_eq(&it.session, session))?.told.0;
        Some(if told < Offset::ZERO { self.high_watermark() } else { told })
            .filter(|known| place.offset < *known)
    }

    /// Forgets a follower, unless it has named a position after `serial`.
    pub(crate) fn detach(&self, session: &Arc<Session>, serial: u64) {
        self.state
            .lock()
            .attached
            .retain(|it| !Arc::ptr_eq(&it.session, session) || it.place.serial > serial);
    }

    /// Puts the partition on the lists of followers that knew a change before this node: a new epoch, or
    /// that they have a replica.
    pub(super) fn readmit_followers(self: &Arc<Partition>, has_new_epoch: bool) {
        let mut state = self.state.lock();
        let epoch = state.replica.epoch();
        state.attached.retain(|it| it.place.leader_epoch >= epoch || !has_new_epoch);
        for attached in state.attached.iter_mut().filter(|it| it.place.leader_epoch == epoch) {
            // A follower that does not wait reports its next position anyway.
            if has_new_epoch || attached.is_waiting {
                attached.is_counted = false;
                attached.session.add_due(self);
            }
        }
    }

    /// There are new records: followers that have everything else get them.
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

    /// What the follower of `session` gets now.
    pub(crate) fn reply(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        share: Share,
        wait: Wait,
    ) -> Reply {
        let Some(place) = self.place_of(session) else { return Reply::Nothing };
        self.try_reply(session, place, share, wait).unwrap_or_else(|fault| {
            self.detach(session, place.serial);
            Reply::Part(AnswerPart { place, outcome: Err(fault) })
        })
    }

    fn try_reply(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        place: ReplicaPlace,
        share: Share,
        wait: Wait,
    ) -> Result<Reply, AnswerFault> {
        let throttled = self.throttled_since(session, &place);
        let throttle = &self.context.sending;
        let now = || self.context.env.clock.monotonic();
        if throttled.is_some() && !throttle.wait(now()).is_zero() {
            return Ok(Reply::Throttled);
        }

        let log = match self.open_log() {
            Some(log) => Some(log),
            None if self.tail().is_some_and(|tail| {
                is_at_end(&place, &tail) && self.start_for(&place, tail.log_start) == tail.log_start
            }) =>
            {
                None
            }
            None if wait == Wait::Never => return Ok(Reply::NeedsDisk),
            None => Some(self.log().map_err(|_| AnswerFault::Storage)?),
        };

        // The role cannot change while the follower is judged by this log.
        let leading = self.leading.read();
        let current = self.leader_epoch();
        if place.leader_epoch > current {
            // It comes back to the list once this node knows the epoch, too.
            return Ok(Reply::Nothing);
        }
        if place.leader_epoch < current {
            return Err(AnswerFault::FencedEpoch);
        }

        let epoch = leading.ok_or(AnswerFault::NotLeader)?.epoch;
        let standing = match &log {
            None => Standing::Matches,
            Some(log) => {
                if log.latest_epoch() != Some(epoch) {
                    log.begin_epoch(epoch).map_err(|_| AnswerFault::Storage)?;
                }
                stand(&**log, epoch, place.offset, place.last_epoch)
            }
        };

        let log_start = log.as_ref().map_or_else(|| self.local_start(), |log| log.log_start());
        let empty = |high_watermark, diverging| {
            let mut slice = Slice::empty(place.offset);
            // Such a follower begins anew at the log start.
            if let Some(log) = log.as_ref().filter(|_| place.offset <= log_start) {
                slice.regions.extend(log.producers_below(log_start).map(Region::of));
            }
            if slice.len() > share.bytes_max && !share.at_least_one {
                return Ok(Reply::NoRoom);
            }

            let records =
                AnswerRecords { slice, high_watermark, log_start, diverging, continues: false };
            Ok(Reply::Part(AnswerPart { place, outcome: Ok(records) }))
        };

        let has_more = || self.start_for(&place, log_start) < log_start;
        let told =
            || if has_more() { super::following::KEEP_A_COPY } else { self.high_watermark() };
        match standing {
            Standing::Matches => {}
            Standing::BeforeStart => return empty(told(), None),
            // All below the start was committed, so a follower in sync has the right records there.
            Standing::Diverges(..)
                if place.offset == log_start && has_more() && self.has_in_sync(session.node()) => {}
            Standing::Diverges(epoch, end) => return empty(told(), Some((epoch, end))),
            Standing::Ahead => {
                tracing::error!(
                    topic = %self.id.topic, partition = self.id.index, follower = %session.node(),
                    at = %place.offset, last_epoch = %place.last_epoch, leader_epoch = %epoch,
                    "a follower has records of this leader that the leader does not have; it keeps them"
                );
                return Err(AnswerFault::Storage);
            }
        }

        let Some((log_end, high_watermark)) = self.count(session, &place, log.as_ref()) else {
            // The log was closed or opened meanwhile, or the follower has moved on.
            session.add_due(self);
            return Ok(Reply::Nothing);
        };

        drop(leading);
        let Some(log) = log.filter(|_| place.offset < log_end) else { return Ok(Reply::Nothing) };
        log.touch();
        let limit = usize::try_from(place.bytes_max).unwrap_or(0).min(share.bytes_max);
        let size = match throttled {
            Some(_) => (limit.min(usize::try_from(throttle.piece()).unwrap_or(limit)), true),
            None => (limit, share.at_least_one),
        };

        match log.try_read(place.offset..log_end, size, wait, self.is_read_checked(place.offset)) {
            Ok(Some(slice)) if slice.is_empty() => Ok(Reply::NoRoom),
            Ok(Some(mut slice)) => {
                // An empty follower may have missed them, or lost them in a crash.
                if place.offset == place.log_start
                    && !self.has_in_sync(session.node())
                    && let Some(producers) = log.producers_below(place.offset)
                {
                    slice.regions.insert(0, Region::of(producers));
                }

                if let Some(known) = throttled {
                    throttle.charge(
                        cost(slice.len(), slice.next - place.offset, high_watermark - known),
                        0,
                        now(),
                    );
                }

                let continues =
                    throttled.is_none() && self.send_ahead(session, &place, &slice, &log);
                let log_start = self.start_for(&place, log_start);
                let records =
                    AnswerRecords { slice, high_watermark, log_start, diverging: None, continues };
                Ok(Reply::Part(AnswerPart { place, outcome: Ok(records) }))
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

    /// Tells the rules where the follower is. Returns the log end and the high watermark. If the follower
    /// has everything, it waits from now on. `None` if the log is not the current one any more, or the
    /// follower has named another place.
    fn count(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        place: &ReplicaPlace,
        log: Option<&Arc<Log>>,
    ) -> Option<(Offset, Offset)> {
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
        if !is_current || state.attached.get(at).is_none_or(|it| it.place != *place) {
            return None;
        }
        let log_end = log.map_or(place.offset, |log| log.log_end());
        let mut woken = Woken::default();
        if state.attached.get(at).is_some_and(|it| !it.is_counted) {
            let closed = log.is_none().then_some(Ends { log_end, held: log_end });
            let moved = closed.and_then(|ends| state.replica.opened(ends));
            let moved = self.count_held(state, at, log_end).or(moved);
            woken = self.publish(state, moved);
            self.review(state);
        }

        let now = (state.replica.high_watermark(), self.local_start());
        if let Some(attached) = state.attached.get_mut(at) {
            attached.is_counted = true;
            attached.is_waiting = place.offset >= log_end;
            if !attached.is_waiting {
                attached.told = now;
            } else if attached.told != now {
                attached.note_offsets(state.is_read_elsewhere);
            }
        }
        drop(guard);
        woken.wake();
        Some((log_end, now.0))
    }

    /// Tells the rules what the follower with this index holds. Returns the high watermark if it moved.
    pub(super) fn count_held(
        &self,
        state: &mut State,
        index: usize,
        log_end: Offset,
    ) -> Option<Offset> {
        let Attached { session, place, held, .. } = state.attached.get(index)?;
        let fetched = Fetched {
            node: session.node(),
            node_epoch: session.node_epoch(),
            offset: *held,
            is_alive: self.may_join(state)(session.node(), session.node_epoch()),
            starts_later: place.log_start > self.local_start(),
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

    /// The log start that a follower hears, which deletes its records below it.
    fn start_for(&self, place: &ReplicaPlace, own: Offset) -> Offset {
        let is_decided = || match self.open_log() {
            Some(log) => log.is_start_decided(),
            None => self.is_start_decided.load(std::sync::atomic::Ordering::Acquire),
        };
        if own <= place.log_start || is_decided() { own } else { place.log_start }
    }

    /// The high watermark and the log start, if the follower does not know them yet.
    pub(crate) fn quiet_reply(&self, session: &Arc<Session>) -> Option<AnswerPart> {
        let log_start = self.local_start();
        let mut state = self.state.lock();
        let high_watermark = state.replica.high_watermark();
        let attached = state.attached.iter_mut().find(|it| Arc::ptr_eq(&it.session, session))?;
        attached.is_quiet_news = false;

        let is_news = attached.is_waiting && attached.told != (high_watermark, log_start);
        is_news.then(|| {
            attached.told = (high_watermark, log_start);
            let slice = Slice::empty(attached.place.offset);
            let log_start = self.start_for(&attached.place, log_start);
            let records = AnswerRecords {
                slice,
                high_watermark,
                log_start,
                diverging: None,
                continues: false,
            };
            AnswerPart { place: attached.place, outcome: Ok(records) }
        })
    }

    /// Queues a change of the in-sync set if one is due, and lists the partition for the check of lagging
    /// replicas. The caller holds the lock.
    pub(super) fn review(self: &Arc<Partition>, state: &mut State) {
        let Role::Leader(leader) = state.replica.role() else { return };
        if !leader.is_replicated() {
            return;
        }
        self.want_change_if_due(state);
        if !state.is_watched {
            state.is_watched = true;
            self.context.to_watch.add(self.clone());
        }
    }

    /// Whether records wait for the high watermark, although enough replicas are in sync.
    pub(crate) fn has_waiting_records(&self) -> bool {
        let needed = self.min_in_sync.load(Ordering::Relaxed).min(self.replica_count());
        let takes_records = Partition::admit(*self.leading.read(), needed).is_ok();
        takes_records && self.ends().is_some_and(|ends| ends.log_end > self.high_watermark())
    }

    /// Checks for replicas that fell behind. Returns whether this has to go on.
    pub(crate) fn check(self: &Arc<Partition>, now: Duration, lag_max: Duration) -> bool {
        // A closed log does not grow.
        let log_end = self.open_log().map(|log| log.log_end());
        let log_end = log_end.or_else(|| Some(self.tail()?.log_end));
        let mut state = self.state.lock();
        state.is_watched = false;
        if !matches!(state.replica.role(), Role::Leader(_)) || self.is_retired() {
            return false;
        }

        let Some(log_end) = log_end else {
            // The log is being opened or closed. One that was never open is watched once a follower asks
            // for it.
            state.is_watched = self.known.load(Ordering::Acquire);
            return state.is_watched;
        };

        let moved = state.replica.tick(now, lag_max, log_end);
        // Not the high watermark, which would never pass a batch that the followers refuse as damaged.
        self.fresh_from.store(log_end.0, Ordering::Relaxed);
        let woken = self.publish(&mut state, moved);
        self.want_change_if_due(&mut state);

        let Role::Leader(leader) = state.replica.role() else { return false };
        state.is_watched = !leader.is_settled(log_end)
            || (leader.is_replicated() && state.replica.high_watermark() < log_end);
        let goes_on = state.is_watched;
        drop(state);
        woken.wake();
        goes_on
    }

    /// Tells whether a node, in a broker epoch, may join the in-sync set.
    fn may_join<'a>(&'a self, state: &State) -> impl Fn(NodeId, i64) -> bool + use<'a> {
        let takes_demoted = self.is_moving() || !state.replica.can_spare_demoted();
        move |node, epoch| self.context.is_eligible(node, epoch, takes_demoted)
    }

    /// The change to ask the controller for.
    pub(crate) fn take_change(&self) -> Option<IsrChange> {
        let mut state = self.state.lock();
        state.is_change_due = false;
        let may_join = self.may_join(&state);
        let members = state.replica.ask(may_join)?;
        let own = (self.context.node, self.context.own_epoch());
        Some(IsrChange {
            topic: self.id.topic_id,
            partition: self.id.index,
            leader_epoch: state.replica.epoch().0,
            partition_epoch: state.replica.partition_epoch(),
            isr: std::iter::once(own).chain(members).collect(),
        })
    }

    /// The controller refused a change, or did not answer. Returns whether to ask again.
    pub(crate) fn note_failed_change(&self, change: &IsrChange, refusal: Option<&Refusal>) -> bool {
        let mut state = self.state.lock();
        let current = (state.replica.epoch().0, state.replica.partition_epoch());
        if (change.leader_epoch, change.partition_epoch) != current {
            return true;
        }

        let moved = match refusal {
            None => {
                state.replica.unanswered();
                None
            }
            // The partition has changed, maybe through this very change, and the metadata will say how.
            Some(
                Refusal::InvalidUpdateVersion { .. }
                | Refusal::FencedLeaderEpoch { .. }
                | Refusal::StaleBrokerEpoch { .. }
                | Refusal::UnknownBroker { .. }
                | Refusal::UnknownTopicId { .. }
                | Refusal::UnknownPartition { .. },
            ) => return false,
            Some(_) => state.replica.refused(),
        };

        let woken = self.publish(&mut state, moved);
        drop(state);
        woken.wake();
        true
    }

    /// Wants another in-sync set if that is due.
    pub(crate) fn review_in_sync(self: &Arc<Partition>) {
        self.want_change_if_due(&mut self.state.lock());
    }

    fn want_change_if_due(self: &Arc<Partition>, state: &mut State) {
        if !state.is_change_due && state.replica.wants_change(self.may_join(state)) {
            state.is_change_due = true;
            self.context.changes.add(self.clone());
        }
    }

    fn place_of(&self, session: &Arc<Session>) -> Option<ReplicaPlace> {
        let state = self.state.lock();
        state.attached.iter().find(|it| Arc::ptr_eq(&it.session, session)).map(|it| it.place)
    }
}

/// Whether the follower has all of a closed log.
fn is_at_end(place: &ReplicaPlace, tail: &Tail) -> bool {
    let is_empty = place.last_epoch == LeaderEpoch::NONE;
    place.offset == tail.log_end && (is_empty || place.last_epoch == tail.last_epoch)
}
