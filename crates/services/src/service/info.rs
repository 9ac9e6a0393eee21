//! Describes a worker to the services API of NATS: `$SRV.PING`, `$SRV.INFO` and `$SRV.STATS`.
//!
//! A worker is one service with one endpoint. Its name is made of the literal tokens of its filter.

use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use subjects::OwnedMessage;
use subjects::headers::HeaderBlockBuilder;

use super::reply::{CallOutcome, send_reply};
use crate::bus::Bus;
use crate::client::random_name;

pub(crate) struct ServiceInfo {
    pub bus: Bus,
    pub filter: String,
    name: String,
    id: String,
    started: jiff::Timestamp,
    stats: Mutex<CallStats>,
}

#[derive(Default)]
struct CallStats {
    calls: u64,
    errors: u64,
    last_error: String,
    processing_time: Duration,
}

impl ServiceInfo {
    /// Describes a service that starts now. Its name is made of the words in `filter`, joined by
    /// hyphens.
    pub(super) fn new(bus: &Bus, filter: &str) -> ServiceInfo {
        let words = filter.split(|symbol: char| !symbol.is_ascii_alphanumeric() && symbol != '_');
        let name = format!(
            "{:.128}",
            Vec::from_iter(words.filter(|word| !word.is_empty())).join("-")
        );
        ServiceInfo {
            bus: bus.clone(),
            filter: filter.to_owned(),
            name: if name.is_empty() {
                "service".to_owned()
            } else {
                name
            },
            id: random_name(bus.env()),
            started: jiff::Timestamp::from_millisecond(bus.env().clock.wall_ms())
                .unwrap_or_default(),
            stats: Mutex::default(),
        }
    }

    /// The subjects of discovery requests to all services, to those of this name, and to this
    /// worker.
    pub(super) fn discovery_filters(&self) -> [String; 3] {
        let ServiceInfo { name, id, .. } = self;
        [
            "$SRV.*".to_owned(),
            format!("$SRV.*.{name}"),
            format!("$SRV.*.{name}.{id}"),
        ]
    }

    pub(crate) fn now(&self) -> Duration {
        self.bus.env().clock.monotonic()
    }

    /// Counts a call that has ended.
    pub(crate) fn record_call(&self, started_at: Duration, outcome: &CallOutcome) {
        let mut stats = self.stats.lock();
        stats.calls += 1;
        stats.processing_time += self.now() - started_at;
        if let Err(failure) = outcome {
            stats.errors += 1;
            stats.last_error = format!("{}:{:.1000}", failure.code, failure.text);
        }
    }

    pub(super) async fn reply_to_discovery(&self, request: &OwnedMessage) {
        if let Some(reply) = request
            .subject
            .split('.')
            .nth(1)
            .and_then(|verb| self.describe(verb))
        {
            let outcome = Ok((
                HeaderBlockBuilder::default(),
                reply.to_string().into_bytes(),
            ));
            send_reply(
                &self.bus,
                &request.reply,
                outcome,
                HeaderBlockBuilder::default(),
            )
            .await;
        }
    }

    /// The reply to the NATS service discovery requests `$SRV.PING`, `$SRV.INFO` and `$SRV.STATS`.
    /// `None` for any other verb.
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
                let stats = self.stats.lock();
                let processing_ns =
                    u64::try_from(stats.processing_time.as_nanos()).unwrap_or(u64::MAX);
                reply["started"] = json!(self.started.to_string());
                endpoint["num_requests"] = json!(stats.calls);
                endpoint["num_errors"] = json!(stats.errors);
                endpoint["last_error"] = json!(stats.last_error);
                endpoint["processing_time"] = json!(processing_ns);
                endpoint["average_processing_time"] = json!(processing_ns / stats.calls.max(1));
            }
            _ => return None,
        }

        reply["endpoints"] = json!([endpoint]);
        Some(reply)
    }
}
