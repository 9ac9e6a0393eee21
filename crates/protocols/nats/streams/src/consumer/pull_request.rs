//! A request for messages that waits at its consumer.

use std::sync::Arc;

use super::round::Round;
use crate::output::{Output, Readiness, status};
use crate::time::Now;

#[derive(Debug)]
pub(super) struct Pull {
    pub inbox: Arc<str>,
    pub messages_left: u64,
    pub bytes_left: Option<u64>,
    pub expires_ms: Option<i64>,
    /// The period of its heartbeats, and the time of the next one.
    pub heartbeat: Option<(i64, i64)>,
    /// Whether it ends as soon as the consumer has no message.
    pub ends_when_drained: bool,
    pub is_no_wait: bool,
    /// The last round that has looked at its inbox, and what that has found.
    pub readiness: (u64, Readiness),
}

impl Pull {
    pub fn next_deadline(&self) -> Option<i64> {
        let heartbeat_ms = self.heartbeat.map(|(_, due_ms)| due_ms);
        self.expires_ms.into_iter().chain(heartbeat_ms).min()
    }

    pub fn readiness(&mut self, round: &Round<'_>) -> Readiness {
        if self.readiness.0 != round.number {
            self.readiness = (round.number, round.audience.of_inbox(&self.inbox));
        }
        self.readiness.1
    }

    pub fn postpone_heartbeat(&mut self, now: Now) {
        if let Some((period_ms, due_ms)) = &mut self.heartbeat {
            *due_ms = now.ms.saturating_add(*period_ms);
        }
    }

    /// The status that ends it, with what it has not used.
    pub fn end(&self, line: &str) -> Output {
        let headers = status(
            line,
            &[
                ("Nats-Pending-Messages", &self.messages_left),
                ("Nats-Pending-Bytes", &self.bytes_left.unwrap_or(0)),
            ],
        );
        Output::status(&self.inbox, headers)
    }
}
