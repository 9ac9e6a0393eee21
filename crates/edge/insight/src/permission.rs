//! Answers "may this user do that?" for `walser acl test` and the console.
//!
//! Nothing is decided here. Each query goes to the function that real requests call: that of its
//! protocol, or else that of the guard.

pub(crate) mod query;

use broker::access::{
    AMQP_ACL_PREFIX, Action, COPIES_ACL_PREFIX, PolicyMistake, Resource, ResourceKind,
    SCHEMA_ACL_PREFIX, WILDCARD,
};
use gateway::{Agent, Kind, Result};

pub use self::query::{PermissionDecision, PermissionQuery};
use crate::inspector::Inspector;

/// Tells whether this node would authorize a hypothetical request, and why. It runs the same checks
/// as a real request: those of the protocol that owns the resource, or else the ACLs.
pub fn explain_permission(agent: &Agent, query: &PermissionQuery) -> Result<PermissionDecision> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    validate_query(query)?;

    let gateway = agent.gateway();
    let user = query.principal.strip_prefix("User:").unwrap_or_default();
    if gateway.guard().policy().user_id(user).is_none() {
        return Ok(PermissionDecision::denied(
            "the user is deleted, so nobody can log in with its name",
        ));
    }

    let protocols = gateway.extension::<Inspector>().protocols.read().clone();
    if let Some(decision) = protocols
        .iter()
        .find_map(|protocol| protocol.authorize(gateway, query))
    {
        return Ok(decision);
    }

    // No protocol has taken the query. So if it names an MQTT topic, a NATS subject or an AMQP
    // queue, that protocol is not compiled in.
    let resource = query.resource();
    let protocol_resource = resource
        .mqtt_filter()
        .or(resource.nats_filter())
        .or(query.strip_topic_prefix(AMQP_ACL_PREFIX));
    Kind::Invalid.ensure(
        protocol_resource.is_none(),
        "This build lacks that protocol.",
    )?;

    let guard = gateway.guard();
    if let Some(subject) = query.strip_topic_prefix(SCHEMA_ACL_PREFIX) {
        return Ok(guard
            .explain_schema(query.principal_and_address(), query.action, subject)
            .into());
    }
    if query.action == Action::Write
        && query.kind == ResourceKind::Topic
        && broker::is_internal(&query.name)
    {
        return Ok(PermissionDecision::denied(
            "only the broker writes to an internal topic",
        ));
    }

    let mut decision = PermissionDecision::from(guard.explain(
        &query.principal,
        query.address,
        query.action,
        resource,
    ));
    let is_read = query.action == Action::Read && query.kind == ResourceKind::Topic;
    // A user who is only denied some source topics of a dead-letter topic may read the rest of it.
    if !decision.allowed
        && is_read
        && guard.needs_dead_letter_filter(query.principal_and_address(), &query.name)
    {
        let reason = format!(
            "but some dead letters are hidden, because of {}",
            decision.reason
        );
        return Ok(PermissionDecision {
            allowed: true,
            reason,
        });
    }

    let has_amqp_patterns = guard
        .policy()
        .acls()
        .amqp_acls_of(&query.principal)
        .next()
        .is_some();
    if !decision.allowed && has_amqp_patterns && query.kind == ResourceKind::Topic {
        decision.reason += "; the user's patterns count only for AMQP and STOMP, so test them with amqp:VHOST/NAME";
    }
    Ok(decision)
}

/// Rejects a permission query about a request that no client can make, such as one with an
/// impossible principal or resource name.
fn validate_query(query: &PermissionQuery) -> Result<()> {
    if let Some(defect) =
        PolicyMistake::in_principal(&query.principal).filter(PolicyMistake::matches_nothing)
    {
        return Err(Kind::Invalid.error(format_args!("Cannot test this: {defect}.")));
    }
    // The pseudo-topic `@copies:TOPIC` exists only in ACLs, where it modifies reads of that topic.
    if let Some(topic) = query.strip_topic_prefix(COPIES_ACL_PREFIX) {
        return Err(Kind::Invalid.error(format_args!("Test reading the topic {topic} instead.")));
    }

    let is_possible = match query.strip_topic_prefix(AMQP_ACL_PREFIX) {
        // An AMQP queue is `VHOST/NAME`. Unlike in ACLs, the virtual host is not escaped.
        Some(queue) => queue.contains('/'),
        None => query.name == WILDCARD || query.resource().can_exist(),
    };
    let defect = PolicyMistake::ImpossibleName(query.name.clone());
    Kind::Invalid.ensure(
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
