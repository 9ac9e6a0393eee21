//! The life of sessions: claimed, saved, released or lost, and ended.
//!
//! A change takes a session out of the tables and puts it back, so that timers and counts follow it in one place.

use deadlines::Deadlines;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use broker::access::share::Holdings;
use gateway::PartitionId;

use super::changes::{Changes, PROGRESS, SESSION, Work, decode_with_trailer};
use super::index::Index;
use super::owners::Owners;
use super::request::{Claim, Release, Reply, Resumed, Save, Summary};
use super::session::{Holder, Progress, Session, SessionTask, Source, Subscription};
use super::view::SessionView;
use crate::limits::{LARGE_SESSIONS_BYTES_MAX, SUBSCRIPTIONS_FREE};

/// The principal of all clients while a broker has no login.
const NOBODY: &str = "User:ANONYMOUS";
/// The most sessions that one tick changes. The shard is locked meanwhile.
const CHANGED_AT_ONCE: usize = 4_096;

/// The sessions of one shard, with their timers and counts.
#[derive(Debug, Default)]
pub(super) struct SessionTable {
    pub index: Index,
    pub owners: Owners,
    /// What [`weight_of`] counts, by user.
    weights: Holdings,
    /// Connections whose sessions have ended with their user, until the next tick.
    orphans: Vec<Holder>,
    pub doubt_seconds: u32,
    /// After a restore from a backup, replayed sessions expire as if their clients had disconnected at this time.
    pub restored_ms: Option<i64>,
    /// The sessions whose `since_ms` the restore has moved, and which are not stored again yet.
    renewed: BTreeSet<Arc<str>>,
    sessions: BTreeMap<Arc<str>, Box<Session>>,
    timers: Deadlines<i64, Arc<str>>,
    /// How many sessions each node holds, by its id and epoch.
    pub held: BTreeMap<(i32, i64), usize>,
    /// The sessions whose first task is under way.
    busy: BTreeSet<Arc<str>>,
}

