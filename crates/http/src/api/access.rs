//! Users, ACLs and quotas. They are the same that Kafka clients get.

use std::net::IpAddr;

use broker::access::{
    self, Action, Change, DEFAULT_ENTITY, Entity, Name, QuotaKind, Rate, Resource, ResourceKind,
};
use insight::permission::{self, PermissionQuery, Verdict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page::List;
use crate::call::Call;
use crate::error::{Result, invalid, no_such};
use crate::exchange::{Json, Query};

#[derive(Serialize, JsonSchema)]
pub(crate) struct User {
    name: String,
    mechanisms: Vec<&'static str>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Password {
    #[schemars(length(min = 1))]
    password: String,
    /// Whether to close the connections that have used an earlier password, and to revoke the
    /// user's tokens. By default, that happens if the password changes.
    disconnect: Option<bool>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acl {
    /// `User:NAME` or `User:*`.
    principal: String,
    /// An address, a network or `*`.
    host: String,
    permission: Permission,
    #[schemars(extend("enum" = actions()))]
    action: String,
    #[schemars(extend("enum" = kinds()))]
    resource_type: String,
    /// Ignored for the cluster.
    name: String,
    pattern: Pattern,
    /// Why a stored ACL does not do what it seems to do. Ignored in requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Permission {
    Allow,
    Deny,
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Pattern {
    Literal,
    Prefixed,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    principal: String,
    #[schemars(extend("enum" = actions()))]
    action: String,
    #[schemars(extend("enum" = kinds()))]
    resource_type: String,
    #[serde(default)]
    name: String,
    /// The principal's address. By default, the caller's.
    host: Option<IpAddr>,
    /// The MQTT client id. It applies to the topic `mqtt:NAME`, if MQTT ACLs contain `%c`.
    client_id: Option<String>,
}

/// The name `<default>` stands for everyone without a quota of their own. A request may also write `*`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Quota {
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ip: Option<String>,
    #[schemars(extend("enum" = QuotaKind::ALL.map(QuotaKind::name)))]
    kind: String,
    /// Null removes the quota.
    value: Option<f64>,
    /// Why a stored quota misses the clients that it seems to be for. In a removal, any text here
    /// makes `<default>` an ordinary name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

fn snake_case(name: &str) -> String {
    name.replace('-', "_")
}

fn actions() -> Vec<String> {
    Action::ALL.iter().map(|it| snake_case(it.name())).collect()
}

fn kinds() -> Vec<String> {
    ResourceKind::ALL.iter().map(|it| snake_case(it.name())).collect()
}

/// Parses the names of an action and a resource type, as the API spells them.
fn parse<'a>(action: &str, kind: &str, name: &'a str) -> Result<(Action, Resource<'a>)> {
    let action = Action::named(action)
        .ok_or_else(|| invalid(format!("The action must be one of {}.", actions().join(", "))))?;
    match ResourceKind::named(kind) {
        Some(ResourceKind::Cluster) => Ok((action, Resource::CLUSTER)),
        Some(kind) => Ok((action, Resource { kind, name })),
        None => Err(invalid(format!("The resource_type must be one of {}.", kinds().join(", ")))),
    }
}

impl Acl {
    /// Converts the API's form of an ACL into the broker's.
    fn into_rule(self) -> Result<access::Acl> {
        let (action, Resource { kind, name }) =
            parse(&self.action, &self.resource_type, &self.name)?;
        let is_prefix = self.pattern == Pattern::Prefixed;
        let allows = self.permission == Permission::Allow;
        Ok(access::Acl {
            kind,
            name: name.to_owned(),
            is_prefix,
            principal: self.principal,
            host: self.host,
            action,
            allows,
        })
    }
}

async fn apply(call: &Call, changes: Vec<Change>) -> Result<()> {
    Ok(call.agent.change_policy(changes).await?)
}

pub(crate) async fn users(call: Call, (): ()) -> Result<Json<List<User>>> {
    let policy = call.gateway().guard().policy();
    let users = policy.users().iter().map(|(name, all)| User {
        name: name.clone(),
        mechanisms: all.keys().map(|it| it.mechanism()).collect(),
    });
    Ok(Json(List { items: users.collect() }))
}

/// Creates a user or sets its password. A new password ends the user's connections and tokens.
pub(crate) async fn set_user(
    call: Call,
    Json(Password { password, disconnect }): Json<Password>,
) -> Result<()> {
    if password.is_empty() {
        return Err(invalid("The password is empty."));
    }
    let user = call.name("user").to_owned();
    let salt = call.gateway().env().random.id();
    let ending = Change::EndLogins(user.clone(), call.gateway().env().random.next_u64());
    let policy = call.gateway().guard().policy();
    let hashing = move || {
        // A tool that sets the same password at each run must not disconnect the user each time.
        let is_replaced = || {
            policy.users().contains_key(&user) && !policy.has_password(&user, password.as_bytes())
        };
        let mut changes = Change::password(&user, &password, salt);
        changes.extend(disconnect.unwrap_or_else(is_replaced).then_some(ending));
        Ok(changes)
    };
    let changes = call.app.work(hashing).await?;
    apply(&call, changes).await
}

pub(crate) async fn user_remains(call: Call, (): ()) -> Result<Json<insight::access::UserRemains>> {
    Ok(Json(insight::access::remains_of(&call.agent, call.name("user")).await?))
}

pub(crate) async fn delete_user(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_user(call.name("user")).await?)
}

/// Lists all ACLs.
pub(crate) async fn acls(call: Call, (): ()) -> Result<Json<List<Acl>>> {
    let policy = call.gateway().guard().policy();
    let config = call.gateway().config();
    let acls = policy.acls().iter().map(|rule| Acl {
        principal: rule.principal.clone(),
        host: rule.host.clone(),
        permission: if rule.allows { Permission::Allow } else { Permission::Deny },
        action: snake_case(rule.action.name()),
        resource_type: snake_case(rule.kind.name()),
        name: rule.name.clone(),
        pattern: if rule.is_prefix { Pattern::Prefixed } else { Pattern::Literal },
        problem: rule.defect(&config.security.super_users).map(|defect| defect.to_string()),
    });
    Ok(Json(List { items: acls.collect() }))
}

/// Adds an ACL, unless it would not work.
pub(crate) async fn add_acl(call: Call, Json(acl): Json<Acl>) -> Result<()> {
    let rule = acl.into_rule()?;
    let defect = rule.defect(&call.gateway().config().security.super_users);
    if let Some(refusal) = defect.and_then(|defect| defect.refusal_of(&rule)) {
        return Err(invalid(refusal));
    }
    apply(&call, vec![Change::AddAcl(rule)]).await
}

pub(crate) async fn remove_acl(call: Call, Query(acl): Query<Acl>) -> Result<()> {
    let rule = acl.into_rule()?;
    if !call.gateway().guard().policy().acls().iter().any(|it| *it == rule) {
        return Err(no_such("ACL", rule));
    }
    apply(&call, vec![Change::RemoveAcl(rule)]).await
}

/// Tells whether this node would allow a request, and why.
pub(crate) async fn test(call: Call, Query(asked): Query<Question>) -> Result<Json<Verdict>> {
    let (action, Resource { kind, name }) =
        parse(&asked.action, &asked.resource_type, &asked.name)?;
    let query = PermissionQuery {
        principal: asked.principal,
        address: asked.host.unwrap_or(call.peer.entrance.address),
        client_id: asked.client_id.unwrap_or_default(),
        action,
        kind,
        name: name.to_owned(),
    };
    Ok(Json(permission::test(&call.agent, &query)?))
}

/// Lists all quotas, with an item for each entity and kind.
pub(crate) async fn quotas(call: Call, (): ()) -> Result<Json<List<Quota>>> {
    let policy = call.gateway().guard().policy();
    let text = |name: &Option<Name>| {
        name.as_ref().map(|it| it.text().unwrap_or(DEFAULT_ENTITY).to_owned())
    };
    let quotas = policy.quotas().iter().flat_map(|(entity, rates)| {
        rates.iter().map(|(kind, rate)| Quota {
            user: text(&entity.user),
            client_id: text(&entity.client),
            ip: text(&entity.ip),
            kind: kind.name().to_owned(),
            value: Some(rate.get()),
            problem: entity.defect().map(|defect| defect.to_string()),
        })
    });
    Ok(Json(List { items: quotas.collect() }))
}

/// Sets one quota of a user, client id or address, or removes it if its value is null.
pub(crate) async fn set_quota(call: Call, Json(quota): Json<Quota>) -> Result<()> {
    let kinds = || QuotaKind::ALL.map(QuotaKind::name).join(", ");
    let kind = QuotaKind::named(&quota.kind)
        .ok_or_else(|| invalid(format!("The kind must be one of {}.", kinds())))?;
    let parts = [("user", &quota.user), ("client-id", &quota.client_id), ("ip", &quota.ip)];
    let is_name = |name: &&str| *name != DEFAULT_ENTITY || quota.problem.is_some();
    let parts = parts.map(|(part, name)| Some((part, Some(name.as_deref()?).filter(is_name))));
    let written = Entity::from_parts(parts.into_iter().flatten()).unwrap_or_default();

    let entity = if quota.value.is_some() {
        written.to_effective().map_err(invalid)?
    } else {
        // A stored quota is removed by the name that the list shows, however odd that is.
        let policy = call.gateway().guard().policy();
        let is_stored =
            policy.quotas().get(&written).is_some_and(|rates| rates.contains_key(&kind));
        if is_stored || quota.problem.is_some() { written } else { written.as_meant() }
    };
    apply(&call, vec![Change::SetQuota { entity, kind, rate: quota.value.map(Rate::new) }]).await
}
