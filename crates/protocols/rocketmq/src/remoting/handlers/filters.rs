//! Finds the filter of a pull, and checks a filter before its consumer starts.
//!
//! A push consumer sends its filter only with its heartbeats, and may reach a new node 30 seconds before the next one. A wrong
//! filter would skip messages for good. So in doubt the pull is refused, and the client repeats it.

use broker::groups::member_list;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::member_list::Filter;
use env::clock::timeout;
use gateway::Expression;
use serde::Deserialize;

use super::members::Subscription;
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::refusal::{Code, Refusal, Result};

/// A client pulls with a new version of its subscription just before its heartbeat brings that.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);

/// A group and a topic.
type Reading<'a> = (&'a Arc<str>, &'a str);

pub(crate) async fn of_pull(
    call: &Call,
    reading: Reading<'_>,
    is_in_pull: bool,
) -> Result<Expression> {
    let fields = &call.request.fields;
    let own = own(call, reading);
    let is_sql = fields.get("expressionType") == Some("SQL92");
    if is_in_pull {
        let given = Filter { is_sql, text: fields.get("subscription").unwrap_or_default().into() };
        return Ok(match own.filter(|it| it.0.text == given.text) {
            Some((own, _)) => expression(&Filter { is_sql: is_sql || own.is_sql, ..own }),
            // Go's push consumer calls every filter a list of tags.
            None if call.request.language == "GO" && !is_sql && may_be_sql(&given.text) => {
                let mut stored = Box::pin(of_group(call, reading)).await?.into_iter();
                expression(&stored.find(|it| it.text == given.text).ok_or_else(unknown)?)
            }
            None => expression(&given),
        });
    }

    let version = call.optional("subVersion")?.unwrap_or(0);
    match own {
        Some((filter, known)) if known >= version => Ok(expression(&filter)),
        // Java's client compares tags itself, too.
        _ if call.request.language == "JAVA" && fields.get("expressionType") == Some("TAG") => {
            Ok(Expression::default())
        }
        Some(_) => {
            let newer =
                Box::pin(timeout(HEARTBEAT_WAIT, next_heartbeat(call, reading, version))).await;
            newer.ok_or_else(|| {
                Code::OldSubscription.because("the consumer's subscription is not the latest")
            })
        }
        None => match &*Box::pin(of_group(call, reading)).await? {
            [agreed] => Ok(expression(agreed)),
            _ => Err(unknown()),
        },
    }
}

/// The filter in the last heartbeat of the connection, with its version.
fn own(call: &Call, (group, topic): Reading<'_>) -> Option<(Filter, i64)> {
    let state = call.client.state.lock();
    let membership = state.groups.get(group)?;
    Some((
        membership.filters.iter().find(|it| *it.0 == *topic)?.1.clone(),
        *membership.versions.get(topic)?,
    ))
}

async fn next_heartbeat(call: &Call, reading: Reading<'_>, version: i64) -> Expression {
    loop {
        let changed = call.client.changes.notified();
        if let Some((filter, _)) = own(call, reading).filter(|it| it.1 >= version) {
            return expression(&filter);
        }
        changed.await;
    }
}

/// The different filters that the members have for the topic.
async fn of_group(call: &Call, (group, topic): Reading<'_>) -> Result<Vec<Filter>> {
    let all = call
        .agent
        .call_member_list(group, member_list::Call::Filters, call.time_left())
        .await?
        .filters;
    Ok(all.into_iter().filter(|it| *it.0 == *topic).map(|it| it.1).collect())
}

/// Every condition has an operator or a space.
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

pub(crate) fn check(call: &Call) -> Result<Frame> {
    #[derive(Deserialize)]
    struct Body {
        #[serde(rename = "subscriptionData")]
        subscription: Subscription,
    }
    expression(&call.json::<Body>()?.subscription.filter()).check()?;
    Ok(Frame::default())
}
