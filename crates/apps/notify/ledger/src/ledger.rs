//! The users of one partition with their indexes: replay, requests and timers.

use deadlines::Deadlines;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use templates::TemplateCatalog;

use crate::limits::{CHANGES_MAX, STEP_BYTES_MAX, STEP_MAX, STEP_SLOTS_MAX, TICK_MS_MAX};
use crate::request::{ChangeCursor, LedgerError, Reply, Request, Scan, UserOperation};
use crate::stored::{
    Consent, HistoryEntry, Message, MessageId, RecordKind, UserProfile, app_of, decode, digest,
    user_hash,
};
use crate::user_state::{NotifyStats, StoredMessage, UserState};

pub(crate) type LedgerResult = Result<Reply, LedgerError>;

/// What a step needs from outside, and the records that it makes.
#[derive(Debug)]
pub struct StepContext<'a> {
    /// The wall clock, in milliseconds.
    pub now: i64,
    /// The time may turn out to be later by so much, because the nodes' clocks disagree. Messages
    /// last that much longer.
    pub clock_skew_ms: i64,
    /// The templates, as this node knows them.
    pub catalog: &'a TemplateCatalog,
    /// The memory of this ledger, beyond which it takes no consents and no messages.
    pub bytes_max: usize,
    /// Whether the broker has logins. If so, no application may take all of `bytes_max`.
    pub has_authentication: bool,
    /// Keys and values to append, in order. `None` deletes.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// An inbox has changed, or a delivery has opened.
    pub wakes_watchers: bool,
    pub(crate) users_visited: usize,
    pub(crate) bytes_written: usize,
    /// The messages of the visited users.
    pub(crate) messages_visited: usize,
}

impl StepContext<'_> {
    /// A step that has done nothing yet.
    #[must_use]
    pub fn new(now: i64, catalog: &TemplateCatalog, bytes_max: usize) -> StepContext<'_> {
        StepContext {
            now,
            clock_skew_ms: 0,
            catalog,
            bytes_max,
            has_authentication: false,
            records: Vec::new(),
            wakes_watchers: false,
            users_visited: 0,
            bytes_written: 0,
            messages_visited: 0,
        }
    }

    /// Whether the step has reached a limit on its work, so that the rest has to wait for the next
    /// one.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.users_visited.max(self.records.len()) >= STEP_MAX
            || self.bytes_written >= STEP_BYTES_MAX
            || self.messages_visited >= STEP_SLOTS_MAX
    }
}

/// The users of an application, from a key on.
#[derive(Clone, Copy)]
pub(crate) struct UserRange<'a> {
    /// The application's name.
    pub app: &'a str,
    /// The first key, inclusive.
    pub from: &'a str,
}

/// The state of one partition of `__notify`.
#[derive(Debug, Default)]
pub struct Ledger {
    pub(crate) retention_ms: i64,
    pub(crate) users: BTreeMap<Arc<str>, UserState>,
    /// One entry for each user with messages.
    pub(crate) timers: Deadlines<i64, Arc<str>>,
    /// The users with a consent, each after the [`consent_hash`] hash of its template and item.
    pub(crate) users_by_consent: BTreeSet<(u64, Arc<str>)>,
    /// The open deliveries of each channel, by their next time.
    pub(crate) delivery_queues: BTreeMap<String, BTreeSet<(i64, Arc<str>, MessageId)>>,
    pub(crate) stats_by_app: BTreeMap<String, NotifyStats>,
    pub(crate) total_stats: NotifyStats,
    /// How many of the catalogue's deletions have been applied to all users.
    pub(crate) applied_deletions: usize,
    /// The running sweep: the count of deletions that it applies, and the last user that it has
    /// reached.
    deletion_sweep: Option<(usize, Arc<str>)>,
    /// The tags of the last changed inboxes. `None` until a stream asks for them.
    changed_inboxes: Option<VecDeque<u64>>,
    /// Tells this instance from earlier ledgers of the partition.
    instance_id: u64,
    /// How many inbox changes this instance has recorded.
    change_count: u64,
}

/// A hash of a template and an item, under which the index lists the users with a consent to them.
pub(crate) fn consent_hash(template: u32, item: Option<&str>) -> u64 {
    u64::from_be_bytes(digest(&[
        &template.to_be_bytes(),
        item.unwrap_or_default().as_bytes(),
    ]))
}

impl Consent {
    pub(crate) fn index_hash(&self) -> u64 {
        consent_hash(self.template, self.item.as_deref())
    }
}

impl Ledger {
    /// An empty ledger. `instance_id` must differ from that of every earlier ledger of the
    /// partition.
    #[must_use]
    pub fn new(retention_ms: i64, instance_id: u64) -> Ledger {
        Ledger {
            retention_ms,
            instance_id,
            ..Ledger::default()
        }
    }

    /// Applies the next record of the partition's log to the state of the user in its key. `None`
    /// is a tombstone. Returns false if the record cannot be decoded.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let Some((kind, Ok(user))) =
            RecordKind::parse_key(key).map(|(kind, user)| (kind, str::from_utf8(user)))
        else {
            return false;
        };

