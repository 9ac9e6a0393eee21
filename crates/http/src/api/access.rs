//! Users, ACLs and quotas. They are the same that Kafka clients get.

use std::net::IpAddr;

use broker::access::{
    self, Action, DEFAULT_ENTITY, EntityName, PolicyChange, QuotaEntity, QuotaKind, Rate, Resource,
    ResourceKind,
};
use insight::permission::{self, PermissionDecision, PermissionQuery};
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
    #[schemars(extend("enum" = action_names()))]
    action: String,
    #[schemars(extend("enum" = resource_type_names()))]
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
pub(crate) struct AclTestQuery {
    principal: String,
    #[schemars(extend("enum" = action_names()))]
    action: String,
    #[schemars(extend("enum" = resource_type_names()))]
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

fn action_names() -> Vec<String> {
    Action::ALL
        .iter()
        .map(|action| snake_case(action.name()))
        .collect()
}

fn resource_type_names() -> Vec<String> {
    ResourceKind::ALL
        .iter()
        .map(|kind| snake_case(kind.name()))
        .collect()
}

/// Parses the names of an action and a resource type, as the API spells them.
fn parse_action_and_resource<'a>(
    action: &str,
    kind: &str,
    name: &'a str,
) -> Result<(Action, Resource<'a>)> {
    let action = Action::named(action).ok_or_else(|| {
        invalid(format!(
            "The action must be one of {}.",
            action_names().join(", ")
        ))
    })?;
    match ResourceKind::named(kind) {
        Some(ResourceKind::Cluster) => Ok((action, Resource::CLUSTER)),
        Some(kind) => Ok((action, Resource { kind, name })),
        None => Err(invalid(format!(
            "The resource_type must be one of {}.",
            resource_type_names().join(", ")
        ))),
    }
}

