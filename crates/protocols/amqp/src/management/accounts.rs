//! Users, their tags and their permissions.

use axum::response::Response;
use broker::access::{Acl, Action, Change, Credential, Hash, Resource};
use gateway::Accounts;
use http::error::{Result, invalid, no_such};
use serde_json::json;

use super::request::{Request, done, missing, ok, unknown};
use crate::admin::accounts::{Permission, TAGS, acls_of_tag, check_user, permission_acls};
use crate::admin::definitions::{read, tags_in};

impl Request {
    /// Serves the paths that begin with `whoami`, `users` or `permissions`.
    pub(super) async fn serve_accounts(&self, method: &str, path: &[&str]) -> Result<Response> {
        let agent = &self.agent;
        let permission = |host: &str, user: &str| -> Result<_> {
            Ok(agent.permissions()?.into_iter().find(|it| it.vhost == host && it.user == user))
        };
        match (method, path) {
            ("GET", ["whoami"]) => {
                let tags =
                    agent.sender().map_or_else(|| vec![TAGS[0]], |it| agent.tags_of(it.name()));
                Ok(ok(json!({ "name": agent.caller().name(), "tags": tags })))
            }
            ("GET", ["users"]) => self.list(agent.users()?),
            ("GET", ["users", name]) => {
                self.found(agent.users()?.iter().find(|it| it["name"] == *name))
            }
            ("PUT", ["users", name]) => self.put_user(name).await,
            ("DELETE", ["users", name]) => self.delete_user(name).await,
            ("GET", ["permissions"]) => Ok(ok(agent.permissions()?)),
            ("GET", ["permissions", host, user]) => self.found(permission(host, user)?),
            ("PUT", ["permissions", host, user]) => {
                let is_new = permission(host, user)?.is_none();
                let mut body = self.body.clone();
                self.require_host_and_user(host, user)?;
                body["vhost"] = json!(host);
                body["user"] = json!(user);
                self.set_permission(&read(body)?).await.map(|()| done(is_new))
            }
            ("DELETE", ["permissions", host, user]) => {
                permission(host, user)?.ok_or_else(missing)?;
                self.clear_permission(user, host).await.map(|()| done(false))
            }
            _ => Err(unknown(method, path)),
        }
    }

    /// Whether a user exists. On a broker without security `guest` counts too, because it can log in and test fixtures give it
    /// permissions.
    pub(super) fn knows_user(&self, name: &str) -> bool {
        let guard = self.agent.gateway().guard();
        guard.policy().users().contains_key(name) || (name == "guest" && guard.is_open())
    }

    pub(super) fn require_host_and_user(&self, host: &str, user: &str) -> Result<()> {
        if self.agent.require_host(Some(host)).is_ok() && self.knows_user(user) {
            Ok(())
        } else {
            Err(invalid("vhost_or_user_not_found"))
        }
    }

    /// Lists the permissions of the user or the virtual host `name`. `kind` says which: it is `users` or `vhosts`.
    pub(super) fn permissions_of(&self, kind: &str, name: &str) -> Result<Response> {
        let mut all = self.agent.permissions()?;
        all.retain(|it| name == if kind == "users" { &it.user } else { &it.vhost });
        Ok(ok(all))
    }

    /// Replaces the ACLs in `replaced` with those in `rules`.
    async fn replace_acls(&self, replaced: Vec<Acl>, rules: Vec<Acl>) -> Result<()> {
        Ok(self
            .agent
            .import_accounts(Accounts { rules, replaced, ..Accounts::default() })
            .await
            .map(drop)?)
    }

    pub(super) async fn set_permission(&self, permission: &Permission) -> Result<()> {
        self.replace_acls(
            permission_acls(
                &self.agent.gateway().guard().policy(),
                &permission.user,
                &permission.vhost,
            ),
            permission.rules()?,
        )
        .await
    }

    pub(super) async fn clear_permission(&self, user: &str, host: &str) -> Result<()> {
        self.replace_acls(
            permission_acls(&self.agent.gateway().guard().policy(), user, host),
            Vec::new(),
        )
        .await
    }

    /// Creates or updates a user: sets its password if the body has one, and replaces its tags.
    async fn put_user(&self, name: &str) -> Result<Response> {
        let agent = &self.agent;
        let text = |field: &str| self.body[field].as_str().filter(|it| !it.is_empty());
        agent.require(Action::Alter, Resource::CLUSTER)?;
        check_user(name)?;

        let is_new = !agent.gateway().guard().policy().users().contains_key(name);
        let changes = match (text("password"), text("password_hash")) {
            (Some(password), _) => {
                Change::password(name, password, agent.gateway().env().random.id())
            }
            (None, Some(hash)) => {
                let credential = Some(
                    Credential::of_rabbitmq(hash, text("hashing_algorithm")).map_err(invalid)?,
                );
                vec![Change::SetCredential {
                    user: name.to_owned(),
                    hash: Hash::Imported,
                    credential,
                }]
            }
            (None, None) if self.body["password_hash"] == "" || self.body["password"] == "" => {
                return Err(invalid("A user cannot be without a password. Delete it instead."));
            }
            (None, None) if is_new => {
                return Err(invalid("A new user needs password or password_hash."));
            }
            (None, None) => Vec::new(),
        };
        if !changes.is_empty() {
            agent.change_policy(changes).await?;
        }

        let tags = tags_in(&self.body).into_iter().flat_map(|it| acls_of_tag(name, it));
        self.replace_acls(self.agent.acls_of_tags(name), tags.collect())
            .await
            .map(|()| done(is_new))
    }

    /// Deletes a user with its tags, permissions and limits.
    async fn delete_user(&self, name: &str) -> Result<Response> {
        self.agent.require(Action::Alter, Resource::CLUSTER)?;
        let policy = self.agent.gateway().guard().policy();
        policy.users().get(name).ok_or_else(|| no_such("user", name))?;
        self.agent.delete_user(name).await?;
        Ok(done(false))
    }
}
