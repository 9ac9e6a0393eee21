//! The handle of a program: opens and closes its connection, and publishes.
//!
//! Requests, subscriptions, services and actors add their methods in their own files.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;
use serde::Serialize;
use subjects::Message;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::client::dial::{Dialer, Server};
use crate::error::Error;
use crate::hub::{Hub, ListenScope};
use crate::json;
use crate::limits::TIMEOUT;
use crate::options::{Options, cannot_open};

/// A connection to a hub or a broker. It reconnects and subscribes again by itself.
///
/// Clones share the connection. It ends with [`Bus::close`], or when the last clone, subscription
/// and service is dropped.
#[derive(Clone)]
pub struct Bus {
    link: Arc<SharedConnection>,
    pub(crate) timeout: Duration,
}

struct SharedConnection {
    client: Arc<Client>,
    options: Options,
    address: Option<String>,
    /// The server and the connection's task, until the bus is closed.
    running: Mutex<Option<(Server, JoinHandle<()>)>>,
}

impl Bus {
    /// Starts a hub that only this process can reach.
    pub async fn in_process() -> Result<Bus, Error> {
        Options::default().in_process().await
    }

    /// Starts a hub that also takes other processes, at a loopback `HOST:PORT` or at `unix:PATH`.
    pub async fn listen(address: &str) -> Result<Bus, Error> {
        Options::default().listen(address).await
    }

    /// Connects to a hub or a broker without a login. See [`Options::connect`].
    pub async fn connect(addresses: &str) -> Result<Bus, Error> {
        Options::default().connect(addresses).await
    }

    /// Connects to `server`, which is a broker or an in-process NATS server. Returns once the
    /// server has accepted the subscription for replies.
    pub(crate) async fn open(env: Env, options: Options, server: Server) -> Result<Bus, Error> {
        let dialer = Dialer::new(env.clone(), options.clone(), server.clone());
        let (client, task) = Client::start(env, dialer).await?;
        let address = server.address();
        let link = SharedConnection {
            client,
            options,
            address,
            running: Mutex::new(Some((server, task))),
        };
        let bus = Bus {
            link: Arc::new(link),
            timeout: TIMEOUT,
        };
        // The flush makes sure that all nodes know the reply subscription before the first request
        // is sent.
        bus.flush().await?;
        Ok(bus)
    }

    /// Opens a second connection to the same hub or broker. It is a session and a worker of its
    /// own.
    pub async fn connect_again(&self) -> Result<Bus, Error> {
        let server = self
            .link
            .running
            .lock()
            .as_ref()
            .ok_or(Error::Closed)?
            .0
            .clone();
        let bus = Bus::open(self.env().clone(), self.link.options.clone(), server).await?;
        Ok(bus.with_timeout(self.timeout))
    }

    /// What another process passes to [`Bus::connect`]. `None` for a hub that does not listen.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.link.address.as_deref()
    }

    /// A handle to this connection with another limit on how long an operation waits. The default
    /// is 10 seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Bus {
        Bus {
            link: self.link.clone(),
            timeout,
        }
    }

    /// Sends a message to all subscribers of a subject, and to one member of each queue group. It
    /// arrives at most once.
    ///
    /// This waits only while the connection is down or full.
    pub async fn publish(
        &self,
        subject: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Error> {
        let payload = &json::encode(value)?;
        self.client()
            .publish(
                Message {
                    subject,
                    payload,
                    ..Message::default()
                },
                self.timeout,
            )
            .await
    }

    /// Waits until the server has all that was sent so far. Fails if it has refused a message since
    /// the last flush.
    pub async fn flush(&self) -> Result<(), Error> {
        self.client().flush(self.timeout).await
    }

    /// Flushes the unsent messages, and ends the connection for all clones of this bus. An
    /// in-process server (hub) stops when its last bus is closed.
    pub async fn close(&self) {
        if self.client().is_connected() {
            let _ = self.flush().await;
        }
        self.client().close();
        let Some((server, task)) = self.link.running.lock().take() else {
            return;
        };
        let _ = task.await;
        server.release().await;
    }

    pub(crate) fn client(&self) -> &Client {
        &self.link.client
    }

    pub(crate) fn env(&self) -> &Env {
        &self.link.client.env
    }

    pub(crate) fn group(&self) -> &str {
        self.link.options.group.as_deref().unwrap_or("q")
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        self.client.close();
    }
}

impl fmt::Debug for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bus")
            .field("address", &self.address())
            .finish_non_exhaustive()
    }
}

impl Options {
    /// Starts a hub that only this process can reach.
    pub async fn in_process(self) -> Result<Bus, Error> {
        let env = Env::system();
        let hub = Arc::new(Hub::start(&env));
        Bus::open(env, self, Server::Hub(hub)).await
    }

    /// Starts a hub, which is a NATS server inside this process, and connects to it. The hub also
    /// accepts other processes, at `HOST:PORT` or `unix:PATH`. Fails if these options have
    /// credentials or TLS, which a hub does not support.
    pub async fn listen(self, address: &str) -> Result<Bus, Error> {
        let env = Env::system();
        if self.has_tls_or_credentials() {
            return Err(cannot_open(
                address,
                "a hub has no authentication and no TLS; use a broker",
            ));
        }
        let mut hub = Hub::start(&env);
        let scope = if self.listens_anywhere {
            ListenScope::Anywhere
        } else {
            ListenScope::Loopback
        };
        let listening = hub.listen(address, scope).await;
        listening.map_err(|error| cannot_open(address, error))?;
        Bus::open(env, self, Server::Hub(Arc::new(hub))).await
    }

    /// Connects to a broker, or to a hub (the NATS server inside another process), at `HOST:PORT`
    /// or `unix:PATH`. Commas separate several addresses.
    pub async fn connect(self, addresses: &str) -> Result<Bus, Error> {
        let env = Env::system();
        #[cfg(feature = "tls")]
        let env = match &self.tls {
            Some(tls) => {
                security::dial_with_tls(&env, tls).map_err(|error| cannot_open(addresses, error))?
            }
            None => env,
        };
        let addresses = addresses
            .split(',')
            .map(|address| address.trim().trim_start_matches("nats://"));
        Bus::open(
            env,
            self,
            Server::Remote(addresses.map(str::to_owned).collect()),
        )
        .await
    }
}
