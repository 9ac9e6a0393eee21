//! Answers "may this user do that?" for `walser acl test` and the console.
//!
//! Nothing is decided here. Each query goes to the function that real requests call: that of its protocol, or else that of the guard.

pub(crate) mod query;

use broker::access::{AMQP, Action, COPIES, Defect, Resource, ResourceKind, SCHEMAS, WILDCARD};
use gateway::{Agent, Kind, Result};

pub use self::query::{PermissionQuery, Verdict};
use crate::inspector::Inspector;

/// Tells whether this node would authorize a hypothetical request, and why. It runs the same checks as a real request: those of the protocol that owns the resource, or else the ACLs.
#[deprecated = "RN:pub:1603274:test:explain_permission"]
pub fn test(agent: &Agent, query: &PermissionQuery) -> Result<Verdict> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    validate_query(query)?;

    let gateway = agent.gateway();
    let user = query.principal.strip_prefix("User:").unwrap_or_default();
    if gateway.guard().policy().user_id(user).is_none() {
        return Ok(Verdict::refused("the user is deleted, so nobody can log in with its name"));
    }

    let protocols = gateway.part::<Inspector>().protocols.read().clone();
    if let Some(decision) = protocols.iter().find_map(|protocol| protocol.authorize(gateway, query))
    {
        return Ok(decision);
    }

    // No protocol has taken the query. So if it names an MQTT topic, a NATS subject or an AMQP queue, that protocol is not compiled in.
    let resource = query.resource();
    let protocol_resource = resource.names().or(resource.subjects()).or(query.topic_after(AMQP));
    Kind::Invalid.unless(protocol_resource.is_none(), "This build lacks that protocol.")?;

    let guard = gateway.guard();
    if let Some(subject) = query.topic_after(SCHEMAS) {
        return Ok(guard.explain_schema(query.who(), query.action, subject).into());
    }
    if query.action == Action::Write
        && query.kind == ResourceKind::Topic
        && broker::is_internal(&query.name)
    {
        return Ok(Verdict::refused("only the broker writes to an internal topic"));
    }

    let mut decision =
        Verdict::from(guard.explain(&query.principal, query.address, query.action, resource));
    let is_read = query.action == Action::Read && query.kind == ResourceKind::Topic;
    // A user who is only denied some source topics of a dead-letter topic may read the rest of it.
    if !decision.allowed && is_read && guard.filters_sources(query.who(), &query.name) {
        let reason = format!("but some dead letters are hidden, because of {}", decision.reason);
        return Ok(Verdict { allowed: true, reason });
    }

    let has_amqp_patterns = guard.policy().acls().amqp_of(&query.principal).next().is_some();
    if !decision.allowed && has_amqp_patterns && query.kind == ResourceKind::Topic {
        decision.reason += "; the user's patterns count only for AMQP and STOMP, so test them with amqp:VHOST/NAME";
    }
    Ok(decision)
}

/// Rejects a permission query about a request that no client can make, such as one with an impossible principal or resource name.
fn validate_query(query: &PermissionQuery) -> Result<()> {
    if let Some(defect) = Defect::of_principal(&query.principal).filter(Defect::matches_nothing) {
        return Err(Kind::Invalid.because(format_args!("Cannot test this: {defect}.")));
    }
    // The pseudo-topic `@copies:TOPIC` exists only in ACLs, where it modifies reads of that topic.
    if let Some(topic) = query.topic_after(COPIES) {
        return Err(Kind::Invalid.because(format_args!("Test reading the topic {topic} instead.")));
    }

    let is_possible = match query.topic_after(AMQP) {
        // An AMQP queue is `VHOST/NAME`. Unlike in ACLs, the virtual host is not escaped.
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
