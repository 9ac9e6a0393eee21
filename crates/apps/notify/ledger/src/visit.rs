//! The only way to change a user. A visit makes the records, and keeps the ledger's indexes and figures in step with them.

use std::sync::Arc;

use crate::account::{Account, Slot, Stage};
use crate::ledger::{Ledger, Outcome, Turn};
use crate::request::{Ask, Counts, Refusal, Reply};
use crate::stored::{Consent, Head, Id, Message, Part, app_of, encode};

pub(crate) struct Visit<'a, 'b> {
    ledger: &'a mut Ledger,
    pub turn: &'a mut Turn<'b>,
    pub key: Arc<str>,
    pub account: Account,
    /// It is written at the end, if it has changed.
    pub head: Head,
    has_new_inbox: bool,
}

impl Ledger {
    /// Changes a user, who need not exist, and then does what is due for that user.
    pub(crate) fn visit<R>(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        change: impl FnOnce(&mut Visit<'_, '_>) -> R,
    ) -> R {
        let (key, account) =
            self.users.remove_entry(key).unwrap_or_else(|| (key.into(), Account::default()));
        let figures = account.figures(&key);
        let head = account.head();
        turn.visits += 1;
        turn.slots += account.slots.len();

        let mut visit =
            Visit { ledger: self, turn, key, account, head: head.clone(), has_new_inbox: false };
        visit.clear_deleted();
        let outcome = change(&mut visit);
        visit.do_due();
        visit.save_head(&head);

        let Visit { key, mut account, has_new_inbox, .. } = visit;
        let wake = account.next_wake(self.retention_ms);
        if wake != account.wake {
            self.timers.change(&key, account.wake, wake);
            account.wake = wake;
        }
        if has_new_inbox {
            self.note_change(&key);
            turn.has_news = true;
        }

        self.count(&key, figures, account.figures(&key));
        if !account.is_empty() {
            self.users.insert(key, account);
        }
        outcome
    }
}

impl Visit<'_, '_> {
    /// Applies one request that changes the user's account. `number` identifies the request, so that a repetition can be recognized.
    pub fn carry_out(&mut self, ask: Ask, number: u64) -> Outcome {
        match ask {
            Ask::Answer(answers) => self.answer(&answers, number),
            Ask::Withdraw(template, item, origin) => Ok(Reply::Counts(
                self.withdraw_and_note(template, item.as_deref(), origin, number),
                None,
            )),
            Ask::Forget(template) => self.forget(template, number),
            Ask::Switch(is_on) => self.switch(is_on, number),
            Ask::Contact(email, openid) => {
                let grows = false;
                self.require_room(grows)?;
                self.head.email = email;
                self.head.openid = openid;
                Ok(Reply::Done)
            }
            Ask::Send(draft) => self
                .submit(&draft)
                .map(|(id, message, is_new)| Reply::Message(id, Box::new(message), is_new)),
            Ask::Cancel(which) => self.cancel_or_refuse(&which, number),
            Ask::CancelOne(id) => self.cancel_one(id, number),
            Ask::MarkRead(ids, until) => Ok(self.mark_read(&ids, until)),
            Ask::Resend(id, channel) => self.resend(id, &channel),
            Ask::Report(report) => Ok(self.report(report, number)),
            Ask::Erase => {
                let done = (!self.account.is_empty()).into();
                self.erase();
                Ok(Reply::Counts(Counts { done, ..Counts::default() }, None))
            }
            Ask::Read(_) => unreachable!("reading needs no visit"),
        }
    }

    pub fn retention_ms(&self) -> i64 {
        self.ledger.retention_ms
    }

    /// The id of the user's application. A visit by the timers may come before this node has heard of it.
    pub fn app(&self) -> u32 {
        match self.head.app {
            0 => self.turn.catalog.app(app_of(&self.key)).map_or(0, |it| it.id),
            id => id,
        }
    }

    /// Fails if the ledger's memory, or the application's part of it, is used up, and the change adds a user or `grows`.
    ///
    /// `grows` says that the change adds something without a small bound, such as a message.
    pub fn require_room(&self, grows: bool) -> Result<(), Refusal> {
        let of_app = || self.ledger.by_app.get(app_of(&self.key)).map_or(0, |it| it.bytes);
        let app_bytes = || if self.turn.has_logins { of_app() } else { 0 };
        let has_room = share::admits((self.ledger.total.bytes, self.turn.bytes_max), 1, app_bytes);
        if !has_room && (grows || self.account.is_empty()) { Err(Refusal::Full) } else { Ok(()) }
    }

