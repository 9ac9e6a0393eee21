//! What a user agrees to: answers, credits, withdrawals, the master switch, and the history of them
//! all.

use std::sync::Arc;

use templates::{ConsentKind, Template};

use crate::ledger::LedgerResult;
use crate::limits::{CHANGES_PER_MINUTE_MAX, CONSENTS_MAX, CREDITS_MAX, HISTORY_MAX};
use crate::request::{Answers, Cancellation, LedgerError, MessageCounts, Reply};
use crate::stored::{
    Consent, ConsentAction, DeliveryProgress, HistoryEntry, Message, Origin, RecordKind, State,
    UnsentReason, app_of, encode,
};
use crate::user_state::MessageStage;
use crate::user_update::UserUpdate;

impl Consent {
    pub(crate) fn is_for(&self, template: u32, item: Option<&str>) -> bool {
        self.template == template && self.item.as_deref() == item
    }
}

/// Builds the reply to a retry of a user's answers to a consent prompt: for each notification
/// template, whether it was accepted. `earlier` has the entries that the first try added to the
/// consent history. Fails if the idempotency key is being reused for other answers.
fn reply_to_retry(
    answers: &Answers,
    templates: &[&Arc<Template>],
    earlier: &[HistoryEntry],
) -> LedgerResult {
    let was_accepted = |name| {
        earlier.iter().any(|entry| {
            entry.action == ConsentAction::Accept && entry.template.as_ref() == Some(name)
        })
    };
    let accepted = Vec::from_iter(
        templates
            .iter()
            .map(|template| was_accepted(&template.name)),
    );

    let has_same_options = earlier
        .iter()
        .all(|entry| entry.item == answers.item && entry.is_saved == answers.are_saved);
    // An acceptance may have been recorded as a rejection, because a saved rejection overrides it.
    // The reverse means other answers.
    let has_same_answers = accepted
        .iter()
        .zip(&answers.templates)
        .all(|(was_accepted, (_, accepts))| !was_accepted || *accepts);
    if has_same_options && has_same_answers {
        Ok(Reply::Accepted(accepted))
    } else {
        Err(LedgerError::IdempotencyKeyReused)
    }
}

