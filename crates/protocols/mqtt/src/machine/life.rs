//! The lifecycle of sessions: claimed, saved, released or lost, and ended.
//!
//! A change takes a session out of the tables and puts it back, so that timers and counts follow it
//! in one place.

use deadlines::Deadlines;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use broker::access::share::UsageByOwner;
use gateway::PartitionId;

use super::changes::{Changes, PROGRESS, SESSION, Work, decode_with_trailer};
use super::index::FilterIndex;
use super::owners::Remains;
use super::owners::SessionOwners;
use super::request::{Claim, Release, Reply, Resumed, Save, Summary};
use super::session::{Progress, Session, SessionHolder, SessionTask, Source, Subscription};
use super::view::SessionView;
use crate::limits::{LARGE_SESSIONS_BYTES_MAX, SMALL_SESSION_SUBSCRIPTIONS_MAX};

/// The principal of all clients on a broker without authentication.
const ANONYMOUS: &str = "User:ANONYMOUS";
/// The most sessions that one tick changes. The shard is locked meanwhile.
const CHANGES_PER_TICK_MAX: usize = 4_096;

/// How a connection has left its session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detach {
    /// The connection has saved its last progress.
    Graceful,
    /// The connection has not saved its last progress.
    Abrupt,
}

/// The sessions of one shard, with their timers and counts.
#[derive(Debug, Default)]
pub(super) struct SessionTable {
    pub index: FilterIndex,
    pub owners: SessionOwners,
    /// What [`excess_subscription_bytes`] counts, by user.
    subscription_bytes: UsageByOwner,
    /// Connections whose sessions have ended with their user, until the next tick.
    connections_to_evict: Vec<SessionHolder>,
    /// How far the clock may be behind the true time. It extends the expiry of sessions that
    /// disconnect meanwhile.
    pub clock_uncertainty_seconds: u32,
    /// After a restore from a backup, replayed sessions expire as if their clients had disconnected
    /// at this time.
    pub restored_ms: Option<i64>,
    /// The sessions whose `since_ms` the restore has moved, and which are not stored again yet.
    restored_unsaved: BTreeSet<Arc<str>>,
    sessions: BTreeMap<Arc<str>, Box<Session>>,
    timers: Deadlines<i64, Arc<str>>,
    /// How many sessions each node holds, by its id and epoch.
    pub connections_by_node: BTreeMap<(i32, i64), usize>,
    /// The sessions whose first task is under way.
    with_running_task: BTreeSet<Arc<str>>,
}

impl SessionTable {
    pub(super) fn count(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.with_running_task.is_empty()
    }

    /// Applies a record of the state log: replaces the session of `client_id`, or removes it for a
    /// tombstone. The leader epochs of its offsets are stored after the session, in a trailer.
    pub(super) fn replay(&mut self, client_id: &str, value: Option<&[u8]>) {
        self.take(client_id);
        if let Some((mut session, epochs)) = value.and_then(decode_with_trailer::<Box<Session>, _>)
        {
            session.progress.epochs = epochs;
            let client_id = Arc::<str>::from(client_id);
            // After a restore from a backup, the session's expiry counts from the restore, because
            // its client could not reconnect before.
            if let Some(now_ms) = self.restored_ms
                && session.expires_at_ms().is_some()
            {
                session.since_ms = session.since_ms.max(now_ms);
                self.restored_unsaved.insert(client_id.clone());
            }
            self.insert(client_id, session);
        }
    }

    /// Applies a record of the state log that has only a session's delivery progress, with the
    /// number of its save and the leader epochs of its offsets.
    pub(super) fn replay_progress(&mut self, client_id: &str, value: Option<&[u8]>) {
        if let Some(session) = self.sessions.get_mut(client_id) {
            session.has_progress_record = value.is_some();
            if let Some(((save_number, progress), epochs)) = value.and_then(decode_with_trailer) {
                let progress = Progress { epochs, ..progress };
                session.last_save_number = save_number;
                session.progress = progress;
                // A session is stale if its connection vanished without saving. This record is a
                // newer save.
                session.is_stale = false;
            }
        }
    }

    /// Ends the replay of the state log: adds the sessions' filters to the index. Returns the tasks
    /// that an earlier leader has left unfinished.
    pub(super) fn finish_replay(&mut self) -> Vec<Work> {
        self.sessions
            .values()
            .flat_map(|session| session.indexed_subscriptions())
            .for_each(|subscription| self.index.track(&subscription.filter));
        self.index.finish_replay();
        self.owners.finish_replay();

        let first_tasks = self
            .sessions
            .iter()
            .filter_map(|(client_id, session)| Some((client_id, session.tasks.first()?)));
        first_tasks
            .map(|(client_id, task)| {
                self.with_running_task.insert(client_id.clone());
                Work::SessionTask(client_id.clone(), task.clone())
            })
            .collect()
    }

