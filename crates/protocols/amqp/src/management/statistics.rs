//! The `message_stats` of the cluster, a virtual host, a queue or an exchange.

use serde_json::{Value as Json, json};

use super::request::Request;
use crate::driver::traffic::{Event, Subject, Totals};

/// The name of a figure, and the events that it adds up.
type Statistic = (&'static str, &'static [Event]);

const DELIVERIES: [Event; 4] =
    [Event::Delivered, Event::DeliveredWithoutAck, Event::Fetched, Event::FetchedWithoutAck];
const OF_QUEUES: [Statistic; 9] = [
    ("publish", &[Event::Published]),
    ("deliver", &[Event::Delivered]),
    ("deliver_no_ack", &[Event::DeliveredWithoutAck]),
    ("get", &[Event::Fetched]),
    ("get_no_ack", &[Event::FetchedWithoutAck]),
    ("get_empty", &[Event::FetchedNothing]),
    ("deliver_get", &DELIVERIES),
    ("redeliver", &[Event::Redelivered]),
    ("ack", &[Event::Acknowledged]),
];
const ONLY_OF_HOSTS: [Statistic; 2] =
    [("confirm", &[Event::Confirmed]), ("return_unroutable", &[Event::Returned])];
const OF_EXCHANGES: [Statistic; 2] =
    [("publish_in", &[Event::Published]), ("publish_out", &[Event::Routed])];

fn put(stats: &mut Json, name: &str, count: u64, rate: f64) {
    stats[name] = json!(count);
    stats[format!("{name}_details")] = json!({ "rate": (rate * 10.0).round() / 10.0 });
}

fn figures<'a>(totals: &Totals, all: impl IntoIterator<Item = &'a Statistic>) -> Json {
    let mut stats = json!({});
    for (name, events) in all {
        let count = events.iter().map(|event| totals.count(*event)).sum();
        let rate = events.iter().map(|event| totals.rate(*event)).sum();
        put(&mut stats, name, count, rate);
    }
    stats
}

/// The figures of one or several virtual hosts.
pub(super) fn of_hosts(totals: &Totals) -> Json {
    let mut stats = figures(totals, OF_QUEUES.iter().chain(&ONLY_OF_HOSTS));
    let dropped = totals.count(Event::Unroutable).saturating_sub(totals.count(Event::Returned));
    let rate = (totals.rate(Event::Unroutable) - totals.rate(Event::Returned)).max(0.0);
    put(&mut stats, "drop_unroutable", dropped, rate);
    stats
}

impl Request {
    /// Gives each entry the `message_stats` of its subject. They stay absent if a node does not answer.
    pub(super) async fn add_statistics(&self, entries: &mut [Json], subjects: &[Subject]) {
        let all = self.agent.routing.totals(subjects).await.unwrap_or_default();
        for ((entry, subject), totals) in entries.iter_mut().zip(subjects).zip(&all) {
            let stats = match subject {
                Subject::Host(_) => of_hosts(totals),
                Subject::Queue(..) => figures(totals, &OF_QUEUES),
                Subject::Exchange(_) => figures(totals, &OF_EXCHANGES),
            };
            add_missing(&mut entry["message_stats"], stats);
        }
    }
}

/// Copies the fields of `more` that `stats` lacks. So the rates that the leaders of queues have measured stay, which include what other
/// protocols write.
pub(super) fn add_missing(stats: &mut Json, more: Json) {
    let Json::Object(more) = more else { return };
    for (name, value) in more {
        if stats[&name].is_null() {
            stats[name] = value;
        }
    }
}