impl SessionTable {
    pub(super) fn count(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Replaces a session by its record in the log, or removes it for a tombstone.
    pub(super) fn replay(&mut self, client: &str, value: Option<&[u8]>) {
        self.take(client);
        if let Some((mut session, epochs)) = value.and_then(decode_with_trailer::<Box<Session>, _>)
        {
            session.progress.epochs = epochs;
            let client = Arc::<str>::from(client);
            if let Some(now_ms) = self.restored_ms
                && session.ends_ms().is_some()
            {
                session.since_ms = session.since_ms.max(now_ms);
                self.renewed.insert(client.clone());
            }
            self.insert(client, session);
        }
    }

    /// Applies a record that has only the progress of a session.
    pub(super) fn replay_progress(&mut self, client: &str, value: Option<&[u8]>) {
        if let Some(session) = self.sessions.get_mut(client) {
            session.has_progress_record = value.is_some();
            if let Some(((saves, progress), epochs)) = value.and_then(decode_with_trailer) {
                let progress = Progress { epochs, ..progress };
                session.saves = saves;
                session.progress = progress;
                session.is_stale = false;
            }
        }
    }

    /// Ends the replay. Returns the tasks that an earlier leader has left.
    pub(super) fn begin(&mut self) -> Vec<Work> {
        self.sessions
            .values()
            .flat_map(|it| it.indexed())
            .for_each(|it| self.index.track(&it.filter));
        self.index.begin();

        let first =
            self.sessions.iter().filter_map(|(client, it)| Some((client, it.tasks.first()?)));
        first
            .map(|(client, task)| {
                self.busy.insert(client.clone());
                Work::SessionTask(client.clone(), task.clone())
            })
            .collect()
    }

    /// Gives the session of a client id to the claiming connection. It resumes the existing session, or creates one.
    ///
    /// It refuses if another connection or user has the session, if its tasks are not finished, or if the shard is full.
    pub(super) fn claim(
        &mut self,
        client: &Arc<str>,
        claim: Claim,
        now_ms: i64,
        sessions_max: usize,
        changes: &mut Changes,
    ) -> Reply {
        self.end_deleted(now_ms, changes);
        if self.owners.deleted.contains(&claim.peer.principal) {
            return Reply::Later;
        }

        if let Some(existing) = self.sessions.get(client) {
            // A user without any permission must not block a client id for a user with permissions.
            let yields = || {
                existing.subscriptions.is_empty()
                    && !self.owners.has_rights(&existing.peer.principal)
                    && self.owners.has_rights(&claim.peer.principal)
            };
            let is_other_user = claim.is_guarded && existing.peer.principal != claim.peer.principal;
            let has_ended = existing.is_over || existing.ends_ms().is_some_and(|it| it <= now_ms);

            match existing.holder {
                Some(holder) if holder == claim.holder => return self.claimed(client),
                _ if is_other_user
                    && !has_ended
                    && *existing.peer.principal != *NOBODY
                    && !yields() =>
                {
                    return Reply::Foreign;
                }
                Some(holder) if claim.replaces != Some(holder) => return Reply::Held(holder),
                None if !existing.tasks.is_empty() => return Reply::Later,
                _ => {}
            }

            let is_due = existing.next_timer_ms().is_some_and(|it| it <= now_ms);
            if existing.holder.is_some() || is_due || claim.is_clean || is_other_user {
                self.change(client, changes, |table, session| {
                    let is_sudden = true;
                    table.detach(session, now_ms, is_sudden);
                    if claim.is_clean || is_other_user {
                        table.end(session);
                    }
                });
            }
        }

        let Claim { holder, peer, expiry_seconds, will, is_guarded, .. } = claim;
        let sessions_of_user = || if is_guarded { self.owners.count(&peer.principal) } else { 0 };
        let session = match self.sessions.get(client) {
            Some(existing) if !existing.tasks.is_empty() => return Reply::Later,
            None if !broker::access::share::admits(
                (self.sessions.len(), sessions_max),
                1,
                sessions_of_user,
            ) =>
            {
                return Reply::Full;
            }
            _ => self.take(client),
        };
        self.owners.admit(&peer.principal, expiry_seconds, changes);

        let birth = holder.token;
        let holder = Some(holder);
        let since_ms = now_ms;
        let session = match session {
            Some((_, existing)) => {
                Session { peer, holder, saves: 0, since_ms, expiry_seconds, will, ..*existing }
            }
            None => Session {
                peer,
                birth,
                holder,
                saves: 0,
                since_ms,
                expiry_seconds,
                is_lasting: expiry_seconds > 0,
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
        self.put(client.clone(), Box::new(session), changes);
        self.claimed(client)
    }

    /// The reply to a successful claim. It has the session's state, unless this connection has created the session.
    fn claimed(&mut self, client: &str) -> Reply {
        let resumed =
            self.sessions.get(client).filter(|it| it.holder.is_some_and(|by| by.token != it.birth));
        Reply::Claimed(resumed.map(|session| {
            Box::new(Resumed {
                birth: session.birth,
                is_stale: session.is_stale,
                subscriptions: session.subscriptions.clone(),
                progress: Progress {
                    epochs: self.index.epochs_of(&session.progress),
                    ..session.progress.clone()
                },
                backlog: self.index.backlog(session.indexed(), &session.progress.cursors),
            })
        }))
    }

    /// Stores the subscriptions and the progress that a session's connection reports. With `release`, it also detaches the connection.
    ///
    /// Replies `Gone` if the connection no longer holds the session. A save that is late or repeated changes nothing.
    pub(super) fn save(
        &mut self,
        client: &str,
        mut save: Save,
        now_ms: i64,
        release: Option<Release>,
        changes: &mut Changes,
    ) -> Reply {
        match self
            .sessions
            .get(client)
            .filter(|it| it.holder.is_some_and(|by| by.token == save.token))
        {
            None => return Reply::Gone,
            Some(session) if save.number <= session.saves => return Reply::Done,
            Some(session) if self.has_room(session, save.subscriptions.as_deref()) => {}
            Some(_) if release.is_none() => return Reply::Full,
            Some(_) => save.subscriptions = None,
        }

        // Most saves change only the progress, and must not write the will and all subscriptions again.
        if let (None, None, Some(progress)) = (&save.subscriptions, release, &save.progress)
            && let Some(session) = self.sessions.get_mut(client)
        {
            session.indexed().for_each(|it| self.index.prune(&it.filter, &progress.cursors));
            changes.put(PROGRESS, client, &(save.number, progress, &progress.epochs));
            session.saves = save.number;
            session.is_stale = false;
            session.has_progress_record = true;
            session.progress = save.progress.unwrap_or_default();
            return Reply::Done;
        }

        self.change(client, changes, |table, session| {
            session.saves = save.number;
            if let Some(subscriptions) = save.subscriptions {
                table.subscribe(session, subscriptions);
            }

            if let Some(progress) = save.progress {
                session.indexed().for_each(|it| table.index.prune(&it.filter, &progress.cursors));
                session.progress = progress;
                session.is_stale = false;
            }

            if let Some(Release { keeps_will, expiry_seconds }) = release {
                session.will.take_if(|_| !keeps_will);
                session.expiry_seconds = expiry_seconds;
                let is_sudden = false;
                table.detach(session, now_ms, is_sudden);
            }
        });
        Reply::Done
    }

    /// Whether the user's memory limit allows a session to replace its subscriptions by `new`.
    fn has_room(&self, session: &Session, new: Option<&[Subscription]>) -> bool {
        let more =
            new.map_or(0, |it| weight_of(it).saturating_sub(weight_of(&session.subscriptions)));
        let user = Some(&*session.peer.principal).filter(|it| *it != NOBODY);
        more == 0 || self.weights.admit(user, more, LARGE_SESSIONS_BYTES_MAX)
    }

    /// Ends a session for an operator. A connected session stays, and the reply names its connection.
    pub(super) fn delete(&mut self, client: &str, changes: &mut Changes) -> Reply {
        match self.sessions.get(client).filter(|it| !it.is_over).map(|it| it.holder) {
            None => Reply::Gone,
            Some(Some(holder)) => Reply::Held(holder),
            Some(None) => {
                self.change(client, changes, SessionTable::end);
                Reply::Done
            }
        }
    }

    /// Takes the sessions from the connections of lost nodes, and runs the timers. Returns those connections.
    pub(super) fn tick(
        &mut self,
        now_ms: i64,
        is_lost: impl Fn(i32, i64) -> bool,
        changes: &mut Changes,
    ) -> Vec<Holder> {
        self.end_deleted(now_ms, changes);
        let renewed = std::iter::from_fn(|| self.renewed.pop_first()).take(CHANGED_AT_ONCE);
        for client in Vec::from_iter(renewed) {
            self.change(&client, changes, |_, _| {});
        }

        let mut lost = Vec::new();
        if self.held.keys().any(|it| is_lost(it.0, it.1)) {
            let held = self.sessions.iter().filter_map(|(client, it)| Some((client, it.holder?)));
            let held = held.filter(|(_, by)| is_lost(by.node, by.epoch)).take(CHANGED_AT_ONCE);
            lost.extend(held.map(|(client, by)| (client.clone(), by)));
        }

        let due = self.timers.due(now_ms).take(CHANGED_AT_ONCE);
        for client in due.chain(lost.iter().map(|it| &it.0)).cloned().collect::<Vec<_>>() {
            let is_sudden = true;
            self.change(&client, changes, |table, session| {
                table.detach(session, now_ms, is_sudden);
            });
        }
        lost.into_iter().map(|it| it.1).chain(std::mem::take(&mut self.orphans)).collect()
    }

    /// Ends the sessions of deleted users. It discards their wills, and those of users whose logins were revoked.
    fn end_deleted(&mut self, now_ms: i64, changes: &mut Changes) {
        self.owners.review(changes);
        for principal in std::mem::take(&mut self.owners.logged_out) {
            let theirs = self
                .sessions
                .iter()
                .filter(|(_, it)| it.will.is_some() && it.peer.principal == principal);
            for client in Vec::from_iter(theirs.map(|it| it.0.clone())) {
                self.change(&client, changes, |_, session| session.will = None);
            }
        }

        let deleted = self.owners.deleted.clone();
        let all = self.sessions.iter().take_while(|_| !deleted.is_empty());
        let theirs = all.filter(|(_, it)| !it.is_over && deleted.contains(&it.peer.principal));
        let clients = Vec::from_iter(theirs.map(|it| it.0.clone()).take(CHANGED_AT_ONCE));
        for client in &clients {
            self.change(client, changes, |table, session| {
                table.orphans.extend(session.holder);
                session.will = None;
                let is_sudden = true;
                table.detach(session, now_ms, is_sudden);
                table.end(session);
            });
        }

        if clients.len() < CHANGED_AT_ONCE {
            for principal in &deleted {
                self.owners.forget(principal, changes);
            }
        }
    }

    /// Removes a session's first task, if that is `task`, and starts the next one.
    ///
    /// `is_refused` says that the task's batch will never be in its topic. The client then has to send those messages again.
    pub(super) fn finish(
        &mut self,
        client: &str,
        task: &SessionTask,
        is_refused: bool,
        changes: &mut Changes,
    ) {
        if self.sessions.get(client).and_then(|it| it.tasks.first()) != Some(task) {
            return;
        }
        self.busy.remove(client);
        self.change(client, changes, |_, session| {
            if let SessionTask::Append(parcel) = session.tasks.remove(0)
                && is_refused
            {
                session.progress.received.retain(|it| !parcel.ids.contains(&it.0));
            }
        });
    }

    /// About how many messages of a partition wait for clients that are away.
    pub(super) fn waiting(&self, partition: PartitionId) -> u64 {
        let waiting = self.sessions.values().filter(|it| it.holder.is_none()).map(|session| {
            let Progress { cursors, sent, .. } = &session.progress;
            let sent = sent
                .iter()
                .filter(|it| matches!(it.source, Source::Record(of, _) if of == partition));
            let unsent = session.indexed().flat_map(|it| self.index.waiting(it, cursors));
            let unsent = unsent.filter(|it| it.partition == partition).map(|it| it.count);
            sent.count() as u64 + unsent.sum::<u64>()
        });
        waiting.sum()
    }

    pub(super) fn views(&self) -> impl Iterator<Item = SessionView<'_>> {
        let open = self.sessions.iter().filter(|it| !it.1.is_over);
        open.map(|(client, session)| SessionView { client, session, index: &self.index })
    }

    pub(super) fn describe(&self, client: &str) -> Reply {
        match self.sessions.get_key_value(client).filter(|it| !it.1.is_over) {
            Some((client, it)) => {
                Reply::Described(Box::new(summary(client, it)), it.subscriptions.clone())
            }
            None => Reply::Gone,
        }
    }

    pub(super) fn list(&self, prefix: &str, after: &str, count: usize) -> Vec<Summary> {
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let near = self.sessions.range::<str, _>((start, Bound::Unbounded));
        let near = near.take_while(|it| it.0.starts_with(prefix)).filter(|it| !it.1.is_over);
        near.take(count).map(|(client, it)| summary(client, it)).collect()
    }

    /// Detaches the session's connection, if it has one, and then ends the session or publishes its will if that is due.
    ///
    /// `is_sudden` says that the connection has not saved its last progress.
    fn detach(&mut self, session: &mut Session, now_ms: i64, is_sudden: bool) {
        if session.holder.take().is_some() {
            session.connected_ms = Some(session.since_ms);
            session.since_ms = now_ms;
            session.is_stale = session.is_stale || is_sudden;
            if session.expiry_seconds > 0 {
                session.expiry_seconds = session.expiry_seconds.saturating_add(self.doubt_seconds);
            }
            session.tasks.extend(session.progress.outbox.drain(..).map(SessionTask::Append));
        }
        if session.ends_ms().is_some_and(|it| it <= now_ms) {
            self.end(session);
        } else if session.will_due_ms().is_some_and(|it| it <= now_ms) {
            publish_will(session);
        }
    }

    /// Ends a session: queues its will, and removes its subscriptions and progress. The entry stays until its tasks are done.
    fn end(&mut self, session: &mut Session) {
        publish_will(session);
        self.subscribe(session, Vec::new());
        session.progress = Progress::default();
        session.is_over = true;
    }

    /// Replaces a session's subscriptions. It updates the index, and queues a task to leave each shared subscription that is gone.
    fn subscribe(&mut self, session: &mut Session, new: Vec<Subscription>) {
        let before: Vec<_> = session.indexed().map(|it| it.filter.clone()).collect();
        let old = std::mem::replace(&mut session.subscriptions, new);
        // Track the new filters before untracking the old ones, so that a filter that stays keeps its spans.
        let kept =
            before.iter().zip(session.indexed()).take_while(|it| *it.0 == it.1.filter).count();
        session.indexed().skip(kept).for_each(|it| self.index.track(&it.filter));
        before.iter().skip(kept).for_each(|it| self.index.untrack(it));

        let memberships = session.subscriptions.iter().filter_map(|it| it.membership.as_ref());
        let kept: BTreeSet<_> = memberships.map(|it| it.member).collect();
        let left =
            old.into_iter().filter_map(|it| it.membership).filter(|it| !kept.contains(&it.member));
        session.tasks.extend(left.map(|it| SessionTask::Leave(*it)));
    }

    /// Applies `change` to a session, if it exists, and stores the result.
    fn change(
        &mut self,
        client: &str,
        changes: &mut Changes,
        change: impl FnOnce(&mut SessionTable, &mut Session),
    ) {
        if let Some((client, mut session)) = self.take(client) {
            change(self, &mut session);
            self.put(client, session, changes);
        }
    }

    /// Stores a session, starts its first task, and puts it back into the table. One that is over and has no task is deleted instead.
    fn put(&mut self, client: Arc<str>, mut session: Box<Session>, changes: &mut Changes) {
        let is_gone = session.is_over && session.tasks.is_empty();
        if is_gone {
            changes.delete(SESSION, &client);
        } else {
            changes.put(SESSION, &client, &(&session, &session.progress.epochs));
        }

        if std::mem::take(&mut session.has_progress_record) {
            changes.delete(PROGRESS, &client);
        }

        if let Some(task) = session.tasks.first()
            && self.busy.insert(client.clone())
        {
            changes.work.push(Work::SessionTask(client.clone(), task.clone()));
        }

        if !is_gone {
            self.insert(client, session);
        } else if self.owners.count(&session.peer.principal) == 0 {
            self.owners.forget(&session.peer.principal, changes);
        }
    }

    /// Adds a session to the table, with its timer and its counts. It writes no record.
    fn insert(&mut self, client: Arc<str>, session: Box<Session>) {
        self.owners.add(&session.peer.principal);
        self.weights.add(Some(&session.peer.principal), weight_of(&session.subscriptions));
        self.timers.change(&client, None, session.next_timer_ms());
        if let Some(by) = session.holder {
            *self.held.entry((by.node, by.epoch)).or_default() += 1;
        }
        self.sessions.insert(client, session);
    }

    /// Removes a session from the table, with its timer and its counts. It writes no record.
    fn take(&mut self, client: &str) -> Option<(Arc<str>, Box<Session>)> {
        let (client, session) = self.sessions.remove_entry(client)?;
        self.owners.remove(&session.peer.principal);
        self.weights.remove(Some(&session.peer.principal), weight_of(&session.subscriptions));
        self.timers.change(&client, session.next_timer_ms(), None);
        if let Some(by) = session.holder
            && let Some(count @ 2..) = self.held.remove(&(by.node, by.epoch))
        {
            self.held.insert((by.node, by.epoch), count - 1);
        }
        Some((client, session))
    }
}

/// About the memory of a session's subscriptions, beyond what every session may have.
fn weight_of(all: &[Subscription]) -> usize {
    const ENTRY_BYTES: usize = 256;
    let bytes: usize = all.iter().map(|it| ENTRY_BYTES + it.filter.len()).sum();
    bytes.saturating_sub(SUBSCRIPTIONS_FREE * (2 * ENTRY_BYTES + 8))
}

fn publish_will(session: &mut Session) {
    let Some(will) = session.will.take() else { return };
    let (peer, connected_ms) =
        (session.peer.clone(), session.connected_ms.unwrap_or(session.since_ms));
    session.tasks.push(if session.is_stale {
        SessionTask::PublishOrphaned(will, peer, connected_ms)
    } else {
        SessionTask::Publish(will, peer)
    });
}

fn summary(client: &Arc<str>, session: &Session) -> Summary {
    Summary {
        client: client.clone(),
        peer: session.peer.clone(),
        holder: session.holder,
        since_ms: session.since_ms,
        expiry_seconds: session.expiry_seconds,
        subscriptions: session.subscriptions.len(),
        unacknowledged: session.progress.sent.len(),
        will: session.will.as_ref().map(|it| it.message.name.clone()),
    }
}