    /// Gives the session of a client id to the claiming connection. It resumes the existing
    /// session, or creates one.
    ///
    /// It refuses if another connection or user has the session, if its tasks are not finished, or
    /// if the shard is full.
    pub(super) fn claim(
        &mut self,
        client_id: &Arc<str>,
        claim: Claim,
        now_ms: i64,
        sessions_max: usize,
        changes: &mut Changes,
    ) -> Reply {
        self.end_sessions_of_deleted_users(now_ms, changes);
        if self.owners.deleted.contains(&claim.peer.principal) {
            return Reply::Later;
        }

        if let Some(existing) = self.sessions.get(client_id) {
            // A user without any permission must not block a client id for a user with permissions.
            let may_take_over = || {
                existing.subscriptions.is_empty()
                    && !self.owners.has_permissions(&existing.peer.principal)
                    && self.owners.has_permissions(&claim.peer.principal)
            };
            let is_other_user =
                claim.has_authentication && existing.peer.principal != claim.peer.principal;
            let has_ended = existing.is_over
                || existing
                    .expires_at_ms()
                    .is_some_and(|expiry_ms| expiry_ms <= now_ms);

            match existing.holder {
                Some(holder) if holder == claim.holder => return self.claim_reply(client_id),
                _ if is_other_user
                    && !has_ended
                    && *existing.peer.principal != *ANONYMOUS
                    && !may_take_over() =>
                {
                    return Reply::OwnedByOtherUser;
                }
                Some(holder) if claim.replaces != Some(holder) => return Reply::InUseBy(holder),
                None if !existing.tasks.is_empty() => return Reply::Later,
                _ => {}
            }

            let is_due = existing
                .next_timer_ms()
                .is_some_and(|due_ms| due_ms <= now_ms);
            if existing.holder.is_some() || is_due || claim.is_clean || is_other_user {
                self.update_session(client_id, changes, |table, session| {
                    table.detach(session, now_ms, Detach::Abrupt);
                    if claim.is_clean || is_other_user {
                        table.end_session(session);
                    }
                });
            }
        }

        let Claim {
            holder,
            peer,
            expiry_seconds,
            will,
            has_authentication: is_guarded,
            ..
        } = claim;
        let sessions_of_user = || {
            if is_guarded {
                self.owners.count(&peer.principal)
            } else {
                0
            }
        };
        let session = match self.sessions.get(client_id) {
            Some(existing) if !existing.tasks.is_empty() => return Reply::Later,
            None if !broker::access::share::fits_user_limit(
                (self.sessions.len(), sessions_max),
                1,
                sessions_of_user,
            ) =>
            {
                return Reply::Full;
            }
            _ => self.take(client_id),
        };
        let remains = if expiry_seconds == 0 && will.is_none() {
            Remains::Nothing
        } else {
            Remains::StateOrWill
        };
        self.owners.register(&peer.principal, remains, changes);

        let birth = holder.token;
        let holder = Some(holder);
        let since_ms = now_ms;
        let session = match session {
            Some((_, existing)) => Session {
                peer,
                holder,
                last_save_number: 0,
                since_ms,
                expiry_seconds,
                will,
                ..*existing
            },
            None => Session {
                peer,
                first_holder_token: birth,
                holder,
                last_save_number: 0,
                since_ms,
                expiry_seconds,
                is_persistent: expiry_seconds > 0,
                is_stale: false,
                is_over: false,
                will,
                subscriptions: Vec::new(),
                progress: Progress::default(),
                tasks: Vec::new(),
                has_progress_record: false,
                connected_ms: None,
            },
        };
        self.store(client_id.clone(), Box::new(session), changes);
        self.claim_reply(client_id)
    }

