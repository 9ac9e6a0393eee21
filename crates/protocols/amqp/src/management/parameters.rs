//! Limits, operator policies and topic permissions.

use axum::response::Response;
use broker::access::{Action, Resource, principal_of};
use broker::topology::Parameter;
use broker::topology::naming::escaped_host;
use http::error::{Result, invalid};
use serde_json::json;

use super::request::{
    ManagementRequest, created_or_no_content, json_ok, no_content, not_found, unknown_route,
};
use crate::admin::definitions::parse_definition;
use crate::admin::parameters::{LimitScope, TopicPermissionDefinition};

impl ManagementRequest {
    /// Lists, sets or deletes the limits of virtual hosts or of users. `path` is what follows
    /// `vhost-limits` or `user-limits`.
    pub(super) async fn serve_limits(
        &self,
        method: &str,
        scope: LimitScope,
        path: &[&str],
    ) -> Result<Response> {
        let agent = &self.agent;
        let name = path.first().copied();
        match (scope, name) {
            (LimitScope::Vhost, _) => agent.require_vhost_exists(name)?,
            (LimitScope::User, None) => {}
            (LimitScope::User, Some(user)) => {
                // A user may see its own limits.
                if user != agent.caller().name() {
                    agent.require(Action::Alter, Resource::CLUSTER)?;
                }
                if !self.user_exists(user) {
                    return Err(if method == "PUT" {
                        invalid("no_such_user")
                    } else {
                        not_found()
                    });
                }
            }
        }

        let parameter = match (method, path) {
            ("GET", [] | [_]) => {
                let visible_vhosts = agent.list_vhosts();
                let mut limits_by_owner = agent.configured_limits(scope);
                let can_see_all_users = agent.is_allowed(Action::Alter, Resource::CLUSTER);
                limits_by_owner.retain(|owner, _| match scope {
                    LimitScope::Vhost => visible_vhosts.iter().any(|name| **name == **owner),
                    LimitScope::User => can_see_all_users || owner == agent.caller().name(),
                });
                limits_by_owner.retain(|owner, _| name.is_none_or(|name| owner == name));

                let field = if scope == LimitScope::Vhost {
                    "vhost"
                } else {
                    "user"
                };
                let entries = limits_by_owner
                    .iter()
                    .map(|(owner, limits)| json!({ field: owner, "value": limits }));
                return Ok(json_ok(Vec::from_iter(entries)));
            }
            ("PUT", [name, key]) => scope.parse_limit(name, key, &self.body["value"])?,
            ("DELETE", [name, key]) => Parameter::Limit(scope.find_limit(name, key)?, None),
            _ => return Err(unknown_route(method, path)),
        };
        agent.set_parameter(parameter).await?;
        Ok(no_content())
    }

    /// Lists, sets or deletes operator policies. `path` is what follows `operator-policies`.
    pub(super) async fn serve_operator_policies(
        &self,
        method: &str,
        path: &[&str],
    ) -> Result<Response> {
        let agent = &self.agent;
        let policies = agent.list_operator_policies(path.first().copied())?;
        let named_policy = policies
            .iter()
            .find(|policy| path.get(1) == Some(&&*policy.name));
        match (method, path) {
            ("GET", [] | [_]) => Ok(self.respond_with_columns(json!(policies))),
            ("GET", [_, _]) => self.respond_or_not_found(named_policy),
            ("PUT", [vhost, name]) => {
                agent
                    .set_operator_policy(&self.parse_body_as_definition(vhost, name)?)
                    .await?;
                Ok(created_or_no_content(named_policy.is_none()))
            }
            ("DELETE", [vhost, name]) => {
                agent.delete_operator_policy(vhost, name).await?;
                Ok(no_content())
            }
            _ => Err(unknown_route(method, path)),
        }
    }

