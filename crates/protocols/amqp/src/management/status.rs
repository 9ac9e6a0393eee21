//! The overview, and the virtual hosts with their statistics.

use std::sync::Arc;

use axum::response::Response;
use broker::access::{Action, Resource};
use broker::topology::ExchangeType;
use http::error::Result;
use serde_json::{Value as Json, json};

use super::nodes::listeners_as_json;
use super::request::{ManagementRequest, json_ok};
use super::statistics::{add_missing_fields, vhost_message_stats_json};
use crate::driver::traffic::{MessageStats, StatsSubject};
use crate::naming::{RABBITMQ_VERSION, node_name};

const EXCHANGE_TYPES: [ExchangeType; 6] = [
    ExchangeType::Direct,
    ExchangeType::Fanout,
    ExchangeType::Headers,
    ExchangeType::Topic,
    ExchangeType::Delayed,
    ExchangeType::ConsistentHash,
];

/// Responds with the feature flags. NServiceBus takes `stream_queue` as the sign of a release whose
/// quorum queues can expire messages.
pub(super) fn feature_flags() -> Response {
    let flag = |name| json!({ "name": name, "state": "enabled", "stability": "required", "provided_by": "walser", "desc": "", "doc_url": "" });
    json_ok(["quorum_queue", "stream_queue"].map(flag))
}

/// Sums each of these fields over all queues. A field is left out if any queue lacks it, as a queue
/// without a leader does.
fn sum_fields(queues: &[&Json], fields: &[&str]) -> Json {
    let sum = |field: &&str| {
        let total: Option<i64> = queues.iter().map(|queue| queue[*field].as_i64()).sum();
        Some(((*field).to_owned(), json!(total?)))
    };
    Json::Object(fields.iter().filter_map(sum).collect())
}

fn queue_totals(queues: &[&Json]) -> Json {
    sum_fields(
        queues,
        &["messages", "messages_ready", "messages_unacknowledged"],
    )
}

impl ManagementRequest {
    /// Handles `GET /api/overview`: the versions, the listeners, and the totals of objects and
    /// messages.
    pub(super) async fn overview(&self) -> Result<Response> {
        let gateway = self.agent.gateway();
        let (queues, connections, clients, totals, mut processes) = tokio::join!(
            self.existing_queues_with_counts(self.visible_queues(None)?),
            insight::connections::list(&self.agent, super::clients::amqp_connection_query(1)),
            self.visible_clients(None),
            self.total_message_stats(),
            self.agent.queue_manager.cluster_process_stats(),
        );
        let queues = Vec::from_iter(&queues);
        if !self.agent.is_allowed(Action::Describe, Resource::CLUSTER) {
            processes.clear();
        }

        let rate = |name: &str| {
            let rates = queues
                .iter()
                .filter_map(|queue| queue["message_stats"][name]["rate"].as_f64());
            // An empty sum is -0.0, which this addition turns into 0.0.
            json!({ "rate": rates.sum::<f64>() + 0.0 })
        };
        let mut stats = totals
            .as_ref()
            .map_or_else(|| json!({}), vhost_message_stats_json);
        add_missing_fields(
            &mut stats,
            json!({ "publish_details": rate("publish_details"), "deliver_get_details": rate("deliver_get_details") }),
        );

        let mut overview = json!({
            "product_name": "Walser", "product_version": env!("CARGO_PKG_VERSION"),
            "rabbitmq_version": RABBITMQ_VERSION, "management_version": RABBITMQ_VERSION,
            "erlang_version": "", "erlang_full_version": "", "rates_mode": "basic", "statistics_db_event_queue": 0,
            "cluster_name": gateway.image().cluster_id(), "node": node_name(gateway.node_id()),
            "listeners": listeners_as_json(&processes), "contexts": [],
            "exchange_types": EXCHANGE_TYPES.map(|kind| json!({ "name": kind.name(), "enabled": true, "description": "" })),
            "object_totals": {
                "connections": connections?.total,
                "exchanges": self.agent.list_exchanges(None)?.len(), "queues": queues.len(),
            },
            "queue_totals": queue_totals(&queues),
            "message_stats": stats,
        });
        add_missing_fields(
            &mut overview["object_totals"],
            sum_fields(&queues, &["consumers"]),
        );

        // Without totals, a node has not responded, so the count of channels would be too low.
        if totals.is_some() {
            overview["object_totals"]["channels"] = json!(
                clients
                    .iter()
                    .map(|client| client.channels.len())
                    .sum::<usize>()
            );
        }
        Ok(self.respond_with_columns(overview))
    }

    /// Sums the message statistics of all virtual hosts that the caller may describe. `None` if a
    /// node does not respond.
    async fn total_message_stats(&self) -> Option<MessageStats> {
        let subjects = Vec::from_iter(
            self.agent
                .list_vhosts()
                .into_iter()
                .map(StatsSubject::Vhost),
        );
        let mut sum = MessageStats::default();
        for totals in self
            .agent
            .queue_manager
            .cluster_message_stats(&subjects)
            .await?
        {
            sum.add(&totals);
        }
        Some(sum)
    }

    /// Responds with the virtual host `name`, or with all that the caller may describe, each with
    /// its queue totals and message statistics.
    pub(super) async fn list_vhosts(&self, name: Option<&str>) -> Result<Response> {
        let mut vhosts: Vec<Arc<str>> = self.agent.list_vhosts();
        vhosts.retain(|vhost| name.is_none_or(|name| **vhost == *name));
        let mut queues = self.visible_queues(None)?;
        queues.retain(|queue| vhosts.binary_search(&queue.declaration.name.host).is_ok());
        let queues = self.existing_queues_with_counts(queues).await;

        // Both lists are sorted by virtual host.
        let mut remaining_queues = Vec::from_iter(&queues).into_iter().peekable();
        let mut entries = Vec::new();
        for vhost in &vhosts {
            let vhost_queues = Vec::from_iter(std::iter::from_fn(|| {
                remaining_queues.next_if(|queue| queue["vhost"] == **vhost)
            }));
            let mut entry = self.agent.vhost_to_json(vhost);
            add_missing_fields(&mut entry, queue_totals(&vhost_queues));
            entries.push(entry);
        }
        self.add_message_stats(
            &mut entries,
            &Vec::from_iter(vhosts.into_iter().map(StatsSubject::Vhost)),
        )
        .await;

        if name.is_some() {
            self.respond_or_not_found(entries.pop())
        } else {
            self.respond_with_page(entries)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_without_a_leader_leaves_the_total_out() {
        let counted = json!({ "messages": 500 });
        let leaderless = json!({ "name": "orders" });

        assert_eq!(
            sum_fields(&[&counted, &counted], &["messages"]),
            json!({ "messages": 1000 })
        );
        assert_eq!(
            sum_fields(&[&counted, &leaderless], &["messages"]),
            json!({})
        );
        assert_eq!(sum_fields(&[], &["messages"]), json!({ "messages": 0 }));
    }
}
