//! A connection to one node: negotiated versions, pipelined requests, deadlines.
//!
//! Two tasks own the socket. The writer takes all frames that are queued and sends them with one
//! vectored write. The reader hands each response to the caller that waits for it. A broker answers
//! in the order of the requests, so a response must carry the correlation id of the oldest
//! outstanding request; any other ends the connection.
//!
//! Invariants:
//! - A request is in the queue of outstanding requests before its first byte is written.
//! - After a failure, every outstanding and every later request fails with the same reason.
//! - Dropping the last handle ends both tasks.
//! - A request that misses its deadline ends the connection, because no later request could be
//!   answered either. A request whose future is dropped does not: its response is discarded.
//!
//! Deliberately not here: retries and the choice of a node. See [`crate::Cluster`].

mod io;
mod login;
mod versions;

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use access::Credential;
use bytes::Bytes;
use env::Env;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use wire::{Encoded, Request, frame};

use crate::{ClientError, ClientOptions};

pub use login::Login;
pub use versions::Versions;

/// Queued requests, beyond which senders wait for the writer.
const QUEUE_LEN: usize = 64;
/// Outstanding requests, beyond which the writer stops sending.
const IN_FLIGHT_MAX: usize = 256;

/// A connection to a node. Clones share it.
#[derive(Clone, Debug)]
pub struct Connection(pub(crate) Arc<Inner>);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) link: Link,
    versions: Versions,
    credential: Option<Credential>,
}

/// The socket's two tasks, before and after negotiation.
#[derive(Debug)]
pub(crate) struct Link {
    address: Arc<str>,
    client_id: String,
    request_timeout: Duration,
    queue: mpsc::Sender<Outgoing>,
    correlation_id: AtomicI32,
    has_tls: bool,
    lost: Arc<OnceLock<String>>,
    tasks: [AbortHandle; 2],
}

/// A frame to send.
#[derive(Debug)]
struct Outgoing {
    frame: Encoded,
    /// The caller that waits for the response. `None` if there will be no response.
    waiter: Option<Waiter>,
}

/// A caller that waits for a response.
#[derive(Debug)]
struct Waiter {
    correlation_id: i32,
    answer: oneshot::Sender<Bytes>,
}

impl Connection {
    /// Connects to `address` (`host:port`), negotiates versions and logs in.
    pub async fn connect(
        env: &Env,
        address: &str,
        options: &ClientOptions,
    ) -> Result<Self, ClientError> {
        let within = options.connect_timeout;
        let attempt = async {
            let link = Link::open(env, address, options).await?;
            let versions = versions::negotiate(&link, within).await?;
            Ok((link, versions))
        };
        let (link, versions) = env::clock::timeout(within, attempt).await.unwrap_or_else(|| {
            Err(ClientError::Connect {
                address: address.to_owned(),
                kind: std::io::ErrorKind::TimedOut,
                reason: format!("no answer within {} ms", within.as_millis()),
            })
        })?;
        // Not within that time: a broker delays the answer to a wrong password.
        let credential = match &options.login {
            Some(login) => Box::pin(login.run(env, &link)).await?,
            None => None,
        };
        Ok(Connection(Arc::new(Inner { link, versions, credential })))
    }

    /// The user's credential, after a login with SCRAM.
    #[must_use]
    pub fn credential(&self) -> Option<&Credential> {
        self.0.credential.as_ref()
    }

