//! The users of one partition with their indexes: replay, requests and timers.

use deadlines::Deadlines;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use templates::Catalog;

use crate::account::{Account, Figures, Slot};
use crate::limits::{CHANGES_MAX, STEP_BYTES_MAX, STEP_MAX, STEP_SLOTS_MAX, TICK_MS_MAX};
use crate::request::{Ask, ChangeCursor, Refusal, Reply, Request, Scan};
use crate::stored::{Consent, Entry, Head, Id, Message, Part, app_of, decode, digest, tag_of};

pub(crate) type Outcome = Result<Reply, Refusal>;

/// What a step needs from outside, and the records that it makes.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The wall clock, in milliseconds.
    pub now: i64,
    /// The time may turn out to be later by so much, because the nodes' clocks disagree. Messages last that much longer.
    pub doubt_ms: i64,
    /// The templates, as this node knows them.
    pub catalog: &'a Catalog,
    /// The memory of this ledger, beyond which it takes no consents and no messages.
    pub bytes_max: usize,
    /// Whether the broker has logins. If so, no application may take all of `bytes_max`.
    pub has_logins: bool,
    /// Keys and values to append, in order. `None` deletes.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// An inbox has changed, or a delivery has opened.
    pub has_news: bool,
    pub(crate) visits: usize,
    pub(crate) bytes: usize,
    /// The messages of the visited users.
    pub(crate) slots: usize,
}

impl Turn<'_> {
    /// A step that has done nothing yet.
    #[must_use]
    pub fn new(now: i64, catalog: &Catalog, bytes_max: usize) -> Turn<'_> {
        Turn {
            now,
            doubt_ms: 0,
            catalog,
            bytes_max,
            has_logins: false,
            records: Vec::new(),
            has_news: false,
            visits: 0,
            bytes: 0,
            slots: 0,
        }
    }

    /// Whether the step has reached a limit on its work, so that the rest has to wait for the next one.
    pub(crate) fn is_spent(&self) -> bool {
        self.visits.max(self.records.len()) >= STEP_MAX
            || self.bytes >= STEP_BYTES_MAX
            || self.slots >= STEP_SLOTS_MAX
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
    pub(crate) users: BTreeMap<Arc<str>, Account>,
    /// One entry for each user with messages.
    pub(crate) timers: Deadlines<i64, Arc<str>>,
    /// The users with a consent, each after the [`audience_of`] hash of its template and item.
    pub(crate) audiences: BTreeSet<(u64, Arc<str>)>,
    /// The open deliveries of each channel, by their next time.
    pub(crate) queues: BTreeMap<String, BTreeSet<(i64, Arc<str>, Id)>>,
    pub(crate) by_app: BTreeMap<String, Figures>,
    pub(crate) total: Figures,
    /// How many of the catalogue's deletions have been applied to all users.
    pub(crate) swept: usize,
    /// The running sweep: the count of deletions that it applies, and the last user that it has reached.
    sweep: Option<(usize, Arc<str>)>,
    /// The tags of the last changed inboxes. `None` until a stream asks for them.
    changes: Option<VecDeque<u64>>,
    mark: (u64, u64),
}

/// A hash of a template and an item, under which the index lists the users with a consent to them.
pub(crate) fn audience_of(template: u32, item: Option<&str>) -> u64 {
    u64::from_be_bytes(digest(&[&template.to_be_bytes(), item.unwrap_or_default().as_bytes()]))
}

impl Consent {
    pub(crate) fn audience(&self) -> u64 {
        audience_of(self.template, self.item.as_deref())
    }
}

impl Ledger {
    /// An empty ledger. `life` must differ from that of every earlier ledger of the partition.
    #[must_use]
    pub fn new(retention_ms: i64, life: u64) -> Ledger {
        Ledger { retention_ms, mark: (life, 0), ..Ledger::default() }
    }

    /// Applies the next record of the log. Returns false if it cannot be read.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let Some((part, Ok(user))) = Part::of(key).map(|(part, user)| (part, str::from_utf8(user)))
        else {
            return false;
        };

        let account = match self.users.get_mut(user) {
            Some(account) => account,
            None => self.users.entry(user.into()).or_default(),
        };
        match (part, value) {
            (Part::Head, None) => account.head = Box::default(),
            (Part::History, None) => account.history = Box::default(),
            (Part::Message(id), None) => account.slots.retain(|it| it.id != id),
            (Part::Head, Some(bytes)) if decode::<Head>(bytes).is_some() => {
                account.head = bytes.into();
            }
            (Part::History, Some(bytes)) if decode::<Vec<Entry>>(bytes).is_some() => {
                account.history = bytes.into();
            }
            (Part::Message(id), Some(bytes)) if let Some(message) = decode::<Message>(bytes) => {
                account.set(Slot::new(id, &message, bytes));
            }
            _ => return false,
        }