    /// The reply to a connection that has acquired the session of `client_id`. For a resumed
    /// session, it has the stored state, and the offset ranges in which messages wait. For a
    /// session that this connection has created, it is empty.
    fn claim_reply(&mut self, client_id: &str) -> Reply {
        let resumed = self.sessions.get(client_id).filter(|session| {
            session
                .holder
                .is_some_and(|holder| holder.token != session.first_holder_token)
        });
        Reply::Claimed(resumed.map(|session| {
            Box::new(Resumed {
                first_holder_token: session.first_holder_token,
                is_stale: session.is_stale,
                subscriptions: session.subscriptions.clone(),
                progress: Progress {
                    epochs: self.index.epochs_of(&session.progress),
                    ..session.progress.clone()
                },
                backlog: self
                    .index
                    .backlog(session.indexed_subscriptions(), &session.progress.cursors),
            })
        }))
    }

    /// Stores the subscriptions and the progress that a session's connection reports. With
    /// `release`, it also detaches the connection.
    ///
    /// Replies `Gone` if the connection no longer holds the session. A save that is late or
    /// repeated changes nothing.
    pub(super) fn save(
        &mut self,
        client_id: &str,
        mut save: Save,
        now_ms: i64,
        release: Option<Release>,
        changes: &mut Changes,
    ) -> Reply {
        match self.sessions.get(client_id).filter(|session| {
            session
                .holder
                .is_some_and(|holder| holder.token == save.token)
        }) {
            None => return Reply::Gone,
            Some(session) if save.number <= session.last_save_number => return Reply::Done,
            Some(session) if self.fits_memory_limit(session, save.subscriptions.as_deref()) => {}
            Some(_) if release.is_none() => return Reply::Full,
            Some(_) => save.subscriptions = None,
        }

        // Most saves change only the progress, and must not write the will and all subscriptions
        // again.
        if let (None, None, Some(progress)) = (&save.subscriptions, release, &save.progress)
            && let Some(session) = self.sessions.get_mut(client_id)
        {
            session
                .indexed_subscriptions()
                .for_each(|subscription| self.index.prune(&subscription.filter, &progress.cursors));
            changes.put(
                PROGRESS,
                client_id,
                &(save.number, progress, &progress.epochs),
            );
            session.last_save_number = save.number;
            session.is_stale = false;
            session.has_progress_record = true;
            session.progress = save.progress.unwrap_or_default();
            return Reply::Done;
        }

        self.update_session(client_id, changes, |table, session| {
            session.last_save_number = save.number;
            if let Some(subscriptions) = save.subscriptions {
                table.replace_subscriptions(session, subscriptions);
            }

            if let Some(progress) = save.progress {
                session.indexed_subscriptions().for_each(|subscription| {
                    table.index.prune(&subscription.filter, &progress.cursors);
                });
                session.progress = progress;
                session.is_stale = false;
            }

            if let Some(Release {
                keeps_will,
                expiry_seconds,
            }) = release
            {
                session.will.take_if(|_| !keeps_will);
                session.expiry_seconds = expiry_seconds;
                table.detach(session, now_ms, Detach::Graceful);
            }
        });
        Reply::Done
    }

    /// Whether the user's memory limit allows a session to replace its subscriptions by
    /// `new_subscriptions`. `None` leaves them unchanged. Only the bytes beyond each session's free
    /// amount count.
    fn fits_memory_limit(
        &self,
        session: &Session,
        new_subscriptions: Option<&[Subscription]>,
    ) -> bool {
        let added_bytes = new_subscriptions.map_or(0, |subscriptions| {
            excess_subscription_bytes(subscriptions)
                .saturating_sub(excess_subscription_bytes(&session.subscriptions))
        });
        let user = Some(&*session.peer.principal).filter(|principal| *principal != ANONYMOUS);
        added_bytes == 0
            || self
                .subscription_bytes
                .has_capacity_for(user, added_bytes, LARGE_SESSIONS_BYTES_MAX)
    }

    /// Ends a session for an operator. A connected session stays, and the reply names its
    /// connection.
    pub(super) fn delete(&mut self, client_id: &str, changes: &mut Changes) -> Reply {
        match self
            .sessions
            .get(client_id)
            .filter(|session| !session.is_over)
            .map(|session| session.holder)
        {
            None => Reply::Gone,
            Some(Some(holder)) => Reply::InUseBy(holder),
            Some(None) => {
                self.update_session(client_id, changes, SessionTable::end_session);
                Reply::Done
            }
        }
    }

