//! Chooses a consumer's next message, and records its delivery. Pull and push consumers share this.

use std::sync::Arc;

use serde_json::json;

use super::pull_request::Pull;
use super::round::{Round, Served, Stop};
use super::state::Consumer;
use crate::checkpoint::SequencePair;
use crate::config::consumer::AckPolicy;
use crate::config::limit;
use crate::index::{Indexed, MessageIndex};
use crate::limits::UNACKED_WITHOUT_MEMORY_MAX;
use crate::output::Output;
use crate::time::{NANOS_PER_MS, to_ms};

/// A pull consumer outlasts its `inactive_threshold` by this much, because its reader's next
/// request may be on its way.
const PULL_GRACE_MS: i64 = 100;

/// A message that a consumer would deliver next.
pub(super) struct NextDelivery<'a> {
    message: Indexed<'a>,
    /// The number of the delivery, from 1.
    count: u64,
    reply: String,
}

impl NextDelivery<'_> {
    pub fn subject(&self) -> &str {
        self.message.subject
    }

    /// Its size as clients count it.
    pub fn size(&self) -> usize {
        self.message.facts.size as usize + self.reply.len()
    }
}

impl Consumer {
    /// Delivers what it can, and does what is due.
    pub fn serve(&mut self, round: &mut Round<'_>) -> Served {
        let now = round.now;
        for (sequence, deliveries) in self
            .unacked
            .collect_due(now, limit(self.config.max_deliver))
        {
            let kind = ("MAX_DELIVERIES", "max_deliver");
            round
                .outputs
                .push(self.advisory(kind, sequence, deliveries, json!({}), now));
            if round.resources.lacks_memory() {
                self.unacked.remove(sequence);
            }
            self.move_ack_floor();
        }

        let stop = if self.config.is_push() {
            self.serve_push(round)
        } else {
            self.serve_pulls(round)
        };
        let resume_ms = match stop {
            Stop::RoundFull => return Served::Unfinished,
            Stop::Until(time_ms) => Some(time_ms),
            Stop::Drained | Stop::Blocked => None,
        };

        if self.inactive_at().is_some_and(|time_ms| time_ms <= now.ms) {
            self.drop_abandoned_pulls(round);
            if !self.has_reader() && self.pause_left_ms(now).is_none() {
                return Served::Inactive;
            }
            self.active_ms = now.ms;
        }

        let times = [
            resume_ms,
            self.pause_left_ms(now)
                .map(|left_ms| now.ms.saturating_add(left_ms)),
            self.unacked.next_deadline(),
            self.inactive_at(),
            self.next_heartbeat_ms(),
            self.pulls.iter().filter_map(Pull::next_deadline).min(),
        ];
        Served::Idle(times.into_iter().flatten().min())
    }

    /// When it ends unless it has a reader then.
    fn inactive_at(&self) -> Option<i64> {
        let threshold_ms = to_ms(self.config.inactive_threshold);
        if threshold_ms == 0 || self.push.is_bound {
            return None;
        }
        let end_ms = self.active_ms.saturating_add(threshold_ms);
        if self.config.is_push() {
            return Some(end_ms);
        }
        // The reader may be busy with a message.
        let acks_end_ms = self.unacked.next_deadline().unwrap_or_default();
        Some(end_ms.max(acks_end_ms).saturating_add(PULL_GRACE_MS))
    }

    /// Whether `max_ack_pending` holds its new messages back.
    pub fn is_at_ack_limit(&self) -> bool {
        limit(self.config.max_ack_pending).is_some_and(|max| self.unacked.len() as u64 >= max)
    }

    /// The message whose turn it is. Repetitions come first.
    pub(super) fn next_delivery<'a>(
        &mut self,
        round: &mut Round<'a>,
    ) -> Result<NextDelivery<'a>, Stop> {
        if self.pause_left_ms(round.now).is_some() {
            return Err(Stop::Drained);
        }
        let message = match self.next_repetition(round.index) {
            Some(message) => message,
            None if self.is_at_ack_limit() && self.cursor.pending() > 0 => {
                return Err(Stop::Blocked);
            }
            None if self.unacked.len() >= UNACKED_WITHOUT_MEMORY_MAX
                && self.cursor.pending() > 0
                && round.resources.lacks_memory() =>
            {
                return Err(Stop::denied(round.now));
            }
            None => self.cursor.peek(round.index).ok_or(Stop::Drained)?,
        };

        let earliest_ms = self.pace.earliest_ms(message, round.now);
        if earliest_ms > round.now.ms {
            return Err(Stop::Until(earliest_ms));
        }
        if round.is_full() {
            return Err(Stop::RoundFull);
        }
        if !round.resources.prefetch(&self.name, message.sequence) {
            return Err(Stop::Blocked);
        }

        let count = self.unacked.delivery_count(message.sequence) + 1;
        let reply = format!(
            "$JS.ACK.{}.{}.{count}.{}.{}.{}.{}",
            self.stream_name,
            self.name,
            message.sequence,
            self.consumer_seq + 1,
            message.facts.time_ms.saturating_mul(NANOS_PER_MS),
            self.cursor.pending() - u64::from(count == 1),
        );
        Ok(NextDelivery {
            message,
            count,
            reply,
        })
    }

    fn next_repetition<'a>(&mut self, index: &'a MessageIndex) -> Option<Indexed<'a>> {
        loop {
            let sequence = self.unacked.first_due()?;
            match index.get(sequence) {
                Some(message) => return Some(message),
                // It was removed after the consumer's filters had changed.
                None => _ = self.forget(sequence),
            }
        }
    }

    /// Sends the message of [`Consumer::next_delivery`] to a subject.
    pub(super) fn deliver(
        &mut self,
        delivery: NextDelivery<'_>,
        target: &Arc<str>,
        round: &mut Round<'_>,
    ) {
        let now = round.now;
        let size = delivery.size();
        let NextDelivery {
            message,
            count,
            reply,
        } = delivery;
        if count == 1 {
            self.cursor.advance();
        }
        self.consumer_seq += 1;
        self.last_delivery_ms = Some(now.wall_ms);
        self.is_progress_changed = true;
        self.pace.count_bytes(size, self.config.rate_limit_bps, now);

        if self.config.ack_policy == AckPolicy::None {
            self.move_ack_floor();
            round.settled.push(message.sequence);
        } else {
            let position = SequencePair {
                stream_seq: message.sequence,
                consumer_seq: self.consumer_seq,
            };
            let due_ms = now.ms.saturating_add(self.config.ack_wait_ms(count));
            self.unacked.add_delivery(position, due_ms);
        }

        round.messages += 1;
        round.bytes += size;
        round.outputs.push(Output::Message {
            target: target.clone(),
            sequence: message.sequence,
            subject: message.subject.clone(),
            reply,
            is_headers_only: self.config.headers_only,
        });
    }
}
