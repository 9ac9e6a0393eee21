//! The life of a message: submitted, then cancelled or sent when it is due, read, and at last
//! removed.

use std::sync::Arc;

use crate::ledger::{Ledger, LedgerResult, StepContext, UserRange, consent_hash};
use crate::limits::{KEY_LIFETIME_MS, MESSAGES_MAX, STEP_MAX, STEP_MESSAGES_MAX};
use crate::request::{Cancellation, LedgerError, MessageCounts, NewMessage, Reply};
use crate::stored::{DeliveryProgress, Message, MessageId, State, UnsentReason, app_of};
use crate::user_state::{MessageStage, StoredMessage};
use crate::user_update::UserUpdate;

impl Cancellation {
    /// Whether this cancellation selects a notification message: by its template, and optionally by
    /// its item, which is what the message is about.
    pub(crate) fn matches(&self, message: &Message) -> bool {
        message.template == self.template
            && match self.item.as_deref() {
                None => true,
                // The empty item stands for the messages that a consent without an item has
                // allowed.
                Some("") => !message.uses_item_consent,
                item => item == message.item.as_deref(),
            }
    }
}

impl Ledger {
    /// Runs one step of a broadcast: submits the message for the next users with a consent to its
    /// template and item. The reply has the counts, and the user key at which the next step goes
    /// on.
    pub(crate) fn broadcast(
        &mut self,
        step: &mut StepContext<'_>,
        range: UserRange<'_>,
        new_message: &NewMessage,
    ) -> LedgerResult {
        let Message { template, item, .. } = &new_message.message;
        let index_key = consent_hash(*template, item.as_deref());
        let mut counts = MessageCounts::default();
        let users = self
            .users_by_consent
            .range((index_key, Arc::from(range.from))..)
            .take_while(|(hash, _)| *hash == index_key);

        // Take one user more than a step may visit. Its key is where the next step goes on.
        for key in Vec::from_iter(users.take(STEP_MAX + 1).map(|(_, key)| key.clone())) {
            if step.is_exhausted() {
                return Ok(Reply::Counts(counts, Some(key.to_string())));
            }
            // Check the consent itself: two of them can have the same hash, and metadata from an
            // old backup can reuse a template id.
            let outcome = self.update_user(step, &key, |update| {
                let has_consent = update
                    .profile
                    .consents
                    .iter()
                    .any(|consent| consent.is_for(*template, item.as_deref()));
                (has_consent && app_of(&key) == range.app).then(|| update.submit(new_message))
            });
            match outcome {
                None => {}
                // The bool says whether the message is new.
                Some(Ok((_, _, true))) => counts.applied += 1,
                Some(Ok((_, _, false))) => counts.already_sent += 1,
                // These errors are not about one user, so they fail the whole broadcast.
                Some(Err(
                    error @ (LedgerError::StaleMetadata
                    | LedgerError::Deleted
                    | LedgerError::MemoryFull
                    | LedgerError::IdempotencyKeyReused),
                )) => {
                    return Err(error);
                }
                Some(Err(_)) => counts.rejected += 1,
            }
        }
        Ok(Reply::Counts(counts, None))
    }

    /// Cancels the selected scheduled notifications of an application's users in this partition,
    /// from `range.from` on. The work of one call is limited. The reply has the counts, and the
    /// user key to continue from if any users are left.
    pub(crate) fn cancel_all(
        &mut self,
        step: &mut StepContext<'_>,
        range: UserRange<'_>,
        cancellation: &Cancellation,
        request_id: u64,
    ) -> Reply {
        let mut counts = MessageCounts::default();
        let mut examined = 0;
        // Take one user more than a call may visit, so that its key can be returned.
        let users = self
            .users_of(range)
            .take(STEP_MAX + 1)
            .map(|(key, user_state)| {
                (
                    key.clone(),
                    user_state
                        .messages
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
                    update
                        .cancel(cancellation, UnsentReason::Cancelled(request_id))
                        .0
                });
                examined += message_count;
            }
        }
        Reply::Counts(counts, None)
    }
}