    /// Detaches the sessions whose connections were on lost nodes, and runs the expiry and will
    /// timers. Returns the connections that have lost their sessions.
    pub(super) fn tick(
        &mut self,
        now_ms: i64,
        is_lost: impl Fn(i32, i64) -> bool,
        changes: &mut Changes,
    ) -> Vec<SessionHolder> {
        self.end_sessions_of_deleted_users(now_ms, changes);
        // A restore from a backup has postponed the expiry of these sessions. An empty update
        // stores that.
        let restored =
            std::iter::from_fn(|| self.restored_unsaved.pop_first()).take(CHANGES_PER_TICK_MAX);
        for client_id in Vec::from_iter(restored) {
            self.update_session(&client_id, changes, |_, _| {});
        }

        let mut lost = Vec::new();
        if self
            .connections_by_node
            .keys()
            .any(|&(node, epoch)| is_lost(node, epoch))
        {
            let connected = self
                .sessions
                .iter()
                .filter_map(|(client_id, session)| Some((client_id, session.holder?)));
            let connected = connected
                .filter(|(_, holder)| is_lost(holder.node, holder.epoch))
                .take(CHANGES_PER_TICK_MAX);
            lost.extend(connected.map(|(client_id, holder)| (client_id.clone(), holder)));
        }

        let due = self.timers.due(now_ms).take(CHANGES_PER_TICK_MAX);
        for client_id in due
            .chain(lost.iter().map(|(client_id, _)| client_id))
            .cloned()
            .collect::<Vec<_>>()
        {
            self.update_session(&client_id, changes, |table, session| {
                table.detach(session, now_ms, Detach::Abrupt);
            });
        }
        lost.into_iter()
            .map(|(_, holder)| holder)
            .chain(std::mem::take(&mut self.connections_to_evict))
            .collect()
    }

    /// Ends the sessions of deleted users, and queues their connections for eviction. It discards
    /// their wills, and the wills of users whose credentials were revoked.
    fn end_sessions_of_deleted_users(&mut self, now_ms: i64, changes: &mut Changes) {
        self.owners.check_policy(changes);
        for principal in std::mem::take(&mut self.owners.logged_out) {
            let user_sessions = self.sessions.iter().filter(|(_, session)| {
                session.will.is_some() && session.peer.principal == principal
            });
            for client_id in Vec::from_iter(user_sessions.map(|(client_id, _)| client_id.clone())) {
                self.update_session(&client_id, changes, |_, session| session.will = None);
            }
        }

        let deleted = self.owners.deleted.clone();
        let candidates = self.sessions.iter().take_while(|_| !deleted.is_empty());
        let user_sessions = candidates
            .filter(|(_, session)| !session.is_over && deleted.contains(&session.peer.principal));
        let clients = Vec::from_iter(
            user_sessions
                .map(|(client_id, _)| client_id.clone())
                .take(CHANGES_PER_TICK_MAX),
        );
        for client_id in &clients {
            self.update_session(client_id, changes, |table, session| {
                table.connections_to_evict.extend(session.holder);
                session.will = None;
                table.detach(session, now_ms, Detach::Abrupt);
                table.end_session(session);
            });
        }

        // Below the limit of one tick, all their sessions have ended, so the users can be
        // forgotten.
        if clients.len() < CHANGES_PER_TICK_MAX {
            for principal in &deleted {
                self.owners.forget(principal, changes);
            }
        }
    }

    /// Removes a session's first task, if that is `task`, and starts the next one. A task is work
    /// that the cluster does for the session, such as publishing its will or appending its QoS 2
    /// messages.
    ///
    /// `has_failed` says that the task has failed for good. For an append, this forgets the packet
    /// ids of its messages, so that the client's retransmissions are not taken for duplicates.
    pub(super) fn finish_task(
        &mut self,
        client_id: &str,
        task: &SessionTask,
        has_failed: bool,
        changes: &mut Changes,
    ) {
        if self
            .sessions
            .get(client_id)
            .and_then(|session| session.tasks.first())
            != Some(task)
        {
            return;
        }
        self.with_running_task.remove(client_id);
        self.update_session(client_id, changes, |_, session| {
            let finished = session.tasks.remove(0);
            if let SessionTask::Append(packed) = finished
                && has_failed
            {
                session
                    .progress
                    .received
                    .retain(|(packet_id, _)| !packed.ids.contains(packet_id));
            }
        });
    }

    /// About how many messages of a partition wait for clients that are offline.
    pub(super) fn count_offline_backlog(&self, partition: PartitionId) -> u64 {
        let waiting = self
            .sessions
            .values()
            .filter(|session| session.holder.is_none())
            .map(|session| {
                let Progress { cursors, sent, .. } = &session.progress;
                let sent = sent.iter().filter(
                    |message| matches!(message.source, Source::Record(id, _) if id == partition),
                );
                let unsent = session
                    .indexed_subscriptions()
                    .flat_map(|subscription| self.index.pending_messages(subscription, cursors));
                let unsent = unsent
                    .filter(|pending| pending.partition == partition)
                    .map(|pending| pending.count);
                sent.count() as u64 + unsent.sum::<u64>()
            });
        waiting.sum()
    }

