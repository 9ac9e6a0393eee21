//! The `message_stats` of the cluster, a virtual host, a queue or an exchange.

use serde_json::{Value as Json, json};

use super::request::ManagementRequest;
use crate::driver::traffic::{MessageEvent, MessageStats, StatsSubject};

/// The name of a statistic, and the events that it adds up.
type Statistic = (&'static str, &'static [MessageEvent]);

const DELIVERY_EVENTS: [MessageEvent; 4] = [
    MessageEvent::Delivered,
    MessageEvent::DeliveredWithoutAck,
    MessageEvent::Fetched,
    MessageEvent::FetchedWithoutAck,
];
const QUEUE_STATISTICS: [Statistic; 9] = [
    ("publish", &[MessageEvent::Published]),
    ("deliver", &[MessageEvent::Delivered]),
    ("deliver_no_ack", &[MessageEvent::DeliveredWithoutAck]),
    ("get", &[MessageEvent::Fetched]),
    ("get_no_ack", &[MessageEvent::FetchedWithoutAck]),
    ("get_empty", &[MessageEvent::FetchedNothing]),
    ("deliver_get", &DELIVERY_EVENTS),
    ("redeliver", &[MessageEvent::Redelivered]),
    ("ack", &[MessageEvent::Acknowledged]),
];
const VHOST_ONLY_STATISTICS: [Statistic; 2] = [
    ("confirm", &[MessageEvent::Confirmed]),
    ("return_unroutable", &[MessageEvent::Returned]),
];
const EXCHANGE_STATISTICS: [Statistic; 2] = [
    ("publish_in", &[MessageEvent::Published]),
    ("publish_out", &[MessageEvent::Routed]),
];

fn put_statistic(stats: &mut Json, name: &str, count: u64, rate: f64) {
    stats[name] = json!(count);
    stats[format!("{name}_details")] = json!({ "rate": (rate * 10.0).round() / 10.0 });
}

/// Builds RabbitMQ's `message_stats`, with the count and the rate of each of `statistics`.
fn message_stats_json<'a>(
    totals: &MessageStats,
    statistics: impl IntoIterator<Item = &'a Statistic>,
) -> Json {
    let mut stats = json!({});
    for (name, events) in statistics {
        let count = events.iter().map(|event| totals.count(*event)).sum();
        let rate = events.iter().map(|event| totals.rate(*event)).sum();
        put_statistic(&mut stats, name, count, rate);
    }
    stats
}

/// Builds RabbitMQ's `message_stats` for one or several virtual hosts.
pub(super) fn vhost_message_stats_json(totals: &MessageStats) -> Json {
    let mut stats = message_stats_json(
        totals,
        QUEUE_STATISTICS.iter().chain(&VHOST_ONLY_STATISTICS),
    );
    let dropped = totals
        .count(MessageEvent::Unroutable)
        .saturating_sub(totals.count(MessageEvent::Returned));
    let rate =
        (totals.rate(MessageEvent::Unroutable) - totals.rate(MessageEvent::Returned)).max(0.0);
    put_statistic(&mut stats, "drop_unroutable", dropped, rate);
    stats
}

impl ManagementRequest {
    /// Adds RabbitMQ's `message_stats` to each entry. `subjects` has the virtual host, queue or
    /// exchange of each. The statistics stay absent if a node does not respond.
    pub(super) async fn add_message_stats(&self, entries: &mut [Json], subjects: &[StatsSubject]) {
        let totals_by_subject = self
            .agent
            .queue_manager
            .cluster_message_stats(subjects)
            .await
            .unwrap_or_default();
        for ((entry, subject), totals) in entries.iter_mut().zip(subjects).zip(&totals_by_subject) {
            let stats = match subject {
                StatsSubject::Vhost(_) => vhost_message_stats_json(totals),
                StatsSubject::Queue(..) => message_stats_json(totals, &QUEUE_STATISTICS),
                StatsSubject::Exchange(_) => message_stats_json(totals, &EXCHANGE_STATISTICS),
            };
            add_missing_fields(&mut entry["message_stats"], stats);
        }
    }
}

/// Copies the fields of the JSON object `source` that `target` lacks. So the rates that the leaders
/// of queues have measured stay, which include what other protocols write.
pub(super) fn add_missing_fields(target: &mut Json, source: Json) {
    let Json::Object(source) = source else { return };
    for (name, value) in source {
        if target[&name].is_null() {
            target[name] = value;
        }
    }
}
