//! The life of a message: submitted, then cancelled or sent when it is due, read, and at last removed.

use std::sync::Arc;

use crate::account::{Slot, Stage};
use crate::ledger::{Ledger, Outcome, Turn, UserRange, audience_of};
use crate::limits::{KEY_LIFETIME_MS, MESSAGES_MAX, STEP_MAX, STEP_MESSAGES_MAX};
use crate::request::{Cancellation, Counts, Draft, Refusal, Reply};
use crate::stored::{Ending, Id, Message, Progress, State, app_of};
use crate::visit::Visit;

impl Cancellation {
    /// Whether this cancellation selects a message.
    pub(crate) fn covers(&self, message: &Message) -> bool {
        message.template == self.template
            && match self.item.as_deref() {
                None => true,
                Some("") => !message.is_paid_by_item,
                item => item == message.item.as_deref(),
            }
    }
}

impl Ledger {
    /// Runs one step of a broadcast: submits the draft for the next users with a consent to its template and item. The reply has the key
    /// at which the next step goes on.
    pub(crate) fn broadcast(
        &mut self,
        turn: &mut Turn<'_>,
        range: UserRange<'_>,
        draft: &Draft,
    ) -> Outcome {
        let Message { template, item, .. } = &draft.message;
        let audience = audience_of(*template, item.as_deref());
        let mut counts = Counts::default();
        let users = self
            .audiences
            .range((audience, Arc::from(range.from))..)
            .take_while(|(of, _)| *of == audience);

        for key in Vec::from_iter(users.take(STEP_MAX + 1).map(|(_, key)| key.clone())) {
            if turn.is_spent() {
                return Ok(Reply::Counts(counts, Some(key.to_string())));
            }
            // Two audiences can have the same hash, and metadata from an old backup can give an id again.
            let outcome = self.visit(turn, &key, |visit| {
                let is_meant =
                    visit.head.consents.iter().any(|it| it.is_about(*template, item.as_deref()));
                (is_meant && app_of(&key) == range.app).then(|| visit.submit(draft))
            });
            match outcome {
                None => {}
                Some(Ok((_, _, true))) => counts.done += 1,
                Some(Ok((_, _, false))) => counts.before += 1,
                // These refusals are not about one user, so they fail the whole broadcast.
                Some(Err(
                    refusal @ (Refusal::Behind
                    | Refusal::Deleted
                    | Refusal::Full
                    | Refusal::KeyUsed),
                )) => {
                    return Err(refusal);
                }
                Some(Err(_)) => counts.refused += 1,
            }
        }
        Ok(Reply::Counts(counts, None))
    }

    /// Runs one step of a cancellation for all users of an application. The reply has the key at which the next step goes on.
    pub(crate) fn cancel_all(
        &mut self,
        turn: &mut Turn<'_>,
        range: UserRange<'_>,
        which: &Cancellation,
        number: u64,
    ) -> Reply {
        let mut counts = Counts::default();
        let mut examined = 0;
        let users = self.users_of(range).take(STEP_MAX + 1).map(|(key, account)| {
            (key.clone(), account.slots.iter().filter(|it| it.template == which.template).count())
        });

        for (at, (key, count)) in Vec::from_iter(users).into_iter().enumerate() {
            if at == STEP_MAX || examined >= STEP_MESSAGES_MAX || turn.is_spent() {
                return Reply::Counts(counts, Some(key.to_string()));
            }
            if count > 0 {
                counts +=
                    self.visit(turn, &key, |it| it.cancel(which, Ending::Cancelled(number)).0);
                examined += count;
            }
        }
        Reply::Counts(counts, None)
    }
}

impl Visit<'_, '_> {
    /// Pays for a message with a consent and stores it, and sends it if it is due. A repeated request gets the stored message.
    ///
    /// Returns the id, the message, and whether it is new.
    pub fn submit(&mut self, draft: &Draft) -> Result<(Id, Message, bool), Refusal> {
        let id = Id::of(self.app(), &self.key, &draft.key);
        if let Some(existing) = self.message(id) {
            return if existing.fingerprint == draft.message.fingerprint {
                Ok((id, existing, false))
            } else {
                Err(Refusal::KeyUsed)
            };
        }

        if self.template(draft.message.template)?.is_banned() {
            return Err(Refusal::Banned);
        }
        if self.head.is_off {
            return Err(Refusal::SwitchedOff);
        }

        let payer = self.payer(&draft.message)?;
        self.require_room(true)?;
        self.make_room()?;
        let mut message = draft.message.clone();
        message.expires = message.expires.saturating_add(self.turn.doubt_ms);
        self.pay(payer, &mut message);

        // The clock of the node that took the request may be ahead.
        if message.due <= self.turn.now.max(message.created) {
            self.send(&mut message);
        }

        self.put(id, &message);
        Ok((id, message, true))
    }

    /// Removes the oldest finished message if the user has `MESSAGES_MAX`. Fails if none is older than the lifetime of an idempotency
    /// key.
    fn make_room(&mut self) -> Result<(), Refusal> {
        if self.account.slots.len() >= MESSAGES_MAX {
            let is_done = |it: &&Slot| {
                it.stage != Stage::Waiting
                    && it.open_count == 0
                    && it.time + KEY_LIFETIME_MS <= self.turn.now
            };
            let oldest = self
                .account
                .slots
                .iter()
                .filter(is_done)
                .min_by_key(|it| it.time)
                .ok_or(Refusal::TooManyMessages)?
                .id;
            self.remove(|it| it.id == oldest);
        }
        Ok(())
    }