impl<'b> UserUpdate<'_, 'b> {
    /// Looks up a notification template. A missing one was either deleted, or this node's metadata
    /// does not have it yet.
    pub fn template(&self, id: u32) -> Result<&'b Arc<Template>, LedgerError> {
        let catalog = self.step.catalog;
        catalog.by_id(id).ok_or(if catalog.was_assigned(id) {
            LedgerError::Deleted
        } else {
            LedgerError::StaleMetadata
        })
    }

    /// Applies a user's answers to a consent prompt for notifications. The reply says for each
    /// template whether it is accepted. `request_id` identifies a retry, which changes nothing
    /// more.
    pub fn record_answers(&mut self, answers: &Answers, request_id: u64) -> LedgerResult {
        let templates = answers
            .templates
            .iter()
            .map(|(id, _)| self.template(*id))
            .collect::<Result<Vec<_>, _>>()?;
        let earlier = Vec::from_iter(
            self.user_state
                .decode_history()
                .into_iter()
                .filter(|entry| entry.request_id == request_id),
        );
        if !earlier.is_empty() {
            return reply_to_retry(answers, &templates, &earlier);
        }

        // A remembered rejection stands until another remembered answer replaces it.
        let has_saved_rejection =
            |id| !answers.are_saved && self.profile.saved_answers.contains(&(id, false));
        let accepted = Vec::from_iter(
            answers
                .templates
                .iter()
                .map(|(id, accepts)| *accepts && !has_saved_rejection(*id)),
        );
        let decisions = || templates.iter().copied().zip(accepted.iter().copied());

        let rate_check = if answers.origin == Origin::User {
            self.check_change_rate()
        } else {
            Ok(())
        };
        let accepted_ids = decisions()
            .filter(|(_, accepts)| *accepts)
            .map(|(template, _)| template.id);
        let allowed = rate_check
            .and_then(|()| self.check_consent_limits(accepted_ids, answers.item.as_deref()));
        let Err(error) = allowed else {
            let entries = decisions()
                .map(|(template, accepts)| {
                    self.apply_answer(template, accepts, answers, request_id)
                })
                .collect();
            self.append_history(entries);
            return Ok(Reply::Accepted(accepted));
        };

        // No limit keeps a user from saying no, so apply the rejections. They are recorded under
        // another request id, so that a retry of the request is not taken for a duplicate.
        if !self.user_state.is_empty() {
            for (template, accepts) in decisions().filter(|(_, accepts)| !accepts) {
                let other_request_id = !request_id;
                self.record_if_changed(|update| {
                    update.apply_answer(template, accepts, answers, other_request_id)
                });
            }
        }
        if accepted.contains(&true) || self.user_state.is_empty() {
            Err(error)
        } else {
            Ok(Reply::Accepted(accepted))
        }
    }

    /// Applies a user's acceptance or rejection of one notification template. Returns the entry for
    /// the consent history.
    ///
    /// A one-time consent has credits, each of which allows one message. With `answers.are_saved`,
    /// the answer is also remembered for later prompts.
    fn apply_answer(
        &mut self,
        template: &Template,
        accepts: bool,
        answers: &Answers,
        request_id: u64,
    ) -> HistoryEntry {
        let id = template.id;
        let item = answers.item.as_deref();
        match (accepts, template.latest.kind) {
            (true, kind) => self.add_credit(id, item, kind, self.step.now),
            (false, _) if answers.are_saved => _ = self.withdraw_consents(id, None, request_id),
            // The empty item selects the consent that has no item.
            (false, ConsentKind::LongTerm) => {
                _ = self.withdraw_consents(id, item.or(Some("")), request_id);
            }
            // Credits from earlier acceptances stay.
            (false, ConsentKind::OneTime) => {}
        }

        // Drop a remembered answer that this one overrides. Any rejection ends a remembered
        // acceptance, or a page would subscribe again without asking. A remembered rejection ends
        // only with a remembered acceptance.
        self.profile
            .saved_answers
            .retain(|&(saved_id, saved_accepts)| {
                saved_id != id || saved_accepts == accepts || (accepts && !answers.are_saved)
            });
        if answers.are_saved && !self.profile.saved_answers.contains(&(id, accepts)) {
            self.profile.saved_answers.push((id, accepts));
        }

        let action = if accepts {
            ConsentAction::Accept
        } else {
            ConsentAction::Reject
        };
        let entry = self.history_entry(action, Some(id), request_id);
        HistoryEntry {
            item: answers.item.clone(),
            is_saved: answers.are_saved,
            origin: answers.origin.clone(),
            ..entry
        }
    }

    /// Fails if the user has made `CHANGES_PER_MINUTE_MAX` changes of consent in the last minute.
    fn check_change_rate(&self) -> Result<(), LedgerError> {
        let is_recent = |entry: &&HistoryEntry| {
            entry.origin == Origin::User && entry.time.abs_diff(self.step.now) < 60_000
        };
        let recent = self
            .user_state
            .decode_history()
            .iter()
            .filter(is_recent)
            .count();
        if recent < CHANGES_PER_MINUTE_MAX {
            Ok(())
        } else {
            Err(LedgerError::RateLimited)
        }
    }

    /// Fails unless the user can consent to each of these notification templates, for `item`.
    /// Notifications must be switched on, and the partition must have memory left. The user must
    /// also stay within the limits on consents, and on credits, each of which allows one message.
    fn check_consent_limits(
        &self,
        templates: impl Iterator<Item = u32>,
        item: Option<&str>,
    ) -> Result<(), LedgerError> {
        // One entry for each template: the consent that the user has already, if any.
        let existing = Vec::from_iter(templates.map(|id| {
            self.profile
                .consents
                .iter()
                .find(|consent| consent.is_for(id, item))
        }));
        if self.profile.is_disabled && !existing.is_empty() {
            return Err(LedgerError::SwitchedOff);
        }

        // With no template to accept, little is stored, so only a new user needs free memory.
        if existing.is_empty() {
            self.check_memory_for_new_user()
        } else {
            self.check_memory()
        }?;
        let new_consents = existing.iter().filter(|consent| consent.is_none()).count();
        let has_max_credits = existing
            .iter()
            .flatten()
            .any(|consent| consent.credits >= Some(CREDITS_MAX));
        let is_over_limit =
            new_consents > 0 && self.profile.consents.len() + new_consents > CONSENTS_MAX;
        if has_max_credits || is_over_limit {
            Err(LedgerError::TooManyConsents)
        } else {
            Ok(())
        }
    }

    /// Adds a credit, which allows one message, to the user's consent to a template and item.
    /// Creates the consent if it is missing. A long-term consent has no credits.
    fn add_credit(&mut self, template: u32, item: Option<&str>, kind: ConsentKind, since: i64) {
        match self
            .profile
            .consents
            .iter_mut()
            .find(|consent| consent.is_for(template, item))
        {
            Some(consent) => consent.credits = consent.credits.map(|credits| credits + 1),
            None => {
                let credits = (kind == ConsentKind::OneTime).then_some(1);
                self.profile.consents.push(Consent {
                    template,
                    item: item.map(str::to_owned),
                    credits,
                    since,
                });
            }
        }
    }

    /// The index of the consent that allows this message: the one to its item, or else the one to
    /// any item.
    pub fn find_consent(&self, message: &Message) -> Result<usize, LedgerError> {
        let find = |item| {
            self.profile
                .consents
                .iter()
                .position(|consent| consent.is_for(message.template, item))
        };
        find(message.item.as_deref())
            .or_else(|| find(None))
            .ok_or(LedgerError::NoConsent)
    }

    /// Spends a credit of the consent at `consent_index` on a message. A one-time consent ends with
    /// its last credit.
    pub fn spend_credit(&mut self, consent_index: usize, message: &mut Message) {
        let consent = &mut self.profile.consents[consent_index];
        message.uses_item_consent = consent.item.is_some();
        consent.credits = consent.credits.map(|credits| credits.saturating_sub(1));
        if consent.credits == Some(0) {
            self.profile.consents.remove(consent_index);
        }
    }

    /// Gives the user back the one-time consent that a notification has used up, because the
    /// message ends without being sent. A long-term consent is not used up, so it needs no refund.
    pub fn refund_credit(&mut self, message: &Message) {
        if self
            .template(message.template)
            .is_ok_and(|template| template.latest.kind == ConsentKind::OneTime)
        {
            // The credit goes back where it came from: the consent to the message's item, or the
            // consent to any item.
            let item = if message.uses_item_consent {
                message.item.as_deref()
            } else {
                None
            };
            self.add_credit(
                message.template,
                item,
                ConsentKind::OneTime,
                message.created,
            );
        }
    }

    /// Withdraws a user's consents to a notification template, and adds that to the consent history
    /// if it changes anything. Returns the counts of cancelled and already sent messages.
    ///
    /// `item` selects the consent to that item, the one without an item if it is empty, or all if
    /// it is `None`.
    pub fn withdraw_and_record(
        &mut self,
        template: u32,
        item: Option<&str>,
        origin: Origin,
        request_id: u64,
    ) -> MessageCounts {
        let mut counts = MessageCounts::default();
        let specific_item = item.filter(|item| !item.is_empty());
        self.record_if_changed(|update| {
            counts = update.withdraw_consents(template, item, request_id);
            // Forget a remembered acceptance, so that a page has to ask again.
            update
                .profile
                .saved_answers
                .retain(|choice| specific_item.is_some() || *choice != (template, true));
            HistoryEntry {
                item: specific_item.map(str::to_owned),
                origin,
                ..update.history_entry(ConsentAction::Withdraw, Some(template), request_id)
            }
        });
        counts
    }

    /// Removes all of a user's consents to a template, after WeChat has reported that it has no
    /// consent of this user. Waiting messages stay, because they also go to the inbox and to other
    /// channels.
    pub fn revoke_for_wechat(&mut self, template: u32, request_id: u64) {
        self.record_if_changed(|update| {
            update
                .profile
                .consents
                .retain(|consent| consent.template != template);
            HistoryEntry {
                origin: Origin::WeChat,
                ..update.history_entry(ConsentAction::Withdraw, Some(template), request_id)
            }
        });
    }

    /// Runs `change`, and adds the entry that it returns to the consent history if it has changed
    /// the user's profile or written a record.
    fn record_if_changed(&mut self, change: impl FnOnce(&mut Self) -> HistoryEntry) {
        let old_profile = self.profile.clone();
        let old_record_count = self.step.records.len();
        let entry = change(self);
        if old_profile != self.profile || old_record_count != self.step.records.len() {
            self.append_history(vec![entry]);
        }
    }

    /// Removes a user's consents to a template, and cancels their waiting messages and deliveries.
    /// Returns the counts of cancelled and already sent messages.
    ///
    /// `item` selects the consent to that item, the one without an item if it is empty, or all if
    /// it is `None`.
    fn withdraw_consents(
        &mut self,
        template: u32,
        item: Option<&str>,
        request_id: u64,
    ) -> MessageCounts {
        let cancellation = Cancellation {
            template,
            item: item.map(str::to_owned),
        };
        let (counts, _) = self.cancel(&cancellation, UnsentReason::Withdrawn(request_id));
        // Remove the consents after the refunds, so that a credit that is refunded to a withdrawn
        // consent goes with it.
        self.profile.consents.retain(|consent| {
            consent.template != template
                || item.is_some_and(|item| consent.item.as_deref().unwrap_or_default() != item)
        });

        // Mark the messages that are already in the inbox, so that no channel retries or resends
        // them.
        let unfinished = self.select_messages(|stored_message| {
            stored_message.template == template
                && stored_message.stage != MessageStage::Unsent
                && stored_message.open_deliveries + stored_message.failed_deliveries > 0
        });

        for (id, mut message) in unfinished
            .into_iter()
            .filter(|(_, message)| cancellation.matches(message))
        {
            if let State::Sent { is_withdrawn, .. } = &mut message.state {
                *is_withdrawn = true;
            }
            for delivery in message
                .deliveries
                .iter_mut()
                .filter(|delivery| matches!(delivery.progress, DeliveryProgress::Waiting(_)))
            {
                delivery.progress = DeliveryProgress::Cancelled;
            }
            self.store_message(id, &message);
        }
        counts
    }

    /// Deletes the answer that the user has saved for later consent prompts about a template.
    pub fn forget_saved_answer(&mut self, template: u32, request_id: u64) -> LedgerResult {
        if let Some(index) = self
            .profile
            .saved_answers
            .iter()
            .position(|&(id, _)| id == template)
        {
            self.check_change_rate()?;
            self.profile.saved_answers.remove(index);
            self.append_history(vec![self.history_entry(
                ConsentAction::Forget,
                Some(template),
                request_id,
            )]);
        }
        Ok(Reply::Done)
    }

    /// Turns all of the user's notifications on or off, and records a change in the consent
    /// history.
    pub fn set_enabled(&mut self, is_on: bool, request_id: u64) -> LedgerResult {
        if self.profile.is_disabled == is_on {
            // No rate limit keeps a user from switching off.
            if is_on {
                self.check_change_rate()
            } else {
                self.check_memory_for_new_user()
            }?;
            self.profile.is_disabled = !is_on;
            self.append_history(vec![self.history_entry(
                if is_on {
                    ConsentAction::SwitchOn
                } else {
                    ConsentAction::SwitchOff
                },
                None,
                request_id,
            )]);
        }
        Ok(Reply::Done)
    }

    /// Builds a consent history entry for an action that the user takes now. It stores the
    /// template's name, which outlasts the template.
    fn history_entry(
        &self,
        action: ConsentAction,
        template: Option<u32>,
        request_id: u64,
    ) -> HistoryEntry {
        let template = template
            .and_then(|id| self.template(id).ok())
            .map(|template| template.name.clone());
        HistoryEntry {
            time: self.step.now,
            request_id,
            action,
            template,
            item: None,
            is_saved: false,
            origin: Origin::User,
        }
    }

    /// Whether the first of `entries`, a tail of the consent history, is the latest acceptance of a
    /// consent that the user still has. Such an entry must be kept as evidence of that consent.
    fn proves_current_consent(&self, entries: &[HistoryEntry]) -> bool {
        let Some((
            first @ HistoryEntry {
                action: ConsentAction::Accept,
                template: Some(name),
                item,
                ..
            },
            later,
        )) = entries.split_first()
        else {
            return false;
        };
        let template = self.step.catalog.template(app_of(&self.user_key), name);
        template.is_some_and(|template| {
            self.profile
                .consents
                .iter()
                .any(|consent| consent.is_for(template.id, item.as_deref()))
        }) && !later.iter().any(|entry| {
            (entry.action, &entry.template, &entry.item) == (first.action, &first.template, item)
        })
    }

    /// Appends entries to the user's consent history, and stores it. Beyond `HISTORY_MAX`, it drops
    /// the oldest entries that are not the evidence of a current consent.
    fn append_history(&mut self, entries: Vec<HistoryEntry>) {
        let mut history = self.user_state.decode_history();
        history.extend(entries);
        while history.len() > HISTORY_MAX {
            history.remove(
                (0..history.len())
                    .find(|index| !self.proves_current_consent(&history[*index..]))
                    // If all entries are evidence, drop the oldest anyway.
                    .unwrap_or(0),
            );
        }
        let bytes = encode(&history);
        self.user_state.history = bytes.as_slice().into();
        self.append_record(RecordKind::History, Some(bytes));
    }
}
