//! The overview, the nodes, the connections and the health checks.

use axum::http::StatusCode;
use axum::response::Response;
use broker::NodeId;
use broker::access::{Action, Resource};
use broker::topology::Kind;
use http::error::Result;
use insight::connections::{self, OpenConnection, Wanted};
use insight::health;
use serde_json::{Value as Json, json};

use super::request::{Request, done, found, ok, unknown};

/// The release whose API this follows. NServiceBus refuses old ones.
const RABBITMQ_VERSION: &str = "4.2.0";
const CONNECTIONS_MAX: usize = 100_000;
/// Separates the address from the id in the name of a connection.
const ARROW: &str = " -> ";

pub(super) fn node_name(node: NodeId) -> String {
    format!("walser@{node}")
}

/// NServiceBus takes `stream_queue` as the sign of a release with quorum queues that expire messages.
pub(super) fn feature_flags() -> Response {
    let flag = |name| json!({ "name": name, "state": "enabled", "stability": "required", "provided_by": "walser", "desc": "", "doc_url": "" });
    ok(["quorum_queue", "stream_queue"].map(flag))
}

fn connection(it: &OpenConnection) -> Json {
    let (host, port) = it.address.rsplit_once(':').unwrap_or_default();
    json!({
        "name": format!("{}{ARROW}{}", it.address, it.id), "node": format!("walser@{}", it.id.split('-').next().unwrap_or_default()),
        "user": it.user.as_deref().unwrap_or_default(), "vhost": it.vhost, "state": "running", "type": "network", "protocol": "AMQP",
        "peer_host": host.trim_matches(['[', ']']), "peer_port": port.parse::<u16>().ok(), "connected_at": it.since,
        "user_provided_name": it.client, "client_properties": { "connection_name": it.client },
        "recv_oct": it.bytes_in, "recv_oct_details": { "rate": it.bytes_in_per_second },
        "send_oct": it.bytes_out, "send_oct_details": { "rate": it.bytes_out_per_second },
    })
}

impl Request {
    async fn open_connections(&self) -> Result<Vec<OpenConnection>> {
        let wanted = Wanted {
            protocol: Some("amqp".to_owned()),
            limit: Some(CONNECTIONS_MAX),
            ..Wanted::default()
        };
        Ok(connections::list(&self.agent, wanted).await?.items)
    }

    pub(super) async fn overview(&self) -> Result<Response> {
        let (gateway, (queues, connections)) = (
            self.agent.gateway(),
            tokio::join!(self.describe(self.shown_queues(None)?), self.open_connections()),
        );
        let sum = |pointer: &str| {
            queues.iter().filter_map(|it| it.pointer(pointer)?.as_i64()).sum::<i64>()
        };
        let rate = |name: &str| json!({ "rate": queues.iter().filter_map(|it| it["message_stats"][name]["rate"].as_f64()).sum::<f64>() + 0.0 });
        let kinds = [
            Kind::Direct,
            Kind::Fanout,
            Kind::Headers,
            Kind::Topic,
            Kind::Delayed,
            Kind::ConsistentHash,
        ];
        Ok(ok(json!({
            "product_name": "Walser", "product_version": env!("CARGO_PKG_VERSION"),
            "rabbitmq_version": RABBITMQ_VERSION, "management_version": RABBITMQ_VERSION,
            "erlang_version": "", "erlang_full_version": "", "rates_mode": "basic", "statistics_db_event_queue": 0,
            "cluster_name": gateway.image().cluster_id(), "node": node_name(gateway.node()), "listeners": [], "contexts": [],
            "exchange_types": kinds.map(|it| json!({ "name": it.name(), "enabled": true, "description": "" })),
            "object_totals": {
                "connections": connections?.len(), "consumers": sum("/consumers"),
                "exchanges": self.agent.exchanges(None)?.len(), "queues": queues.len(),
            },
            "queue_totals": {
                "messages": sum("/messages"), "messages_ready": sum("/messages_ready"),
                "messages_unacknowledged": sum("/messages_unacknowledged"),
            },
            "message_stats": { "publish_details": rate("publish_details"), "deliver_get_details": rate("deliver_get_details") },
        })))
    }

    pub(super) fn nodes(&self, name: Option<&str>) -> Result<Response> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let image = self.agent.gateway().image();
        let mut all = image.brokers().map(|it| json!({ "name": node_name(it.id), "type": "disc", "running": !it.fenced, "partitions": [] }));
        match name {
            Some(name) => found(all.find(|it| it["name"] == name)),
            None => Ok(ok(Vec::from_iter(all))),
        }
    }

    pub(super) async fn connections(&self, name: Option<&str>) -> Result<Response> {
        let all = Vec::from_iter(self.open_connections().await?.iter().map(connection));
        match name {
            Some(name) => found(all.iter().find(|it| it["name"] == name)),
            None => self.list(all),
        }
    }

    pub(super) async fn close_connection(&self, name: &str) -> Result<Response> {
        connections::close(&self.agent, name.rsplit(ARROW).next().unwrap_or(name)).await?;
        Ok(done(false))
    }

    pub(super) async fn check(&self, name: &str) -> Result<Response> {
        let agent = &self.agent;
        let mut reasons = match name {
            "alarms" if agent.may(Action::Describe, Resource::CLUSTER) => {
                health::critical(agent).await?.iter().map(ToString::to_string).collect()
            }
            "alarms"
            | "local-alarms"
            | "virtual-hosts"
            | "is-in-service"
            | "ready-to-serve-clients" => Vec::new(),
            "node-is-quorum-critical" => health::can_stop(agent, None).await?.1,
            _ => return Err(unknown("GET", &["health", "checks", name])),
        };
        reasons.extend(agent.gateway().obstacle().map(str::to_owned));
        Ok(match reasons.is_empty() {
            true => ok(json!({ "status": "ok" })),
            false => http::response::json(
                StatusCode::SERVICE_UNAVAILABLE,
                &json!({ "status": "failed", "reason": reasons.join(" ") }),
            ),
        })
    }
}
