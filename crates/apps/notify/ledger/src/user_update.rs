//! The only way to change a user. An update makes the records, and keeps the ledger's indexes and
//! stats in step with them.

use std::sync::Arc;

use crate::ledger::{Ledger, LedgerResult, StepContext};
use crate::request::{LedgerError, MessageCounts, Reply, UserOperation};
use crate::stored::{Consent, Message, MessageId, RecordKind, UserProfile, app_of, encode};
use crate::user_state::{MessageStage, StoredMessage, UserState};

pub(crate) struct UserUpdate<'a, 'b> {
    ledger: &'a mut Ledger,
    pub step: &'a mut StepContext<'b>,
    pub user_key: Arc<str>,
    pub user_state: UserState,
    /// It is written at the end, if it has changed.
    pub profile: UserProfile,
    has_inbox_changed: bool,
}

impl Ledger {
    /// Runs `change` on the notification state of the end user `key`, who need not exist yet. The
    /// records to append go into `step`.
    ///
    /// Before the change, the user's data of deleted templates is removed. After it, the due
    /// messages are processed, and the partition's timers and stats are updated.
    pub(crate) fn update_user<R>(
        &mut self,
        step: &mut StepContext<'_>,
        key: &str,
        change: impl FnOnce(&mut UserUpdate<'_, '_>) -> R,
    ) -> R {
        let (key, user_state) = self
            .users
            .remove_entry(key)
            .unwrap_or_else(|| (key.into(), UserState::default()));
        let old_stats = user_state.stats(&key);
        let old_profile = user_state.decode_profile();
        step.users_visited += 1;
        step.messages_visited += user_state.messages.len();

        let mut update = UserUpdate {
            ledger: self,
            step,
            user_key: key,
            user_state,
            profile: old_profile.clone(),
            has_inbox_changed: false,
        };
        update.purge_deleted();
        let outcome = change(&mut update);
        update.process_due_messages();
        update.save_profile(&old_profile);

        let UserUpdate {
            user_key: key,
            mut user_state,
            has_inbox_changed,
            ..
        } = update;
        let deadline = user_state.next_deadline(self.retention_ms);
        if deadline != user_state.timer_ms {
            self.timers.reschedule(&key, user_state.timer_ms, deadline);
            user_state.timer_ms = deadline;
        }
        if has_inbox_changed {
            self.record_inbox_change(&key);
            step.wakes_watchers = true;
        }

        self.update_stats(&key, old_stats, user_state.stats(&key));
        if !user_state.is_empty() {
            self.users.insert(key, user_state);
        }
        outcome
    }
}

impl UserUpdate<'_, '_> {
    /// Applies one request that changes a user's consents, contact data or messages. `request_id`
    /// lets a retry be recognized.
    pub fn apply(&mut self, operation: UserOperation, request_id: u64) -> LedgerResult {
        match operation {
            UserOperation::RecordAnswers(answers) => self.record_answers(&answers, request_id),
            UserOperation::Withdraw(template, item, origin) => Ok(Reply::Counts(
                self.withdraw_and_record(template, item.as_deref(), origin, request_id),
                None,
            )),
            UserOperation::ForgetAnswer(template) => self.forget_saved_answer(template, request_id),
            UserOperation::SetEnabled(is_on) => self.set_enabled(is_on, request_id),
            UserOperation::SetContact(email, openid) => {
                self.check_memory_for_new_user()?;
                self.profile.email = email;
                self.profile.openid = openid;
                Ok(Reply::Done)
            }
            UserOperation::Send(new_message) => self
                .submit(&new_message)
                .map(|(id, message, is_new)| Reply::Message(id, Box::new(message), is_new)),
            UserOperation::Cancel(cancellation) => {
                self.cancel_unless_sent(&cancellation, request_id)
            }
            UserOperation::CancelOne(id) => self.cancel_one(id, request_id),
            UserOperation::MarkRead(ids, until) => Ok(self.mark_read(&ids, until)),
            UserOperation::Resend(id, channel) => self.resend(id, &channel),
            UserOperation::Report(report) => Ok(self.record_attempt_result(report, request_id)),
            UserOperation::Erase => {
                let erased_users = (!self.user_state.is_empty()).into();
                self.erase();
                Ok(Reply::Counts(
                    MessageCounts {
                        applied: erased_users,
                        ..MessageCounts::default()
                    },
                    None,
                ))
            }
            UserOperation::Read(_) => unreachable!("reading needs no visit"),
        }
    }

    pub fn retention_ms(&self) -> i64 {
        self.ledger.retention_ms
    }

    /// The id of the user's application, or 0 if a timer fires before this node has heard of it.
    pub fn app_id(&self) -> u32 {
        match self.profile.app {
            0 => self
                .step
                .catalog
                .app(app_of(&self.user_key))
                .map_or(0, |app| app.id),
            id => id,
        }
    }

    /// Fails if the memory for this partition's notifications is used up, or the application has
    /// its share of it. Without authentication there are no shares, and only the total counts.
    pub fn check_memory(&self) -> Result<(), LedgerError> {
        let bytes_of_app = || {
            self.ledger
                .stats_by_app
                .get(app_of(&self.user_key))
                .map_or(0, |stats| stats.bytes)
        };
        let app_bytes = || {
            if self.step.has_authentication {
                bytes_of_app()
            } else {
                0
            }
        };
        let has_capacity = share::fits_user_limit(
            (self.ledger.total_stats.bytes, self.step.bytes_max),
            // Ask for a single byte: the check is only whether any memory is left.
            1,
            app_bytes,
        );
        if has_capacity {
            Ok(())
        } else {
            Err(LedgerError::MemoryFull)
        }
    }

