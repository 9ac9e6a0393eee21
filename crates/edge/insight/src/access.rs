//! What the deletion of a user ends and leaves, and which ACLs reach a topic through copies.

use std::collections::{BTreeMap, BTreeSet};

use broker::access::{Action, Resource, principal_of};
use broker::topology::Route;
use gateway::{Agent, Result};
use serde::{Deserialize, Serialize};

use crate::backlog;
use crate::nodes::{NodeRequest, NodeResponse, call_all_nodes};
use crate::protocol::Backlog;

/// What the deletion of a user ends, and what it leaves. Each entry is a human-readable line.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct UserRemains {
    /// Why the deletion would be refused, such as for the last administrator.
    #[serde(default)]
    pub refusal: Option<String>,
    /// The user's ACLs and quotas. They are removed with the user.
    pub rights: Vec<String>,
    /// The ways to authenticate without a stored password. They end with the user.
    #[serde(default)]
    pub logins: Vec<String>,
    /// What stays: the user's entry in `super.users`, its routes, and the messages that it may have
    /// scheduled.
    pub effects: Vec<String>,
    /// The user's sessions that have waiting messages. They are deleted with the user.
    pub sessions: Vec<Backlog>,
    /// The delegation tokens that the user owns, has requested or may renew. They are revoked with the user.
    #[serde(default)]
    pub tokens: Vec<String>,
}

/// Lists the ACLs that name a user, and its entry in `super.users`, one line each. The caller needs
/// Describe on the cluster.
pub fn describe_user_permissions(agent: &Agent, user: &str) -> Result<Vec<String>> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let principal = principal_of(user);
    let policy = agent.gateway().guard().policy();

    let acls = policy
        .acls()
        .iter()
        .filter(|acl| acl.principal == principal)
        .map(ToString::to_string);
    let super_user_line = agent
        .is_super_user(user)
        .then(|| format!("super.users has {principal}"));
    Ok(super_user_line.into_iter().chain(acls).collect())
}

/// Previews the deletion of a user, without changing anything: whether it would be rejected, what
/// would end with the user (ACLs, quotas, other ways to authenticate, sessions, tokens), and what
/// would stay in force.
#[env::boxed]
pub async fn preview_user_deletion(agent: &Agent, user: &str) -> Result<UserRemains> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let deletion_error = agent
        .check_user_deletion(user)
        .await
        .err()
        .map(|error| error.message);
    let principal = principal_of(user);

    let policy = agent.gateway().guard().policy();
    let acls = policy
        .acls_of(user)
        .filter(|acl| acl.allows)
        .map(ToString::to_string);
    let quotas = policy
        .quota_entities_of(user)
        .map(|entity| format!("the quotas of {entity}"));
    let permissions = acls.chain(quotas).collect();

    // `effects` lists what outlives the user.
    let mut effects = Vec::from_iter(agent.is_super_user(user).then(|| {
        format!("super.users has {principal}, so a new user with this name is a super user")
    }));
    let allows_without_acl = agent.gateway().config().security.allows_without_acl;
    let surviving_acls = policy.acls_surviving_deletion(user, allows_without_acl);
    effects.extend(surviving_acls.iter().map(|acl| format!("the ACL '{acl}'")));

    // The AMQP bindings, policies and exchange settings that the user has created keep routing
    // messages.
    let image = agent.gateway().image();
    let user_routes = image
        .topology()
        .authors()
        .filter(|(_, author)| *author.principal == principal);
    effects.extend(user_routes.map(|(route, _)| match route {
        Route::Queue(name) => format!("the dead-letter exchange of queue {name}"),
        Route::Exchange(name) => format!("the alternate exchange of exchange {name}"),
        Route::Binding(binding) => {
            format!(
                "the binding '{}' of exchange {}",
                binding.key, binding.source
            )
        }
        Route::Policy(name) => format!("the policy {name}"),
    }));
    effects.extend(describe_scheduled_messages(agent, &principal).await?);

    let tokens = describe_delegation_tokens(agent, &principal);
    let sessions = session_backlogs(agent, principal).await;
    Ok(UserRemains {
        refusal: deletion_error,
        rights: permissions,
        logins: describe_other_auth_methods(agent, user),
        effects,
        sessions,
        tokens,
    })
}

/// Describes the delegation tokens that belong to `principal`, one line each. Only a caller that
/// may revoke tokens sees them.
fn describe_delegation_tokens(agent: &Agent, principal: &str) -> Vec<String> {
    if !agent.is_allowed(Action::Alter, Resource::CLUSTER) {
        return Vec::new();
    }

    let policy = agent.gateway().guard().policy();
    let tokens = policy
        .tokens()
        .values()
        .filter(|token| token.belongs_to(principal));
    tokens
        .map(|token| format!("{}, which logs in as {}", token.id, token.owner))
        .collect()
}

