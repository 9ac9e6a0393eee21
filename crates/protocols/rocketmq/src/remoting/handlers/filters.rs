//! Finds the filter of a pull, and checks a filter before its consumer starts.
//!
//! A push consumer sends its filter only with its heartbeats, and may reach a new node 30 seconds
//! before the next one. A wrong filter would skip messages for good. So in doubt the pull is
//! rejected, and the client repeats it.

use std::sync::Arc;
use std::time::Duration;

use broker::groups::member_list::{self, Filter};
use env::clock::timeout;
use gateway::Expression;
use serde::Deserialize;

use super::members::Subscription;
use crate::remoting::call::Call;
use crate::remoting::error::{Code, RemotingError, Result};
use crate::remoting::frame::Frame;

/// A client pulls with a new version of its subscription just before its heartbeat brings that.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);

/// Returns the message filter (tags or SQL) of a pull that carries the filter's text in its
/// request.
///
/// The request may call a SQL filter a list of tags. So if the connection's last heartbeat has a
/// filter with the same text, and says that it is SQL, that counts.
pub(crate) async fn filter_from_request(
    call: &Call,
    group: &Arc<str>,
    topic: &str,
) -> Result<Expression> {
    let fields = &call.request.fields;
    let from_heartbeat = heartbeat_filter(call, group, topic);
    let is_sql = fields.get("expressionType") == Some("SQL92");
    let requested = Filter {
        is_sql,
        text: fields.get("subscription").unwrap_or_default().into(),
    };
    Ok(
        match from_heartbeat.filter(|(filter, _)| filter.text == requested.text) {
            Some((filter, _)) => to_expression(&Filter {
                is_sql: is_sql || filter.is_sql,
                ..filter
            }),
            // Go's push consumer calls every filter a list of tags. Without its heartbeat, ask the
            // coordinator what the group's members have registered.
            None if call.request.language == "GO" && !is_sql && may_be_sql(&requested.text) => {
                let group_filters = Box::pin(fetch_group_filters(call, group, topic)).await?;
                let matching = group_filters
                    .iter()
                    .find(|filter| filter.text == requested.text);
                to_expression(matching.ok_or_else(unknown_subscription_error)?)
            }
            None => to_expression(&requested),
        },
    )
}

/// Returns the message filter (tags or SQL) of a pull that names only the version of its
/// subscription. The filter comes from this connection's heartbeats, or else from the group's other
/// members if they all agree.
///
/// A wrong filter would skip messages for good, so in doubt this fails and the client retries.
pub(crate) async fn filter_from_subscription(
    call: &Call,
    group: &Arc<str>,
    topic: &str,
) -> Result<Expression> {
    let fields = &call.request.fields;
    let from_heartbeat = heartbeat_filter(call, group, topic);

    let version = call.parse_optional_field("subVersion")?.unwrap_or(0);
    match from_heartbeat {
        Some((filter, heartbeat_version)) if heartbeat_version >= version => {
            Ok(to_expression(&filter))
        }
        // Java's client compares tags itself, so it can take all messages.
        _ if call.request.language == "JAVA" && fields.get("expressionType") == Some("TAG") => {
            Ok(Expression::default())
        }
        Some(_) => {
            let newer = Box::pin(timeout(
                HEARTBEAT_WAIT,
                wait_for_heartbeat_filter(call, group, topic, version),
            ))
            .await;
            newer.ok_or_else(|| {
                Code::OldSubscription.with_message("the consumer's subscription is not the latest")
            })
        }
        None => match &*Box::pin(fetch_group_filters(call, group, topic)).await? {
            [agreed] => Ok(to_expression(agreed)),
            _ => Err(unknown_subscription_error()),
        },
    }
}

/// The filter in the last heartbeat of the connection, with its version.
fn heartbeat_filter(call: &Call, group: &str, topic: &str) -> Option<(Filter, i64)> {
    let state = call.client.state.lock();
    let membership = state.groups.get(group)?;
    let (_, filter) = membership
        .filters
        .iter()
        .find(|(name, _)| **name == *topic)?;
    let version = *membership.subscription_versions.get(topic)?;
    Some((filter.clone(), version))
}

/// Waits for a heartbeat with at least this version of the subscription, and returns its filter.
async fn wait_for_heartbeat_filter(
    call: &Call,
    group: &str,
    topic: &str,
    version: i64,
) -> Expression {
    loop {
        let changed = call.client.state_changed.notified();
        if let Some((filter, heartbeat_version)) = heartbeat_filter(call, group, topic)
            && heartbeat_version >= version
        {
            return to_expression(&filter);
        }
        changed.await;
    }
}

/// Asks the coordinator for the distinct filters that the group's members have for the topic.
async fn fetch_group_filters(call: &Call, group: &Arc<str>, topic: &str) -> Result<Vec<Filter>> {
    let response = call
        .agent
        .call_coordinator(
            group,
            member_list::MemberListRequest::Filters,
            call.time_left(),
        )
        .await?;
    let of_topic = response
        .filters
        .into_iter()
        .filter(|(name, _)| **name == *topic);
    Ok(of_topic.map(|(_, filter)| filter).collect())
}

/// Whether a filter may be SQL and not a list of tags. Every SQL condition has an operator or a
/// space.
fn may_be_sql(text: &str) -> bool {
    text.split("||").any(|tag| {
        tag.trim()
            .contains(|character: char| character.is_whitespace() || "=<>(".contains(character))
    })
}

fn unknown_subscription_error() -> RemotingError {
    Code::NoSubscription.with_message("the broker does not know the consumer's subscription yet")
}

fn to_expression(filter: &Filter) -> Expression {
    Expression {
        kind: if filter.is_sql { 2 } else { 1 },
        expression: filter.text.to_string(),
    }
}

/// Handles CHECK_CLIENT_CONFIG: tells a consumer before it starts whether its message filter is
/// valid.
pub(crate) fn validate_filter(call: &Call) -> Result<Frame> {
    #[derive(Deserialize)]
    struct Body {
        #[serde(rename = "subscriptionData")]
        subscription: Subscription,
    }
    to_expression(&call.parse_json_body::<Body>()?.subscription.filter()).check()?;
    Ok(Frame::default())
}
