//! What every handler gets: the state of the front end, and one request with its caller.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::http::request::Parts;
use broker::TopicImage;
use broker::access::{Action, Resource};
use broker::config::HttpConfig;
use broker::security::Entrance;
use gateway::notify::Subscriber;
use gateway::{Agent, Gateway};
use listeners::{Counts, Tasks};
use tokio::sync::Semaphore;

use crate::error::{Result, internal, invalid, no_such};
use crate::login::Logins;
use crate::slots::Slots;

/// The client id of all HTTP requests, for quotas.
pub(crate) const CLIENT_ID: &str = "http";

/// What all requests share.
pub(crate) struct App {
    pub gateway: Arc<Gateway>,
    pub config: HttpConfig,
    pub logins: Logins,
    pub body_bytes: Slots,
    pub changes: Slots,
    pub searches: Slots,
    pub streams: broker::security::Pool,
    /// The connections that are inbox streams.
    pub inboxes: Arc<Counts>,
    pub workers: Arc<Semaphore>,
    pub is_leaving: AtomicBool,
    pub tasks: Tasks,
}

impl App {
    /// Runs work that would hold up a thread that serves connections.
    pub async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let place = self.workers.clone().acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _place = place;
            work()
        });
        done.await.map_err(internal)?
    }
}

/// The other end of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub entrance: Entrance,
    pub local_port: u16,
    pub is_tls: bool,
}

/// One request.
pub(crate) struct Call {
    pub app: Arc<App>,
    pub head: Parts,
    pub peer: Peer,
    pub agent: Agent,
    /// The end user, on a route that needs a token.
    pub subscriber: Option<Subscriber>,
    /// The decoded parts of the path, by their names in the route.
    pub names: Vec<(String, String)>,
}

impl Call {
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.app.gateway
    }

    /// Whose shares it takes. `None` without a login.
    pub fn user(&self) -> Option<&Arc<str>> {
        self.agent.caller().user()
    }

    pub fn subscriber(&self) -> Result<&Subscriber> {
        self.subscriber.as_ref().ok_or_else(|| internal("the route asks for no token"))
    }

    /// A part of the path. Empty if the route has no such part.
    pub fn name(&self, part: &str) -> &str {
        self.names.iter().find(|(it, _)| it == part).map_or("", |(_, name)| name)
    }

    pub fn number<T: FromStr>(&self, part: &str) -> Result<T> {
        self.name(part).parse().map_err(|_| invalid(format!("The {part} must be a whole number.")))
    }

    /// The topic in the path.
    pub fn topic(&self) -> Result<Arc<TopicImage>> {
        self.topic_named(self.name("topic"))
    }

    pub fn topic_named(&self, name: &str) -> Result<Arc<TopicImage>> {
        self.gateway().image().topic(name).cloned().ok_or_else(|| no_such("topic", name))
    }

    /// Fails unless the caller has the permission. A refusal goes to the audit log.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        Ok(self.agent.require(action, resource)?)
    }

    /// Whether the caller has the permission. For lists, which leave out the rest silently.
    pub fn may(&self, action: Action, resource: Resource<'_>) -> bool {
        self.agent.may(action, resource)
    }

    pub fn sees_topic(&self, name: &str) -> bool {
        self.may(Action::Describe, Resource::topic(name))
    }
}