impl Acl {
    /// Converts the API's form of an ACL into the broker's.
    fn into_broker_acl(self) -> Result<access::Acl> {
        let (action, Resource { kind, name }) =
            parse_action_and_resource(&self.action, &self.resource_type, &self.name)?;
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

async fn apply_policy_changes(call: &Call, changes: Vec<PolicyChange>) -> Result<()> {
    Ok(call.agent.change_policy(changes).await?)
}

/// Lists the users, each with the SCRAM mechanisms for which it has credentials.
pub(crate) async fn list_users(call: Call, (): ()) -> Result<Json<List<User>>> {
    let policy = call.gateway().guard().policy();
    let users = policy.users().iter().map(|(name, credentials)| User {
        name: name.clone(),
        mechanisms: credentials.keys().map(|hash| hash.mechanism()).collect(),
    });
    Ok(Json(List {
        items: users.collect(),
    }))
}

/// Creates a user or sets its password. By default, a changed password ends the user's connections
/// and tokens.
pub(crate) async fn set_user(
    call: Call,
    Json(Password {
        password,
        disconnect,
    }): Json<Password>,
) -> Result<()> {
    if password.is_empty() {
        return Err(invalid("The password is empty."));
    }
    let user = call.path_param("user").to_owned();
    let salt = call.gateway().env().random.id();
    let end_sessions =
        PolicyChange::EndLogins(user.clone(), call.gateway().env().random.next_u64());
    let policy = call.gateway().guard().policy();
    let hash_password = move || {
        // A tool that sets the same password at each run must not disconnect the user each time.
        let is_password_changed = || {
            policy.users().contains_key(&user) && !policy.has_password(&user, password.as_bytes())
        };
        let mut changes = PolicyChange::set_password(&user, &password, salt);
        changes.extend(
            disconnect
                .unwrap_or_else(is_password_changed)
                .then_some(end_sessions),
        );
        Ok(changes)
    };
    let changes = call.app.run_blocking(hash_password).await?;
    apply_policy_changes(&call, changes).await
}

/// Previews the deletion of a user: what it would end and leave behind, or why it would be
/// rejected.
pub(crate) async fn preview_user_deletion(
    call: Call,
    (): (),
) -> Result<Json<insight::access::UserRemains>> {
    Ok(Json(
        insight::access::preview_user_deletion(&call.agent, call.path_param("user")).await?,
    ))
}

pub(crate) async fn delete_user(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_user(call.path_param("user")).await?)
}

/// Lists all ACLs, each with the reason if it does not do what it seems to do.
pub(crate) async fn list_acls(call: Call, (): ()) -> Result<Json<List<Acl>>> {
    let policy = call.gateway().guard().policy();
    let config = call.gateway().config();
    let acls = policy.acls().iter().map(|acl| Acl {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        permission: if acl.allows {
            Permission::Allow
        } else {
            Permission::Deny
        },
        action: snake_case(acl.action.name()),
        resource_type: snake_case(acl.kind.name()),
        name: acl.name.clone(),
        pattern: if acl.is_prefix {
            Pattern::Prefixed
        } else {
            Pattern::Literal
        },
        problem: acl
            .find_mistake(&config.security.super_users)
            .map(|defect| defect.to_string()),
    });
    Ok(Json(List {
        items: acls.collect(),
    }))
}

/// Adds an ACL. Rejects one with a defect that would keep it from working as it seems to.
pub(crate) async fn add_acl(call: Call, Json(acl): Json<Acl>) -> Result<()> {
    let broker_acl = acl.into_broker_acl()?;
    let defect = broker_acl.find_mistake(&call.gateway().config().security.super_users);
    if let Some(message) = defect.and_then(|defect| defect.rejection_message(&broker_acl)) {
        return Err(invalid(message));
    }
    apply_policy_changes(&call, vec![PolicyChange::AddAcl(broker_acl)]).await
}

pub(crate) async fn remove_acl(call: Call, Query(acl): Query<Acl>) -> Result<()> {
    let broker_acl = acl.into_broker_acl()?;
    if !call
        .gateway()
        .guard()
        .policy()
        .acls()
        .iter()
        .any(|stored| *stored == broker_acl)
    {
        return Err(no_such("ACL", broker_acl));
    }
    apply_policy_changes(&call, vec![PolicyChange::RemoveAcl(broker_acl)]).await
}

/// Tells whether this node would allow a principal an action on a resource, and why. The address
/// defaults to the caller's.
pub(crate) async fn test_permission(
    call: Call,
    Query(params): Query<AclTestQuery>,
) -> Result<Json<PermissionDecision>> {
    let (action, Resource { kind, name }) =
        parse_action_and_resource(&params.action, &params.resource_type, &params.name)?;
    let query = PermissionQuery {
        principal: params.principal,
        address: params.host.unwrap_or(call.peer.connection.address),
        client_id: params.client_id.unwrap_or_default(),
        action,
        kind,
        name: name.to_owned(),
    };
    Ok(Json(permission::explain_permission(&call.agent, &query)?))
}

/// Lists all quotas, with an item for each entity and kind.
pub(crate) async fn list_quotas(call: Call, (): ()) -> Result<Json<List<Quota>>> {
    let policy = call.gateway().guard().policy();
    let display_name = |name: &Option<EntityName>| {
        name.as_ref()
            .map(|name| name.text().unwrap_or(DEFAULT_ENTITY).to_owned())
    };
    let quotas = policy.quotas().iter().flat_map(|(entity, rates)| {
        rates.iter().map(|(kind, rate)| Quota {
            user: display_name(&entity.user),
            client_id: display_name(&entity.client),
            ip: display_name(&entity.ip),
            kind: kind.name().to_owned(),
            value: Some(rate.get()),
            problem: entity.find_mistake().map(|defect| defect.to_string()),
        })
    });
    Ok(Json(List {
        items: quotas.collect(),
    }))
}

/// Sets one quota of a user, client id or address, or removes it if its value is null.
pub(crate) async fn set_quota(call: Call, Json(quota): Json<Quota>) -> Result<()> {
    let kind_names = || QuotaKind::ALL.map(QuotaKind::name).join(", ");
    let kind = QuotaKind::from_name(&quota.kind)
        .ok_or_else(|| invalid(format!("The kind must be one of {}.", kind_names())))?;
    let parts = [
        ("user", &quota.user),
        ("client-id", &quota.client_id),
        ("ip", &quota.ip),
    ];
    // `<default>` means the default entity, unless the client repeats the `problem` of a listed
    // quota that has this literal name.
    let is_literal_name = |name: &&str| *name != DEFAULT_ENTITY || quota.problem.is_some();
    let parts = parts.map(|(entity_type, name)| {
        Some((entity_type, Some(name.as_deref()?).filter(is_literal_name)))
    });
    let literal_entity = QuotaEntity::from_parts(parts.into_iter().flatten()).unwrap_or_default();

    let entity = if quota.value.is_some() {
        // A new quota gets the normalized names, and is rejected if it could match no client.
        literal_entity.normalize_and_check().map_err(invalid)?
    } else {
        // A stored quota is removed by the name that the list shows, however odd that is. Any other
        // name is normalized.
        let policy = call.gateway().guard().policy();
        let is_stored = policy
            .quotas()
            .get(&literal_entity)
            .is_some_and(|rates| rates.contains_key(&kind));
        if is_stored || quota.problem.is_some() {
            literal_entity
        } else {
            literal_entity.normalized()
        }
    };
    apply_policy_changes(
        &call,
        vec![PolicyChange::SetQuota {
            entity,
            kind,
            rate: quota.value.map(Rate::new),
        }],
    )
    .await
}
