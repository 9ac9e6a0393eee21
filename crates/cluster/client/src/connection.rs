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

pub(crate) mod io;
mod link;
mod login;
pub(crate) mod versions;

use std::sync::Arc;
use std::time::Duration;

use access::Credential;
use env::Env;
use wire::Request;

use self::io::OutgoingRequest;
use self::link::Link;
use self::versions::Versions;
use crate::error::ClientError;
use crate::options::ClientOptions;

/// A connection to a node. Clones share it.
#[derive(Clone, Debug)]
pub struct Connection(pub(crate) Arc<Inner>);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) link: Link,
    versions: Versions,
    credential: Option<Credential>,
}

impl Connection {
    /// Connects to `address` (`host:port`), negotiates API versions, and authenticates with SASL if
    /// the options say so.
    #[env::boxed]
    pub async fn connect(
        env: &Env,
        address: &str,
        options: &ClientOptions,
    ) -> Result<Self, ClientError> {
        let timeout = options.connect_timeout;
        let attempt = async {
            let link = Link::open(env, address, options).await?;
            let versions = versions::negotiate(&link, timeout).await?;
            Ok((link, versions))
        };
        let (link, versions) =
            env::clock::timeout(timeout, attempt)
                .await
                .unwrap_or_else(|| {
                    Err(ClientError::Connect {
                        address: address.to_owned(),
                        kind: std::io::ErrorKind::TimedOut,
                        reason: format!("no answer within {} ms", timeout.as_millis()),
                    })
                })?;

        // Authentication is outside of the connect timeout, because a broker delays its response to
        // a wrong password.
        let credential = match &options.login {
            Some(login) => Box::pin(login.authenticate(env, &link, &versions)).await?,
            None => None,
        };
        Ok(Connection(Arc::new(Inner {
            link,
            versions,
            credential,
        })))
    }

    /// The user's credential, after authentication with SCRAM.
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
        self.0.link.close_reason.get().is_some() || self.0.link.queue.is_closed()
    }

    /// The highest version of a request that both sides speak.
    pub fn version<R: Request>(&self) -> Result<i16, ClientError> {
        self.0
            .versions
            .highest_common(R::KEY, &R::VERSIONS)
            .map_err(|broker_versions| ClientError::UnsupportedApi {
                address: self.address().to_owned(),
                api: R::KEY.name(),
                broker_versions,
            })
    }

    /// Sends a request in the highest version that both sides speak, and waits for the response.
    pub async fn send<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.send_with_timeout(request, self.0.link.request_timeout)
            .await
    }

    /// Like [`Connection::send`], with a longer deadline for requests that wait on the server.
    pub async fn send_with_timeout<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        self.send_version(request, self.version::<R>()?, timeout)
            .await
    }

    /// Sends a request in `version`, which the node is known to support.
    pub async fn send_version<R: Request>(
        &self,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let frame = self.0.link.round_trip(request, version, timeout).await?;
        self.0.link.decode::<R>(frame, version)
    }

    /// Sends a request that gets no response: Produce with acks=0.
    pub async fn send_without_response<R: Request>(&self, request: &R) -> Result<(), ClientError> {
        let version = self.version::<R>()?;
        let (_, frame) = self.0.link.encode(request, version)?;
        self.0
            .link
            .enqueue(OutgoingRequest {
                frame,
                waiter: None,
            })
            .await
    }
}

#[cfg(test)]
mod tests;