impl UserUpdate<'_, '_> {
    /// Spends one of the user's consents on a message and stores it, and puts it into the inbox if
    /// it is due. A retry with the same idempotency key gets the stored message.
    ///
    /// Returns the id, the message, and whether it is new.
    pub fn submit(
        &mut self,
        new_message: &NewMessage,
    ) -> Result<(MessageId, Message, bool), LedgerError> {
        let id = MessageId::from_idempotency_key(
            self.app_id(),
            &self.user_key,
            &new_message.idempotency_key,
        );
        if let Some(existing) = self.message(id) {
            return if existing.fingerprint == new_message.message.fingerprint {
                Ok((id, existing, false))
            } else {
                Err(LedgerError::IdempotencyKeyReused)
            };
        }

        if self.template(new_message.message.template)?.is_banned() {
            return Err(LedgerError::Banned);
        }
        if self.profile.is_disabled {
            return Err(LedgerError::SwitchedOff);
        }

        let consent_index = self.find_consent(&new_message.message)?;
        self.check_memory()?;
        self.evict_if_full()?;
        let mut message = new_message.message.clone();
        // The nodes' clocks may disagree, so the message lasts that much longer.
        message.expires = message.expires.saturating_add(self.step.clock_skew_ms);
        self.spend_credit(consent_index, &mut message);

        // The clock of the node that took the request may be ahead.
        if message.due <= self.step.now.max(message.created) {
            self.send(&mut message);
        }

        self.store_message(id, &message);
        Ok((id, message, true))
    }

    /// Makes space for a new notification if the user has `MESSAGES_MAX`, by removing the oldest
    /// finished one. A stored message is what detects a retry of its request, so it stays for at
    /// least `KEY_LIFETIME_MS`. Fails if none is that old.
    fn evict_if_full(&mut self) -> Result<(), LedgerError> {
        if self.user_state.messages.len() >= MESSAGES_MAX {
            let is_done = |stored_message: &&StoredMessage| {
                stored_message.stage != MessageStage::Waiting
                    && stored_message.open_deliveries == 0
                    && stored_message.time_ms + KEY_LIFETIME_MS <= self.step.now
            };
            let oldest = self
                .user_state
                .messages
                .iter()
                .filter(is_done)
                .min_by_key(|stored_message| stored_message.time_ms)
                .ok_or(LedgerError::TooManyMessages)?
                .id;
            self.remove_messages(|stored_message| stored_message.id == oldest);
        }
        Ok(())
    }

    /// Why a message must not reach the user now: a withdrawn consent, switched-off notifications
    /// or a banned template. `None` if it may.
    pub fn blocking_reason(&self, message: &Message) -> Option<UnsentReason> {
        match message.state {
            // The id of the request that withdrew the consent is not stored here, so 0 stands in.
            State::Sent {
                is_withdrawn: true, ..
            } => Some(UnsentReason::Withdrawn(0)),
            _ if self.profile.is_disabled => Some(UnsentReason::SwitchedOff),
            _ if self
                .template(message.template)
                .is_ok_and(|template| template.is_banned()) =>
            {
                Some(UnsentReason::Banned)
            }
            _ => None,
        }
    }

    /// Puts a message into the user's inbox, and makes its deliveries through channels due. If it
    /// has expired or is blocked, ends it instead.
    fn send(&mut self, message: &mut Message) {
        let now = self.step.now;
        if let Some(reason) = (now >= message.expires)
            .then_some(UnsentReason::Expired)
            .or_else(|| self.blocking_reason(message))
        {
            return self.end_unsent(message, reason);
        }

        // The inbox position is a time, and must be above that of every earlier message.
        let last_position = self
            .user_state
            .messages
            .iter()
            .filter(|stored_message| stored_message.is_in_inbox())
            .map(|stored_message| stored_message.time_ms)
            .max();
        let latest_now = now + self.step.clock_skew_ms;
        message.state = State::Sent {
            position: last_position.map_or(latest_now, |position| latest_now.max(position + 1)),
            is_read: false,
            is_withdrawn: false,
        };
        message
            .deliveries
            .iter_mut()
            .for_each(|delivery| delivery.progress = DeliveryProgress::Waiting(now));
    }

    /// Ends a notification without sending it. Cancels its deliveries, and gives the user back the
    /// one-time consent that it had used up.
    fn end_unsent(&mut self, message: &mut Message, reason: UnsentReason) {
        // The end time allows for the skew of the nodes' clocks, as the time of a sent message
        // does.
        message.state = State::Unsent(self.step.now + self.step.clock_skew_ms, reason);
        message
            .deliveries
            .iter_mut()
            .for_each(|delivery| delivery.progress = DeliveryProgress::Cancelled);
        self.refund_credit(message);
    }