    /// Checks the memory limit only if the user does not exist yet. This is for changes of a small,
    /// bounded size.
    pub fn check_memory_for_new_user(&self) -> Result<(), LedgerError> {
        if self.user_state.is_empty() {
            self.check_memory()
        } else {
            Ok(())
        }
    }

    pub fn message(&self, id: MessageId) -> Option<Message> {
        Some(self.user_state.messages[self.user_state.index_of(id)?].decode())
    }

    /// Decodes the user's messages that match `predicate`.
    pub fn select_messages(
        &self,
        predicate: impl Fn(&StoredMessage) -> bool,
    ) -> Vec<(MessageId, Message)> {
        self.user_state
            .messages
            .iter()
            .filter(|stored_message| predicate(stored_message))
            .map(|stored_message| (stored_message.id, stored_message.decode()))
            .collect()
    }

    /// Stores a message of the user unless it is unchanged, and updates the delivery queues of its
    /// channels. Also flags a changed inbox or a new delivery, so that streams and senders get
    /// woken.
    pub fn store_message(&mut self, id: MessageId, message: &Message) {
        let bytes = encode(message);
        let stored_message = StoredMessage::new(id, message, &bytes);
        let old = self
            .user_state
            .index_of(id)
            .map(|index| &self.user_state.messages[index]);
        if old.is_some_and(|old| *old.bytes == *bytes) {
            return;
        }

        self.has_inbox_changed |=
            stored_message.is_in_inbox() && old.is_none_or(|old| old.stage != stored_message.stage);
        self.step.wakes_watchers |=
            stored_message.open_deliveries > old.map_or(0, |old| old.open_deliveries);
        if let Some(old) = old {
            self.ledger.dequeue(&self.user_key, old);
        }
        self.ledger.enqueue(&self.user_key, &stored_message);
        self.user_state.upsert(stored_message);
        self.append_record(RecordKind::Message(id), Some(bytes));
    }

    /// Removes the user's messages that match `predicate`, with a tombstone for each.
    pub fn remove_messages(&mut self, predicate: impl Fn(&StoredMessage) -> bool) {
        for stored_message in Vec::from_iter(
            self.user_state
                .messages
                .extract_if(.., |stored_message| predicate(stored_message)),
        ) {
            self.has_inbox_changed |= stored_message.stage == MessageStage::Unread;
            self.ledger.dequeue(&self.user_key, &stored_message);
            self.append_record(RecordKind::Message(stored_message.id), None);
        }
        self.user_state.messages.shrink_to_fit();
    }

    pub fn append_record(&mut self, part: RecordKind, value: Option<Vec<u8>>) {
        self.step.bytes_written += value.as_ref().map_or(0, Vec::len);
        self.step
            .records
            .push((part.record_key(&self.user_key), value));
    }

    fn erase(&mut self) {
        self.remove_messages(|_| true);
        if !std::mem::take(&mut self.user_state.history).is_empty() {
            self.append_record(RecordKind::History, None);
        }
        self.profile = UserProfile::default();
    }

    /// Removes the user's data that belongs to a deleted application or template, unless all
    /// deletions have been applied to all users already.
    fn purge_deleted(&mut self) {
        let catalog = self.step.catalog;
        if self.ledger.applied_deletions == catalog.deletion_count() {
            return;
        }
        if catalog.has_deleted_app(app_of(&self.user_key), self.app_id()) {
            self.erase();
        }
        self.remove_messages(|stored_message| catalog.has_deleted(stored_message.template));
        self.profile
            .consents
            .retain(|consent| !catalog.has_deleted(consent.template));
        self.profile
            .saved_answers
            .retain(|&(template, _)| !catalog.has_deleted(template));
    }

    /// Stores the user's notification profile if it differs from `before`, and updates the index of
    /// users by consent.
    ///
    /// A user with no settings, history or messages gets a tombstone. Any other user keeps a
    /// profile, because that holds the application's id.
    fn save_profile(&mut self, before: &UserProfile) {
        let is_blank = self.profile
            == UserProfile {
                app: self.profile.app,
                ..UserProfile::default()
            };
        let is_gone =
            is_blank && self.user_state.history.is_empty() && self.user_state.messages.is_empty();
        // With the application id 0, the profile equals that of a user who does not exist.
        self.profile.app = if is_gone { 0 } else { self.app_id() };
        if self.profile == *before {
            return;
        }

        let lacks = |consents: &[Consent], one: &Consent| {
            !consents
                .iter()
                .any(|other| other.is_for(one.template, one.item.as_deref()))
        };
        for consent in before
            .consents
            .iter()
            .filter(|consent| lacks(&self.profile.consents, consent))
        {
            self.ledger
                .users_by_consent
                .remove(&(consent.index_hash(), self.user_key.clone()));
        }

        for consent in self
            .profile
            .consents
            .iter()
            .filter(|consent| lacks(&before.consents, consent))
        {
            self.ledger
                .users_by_consent
                .insert((consent.index_hash(), self.user_key.clone()));
        }

        let bytes = (!is_gone).then(|| encode(&self.profile));
        self.user_state.profile = bytes.as_deref().unwrap_or_default().into();
        self.user_state.consent_count = self.profile.consents.len() as u32;
        self.append_record(RecordKind::Head, bytes);
    }
}
