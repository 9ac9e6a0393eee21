//! Metrics, probes, and the documents that the broker generates.

use std::sync::atomic::Ordering;

use axum::response::Response;
use monitor::metrics::{self, ScrapeView};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use crate::call::Call;
use crate::error::{Code, Result, internal};
use crate::exchange::Query;
use crate::response::{JSON, response_with_type};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MetricsQuery {
    /// `topics` and `partitions` add series. `strimzi` and `kafka_exporter` use the names of those projects.
    #[serde(default)]
    view: ViewName,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum ViewName {
    #[default]
    Node,
    Topics,
    Partitions,
    Strimzi,
    KafkaExporter,
}

/// Renders the metrics in the OpenMetrics format. The query's `view` chooses their detail and their
/// names.
pub(crate) async fn render_metrics(
    call: Call,
    Query(query): Query<MetricsQuery>,
) -> Result<Response> {
    let view = match query.view {
        ViewName::Node => ScrapeView::Node,
        ViewName::Topics => ScrapeView::Topics,
        ViewName::Partitions => ScrapeView::Partitions,
        ViewName::Strimzi => ScrapeView::Strimzi,
        ViewName::KafkaExporter => ScrapeView::Exporter,
    };
    let scrape = insight::scrape(&call.agent, view).await?;
    let text = call
        .app
        .run_blocking(move || scrape.render().map_err(internal))
        .await?;
    Ok(response_with_type(
        "application/openmetrics-text; version=1.0.0; charset=utf-8",
        text.into(),
    ))
}

pub(crate) async fn liveness_probe(_: Call, (): ()) -> Result<Response> {
    Ok(response_with_type("text/plain", "ok\n".into()))
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReadinessQuery {
    /// Whether the check also fails until the node's replicas have caught up after a start.
    #[serde(default)]
    caught_up: bool,
}

/// The readiness probe. Fails if the node is stopping or cannot serve clients, and adds a warning
/// if it is slow. With `caught_up`, it also fails until the node's replicas have caught up after
/// its start.
pub(crate) async fn readiness_probe(
    call: Call,
    Query(query): Query<ReadinessQuery>,
) -> Result<Response> {
    let stopping = call
        .app
        .is_stopping
        .load(Ordering::Relaxed)
        .then_some("The node is stopping.");
    let slowness = call.gateway().slowdown_cause();
    let unready_reason = stopping.or_else(|| call.gateway().unavailable_reason());
    match (slowness, unready_reason) {
        (Some(problem), Some(_)) if problem.is_critical => {
            Err(Code::Unavailable.with_message(problem.summary))
        }
        (_, Some(reason)) => Err(Code::Unavailable.with_message(reason)),
        (_, None) if query.caught_up && !has_caught_up(&call) => Err(Code::Unavailable
            .with_message("Replicas of the node have not caught up since its start.")),
        (Some(problem), None) => Ok(response_with_type(
            "text/plain",
            format!("ok\nwarning: {}\n", problem.summary).into(),
        )),
        (None, None) => liveness_probe(call, ()).await,
    }
}

/// Whether this node's replicas have been in sync at any probe since its start. It stays true once
/// it is, so that a replica that lags later does not take the node out of a load balancer.
fn has_caught_up(call: &Call) -> bool {
    let flag = &call.app.has_caught_up;
    if !flag.load(Ordering::Relaxed)
        && insight::health::is_in_sync(call.gateway(), call.gateway().node_id())
    {
        flag.store(true, Ordering::Relaxed);
    }
    flag.load(Ordering::Relaxed)
}

pub(crate) async fn grafana_dashboard(call: Call, (): ()) -> Result<Response> {
    Ok(pretty_json_response(&metrics::dashboard(
        &call.gateway().metrics(),
    )))
}

pub(crate) async fn prometheus_alert_rules(call: Call, (): ()) -> Result<Response> {
    Ok(pretty_json_response(&metrics::alert_rules(
        &call.gateway().metrics(),
    )))
}

pub(crate) async fn openapi_document(call: Call, (): ()) -> Result<Response> {
    Ok(response_with_type(JSON, call.app.openapi.clone().into()))
}

fn pretty_json_response(value: &Value) -> Response {
    response_with_type(JSON, format!("{value:#}\n").into())
}
