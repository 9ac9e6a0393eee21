//! The waiting requests of a pull consumer. They take turns, one message at a time.
//!
//! Clients compare the texts of the statuses, so these are nats-server's.

use serde::Deserialize;

use super::pull_request::Pull;
use super::round::{Round, Stop};
use super::state::Consumer;
use crate::config::limit;
use crate::json;
use crate::limits::{WAITING_MAX, WAITING_WITHOUT_MEMORY_MAX};
use crate::output::{Output, Readiness, status};
use crate::time::{NANOS_PER_MS, Now, to_ms};

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PullRequest {
    batch: i64,
    max_bytes: i64,
    expires: i64,
    idle_heartbeat: i64,
    no_wait: bool,
}

impl Consumer {
    /// Queues a request for messages. The error is the status line that refuses it.
    pub fn add_pull(&mut self, inbox: &str, body: &[u8], now: Now) -> Result<(), String> {
        let request = self.check_pull(body)?;
        let period_ms = to_ms(request.idle_heartbeat);
        self.active_ms = now.ms;
        self.inbox_bytes_max = self.inbox_bytes_max.max(inbox.len());
        self.pulls.push_back(Pull {
            inbox: inbox.into(),
            messages_left: limit(request.batch).unwrap_or(1),
            bytes_left: limit(request.max_bytes),
            expires_ms: (request.expires > 0)
                .then(|| now.ms.saturating_add(to_ms(request.expires))),
            heartbeat: (period_ms > 0).then(|| (period_ms, now.ms.saturating_add(period_ms))),
            ends_when_drained: request.no_wait && request.expires <= 0,
            is_no_wait: request.no_wait,
            readiness: (0, Readiness::Ready),
        });
        Ok(())
    }

    fn check_pull(&self, body: &[u8]) -> Result<PullRequest, String> {
        let request = match serde_json::from_slice(body) {
            Ok(batch) => PullRequest {
                batch,
                ..PullRequest::default()
            },
            Err(_) => json::parse(body).map_err(|error| format!("400 Bad Request - {error}"))?,
        };

        let config = &self.config;
        let exceeds = |value: i64, max: i64| max > 0 && value > max;
        Err(if config.is_push() {
            "409 Consumer is push based".to_owned()
        } else if request.idle_heartbeat > 0 && request.idle_heartbeat > request.expires / 2 {
            "400 Bad Request - heartbeat value too large".to_owned()
        } else if exceeds(request.batch, config.max_batch) {
            format!("409 Exceeded MaxRequestBatch of {}", config.max_batch)
        } else if exceeds(request.expires, config.max_expires) {
            let max_ms = config.max_expires / NANOS_PER_MS;
            match max_ms % 1_000 {
                0 => format!("409 Exceeded MaxRequestExpires of {}s", max_ms / 1_000),
                _ => format!("409 Exceeded MaxRequestExpires of {max_ms}ms"),
            }
        } else if exceeds(request.max_bytes, config.max_bytes) {
            format!("409 Exceeded MaxRequestMaxBytes of {}", config.max_bytes)
        } else if self.pulls.len() >= WAITING_MAX {
            "409 Exceeded MaxWaiting".to_owned()
        } else {
            return Ok(request);
        })
    }

    pub(super) fn serve_pulls(&mut self, round: &mut Round<'_>) -> Stop {
        let had_pulls = !self.pulls.is_empty();
        self.drop_abandoned_if_crowded(round);
        let stop = self.deliver_to_pulls(round);
        if stop != Stop::RoundFull {
            self.end_due_pulls(stop, round);
        }
        if had_pulls && self.pulls.is_empty() {
            self.active_ms = round.now.ms;
        }
        stop
    }

