//! Limits, operator policies and topic permissions.

use axum::response::Response;
use broker::access::{Action, Resource, principal_of};
use broker::topology::Parameter;
use broker::topology::naming::escaped_host;
use http::error::{Result, invalid};
use serde_json::json;

use super::request::{Request, done, missing, ok, unknown};
use crate::admin::definitions::read;
use crate::admin::parameters::{LimitScope, TopicPermissionDefinition};

impl Request {
    /// Lists, sets or deletes the limits of virtual hosts or of users. `path` is what follows `vhost-limits` or `user-limits`.
    pub(super) async fn serve_limits(
        &self,
        method: &str,
        scope: LimitScope,
        path: &[&str],
    ) -> Result<Response> {
        let agent = &self.agent;
        let name = path.first().copied();
        match (scope, name) {
            (LimitScope::Host, _) => agent.require_host(name)?,
            (LimitScope::User, None) => {}
            (LimitScope::User, Some(user)) => {
                if user != agent.caller().name() {
                    agent.require(Action::Alter, Resource::CLUSTER)?;
                }
                if !self.knows_user(user) {
                    return Err(if method == "PUT" { invalid("no_such_user") } else { missing() });
                }
            }
        }

        let parameter = match (method, path) {
            ("GET", [] | [_]) => {
                let hosts = agent.hosts();
                let mut all = agent.limits(scope);
                let sees_users = agent.may(Action::Alter, Resource::CLUSTER);
                all.retain(|owner, _| match scope {
                    LimitScope::Host => hosts.iter().any(|it| **it == **owner),
                    LimitScope::User => sees_users || owner == agent.caller().name(),
                });
                all.retain(|owner, _| name.is_none_or(|name| owner == name));

                let field = if scope == LimitScope::Host { "vhost" } else { "user" };
                let entries =
                    all.iter().map(|(owner, limits)| json!({ field: owner, "value": limits }));
                return Ok(ok(Vec::from_iter(entries)));
            }
            ("PUT", [name, key]) => scope.parameter(name, key, &self.body["value"])?,
            ("DELETE", [name, key]) => Parameter::Limit(scope.limit(name, key)?, None),
            _ => return Err(unknown(method, path)),
        };
        agent.set_parameter(parameter).await?;
        Ok(done(false))
    }

    /// Lists, sets or deletes operator policies. `path` is what follows `operator-policies`.
    pub(super) async fn serve_operator_policies(
        &self,
        method: &str,
        path: &[&str],
    ) -> Result<Response> {
        let agent = &self.agent;
        let all = agent.operator_policies(path.first().copied())?;
        let named = all.iter().find(|it| path.get(1) == Some(&&*it.name));
        match (method, path) {
            ("GET", [] | [_]) => Ok(self.show(json!(all))),
            ("GET", [_, _]) => self.found(named),
            ("PUT", [host, name]) => {
                agent.set_operator_policy(&self.definition(host, name)?).await?;
                Ok(done(named.is_none()))
            }
            ("DELETE", [host, name]) => {
                agent.delete_operator_policy(host, name).await?;
                Ok(done(false))
            }
            _ => Err(unknown(method, path)),
        }
    }

    /// Lists, sets or deletes topic permissions. `path` is what follows `topic-permissions`: a virtual host, a user and an exchange.
    pub(super) async fn serve_topic_permissions(
        &self,
        method: &str,
        path: &[&str],
    ) -> Result<Response> {
        let mut found = self.agent.topic_permissions()?;
        found.retain(|it| {
            [&it.vhost, &it.user, &it.exchange].iter().zip(path).all(|(own, part)| own == part)
        });

        match (method, path) {
            ("GET", []) => Ok(self.show(json!(found))),
            ("PUT", [host, user]) => {
                self.require_host_and_user(host, user)?;
                let mut body = self.body.clone();
                body["vhost"] = json!(host);
                body["user"] = json!(user);
                let new: TopicPermissionDefinition = read(body)?;
                if new.exchange.is_empty() {
                    return Err(invalid("A topic permission needs an exchange."));
                }

                self.agent.set_parameter(new.parameter()).await?;
                Ok(done(found.is_empty()))
            }
            ("GET" | "DELETE", [_, _] | [_, _, _]) if found.is_empty() => Err(missing()),
            ("GET", [_, _] | [_, _, _]) => Ok(self.show(json!(found))),
            ("DELETE", [_, _] | [_, _, _]) => {
                self.remove_topic_permissions(found).await.map(|()| done(false))
            }
            _ => Err(unknown(method, path)),
        }
    }

    /// The topic permissions of the user or the virtual host `name`. `kind` says which: it is `users` or `vhosts`.
    pub(super) fn topic_permissions_of(
        &self,
        kind: &str,
        name: &str,
    ) -> Result<Vec<TopicPermissionDefinition>> {
        let mut all = self.agent.topic_permissions()?;
        all.retain(|it| name == if kind == "users" { &it.user } else { &it.vhost });
        Ok(all)
    }

    pub(super) fn show_topic_permissions(&self, kind: &str, name: &str) -> Result<Response> {
        let all = self.topic_permissions_of(kind, name)?;
        let exists = if kind == "users" {
            self.knows_user(name)
        } else {
            self.agent.require_host(Some(name)).is_ok()
        };
        self.found(exists.then_some(all))
    }

    pub(super) async fn remove_topic_permissions(
        &self,
        all: Vec<TopicPermissionDefinition>,
    ) -> Result<()> {
        for permission in all {
            self.agent.set_parameter(permission.removal()).await?;
        }
        Ok(())
    }

    /// Removes topic permissions of a deleted virtual host. A topic permission stays if it restricts
    /// an ACL that would apply to a new virtual host of the same name.
    pub(super) async fn remove_unneeded_topic_permissions(
        &self,
        mut all: Vec<TopicPermissionDefinition>,
    ) -> Result<()> {
        let gateway = self.agent.gateway();
        if gateway.config().security.allows_without_acl && !gateway.guard().is_open() {
            return Ok(());
        }

        let policy = gateway.guard().policy();
        let is_needed = |permission: &TopicPermissionDefinition| {
            let principal = principal_of(&permission.user);
            let host = escaped_host(&permission.vhost);
            policy.acls().iter().any(|rule| {
                rule.allows
                    && matches!(rule.action, Action::All | Action::Read | Action::Write)
                    && (rule.principal == principal || rule.principal == "User:*")
                    && rule.amqp().is_none_or(|(rule_host, _)| rule_host == host)
            })
        };

        all.retain(|permission| !is_needed(permission));
        self.remove_topic_permissions(all).await
    }
}
