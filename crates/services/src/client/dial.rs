//! Opens a connection: finds a server, reads its greeting, starts TLS, and logs in.
//!
//! Invariants:
//! - a server that asks for TLS gets no byte without it;
//! - a client with TLS sends no byte without it, and takes no address from the greeting that
//!   precedes it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use env::clock::timeout;
use env::net::Stream;
use env::{Backoff, Env, Net};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use subjects::codec::NatsOp;
use tokio::io::AsyncWriteExt;

use crate::error::Error;
use crate::hub::Hub;
use crate::limits::{DIAL, DISCOVERED_MAX, PAUSE_MAX, PAUSE_MIN};
use crate::options::{Options, cannot_open};
use crate::wire::{CloseReason, read_until};

/// What a bus connects to.
#[derive(Clone)]
pub(crate) enum Server {
    /// A hub in this process. It runs while a bus holds it.
    Hub(Arc<Hub>),
    Remote(Vec<String>),
}

pub(crate) struct Dialer {
    env: Env,
    options: Options,
    server: Server,
    /// The nodes that the server has last named.
    discovered: Mutex<Vec<String>>,
}

/// A connection whose login is accepted.
pub(super) struct OpenedStream {
    pub stream: Stream,
    pub unread: BytesMut,
    pub payload_max: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServerInfo {
    max_payload: usize,
    headers: bool,
    tls_required: bool,
    tls_available: bool,
    connect_urls: Vec<String>,
}

impl Server {
    pub(crate) fn address(&self) -> Option<String> {
        match self {
            Server::Hub(hub) => hub.address.clone(),
            Server::Remote(addresses) => Some(addresses.join(",")),
        }
    }

    /// Stops a hub that no other bus holds.
    pub(crate) async fn release(self) {
        if let Server::Hub(hub) = self
            && let Some(hub) = Arc::into_inner(hub)
        {
            hub.stop().await;
        }
    }
}

impl Dialer {
    pub(crate) fn new(env: Env, options: Options, server: Server) -> Dialer {
        Dialer {
            env,
            options,
            server,
            discovered: Mutex::default(),
        }
    }

    /// Opens an authenticated connection. Tries each configured or discovered address once, from a
    /// random one on, so that clients spread over the nodes.
    pub(super) async fn dial(&self) -> Result<OpenedStream, Error> {
        let mut addresses = match &self.server {
            Server::Remote(configured) => [&configured[..], &self.discovered.lock()].concat(),
            Server::Hub(hub) => {
                let opened = self.handshake(hub.connect_in_process(), "").await;
                return opened.map_err(|reason| cannot_open("the hub", reason));
            }
        };

        addresses.sort_unstable();
        addresses.dedup();
        let first = self.env.random.next_u64() as usize % addresses.len().max(1);
        addresses.rotate_left(first);

        let mut error = Error::Disconnected;
        for address in &addresses {
            let opening = async { self.handshake(self.connect(address).await?, address).await };
            match timeout(DIAL, opening)
                .await
                .unwrap_or(Err(CloseReason::Unresponsive))
            {
                Ok(opened) => return Ok(opened),
                Err(reason) => error = cannot_open(address, reason),
            }
        }
        Err(error)
    }

    /// Dials with backoff until a server accepts. Logs an error only if it differs from the
    /// previous one.
    pub(super) async fn redial(&self) -> OpenedStream {
        let mut backoff = Backoff::new(&self.env, PAUSE_MIN, PAUSE_MAX, Duration::MAX);
        let mut last_error = None;
        loop {
            backoff.wait().await;
            match self.dial().await {
                Ok(opened) => return opened,
                Err(error) if last_error.as_ref() == Some(&error) => {}
                Err(error) => tracing::warn!(error = %last_error.insert(error), "cannot reconnect"),
            }
        }
    }

    /// Takes the addresses of an `INFO`.
    pub(super) fn update_discovered(&self, json: &[u8]) {
        let addresses = serde_json::from_slice::<ServerInfo>(json)
            .unwrap_or_default()
            .connect_urls;
        if !addresses.is_empty() {
            let addresses = addresses
                .into_iter()
                .filter(|address| !address.starts_with("unix:"));
            *self.discovered.lock() = addresses.take(DISCOVERED_MAX).collect();
        }
    }

    /// Connects to `unix:PATH`, or to the first address of `HOST:PORT` that accepts.
    async fn connect(&self, address: &str) -> io::Result<Stream> {
        if let Some(path) = address.strip_prefix("unix:") {
            return self.env.net.connect_unix(Path::new(path)).await;
        }

        let mut connected = Err(io::ErrorKind::NotFound.into());
        for address in self.env.net.resolve(address).await? {
            connected = self.env.net.connect(address).await;
            if connected.is_ok() {
                break;
            }
        }
        connected
    }

    /// Does the NATS handshake: reads the server's `INFO`, starts TLS if it is configured, sends
    /// `CONNECT`, and waits until the server has accepted that.
    async fn handshake(
        &self,
        mut stream: Stream,
        address: &str,
    ) -> Result<OpenedStream, CloseReason> {
        let mut unread = BytesMut::new();
        let greeting = read_until(&mut stream, &mut unread, 0, |op| match op {
            NatsOp::Info(json) => Some(Ok(json.to_vec())),
            NatsOp::Error(text) => Some(Err(handshake_error(text))),
            _ => Some(Err(handshake_error("the server does not speak NATS"))),
        });
        let greeting = greeting.await??;
        let info = serde_json::from_slice::<ServerInfo>(&greeting)
            .ok()
            .filter(|info| info.headers);
        let info =
            info.ok_or_else(|| handshake_error("the server does not speak NATS with headers"))?;
        let has_tls = matches!(self.env.net, Net::Layered(..));

        if has_tls {
            if !info.tls_required && !info.tls_available {
                return Err(handshake_error("the server does not offer TLS"));
            }
            // Nothing that arrived in plaintext may count as a part of the encrypted stream.
            unread.clear();
            stream = self.env.net.run_handshake(stream, address).await?;
        } else if info.tls_required {
            return Err(handshake_error("the server requires TLS; use Options::tls"));
        }

        stream
            .write_all(format!("CONNECT {}\r\nPING\r\n", self.connect_json()).as_bytes())
            .await?;
        stream.flush().await?;
        let accepted = read_until(&mut stream, &mut unread, 0, |op| match op {
            NatsOp::Pong => Some(Ok(())),
            NatsOp::Error(text) => Some(Err(handshake_error(text))),
            _ => None,
        });
        accepted.await??;
        // The greeting precedes TLS, so a client with TLS does not trust its addresses.
        if !has_tls {
            self.update_discovered(&greeting);
        }
        Ok(OpenedStream {
            stream,
            unread,
            payload_max: info.max_payload,
        })
    }

    /// The JSON of the NATS `CONNECT` operation, with the credentials.
    fn connect_json(&self) -> serde_json::Value {
        let mut connect = json!({
            "lang": "rust", "version": env!("CARGO_PKG_VERSION"), "name": env!("CARGO_PKG_NAME"),
            "protocol": 1, "verbose": false, "echo": true, "headers": true, "no_responders": true,
        });
        if let Some((user, password)) = &self.options.user {
            connect["user"] = json!(user);
            connect["pass"] = json!(password);
        }
        if let Some(token) = &self.options.token {
            connect["auth_token"] = json!(token);
        }
        connect
    }
}

fn handshake_error(reason: &str) -> CloseReason {
    CloseReason::Rejected(reason.to_owned())
}