    fn deliver_to_pulls(&mut self, round: &mut Round<'_>) -> Stop {
        // The requests in a row that were passed over.
        let mut lagging_count = 0;
        while lagging_count < self.pulls.len() {
            let delivery = match self.next_delivery(round) {
                Ok(delivery) => delivery,
                Err(stop) => return stop,
            };
            let Some(mut pull) = self.pulls.pop_front() else {
                break;
            };
            let size = delivery.size() as u64;
            match pull.readiness(round) {
                Readiness::Absent => {}
                _ if pull.expires_ms.is_some_and(|end_ms| end_ms < round.now.ms) => {
                    round.outputs.push(pull.end("408 Request Timeout"));
                }
                Readiness::Lagging => {
                    lagging_count += 1;
                    self.pulls.push_back(pull);
                }
                Readiness::Ready if pull.bytes_left.is_some_and(|left| size > left) => {
                    round
                        .outputs
                        .push(pull.end("409 Message Size Exceeds MaxBytes"));
                }
                Readiness::Ready => {
                    lagging_count = 0;
                    self.deliver(delivery, &pull.inbox, round);
                    self.requeue_after_delivery(pull, size, round);
                }
            }
        }

        if self.pulls.is_empty() {
            Stop::Blocked
        } else {
            Stop::lagging(round.now)
        }
    }

    fn requeue_after_delivery(&mut self, mut pull: Pull, size: u64, round: &mut Round<'_>) {
        pull.messages_left -= 1;
        pull.bytes_left = pull.bytes_left.map(|left| left - size);
        pull.ends_when_drained = pull.is_no_wait;
        pull.postpone_heartbeat(round.now);
        match (pull.messages_left, pull.bytes_left) {
            (0, None) | (_, Some(0)) => {}
            (0, Some(_)) => round.outputs.push(pull.end("409 Batch Completed")),
            _ => self.pulls.push_back(pull),
        }
    }

    /// Ends the requests that must not wait any longer, and sends heartbeats to the others.
    fn end_due_pulls(&mut self, stop: Stop, round: &mut Round<'_>) {
        let now = round.now;
        let mut waiting_max = usize::try_from(self.config.max_waiting).unwrap_or(usize::MAX);
        if self.pulls.len() > WAITING_WITHOUT_MEMORY_MAX && round.resources.lacks_memory() {
            waiting_max = waiting_max.min(WAITING_WITHOUT_MEMORY_MAX);
        }
        let mut waiting_count = 0;
        for mut pull in std::mem::take(&mut self.pulls) {
            if pull.expires_ms.is_some_and(|end_ms| end_ms <= now.ms) {
                round.outputs.push(pull.end("408 Request Timeout"));
            } else if pull.ends_when_drained && stop == Stop::Drained {
                round
                    .outputs
                    .push(Output::status(&pull.inbox, status("404 No Messages", &[])));
            } else if waiting_count >= waiting_max {
                // A client with heartbeats would ask again at once. It misses them instead.
                if pull.heartbeat.is_none() {
                    let headers = status("409 Exceeded MaxWaiting", &[]);
                    round.outputs.push(Output::status(&pull.inbox, headers));
                }
            } else {
                if pull.heartbeat.is_some_and(|(_, due_ms)| due_ms <= now.ms) {
                    if pull.readiness(round) == Readiness::Absent {
                        continue;
                    }
                    round.outputs.push(self.heartbeat(&pull.inbox));
                    pull.postpone_heartbeat(now);
                }
                waiting_count += 1;
                self.pulls.push_back(pull);
            }
        }
    }

    fn drop_abandoned_if_crowded(&mut self, round: &Round<'_>) {
        if limit(self.config.max_waiting).is_some_and(|max| self.pulls.len() as u64 > max) {
            self.drop_abandoned_pulls(round);
        }
    }

    /// Drops the requests whose inbox has no subscriber.
    pub(super) fn drop_abandoned_pulls(&mut self, round: &Round<'_>) {
        self.pulls
            .retain_mut(|pull| pull.readiness(round) != Readiness::Absent);
    }
}
