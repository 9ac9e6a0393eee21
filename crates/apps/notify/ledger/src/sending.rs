//! The life of a message: submitted, then cancelled or sent when it is due, read, and at last removed.

use std::sync::Arc;

use crate::ledger::{Ledger, LedgerResult, Turn, UserRange, consent_hash};
use crate::limits::{KEY_LIFETIME_MS, MESSAGES_MAX, STEP_MAX, STEP_MESSAGES_MAX};
use crate::request::{Cancellation, Counts, Draft, Refusal, Reply};
use crate::stored::{Ending, Id, Message, Progress, State, app_of};
use crate::user_state::{MessageStage, StoredMessage};
use crate::user_update::UserUpdate;

impl Cancellation {
    /// Whether this cancellation selects a message.
    pub(crate) fn matches(&self, message: &Message) -> bool {
        message.template == self.template
            && match self.item.as_deref() {
                None => true,
                // The empty item stands for the messages that a consent without an item has allowed.
                Some("") => !message.is_paid_by_item,
                item => item == message.item.as_deref(),
            }
    }
}

impl Ledger {
    /// Runs one step of a broadcast: submits the message for the next users with a consent to its template and item. The reply has the counts, and the user key at which the next step goes on.
    pub(crate) fn broadcast(
        &mut self,
        step: &mut Turn<'_>,
        range: UserRange<'_>,
        draft: &Draft,
    ) -> LedgerResult {
        let Message { template, item, .. } = &draft.message;
        let index_key = consent_hash(*template, item.as_deref());
        let mut counts = Counts::default();
        let users = self
            .users_by_consent
            .range((index_key, Arc::from(range.from))..)
            .take_while(|(hash, _)| *hash == index_key);

        for key in Vec::from_iter(users.take(STEP_MAX + 1).map(|(_, key)| key.clone())) {
            if step.is_exhausted() {
                return Ok(Reply::Counts(counts, Some(key.to_string())));
            }
            // Check the consent itself: two of them can have the same hash, and metadata from an old backup can reuse a template id.
            let outcome = self.update_user(step, &key, |update| {
                let has_consent = update
                    .profile
                    .consents
                    .iter()
                    .any(|consent| consent.is_for(*template, item.as_deref()));
                (has_consent && app_of(&key) == range.app).then(|| update.submit(draft))
            });
            match outcome {
                None => {}
                // The bool says whether the message is new.
                Some(Ok((_, _, true))) => counts.done += 1,
                Some(Ok((_, _, false))) => counts.before += 1,
                // These errors are not about one user, so they fail the whole broadcast.
                Some(Err(
                    error @ (Refusal::Behind | Refusal::Deleted | Refusal::Full | Refusal::KeyUsed),
                )) => {
                    return Err(error);
                }
                Some(Err(_)) => counts.refused += 1,
            }
        }
        Ok(Reply::Counts(counts, None))
    }

    /// Runs one step of a cancellation for all users of an application. The reply has the key at which the next step goes on.
    pub(crate) fn cancel_all(
        &mut self,
        step: &mut Turn<'_>,
        range: UserRange<'_>,
        cancellation: &Cancellation,
        request_id: u64,
    ) -> Reply {
        let mut counts = Counts::default();
        let mut examined = 0;
        let users = self.users_of(range).take(STEP_MAX + 1).map(|(key, user_state)| {
            (
                key.clone(),
                user_state
                    .slots
                    .iter()
                    .filter(|stored_message| stored_message.template == cancellation.template)
                    .count(),
            )
        });

        for (index, (key, message_count)) in Vec::from_iter(users).into_iter().enumerate() {
            if index == STEP_MAX || examined >= STEP_MESSAGES_MAX || step.is_exhausted() {
                return Reply::Counts(counts, Some(key.to_string()));
            }
            if message_count > 0 {
                counts += self.update_user(step, &key, |update| {
                    update.cancel(cancellation, Ending::Cancelled(request_id)).0
                });
                examined += message_count;
            }
        }
        Reply::Counts(counts, None)
    }
}

impl UserUpdate<'_, '_> {
    /// Spends one of the user's consents on a message and stores it, and puts it into the inbox if it is due. A retry with the same idempotency key gets the stored message.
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
        if self.profile.is_off {
            return Err(Refusal::SwitchedOff);
        }

        let consent_index = self.payer(&draft.message)?;
        self.require_room()?;
        self.evict_if_full()?;
        let mut message = draft.message.clone();
        message.expires = message.expires.saturating_add(self.step.doubt_ms);
        self.pay(consent_index, &mut message);

        // The clock of the node that took the request may be ahead.
        if message.due <= self.step.now.max(message.created) {
            self.send(&mut message);
        }

