//! What every handler gets: the state of the front end, and one request with its caller.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::http::request::Parts;
use broker::access::{Action, QuotaKind, Resource};
use broker::config::HttpConfig;
use broker::security::Caller;
use broker::security::Entrance;
use broker::{Broker, TopicImage};
use tokio::sync::{Semaphore, watch};

use crate::error::{Code, Result, internal, invalid, no_such};
use crate::login::Logins;
use crate::nodes::Nodes;
use crate::surveyor::Surveyor;

/// The client id of all HTTP requests, for quotas.
const CLIENT_ID: &str = "http";

/// What all requests share.
pub(crate) struct App {
    pub broker: Arc<Broker>,
    pub config: HttpConfig,
    pub nodes: Arc<Nodes>,
    pub surveyor: Surveyor,
    pub logins: Logins,
    pub body_bytes: Arc<Semaphore>,
    pub changes: Arc<Semaphore>,
    pub searches: Semaphore,
    pub streams: Arc<Semaphore>,
    pub workers: Arc<Semaphore>,
    pub is_leaving: AtomicBool,
    pub stop: watch::Sender<bool>,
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

    /// Runs a task until it ends or the server stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (mut stop, task) = (self.stop.subscribe(), Box::pin(task));
        tokio::spawn(async move {
            tokio::select! {
                _ = stop.wait_for(|is_stopped| *is_stopped) => {}
                () = task => {}
            }
        });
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
    pub caller: Caller,
    /// The decoded parts of the path, by their names in the route.
    pub names: Vec<(String, String)>,
}

impl Call {
    pub fn broker(&self) -> &Arc<Broker> {
        &self.app.broker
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
        self.broker().image().topic(name).cloned().ok_or_else(|| no_such("topic", name))
    }

    /// Fails unless the caller has the permission. A refusal goes to the audit log.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        if self.broker().guard().allows(&self.caller, action, resource) {
            return Ok(());
        }
        let (user, action) = (self.caller.principal(), action.name());
        Err(Code::Denied.says(format!("{user} lacks the permission '{action}' on {resource}.")))
    }

    /// Whether the caller has the permission. For lists, which leave out the rest silently.
    pub fn may(&self, action: Action, resource: Resource<'_>) -> bool {
        self.broker().guard().permits(&self.caller, action, resource)
    }

    pub fn sees_topic(&self, name: &str) -> bool {
        self.may(Action::Describe, Resource::topic(name))
    }

    /// Writes a change to the audit log, and passes its outcome on.
    pub fn audit<T>(&self, change: &str, subject: &str, outcome: Result<T>) -> Result<T> {
        let result = outcome.as_ref().map_or_else(|error| error.message.as_str(), |_| "ok");
        self.broker().guard().changed(&self.caller, change, subject, result);
        outcome
    }

    /// Counts against the caller's quota, and waits if it is used up.
    pub async fn charge(&self, kind: QuotaKind, amount: usize) {
        let pause = self.broker().guard().charge(&self.caller, CLIENT_ID, kind, amount as f64);
        if !pause.is_zero() {
            env::clock::sleep(pause).await;
        }
    }
}
