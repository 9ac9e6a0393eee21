//! What a reader answers to a delivery. Any connection may answer, also after `ack_wait`.

use serde::Deserialize;
use serde_json::{Value, json};

use super::state::Consumer;
use crate::config::consumer::AckPolicy;
use crate::output::Output;
use crate::sequence::Sequence;
use crate::time::{Now, format_time, parse_duration_ms, to_ms};

/// The payload of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgement<'a> {
    /// The message is done.
    Accept,
    /// The message is done, and this is a pull request.
    AcceptAndPull(&'a [u8]),
    /// Deliver it again after so many milliseconds.
    Release(i64),
    /// The work on it goes on.
    Renew,
    /// Never deliver it again, for this reason.
    Terminate(&'a [u8]),
}

impl Acknowledgement<'_> {
    /// `None` if the payload means nothing.
    pub fn parse(payload: &[u8]) -> Option<Acknowledgement<'_>> {
        match payload {
            b"" | b"+ACK" | b"+OK" => Some(Acknowledgement::Accept),
            b"+WPI" => Some(Acknowledgement::Renew),
            [b'+', b'N', b'X', b'T', request @ ..] => Some(Acknowledgement::AcceptAndPull(request)),
            [b'-', b'N', b'A', b'K', delay @ ..] => {
                Some(Acknowledgement::Release(parse_delay_ms(delay).unwrap_or(0)))
            }
            [b'+', b'T', b'E', b'R', b'M', reason @ ..] => {
                Some(Acknowledgement::Terminate(reason.trim_ascii()))
            }
            _ => None,
        }
    }
}

/// A delay is JSON with nanoseconds, or a duration as Go writes it.
fn parse_delay_ms(text: &[u8]) -> Option<i64> {
    #[derive(Deserialize)]
    struct Options {
        delay: i64,
    }

    match serde_json::from_slice(text) {
        Ok(Options { delay }) => Some(to_ms(delay)),
        Err(_) => parse_duration_ms(str::from_utf8(text).ok()?.trim()),
    }
}

impl Consumer {
    /// Whether it has delivered a message, as far as this leader knows.
    pub fn has_delivered(&self, sequence: Sequence) -> bool {
        (1..self.cursor.next()).contains(&sequence)
    }

    /// Applies an acknowledgement, and returns the messages that it settles.
    pub fn acknowledge(
        &mut self,
        sequence: Sequence,
        acknowledgement: Acknowledgement<'_>,
        outputs: &mut Vec<Output>,
        now: Now,
    ) -> Vec<Sequence> {
        self.active_ms = now.ms;
        let deliveries = self.unacked.delivery_count(sequence);
        let delay_ms = match acknowledgement {
            Acknowledgement::Release(delay_ms) => delay_ms,
            Acknowledgement::Renew => self.config.ack_wait_ms(deliveries),
            Acknowledgement::Terminate(reason) if self.unacked.contains(sequence) => {
                let details = json!({"reason": String::from_utf8_lossy(reason)});
                let kind = ("MSG_TERMINATED", "terminated");
                outputs.push(self.advisory(kind, sequence, deliveries, details, now));
                return self.settle(sequence, now);
            }
            _ => return self.settle(sequence, now),
        };

        self.unacked
            .reschedule(sequence, now.ms.saturating_add(delay_ms));
        self.is_progress_changed = true;
        Vec::new()
    }

    fn settle(&mut self, sequence: Sequence, now: Now) -> Vec<Sequence> {
        self.last_ack_ms = Some(now.wall_ms);
        let mut settled = match self.config.ack_policy {
            AckPolicy::All => self.unacked.up_to(sequence),
            AckPolicy::Explicit | AckPolicy::None => vec![sequence],
        };
        settled.retain(|sequence| self.forget(*sequence));
        settled
    }

    /// Builds the advisory about a message that is not delivered again. `kind` has its name in the
    /// subject and in the type, and `body` its further fields.
    pub(super) fn advisory(
        &self,
        kind: (&str, &str),
        sequence: Sequence,
        deliveries: u64,
        mut body: Value,
        now: Now,
    ) -> Output {
        let (token, type_name) = kind;
        let Consumer {
            stream_name, name, ..
        } = self;
        body["type"] = format!("io.nats.jetstream.advisory.v1.{type_name}").into();
        body["id"] = format!("{stream_name}-{name}-{sequence}-{}", now.wall_ms).into();
        body["timestamp"] = format_time(now.wall_ms).into();
        body["stream"] = (**stream_name).into();
        body["consumer"] = (**name).into();
        body["stream_seq"] = sequence.into();
        body["deliveries"] = deliveries.into();
        let subject = format!("$JS.EVENT.ADVISORY.CONSUMER.{token}.{stream_name}.{name}");
        Output::Advisory(subject, body.to_string())
    }
}
