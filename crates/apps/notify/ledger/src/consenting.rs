//! What a user agrees to: answers, credits, withdrawals, the master switch, and the history of them all.

use std::sync::Arc;

use templates::{ConsentKind, Template};

use crate::account::Stage;
use crate::ledger::Outcome;
use crate::limits::{CHANGES_PER_MINUTE_MAX, CONSENTS_MAX, CREDITS_MAX, HISTORY_MAX};
use crate::request::{Answers, Cancellation, Counts, Refusal, Reply};
use crate::stored::{
    Consent, ConsentAction, Ending, Entry, Message, Origin, Part, Progress, State, app_of, encode,
};
use crate::visit::Visit;

impl Consent {
    pub(crate) fn is_about(&self, template: u32, item: Option<&str>) -> bool {
        self.template == template && self.item.as_deref() == item
    }
}

/// The reply to a request whose number is in the history already. `earlier` has the entries that it made then.
fn repeated_answer(answers: &Answers, templates: &[&Arc<Template>], earlier: &[Entry]) -> Outcome {
    let was_accepted = |name| {
        earlier.iter().any(|entry| {
            entry.action == ConsentAction::Accept && entry.template.as_ref() == Some(name)
        })
    };
    let accepted = Vec::from_iter(templates.iter().map(|it| was_accepted(&it.name)));

    let has_same_options =
        earlier.iter().all(|entry| entry.item == answers.item && entry.is_kept == answers.are_kept);
    let has_same_answers = accepted
        .iter()
        .zip(&answers.templates)
        .all(|(was_accepted, (_, accepts))| !was_accepted || *accepts);
    if has_same_options && has_same_answers {
        Ok(Reply::Accepted(accepted))
    } else {
        Err(Refusal::KeyUsed)
    }
}