    pub(super) fn views(&self) -> impl Iterator<Item = SessionView<'_>> {
        let open = self.sessions.iter().filter(|(_, session)| !session.is_over);
        open.map(|(client_id, session)| SessionView {
            client: client_id,
            session,
            index: &self.index,
        })
    }

    pub(super) fn describe(&self, client_id: &str) -> Reply {
        match self
            .sessions
            .get_key_value(client_id)
            .filter(|(_, session)| !session.is_over)
        {
            Some((client_id, session)) => Reply::Described(
                Box::new(summary(client_id, session)),
                session.subscriptions.clone(),
            ),
            None => Reply::Gone,
        }
    }

    pub(super) fn list(&self, prefix: &str, after: &str, count: usize) -> Vec<Summary> {
        let start = if after < prefix {
            Bound::Included(prefix)
        } else {
            Bound::Excluded(after)
        };
        let matching = self.sessions.range::<str, _>((start, Bound::Unbounded));
        let matching = matching
            .take_while(|(client_id, _)| client_id.starts_with(prefix))
            .filter(|(_, session)| !session.is_over);
        matching
            .take(count)
            .map(|(client_id, session)| summary(client_id, session))
            .collect()
    }

    /// Detaches the session's connection, if it has one, and starts the session's expiry interval.
    /// QoS 2 batches that may not have reached their topics (the outbox) become tasks that append
    /// them again.
    ///
    /// Then it ends the session or publishes its will, if that is due.
    fn detach(&mut self, session: &mut Session, now_ms: i64, how: Detach) {
        if session.holder.take().is_some() {
            session.connected_ms = Some(session.since_ms);
            session.since_ms = now_ms;
            // A stale session may have sent more than its stored progress says.
            session.is_stale = session.is_stale || how == Detach::Abrupt;
            // The clock may be behind the true time. Extend the expiry by that much, so that the
            // session does not end early.
            if session.expiry_seconds > 0 {
                session.expiry_seconds = session
                    .expiry_seconds
                    .saturating_add(self.clock_uncertainty_seconds);
            }
            session
                .tasks
                .extend(session.progress.outbox.drain(..).map(SessionTask::Append));
        }
        if session
            .expires_at_ms()
            .is_some_and(|expiry_ms| expiry_ms <= now_ms)
        {
            self.end_session(session);
        } else if session.will_due_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            queue_will(session);
        }
    }

    /// Ends a session: queues its will, and removes its subscriptions and progress. The entry stays
    /// until its tasks are done.
    fn end_session(&mut self, session: &mut Session) {
        queue_will(session);
        self.replace_subscriptions(session, Vec::new());
        session.progress = Progress::default();
        session.is_over = true;
    }

    /// Replaces a session's subscriptions. It updates the index, and queues a task to leave each
    /// shared subscription that is gone.
    fn replace_subscriptions(&mut self, session: &mut Session, new: Vec<Subscription>) {
        let old_filters: Vec<_> = session
            .indexed_subscriptions()
            .map(|subscription| subscription.filter.clone())
            .collect();
        let old = std::mem::replace(&mut session.subscriptions, new);
        // The index records where each filter has matched, and drops that with the filter's last
        // subscription. So add the new filters before removing the old ones.
        let unchanged_count = old_filters
            .iter()
            .zip(session.indexed_subscriptions())
            .take_while(|(old_filter, subscription)| **old_filter == subscription.filter)
            .count();
        session
            .indexed_subscriptions()
            .skip(unchanged_count)
            .for_each(|subscription| self.index.track(&subscription.filter));
        old_filters
            .iter()
            .skip(unchanged_count)
            .for_each(|filter| self.index.untrack(filter));

        let memberships = session
            .subscriptions
            .iter()
            .filter_map(|subscription| subscription.membership.as_ref());
        let remaining_members: BTreeSet<_> =
            memberships.map(|membership| membership.member).collect();
        let ended_memberships = old
            .into_iter()
            .filter_map(|subscription| subscription.membership)
            .filter(|membership| !remaining_members.contains(&membership.member));
        session
            .tasks
            .extend(ended_memberships.map(|membership| SessionTask::Leave(*membership)));
    }

    /// Applies `change` to a session, if it exists, and stores the result.
    fn update_session(
        &mut self,
        client_id: &str,
        changes: &mut Changes,
        change: impl FnOnce(&mut SessionTable, &mut Session),
    ) {
        if let Some((client_id, mut session)) = self.take(client_id) {
            change(self, &mut session);
            self.store(client_id, session, changes);
        }
    }

    /// Writes a session to the state log, and puts it back into the table. It starts the session's
    /// first task, such as publishing its will, unless that is running. A session that is over and
    /// has no task is deleted instead.
    fn store(&mut self, client_id: Arc<str>, mut session: Box<Session>, changes: &mut Changes) {
        let is_gone = session.is_over && session.tasks.is_empty();
        if is_gone {
            changes.delete(SESSION, &client_id);
        } else {
            changes.put(SESSION, &client_id, &(&session, &session.progress.epochs));
        }

        // The session's record includes its progress, so a separate progress record is outdated
        // now.
        if std::mem::take(&mut session.has_progress_record) {
            changes.delete(PROGRESS, &client_id);
        }

        if let Some(task) = session.tasks.first()
            && self.with_running_task.insert(client_id.clone())
        {
            changes
                .work
                .push(Work::SessionTask(client_id.clone(), task.clone()));
        }

        if !is_gone {
            self.insert(client_id, session);
        } else if self.owners.count(&session.peer.principal) == 0 {
            self.owners.forget(&session.peer.principal, changes);
        }
    }

    /// Adds a session to the table, with its timer and its counts. It writes no record.
    fn insert(&mut self, client_id: Arc<str>, session: Box<Session>) {
        self.owners.add(&session.peer.principal);
        self.subscription_bytes.add(
            Some(&session.peer.principal),
            excess_subscription_bytes(&session.subscriptions),
        );
        self.timers
            .reschedule(&client_id, None, session.next_timer_ms());
        if let Some(holder) = session.holder {
            *self
                .connections_by_node
                .entry((holder.node, holder.epoch))
                .or_default() += 1;
        }
        self.sessions.insert(client_id, session);
    }

    /// Removes a session from the table, with its timer and its counts. It writes no record.
    fn take(&mut self, client_id: &str) -> Option<(Arc<str>, Box<Session>)> {
        let (client_id, session) = self.sessions.remove_entry(client_id)?;
        self.owners.remove(&session.peer.principal);
        self.subscription_bytes.remove(
            Some(&session.peer.principal),
            excess_subscription_bytes(&session.subscriptions),
        );
        self.timers
            .reschedule(&client_id, session.next_timer_ms(), None);
        if let Some(holder) = session.holder
            && let Some(count @ 2..) = self
                .connections_by_node
                .remove(&(holder.node, holder.epoch))
        {
            self.connections_by_node
                .insert((holder.node, holder.epoch), count - 1);
        }
        Some((client_id, session))
    }
}