    /// The address, as it was given.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.0.link.address
    }

    /// What the node reported when the connection was made.
    #[must_use]
    pub fn versions(&self) -> &Versions {
        &self.0.versions
    }

    /// Whether the connection is broken. Every request on it then fails.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.0.link.lost.get().is_some() || self.0.link.queue.is_closed()
    }

    /// The highest version of a request that both sides speak.
    pub fn version<R: Request>(&self) -> Result<i16, ClientError> {
        self.0.versions.common(R::KEY, &R::VERSIONS).map_err(|theirs| ClientError::UnsupportedApi {
            address: self.address().to_owned(),
            api: R::KEY.name(),
            theirs,
        })
    }

    /// Sends a request in the highest version that both sides speak, and waits for the response.
    pub async fn send<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.send_within(request, self.0.link.request_timeout).await
    }

    /// Like [`Connection::send`], with a longer deadline for requests that wait on the server.
    pub async fn send_within<R: Request>(
        &self,
        request: &R,
        within: Duration,
    ) -> Result<R::Response, ClientError> {
        self.send_version(request, self.version::<R>()?, within).await
    }

    /// Sends a request in `version`, which the node is known to support.
    pub async fn send_version<R: Request>(
        &self,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<R::Response, ClientError> {
        let frame = self.0.link.exchange(request, version, within).await?;
        self.0.link.decode::<R>(frame, version)
    }

    /// Sends a request that gets no response: Produce with acks=0.
    pub async fn send_unanswered<R: Request>(&self, request: &R) -> Result<(), ClientError> {
        let version = self.version::<R>()?;
        let (_, frame) = self.0.link.encode(request, version)?;
        self.0.link.enqueue(Outgoing { frame, waiter: None }).await
    }
}

impl Link {
    async fn open(env: &Env, address: &str, options: &ClientOptions) -> Result<Self, ClientError> {
        let stream = match &options.shortcut {
            Some((own, pipes)) if own == address => pipes.0(),
            _ => io::connect(&env.net, address).await?,
        };
        let has_tls = matches!(stream, env::net::Stream::Layered(_));
        let (read_half, write_half) = tokio::io::split(stream);
        let (queue, outgoing) = mpsc::channel(QUEUE_LEN);
        let (expect, expected) = mpsc::channel(IN_FLIGHT_MAX);
        let lost = Arc::new(OnceLock::new());
        let writer = tokio::spawn(io::write(write_half, outgoing, expect, lost.clone()));
        let reader =
            tokio::spawn(io::read(read_half, expected, options.frame_len_max, lost.clone()));
        Ok(Link {
            address: address.into(),
            client_id: options.client_id.clone(),
            request_timeout: options.request_timeout,
            queue,
            correlation_id: AtomicI32::new(0),
            has_tls,
            lost,
            tasks: [writer.abort_handle(), reader.abort_handle()],
        })
    }

    fn encode<R: Request>(&self, request: &R, version: i16) -> Result<(i32, Encoded), ClientError> {
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        frame::encode_request(version, correlation_id, Some(&self.client_id), request)
            .map(|frame| (correlation_id, frame))
            .map_err(|error| ClientError::Encode {
                address: self.address.to_string(),
                api: R::KEY.name(),
                error,
            })
    }

    /// Sends a request and returns the frame of the response, without its length.
    async fn exchange<R: Request>(
        &self,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<Bytes, ClientError> {
        let (correlation_id, frame) = self.encode(request, version)?;
        let (answer, arrives) = oneshot::channel();
        let waiter = Some(Waiter { correlation_id, answer });
        let exchange = async {
            self.enqueue(Outgoing { frame, waiter }).await?;
            arrives.await.map_err(|_| self.lost())
        };
        if let Some(result) = env::clock::timeout(within, exchange).await {
            return result;
        }
        let api = R::KEY.name();
        let _ = self.lost.set(format!("{api} was not answered within {} ms", within.as_millis()));
        self.end();
        Err(ClientError::Timeout { address: self.address.to_string(), api, after: within })
    }

    fn decode<R: Request>(&self, frame: Bytes, version: i16) -> Result<R::Response, ClientError> {
        match frame::decode_response::<R::Response>(frame, version) {
            Ok((_, response)) => Ok(response),
            Err(error) => Err(ClientError::Decode {
                address: self.address.to_string(),
                api: R::KEY.name(),
                error,
            }),
        }
    }

    async fn enqueue(&self, outgoing: Outgoing) -> Result<(), ClientError> {
        self.queue.send(outgoing).await.map_err(|_| self.lost())
    }

    fn lost(&self) -> ClientError {
        let reason = self.lost.get().cloned().unwrap_or_else(|| "it was closed".to_owned());
        ClientError::ConnectionLost { address: self.address.to_string(), reason }
    }
}

impl Link {
    /// Returns when one of the tasks has ended, after which the other ends as well.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }

    /// Ends both tasks, which closes the socket and fails outstanding requests.
    fn end(&self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests;