    /// Lists, sets or deletes topic permissions. `path` is what follows `topic-permissions`: a
    /// virtual host, a user and an exchange.
    pub(super) async fn serve_topic_permissions(
        &self,
        method: &str,
        path: &[&str],
    ) -> Result<Response> {
        let mut matching = self.agent.topic_permissions()?;
        // Keeps the permissions that match as many segments as the path has.
        matching.retain(|permission| {
            [&permission.vhost, &permission.user, &permission.exchange]
                .iter()
                .zip(path)
                .all(|(field, segment)| field == segment)
        });

        match (method, path) {
            ("GET", []) => Ok(self.respond_with_columns(json!(matching))),
            ("PUT", [vhost, user]) => {
                self.require_vhost_and_user(vhost, user)?;
                let mut body = self.body.clone();
                body["vhost"] = json!(vhost);
                body["user"] = json!(user);
                let new_permission: TopicPermissionDefinition = parse_definition(body)?;
                if new_permission.exchange.is_empty() {
                    return Err(invalid("A topic permission needs an exchange."));
                }

                self.agent
                    .set_parameter(new_permission.to_set_parameter())
                    .await?;
                Ok(created_or_no_content(matching.is_empty()))
            }
            ("GET" | "DELETE", [_, _] | [_, _, _]) if matching.is_empty() => Err(not_found()),
            ("GET", [_, _] | [_, _, _]) => Ok(self.respond_with_columns(json!(matching))),
            ("DELETE", [_, _] | [_, _, _]) => self
                .remove_topic_permissions(matching)
                .await
                .map(|()| no_content()),
            _ => Err(unknown_route(method, path)),
        }
    }

    /// Returns the topic permissions of the user or the virtual host `name`. `collection` says
    /// which: it is `users` or `vhosts`.
    pub(super) fn topic_permissions_of(
        &self,
        collection: &str,
        name: &str,
    ) -> Result<Vec<TopicPermissionDefinition>> {
        let mut permissions = self.agent.topic_permissions()?;
        permissions.retain(|permission| {
            name == if collection == "users" {
                &permission.user
            } else {
                &permission.vhost
            }
        });
        Ok(permissions)
    }

    /// Responds with the topic permissions of the user or the virtual host `name`, or with 404 if
    /// that does not exist. `collection` is `users` or `vhosts`.
    pub(super) fn list_topic_permissions_of(
        &self,
        collection: &str,
        name: &str,
    ) -> Result<Response> {
        let permissions = self.topic_permissions_of(collection, name)?;
        let exists = if collection == "users" {
            self.user_exists(name)
        } else {
            self.agent.require_vhost_exists(Some(name)).is_ok()
        };
        self.respond_or_not_found(exists.then_some(permissions))
    }

    pub(super) async fn remove_topic_permissions(
        &self,
        permissions: Vec<TopicPermissionDefinition>,
    ) -> Result<()> {
        for permission in permissions {
            self.agent
                .set_parameter(permission.to_remove_parameter())
                .await?;
        }
        Ok(())
    }

    /// Removes these RabbitMQ topic permissions of a deleted virtual host. A topic permission
    /// restricts routing keys. So it stays if its user would still have access to a new virtual
    /// host of the same name: through an ACL, or because the broker allows everything that no ACL
    /// covers.
    pub(super) async fn remove_unneeded_topic_permissions(
        &self,
        mut permissions: Vec<TopicPermissionDefinition>,
    ) -> Result<()> {
        let gateway = self.agent.gateway();
        if gateway.config().security.allows_without_acl && !gateway.guard().is_auth_disabled() {
            return Ok(());
        }

        let policy = gateway.guard().policy();
        let is_needed = |permission: &TopicPermissionDefinition| {
            let principal = principal_of(&permission.user);
            let vhost = escaped_host(&permission.vhost);
            policy.acls().iter().any(|acl| {
                acl.allows
                    && matches!(acl.action, Action::All | Action::Read | Action::Write)
                    && (acl.principal == principal || acl.principal == "User:*")
                    && acl
                        .amqp_pattern()
                        .is_none_or(|(acl_vhost, _)| acl_vhost == vhost)
            })
        };

        permissions.retain(|permission| !is_needed(permission));
        self.remove_topic_permissions(permissions).await
    }
}