        let user_state = match self.users.get_mut(user) {
            Some(user_state) => user_state,
            None => self.users.entry(user.into()).or_default(),
        };
        match (kind, value) {
            // The head record holds the user's profile.
            (RecordKind::Head, None) => user_state.profile = Box::default(),
            (RecordKind::History, None) => user_state.history = Box::default(),
            (RecordKind::Message(id), None) => {
                user_state
                    .messages
                    .retain(|stored_message| stored_message.id != id);
            }
            (RecordKind::Head, Some(bytes)) if decode::<UserProfile>(bytes).is_some() => {
                user_state.profile = bytes.into();
            }
            (RecordKind::History, Some(bytes)) if decode::<Vec<HistoryEntry>>(bytes).is_some() => {
                user_state.history = bytes.into();
            }
            (RecordKind::Message(id), Some(bytes))
                if let Some(message) = decode::<Message>(bytes) =>
            {
                user_state.upsert(StoredMessage::new(id, &message, bytes));
            }
            _ => return false,
        }

        if user_state.is_empty() {
            self.users.remove(user);
        }
        true
    }

    /// Ends the replay of the partition's log, and builds the in-memory indexes over its users'
    /// notification state: the timers, the users by consent, the delivery queue of each channel,
    /// and the stats.
    pub fn finish_replay(&mut self) {
        let mut users = std::mem::take(&mut self.users);
        users.retain(|_, user_state| !user_state.is_empty());
        for (key, user_state) in &mut users {
            let consents = user_state.decode_profile().consents;
            user_state.messages.shrink_to_fit();
            user_state.consent_count = consents.len() as u32;
            user_state.timer_ms = user_state.next_deadline(self.retention_ms);
            self.timers.reschedule(key, None, user_state.timer_ms);
            self.users_by_consent.extend(
                consents
                    .iter()
                    .map(|consent| (consent.index_hash(), key.clone())),
            );
            for stored_message in &user_state.messages {
                self.enqueue(key, stored_message);
            }
            self.update_stats(key, NotifyStats::default(), user_state.stats(key));
        }
        self.users = users;
    }

    /// Handles one request to this partition's notification state. The records to append go into
    /// `step`.
    ///
    /// Fails if the application was deleted, or if this node's metadata does not have it yet.
    pub fn handle(
        &mut self,
        step: &mut StepContext<'_>,
        request: Request,
    ) -> Result<Reply, LedgerError> {
        let check_app = |name: &str, id: u32| {
            if step.catalog.has_deleted_app(name, id) {
                Err(LedgerError::Deleted)
            } else if step.catalog.was_assigned(id) {
                Ok(())
            } else {
                Err(LedgerError::StaleMetadata)
            }
        };

        match request {
            Request::User {
                app,
                key,
                request_id,
                operation,
            } => {
                check_app(app_of(&key), app)?;
                match operation {
                    UserOperation::Read(selection) => self.read_user(step.catalog, &key, selection),
                    operation => {
                        self.update_user(step, &key, |update| update.apply(operation, request_id))
                    }
                }
            }
            Request::Scan {
                app: (id, name),
                from,
                scan,
            } => {
                check_app(&name, id)?;
                let range = UserRange {
                    app: &name,
                    from: &from,
                };
                match scan {
                    Scan::Broadcast(new_message) => self.broadcast(step, range, &new_message),
                    Scan::Cancel(cancellation, request_id) => {
                        Ok(self.cancel_all(step, range, &cancellation, request_id))
                    }
                    Scan::Users(limit) => Ok(self.list_users(step.catalog, range, limit)),
                    Scan::Messages {
                        filter,
                        skip,
                        limit,
                    } => Ok(self.list_messages(range, filter, skip, limit)),
                }
            }
            Request::Stats => Ok(Reply::Stats(
                self.stats_by_app.clone().into_iter().collect(),
            )),
            Request::InboxChanges(since) => Ok(self.changes_since(since)),
            Request::BeginAttempts(options) => {
                Ok(Reply::Attempts(self.begin_attempts(step, &options)))
            }
        }
    }

    /// Runs the timers of a partition's notification state. First it sends, expires and removes the
    /// messages that are due. Then, if templates or applications were deleted, it sweeps through
    /// all users to remove their data. It stops at the step's work limit, and the next tick goes
    /// on.
    pub fn tick(&mut self, step: &mut StepContext<'_>) {
        while !step.is_exhausted() {
            let Some(key) = self.timers.due(step.now).next().cloned() else {
                break;
            };
            // Every update also processes the user's due messages, so it needs no change of its
            // own.
            self.update_user(step, &key, |_| ());
        }
        while self.applied_deletions != step.catalog.deletion_count() && !step.is_exhausted() {
            // Continue the running sweep after its last user, or start one for all deletions so
            // far.
            let (deletions, last_key) = self
                .deletion_sweep
                .take()
                .unwrap_or((step.catalog.deletion_count(), "".into()));
            match self
                .users
                .range::<str, _>((Bound::Excluded(&*last_key), Bound::Unbounded))
                .next()
                .map(|(key, _)| key.clone())
            {
                Some(key) => {
                    // Every update first removes the user's data of deleted templates.
                    self.update_user(step, &key, |_| ());
                    self.deletion_sweep = Some((deletions, key));
                }
                // No user is left, so the sweep is complete.
                None => self.applied_deletions = deletions,
            }
        }
    }

    /// The milliseconds until the timers of this partition's notifications have to run again. It is
    /// at least one, so that requests are not starved. `None` if the partition has no users.
    #[must_use]
    pub fn next_tick_delay_ms(&self, step: &StepContext<'_>) -> Option<i64> {
        let wait = match self.timers.first() {
            _ if self.users.is_empty() => return None,
            // The data of a deleted template still has to be removed.
            _ if self.applied_deletions != step.catalog.deletion_count() => 0,
            first => first.map_or(i64::MAX, |(due_ms, _)| due_ms.saturating_sub(step.now)),
        };
        // The wait has an upper limit, because the wall clock and the templates can change without
        // a signal.
        Some(wait.clamp(1, TICK_MS_MAX))
    }

    /// The counts and memory use of all users.
    #[must_use]
    pub fn total_stats(&self) -> NotifyStats {
        self.total_stats
    }

    /// The channels with open deliveries, and how many each has.
    pub fn backlogs(&self) -> impl Iterator<Item = (&str, usize)> {
        self.delivery_queues
            .iter()
            .map(|(channel, queue)| (channel.as_str(), queue.len()))
            .filter(|&(_, count)| count > 0)
    }

    /// When a channel has its next attempt.
    #[must_use]
    pub fn next_attempt_ms(&self, channel: &str) -> Option<i64> {
        Some(self.delivery_queues.get(channel)?.first()?.0)
    }

    /// Iterates over the end users of the application `range.app`, from the key `range.from` on. A
    /// user's key is `APPLICATION/USER`.
    pub(crate) fn users_of(
        &self,
        range: UserRange<'_>,
    ) -> impl Iterator<Item = (&Arc<str>, &UserState)> {
        let UserRange { app, from } = range;
        let prefix = format!("{app}/");
        self.users
            .range::<str, _>((Bound::Included(from.max(&prefix)), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(&prefix))
    }

    /// Adds the unfinished deliveries of a notification to the queues of their channels, which are
    /// ordered by due time. `key` is the key of the message's user.
    pub(crate) fn enqueue(&mut self, key: &Arc<str>, stored_message: &StoredMessage) {
        for (channel, due_ms) in stored_message.due_times() {
            self.delivery_queues.entry(channel).or_default().insert((
                due_ms,
                key.clone(),
                stored_message.id,
            ));
        }
    }

    /// Removes the unfinished deliveries of a notification from the queues of their channels. `key`
    /// is the key of the message's user.
    pub(crate) fn dequeue(&mut self, key: &Arc<str>, stored_message: &StoredMessage) {
        for (channel, due_ms) in stored_message.due_times() {
            self.delivery_queues.entry(channel).or_default().remove(&(
                due_ms,
                key.clone(),
                stored_message.id,
            ));
        }
    }

    /// Updates the total and the application's stats after those of the user `key` have changed
    /// from `before` to `after`.
    pub(crate) fn update_stats(&mut self, key: &str, before: NotifyStats, after: NotifyStats) {
        if before == after {
            return;
        }

        let app = app_of(key);
        let app_stats = match self.stats_by_app.get_mut(app) {
            Some(stats) => stats,
            None => self.stats_by_app.entry(app.to_owned()).or_default(),
        };
        for stats in [&mut *app_stats, &mut self.total_stats] {
            *stats += after;
            *stats -= before;
        }

        if app_stats.users == 0 {
            self.stats_by_app.remove(app);
        }
    }

    /// Remembers that a user's inbox has changed, so that its live streams get woken. Nothing is
    /// kept until a stream has asked for changes.
    pub(crate) fn record_inbox_change(&mut self, key: &str) {
        let Some(changes) = &mut self.changed_inboxes else {
            return;
        };
        if changes.len() == CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back(user_hash(key));
        self.change_count += 1;
    }

    /// Lists the hashes of the users whose notification inboxes have changed since the cursor
    /// `since`, and returns the next cursor.
    ///
    /// Only the latest changes are kept, in memory. So the list is `None` if the cursor is missing,
    /// too old, or from before a change of leader. Then any inbox may have changed.
    fn changes_since(&mut self, since: Option<ChangeCursor>) -> Reply {
        // Changes are recorded only from the first such request on.
        let changes = self.changed_inboxes.get_or_insert_default();
        let missed_count = since
            .filter(|&ChangeCursor(instance_id, _)| instance_id == self.instance_id)
            .and_then(|ChangeCursor(_, seen)| {
                usize::try_from(self.change_count.checked_sub(seen)?).ok()
            });
        let first_missed =
            missed_count.and_then(|missed_count| changes.len().checked_sub(missed_count));
        Reply::InboxChanges(
            ChangeCursor(self.instance_id, self.change_count),
            first_missed.map(|start| changes.range(start..).copied().collect()),
        )
    }
}
