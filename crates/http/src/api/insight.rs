//! The views over all protocols. The crate `insight` makes them, and checks the permissions.

use insight::health::{self, Health};
use insight::{
    Backlog, Listing, Question, RouteStep, Unsettled, backlog, connections, drops, peek, route,
    trace,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::page::page_limit;
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Query};

pub(crate) async fn list_connections(
    call: Call,
    Query(query): Query<connections::ViewQuery>,
) -> Result<Json<Listing<connections::OpenConnection>>> {
    // Only validates the limit.
    page_limit(query.limit, 1)?;
    Ok(Json(connections::list(&call.agent, query).await?))
}

pub(crate) async fn close_connection(call: Call, (): ()) -> Result<()> {
    Ok(connections::close(&call.agent, call.path_param("connection")).await?)
}

pub(crate) async fn list_backlogs(
    call: Call,
    Query(query): Query<backlog::ViewQuery>,
) -> Result<Json<Listing<Backlog>>> {
    // Only validates the limit.
    page_limit(query.limit, 1)?;
    Ok(Json(backlog::list(&call.agent, query).await?))
}

/// Shows the oldest unacknowledged messages of a backlog, without consuming them.
pub(crate) async fn peek_backlog(
    call: Call,
    Query(query): Query<peek::ViewQuery>,
) -> Result<Json<Listing<Unsettled>>> {
    Ok(Json(peek::list(&call.agent, query).await?))
}

/// Shows where a message would be routed, without sending it.
pub(crate) async fn explain_route(
    call: Call,
    Json(request): Json<Question>,
) -> Result<Json<Listing<RouteStep>>> {
    Ok(Json(route::explain(&call.agent, request).await?))
}

pub(crate) async fn trace_message(
    call: Call,
    Query(query): Query<trace::ViewQuery>,
) -> Result<Json<trace::Trace>> {
    Ok(Json(trace::trace_message(&call.agent, query).await?))
}

pub(crate) async fn list_dropped_messages(
    call: Call,
    Query(query): Query<drops::ViewQuery>,
) -> Result<Json<Listing<drops::Dropped>>> {
    // Only validates the limit.
    page_limit(query.limit, 1)?;
    Ok(Json(drops::list(&call.agent, query).await?))
}

pub(crate) async fn describe_health(call: Call, (): ()) -> Result<Json<Health>> {
    Ok(Json(health::check(&call.agent).await?))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Stopping {
    /// Whether every partition would still accept writes.
    can_stop: bool,
    reasons: Vec<String>,
}

/// Tells whether every partition would still accept writes without the node in the path, and if
/// not, why.
pub(crate) async fn can_stop_node(call: Call, (): ()) -> Result<Json<Stopping>> {
    let node = call
        .path_param("node")
        .parse()
        .map_err(|_| gateway::not_found("node", call.path_param("node")))?;
    let (_, reasons) = health::can_stop(&call.agent, Some(node)).await?;
    Ok(Json(Stopping {
        can_stop: reasons.is_empty(),
        reasons,
    }))
}
