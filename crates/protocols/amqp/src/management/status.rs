//! The overview, and the virtual hosts with their figures.

use std::sync::Arc;

use axum::response::Response;
use broker::access::{Action, Resource};
use broker::topology::Kind;
use http::error::Result;
use serde_json::{Value as Json, json};

use super::nodes::listeners;
use super::request::{Request, ok};
use super::statistics::{add_missing, of_hosts};
use crate::driver::traffic::{Subject, Totals};
use crate::naming::{RABBITMQ_VERSION, node_name};

const EXCHANGE_TYPES: [Kind; 6] =
    [Kind::Direct, Kind::Fanout, Kind::Headers, Kind::Topic, Kind::Delayed, Kind::ConsistentHash];

/// Answers with the feature flags. NServiceBus takes `stream_queue` as the sign of a release whose quorum queues can expire messages.
pub(super) fn feature_flags() -> Response {
    let flag = |name| json!({ "name": name, "state": "enabled", "stability": "required", "provided_by": "walser", "desc": "", "doc_url": "" });
    ok(["quorum_queue", "stream_queue"].map(flag))
}

/// Sums each of these fields over all queues. A field is left out if any queue lacks it, as a queue without a leader does.
fn sums(queues: &[&Json], fields: &[&str]) -> Json {
    let sum = |field: &&str| {
        let total: Option<i64> = queues.iter().map(|queue| queue[*field].as_i64()).sum();
        Some(((*field).to_owned(), json!(total?)))
    };
    Json::Object(fields.iter().filter_map(sum).collect())
}

fn queue_totals(queues: &[&Json]) -> Json {
    sums(queues, &["messages", "messages_ready", "messages_unacknowledged"])
}

impl Request {
    /// Answers `GET /api/overview`: the versions, the listeners, and the totals of objects and messages.
    pub(super) async fn overview(&self) -> Result<Response> {
        let gateway = self.agent.gateway();
        let (queues, connections, clients, totals, mut processes) = tokio::join!(
            self.count_remaining(self.shown_queues(None)?),
            insight::connections::list(&self.agent, super::clients::of_amqp(1)),
            self.clients(None),
            self.totals_of_hosts(),
            self.agent.routing.processes(),
        );
        let queues = Vec::from_iter(&queues);
        if !self.agent.may(Action::Describe, Resource::CLUSTER) {
            processes.clear();
        }

        let rate = |name: &str| {
            let rates = queues.iter().filter_map(|it| it["message_stats"][name]["rate"].as_f64());
            json!({ "rate": rates.sum::<f64>() + 0.0 })
        };
        let mut stats = totals.as_ref().map_or_else(|| json!({}), of_hosts);
        add_missing(
            &mut stats,
            json!({ "publish_details": rate("publish_details"), "deliver_get_details": rate("deliver_get_details") }),
        );

        let mut overview = json!({
            "product_name": "Walser", "product_version": env!("CARGO_PKG_VERSION"),
            "rabbitmq_version": RABBITMQ_VERSION, "management_version": RABBITMQ_VERSION,
            "erlang_version": "", "erlang_full_version": "", "rates_mode": "basic", "statistics_db_event_queue": 0,
            "cluster_name": gateway.image().cluster_id(), "node": node_name(gateway.node()),
            "listeners": listeners(&processes), "contexts": [],
            "exchange_types": EXCHANGE_TYPES.map(|it| json!({ "name": it.name(), "enabled": true, "description": "" })),
            "object_totals": {
                "connections": connections?.total,
                "exchanges": self.agent.exchanges(None)?.len(), "queues": queues.len(),
            },
            "queue_totals": queue_totals(&queues),
            "message_stats": stats,
        });
        add_missing(&mut overview["object_totals"], sums(&queues, &["consumers"]));

        // Without totals, a node has not answered.
        if totals.is_some() {
            overview["object_totals"]["channels"] =
                json!(clients.iter().map(|it| it.channels.len()).sum::<usize>());
        }
        Ok(self.show(overview))
    }

    /// The sum of the virtual hosts that the caller sees.
    async fn totals_of_hosts(&self) -> Option<Totals> {
        let subjects = Vec::from_iter(self.agent.hosts().into_iter().map(Subject::Host));
        let mut sum = Totals::default();
        for totals in self.agent.routing.totals(&subjects).await? {
            sum.add(&totals);
        }
        Some(sum)
    }

    /// One virtual host, or all that the caller sees.
    pub(super) async fn hosts(&self, name: Option<&str>) -> Result<Response> {
        let mut hosts: Vec<Arc<str>> = self.agent.hosts();
        hosts.retain(|host| name.is_none_or(|name| **host == *name));
        let mut queues = self.shown_queues(None)?;
        queues.retain(|queue| hosts.binary_search(&queue.declared.name.host).is_ok());
        let queues = self.count_remaining(queues).await;

        // Both lists are sorted by virtual host.
        let mut rest = Vec::from_iter(&queues).into_iter().peekable();
        let mut entries = Vec::new();
        for host in &hosts {
            let own =
                Vec::from_iter(std::iter::from_fn(|| rest.next_if(|it| it["vhost"] == **host)));
            let mut entry = self.agent.describe_host(host);
            add_missing(&mut entry, queue_totals(&own));
            entries.push(entry);
        }
        self.add_statistics(&mut entries, &Vec::from_iter(hosts.into_iter().map(Subject::Host)))
            .await;

        if name.is_some() { self.found(entries.pop()) } else { self.list(entries) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_without_a_leader_leaves_the_total_out() {
        let counted = json!({ "messages": 500 });
        let leaderless = json!({ "name": "orders" });

        assert_eq!(sums(&[&counted, &counted], &["messages"]), json!({ "messages": 1000 }));
        assert_eq!(sums(&[&counted, &leaderless], &["messages"]), json!({}));
        assert_eq!(sums(&[], &["messages"]), json!({ "messages": 0 }));
    }
}
