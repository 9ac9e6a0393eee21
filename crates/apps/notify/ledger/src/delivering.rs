//! The attempts of channels. Each is recorded before it begins, so a later leader knows that it may have happened.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::ledger::{Ledger, Outcome, Turn};
use crate::limits::{LOG_MAX, RESEND_MS, STEP_SLOTS_MAX};
use crate::request::{AttemptOptions, DeliveryAttempt, Refusal, Reply, Report, Verdict};
use crate::stored::{Delivery, Ending, Id, Progress};
use crate::visit::Visit;

const LOST: &str = "The outcome is lost: the node stopped, or lost its partition.";

impl Delivery {
    fn note(&mut self, now: i64, result: String) {
        self.log.drain(..(self.log.len() + 1).saturating_sub(LOG_MAX));
        self.log.push((now, result));
    }

    /// Counts a running attempt as failed, because its outcome is lost. The delivery is due again at once, unless it must not be
    /// repeated.
    fn lose(&mut self, now: i64) {
        if let Progress::Trying { is_once, .. } = self.progress {
            self.note(now, LOST.to_owned());
            self.failures += 1;
            self.progress = if is_once { Progress::Unknown } else { Progress::Waiting(now) };
        }
    }

    pub(crate) fn expire(&mut self, now: i64) {
        self.lose(now);
        if self.progress.next().is_some() {
            self.progress = Progress::Expired;
        }
    }
}

impl Ledger {
    /// Records the start of up to `options.count` due attempts of a channel, and returns them for the sender to make.
    pub(crate) fn begin_attempts(
        &mut self,
        turn: &mut Turn<'_>,
        options: &AttemptOptions,
    ) -> Vec<DeliveryAttempt> {
        let mut attempts = Vec::new();
        let mut busy = BTreeSet::new();
        let mut after = Bound::Unbounded;
        while attempts.len() < options.count && !turn.is_spent() {
            let due = self
                .queues
                .get(&options.channel)
                .into_iter()
                .flat_map(|it| it.range((after.clone(), Bound::Unbounded)));
            let mut due = due.take_while(|it| it.0 <= turn.now).take(STEP_SLOTS_MAX);
            let Some(entry) = due.find(|it| !busy.contains(&it.1)).cloned() else { break };
            let (_, key, id) = &entry;
            self.visit(turn, key, |visit| {
                if options.is_once && visit.is_trying(&options.channel) {
                    busy.insert(key.clone());
                } else {
                    attempts.extend(visit.begin_attempt(*id, options));
                }
            });
            after = Bound::Excluded(entry);
        }
        attempts
    }
}

impl Visit<'_, '_> {
    fn is_trying(&self, channel: &str) -> bool {
        let runs = |it: &Delivery| {
            it.channel == channel && it.progress.attempt_end() > Some(self.turn.now)
        };
        self.account.slots.iter().any(|it| it.is_trying && it.message().deliveries.iter().any(runs))
    }

    /// Records the start of an attempt for a message's due delivery, and returns the attempt.
    ///
    /// Returns `None` if the delivery is not due, or ends instead: as cancelled, expired, failed or unknown.
    fn begin_attempt(&mut self, id: Id, options: &AttemptOptions) -> Option<DeliveryAttempt> {
        let mut message = self.message(id)?;
        let now = self.turn.now;
        let is_barred = self.obstacle(&message).is_some();
        let has_expired = now >= message.expires;
        let is_due = |it: &&mut Delivery| {
            it.channel == options.channel && it.progress.next().is_some_and(|it| it <= now)
        };
        let delivery = message.deliveries.iter_mut().find(is_due)?;
        delivery.lose(now);
        delivery.progress = match delivery.progress {
            Progress::Unknown => Progress::Unknown,
            _ if is_barred => Progress::Cancelled,
            _ if has_expired => Progress::Expired,
            // A lost attempt gets one more, even if it was the last: it may never have begun.
            _ if delivery.failures as usize > options.retries + 1 => Progress::Failed,
            _ => Progress::Trying {
                until: now.saturating_add(options.lease_ms),
                is_once: options.is_once,
            },
        };

        let begins = delivery.progress.next().is_some();
        if begins {
            delivery.attempts += 1;
            delivery.ticket = options.ticket;
        }

        self.put(id, &message);
        let contact = (self.head.email.clone(), self.head.openid.clone());
        begins.then(|| DeliveryAttempt {
            app: self.app(),
            key: self.key.to_string(),
            contact,
            id,
            message,
        })
    }

    /// Records the outcome of an attempt. It ignores a report that comes twice, or after a later attempt has begun.
    pub fn report(
        &mut self,
        Report { id, channel, ticket, verdict, result }: Report,
        number: u64,
    ) -> Reply {
        let Some(mut message) = self.message(id) else { return Reply::Done };
        let now = self.turn.now;
        let is_withdrawn = matches!(self.obstacle(&message), Some(Ending::Withdrawn(_)));
        let is_awaited = |it: &&mut Delivery| match it.progress {
            _ if it.channel != channel || it.ticket != ticket => false,
            // An attempt that counted as lost may still report late.
            Progress::Trying { .. } | Progress::Unknown => true,
            _ => verdict == Verdict::Delivered,
        };
        let Some(delivery) = message.deliveries.iter_mut().find(is_awaited) else {
            return Reply::Done;
        };

        delivery.ticket = 0;
        delivery.failures -=
            u32::from(delivery.progress == Progress::Unknown).min(delivery.failures);
        if verdict == Verdict::Untried {
            delivery.attempts = delivery.attempts.saturating_sub(1);
        } else {
            delivery.note(now, result);
            delivery.failures += u32::from(verdict != Verdict::Delivered);
        }

        delivery.progress = match verdict {
            Verdict::Delivered => Progress::Delivered,
            Verdict::Retry(_) | Verdict::Untried if is_withdrawn => Progress::Cancelled,
            Verdict::Retry(pause) => Progress::Waiting(now.saturating_add(pause)),
            Verdict::Untried => Progress::Waiting(now),
            Verdict::Failed | Verdict::NoConsent => Progress::Failed,
            Verdict::Unknown => Progress::Unknown,
        };
        self.put(id, &message);
        if verdict == Verdict::NoConsent {
            self.void_consents(message.template, number);
        }
        Reply::Done
    }

    /// Reopens a message's delivery through `channel` after it has failed, expired or ended as unknown, and extends the message's
    /// expiry.
    pub fn resend(&mut self, id: Id, channel: &str) -> Outcome {
        let mut message = self.message(id).ok_or(Refusal::NoMessage)?;
        let now = self.turn.now;
        match self.obstacle(&message) {
            Some(Ending::SwitchedOff) => return Err(Refusal::SwitchedOff),
            Some(Ending::Banned) => return Err(Refusal::Banned),
            Some(_) => return Err(Refusal::NoConsent),
            None => {}
        }

        let delivery = message
            .deliveries
            .iter_mut()
            .find(|it| it.channel == channel && it.progress.is_given_up());
        let delivery = delivery.ok_or(Refusal::NotGivenUp)?;
        delivery.progress = Progress::Waiting(now);
        delivery.failures = 0;
        message.expires = message.expires.max(now + self.turn.doubt_ms + RESEND_MS);
        self.put(id, &message);
        Ok(Reply::Message(id, Box::new(message), false))
    }
}
