//! What the deletion of a user ends and leaves, and which ACLs reach a topic through copies.

use std::collections::{BTreeMap, BTreeSet};

use broker::access::{Action, Resource, principal_of};
use broker::topology::Route;
use gateway::{Agent, Result};
use serde::{Deserialize, Serialize};

use crate::backlog;
use crate::nodes::{NodeReply, NodeRequest, ask_all};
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

/// Lists the ACLs that name a user, and its entry in `super.users`, one line each.
pub fn rights_of(agent: &Agent, user: &str) -> Result<Vec<String>> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let principal = principal_of(user);
    let policy = agent.gateway().guard().policy();

    let acls =
        policy.acls().iter().filter(|acl| acl.principal == principal).map(ToString::to_string);
    let all = agent.is_super_user(user).then(|| format!("super.users has {principal}"));
    Ok(all.into_iter().chain(acls).collect())
}

/// Lists what stays in force after a user is deleted, and what ends with it.
#[env::boxed]
pub async fn remains_of(agent: &Agent, user: &str) -> Result<UserRemains> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let refusal = agent.check_user_deletion(user).await.err().map(|error| error.message);
    let principal = principal_of(user);

    let policy = agent.gateway().guard().policy();
    let acls = policy.acls_of(user).filter(|acl| acl.allows).map(ToString::to_string);
    let quotas = policy.quota_entities_of(user).map(|entity| format!("the quotas of {entity}"));
    let rights = acls.chain(quotas).collect();

    let mut effects = Vec::from_iter(agent.is_super_user(user).then(|| {
        format!("super.users has {principal}, so a new user with this name is a super user")
    }));
    let allows_without_acl = agent.gateway().config().security.allows_without_acl;
    let kept = policy.acls_outlasting(user, allows_without_acl);
    effects.extend(kept.iter().map(|acl| format!("the ACL '{acl}'")));

    let image = agent.gateway().image();
    let own = image.topology().authors().filter(|(_, author)| *author.principal == principal);
    effects.extend(own.map(|(route, _)| match route {
        Route::Queue(name) => format!("the dead-letter exchange of queue {name}"),
        Route::Exchange(name) => format!("the alternate exchange of exchange {name}"),
        Route::Binding(binding) => {
            format!("the binding '{}' of exchange {}", binding.key, binding.source)
        }
        Route::Policy(name) => format!("the policy {name}"),
    }));
    effects.extend(scheduled(agent, &principal).await?);

    let tokens = tokens(agent, &principal);
    let sessions = sessions(agent, principal).await;
    Ok(UserRemains {
        refusal,
        rights,
        logins: other_logins(agent, user),
        effects,
        sessions,
        tokens,
    })
}

/// Describes the tokens that belong to `principal`. Only a caller that may revoke tokens sees them.
fn tokens(agent: &Agent, principal: &str) -> Vec<String> {
    if !agent.may(Action::Alter, Resource::CLUSTER) {
        return Vec::new();
    }

    let policy = agent.gateway().guard().policy();
    let tokens = policy.tokens().values().filter(|token| token.belongs_to(principal));
    tokens.map(|token| format!("{}, which logs in as {}", token.id, token.owner)).collect()
}

/// The backlogs of the sessions that belong to `principal`, as far as the caller may see them.
async fn sessions(agent: &Agent, principal: String) -> Vec<Backlog> {
    let mut parts = Vec::new();
    for (_, reply) in ask_all(agent, &NodeRequest::ReadersOf(principal)).await.replies {
        if let NodeReply::Readers(of_node) = reply {
            parts.extend(of_node);
        }
    }
    parts.retain(|it| it.need.is_met(agent, &it.backlog.reader, it.backlog.topic.as_deref()));
    backlog::joined(parts).into_iter().map(|it| it.backlog).collect()
}

/// Describes each way in which `user` can authenticate without its stored password.
fn other_logins(agent: &Agent, user: &str) -> Vec<String> {
    let mut logins = Vec::new();
    for listener in &agent.gateway().config().security.listeners {
        let methods = [
            (listener.plain_users.contains_key(user), "its password in sasl.jaas.config"),
            (listener.oauth.is_some(), "an OAuth token with its name"),
            (listener.has_login() && !listener.protocol.has_sasl(), "a certificate with its name"),
        ];
        let open = methods.into_iter().filter(|(is_open, _)| *is_open);
        logins.extend(open.map(|(_, way)| {
            format!("authentication at the listener {} with {way}", listener.name)
        }));
    }
    logins
}

/// Describes the delayed messages, reminders and notices that `principal` may have scheduled, one line for each topic or reader.
///
/// Records do not name their writer, so the counts include those of all users.
async fn scheduled(agent: &Agent, principal: &str) -> Result<Vec<String>> {
    let gateway = agent.gateway();
    let policy = gateway.guard().policy();
    let mut lines = Vec::new();

    // These ACLs can allow writes to topics without naming them.
    let has_indirect_rule = policy.acls().iter().any(|acl| {
        acl.allows
            && [principal, "User:*"].contains(&&*acl.principal)
            && (acl.name.contains(['@', ':']) || acl.host != "*")
    });
    for (topic, count) in crate::delays::waiting(agent).await {
        let may_write = gateway.guard().permits_to(
            (principal, [0; 4].into()),
            Action::Write,
            Resource::topic(&topic),
        );
        if (may_write || has_indirect_rule) && agent.may(Action::Describe, Resource::topic(&topic))
        {
            lines.push(format!("delayed messages in topic {topic}, which may be its own: {count}"));
        }
    }

    for kind in ["reminders", "notices"].into_iter().filter(|_| has_indirect_rule) {
        let query =
            backlog::ViewQuery { kind: Some(kind.to_owned()), ..backlog::ViewQuery::default() };
        let readers =
            backlog::list(agent, query).await?.items.into_iter().filter(|it| it.delayed > 0);
        lines
            .extend(readers.map(|it| {
                format!("{kind} of {}, which may be its own: {}", it.reader, it.delayed)
            }));
    }
    Ok(lines)
}

/// Each topic that holds copies, with the topics whose read denials apply to it for that reason.
pub type Copies = BTreeMap<String, BTreeSet<String>>;

/// Lists the topics that hold copies of other topics' records. A caller who may see the ACLs may see these.
pub fn copies(agent: &Agent) -> Result<Copies> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let policy = agent.gateway().guard().policy();
    let copies = policy.acls().copies();

    let sources_of =
        |target: &str| copies.sources_of(target).into_iter().map(str::to_owned).collect();
    Ok(copies.iter().map(|(target, _)| (target.clone(), sources_of(target))).collect())
}
