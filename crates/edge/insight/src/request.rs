//! The views for the command line.

use gateway::Agent;
use gateway::admin::{AdminRequest, json};
use serde::{Deserialize, Serialize};

use crate::permission::{self, PermissionQuery};
use crate::protocol::Question;
use crate::{access, backlog, connections, drops, health, lags, peek, route, subscriptions, trace};

/// A request of the command line. Each has the arguments and the response of its view.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InsightRequest {
    /// [`report_connections::list`]
    Connections(connections::ViewQuery),
    /// [`report_connections::close`]
    Close(String),
    /// [`backlog::list`]
    Backlog(backlog::ViewQuery),
    /// [`backlog::open_letters`]
    OpenLetters,
    /// [`lags::count`]
    Lags(Vec<lags::NamedCursor>),
    /// [`peek::list`]
    Peek(peek::ViewQuery),
    /// [`route::explain`]
    Route(Question),
    /// [`trace::follow`]
    Trace(trace::ViewQuery),
    /// [`drops::list`]
    Drops(drops::ViewQuery),
    /// The findings of [`health::show`]
    Findings,
    /// The findings of [`health::show_fresh`]
    FreshFindings,
    /// [`health::can_stop`]
    CanStop(Option<i32>),
    /// [`subscriptions_of::receive`]
    Receive(String, subscriptions::NextAction),
    /// [`access::rights_of`]
    Rights(String),
    /// [`access::remains_of`]
    Remains(String),
    /// [`permission::test`]
    TestPermission(PermissionQuery),
    /// [`permission::super_users`]
    SuperUsers,
    /// [`access::copies`]
    Copies,
    /// [`health::can_restart`]
    CanRestart(Option<i32>),
    /// [`health::reserve_stop`]
    ReserveStop(Option<i32>),
    /// [`health::others_catch_up`]
    OthersCatchUp,
    /// [`health::under_replicated`]
    UnderReplicated,
}

impl AdminRequest for InsightRequest {
    const NAME: &'static str = "insight";

    /// Runs the view that the command line has requested, with the caller's permissions, and returns its result as JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        match self {
            InsightRequest::Connections(query) => json(&connections::list(&agent, query).await),
            InsightRequest::Close(id) => json(&connections::close(&agent, &id).await),
            InsightRequest::Backlog(query) => json(&backlog::list(&agent, query).await),
            InsightRequest::OpenLetters => json(&backlog::open_letters(&agent).await),
            InsightRequest::Lags(cursors) => json(&Ok(lags::count(&agent, cursors).await)),
            InsightRequest::Peek(query) => json(&peek::list(&agent, query).await),
            InsightRequest::Route(query) => json(&route::explain(&agent, query).await),
            InsightRequest::Trace(query) => json(&trace::follow(&agent, query).await),
            InsightRequest::Drops(query) => json(&drops::list(&agent, query).await),
            InsightRequest::Rights(user) => json(&access::rights_of(&agent, &user)),
            InsightRequest::Remains(user) => json(&access::remains_of(&agent, &user).await),
            InsightRequest::TestPermission(query) => json(&permission::test(&agent, &query)),
            InsightRequest::SuperUsers => json(&permission::super_users(&agent)),
            InsightRequest::Copies => json(&access::copies(&agent)),
            InsightRequest::Findings => {
                json(&health::show(&agent).await.map(|health| health.findings))
            }
            InsightRequest::FreshFindings => {
                json(&health::show_fresh(&agent).await.map(|health| health.findings))
            }
            InsightRequest::CanStop(node) => json(&health::can_stop(&agent, node).await),
            InsightRequest::ReserveStop(node) => json(&health::reserve_stop(&agent, node).await),
            InsightRequest::OthersCatchUp => json(&health::others_catch_up(&agent)),
            InsightRequest::UnderReplicated => json(&health::under_replicated(&agent).await),
            InsightRequest::CanRestart(node) => json(&health::can_restart(&agent, node).await),
            InsightRequest::Receive(token, next) => {
                json(&subscriptions::receive(&agent, token, next).await)
            }
        }
    }
}
