//! Answers "may this user do that?" for `walser acl test` and the console.
//!
//! Nothing is decided here. Each question goes to the function that real requests call: that of
//! its protocol, or else that of the guard.

pub(crate) mod query;

use broker::access::{AMQP, Action, COPIES, Defect, Resource, ResourceKind, SCHEMAS, WILDCARD};
use gateway::{Agent, Kind, Result};

pub use self::query::{PermissionQuery, Verdict};
use crate::inspector::Inspector;

/// Tells whether this node would allow a request, and why.
pub fn test(agent: &Agent, query: &PermissionQuery) -> Result<Verdict> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    validate(query)?;

    let gateway = agent.gateway();
    let user = query.principal.strip_prefix("User:").unwrap_or_default();
    if gateway.guard().policy().user_id(user).is_none() {
        return Ok(Verdict::refused("the user is deleted, so nobody can log in with its name"));
    }

    let protocols = gateway.part::<Inspector>().protocols.read().clone();
    if let Some(verdict) = protocols.iter().find_map(|protocol| protocol.authorize(gateway, query))
    {
        return Ok(verdict);
    }

    let resource = query.resource();
    let is_of_protocol = resource.names().or(resource.subjects()).or(query.topic_after(AMQP));
    Kind::Invalid.unless(is_of_protocol.is_none(), "This build lacks that protocol.")?;

    let guard = gateway.guard();
    if let Some(subject) = query.topic_after(SCHEMAS) {
        return Ok(guard.explain_schema(query.who(), query.action, subject).into());
    }
    if query.action == Action::Write && query.topic_after("").is_some_and(broker::is_internal) {
        return Ok(Verdict::refused("only the broker writes to an internal topic"));
    }

    let mut verdict =
        Verdict::from(guard.explain(&query.principal, query.address, query.action, resource));
    let is_read = query.action == Action::Read && query.kind == ResourceKind::Topic;
    if !verdict.allowed && is_read && guard.filters_sources(query.who(), &query.name) {
        let reason = format!("but some dead letters are hidden, because of {}", verdict.reason);
        return Ok(Verdict { allowed: true, reason });
    }

    let has_patterns = guard.policy().acls().amqp_of(&query.principal).next().is_some();
    if !verdict.allowed && has_patterns && query.kind == ResourceKind::Topic {
        verdict.reason += "; the user's patterns count only for AMQP and STOMP, so test them with amqp:VHOST/NAME";
    }
    Ok(verdict)
}

/// Refuses a question about a request that no client can make.
fn validate(query: &PermissionQuery) -> Result<()> {
    if let Some(defect) = Defect::of_principal(&query.principal).filter(Defect::matches_nothing) {
        return Err(Kind::Invalid.because(format_args!("Cannot test this: {defect}.")));
    }
    if let Some(topic) = query.topic_after(COPIES) {
        return Err(Kind::Invalid.because(format_args!("Test reading the topic {topic} instead.")));
    }

    let is_possible = match query.topic_after(AMQP) {
        // Here the virtual host is not escaped.
        Some(queue) => queue.contains('/'),
        None => query.name == WILDCARD || query.resource().can_exist(),
    };
    let defect = Defect::ImpossibleName(query.name.clone());
    Kind::Invalid.unless(
        is_possible,
        format_args!(
            "Cannot test this: {defect}. Write amqp:VHOST/NAME or amqp:/NAME for a queue."
        ),
    )
}

/// The principals to which no ACL applies.
pub fn super_users(agent: &Agent) -> Result<Vec<String>> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    Ok(agent.gateway().config().security.super_users.clone())
}
