//! An agent's operations on applications and templates, and the permissions of all operations on
//! notices.

use crate::agent::NotifyAgent;
use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{Action, NOTIFY_APP_ACL_PREFIX, Resource, share};
use broker::internal::NOTIFY_TOPIC;
use gateway::{Kind, Result};
use ledger::{NotifyStats, Reply, Request};
use templates::limits::{ALL_VERSIONS_MAX, APPS_MAX};
use templates::{CatalogRequest, ConsentKind, Definition, Rendering, Secret, check_name};

use crate::driver::client::{LedgerClient, unexpected_reply};
use crate::failure::{NotifyResult, invalid, not_found};
use crate::input::{Data, values_as_text};
use crate::views::{App, Channel, Template};

impl LedgerClient {
    /// Fails unless the application may deliver notifications of `template` through all the
    /// channels in `names`, such as webhooks or mail. A channel of another application gets the
    /// same error as a missing one, so that its existence stays hidden.
    pub(crate) fn require_channels(
        &self,
        app: &str,
        names: &[String],
        template: &Definition,
    ) -> NotifyResult<()> {
        names.iter().try_for_each(|name| {
            match self
                .channels
                .get(name)
                .filter(|channel| channel.allows_app(app))
            {
                None => Err(invalid(format_args!(
                    "The application has no channel '{name}' in this node's notify.channels.file."
                ))),
                Some(channel)
                    if channel.kind == channels::ChannelKind::WeChat
                        && template.wechat_id.is_none() =>
                {
                    Err(invalid(format_args!(
                        "The channel '{name}' needs a template with a wechat_id."
                    )))
                }
                Some(_) => Ok(()),
            }
        })
    }
}

impl NotifyAgent {
    pub(crate) fn ledgers(&self) -> &LedgerClient {
        &self.ledgers
    }

    fn require_on_app(&self, action: Action, app: &str) -> NotifyResult<()> {
        check_name("The name of an application", app).map_err(invalid)?;
        self.require(
            action,
            Resource::topic(&format!("{NOTIFY_APP_ACL_PREFIX}{app}")),
        )?;
        Ok(self.require_node_available()?)
    }

    pub(crate) fn is_allowed_on_app(&self, action: Action, app: &str) -> bool {
        self.is_allowed(
            action,
            Resource::topic(&format!("{NOTIFY_APP_ACL_PREFIX}{app}")),
        )
    }

    /// Looks up the notification application `name`. Fails if it does not exist, or if the caller
    /// lacks the permission for `action` on it.
    pub(crate) fn authorized_app(
        &self,
        action: Action,
        name: &str,
    ) -> NotifyResult<Arc<templates::App>> {
        self.require_on_app(action, name)?;
        self.ledgers()
            .catalog()
            .app(name)
            .cloned()
            .ok_or_else(|| not_found("application", name))
    }

    /// Lists the notification applications that the caller may describe, with their stats summed
    /// over all partitions.
    pub async fn notify_apps(&self) -> NotifyResult<Vec<App>> {
        let ledgers = self.ledgers();
        let mut stats_by_app = BTreeMap::<String, NotifyStats>::new();
        let catalog = ledgers.catalog();
        let visible = Vec::from_iter(
            catalog
                .apps()
                .filter(|app| self.is_allowed_on_app(Action::Describe, &app.name)),
        );
        if visible.is_empty() {
            return Ok(Vec::new());
        }

        let requests = ledgers
            .partitions()
            .map(|partition| ledgers.call_partition(partition, Request::Stats));
        for reply in futures_util::future::try_join_all(Vec::from_iter(requests)).await? {
            let Reply::Stats(partition_stats) = reply else {
                return Err(unexpected_reply());
            };
            for (app, stats) in partition_stats {
                *stats_by_app.entry(app).or_default() += stats;
            }
        }

        let to_view = |app: &Arc<templates::App>| App {
            name: app.name.clone(),
            templates: catalog.templates(&app.name).count(),
            figures: stats_by_app.remove(&app.name).unwrap_or_default(),
        };
        Ok(visible.into_iter().map(to_view).collect())
    }

