//! A push consumer sends to its subject while that has a subscriber.

use std::fmt::Display;
use std::sync::Arc;

use super::push_target::Push;
use super::round::{Round, Stop};
use super::state::Consumer;
use crate::limits::FLOW_WINDOW_BYTES;
use crate::output::{Audience, Output, Readiness, status};
use crate::time::to_ms;

impl Consumer {
    pub(super) fn readiness_of_target(&self, audience: &dyn Audience) -> Readiness {
        audience.of_deliver_subject(&self.push.target, &self.config.deliver_group)
    }

    pub(super) fn serve_push(&mut self, round: &mut Round<'_>) -> Stop {
        let now = round.now;
        let readiness = self.readiness_of_target(round.audience);
        let is_bound = readiness != Readiness::Absent;
        if is_bound != self.push.is_bound {
            self.push = Push {
                is_bound,
                ..Push::new(&self.config, now)
            };
            self.active_ms = now.ms;
        }

        let stop = match readiness {
            Readiness::Absent => Stop::Blocked,
            Readiness::Lagging => Stop::lagging(now),
            Readiness::Ready => self.deliver_to_target(round),
        };
        if self
            .next_heartbeat_ms()
            .is_some_and(|due_ms| due_ms <= now.ms)
        {
            round.outputs.push(self.heartbeat(&self.push.target));
            self.push.last_sent_ms = now.ms;
        }
        stop
    }

    fn deliver_to_target(&mut self, round: &mut Round<'_>) -> Stop {
        let target = self.push.target.clone();
        let audience = round.audience;
        let may_send = audience.may_send(&self.creator, &target);
        loop {
            if self.push.flow_request.is_none()
                && self.push.unconfirmed_bytes > FLOW_WINDOW_BYTES / 2
            {
                self.push.flow_request = Some((self.consumer_seq, self.push.unconfirmed_bytes));
                round.outputs.push(Output::Status {
                    target: target.clone(),
                    reply: self.flow_subject(self.consumer_seq),
                    headers: status("100 FlowControl Request", &[]),
                });
            }
            if self.push.unconfirmed_bytes > FLOW_WINDOW_BYTES {
                return Stop::Blocked;
            }

            let delivery = match self.next_delivery(round) {
                Ok(delivery) => delivery,
                Err(stop) => return stop,
            };
            if !may_send || !audience.may_receive(&target, &self.stream_name, delivery.subject()) {
                return Stop::denied(round.now);
            }
            if self.config.flow_control {
                self.push.unconfirmed_bytes += delivery.size();
            }
            self.push.last_sent_ms = round.now.ms;
            self.deliver(delivery, &target, round);
        }
    }

    /// The subscriber has read everything before the request of flow control with this number.
    pub fn continue_flow(&mut self, number: u64) {
        if let Some((_, bytes)) = self.push.flow_request.take_if(|(open, _)| *open == number) {
            self.push.unconfirmed_bytes -= bytes;
        }
    }

    fn flow_subject(&self, number: u64) -> String {
        format!("$JS.FC.{}.{}.{number}", self.stream_name, self.name)
    }

    pub(super) fn next_heartbeat_ms(&self) -> Option<i64> {
        let period_ms = to_ms(self.config.idle_heartbeat);
        (self.push.is_bound && period_ms > 0)
            .then(|| self.push.last_sent_ms.saturating_add(period_ms))
    }

    /// A heartbeat says how far the consumer has got, and repeats an open request of flow control.
    pub(super) fn heartbeat(&self, target: &Arc<str>) -> Output {
        let delivered = self.delivered();
        let stalled = self
            .push
            .flow_request
            .map(|(number, _)| self.flow_subject(number));
        let mut headers: Vec<(&str, &dyn Display)> = vec![
            ("Nats-Last-Consumer", &delivered.consumer_seq),
            ("Nats-Last-Stream", &delivered.stream_seq),
        ];
        if let Some(subject) = &stalled {
            headers.push(("Nats-Consumer-Stalled", subject));
        }
        Output::status(target, status("100 Idle Heartbeat", &headers))
    }
}