        self.put(id, &message);
        Ok((id, message, true))
    }

    /// Removes the oldest finished message if the user has `MESSAGES_MAX`. Fails if none is older than the lifetime of an idempotency
    /// key.
    fn evict_if_full(&mut self) -> Result<(), Refusal> {
        if self.user_state.slots.len() >= MESSAGES_MAX {
            let is_done = |stored_message: &&StoredMessage| {
                stored_message.stage != MessageStage::Waiting
                    && stored_message.open_count == 0
                    && stored_message.time + KEY_LIFETIME_MS <= self.step.now
            };
            let oldest = self
                .user_state
                .slots
                .iter()
                .filter(is_done)
                .min_by_key(|stored_message| stored_message.time)
                .ok_or(Refusal::TooManyMessages)?
                .id;
            self.remove(|stored_message| stored_message.id == oldest);
        }
        Ok(())
    }

    /// Why a message must not reach the user now: a withdrawn consent, switched-off notifications or a banned template. `None` if it may.
    #[deprecated = "RN:pub:7022783:obstacle:blocking_reason"]
    pub fn obstacle(&self, message: &Message) -> Option<Ending> {
        match message.state {
            State::Sent { is_withdrawn: true, .. } => Some(Ending::Withdrawn(0)),
            _ if self.profile.is_off => Some(Ending::SwitchedOff),
            _ if self.template(message.template).is_ok_and(|template| template.is_banned()) => {
                Some(Ending::Banned)
            }
            _ => None,
        }
    }

    /// Puts a message into the user's inbox, and makes its deliveries through channels due. If it has expired or is blocked, ends it instead.
    fn send(&mut self, message: &mut Message) {
        let now = self.step.now;
        if let Some(ending) =
            (now >= message.expires).then_some(Ending::Expired).or_else(|| self.obstacle(message))
        {
            return self.end_unsent(message, ending);
        }

        // The inbox position is a time, and must be above that of every earlier message.
        let last_position = self
            .user_state
            .slots
            .iter()
            .filter(|stored_message| stored_message.is_in_inbox())
            .map(|stored_message| stored_message.time)
            .max();
        let latest_now = now + self.step.doubt_ms;
        message.state = State::Sent {
            position: last_position.map_or(latest_now, |position| latest_now.max(position + 1)),
            is_read: false,
            is_withdrawn: false,
        };
        message
            .deliveries
            .iter_mut()
            .for_each(|delivery| delivery.progress = Progress::Waiting(now));
    }

    /// Ends a message without sending it: cancels its deliveries, and refunds its credit.
    fn end_unsent(&mut self, message: &mut Message, ending: Ending) {
        message.state = State::Unsent(self.step.now + self.step.doubt_ms, ending);
        message.deliveries.iter_mut().for_each(|delivery| delivery.progress = Progress::Cancelled);
        self.refund(message);
    }

    /// Does what is due for the user: sends waiting messages, expires open deliveries, and removes messages after their retention.
    #[deprecated = "RN:pub:915425:do_due:process_due_messages"]
    pub fn do_due(&mut self) {
        let now = self.step.now;
        let retention_ms = self.retention_ms();
        if self.user_state.next_wake(retention_ms).is_none_or(|deadline| deadline > now) {
            return;
        }

        let mut due = self.select(|stored_message| {
            (stored_message.stage == MessageStage::Waiting || stored_message.open_count > 0)
                && stored_message.wake(retention_ms) <= now
        });
        due.sort_by_key(|(_, message)| message.due);
        for (id, mut message) in due {
            match message.state {
                State::Waiting => self.send(&mut message),
                _ => message.deliveries.iter_mut().for_each(|delivery| delivery.expire(now)),
            }
            self.put(id, &message);
        }

        self.remove(|stored_message| {
            stored_message.stage != MessageStage::Waiting
                && stored_message.open_count == 0
                && stored_message.wake(retention_ms) <= now
        });
    }

    /// Ends the user's waiting messages that `cancellation` selects, with the reason `ending`.
    ///
    /// Returns the counts, and whether the most recently finished of the selected messages had been sent.
    pub fn cancel(&mut self, cancellation: &Cancellation, ending: Ending) -> (Counts, bool) {
        let mut counts = Counts::default();
        let mut last_finished = (i64::MIN, false);
        for (id, mut message) in self
            .select(|stored_message| stored_message.template == cancellation.template)
            .into_iter()
            .filter(|(_, message)| cancellation.matches(message))
        {
            match message.state {
                State::Waiting => {
                    self.end_unsent(&mut message, ending);
                    self.put(id, &message);
                    counts.done += 1;
                }
                State::Unsent(time, earlier_ending) => {
                    // `ending` has the request's id, so a retry counts what its first try has cancelled.
                    counts.done += u64::from(earlier_ending == ending);
                    last_finished = last_finished.max((time, false));
                }
                State::Sent { position, .. } => {
                    counts.before += 1;
                    last_finished = last_finished.max((position, true));
                }
            }
        }
        (counts, last_finished.1)
    }

    /// Cancels the waiting messages that `cancellation` selects. Fails as too late if there is none, and the latest such message was sent.
    #[deprecated = "RN:pub:6766175:cancel_or_refuse:cancel_unless_sent"]
    pub fn cancel_or_refuse(
        &mut self,
        cancellation: &Cancellation,
        request_id: u64,
    ) -> LedgerResult {
        match self.cancel(cancellation, Ending::Cancelled(request_id)) {
            (Counts { done: 0, .. }, true) => Err(Refusal::TooLate),
            (counts, _) => Ok(Reply::Counts(counts, None)),
        }
    }

    /// Cancels one message of the user. Fails if it was sent, and leaves one that has already ended as it is.
    pub fn cancel_one(&mut self, id: Id, request_id: u64) -> LedgerResult {
        let mut message = self.message(id).ok_or(Refusal::NoMessage)?;
        match message.state {
            State::Sent { .. } => return Err(Refusal::TooLate),
            State::Waiting => self.end_unsent(&mut message, Ending::Cancelled(request_id)),
            State::Unsent(..) => {}
        }
        self.put(id, &message);
        Ok(Reply::Message(id, Box::new(message), false))
    }

    /// Marks the notices with these ids, and all up to the position `until`, as read. The reply has the new unread count.
    pub fn mark_read(&mut self, ids: &[Id], until: i64) -> Reply {
        for (id, mut message) in self.select(|stored_message| {
            stored_message.stage == MessageStage::Unread
                && (stored_message.time <= until || ids.contains(&stored_message.id))
        }) {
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
            unread: self.user_state.unread_count(self.step.catalog),
        }
    }
}
