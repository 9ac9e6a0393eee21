//! An agent's operations on applications and templates, and the permissions of all operations on notices.

use crate::agent::NotifyAgent;
use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{APPS, Action, Resource, share};
use broker::internal::NOTIFY_TOPIC;
use gateway::{Kind, Result};
use ledger::{Figures, Reply, Request};
use templates::limits::{ALL_VERSIONS_MAX, APPS_MAX};
use templates::{CatalogRequest, ConsentKind, Definition, Rendering, Secret, check_name};

use crate::driver::client::{LedgerClient, unexpected};
use crate::failure::{Outcome, invalid, missing};
use crate::input::{Data, texts};
use crate::views::{App, Channel, Template};

impl LedgerClient {
    /// Fails unless the application may use all these channels with `template`. The error does not reveal the channels of other
    /// applications.
    pub(crate) fn require_channels(
        &self,
        app: &str,
        names: &[String],
        template: &Definition,
    ) -> Outcome<()> {
        names.iter().try_for_each(|name| {
            match self.channels.get(name).filter(|it| it.serves(app)) {
                None => Err(invalid(format_args!(
                    "The application has no channel '{name}' in this node's notify.channels.file."
                ))),
                Some(channel)
                    if channel.kind == channels::Kind::WeChat && template.wechat_id.is_none() =>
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

    fn require_on_app(&self, action: Action, app: &str) -> Outcome<()> {
        check_name("The name of an application", app).map_err(invalid)?;
        self.require(action, Resource::topic(&format!("{APPS}{app}")))?;
        Ok(self.require_service()?)
    }

    pub(crate) fn may_on_app(&self, action: Action, app: &str) -> bool {
        self.may(action, Resource::topic(&format!("{APPS}{app}")))
    }

    /// An application, if the caller has a permission on it.
    pub(crate) fn app(&self, action: Action, name: &str) -> Outcome<Arc<templates::App>> {
        self.require_on_app(action, name)?;
        self.ledgers().catalog().app(name).cloned().ok_or_else(|| missing("application", name))
    }

    /// Lists the applications that the caller may describe.
    pub async fn notify_apps(&self) -> Outcome<Vec<App>> {
        let ledgers = self.ledgers();
        let mut figures = BTreeMap::<String, Figures>::new();
        let catalog = ledgers.catalog();
        let visible =
            Vec::from_iter(catalog.apps().filter(|it| self.may_on_app(Action::Describe, &it.name)));
        if visible.is_empty() {
            return Ok(Vec::new());
        }

        let asking = ledgers.partitions().map(|it| ledgers.at(it, Request::Figures));
        for reply in futures_util::future::try_join_all(Vec::from_iter(asking)).await? {
            let Reply::Figures(of_apps) = reply else { return Err(unexpected()) };
            for (app, more) in of_apps {
                *figures.entry(app).or_default() += more;
            }
        }

        let show = |app: &Arc<templates::App>| App {
            name: app.name.clone(),
            templates: catalog.templates(&app.name).count(),
            figures: figures.remove(&app.name).unwrap_or_default(),
        };
        Ok(visible.into_iter().map(show).collect())
    }

    /// Deletes an application with its templates, users and messages.
    pub async fn delete_notify_app(&self, app: &str) -> Outcome<()> {
        self.app(Action::Delete, app)?;
        self.change_catalog("DeleteNotifyApp", app, CatalogRequest::DeleteApp(app.to_owned())).await
    }

    /// Ends all tokens of an application's users.
    pub async fn end_user_tokens(&self, app: &str) -> Outcome<()> {
        self.app(Action::Alter, app)?;
        self.change_catalog("EndUserTokens", app, CatalogRequest::EndTokens(app.to_owned())).await
    }

    /// The channels that an application may use. It need not exist yet.
    pub fn notify_channels(&self, app: &str) -> Outcome<Vec<Channel>> {
        self.require_on_app(Action::Describe, app)?;
        let own = self.ledgers().channels.iter().filter(|it| it.serves(app));
        Ok(own
            .map(|it| Channel { name: it.name.clone(), kind: it.kind.name().to_owned() })
            .collect())
    }

    /// The current versions of an application's templates.
    pub fn templates(&self, app: &str) -> Outcome<Vec<Template>> {
        self.app(Action::Describe, app)?;
        self.ledgers().catalog().templates(app).map(|it| show(it, None)).collect()
    }

    /// A version of a template, or else the current one.
    pub fn template(&self, app: &str, name: &str, version: Option<u32>) -> Outcome<Template> {
        self.app(Action::Describe, app)?;
        show(&*self.ledgers().template(app, name)?, version)
    }

    /// Checks a message's data, and shows it as its user would see it.
    pub fn preview(&self, app: &str, name: &str, data: &Data) -> Outcome<Rendering> {
        self.app(Action::Describe, app)?;
        let definition = &self.ledgers().template(app, name)?.latest;
        Ok(definition.render(&definition.values_of(texts(data)?)?))
    }

    /// Stores a template. The first one creates its application. With `if_version`, fails unless that is the current version.
    pub async fn put_template(
        &self,
        app: &str,
        name: &str,
        definition: Definition,
        if_version: Option<u32>,
    ) -> Outcome<Template> {
        self.require_on_app(Action::Alter, app)?;
        let ledgers = self.ledgers();
        let definition = definition.complete()?;
        let existing = ledgers
            .catalog()
            .template(app, name)
            .map(|it| Definition { banned: definition.banned, ..Definition::clone(&it.latest) });

        // A change that only bans or unbans skips the checks, because a ban must work also after the settings have changed.
        if existing.as_ref() != Some(&definition) {
            ledgers.require_channels(app, &definition.channels, &definition)?;
            self.require_category(&definition)?;
            self.require_catalog_share(app)?;
        }

        let mut secret = Secret([0; 32]);
        self.gateway().env().random.fill(&mut secret.0);
        let owner = app.to_owned();
        let title = name.to_owned();
        let request = match if_version {
            Some(seen) => CatalogRequest::PutAfter(seen, owner, title, definition, secret),
            None => CatalogRequest::Put(owner, title, definition, secret),
        };
        let storing = async {
            ledgers.catalog().decide(&request).map_err(invalid)?;
            Box::pin(self.ensure_ledgers()).await?;
            self.change_catalog("PutTemplate", &format!("{app}/{name}"), request).await
        };
        if let Err(failure) = storing.await {
            let is_refused = failure.error.is(Kind::Invalid);
            let conflict = if_version.and_then(|seen| ledgers.catalog().outdates(seen, app, name));
            let conflict = conflict.filter(|_| is_refused);
            return Err(conflict.map_or(failure, |why| Kind::Conflict.because(why).into()));
        }
        show(&*ledgers.template(app, name)?, None)
    }

    /// Deletes a template with its consents and its messages.
    pub async fn delete_template(&self, app: &str, name: &str) -> Outcome<()> {
        self.app(Action::Delete, app)?;
        self.ledgers().template(app, name)?;
        self.change_catalog(
            "DeleteTemplate",
            &format!("{app}/{name}"),
            CatalogRequest::DeleteTemplate(app.to_owned(), name.to_owned()),
        )
        .await
    }

    /// Fails if another application or template version would exceed the caller's per-user limit. All applications that it may alter
    /// count as its own.
    fn require_catalog_share(&self, app: &str) -> Result<()> {
        let catalog = self.ledgers().catalog();
        let versions = |app: &str| catalog.templates(app).map(|it| it.number() as usize).sum();
        let require = |size: &dyn Fn(&str) -> usize, max: usize, what: &str| {
            let sizes = || catalog.apps().map(|it| (&it.name, size(&it.name)));
            let used = sizes().map(|it| it.1).sum();
            let own =
                || sizes().filter(|it| self.may_on_app(Action::Alter, it.0)).map(|it| it.1).sum();
            // The catalogue itself refuses what passes the limit.
            Kind::Busy.unless(
                !self.caller().is_user() || used >= max || share::admits((used, max), 1, own),
                format_args!("The user has its share of the cluster's {max} {what}."),
            )
        };
        if catalog.app(app).is_none() {
            require(&|_| 1, APPS_MAX, "applications")?;
        }
        require(&versions, ALL_VERSIONS_MAX, "versions of templates")
    }

    /// Fails if a long-term template lacks a category that `notify.long.term.categories` allows.
    fn require_category(&self, definition: &Definition) -> Result<()> {
        let allowed = &self.gateway().config().notify.long_term_categories;
        Kind::Invalid.unless(
            definition.kind == ConsentKind::OneTime
                || definition.category.as_ref().is_some_and(|it| allowed.contains(it)),
            format_args!(
                "A long-term template needs a category of notify.long.term.categories: {}.",
                allowed.join(", ")
            ),
        )
    }

    async fn ensure_ledgers(&self) -> Result<()> {
        let remote = &self.ledgers().remote;
        let topic = remote.ensure(NOTIFY_TOPIC, remote.replicas.auto_create(NOTIFY_TOPIC)).await?;
        Kind::Conflict.unless(topic.internal, format_args!("An earlier release has created a topic {NOTIFY_TOPIC}. Notices need that name: delete it."))
    }

    /// Applies a change to the catalogue of templates, and audits it. Returns once all live nodes know the change.
    async fn change_catalog(
        &self,
        change: &str,
        subject: &str,
        request: CatalogRequest,
    ) -> Outcome<()> {
        let changing = async {
            Box::pin(self.ledgers().remote.node().change_catalog(request))
                .await?
                .map_err(|it| Kind::Invalid.because(it))?;
            self.ledgers.remote.spread_metadata().await;
            Ok(())
        };
        Ok(self.audit(change, subject, changing.await)?)
    }
}

fn show(template: &templates::Template, version: Option<u32>) -> Outcome<Template> {
    let version = version.unwrap_or(template.number());
    let definition =
        template.version(version).ok_or_else(|| missing("version", &version.to_string()))?;
    Ok(Template { name: template.name.clone(), version, definition: Definition::clone(definition) })
}
