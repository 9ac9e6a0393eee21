//! The TLS handshake of the front ends that share the node's certificate. Kafka's listeners have their own settings.

use std::io;
use std::time::Duration;

use env::net::Stream;
use security::{Caller, Entrance, Guard};

/// Whether the connections of a listener use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// No connection uses TLS.
    Off,
    /// A connection uses TLS if it begins with a handshake.
    Optional,
    /// All connections use TLS.
    Required,
}

/// Performs the TLS handshake if the connection uses TLS, and notes the client's certificate in `entrance`. `protocols` are the names
/// offered through ALPN.
#[env::boxed]
pub async fn secure(
    guard: &Guard,
    stream: Stream,
    entrance: &mut Entrance,
    (tls, protocols): (Tls, &[&[u8]]),
    within: Duration,
) -> io::Result<Stream> {
    if tls == Tls::Off {
        return Ok(stream);
    }
    // Boxed, so that an idle connection does not keep the memory of a handshake.
    let handshake = Box::pin(async {
        if tls == Tls::Required || stream.starts_with_tls().await {
            guard.accept_tls(stream, protocols, entrance).await
        } else {
            Ok(stream)
        }
    });
    env::clock::timeout(within, handshake).await.ok_or(io::ErrorKind::TimedOut)?
}

/// Like [`secure`], without a time limit. It also returns the caller, if a client certificate alone authenticates it.
#[env::boxed]
pub async fn secure_with_login(
    guard: &Guard,
    stream: Stream,
    entrance: &mut Entrance,
    tls: Tls,
    protocols: &[&[u8]],
) -> io::Result<(Stream, Option<Caller>)> {
    if tls == Tls::Required || (tls == Tls::Optional && stream.starts_with_tls().await) {
        guard.accept_tls_with_login(stream, protocols, entrance).await
    } else {
        Ok((stream, None))
    }
}
