//! What every handler gets: the state of the front end, and one request with its caller.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;

use axum::http::request::Parts;
use axum::response::Response;
use broker::TopicImage;
use broker::access::{Action, Resource};
use broker::config::HttpConfig;
use forms::record::Draft;
use futures_util::future::BoxFuture;
use gateway::{Agent, Gateway};
use listeners::Tasks;
use tokio::sync::Semaphore;

use crate::api::encoding::Choices;
use crate::error::{Error, Result, internal, invalid, no_such};
use crate::login::{Logins, Peer};
use crate::reading::decoding::Decoder;
use crate::slots::Slots;

/// The client id of all HTTP requests, for quotas.
pub(crate) const CLIENT_ID: &str = "http";

/// The schema registry, as the API uses it.
pub trait SchemaRegistry: Sync {
    /// The function that formats errors for the registry's clients, if `path` belongs to the registry.
    fn failure_for(&self, path: &str) -> Option<fn(Error) -> Response>;
    /// Reads records by their schemas, with the rights of a caller.
    fn decoder(&self, agent: &Agent) -> Box<dyn Decoder>;
    /// Turns the JSON keys and values of new records into payloads of a schema.
    fn encode<'a>(
        &self,
        call: &'a Call,
        drafts: Vec<Draft>,
        choices: Choices,
    ) -> BoxFuture<'a, Result<Vec<Draft>>>;
}

/// What all requests share.
pub struct App {
    /// The gateway to the cluster.
    pub gateway: Arc<Gateway>,
    pub(crate) config: HttpConfig,
    pub(crate) logins: Logins,
    pub(crate) body_bytes: Slots,
    pub(crate) changes: Slots,
    pub(crate) searches: Slots,
    pub(crate) streams: broker::security::Pool,
    /// The process's limit on open files.
    pub open_files_max: usize,
    pub(crate) registry: Option<&'static dyn SchemaRegistry>,
    /// See [`Additions::alone`](crate::routes::Additions::alone).
    pub(crate) alone: Option<fn(Error) -> Response>,
    /// The OpenAPI document, written when it is first wanted.
    pub(crate) openapi: LazyLock<String, Box<dyn FnOnce() -> String + Send>>,
    pub(crate) workers: Arc<Semaphore>,
    pub(crate) is_leaving: AtomicBool,
    /// Whether a probe has found all replicas of this node in sync.
    pub(crate) has_caught_up: AtomicBool,
    pub(crate) tasks: Tasks,
}

impl App {
    /// Runs CPU-heavy work on a blocking thread, so that it does not hold up connections. Waits if all workers are busy.
    pub async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = self.workers.clone().acquire_owned().await;
        let done = env::blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(internal)?
    }
}

/// One request.
pub struct Call {
    /// What all requests share.
    pub app: Arc<App>,
    /// The request line and the headers.
    pub head: Parts,
    pub(crate) peer: Peer,
    /// Acts for its caller.
    pub agent: Agent,
    /// The decoded parts of the path, by their names in the route.
    pub(crate) names: Vec<(String, String)>,
}

impl Call {
    /// The gateway to the cluster.
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.app.gateway
    }

    /// Reads records by their schemas, with the rights of the caller.
    pub(crate) fn decoder(&self) -> Box<dyn Decoder> {
        self.app.registry.map_or_else(|| Box::new(()) as _, |it| it.decoder(&self.agent))
    }

    /// The user whose per-user limits the request counts against. `None` without authentication.
    pub fn user(&self) -> Option<&Arc<str>> {
        self.agent.caller().user()
    }

    /// The value of the path parameter `part`. Empty if the route has no such parameter.
    pub fn name(&self, part: &str) -> &str {
        self.names.iter().find(|(it, _)| it == part).map_or("", |(_, name)| name)
    }

    pub(crate) fn number<T: FromStr>(&self, part: &str) -> Result<T> {
        self.name(part).parse().map_err(|_| invalid(format!("The {part} must be a whole number.")))
    }

    /// The topic in the path.
    pub fn topic(&self) -> Result<Arc<TopicImage>> {
        self.topic_named(self.name("topic"))
    }

    pub(crate) fn topic_named(&self, name: &str) -> Result<Arc<TopicImage>> {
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

    pub(crate) fn sees_topic(&self, name: &str) -> bool {
        self.may(Action::Describe, Resource::topic(name))
    }
}