impl<'b> Visit<'_, 'b> {
    pub fn template(&self, id: u32) -> Result<&'b Arc<Template>, Refusal> {
        let catalog = self.turn.catalog;
        catalog.by_id(id).ok_or(if catalog.knows(id) { Refusal::Deleted } else { Refusal::Behind })
    }

    /// Applies a user's answers to a prompt. The reply says for each template whether it is accepted.
    pub fn answer(&mut self, answers: &Answers, number: u64) -> Outcome {
        let templates = answers
            .templates
            .iter()
            .map(|(id, _)| self.template(*id))
            .collect::<Result<Vec<_>, _>>()?;
        let earlier =
            Vec::from_iter(self.account.history().into_iter().filter(|it| it.request == number));
        if !earlier.is_empty() {
            return repeated_answer(answers, &templates, &earlier);
        }

        let is_barred = |id| !answers.are_kept && self.head.choices.contains(&(id, false));
        let accepted = Vec::from_iter(
            answers.templates.iter().map(|(id, accepts)| *accepts && !is_barred(*id)),
        );
        let decisions = || templates.iter().copied().zip(accepted.iter().copied());

        let pace = if answers.origin == Origin::User { self.require_pace() } else { Ok(()) };
        let accepted_ids =
            decisions().filter(|(_, accepts)| *accepts).map(|(template, _)| template.id);
        let allowed =
            pace.and_then(|()| self.require_consents(accepted_ids, answers.item.as_deref()));
        let Err(refusal) = allowed else {
            let entries = decisions()
                .map(|(template, accepts)| self.apply(template, accepts, answers, number))
                .collect();
            self.note(entries);
            return Ok(Reply::Accepted(accepted));
        };

        // No limit keeps a user from saying no, so apply the rejections. They are noted under another number, so that the request can be
        // repeated.
        if !self.account.is_empty() {
            for (template, _) in decisions().filter(|(_, accepts)| !accepts) {
                let accepts = false;
                let other_number = !number;
                self.note_if_changed(|visit| visit.apply(template, accepts, answers, other_number));
            }
        }
        if accepted.contains(&true) || self.account.is_empty() {
            Err(refusal)
        } else {
            Ok(Reply::Accepted(accepted))
        }
    }

    /// Applies one answer to the user's consents and remembered choices. Returns its entry for the history.
    fn apply(
        &mut self,
        template: &Template,
        accepts: bool,
        answers: &Answers,
        number: u64,
    ) -> Entry {
        let id = template.id;
        let item = answers.item.as_deref();
        match (accepts, template.latest.kind) {
            (true, kind) => self.credit(id, item, kind, self.turn.now),
            (false, _) if answers.are_kept => drop(self.withdraw(id, None, number)),
            (false, ConsentKind::LongTerm) => drop(self.withdraw(id, item.or(Some("")), number)),
            (false, ConsentKind::OneTime) => {}
        }

        // Any rejection ends a remembered acceptance, or a page would subscribe again without asking.
        self.head.choices.retain(|&(other, kept)| {
            other != id || kept == accepts || (accepts && !answers.are_kept)
        });
        if answers.are_kept && !self.head.choices.contains(&(id, accepts)) {
            self.head.choices.push((id, accepts));
        }

        let action = if accepts { ConsentAction::Accept } else { ConsentAction::Reject };
        let entry = self.entry(action, Some(id), number);
        Entry {
            item: answers.item.clone(),
            is_kept: answers.are_kept,
            origin: answers.origin.clone(),
            ..entry
        }
    }

    /// Fails if the user has made `CHANGES_PER_MINUTE_MAX` changes of consent in the last minute.
    fn require_pace(&self) -> Result<(), Refusal> {
        let is_recent =
            |it: &&Entry| it.origin == Origin::User && it.time.abs_diff(self.turn.now) < 60_000;
        let recent = self.account.history().iter().filter(is_recent).count();
        if recent < CHANGES_PER_MINUTE_MAX { Ok(()) } else { Err(Refusal::TooFast) }
    }

    /// Fails unless the user can take a further consent to each of these templates.
    fn require_consents(
        &self,
        templates: impl Iterator<Item = u32>,
        item: Option<&str>,
    ) -> Result<(), Refusal> {
        let existing = Vec::from_iter(
            templates.map(|id| self.head.consents.iter().find(|it| it.is_about(id, item))),
        );
        if self.head.is_off && !existing.is_empty() {
            return Err(Refusal::SwitchedOff);
        }

        self.require_room(!existing.is_empty())?;
        let new = existing.iter().filter(|it| it.is_none()).count();
        let has_many = existing.iter().flatten().any(|it| it.credits >= Some(CREDITS_MAX));
        let is_over_limit = new > 0 && self.head.consents.len() + new > CONSENTS_MAX;
        if has_many || is_over_limit { Err(Refusal::TooManyConsents) } else { Ok(()) }
    }

    /// Adds a credit to the user's consent to a template and item, and creates the consent if it is missing. A long-term one has no
    /// credits.
    fn credit(&mut self, template: u32, item: Option<&str>, kind: ConsentKind, since: i64) {
        match self.head.consents.iter_mut().find(|it| it.is_about(template, item)) {
            Some(consent) => consent.credits = consent.credits.map(|it| it + 1),
            None => {
                let credits = (kind == ConsentKind::OneTime).then_some(1);
                self.head.consents.push(Consent {
                    template,
                    item: item.map(str::to_owned),
                    credits,
                    since,
                });
            }
        }
    }

    /// The index of the consent that would pay for a message: the one to its item, or else the one to any item.
    pub fn payer(&self, message: &Message) -> Result<usize, Refusal> {
        let find =
            |item| self.head.consents.iter().position(|it| it.is_about(message.template, item));
        find(message.item.as_deref()).or_else(|| find(None)).ok_or(Refusal::NoConsent)
    }

    /// Spends a credit of the consent at index `payer` on a message. A one-time consent ends with its last credit.
    pub fn pay(&mut self, payer: usize, message: &mut Message) {
        let consent = &mut self.head.consents[payer];
        message.is_paid_by_item = consent.item.is_some();
        consent.credits = consent.credits.map(|it| it.saturating_sub(1));
        if consent.credits == Some(0) {
            self.head.consents.remove(payer);
        }
    }

    /// Returns the credit of a message that is not sent.
    pub fn refund(&mut self, message: &Message) {
        if self.template(message.template).is_ok_and(|it| it.latest.kind == ConsentKind::OneTime) {
            let item = if message.is_paid_by_item { message.item.as_deref() } else { None };
            self.credit(message.template, item, ConsentKind::OneTime, message.created);
        }
    }

    /// Withdraws consents to a template, and adds that to the history if it changes anything. Returns the counts of affected messages.
    ///
    /// `item` selects the consent to that item, the one without an item if it is empty, or all if it is `None`.
    pub fn withdraw_and_note(
        &mut self,
        template: u32,
        item: Option<&str>,
        origin: Origin,
        number: u64,
    ) -> Counts {
        let mut counts = Counts::default();
        let named = item.filter(|it| !it.is_empty());
        self.note_if_changed(|visit| {
            counts = visit.withdraw(template, item, number);
            // Forget a remembered acceptance, so that a page has to ask again.
            visit.head.choices.retain(|it| named.is_some() || *it != (template, true));
            Entry {
                item: named.map(str::to_owned),
                origin,
                ..visit.entry(ConsentAction::Withdraw, Some(template), number)
            }
        });
        counts
    }

    /// Removes all consents to a template, because WeChat knows of none. Waiting messages stay, because they also go to the inbox and to
    /// other channels.
    pub fn void_consents(&mut self, template: u32, number: u64) {
        self.note_if_changed(|visit| {
            visit.head.consents.retain(|it| it.template != template);
            Entry {
                origin: Origin::WeChat,
                ..visit.entry(ConsentAction::Withdraw, Some(template), number)
            }
        });
    }

    /// Runs `change`, and adds the entry that it returns to the history if it has changed the head or written a record.
    fn note_if_changed(&mut self, change: impl FnOnce(&mut Self) -> Entry) {
        let head = self.head.clone();
        let records = self.turn.records.len();
        let entry = change(self);
        if head != self.head || records != self.turn.records.len() {
            self.note(vec![entry]);
        }
    }

    /// Removes the consents to a template that `item` selects, and cancels their waiting messages and deliveries.
    fn withdraw(&mut self, template: u32, item: Option<&str>, number: u64) -> Counts {
        let which = Cancellation { template, item: item.map(str::to_owned) };
        let (counts, _) = self.cancel(&which, Ending::Withdrawn(number));
        // Remove the consents after the refunds, so that a credit that is refunded to a withdrawn consent goes with it.
        self.head.consents.retain(|it| {
            it.template != template
                || item.is_some_and(|item| it.item.as_deref().unwrap_or_default() != item)
        });

        let unfinished = self.select(|it| {
            it.template == template
                && it.stage != Stage::Unsent
                && it.open_count + it.given_up_count > 0
        });

        for (id, mut message) in unfinished.into_iter().filter(|it| which.covers(&it.1)) {
            if let State::Sent { is_withdrawn, .. } = &mut message.state {
                *is_withdrawn = true;
            }
            for delivery in message
                .deliveries
                .iter_mut()
                .filter(|it| matches!(it.progress, Progress::Waiting(_)))
            {
                delivery.progress = Progress::Cancelled;
            }
            self.put(id, &message);
        }
        counts
    }

    /// Forgets the user's remembered answer to a template.
    pub fn forget(&mut self, template: u32, number: u64) -> Outcome {
        if let Some(at) = self.head.choices.iter().position(|it| it.0 == template) {
            self.require_pace()?;
            self.head.choices.remove(at);
            self.note(vec![self.entry(ConsentAction::Forget, Some(template), number)]);
        }
        Ok(Reply::Done)
    }

    /// Turns the user's master switch on or off, and notes a change in the history.
    pub fn switch(&mut self, is_on: bool, number: u64) -> Outcome {
        if self.head.is_off == is_on {
            if is_on { self.require_pace() } else { self.require_room(false) }?;
            self.head.is_off = !is_on;
            self.note(vec![self.entry(
                if is_on { ConsentAction::SwitchOn } else { ConsentAction::SwitchOff },
                None,
                number,
            )]);
        }
        Ok(Reply::Done)
    }

    fn entry(&self, action: ConsentAction, template: Option<u32>, request: u64) -> Entry {
        let template = template.and_then(|it| self.template(it).ok()).map(|it| it.name.clone());
        Entry {
            time: self.turn.now,
            request,
            action,
            template,
            item: None,
            is_kept: false,
            origin: Origin::User,
        }
    }

    /// Whether the first of these entries is the last acceptance of a consent that still stands.
    fn is_proof(&self, entries: &[Entry]) -> bool {
        let Some((
            first @ Entry { action: ConsentAction::Accept, template: Some(name), item, .. },
            later,
        )) = entries.split_first()
        else {
            return false;
        };
        let template = self.turn.catalog.template(app_of(&self.key), name);
        template.is_some_and(|template| {
            self.head.consents.iter().any(|it| it.is_about(template.id, item.as_deref()))
        }) && !later
            .iter()
            .any(|it| (it.action, &it.template, &it.item) == (first.action, &first.template, item))
    }

    /// Appends entries to the user's history, and stores it. Beyond `HISTORY_MAX`, it drops the oldest ones that prove no present
    /// consent.
    fn note(&mut self, entries: Vec<Entry>) {
        let mut history = self.account.history();
        history.extend(entries);
        while history.len() > HISTORY_MAX {
            history
                .remove((0..history.len()).find(|at| !self.is_proof(&history[*at..])).unwrap_or(0));
        }
        let bytes = encode(&history);
        self.account.history = bytes.as_slice().into();
        self.write(Part::History, Some(bytes));
    }
}
