//! A connection of AMQP 0-9-1 or 1.0 before its authentication.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::security::{Caller, Entrance};
use gateway::Gateway;
use listeners::{Counts, Duplex, Serving};

/// A connection that has not logged in.
pub(crate) struct UnauthenticatedClient {
    pub gateway: Arc<Gateway>,
    pub counts: Arc<Counts>,
    pub duplex: Duplex,
    pub entrance: Entrance,
    /// The address of its listener.
    pub listener: Option<SocketAddr>,
    pub has_tls: bool,
    /// The identity from its TLS client certificate, if that authenticates it.
    pub certified: Option<Caller>,
}

impl UnauthenticatedClient {
    /// Reads the eight bytes of a protocol header.
    pub(crate) async fn header(&mut self) -> io::Result<[u8; 8]> {
        loop {
            if let Some(header) = self.duplex.input.bytes().first_chunk().copied() {
                self.duplex.input.take(header.len());
                return Ok(header);
            }
            self.duplex.fill().await?;
        }
    }

    /// Authenticates the client by its credentials or its certificate. `None` if that fails.
    pub(crate) async fn log_in(&mut self, user: Option<&str>, password: &[u8]) -> Option<Caller> {
        listeners::log_in(
            self.gateway.guard(),
            (self.entrance, self.certified.take()),
            user,
            password,
        )
        .await?
        .ok()
    }

    /// Sends what was written, and closes the socket.
    pub(crate) fn leave(self) -> Serving {
        (Box::pin(self.duplex.close()), None)
    }
}

/// The user and the password in a response of SASL's PLAIN.
pub(crate) fn plain(response: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = response.splitn(3, |it| *it == 0).skip(1);
    Some((str::from_utf8(parts.next()?).ok()?, parts.next()?))
}
