//! The attempts of channels. Each is recorded before it begins, so a later leader knows that it may
//! have happened.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::ledger::{Ledger, LedgerResult, StepContext};
use crate::limits::{LOG_MAX, RESEND_MS, STEP_SLOTS_MAX};
use crate::request::{AttemptOptions, AttemptReport, DeliveryAttempt, LedgerError, Reply, Verdict};
use crate::stored::{Delivery, DeliveryProgress, MessageId, UnsentReason};
use crate::user_update::UserUpdate;

const OUTCOME_LOST: &str = "The outcome is lost: the node stopped, or lost its partition.";

impl Delivery {
    fn log_attempt(&mut self, now: i64, result: String) {
        self.log
            .drain(..(self.log.len() + 1).saturating_sub(LOG_MAX));
        self.log.push((now, result));
    }

    /// Counts a running attempt to deliver a notification as failed, because its outcome was never
    /// reported. The delivery is due again at once. If it must not be repeated, it ends as unknown
    /// instead.
    fn mark_attempt_lost(&mut self, now: i64) {
        if let DeliveryProgress::Trying {
            is_at_most_once, ..
        } = self.progress
        {
            self.log_attempt(now, OUTCOME_LOST.to_owned());
            self.failures += 1;
            self.progress = if is_at_most_once {
                DeliveryProgress::Unknown
            } else {
                DeliveryProgress::Waiting(now)
            };
        }
    }

    pub(crate) fn expire(&mut self, now: i64) {
        self.mark_attempt_lost(now);
        if self.progress.due_ms().is_some() {
            self.progress = DeliveryProgress::Expired;
        }
    }
}

impl Ledger {
    /// Records the start of up to `options.count` due delivery attempts through one channel, such
    /// as a webhook, and returns them for the sender to make. They are recorded first, so that a
    /// later leader knows that they may have happened.
    pub(crate) fn begin_attempts(
        &mut self,
        step: &mut StepContext<'_>,
        options: &AttemptOptions,
    ) -> Vec<DeliveryAttempt> {
        let mut attempts = Vec::new();
        let mut busy_users = BTreeSet::new();
        let mut after = Bound::Unbounded;
        while attempts.len() < options.count && !step.is_exhausted() {
            let due = self
                .delivery_queues
                .get(&options.channel)
                .into_iter()
                .flat_map(|queue| queue.range((after.clone(), Bound::Unbounded)));
            let mut due = due
                .take_while(|(due_ms, ..)| *due_ms <= step.now)
                .take(STEP_SLOTS_MAX);
            let Some(entry) = due.find(|(_, key, _)| !busy_users.contains(key)).cloned() else {
                break;
            };
            let (_, key, id) = &entry;
            self.update_user(step, key, |update| {
                // An at-most-once channel runs one attempt at a time for each user.
                if options.is_at_most_once && update.has_running_attempt(&options.channel) {
                    busy_users.insert(key.clone());
                } else {
                    attempts.extend(update.begin_attempt(*id, options));
                }
            });
            after = Bound::Excluded(entry);
        }
        attempts
    }
}

impl UserUpdate<'_, '_> {
    /// Whether an attempt to deliver one of this user's notifications through `channel` is under
    /// way, and its lease has not ended.
    fn has_running_attempt(&self, channel: &str) -> bool {
        let is_running = |delivery: &Delivery| {
            delivery.channel == channel
                && delivery.progress.attempt_deadline() > Some(self.step.now)
        };
        self.user_state.messages.iter().any(|stored_message| {
            stored_message.has_running_attempt
                && stored_message.decode().deliveries.iter().any(is_running)
        })
    }

    /// Records the start of an attempt for a message's due delivery, and returns the attempt.
    ///
    /// Returns `None` if the delivery is not due, or ends instead: as cancelled, expired, failed or
    /// unknown.
    fn begin_attempt(
        &mut self,
        id: MessageId,
        options: &AttemptOptions,
    ) -> Option<DeliveryAttempt> {
        let mut message = self.message(id)?;
        let now = self.step.now;
        let is_blocked = self.blocking_reason(&message).is_some();
        let has_expired = now >= message.expires;
        let is_due = |delivery: &&mut Delivery| {
            delivery.channel == options.channel
                && delivery
                    .progress
                    .due_ms()
                    .is_some_and(|due_ms| due_ms <= now)
        };
        let delivery = message.deliveries.iter_mut().find(is_due)?;
        // If an attempt is still recorded as running, its lease has ended.
        delivery.mark_attempt_lost(now);
        delivery.progress = match delivery.progress {
            DeliveryProgress::Unknown => DeliveryProgress::Unknown,
            _ if is_blocked => DeliveryProgress::Cancelled,
            _ if has_expired => DeliveryProgress::Expired,
            // A lost attempt gets one more, even if it was the last: it may never have begun.
            _ if delivery.failures as usize > options.retries + 1 => DeliveryProgress::Failed,
            _ => DeliveryProgress::Trying {
                until: now.saturating_add(options.lease_ms),
                is_at_most_once: options.is_at_most_once,
            },
        };

        let begins = delivery.progress.due_ms().is_some();
        if begins {
            delivery.attempts += 1;
            delivery.ticket = options.ticket;
        }

        self.store_message(id, &message);
        let contact = (self.profile.email.clone(), self.profile.openid.clone());
        begins.then(|| DeliveryAttempt {
            app: self.app_id(),
            key: self.user_key.to_string(),
            contact,
            id,
            message,
        })
    }

