//! The views for the command line.

use gateway::Agent;
use gateway::admin::{AdminRequest, encode_response};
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
    /// [`backlog::count_unsettled_dead_letters`]
    OpenLetters,
    /// [`lags::count_messages`]
    Lags(Vec<lags::NamedCursor>),
    /// [`peek::list`]
    Peek(peek::ViewQuery),
    /// [`route::explain`]
    Route(Question),
    /// [`trace::trace_message`]
    Trace(trace::ViewQuery),
    /// [`drops::list`]
    Drops(drops::ViewQuery),
    /// The findings of [`health::check`]
    Findings,
    /// The findings of [`health::check_with_fresh_stats`]
    FreshFindings,
    /// [`health::can_stop`]
    CanStop(Option<i32>),
    /// [`subscriptions_of::receive`]
    Receive(String, subscriptions::NextAction),
    /// [`access::describe_user_permissions`]
    Rights(String),
    /// [`access::preview_user_deletion`]
    Remains(String),
    /// [`permission::explain_permission`]
    TestPermission(PermissionQuery),
    /// [`permission::super_users`]
    SuperUsers,
    /// [`access::list_copy_sources`]
    Copies,
    /// [`health::can_restart`]
    CanRestart(Option<i32>),
    /// [`health::reserve_stop`]
    ReserveStop(Option<i32>),
    /// [`health::is_other_node_catching_up`]
    OthersCatchUp,
    /// [`health::count_under_replicated`]
    UnderReplicated,
}

impl AdminRequest for InsightRequest {
    const NAME: &'static str = "insight";

    /// Runs the view that the command line has requested, with the caller's permissions, and
    /// returns its result as JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        match self {
            InsightRequest::Connections(query) => {
                encode_response(&connections::list(&agent, query).await)
            }
            InsightRequest::Close(id) => encode_response(&connections::close(&agent, &id).await),
            InsightRequest::Backlog(query) => encode_response(&backlog::list(&agent, query).await),
            InsightRequest::OpenLetters => {
                encode_response(&backlog::count_unsettled_dead_letters(&agent).await)
            }
            InsightRequest::Lags(cursors) => {
                encode_response(&Ok(lags::count_messages(&agent, cursors).await))
            }
            InsightRequest::Peek(query) => encode_response(&peek::list(&agent, query).await),
            InsightRequest::Route(query) => encode_response(&route::explain(&agent, query).await),
            InsightRequest::Trace(query) => {
                encode_response(&trace::trace_message(&agent, query).await)
            }
            InsightRequest::Drops(query) => encode_response(&drops::list(&agent, query).await),
            InsightRequest::Rights(user) => {
                encode_response(&access::describe_user_permissions(&agent, &user))
            }
            InsightRequest::Remains(user) => {
                encode_response(&access::preview_user_deletion(&agent, &user).await)
            }
            InsightRequest::TestPermission(query) => {
                encode_response(&permission::explain_permission(&agent, &query))
            }
            InsightRequest::SuperUsers => encode_response(&permission::super_users(&agent)),
            InsightRequest::Copies => encode_response(&access::list_copy_sources(&agent)),
            InsightRequest::Findings => {
                encode_response(&health::check(&agent).await.map(|health| health.findings))
            }
            InsightRequest::FreshFindings => encode_response(
                &health::check_with_fresh_stats(&agent)
                    .await
                    .map(|health| health.findings),
            ),
            InsightRequest::CanStop(node) => encode_response(&health::can_stop(&agent, node).await),
            InsightRequest::ReserveStop(node) => {
                encode_response(&health::reserve_stop(&agent, node).await)
            }
            InsightRequest::OthersCatchUp => {
                encode_response(&health::is_other_node_catching_up(&agent))
            }
            InsightRequest::UnderReplicated => {
                encode_response(&health::count_under_replicated(&agent).await)
            }
            InsightRequest::CanRestart(node) => {
                encode_response(&health::can_restart(&agent, node).await)
            }
            InsightRequest::Receive(token, next) => {
                encode_response(&subscriptions::receive(&agent, token, next).await)
            }
        }
    }
}
