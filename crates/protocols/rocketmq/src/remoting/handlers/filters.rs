//! Finds the filter of a pull, and checks a filter before its consumer starts.
//!
//! A push consumer sends its filter only with its heartbeats, and may reach a new node 30 seconds before the next one. A wrong
//! filter would skip messages for good. So in doubt the pull is refused, and the client repeats it.

use std::sync::Arc;
use std::time::Duration;

use broker::groups::member_list::{self, Filter};
use env::clock::timeout;
use gateway::Expression;
use serde::Deserialize;

use super::members::Subscription;
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::refusal::{Code, Refusal, Result};

/// A client pulls with a new version of its subscription just before its heartbeat brings that.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);

/// The filter for a pull of a group in a topic. With `is_in_pull`, the request carries the filter itself.
pub(crate) async fn of_pull(
    call: &Call,
    group: &Arc<str>,
    topic: &str,
    is_in_pull: bool,
) -> Result<Expression> {
    let fields = &call.request.fields;
    let from_heartbeat = of_heartbeat(call, group, topic);

    if is_in_pull {
        let is_sql = fields.get("expressionType") == Some("SQL92");
        let given = Filter { is_sql, text: fields.get("subscription").unwrap_or_default().into() };
        return Ok(
            match from_heartbeat.filter(|(from_heartbeat, _)| from_heartbeat.text == given.text) {
                Some((from_heartbeat, _)) => expression(&Filter {
                    is_sql: is_sql || from_heartbeat.is_sql,
                    ..from_heartbeat
                }),
                // Go's push consumer calls every filter a list of tags.
                None if call.request.language == "GO" && !is_sql && may_be_sql(&given.text) => {
                    let stored = Box::pin(of_group(call, group, topic)).await?;
                    let same = stored.iter().find(|filter| filter.text == given.text);
                    expression(same.ok_or_else(unknown)?)
                }
                None => expression(&given),
            },
        );
    }

    let version = call.optional("subVersion")?.unwrap_or(0);
    match from_heartbeat {
        Some((filter, known)) if known >= version => Ok(expression(&filter)),
        // Java's client compares tags itself, too.
        _ if call.request.language == "JAVA" && fields.get("expressionType") == Some("TAG") => {
            Ok(Expression::default())
        }
        Some(_) => {
            let newer =
                Box::pin(timeout(HEARTBEAT_WAIT, next_heartbeat(call, group, topic, version)))
                    .await;
            newer.ok_or_else(|| {
                Code::OldSubscription.because("the consumer's subscription is not the latest")
            })
        }
        None => match &*Box::pin(of_group(call, group, topic)).await? {
            [agreed] => Ok(expression(agreed)),
            _ => Err(unknown()),
        },
    }
}

/// The filter in the last heartbeat of the connection, with its version.
fn of_heartbeat(call: &Call, group: &str, topic: &str) -> Option<(Filter, i64)> {
    let state = call.client.state.lock();
    let membership = state.groups.get(group)?;
    let (_, filter) = membership.filters.iter().find(|(name, _)| **name == *topic)?;
    let version = *membership.versions.get(topic)?;
    Some((filter.clone(), version))
}

/// Waits for a heartbeat with at least this version of the subscription, and returns its filter.
async fn next_heartbeat(call: &Call, group: &str, topic: &str, version: i64) -> Expression {
    loop {
        let changed = call.client.changes.notified();
        if let Some((filter, known)) = of_heartbeat(call, group, topic)
            && known >= version
        {
            return expression(&filter);
        }
        changed.await;
    }
}

/// The different filters that the members have for the topic.
async fn of_group(call: &Call, group: &Arc<str>, topic: &str) -> Result<Vec<Filter>> {
    let answer =
        call.agent.call_member_list(group, member_list::Call::Filters, call.time_left()).await?;
    let of_topic = answer.filters.into_iter().filter(|(name, _)| **name == *topic);
    Ok(of_topic.map(|(_, filter)| filter).collect())
}

/// Whether a filter may be SQL and not a list of tags. Every SQL condition has an operator or a space.
fn may_be_sql(text: &str) -> bool {
    text.split("||")
        .any(|tag| tag.trim().contains(|it: char| it.is_whitespace() || "=<>(".contains(it)))
}

fn unknown() -> Refusal {
    Code::NoSubscription.because("the broker does not know the consumer's subscription yet")
}

fn expression(filter: &Filter) -> Expression {
    Expression { kind: if filter.is_sql { 2 } else { 1 }, expression: filter.text.to_string() }
}

/// Tells a consumer before it starts whether its filter is valid.
pub(crate) fn check(call: &Call) -> Result<Frame> {
    #[derive(Deserialize)]
    struct Body {
        #[serde(rename = "subscriptionData")]
        subscription: Subscription,
    }
    expression(&call.json::<Body>()?.subscription.filter()).check()?;
    Ok(Frame::default())
}