/// The approximate memory of a session's subscriptions, beyond what every session may have.
fn excess_subscription_bytes(subscriptions: &[Subscription]) -> usize {
    const ENTRY_BYTES: usize = 256;
    let bytes: usize = subscriptions
        .iter()
        .map(|subscription| ENTRY_BYTES + subscription.filter.len())
        .sum();
    bytes.saturating_sub(SMALL_SESSION_SUBSCRIPTIONS_MAX * (2 * ENTRY_BYTES + 8))
}

/// Queues a task that publishes the session's will, if it has one.
///
/// A stale session has lost its connection without a last save, as when its node dies. Its will is
/// orphaned: it carries the time of that connection, so that it can yield to what a later
/// connection has published.
fn queue_will(session: &mut Session) {
    let Some(will) = session.will.take() else {
        return;
    };
    let (peer, connected_ms) = (
        session.peer.clone(),
        session.connected_ms.unwrap_or(session.since_ms),
    );
    session.tasks.push(if session.is_stale {
        SessionTask::PublishOrphaned(will, peer, connected_ms)
    } else {
        SessionTask::Publish(will, peer)
    });
}

/// Summarizes a session for an operator.
fn summary(client_id: &Arc<str>, session: &Session) -> Summary {
    Summary {
        client: client_id.clone(),
        peer: session.peer.clone(),
        holder: session.holder,
        since_ms: session.since_ms,
        expiry_seconds: session.expiry_seconds,
        subscriptions: session.subscriptions.len(),
        unacknowledged: session.progress.sent.len(),
        will: session.will.as_ref().map(|will| will.message.name.clone()),
    }
}
