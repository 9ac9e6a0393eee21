//! All applications with their templates, and the changes that the metadata log holds.
//!
//! Invariant: applications and templates take their ids from one counter, and no id is used twice.
//! So a node can tell what was deleted from what it has not heard of yet.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::field::check_name;
use crate::limits::{
    ALL_VERSIONS_MAX, APPS_MAX, ERASURES_MAX, TEMPLATES_MAX, TOKEN_MS_MAX, VERSIONS_MAX,
};

/// The key that signs an application's tokens.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// An application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// A later application of the same name has another id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// It never changes, because the links in mails must last.
    pub secret: Secret,
    /// Only the users' tokens with this number are valid.
    pub token_epoch: u32,
}

/// A template with all its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    /// A later template of the same name has another id.
    pub id: u32,
    /// The name of its application.
    pub app: String,
    /// Its name.
    pub name: String,
    earlier_versions: Vec<Arc<Definition>>,
    /// The current version.
    pub latest: Arc<Definition>,
}

impl Template {
    /// The number of the current version. The first is 1.
    #[must_use]
    pub fn latest_version(&self) -> u32 {
        self.earlier_versions.len() as u32 + 1
    }

    /// Whether it takes no consents and no messages.
    #[must_use]
    pub fn is_banned(&self) -> bool {
        self.latest.banned == Some(true)
    }

    /// A version by its number.
    #[must_use]
    pub fn version(&self, number: u32) -> Option<&Arc<Definition>> {
        self.earlier_versions
            .iter()
            .chain([&self.latest])
            .nth(number.checked_sub(1)? as usize)
    }
}

/// Identifies an end user of one application, without revealing the user's id.
pub type UserTag = [u8; 16];

/// What a caller asks the controller for. Each names an application first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogRequest {
    /// Stores a template's definition. The secret is for an application that does not exist yet.
    Put(String, String, Definition, Secret),
    /// Deletes a template.
    DeleteTemplate(String, String),
    /// Deletes the application with its templates.
    DeleteApp(String),
    /// Ends the tokens of its users.
    EndTokens(String),
    /// Ends the tokens of a user who is erased at this time.
    EndTokensOf(String, UserTag, i64),
    /// `Put`, if the template still has this version. Zero stands for a template that does not
    /// exist.
    PutAfter(u32, String, String, Definition, Secret),
}

/// A change in the metadata log. It is stored by position, so new variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// An application is new, or has changed.
    App(App),
    /// A template has a new version, or its current one is replaced.
    Version {
        /// The template's id.
        id: u32,
        /// The names of the application and of the template.
        names: (String, String),
        /// The version's number.
        number: u32,
        /// The version.
        definition: Definition,
    },
    /// The template with this id is deleted.
    NoTemplate(u32),
    /// The application with this name is deleted. It has no templates.
    NoApp(String),
    /// The highest id that was used. Only snapshots have it.
    LastId(u32),
    /// A user was erased at this time.
    Erasure(UserTag, i64),
    /// The erasures before this time are forgotten, because the tokens that they ended have
    /// expired.
    ForgetErasures(i64),
}

/// All applications and templates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TemplateCatalog {
    last_id: u32,
    apps: BTreeMap<String, (Arc<App>, BTreeMap<String, u32>)>,
    templates: BTreeMap<u32, Arc<Template>>,
    erased_users: BTreeMap<UserTag, i64>,
}

impl TemplateCatalog {
    /// All applications, by name.
    pub fn apps(&self) -> impl Iterator<Item = &Arc<App>> {
        self.apps.values().map(|(app, _)| app)
    }

    /// An application.
    #[must_use]
    pub fn app(&self, name: &str) -> Option<&Arc<App>> {
        Some(&self.apps.get(name)?.0)
    }

    /// The templates of an application, by name.
    pub fn templates(&self, app: &str) -> impl Iterator<Item = &Arc<Template>> {
        self.apps
            .get(app)
            .into_iter()
            .flat_map(|(_, ids)| ids.values())
            .filter_map(|id| self.by_id(*id))
    }

    /// A template.
    #[must_use]
    pub fn template(&self, app: &str, name: &str) -> Option<&Arc<Template>> {
        self.by_id(*self.apps.get(app)?.1.get(name)?)
    }

    /// The template with this id.
    #[must_use]
    pub fn by_id(&self, id: u32) -> Option<&Arc<Template>> {
        self.templates.get(&id)
    }

    /// Whether this id was ever assigned, as far as this catalogue knows. Its owner may have been
    /// deleted since.
    #[must_use]
    pub fn was_assigned(&self, id: u32) -> bool {
        id <= self.last_id
    }

    /// Whether the template with this id was deleted.
    #[must_use]
    pub fn has_deleted(&self, template: u32) -> bool {
        self.was_assigned(template) && !self.templates.contains_key(&template)
    }