    /// Deletes an application with its templates, users and messages.
    pub async fn delete_notify_app(&self, app: &str) -> NotifyResult<()> {
        self.authorized_app(Action::Delete, app)?;
        self.change_catalog(
            "DeleteNotifyApp",
            app,
            CatalogRequest::DeleteApp(app.to_owned()),
        )
        .await
    }

    /// Revokes all tokens of an application's users.
    pub async fn revoke_user_tokens(&self, app: &str) -> NotifyResult<()> {
        self.authorized_app(Action::Alter, app)?;
        self.change_catalog(
            "EndUserTokens",
            app,
            CatalogRequest::EndTokens(app.to_owned()),
        )
        .await
    }

    /// Lists the delivery channels, such as webhooks or mail, that an application may use for
    /// notifications. The application need not exist yet.
    pub fn notify_channels(&self, app: &str) -> NotifyResult<Vec<Channel>> {
        self.require_on_app(Action::Describe, app)?;
        let allowed = self
            .ledgers()
            .channels
            .iter()
            .filter(|channel| channel.allows_app(app));
        Ok(allowed
            .map(|channel| Channel {
                name: channel.name.clone(),
                kind: channel.kind.name().to_owned(),
            })
            .collect())
    }

    /// Lists the current version of each notification template of an application.
    pub fn templates(&self, app: &str) -> NotifyResult<Vec<Template>> {
        self.authorized_app(Action::Describe, app)?;
        self.ledgers()
            .catalog()
            .templates(app)
            .map(|template| template_view(template, None))
            .collect()
    }

    /// A version of a template, or else the current one.
    pub fn template(&self, app: &str, name: &str, version: Option<u32>) -> NotifyResult<Template> {
        self.authorized_app(Action::Describe, app)?;
        template_view(&*self.ledgers().template(app, name)?, version)
    }

    /// Checks a message's data, and shows it as its user would see it.
    pub fn preview(&self, app: &str, name: &str, data: &Data) -> NotifyResult<Rendering> {
        self.authorized_app(Action::Describe, app)?;
        let definition = &self.ledgers().template(app, name)?.latest;
        Ok(definition.render(&definition.validate_values(values_as_text(data)?)?))
    }

    /// Stores a new version of a notification template. The first template creates its application.
    /// With `if_version`, fails unless that is the current version.
    pub async fn put_template(
        &self,
        app: &str,
        name: &str,
        definition: Definition,
        if_version: Option<u32>,
    ) -> NotifyResult<Template> {
        self.require_on_app(Action::Alter, app)?;
        let ledgers = self.ledgers();
        let definition = definition.validate_and_normalize()?;
        let existing = ledgers
            .catalog()
            .template(app, name)
            .map(|template| Definition {
                banned: definition.banned,
                ..Definition::clone(&template.latest)
            });

        // A change that only bans or unbans skips the checks, because a ban must work also after
        // the settings have changed.
        if existing.as_ref() != Some(&definition) {
            ledgers.require_channels(app, &definition.channels, &definition)?;
            self.require_category(&definition)?;
            self.check_per_user_limits(app)?;
        }

        // The application's signing secret, in case this template creates the application.
        let mut secret = Secret([0; 32]);
        self.gateway().env().random.fill(&mut secret.0);
        let app_name = app.to_owned();
        let template_name = name.to_owned();
        let request = match if_version {
            Some(expected_version) => CatalogRequest::PutAfter(
                expected_version,
                app_name,
                template_name,
                definition,
                secret,
            ),
            None => CatalogRequest::Put(app_name, template_name, definition, secret),
        };
        let storing = async {
            // Check against the local metadata first, so that an invalid request creates no topic.
            ledgers.catalog().changes_for(&request).map_err(invalid)?;
            Box::pin(self.ensure_notify_topic()).await?;
            self.change_catalog("PutTemplate", &format!("{app}/{name}"), request)
                .await
        };
        if let Err(failure) = storing.await {
            // Report a rejection that comes from a stale `if_version` as a conflict.
            let is_rejected = failure.error.is(Kind::Invalid);
            let conflict = if_version.and_then(|expected_version| {
                ledgers
                    .catalog()
                    .version_conflict(expected_version, app, name)
            });
            let conflict = conflict.filter(|_| is_rejected);
            return Err(conflict.map_or(failure, |reason| Kind::Conflict.error(reason).into()));
        }
        template_view(&*ledgers.template(app, name)?, None)
    }

