//! The health checks. Except for `alarms` and `node-is-quorum-critical`, each is about the node
//! that responds.

use axum::http::StatusCode;
use axum::response::Response;
use broker::access::{Action, Resource};
use http::error::{Result, invalid};
use insight::health;
use serde_json::{Value as Json, json};

use super::request::{ManagementRequest, json_ok, unknown_route};
use crate::naming::node_name;

const DAY_MS: i64 = 86_400_000;

/// What a check has found.
struct CheckResult {
    /// Why it fails.
    reasons: Vec<String>,
    /// Further fields of the response.
    fields: Json,
}

impl From<Vec<String>> for CheckResult {
    fn from(reasons: Vec<String>) -> CheckResult {
        CheckResult {
            reasons,
            fields: json!({}),
        }
    }
}

/// Normalizes the name of a protocol, because RabbitMQ accepts several names for each.
fn normalize_protocol(name: &str) -> String {
    let name = name.trim().to_lowercase();
    let canonical = match &*name {
        "amqp091" | "amqp0.9.1" | "amqp0-9-1" | "amqp0_9_1" | "amqp10" | "amqp1.0" | "amqp1-0"
        | "amqp1_0" => "amqp",
        "amqps" | "amqp/tls" | "amqp+tls" | "amqp+ssl" => "amqp/ssl",
        "stomps" | "stomp/tls" | "stomp+tls" | "stomp+ssl" => "stomp/ssl",
        "http_api" | "management" | "management_ui" | "ui" => "http",
        other => other,
    };
    canonical.to_owned()
}

impl ManagementRequest {
    /// Runs the RabbitMQ health check that `path` names. A failure gets status 503 with its
    /// reasons. Every check also fails while this node cannot serve clients.
    pub(super) async fn run_health_check(&self, path: &[&str]) -> Result<Response> {
        let agent = &self.agent;
        let CheckResult {
            mut reasons,
            mut fields,
        } = match path {
            ["alarms"] if agent.is_allowed(Action::Describe, Resource::CLUSTER) => {
                let mut reasons = self.active_alarms(None).await;
                reasons.extend(
                    health::critical_findings(agent)
                        .await?
                        .iter()
                        .map(ToString::to_string),
                );
                reasons.into()
            }
            ["alarms"] => self.active_alarms(None).await.into(),
            ["local-alarms"] => self
                .active_alarms(Some(&node_name(agent.gateway().node_id())))
                .await
                .into(),
            ["virtual-hosts" | "is-in-service" | "ready-to-serve-clients"]
            | ["metadata-store", "initialized"]
            | ["metadata-store", "initialized", "with-data"] => Vec::new().into(),
            // As in RabbitMQ: a single node has no other to wait for.
            ["node-is-quorum-critical"] if agent.gateway().image().brokers().count() == 1 => {
                Vec::new().into()
            }
            ["node-is-quorum-critical"] => {
                let (_, objections) = health::can_stop(agent, None).await?;
                objections.into()
            }
            ["below-node-connection-limit"] => self.check_connection_limit().into(),
            ["port-listener", port] => self.check_port(port)?,
            ["protocol-listener", names] => self.check_protocols(names),
            ["certificate-expiration", count, unit] => self.check_certificates(count, unit)?.into(),
            _ => {
                return Err(unknown_route(
                    "GET",
                    &[&["health", "checks"], path].concat(),
                ));
            }
        };
        reasons.extend(agent.gateway().unavailable_reason().map(str::to_owned));

        if reasons.is_empty() {
            fields["status"] = json!("ok");
            return Ok(json_ok(fields));
        }
        fields["status"] = json!("failed");
        fields["reason"] = json!(reasons.join(" "));
        Ok(http::response::json(
            StatusCode::SERVICE_UNAVAILABLE,
            &fields,
        ))
    }

    /// Returns a sentence for each disk or memory alarm of the node `name`, or (with `None`) of all
    /// nodes.
    async fn active_alarms(&self, name: Option<&str>) -> Vec<String> {
        let mut reasons = Vec::new();
        for node in self.nodes_as_json().await {
            let node_name = node["name"].as_str().unwrap_or_default();
            for (alarm, resource) in [("disk_free_alarm", "disk space"), ("mem_alarm", "memory")] {
                if node[alarm] == true && name.is_none_or(|name| name == node_name) {
                    reasons.push(format!("The node {node_name} is low on {resource}."));
                }
            }
        }
        reasons
    }

    /// Returns a reason if this node has reached its limit of AMQP connections.
    fn check_connection_limit(&self) -> Vec<String> {
        let gateway = self.agent.gateway();
        let open_count = gateway
            .connections()
            .totals()
            .get("amqp")
            .map_or(0, |counts| counts.open);
        let files_max = monitor::process::open_files_max(gateway.env()).unwrap_or(usize::MAX);
        let (max, limit_name) =
            listeners::ConnectionLimits::for_amqp_and_stomp(&gateway.config(), files_max).total;
        Vec::from_iter(
            (open_count >= max).then(|| format!("The connections have reached {limit_name}.")),
        )
    }

    /// The health check that passes if this node listens on `port`.
    fn check_port(&self, port: &str) -> Result<CheckResult> {
        let port: u16 = port.parse().map_err(|_| invalid("Invalid port"))?;
        let open_ports = Vec::from_iter(
            self.agent
                .queue_manager
                .listeners
                .lock()
                .iter()
                .map(|listener| listener.address.port()),
        );
        if open_ports.contains(&port) {
            return Ok(CheckResult {
                reasons: Vec::new(),
                fields: json!({ "port": port }),
            });
        }

        Ok(CheckResult {
            reasons: vec!["No active listener".to_owned()],
            fields: json!({ "missing": port, "ports": open_ports }),
        })
    }

    /// The health check that passes if this node has a listener for each protocol in `names`, which
    /// commas separate.
    fn check_protocols(&self, names: &str) -> CheckResult {
        let requested = Vec::from_iter(names.split(',').map(normalize_protocol));
        let open_protocols = Vec::from_iter(
            self.agent
                .queue_manager
                .listeners
                .lock()
                .iter()
                .map(|listener| listener.protocol.clone()),
        );
        let missing = Vec::from_iter(
            requested
                .iter()
                .filter(|protocol| !open_protocols.contains(protocol)),
        );
        if missing.is_empty() {
            return CheckResult {
                reasons: Vec::new(),
                fields: json!({ "protocols": open_protocols }),
            };
        }

        CheckResult {
            reasons: vec!["No active listener".to_owned()],
            fields: json!({ "missing": missing, "protocols": open_protocols }),
        }
    }

    /// Returns a reason if a certificate expires within `count` days, weeks, months or years.
    fn check_certificates(&self, count: &str, unit: &str) -> Result<Vec<String>> {
        let count: u16 = count.parse().map_err(|_| invalid("Invalid number"))?;
        let days = match &*unit.to_lowercase() {
            "days" => 1,
            "weeks" => 7,
            "months" => 30,
            "years" => 365,
            _ => return Err(invalid("The units are days, weeks, months and years.")),
        };

        let gateway = self.agent.gateway();
        let until_ms = gateway.env().clock.wall_ms() + i64::from(count) * days * DAY_MS;
        let expires = gateway
            .guard()
            .certificates()
            .iter()
            .any(|certificate| certificate.expires_ms <= until_ms);
        Ok(Vec::from_iter(
            expires.then(|| "Certificates expiring".to_owned()),
        ))
    }
}
