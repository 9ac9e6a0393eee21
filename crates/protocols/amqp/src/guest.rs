//! A connection of AMQP 0-9-1 or 1.0 before its authentication.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::security::{Caller, ConnectionInfo};
use gateway::Gateway;
use listeners::{ConnectionCounter, DuplexConnection, HandshakeOutcome};

/// A connection that has not authenticated.
pub(crate) struct UnauthenticatedClient {
    pub gateway: Arc<Gateway>,
    pub connection_counts: Arc<ConnectionCounter>,
    pub duplex: DuplexConnection,
    pub connection_info: ConnectionInfo,
    /// The address of its listener.
    pub listener: Option<SocketAddr>,
    pub has_tls: bool,
    /// The identity from its TLS client certificate, if that authenticates it.
    pub certificate_identity: Option<Caller>,
}

impl UnauthenticatedClient {
    /// Reads the eight bytes of a protocol header.
    pub(crate) async fn read_protocol_header(&mut self) -> io::Result<[u8; 8]> {
        loop {
            if let Some(header) = self.duplex.input.bytes().first_chunk().copied() {
                self.duplex.input.take(header.len());
                return Ok(header);
            }
            self.duplex.flush_and_read().await?;
        }
    }

    /// Authenticates the client by its credentials or its certificate. `None` if that fails.
    pub(crate) async fn authenticate(
        &mut self,
        user: Option<&str>,
        password: &[u8],
    ) -> Option<Caller> {
        listeners::log_in(
            self.gateway.guard(),
            (self.connection_info, self.certificate_identity.take()),
            user,
            password,
        )
        .await?
        .ok()
    }

    /// Returns the task that sends what was written and closes the socket, with no authenticated
    /// caller.
    pub(crate) fn close(self) -> HandshakeOutcome {
        (Box::pin(self.duplex.close()), None)
    }
}

/// Returns the user and the password in a SASL PLAIN response. `None` if it is malformed.
pub(crate) fn parse_sasl_plain(response: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = response.splitn(3, |byte| *byte == 0).skip(1);
    Some((str::from_utf8(parts.next()?).ok()?, parts.next()?))
}