    pub fn message(&self, id: Id) -> Option<Message> {
        Some(self.account.slots[self.account.find(id)?].message())
    }

    /// The messages whose slots pass a test.
    pub fn select(&self, test: impl Fn(&Slot) -> bool) -> Vec<(Id, Message)> {
        self.account.slots.iter().filter(|it| test(it)).map(|it| (it.id, it.message())).collect()
    }

    /// Stores a message unless it is unchanged, and updates the queues of its channels.
    pub fn put(&mut self, id: Id, message: &Message) {
        let bytes = encode(message);
        let slot = Slot::new(id, message, &bytes);
        let old = self.account.find(id).map(|at| &self.account.slots[at]);
        if old.is_some_and(|it| *it.bytes == *bytes) {
            return;
        }

        self.has_new_inbox |= slot.is_in_inbox() && old.is_none_or(|it| it.stage != slot.stage);
        self.turn.has_news |= slot.open_count > old.map_or(0, |it| it.open_count);
        if let Some(old) = old {
            let adds = false;
            self.ledger.enqueue(&self.key, old, adds);
        }
        let adds = true;
        self.ledger.enqueue(&self.key, &slot, adds);
        self.account.set(slot);
        self.write(Part::Message(id), Some(bytes));
    }

    /// Removes the messages whose slots pass a test.
    pub fn remove(&mut self, test: impl Fn(&Slot) -> bool) {
        for slot in Vec::from_iter(self.account.slots.extract_if(.., |it| test(it))) {
            self.has_new_inbox |= slot.stage == Stage::Unread;
            let adds = false;
            self.ledger.enqueue(&self.key, &slot, adds);
            self.write(Part::Message(slot.id), None);
        }
        self.account.slots.shrink_to_fit();
    }

    pub fn write(&mut self, part: Part, value: Option<Vec<u8>>) {
        self.turn.bytes += value.as_ref().map_or(0, Vec::len);
        self.turn.records.push((part.key(&self.key), value));
    }

    fn erase(&mut self) {
        self.remove(|_| true);
        if !std::mem::take(&mut self.account.history).is_empty() {
            self.write(Part::History, None);
        }
        self.head = Head::default();
    }

    /// Removes what belongs to a deleted application or template, unless a sweep has done so.
    fn clear_deleted(&mut self) {
        let catalog = self.turn.catalog;
        if self.ledger.swept == catalog.deletions() {
            return;
        }
        if catalog.has_deleted_app(app_of(&self.key), self.app()) {
            self.erase();
        }
        self.remove(|it| catalog.has_deleted(it.template));
        self.head.consents.retain(|it| !catalog.has_deleted(it.template));
        self.head.choices.retain(|it| !catalog.has_deleted(it.0));
    }

    /// Stores the user's head if it differs from `before`, and updates the index of consents.
    ///
    /// A user with any history or message keeps a head, because the head names the application.
    fn save_head(&mut self, before: &Head) {
        let is_blank = self.head == Head { app: self.head.app, ..Head::default() };
        let is_gone = is_blank && self.account.history.is_empty() && self.account.slots.is_empty();
        self.head.app = if is_gone { 0 } else { self.app() };
        if self.head == *before {
            return;
        }

        let lacks = |all: &[Consent], one: &Consent| {
            !all.iter().any(|it| it.is_about(one.template, one.item.as_deref()))
        };
        for consent in before.consents.iter().filter(|it| lacks(&self.head.consents, it)) {
            self.ledger.audiences.remove(&(consent.audience(), self.key.clone()));
        }

        for consent in self.head.consents.iter().filter(|it| lacks(&before.consents, it)) {
            self.ledger.audiences.insert((consent.audience(), self.key.clone()));
        }

        let bytes = (!is_gone).then(|| encode(&self.head));
        self.account.head = bytes.as_deref().unwrap_or_default().into();
        self.account.consent_count = self.head.consents.len() as u32;
        self.write(Part::Head, bytes);
    }
}