/// Asks all nodes for the backlogs of the MQTT sessions that belong to `principal`. Leaves out
/// those that the caller may not describe.
async fn session_backlogs(agent: &Agent, principal: String) -> Vec<Backlog> {
    let mut partial_backlogs = Vec::new();
    for (_, reply) in call_all_nodes(agent, &NodeRequest::BacklogsOfUser(principal))
        .await
        .by_node
    {
        if let NodeResponse::Backlogs(node_backlogs) = reply {
            partial_backlogs.extend(node_backlogs);
        }
    }
    partial_backlogs.retain(|part| part.is_visible_to(agent));
    backlog::merge_partial_backlogs(partial_backlogs)
        .into_iter()
        .map(|reader| reader.backlog)
        .collect()
}

/// Describes each way in which `user` can authenticate without its stored password, one line for
/// each listener and method.
fn describe_other_auth_methods(agent: &Agent, user: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for listener in &agent.gateway().config().security.listeners {
        let methods = [
            (
                listener.plain_users.contains_key(user),
                "its password in sasl.jaas.config",
            ),
            (listener.oauth.is_some(), "an OAuth token with its name"),
            (
                listener.has_authentication() && !listener.protocol.has_sasl(),
                "a certificate with its name",
            ),
        ];
        let enabled = methods.into_iter().filter(|(is_enabled, _)| *is_enabled);
        lines.extend(enabled.map(|(_, method)| {
            format!(
                "authentication at the listener {} with {method}",
                listener.name
            )
        }));
    }
    lines
}

/// Describes the work that `principal` may have scheduled and that would outlive the user: delayed
/// messages, actors' reminders, and notifications ("notices"). Returns one line for each topic or
/// backlog.
///
/// Records do not name their producer, so the counts include those of all users.
async fn describe_scheduled_messages(agent: &Agent, principal: &str) -> Result<Vec<String>> {
    let gateway = agent.gateway();
    let policy = gateway.guard().policy();
    let mut lines = Vec::new();

    // The check of each topic below misses two kinds of ACLs: those on a pseudo-topic (with '@' or
    // ':'), such as an exchange or an MQTT filter, and those for one host.
    let has_indirect_acl = policy.acls().iter().any(|acl| {
        acl.allows
            && [principal, "User:*"].contains(&&*acl.principal)
            && (acl.name.contains(['@', ':']) || acl.host != "*")
    });
    for (topic, count) in crate::delays::count_in_cluster(agent).await {
        let any_address = std::net::Ipv4Addr::UNSPECIFIED.into();
        let may_write = gateway.guard().permits_principal(
            (principal, any_address),
            Action::Write,
            Resource::topic(&topic),
        );
        if (may_write || has_indirect_acl)
            && agent.is_allowed(Action::Describe, Resource::topic(&topic))
        {
            lines.push(format!(
                "delayed messages in topic {topic}, which may be its own: {count}"
            ));
        }
    }

    if !has_indirect_acl {
        return Ok(lines);
    }
    for kind in ["reminders", "notices"] {
        let query = backlog::ViewQuery {
            kind: Some(kind.to_owned()),
            ..backlog::ViewQuery::default()
        };
        let backlogs = backlog::list(agent, query)
            .await?
            .items
            .into_iter()
            .filter(|backlog| backlog.delayed > 0);
        lines.extend(backlogs.map(|backlog| {
            format!(
                "{kind} of {}, which may be its own: {}",
                backlog.reader, backlog.delayed
            )
        }));
    }
    Ok(lines)
}

/// Maps each topic that holds copies of other topics' records to those source topics. An ACL that
/// denies reading a source also applies to the copies.
pub type CopySources = BTreeMap<String, BTreeSet<String>>;

/// Lists the topics that hold copies of other topics' records, such as dead-letter topics, each
/// with its sources. The caller needs the same permission as for listing ACLs.
pub fn list_copy_sources(agent: &Agent) -> Result<CopySources> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let policy = agent.gateway().guard().policy();
    let copies = policy.acls().copy_sources();

    let sources_of = |target: &str| {
        copies
            .sources_of(target)
            .into_iter()
            .map(str::to_owned)
            .collect()
    };
    Ok(copies
        .iter()
        .map(|(target, _)| (target.clone(), sources_of(target)))
        .collect())
}
