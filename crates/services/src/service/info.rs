//! Describes a worker to the services API of NATS: `$SRV.PING`, `$SRV.INFO` and `$SRV.STATS`.
//!
//! A worker is one service with one endpoint. Its name is made of the literal tokens of its filter.

use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use subjects::Owned;
use subjects::headers::Block;

use super::reply::{Outcome, answer};
use crate::bus::Bus;
use crate::client::random_name;

pub(crate) struct Listing {
    pub bus: Bus,
    pub filter: String,
    name: String,
    id: String,
    started: jiff::Timestamp,
    figures: Mutex<Figures>,
}

#[derive(Default)]
struct Figures {
    calls: u64,
    errors: u64,
    last_error: String,
    busy: Duration,
}

impl Listing {
    /// Describes a service that starts now. Its name is made of the words in `filter`, joined by hyphens.
    pub(super) fn new(bus: &Bus, filter: &str) -> Listing {
        let words = filter.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let name = format!("{:.128}", Vec::from_iter(words.filter(|it| !it.is_empty())).join("-"));
        Listing {
            bus: bus.clone(),
            filter: filter.to_owned(),
            name: if name.is_empty() { "service".to_owned() } else { name },
            id: random_name(bus.env()),
            started: jiff::Timestamp::from_millisecond(bus.env().clock.wall_ms())
                .unwrap_or_default(),
            figures: Mutex::default(),
        }
    }

    /// The questions to all services, to those of this name, and to this worker.
    pub(super) fn filters(&self) -> [String; 3] {
        let Listing { name, id, .. } = self;
        ["$SRV.*".to_owned(), format!("$SRV.*.{name}"), format!("$SRV.*.{name}.{id}")]
    }

    pub(crate) fn now(&self) -> Duration {
        self.bus.env().clock.monotonic()
    }

    /// Counts a call that has ended.
    pub(crate) fn count(&self, began: Duration, outcome: &Outcome) {
        let mut figures = self.figures.lock();
        figures.calls += 1;
        figures.busy += self.now() - began;
        if let Err(failure) = outcome {
            figures.errors += 1;
            figures.last_error = format!("{}:{:.1000}", failure.code, failure.text);
        }
    }

    pub(super) async fn answer(&self, question: &Owned) {
        if let Some(reply) = question.subject.split('.').nth(1).and_then(|it| self.describe(it)) {
            let outcome = Ok((Block::default(), reply.to_string().into_bytes()));
            answer(&self.bus, &question.reply, outcome, Block::default()).await;
        }
    }

    /// The answer to `$SRV.PING`, `$SRV.INFO` or `$SRV.STATS`. `None` for any other verb.
    fn describe(&self, verb: &str) -> Option<Value> {
        let kind = format!("io.nats.micro.v1.{}_response", verb.to_ascii_lowercase());
        let mut reply = json!({
            "type": kind, "name": self.name, "id": self.id, "version": "0.0.0", "metadata": {},
        });
        let mut endpoint =
            json!({ "name": self.name, "subject": self.filter, "queue_group": self.bus.group() });

        match verb {
            "PING" => return Some(reply),
            "INFO" => {
                reply["description"] = json!("");
                endpoint["metadata"] = json!({});
            }
            "STATS" => {
                let figures = self.figures.lock();
                let busy_ns = u64::try_from(figures.busy.as_nanos()).unwrap_or(u64::MAX);
                reply["started"] = json!(self.started.to_string());
                endpoint["num_requests"] = json!(figures.calls);
                endpoint["num_errors"] = json!(figures.errors);
                endpoint["last_error"] = json!(figures.last_error);
                endpoint["processing_time"] = json!(busy_ns);
                endpoint["average_processing_time"] = json!(busy_ns / figures.calls.max(1));
            }
            _ => return None,
        }

        reply["endpoints"] = json!([endpoint]);
        Some(reply)
    }
}