    /// Records the outcome of an attempt to deliver a notification, and schedules a retry if one
    /// follows.
    ///
    /// The `ticket` is a random number that identifies the attempt. A report is ignored if it comes
    /// twice, or after a later attempt has begun.
    pub fn record_attempt_result(
        &mut self,
        AttemptReport {
            id,
            channel,
            ticket,
            verdict,
            result,
        }: AttemptReport,
        request_id: u64,
    ) -> Reply {
        let Some(mut message) = self.message(id) else {
            return Reply::Done;
        };
        let now = self.step.now;
        let is_withdrawn = matches!(
            self.blocking_reason(&message),
            Some(UnsentReason::Withdrawn(_))
        );
        let is_awaited = |delivery: &&mut Delivery| match delivery.progress {
            _ if delivery.channel != channel || delivery.ticket != ticket => false,
            // An attempt that counted as lost may still report late.
            DeliveryProgress::Trying { .. } | DeliveryProgress::Unknown => true,
            // Otherwise a late report counts only if it is a success.
            _ => verdict == Verdict::Delivered,
        };
        let Some(delivery) = message.deliveries.iter_mut().find(is_awaited) else {
            return Reply::Done;
        };

        // No attempt has the ticket 0, so a duplicate of this report will not match.
        delivery.ticket = 0;
        if delivery.progress == DeliveryProgress::Unknown {
            // The attempt was counted as a failure when it was presumed lost.
            delivery.failures = delivery.failures.saturating_sub(1);
        }
        if verdict == Verdict::Untried {
            delivery.attempts = delivery.attempts.saturating_sub(1);
        } else {
            delivery.log_attempt(now, result);
            delivery.failures += u32::from(verdict != Verdict::Delivered);
        }

        delivery.progress = match verdict {
            Verdict::Delivered => DeliveryProgress::Delivered,
            Verdict::Retry(_) | Verdict::Untried if is_withdrawn => DeliveryProgress::Cancelled,
            Verdict::Retry(pause) => DeliveryProgress::Waiting(now.saturating_add(pause)),
            Verdict::Untried => DeliveryProgress::Waiting(now),
            Verdict::Failed | Verdict::NoConsent => DeliveryProgress::Failed,
            Verdict::Unknown => DeliveryProgress::Unknown,
        };
        self.store_message(id, &message);
        // WeChat knows of no consent of this user, so ours are void too.
        if verdict == Verdict::NoConsent {
            self.revoke_for_wechat(message.template, request_id);
        }
        Reply::Done
    }

    /// Reopens a message's delivery through `channel` after it has failed, expired or ended as
    /// unknown, and extends the message's expiry.
    pub fn resend(&mut self, id: MessageId, channel: &str) -> LedgerResult {
        let mut message = self.message(id).ok_or(LedgerError::NoMessage)?;
        let now = self.step.now;
        match self.blocking_reason(&message) {
            Some(UnsentReason::SwitchedOff) => return Err(LedgerError::SwitchedOff),
            Some(UnsentReason::Banned) => return Err(LedgerError::Banned),
            Some(_) => return Err(LedgerError::NoConsent),
            None => {}
        }

        let delivery = message
            .deliveries
            .iter_mut()
            .find(|delivery| delivery.channel == channel && delivery.progress.is_given_up());
        let delivery = delivery.ok_or(LedgerError::NoFailedDelivery)?;
        delivery.progress = DeliveryProgress::Waiting(now);
        delivery.failures = 0;
        message.expires = message
            .expires
            .max(now + self.step.clock_skew_ms + RESEND_MS);
        self.store_message(id, &message);
        // `false`: the message is not new.
        Ok(Reply::Message(id, Box::new(message), false))
    }
}
