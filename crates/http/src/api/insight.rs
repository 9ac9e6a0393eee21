//! The views over all protocols. The crate `insight` makes them, and checks the permissions.

use insight::health::{self, Health};
use insight::{
    Backlog, Listing, Question, Step, Unsettled, backlog, connections, drops, peek, route, trace,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::page::limit;
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Query};

pub(crate) async fn connections(
    call: Call,
    Query(wanted): Query<connections::ViewQuery>,
) -> Result<Json<Listing<connections::OpenConnection>>> {
    limit(wanted.limit, 1)?;
    Ok(Json(connections::list(&call.agent, wanted).await?))
}

pub(crate) async fn close(call: Call, (): ()) -> Result<()> {
    Ok(connections::close(&call.agent, call.name("connection")).await?)
}

pub(crate) async fn backlogs(
    call: Call,
    Query(wanted): Query<backlog::ViewQuery>,
) -> Result<Json<Listing<Backlog>>> {
    limit(wanted.limit, 1)?;
    Ok(Json(backlog::list(&call.agent, wanted).await?))
}

pub(crate) async fn peek(
    call: Call,
    Query(wanted): Query<peek::ViewQuery>,
) -> Result<Json<Listing<Unsettled>>> {
    Ok(Json(peek::list(&call.agent, wanted).await?))
}

pub(crate) async fn route(
    call: Call,
    Json(question): Json<Question>,
) -> Result<Json<Listing<Step>>> {
    Ok(Json(route::explain(&call.agent, question).await?))
}

pub(crate) async fn trace(
    call: Call,
    Query(wanted): Query<trace::ViewQuery>,
) -> Result<Json<trace::Trace>> {
    Ok(Json(trace::follow(&call.agent, wanted).await?))
}

pub(crate) async fn drops(
    call: Call,
    Query(wanted): Query<drops::ViewQuery>,
) -> Result<Json<Listing<drops::Dropped>>> {
    limit(wanted.limit, 1)?;
    Ok(Json(drops::list(&call.agent, wanted).await?))
}

pub(crate) async fn health(call: Call, (): ()) -> Result<Json<Health>> {
    Ok(Json(health::show(&call.agent).await?))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Stopping {
    /// Whether every partition would still accept writes.
    can_stop: bool,
    reasons: Vec<String>,
}

pub(crate) async fn can_stop(call: Call, (): ()) -> Result<Json<Stopping>> {
    let node =
        call.name("node").parse().map_err(|_| gateway::no_such("node", call.name("node")))?;
    let (_, reasons) = health::can_stop(&call.agent, Some(node)).await?;
    Ok(Json(Stopping { can_stop: reasons.is_empty(), reasons }))
}
