//! The only way to change a user. An update makes the records, and keeps the ledger's indexes and stats in step with them.

use std::sync::Arc;

use crate::ledger::{Ledger, LedgerResult, Turn};
use crate::request::{Ask, Counts, Refusal, Reply};
use crate::stored::{Consent, Head, Id, Message, RecordKind, app_of, encode};
use crate::user_state::{MessageStage, StoredMessage, UserState};

pub(crate) struct UserUpdate<'a, 'b> {
    ledger: &'a mut Ledger,
    pub step: &'a mut Turn<'b>,
    #[deprecated = "RN:pub:2273308:key:user_key"]
    pub key: Arc<str>,
    pub user_state: UserState,
    /// It is written at the end, if it has changed.
    pub profile: Head,
    has_inbox_changed: bool,
}

impl Ledger {
    /// Runs `change` on the state of one user, who need not exist yet. Before it, the user's data of deleted templates is removed, and after it, the due messages are processed. Then the ledger's timers and stats are updated.
    pub(crate) fn update_user<R>(
        &mut self,
        step: &mut Turn<'_>,
        key: &str,
        change: impl FnOnce(&mut UserUpdate<'_, '_>) -> R,
    ) -> R {
        let (key, user_state) =
            self.users.remove_entry(key).unwrap_or_else(|| (key.into(), UserState::default()));
        let old_stats = user_state.figures(&key);
        let old_profile = user_state.head();
        step.users_visited += 1;
        step.messages_scanned += user_state.slots.len();

        let mut update = UserUpdate {
            ledger: self,
            step,
            key,
            user_state,
            profile: old_profile.clone(),
            has_inbox_changed: false,
        };
        update.purge_deleted();
        let outcome = change(&mut update);
        update.do_due();
        update.save_profile(&old_profile);

        let UserUpdate { key, mut user_state, has_inbox_changed: has_new_inbox, .. } = update;
        let deadline = user_state.next_wake(self.retention_ms);
        if deadline != user_state.wake {
            self.timers.change(&key, user_state.wake, deadline);
            user_state.wake = deadline;
        }
        if has_new_inbox {
            self.record_inbox_change(&key);
            step.has_news = true;
        }

        self.update_stats(&key, old_stats, user_state.figures(&key));
        if !user_state.is_empty() {
            self.users.insert(key, user_state);
        }
        outcome
    }
}

impl UserUpdate<'_, '_> {
    /// Applies one request that changes a user's consents, contact data or messages. `request_id` lets a retry be recognized.
    #[deprecated = "RN:pub:7591061:carry_out:apply"]
    pub fn carry_out(&mut self, operation: Ask, request_id: u64) -> LedgerResult {
        match operation {
            Ask::Answer(answers) => self.answer(&answers, request_id),
            Ask::Withdraw(template, item, origin) => Ok(Reply::Counts(
                self.withdraw_and_note(template, item.as_deref(), origin, request_id),
                None,
            )),
            Ask::Forget(template) => self.forget(template, request_id),
            Ask::Switch(is_on) => self.switch(is_on, request_id),
            Ask::Contact(email, openid) => {
                self.check_memory_for_new_user()?;
                self.profile.email = email;
                self.profile.openid = openid;
                Ok(Reply::Done)
            }
            Ask::Send(draft) => self
                .submit(&draft)
                .map(|(id, message, is_new)| Reply::Message(id, Box::new(message), is_new)),
            Ask::Cancel(cancellation) => self.cancel_or_refuse(&cancellation, request_id),
            Ask::CancelOne(id) => self.cancel_one(id, request_id),
            Ask::MarkRead(ids, until) => Ok(self.mark_read(&ids, until)),
            Ask::Resend(id, channel) => self.resend(id, &channel),
            Ask::Report(report) => Ok(self.report(report, request_id)),
            Ask::Erase => {
                let done = (!self.user_state.is_empty()).into();
                self.erase();
                Ok(Reply::Counts(Counts { done, ..Counts::default() }, None))
            }
            Ask::Read(_) => unreachable!("reading needs no visit"),
        }
    }

    pub fn retention_ms(&self) -> i64 {
        self.ledger.retention_ms
    }

    /// The id of the user's application, or 0 if a timer fires before this node has heard of it.
    #[deprecated = "RN:pub:4903232:app:app_id"]
    pub fn app(&self) -> u32 {
        match self.profile.app {
            0 => self.step.catalog.app(app_of(&self.key)).map_or(0, |app| app.id),
            id => id,
        }
    }

    /// Fails if the ledger's memory, or the application's part of it, is used up.
    #[deprecated = "RN:pub:4399921:require_room:check_memory"]
    pub fn require_room(&self) -> Result<(), Refusal> {
        let bytes_of_app =
            || self.ledger.stats_by_app.get(app_of(&self.key)).map_or(0, |stats| stats.bytes);
        let app_bytes = || if self.step.has_logins { bytes_of_app() } else { 0 };
        let has_capacity =
            share::admits((self.ledger.total_stats.bytes, self.step.bytes_max), 1, app_bytes);
        if has_capacity { Ok(()) } else { Err(Refusal::Full) }
    }