    /// Deletes a notification template, with the users' consents to it and its messages.
    pub async fn delete_template(&self, app: &str, name: &str) -> NotifyResult<()> {
        self.authorized_app(Action::Delete, app)?;
        // Fail with "not found" if it does not exist.
        self.ledgers().template(app, name)?;
        self.change_catalog(
            "DeleteTemplate",
            &format!("{app}/{name}"),
            CatalogRequest::DeleteTemplate(app.to_owned(), name.to_owned()),
        )
        .await
    }

    /// Fails if one more notification application or template version would exceed the caller's
    /// share of the cluster-wide limits. Every application that the caller may alter counts towards
    /// that share.
    fn check_per_user_limits(&self, app: &str) -> Result<()> {
        let catalog = self.ledgers().catalog();
        let versions = |app: &str| {
            catalog
                .templates(app)
                .map(|template| template.latest_version() as usize)
                .sum()
        };
        let require = |size: &dyn Fn(&str) -> usize, max: usize, what: &str| {
            let sizes = || catalog.apps().map(|app| (&app.name, size(&app.name)));
            let used = sizes().map(|(_, size)| size).sum();
            let used_by_caller = || {
                sizes()
                    .filter(|(name, _)| self.is_allowed_on_app(Action::Alter, name))
                    .map(|(_, size)| size)
                    .sum()
            };
            // At the cluster's limit, the catalog itself rejects the change.
            Kind::Busy.ensure(
                !self.caller().is_user()
                    || used >= max
                    || share::fits_user_limit((used, max), 1, used_by_caller),
                format_args!("The user has its share of the cluster's {max} {what}."),
            )
        };
        if catalog.app(app).is_none() {
            require(&|_| 1, APPS_MAX, "applications")?;
        }
        require(&versions, ALL_VERSIONS_MAX, "versions of templates")
    }

    /// Fails if a notification template with long-term consent, which allows any number of
    /// messages, lacks a category that `notify.long.term.categories` allows. One-time templates
    /// need none.
    fn require_category(&self, definition: &Definition) -> Result<()> {
        let allowed = &self.gateway().config().notify.long_term_categories;
        Kind::Invalid.ensure(
            definition.kind == ConsentKind::OneTime
                || definition
                    .category
                    .as_ref()
                    .is_some_and(|category| allowed.contains(category)),
            format_args!(
                "A long-term template needs a category of notify.long.term.categories: {}.",
                allowed.join(", ")
            ),
        )
    }

    async fn ensure_notify_topic(&self) -> Result<()> {
        let remote = &self.ledgers().remote;
        let topic = remote
            .ensure_topic(NOTIFY_TOPIC, remote.replicas.auto_create(NOTIFY_TOPIC))
            .await?;
        Kind::Conflict.ensure(topic.internal, format_args!("An earlier release has created a topic {NOTIFY_TOPIC}. Notices need that name: delete it."))
    }

    /// Applies a change to the catalog of notification templates in the cluster's metadata. Returns
    /// once all live nodes know the change. `change` and `subject` name the operation and its
    /// target in the audit log.
    async fn change_catalog(
        &self,
        change: &str,
        subject: &str,
        request: CatalogRequest,
    ) -> NotifyResult<()> {
        let changing = async {
            Box::pin(
                self.ledgers()
                    .remote
                    .node()
                    .change_notification_catalog(request, &self.submit_mode()),
            )
            .await?
            .map_err(|reason| Kind::Invalid.error(reason))?;
            self.ledgers.remote.wait_for_metadata_propagation().await;
            Ok(())
        };
        Ok(self.audit(change, subject, changing.await)?)
    }
}

fn template_view(template: &templates::Template, version: Option<u32>) -> NotifyResult<Template> {
    let version = version.unwrap_or(template.latest_version());
    let definition = template
        .version(version)
        .ok_or_else(|| not_found("version", &version.to_string()))?;
    Ok(Template {
        name: template.name.clone(),
        version,
        definition: Definition::clone(definition),
    })
}
