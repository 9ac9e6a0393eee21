//! Metrics, probes, and the documents that the broker generates.

use std::sync::atomic::Ordering;

use axum::response::Response;
use monitor::metrics::{self, View};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use crate::call::Call;
use crate::error::{Code, Result, internal};
use crate::exchange::Query;
use crate::response::{JSON, typed};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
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

/// Renders the metrics of a view in the OpenMetrics format.
pub(crate) async fn metrics(call: Call, Query(wanted): Query<Wanted>) -> Result<Response> {
    let view = match wanted.view {
        ViewName::Node => View::Node,
        ViewName::Topics => View::Topics,
        ViewName::Partitions => View::Partitions,
        ViewName::Strimzi => View::Strimzi,
        ViewName::KafkaExporter => View::Exporter,
    };
    let scrape = insight::scrape(&call.agent, view).await?;
    let text = call.app.work(move || scrape.render().map_err(internal)).await?;
    Ok(typed("application/openmetrics-text; version=1.0.0; charset=utf-8", text.into()))
}

pub(crate) async fn live(_: Call, (): ()) -> Result<Response> {
    Ok(typed("text/plain", "ok\n".into()))
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Readiness {
    /// Whether the check also fails until the node's replicas have caught up after a start.
    #[serde(default)]
    caught_up: bool,
}

/// The readiness probe. Fails if the node is stopping or cannot serve clients, and adds a warning if it is slow.
pub(crate) async fn ready(call: Call, Query(wanted): Query<Readiness>) -> Result<Response> {
    let leaving = call.app.is_leaving.load(Ordering::Relaxed).then_some("The node is stopping.");
    match (call.gateway().slowness(), leaving.or_else(|| call.gateway().obstacle())) {
        (Some(hung), Some(_)) if hung.is_critical => Err(Code::Unavailable.says(hung.summary)),
        (_, Some(reason)) => Err(Code::Unavailable.says(reason)),
        (_, None) if wanted.caught_up && !has_caught_up(&call) => {
            Err(Code::Unavailable.says("Replicas of the node have not caught up since its start."))
        }
        (Some(slow), None) => {
            Ok(typed("text/plain", format!("ok\nwarning: {}\n", slow.summary).into()))
        }
        (None, None) => live(call, ()).await,
    }
}

/// Stays true once it is, so that a replica that lags later does not take the node out of a load balancer.
fn has_caught_up(call: &Call) -> bool {
    let flag = &call.app.has_caught_up;
    if !flag.load(Ordering::Relaxed)
        && insight::health::is_in_sync(call.gateway(), call.gateway().node())
    {
        flag.store(true, Ordering::Relaxed);
    }
    flag.load(Ordering::Relaxed)
}

pub(crate) async fn dashboard(call: Call, (): ()) -> Result<Response> {
    Ok(document(&metrics::dashboard(&call.gateway().metrics())))
}

pub(crate) async fn alerts(call: Call, (): ()) -> Result<Response> {
    Ok(document(&metrics::alert_rules(&call.gateway().metrics())))
}

pub(crate) async fn openapi(call: Call, (): ()) -> Result<Response> {
    Ok(typed(JSON, call.app.openapi.clone().into()))
}

fn document(value: &Value) -> Response {
    typed(JSON, format!("{value:#}\n").into())
}