    /// Why a message must not reach the user now.
    pub fn obstacle(&self, message: &Message) -> Option<Ending> {
        match message.state {
            State::Sent { is_withdrawn: true, .. } => Some(Ending::Withdrawn(0)),
            _ if self.head.is_off => Some(Ending::SwitchedOff),
            _ if self.template(message.template).is_ok_and(|it| it.is_banned()) => {
                Some(Ending::Banned)
            }
            _ => None,
        }
    }

    /// Puts a message into the inbox and opens its deliveries, if it still may be sent.
    fn send(&mut self, message: &mut Message) {
        let now = self.turn.now;
        if let Some(ending) =
            (now >= message.expires).then_some(Ending::Expired).or_else(|| self.obstacle(message))
        {
            return self.end(message, ending);
        }

        let last = self.account.slots.iter().filter(|it| it.is_in_inbox()).map(|it| it.time).max();
        let latest = now + self.turn.doubt_ms;
        message.state = State::Sent {
            position: last.map_or(latest, |it| latest.max(it + 1)),
            is_read: false,
            is_withdrawn: false,
        };
        message.deliveries.iter_mut().for_each(|it| it.progress = Progress::Waiting(now));
    }

    /// Ends a message without sending it: cancels its deliveries, and refunds its credit.
    fn end(&mut self, message: &mut Message, ending: Ending) {
        message.state = State::Unsent(self.turn.now + self.turn.doubt_ms, ending);
        message.deliveries.iter_mut().for_each(|it| it.progress = Progress::Cancelled);
        self.refund(message);
    }

    /// Does what is due for the user: sends waiting messages, expires open deliveries, and removes messages after their retention.
    pub fn do_due(&mut self) {
        let now = self.turn.now;
        let retention_ms = self.retention_ms();
        if self.account.next_wake(retention_ms).is_none_or(|it| it > now) {
            return;
        }

        let mut due = self.select(|it| {
            (it.stage == Stage::Waiting || it.open_count > 0) && it.wake(retention_ms) <= now
        });
        due.sort_by_key(|it| it.1.due);
        for (id, mut message) in due {
            match message.state {
                State::Waiting => self.send(&mut message),
                _ => message.deliveries.iter_mut().for_each(|it| it.expire(now)),
            }
            self.put(id, &message);
        }

        self.remove(|it| {
            it.stage != Stage::Waiting && it.open_count == 0 && it.wake(retention_ms) <= now
        });
    }

    /// Ends the waiting messages that `which` selects, with the reason `ending`.
    ///
    /// Returns the counts, and whether the latest of the selected messages that no longer waited was sent.
    pub fn cancel(&mut self, which: &Cancellation, ending: Ending) -> (Counts, bool) {
        let mut counts = Counts::default();
        let mut last = (i64::MIN, false);
        for (id, mut message) in self
            .select(|it| it.template == which.template)
            .into_iter()
            .filter(|it| which.covers(&it.1))
        {
            match message.state {
                State::Waiting => {
                    self.end(&mut message, ending);
                    self.put(id, &message);
                    counts.done += 1;
                }
                State::Unsent(time, known) => {
                    counts.done += u64::from(known == ending);
                    last = last.max((time, false));
                }
                State::Sent { position, .. } => {
                    counts.before += 1;
                    last = last.max((position, true));
                }
            }
        }
        (counts, last.1)
    }

    /// Cancels the waiting messages that `which` selects. Fails as too late if there is none, and the latest such message was sent.
    pub fn cancel_or_refuse(&mut self, which: &Cancellation, number: u64) -> Outcome {
        match self.cancel(which, Ending::Cancelled(number)) {
            (Counts { done: 0, .. }, true) => Err(Refusal::TooLate),
            (counts, _) => Ok(Reply::Counts(counts, None)),
        }
    }

    pub fn cancel_one(&mut self, id: Id, number: u64) -> Outcome {
        let mut message = self.message(id).ok_or(Refusal::NoMessage)?;
        match message.state {
            State::Sent { .. } => return Err(Refusal::TooLate),
            State::Waiting => self.end(&mut message, Ending::Cancelled(number)),
            State::Unsent(..) => {}
        }
        self.put(id, &message);
        Ok(Reply::Message(id, Box::new(message), false))
    }

    /// Marks the notices with these ids, and all up to the position `until`, as read. The reply has the new unread count.
    pub fn mark_read(&mut self, ids: &[Id], until: i64) -> Reply {
        for (id, mut message) in self
            .select(|it| it.stage == Stage::Unread && (it.time <= until || ids.contains(&it.id)))
        {
            if let State::Sent { is_read, .. } = &mut message.state {
                *is_read = true;
            }
            self.put(id, &message);
        }
        Reply::Account {
            head: None,
            history: Vec::new(),
            messages: Vec::new(),
            has_more: false,
            unread: self.account.unread(self.turn.catalog),
        }
    }
}
