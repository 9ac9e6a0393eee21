//! Services that run each call in a task of its own, and the handle that they share with actors.
//!
//! Invariant: a call that has reached a handler is answered, also if the handler panics.

use std::sync::Arc;

use bytes::Bytes;
use env::JoinSet;
use env::clock::timeout;
use serde::Serialize;
use serde::de::DeserializeOwned;
use subjects::OwnedMessage;
use subjects::headers::{self, HeaderBlockBuilder};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use self::inbox::WorkerInbox;
use self::reply::{catch_panic, decode_call, send_reply};
use crate::bus::Bus;
use crate::chain;
use crate::client::sink::Event;
use crate::error::{Error, Failure};
use crate::json;
use crate::limits::{DRAIN, RUNNING_MAX};

pub(crate) mod inbox;
pub(crate) mod info;
pub(crate) mod reply;

/// A running service, or the actors of one type. Dropping it stops them in the background.
#[derive(Debug)]
#[must_use = "a service stops when it is dropped"]
pub struct Service {
    pub(crate) stop: oneshot::Sender<()>,
    pub(crate) task: JoinHandle<()>,
}

/// What a handler knows of a call beside its payload.
#[derive(Clone, Debug)]
pub struct Caller {
    bus: Bus,
    subject: String,
    headers: Bytes,
}

impl Bus {
    /// Handles the NATS requests on `filter` with `handler`, many at once. Programs that serve the
    /// same filter form a queue group, and share the requests.
    ///
    /// On a pattern that is declared with [`Mode::Timed`](crate::Mode::Timed), each tick is a call
    /// with `()`.
    pub async fn serve<Q, R, F>(
        &self,
        filter: &str,
        handler: impl Fn(Q, Caller) -> F + Send + Sync + 'static,
    ) -> Result<Service, Error>
    where
        Q: DeserializeOwned + Send,
        R: Serialize,
        F: Future<Output = Result<R, Failure>> + Send,
    {
        let (mut inbox, stop) = WorkerInbox::open(self, filter, None).await?;
        let service_info = inbox.service_info.clone();
        let handler = Arc::new(handler);
        let handle_call = move |call: OwnedMessage| {
            let service_info = service_info.clone();
            let handler = handler.clone();
            async move {
                let started_at = service_info.now();
                let handling = async {
                    let caller = Caller::from_call(&service_info.bus, &call);
                    let value = decode_call(&call.payload)?;
                    let result = handler(value, caller).await?;
                    Ok((HeaderBlockBuilder::default(), json::encode(&result)?))
                };
                let outcome = catch_panic(chain::with_call_chain(&call.headers, None, handling))
                    .await
                    .flatten();
                service_info.record_call(started_at, &outcome);
                send_reply(
                    &service_info.bus,
                    &call.reply,
                    outcome,
                    HeaderBlockBuilder::default(),
                )
                .await;
            }
        };

        let task = tokio::spawn(async move {
            let mut running = JoinSet::new();
            while let Some(event) = inbox.next().await {
                while running.try_join_next().is_some() {}
                if running.len() >= RUNNING_MAX {
                    running.join_next().await;
                }
                if let Event::Message(call) = event {
                    running.spawn(handle_call(call));
                }
            }
            timeout(DRAIN, async {
                while running.join_next().await.is_some() {}
            })
            .await;
        });
        Ok(Service { stop, task })
    }
}

impl Service {
    /// Takes no further calls, answers those that have arrived, and deactivates the actors.
    pub async fn stop(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

impl Caller {
    pub(crate) fn from_call(bus: &Bus, call: &OwnedMessage) -> Caller {
        Caller {
            bus: bus.clone(),
            subject: call.subject.clone(),
            headers: call.headers.clone(),
        }
    }

    /// The subject of the call.
    #[must_use]
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The user, such as `User:ada`. Only calls of actors and of timed services have one.
    #[must_use]
    pub fn principal(&self) -> Option<&str> {
        headers::get(&self.headers, headers::PRINCIPAL)
    }

    /// The bus that the call came on.
    #[must_use]
    pub fn bus(&self) -> &Bus {
        &self.bus
    }

    /// Sends a request back to the caller of the current call, and returns its reply. The caller
    /// has to use [`Bus::request_with_callback`].
    pub async fn call_back<R: DeserializeOwned>(
        &self,
        value: &(impl Serialize + ?Sized),
    ) -> Result<R, Error> {
        // Only an inbox is accepted. Any other subject would let a caller send requests with the
        // worker's permissions.
        let inbox = headers::get(&self.headers, headers::CALLBACK);
        match inbox.filter(|subject| subject.starts_with(subjects::INBOX_PREFIX)) {
            Some(inbox) => self.bus.request(inbox, value).await,
            None => Err(Error::NoResponders(
                "The caller takes no callbacks.".to_owned(),
            )),
        }
    }
}