        if account.is_empty() {
            self.users.remove(user);
        }
        true
    }

    /// Ends the replay, and builds the indexes.
    pub fn begin(&mut self) {
        let mut users = std::mem::take(&mut self.users);
        users.retain(|_, it| !it.is_empty());
        for (key, account) in &mut users {
            let consents = account.head().consents;
            account.slots.shrink_to_fit();
            account.consent_count = consents.len() as u32;
            account.wake = account.next_wake(self.retention_ms);
            self.timers.change(key, None, account.wake);
            self.audiences.extend(consents.iter().map(|it| (it.audience(), key.clone())));
            for slot in &account.slots {
                let adds = true;
                self.enqueue(key, slot, adds);
            }
            self.count(key, Figures::default(), account.figures(key));
        }
        self.users = users;
    }

    /// Carries out a request.
    pub fn take(&mut self, turn: &mut Turn<'_>, request: Request) -> Result<Reply, Refusal> {
        let check = |name: &str, id: u32| {
            if turn.catalog.has_deleted_app(name, id) {
                Err(Refusal::Deleted)
            } else if turn.catalog.knows(id) {
                Ok(())
            } else {
                Err(Refusal::Behind)
            }
        };

        match request {
            Request::User { app, key, number, ask } => {
                check(app_of(&key), app)?;
                match ask {
                    Ask::Read(reading) => self.read(turn.catalog, &key, reading),
                    ask => self.visit(turn, &key, |visit| visit.carry_out(ask, number)),
                }
            }
            Request::Scan { app: (id, name), from, scan } => {
                check(&name, id)?;
                let range = UserRange { app: &name, from: &from };
                match scan {
                    Scan::Broadcast(draft) => self.broadcast(turn, range, &draft),
                    Scan::Cancel(which, number) => Ok(self.cancel_all(turn, range, &which, number)),
                    Scan::Users(limit) => Ok(self.list_users(turn.catalog, range, limit)),
                    Scan::Messages { filter, skip, limit } => {
                        Ok(self.list_messages(range, filter, skip, limit))
                    }
                }
            }
            Request::Figures => Ok(Reply::Figures(self.by_app.clone().into_iter().collect())),
            Request::Changes(since) => Ok(self.changes_since(since)),
            Request::Take(terms) => Ok(Reply::Parcels(self.begin_attempts(turn, &terms))),
        }
    }

    /// Sends, expires and removes what is due, and clears away what belongs to deleted templates.
    pub fn tick(&mut self, turn: &mut Turn<'_>) {
        while !turn.is_spent() {
            let Some(key) = self.timers.due(turn.now).next().cloned() else { break };
            self.visit(turn, &key, |_| ());
        }
        while self.swept != turn.catalog.deletions() && !turn.is_spent() {
            let (deletions, last) =
                self.sweep.take().unwrap_or((turn.catalog.deletions(), "".into()));
            match self
                .users
                .range::<str, _>((Bound::Excluded(&*last), Bound::Unbounded))
                .next()
                .map(|it| it.0.clone())
            {
                Some(key) => {
                    self.visit(turn, &key, |_| ());
                    self.sweep = Some((deletions, key));
                }
                None => self.swept = deletions,
            }
        }
    }

    /// The milliseconds until the next [`Ledger::tick`]. At least one, so that requests get their turn.
    #[must_use]
    pub fn next_tick(&self, turn: &Turn<'_>) -> Option<i64> {
        let wait = match self.timers.first() {
            _ if self.users.is_empty() => return None,
            _ if self.swept != turn.catalog.deletions() => 0,
            first => first.map_or(i64::MAX, |it| it.0.saturating_sub(turn.now)),
        };
        Some(wait.clamp(1, TICK_MS_MAX))
    }

    /// What all users hold.
    #[must_use]
    pub fn total(&self) -> Figures {
        self.total
    }

    /// The channels with open deliveries, and how many each has.
    pub fn backlogs(&self) -> impl Iterator<Item = (&str, usize)> {
        self.queues
            .iter()
            .map(|(channel, queue)| (channel.as_str(), queue.len()))
            .filter(|it| it.1 > 0)
    }

    /// When a channel has its next attempt.
    #[must_use]
    pub fn next_attempt(&self, channel: &str) -> Option<i64> {
        Some(self.queues.get(channel)?.first()?.0)
    }

    /// The users of an application, from a key on.
    pub(crate) fn users_of(
        &self,
        range: UserRange<'_>,
    ) -> impl Iterator<Item = (&Arc<str>, &Account)> {
        let UserRange { app, from } = range;
        let prefix = format!("{app}/");
        self.users
            .range::<str, _>((Bound::Included(from.max(&prefix)), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(&prefix))
    }

    /// Adds the open deliveries of a message to their channels' queues, or removes them.
    pub(crate) fn enqueue(&mut self, key: &Arc<str>, slot: &Slot, adds: bool) {
        if slot.open_count == 0 {
            return;
        }
        for delivery in slot.message().deliveries {
            let Some(entry) = delivery.progress.next().map(|it| (it, key.clone(), slot.id)) else {
                continue;
            };
            let queue = self.queues.entry(delivery.channel).or_default();
            if adds {
                queue.insert(entry)
            } else {
                queue.remove(&entry)
            };
        }
    }

    /// Updates the total and the application's figures after those of the user `key` have changed from `before` to `after`.
    pub(crate) fn count(&mut self, key: &str, before: Figures, after: Figures) {
        if before == after {
            return;
        }

        let app = app_of(key);
        let of_app = match self.by_app.get_mut(app) {
            Some(figures) => figures,
            None => self.by_app.entry(app.to_owned()).or_default(),
        };
        for figures in [&mut *of_app, &mut self.total] {
            *figures += after;
            *figures -= before;
        }

        if of_app.users == 0 {
            self.by_app.remove(app);
        }
    }

    pub(crate) fn note_change(&mut self, key: &str) {
        let Some(changes) = &mut self.changes else { return };
        if changes.len() == CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back(tag_of(key));
        self.mark.1 += 1;
    }

    /// Replies with the tags of the inboxes that have changed since a mark. They are `None` if the mark is too old or of another ledger.
    fn changes_since(&mut self, since: Option<ChangeCursor>) -> Reply {
        let changes = self.changes.get_or_insert_default();
        let (life, end) = self.mark;
        let count = since
            .filter(|it| it.0 == life)
            .and_then(|it| usize::try_from(end.checked_sub(it.1)?).ok());
        let first = count.and_then(|it| changes.len().checked_sub(it));
        Reply::Changes(
            ChangeCursor(life, end),
            first.map(|it| changes.range(it..).copied().collect()),
        )
    }
}