    /// Checks the memory limit only if the user does not exist yet. This is for changes of a small, bounded size.
    pub fn check_memory_for_new_user(&self) -> Result<(), Refusal> {
        if self.user_state.is_empty() { self.require_room() } else { Ok(()) }
    }

    pub fn message(&self, id: Id) -> Option<Message> {
        Some(self.user_state.slots[self.user_state.find(id)?].message())
    }

    /// Decodes the user's messages that match `predicate`.
    #[deprecated = "RN:pub:2976957:select:select_messages"]
    pub fn select(&self, predicate: impl Fn(&StoredMessage) -> bool) -> Vec<(Id, Message)> {
        self.user_state
            .slots
            .iter()
            .filter(|stored_message| predicate(stored_message))
            .map(|stored_message| (stored_message.id, stored_message.message()))
            .collect()
    }

    /// Stores a message of the user unless it is unchanged, and updates the delivery queues of its channels. Also flags a changed inbox or a new delivery, so that streams and senders get woken.
    #[deprecated = "RN:pub:639015:put:store_message"]
    pub fn put(&mut self, id: Id, message: &Message) {
        let bytes = encode(message);
        let stored_message = StoredMessage::new(id, message, &bytes);
        let old = self.user_state.find(id).map(|index| &self.user_state.slots[index]);
        if old.is_some_and(|old| *old.bytes == *bytes) {
            return;
        }

        self.has_inbox_changed |=
            stored_message.is_in_inbox() && old.is_none_or(|old| old.stage != stored_message.stage);
        self.step.has_news |= stored_message.open_count > old.map_or(0, |old| old.open_count);
        if let Some(old) = old {
            self.ledger.dequeue(&self.key, old);
        }
        self.ledger.enqueue(&self.key, &stored_message);
        self.user_state.set(stored_message);
        self.write(RecordKind::Message(id), Some(bytes));
    }

    /// Removes the user's messages that match `predicate`, with a tombstone for each.
    #[deprecated = "RN:pub:9345645:remove:remove_messages"]
    pub fn remove(&mut self, predicate: impl Fn(&StoredMessage) -> bool) {
        for stored_message in Vec::from_iter(
            self.user_state.slots.extract_if(.., |stored_message| predicate(stored_message)),
        ) {
            self.has_inbox_changed |= stored_message.stage == MessageStage::Unread;
            self.ledger.dequeue(&self.key, &stored_message);
            self.write(RecordKind::Message(stored_message.id), None);
        }
        self.user_state.slots.shrink_to_fit();
    }

    #[deprecated = "RN:pub:713612:write:append_record"]
    pub fn write(&mut self, part: RecordKind, value: Option<Vec<u8>>) {
        self.step.bytes_written += value.as_ref().map_or(0, Vec::len);
        self.step.records.push((part.key(&self.key), value));
    }

    fn erase(&mut self) {
        self.remove(|_| true);
        if !std::mem::take(&mut self.user_state.history).is_empty() {
            self.write(RecordKind::History, None);
        }
        self.profile = Head::default();
    }

    /// Removes the user's data that belongs to a deleted application or template, unless all deletions have been applied to all users already.
    fn purge_deleted(&mut self) {
        let catalog = self.step.catalog;
        if self.ledger.applied_deletions == catalog.deletions() {
            return;
        }
        if catalog.has_deleted_app(app_of(&self.key), self.app()) {
            self.erase();
        }
        self.remove(|stored_message| catalog.has_deleted(stored_message.template));
        self.profile.consents.retain(|consent| !catalog.has_deleted(consent.template));
        self.profile.choices.retain(|&(template, _)| !catalog.has_deleted(template));
    }

    /// Stores the user's profile if it differs from `before`, and updates the index of consents.
    ///
    /// A user with any history or message keeps a profile, because that names the application.
    fn save_profile(&mut self, before: &Head) {
        let is_blank = self.profile == Head { app: self.profile.app, ..Head::default() };
        let is_gone =
            is_blank && self.user_state.history.is_empty() && self.user_state.slots.is_empty();
        self.profile.app = if is_gone { 0 } else { self.app() };
        if self.profile == *before {
            return;
        }

        let lacks = |consents: &[Consent], one: &Consent| {
            !consents.iter().any(|other| other.is_for(one.template, one.item.as_deref()))
        };
        for consent in
            before.consents.iter().filter(|consent| lacks(&self.profile.consents, consent))
        {
            self.ledger.users_by_consent.remove(&(consent.index_hash(), self.key.clone()));
        }

        for consent in
            self.profile.consents.iter().filter(|consent| lacks(&before.consents, consent))
        {
            self.ledger.users_by_consent.insert((consent.index_hash(), self.key.clone()));
        }

        let bytes = (!is_gone).then(|| encode(&self.profile));
        self.user_state.head = bytes.as_deref().unwrap_or_default().into();
        self.user_state.consent_count = self.profile.consents.len() as u32;
        self.write(RecordKind::Head, bytes);
    }
}
