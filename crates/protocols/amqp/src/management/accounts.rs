//! Users, their tags and their permissions.

use axum::response::Response;
use broker::access::{Acl, Action, Credential, PolicyChange, Resource, ScramHash};
use gateway::Accounts;
use http::error::{Result, invalid, no_such};
use serde_json::json;

use super::request::{
    ManagementRequest, created_or_no_content, json_ok, no_content, not_found, unknown_route,
};
use crate::admin::accounts::{
    ADMINISTRATOR_TAG, Permission, acls_for_tag, permission_acls, validate_user_name,
};
use crate::admin::definitions::{parse_definition, parse_tags};

impl ManagementRequest {
    /// Serves the paths that begin with `whoami`, `users` or `permissions`.
    pub(super) async fn serve_accounts(&self, method: &str, path: &[&str]) -> Result<Response> {
        let agent = &self.agent;
        let find_permission = |vhost: &str, user: &str| -> Result<_> {
            Ok(agent
                .rabbitmq_permissions()?
                .into_iter()
                .find(|permission| permission.vhost == vhost && permission.user == user))
        };
        match (method, path) {
            ("GET", ["whoami"]) => {
                // On a broker without authentication, everybody is an administrator.
                let tags = agent.authenticated_caller().map_or_else(
                    || vec![ADMINISTRATOR_TAG],
                    |caller| agent.user_tags(caller.name()),
                );
                Ok(json_ok(
                    json!({ "name": agent.caller().name(), "tags": tags }),
                ))
            }
            ("GET", ["users"]) => self.respond_with_page(agent.rabbitmq_users()?),
            ("GET", ["users", name]) => self.respond_or_not_found(
                agent
                    .rabbitmq_users()?
                    .iter()
                    .find(|user| user["name"] == *name),
            ),
            ("PUT", ["users", name]) => self.put_user(name).await,
            ("DELETE", ["users", name]) => self.delete_user(name).await,
            ("GET", ["permissions"]) => Ok(json_ok(agent.rabbitmq_permissions()?)),
            ("GET", ["permissions", vhost, user]) => {
                self.respond_or_not_found(find_permission(vhost, user)?)
            }
            ("PUT", ["permissions", vhost, user]) => {
                let is_new = find_permission(vhost, user)?.is_none();
                let mut body = self.body.clone();
                self.require_vhost_and_user(vhost, user)?;
                body["vhost"] = json!(vhost);
                body["user"] = json!(user);
                self.set_permission(&parse_definition(body)?)
                    .await
                    .map(|()| created_or_no_content(is_new))
            }
            ("DELETE", ["permissions", vhost, user]) => {
                find_permission(vhost, user)?.ok_or_else(not_found)?;
                self.clear_permission(user, vhost)
                    .await
                    .map(|()| no_content())
            }
            _ => Err(unknown_route(method, path)),
        }
    }

    /// Whether a user exists. On a broker without security `guest` counts too, because it can log
    /// in and test fixtures give it permissions.
    pub(super) fn user_exists(&self, name: &str) -> bool {
        let security = self.agent.gateway().guard();
        security.policy().users().contains_key(name)
            || (name == "guest" && security.is_auth_disabled())
    }

    pub(super) fn require_vhost_and_user(&self, vhost: &str, user: &str) -> Result<()> {
        if self.agent.require_vhost_exists(Some(vhost)).is_ok() && self.user_exists(user) {
            Ok(())
        } else {
            Err(invalid("vhost_or_user_not_found"))
        }
    }

    /// Lists the permissions of the user or the virtual host `name`. `collection` says which: it is
    /// `users` or `vhosts`.
    pub(super) fn list_permissions_of(&self, collection: &str, name: &str) -> Result<Response> {
        let mut permissions = self.agent.rabbitmq_permissions()?;
        permissions.retain(|permission| {
            name == if collection == "users" {
                &permission.user
            } else {
                &permission.vhost
            }
        });
        Ok(json_ok(permissions))
    }

    /// Removes the ACLs in `old_acls`, and adds those in `new_acls`.
    async fn replace_acls(&self, old_acls: Vec<Acl>, new_acls: Vec<Acl>) -> Result<()> {
        Ok(self
            .agent
            .import_accounts(Accounts {
                rules: new_acls,
                replaced: old_acls,
                ..Accounts::default()
            })
            .await
            .map(drop)?)
    }

    /// Replaces the ACLs that represent a user's RabbitMQ permission in a virtual host.
    pub(super) async fn set_permission(&self, permission: &Permission) -> Result<()> {
        self.replace_acls(
            permission_acls(
                &self.agent.gateway().guard().policy(),
                &permission.user,
                &permission.vhost,
            ),
            permission.to_acls()?,
        )
        .await
    }

    pub(super) async fn clear_permission(&self, user: &str, vhost: &str) -> Result<()> {
        self.replace_acls(
            permission_acls(&self.agent.gateway().guard().policy(), user, vhost),
            Vec::new(),
        )
        .await
    }

    /// Handles `PUT /api/users/NAME`, which creates or updates a user: sets its password if the
    /// body has one, and replaces the ACLs for its RabbitMQ tags.
    async fn put_user(&self, name: &str) -> Result<Response> {
        let agent = &self.agent;
        let body_field = |field: &str| self.body[field].as_str().filter(|value| !value.is_empty());
        agent.require(Action::Alter, Resource::CLUSTER)?;
        validate_user_name(name)?;

        let is_new = !agent.gateway().guard().policy().users().contains_key(name);
        let changes = match (body_field("password"), body_field("password_hash")) {
            (Some(password), _) => {
                PolicyChange::set_password(name, password, agent.gateway().env().random.id())
            }
            (None, Some(hash)) => {
                let credential = Some(
                    Credential::from_rabbitmq_hash(hash, body_field("hashing_algorithm"))
                        .map_err(invalid)?,
                );
                vec![PolicyChange::SetCredential {
                    user: name.to_owned(),
                    hash: ScramHash::Imported,
                    credential,
                }]
            }
            (None, None) if self.body["password_hash"] == "" || self.body["password"] == "" => {
                return Err(invalid(
                    "A user cannot be without a password. Delete it instead.",
                ));
            }
            (None, None) if is_new => {
                return Err(invalid("A new user needs password or password_hash."));
            }
            (None, None) => Vec::new(),
        };
        if !changes.is_empty() {
            agent.change_policy(changes).await?;
        }

        let tag_acls = parse_tags(&self.body)
            .into_iter()
            .flat_map(|tag| acls_for_tag(name, tag));
        self.replace_acls(self.agent.acls_for_user_tags(name), tag_acls.collect())
            .await
            .map(|()| created_or_no_content(is_new))
    }

    /// Deletes a user with its tags, permissions and limits.
    async fn delete_user(&self, name: &str) -> Result<Response> {
        self.agent.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.agent.gateway().guard().policy();
        policy
            .users()
            .get(name)
            .ok_or_else(|| no_such("user", name))?;
        self.agent.delete_user(name).await?;
        Ok(no_content())
    }
}