    /// Does what is due for the user: sends waiting messages, expires open deliveries, and removes
    /// messages after their retention.
    pub fn process_due_messages(&mut self) {
        let now = self.step.now;
        let retention_ms = self.retention_ms();
        if self
            .user_state
            .next_deadline(retention_ms)
            .is_none_or(|deadline| deadline > now)
        {
            return;
        }

        let mut due = self.select_messages(|stored_message| {
            (stored_message.stage == MessageStage::Waiting || stored_message.open_deliveries > 0)
                && stored_message.next_deadline(retention_ms) <= now
        });
        due.sort_by_key(|(_, message)| message.due);
        for (id, mut message) in due {
            match message.state {
                State::Waiting => self.send(&mut message),
                _ => message
                    .deliveries
                    .iter_mut()
                    .for_each(|delivery| delivery.expire(now)),
            }
            self.store_message(id, &message);
        }

        self.remove_messages(|stored_message| {
            stored_message.stage != MessageStage::Waiting
                && stored_message.open_deliveries == 0
                && stored_message.next_deadline(retention_ms) <= now
        });
    }

    /// Cancels the user's scheduled notifications that `cancellation` selects, and stores `reason`
    /// in them.
    ///
    /// Returns the counts, and whether the selected message that finished last had been sent. The
    /// caller uses that to tell whether the cancellation came too late.
    pub fn cancel(
        &mut self,
        cancellation: &Cancellation,
        reason: UnsentReason,
    ) -> (MessageCounts, bool) {
        let mut counts = MessageCounts::default();
        // The time at which a selected message last finished, and whether that one was sent.
        let mut last_finished = (i64::MIN, false);
        for (id, mut message) in self
            .select_messages(|stored_message| stored_message.template == cancellation.template)
            .into_iter()
            .filter(|(_, message)| cancellation.matches(message))
        {
            match message.state {
                State::Waiting => {
                    self.end_unsent(&mut message, reason);
                    self.store_message(id, &message);
                    counts.applied += 1;
                }
                State::Unsent(time, earlier_reason) => {
                    // `reason` has the request's id, so a retry counts what its first try has
                    // cancelled.
                    counts.applied += u64::from(earlier_reason == reason);
                    last_finished = last_finished.max((time, false));
                }
                State::Sent { position, .. } => {
                    counts.already_sent += 1;
                    last_finished = last_finished.max((position, true));
                }
            }
        }
        (counts, last_finished.1)
    }

    /// Cancels the waiting messages that `cancellation` selects. Fails as too late if there is
    /// none, and the latest such message was sent.
    pub fn cancel_unless_sent(
        &mut self,
        cancellation: &Cancellation,
        request_id: u64,
    ) -> LedgerResult {
        match self.cancel(cancellation, UnsentReason::Cancelled(request_id)) {
            (MessageCounts { applied: 0, .. }, true) => Err(LedgerError::TooLate),
            (counts, _) => Ok(Reply::Counts(counts, None)),
        }
    }

    /// Cancels one message of the user. Fails if it was sent, and leaves one that has already ended
    /// as it is.
    pub fn cancel_one(&mut self, id: MessageId, request_id: u64) -> LedgerResult {
        let mut message = self.message(id).ok_or(LedgerError::NoMessage)?;
        match message.state {
            State::Sent { .. } => return Err(LedgerError::TooLate),
            State::Waiting => self.end_unsent(&mut message, UnsentReason::Cancelled(request_id)),
            State::Unsent(..) => {}
        }
        self.store_message(id, &message);
        // `false`: the message is not new.
        Ok(Reply::Message(id, Box::new(message), false))
    }

    /// Marks the notices with these ids, and all up to the position `until`, as read. The reply has
    /// the new unread count.
    pub fn mark_read(&mut self, ids: &[MessageId], until: i64) -> Reply {
        for (id, mut message) in self.select_messages(|stored_message| {
            stored_message.stage == MessageStage::Unread
                && (stored_message.time_ms <= until || ids.contains(&stored_message.id))
        }) {
            if let State::Sent { is_read, .. } = &mut message.state {
                *is_read = true;
            }
            self.store_message(id, &message);
        }
        Reply::User {
            profile: None,
            history: Vec::new(),
            messages: Vec::new(),
            has_more: false,
            unread: self.user_state.unread_count(self.step.catalog),
        }
    }
}