    /// Whether the application with this name and id was deleted.
    #[must_use]
    pub fn has_deleted_app(&self, name: &str, id: u32) -> bool {
        self.was_assigned(id) && self.app(name).is_none_or(|app| app.id != id)
    }

    /// How many applications and templates were ever deleted.
    #[must_use]
    pub fn deletion_count(&self) -> usize {
        (self.last_id as usize).saturating_sub(self.apps.len() + self.templates.len())
    }

    /// Turns a request about notification templates or their applications into changes for the
    /// metadata log. Deleting what does not exist needs none. The error is a message for the user.
    pub fn changes_for(&self, request: &CatalogRequest) -> Result<Vec<CatalogChange>, String> {
        let delete = |template: &Arc<Template>| CatalogChange::NoTemplate(template.id);
        Ok(match request {
            CatalogRequest::Put(app, name, definition, secret) => {
                return self.put_template(app, name, definition, *secret);
            }
            CatalogRequest::PutAfter(expected_version, app, name, definition, secret) => {
                let changes = self.put_template(app, name, definition, *secret);
                // A repeated edit finds its own result.
                if changes.as_ref().is_ok_and(Vec::is_empty) && *expected_version > 0 {
                    return changes;
                }
                let conflict = self.version_conflict(*expected_version, app, name);
                return conflict.map_or(changes, Err);
            }
            CatalogRequest::DeleteTemplate(app, name) => {
                Vec::from_iter(self.template(app, name).map(delete))
            }
            CatalogRequest::DeleteApp(app) => self
                .templates(app)
                .map(delete)
                .chain(self.app(app).map(|_| CatalogChange::NoApp(app.clone())))
                .collect(),
            CatalogRequest::EndTokensOf(app, user, now_ms) => {
                return self.revoke_erased_user(app, *user, *now_ms);
            }
            // The tokens of an application's users are valid only with its current token epoch.
            CatalogRequest::EndTokens(app) => Vec::from_iter(self.app(app).map(|app| {
                CatalogChange::App(App {
                    token_epoch: app.token_epoch.wrapping_add(1),
                    ..App::clone(app)
                })
            })),
        })
    }

    /// The optimistic concurrency check for an edit of a notification template. Returns an error
    /// message unless the template still has `expected_version`. Version 0 means that it does not
    /// exist.
    #[must_use]
    pub fn version_conflict(&self, expected_version: u32, app: &str, name: &str) -> Option<String> {
        match self
            .template(app, name)
            .map_or(0, |template| template.latest_version())
        {
            current if current == expected_version => None,
            _ if expected_version == 0 => Some(format!("The template {name} exists already.")),
            0 => Some(format!("The template {name} was deleted meanwhile.")),
            current => Some(format!(
                "Somebody has saved version {current} of {name} meanwhile. Open the template again, and repeat your change."
            )),
        }
    }

    /// When a user was last erased, while an earlier token may not have expired.
    #[must_use]
    pub fn erased_at(&self, user: &UserTag) -> Option<i64> {
        self.erased_users.get(user).copied()
    }

    /// Returns the changes that revoke the tokens of an application's end user whose data is
    /// erased. If too many erasures are remembered, revokes the tokens of all users of the
    /// application instead.
    fn revoke_erased_user(
        &self,
        app: &str,
        user: UserTag,
        now_ms: i64,
    ) -> Result<Vec<CatalogChange>, String> {
        // An erasure can be forgotten once all tokens from before it have expired.
        let cutoff_ms = now_ms.saturating_sub_unsigned(TOKEN_MS_MAX);
        if self
            .erased_users
            .values()
            .filter(|time| **time >= cutoff_ms)
            .count()
            >= ERASURES_MAX
        {
            return self.changes_for(&CatalogRequest::EndTokens(app.to_owned()));
        }

        // Each token carries the time of its user's last erasure, so each erasure of a user needs a
        // distinct time.
        let time = self
            .erased_at(&user)
            .map_or(now_ms, |last| now_ms.max(last.saturating_add(1)));
        Ok(vec![
            CatalogChange::ForgetErasures(cutoff_ms),
            CatalogChange::Erasure(user, time),
        ])
    }

