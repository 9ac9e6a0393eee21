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
use forms::record::RecordInput;
use futures_util::future::BoxFuture;
use gateway::{Agent, Gateway};
use listeners::Tasks;
use tokio::sync::Semaphore;

use crate::api::encoding::KeyValueSchemas;
use crate::auth::{AuthCache, Peer};
use crate::error::{Error, Result, internal, invalid, no_such};
use crate::fair_semaphore::FairSemaphore;
use crate::reading::decoding::Decoder;

/// The client id of all HTTP requests, for quotas.
pub(crate) const CLIENT_ID: &str = "http";

/// The schema registry, as the API uses it.
pub trait SchemaRegistry: Sync {
    /// The function that formats errors for the registry's clients, if `path` belongs to the
    /// registry.
    fn error_formatter(&self, path: &str) -> Option<fn(Error) -> Response>;
    /// Reads records by their schemas, with the permissions of a caller.
    fn decoder(&self, agent: &Agent) -> Box<dyn Decoder>;
    /// Turns the JSON keys and values of new records into payloads of a schema.
    fn encode<'a>(
        &self,
        call: &'a Call,
        drafts: Vec<RecordInput>,
        choices: KeyValueSchemas,
    ) -> BoxFuture<'a, Result<Vec<RecordInput>>>;
}

/// What all requests share.
pub struct AppState {
    /// The gateway to the cluster.
    pub gateway: Arc<Gateway>,
    pub(crate) config: HttpConfig,
    pub(crate) auth_cache: AuthCache,
    /// Limits the memory of large request bodies.
    pub(crate) body_memory: FairSemaphore,
    pub(crate) change_permits: FairSemaphore,
    pub(crate) search_permits: FairSemaphore,
    pub(crate) stream_permits: broker::security::ResourcePool,
    /// The process's limit on open files.
    pub open_files_max: usize,
    pub(crate) registry: Option<&'static dyn SchemaRegistry>,
    /// Set for a server that only imitates the API of another product. Formats errors as its
    /// clients expect.
    pub(crate) standalone_error_formatter: Option<fn(Error) -> Response>,
    /// The OpenAPI document, written when it is first requested.
    pub(crate) openapi: LazyLock<String, Box<dyn FnOnce() -> String + Send>>,
    pub(crate) worker_permits: Arc<Semaphore>,
    pub(crate) is_stopping: AtomicBool,
    /// Whether a probe has found all replicas of this node in sync.
    pub(crate) has_caught_up: AtomicBool,
    pub(crate) tasks: Tasks,
}

impl AppState {
    /// Runs CPU-heavy work on a blocking thread, so that it does not hold up connections. Waits if
    /// all workers are busy.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = self.worker_permits.clone().acquire_owned().await;
        let task = env::blocking(move || {
            // The permit moves into the thread, which goes on even if the request is cancelled.
            let _permit = permit;
            work()
        });
        task.await.map_err(internal)?
    }
}

/// One request.
pub struct Call {
    /// What all requests share.
    pub app: Arc<AppState>,
    /// The request line and the headers.
    pub head: Parts,
    pub(crate) peer: Peer,
    /// The cluster as the request's caller may use it.
    pub agent: Agent,
    /// The names and the decoded values of the path parameters.
    pub(crate) path_params: Vec<(String, String)>,
}

impl Call {
    /// The gateway to the cluster.
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.app.gateway
    }

    /// Reads records by their schemas, with the permissions of the caller.
    pub(crate) fn decoder(&self) -> Box<dyn Decoder> {
        self.app.registry.map_or_else(
            || Box::new(()) as _,
            |registry| registry.decoder(&self.agent),
        )
    }

    /// The user whose per-user limits the request counts against. `None` without authentication.
    pub fn user(&self) -> Option<&Arc<str>> {
        self.agent.caller().user()
    }

    /// The value of the path parameter `name`. Empty if the route has no such parameter.
    pub fn path_param(&self, name: &str) -> &str {
        self.path_params
            .iter()
            .find(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }

    pub(crate) fn integer_path_param<T: FromStr>(&self, part: &str) -> Result<T> {
        self.path_param(part)
            .parse()
            .map_err(|_| invalid(format!("The {part} must be a whole number.")))
    }

    /// The topic in the path.
    pub fn path_topic(&self) -> Result<Arc<TopicImage>> {
        self.find_topic(self.path_param("topic"))
    }

    pub(crate) fn find_topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        self.gateway()
            .image()
            .topic(name)
            .cloned()
            .ok_or_else(|| no_such("topic", name))
    }

    /// Fails unless the caller has the permission. A denial goes to the audit log.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        Ok(self.agent.require(action, resource)?)
    }

    /// Whether the caller has the permission. For lists, which leave out the rest silently.
    pub fn is_allowed(&self, action: Action, resource: Resource<'_>) -> bool {
        self.agent.is_allowed(action, resource)
    }

    pub(crate) fn can_describe_topic(&self, name: &str) -> bool {
        self.is_allowed(Action::Describe, Resource::topic(name))
    }
}