    /// Returns the metadata changes that store the definition of a notification template: a new
    /// version, a new template, or a new application with its first template. `secret` is the
    /// signing key for a new application.
    ///
    /// An unchanged definition needs no change. If only its `banned` flag, which blocks its
    /// messages, differs, the current version is replaced.
    fn put_template(
        &self,
        app: &str,
        name: &str,
        definition: &Definition,
        secret: Secret,
    ) -> Result<Vec<CatalogChange>, String> {
        check_name("The name of an application", app)?;
        check_name("The name of a template", name)?;
        let existing = self.template(app, name);

        // A program that stores its templates at each start must not lift a ban.
        let banned = definition
            .banned
            .or(Some(existing.is_some_and(|template| template.is_banned())));
        let definition = &Definition {
            banned,
            ..definition.clone()
        };
        let version_change = |id, number| CatalogChange::Version {
            id,
            names: (app.to_owned(), name.to_owned()),
            number,
            definition: definition.clone(),
        };

        let ensure_below_limit = |count: usize, limit: usize, what: &str| {
            if count < limit {
                Ok(())
            } else {
                Err(format!("There are {limit} {what}, which is the limit."))
            }
        };
        if let Some(existing) = existing {
            if existing.latest.kind != definition.kind {
                return Err("The kind of a template cannot change, because users have agreed to it. Use another name.".to_owned());
            }
            if *existing.latest
                == (Definition {
                    banned: existing.latest.banned,
                    ..definition.clone()
                })
            {
                return Ok(Vec::from_iter(
                    (existing.latest.banned != definition.banned)
                        .then(|| version_change(existing.id, existing.latest_version())),
                ));
            }
        }

        ensure_below_limit(
            self.templates
                .values()
                .map(|template| template.latest_version() as usize)
                .sum(),
            ALL_VERSIONS_MAX,
            "versions of templates",
        )?;
        if let Some(existing) = existing {
            ensure_below_limit(
                existing.latest_version() as usize,
                VERSIONS_MAX,
                "versions of this template",
            )?;
            return Ok(vec![version_change(
                existing.id,
                existing.latest_version() + 1,
            )]);
        }
        if self.app(app).is_some() {
            ensure_below_limit(
                self.templates(app).count(),
                TEMPLATES_MAX,
                "templates in this application",
            )?;
            return Ok(vec![version_change(self.last_id + 1, 1)]);
        }

        ensure_below_limit(self.apps.len(), APPS_MAX, "applications")?;
        // Applications and templates take their ids from one counter.
        let new_app = App {
            id: self.last_id + 1,
            name: app.to_owned(),
            secret,
            token_epoch: 0,
        };
        Ok(vec![
            CatalogChange::App(new_app),
            version_change(self.last_id + 2, 1),
        ])
    }

    /// Applies a committed change of the notification templates or their applications.
    pub fn apply(&mut self, change: &CatalogChange) {
        match change {
            CatalogChange::App(app) => {
                let templates = self
                    .apps
                    .remove(&app.name)
                    .map(|(_, templates)| templates)
                    .unwrap_or_default();
                self.apps
                    .insert(app.name.clone(), (Arc::new(app.clone()), templates));
                self.last_id = self.last_id.max(app.id);
            }
            CatalogChange::Version {
                id,
                names: (app, name),
                number,
                definition,
            } => {
                let Some((_, names)) = self.apps.get_mut(app) else {
                    return;
                };
                names.insert(name.clone(), *id);
                let existing_versions = self.templates.get(id).into_iter().flat_map(|template| {
                    template.earlier_versions.iter().chain([&template.latest])
                });
                // A change with the number of the current version replaces it.
                let earlier = existing_versions
                    .take(number.saturating_sub(1) as usize)
                    .cloned()
                    .collect();
                let latest = Arc::new(definition.clone());
                self.templates.insert(
                    *id,
                    Arc::new(Template {
                        id: *id,
                        app: app.clone(),
                        name: name.clone(),
                        earlier_versions: earlier,
                        latest,
                    }),
                );
                self.last_id = self.last_id.max(*id);
            }
            CatalogChange::NoTemplate(id) => {
                if let Some(template) = self.templates.remove(id)
                    && let Some((_, template_ids)) = self.apps.get_mut(&template.app)
                {
                    template_ids.remove(&template.name);
                }
            }
            CatalogChange::NoApp(name) => drop(self.apps.remove(name)),
            CatalogChange::Erasure(user, time) => _ = self.erased_users.insert(*user, *time),
            CatalogChange::ForgetErasures(cutoff_ms) => {
                self.erased_users.retain(|_, time| *time >= *cutoff_ms);
            }
            CatalogChange::LastId(id) => self.last_id = self.last_id.max(*id),
        }
    }

    /// Returns the changes that rebuild this catalogue of notification templates, for a metadata
    /// snapshot. An unused one has none.
    pub fn to_changes(&self) -> impl Iterator<Item = CatalogChange> {
        let versions = self.templates.values().flat_map(|template| {
            template
                .earlier_versions
                .iter()
                .chain([&template.latest])
                .zip(1..)
                .map(|(definition, number)| CatalogChange::Version {
                    id: template.id,
                    names: (template.app.clone(), template.name.clone()),
                    number,
                    definition: Definition::clone(definition),
                })
        });

        let last_id = (self.last_id > 0).then_some(CatalogChange::LastId(self.last_id));
        let erasures = self
            .erased_users
            .iter()
            .map(|(user, time)| CatalogChange::Erasure(*user, *time));
        self.apps()
            .map(|app| CatalogChange::App(App::clone(app)))
            .chain(versions)
            .chain(last_id)
            .chain(erasures)
    }
}
