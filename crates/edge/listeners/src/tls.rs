//! The TLS handshake of the front ends that share the node's certificate. Kafka's listeners have
//! their own settings.

use std::io;
use std::time::Duration;

use env::net::Stream;
use security::{Caller, ConnectionInfo, SecurityGuard};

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

/// Performs the TLS handshake if the connection uses TLS, and records the client's certificate in
/// `connection_info`. `alpn_protocols` are the names offered through ALPN.
#[env::boxed]
pub async fn accept_tls(
    authenticator: &SecurityGuard,
    stream: Stream,
    connection_info: &mut ConnectionInfo,
    (tls, alpn_protocols): (Tls, &[&[u8]]),
    timeout: Duration,
) -> io::Result<Stream> {
    if tls == Tls::Off {
        return Ok(stream);
    }
    // Boxed, so that an idle connection does not keep the memory of a handshake.
    let handshake = Box::pin(async {
        if tls == Tls::Required || stream.starts_with_tls().await {
            authenticator
                .accept_tls(stream, alpn_protocols, connection_info)
                .await
        } else {
            Ok(stream)
        }
    });
    env::clock::timeout(timeout, handshake)
        .await
        .ok_or(io::ErrorKind::TimedOut)?
}

/// Performs the TLS handshake if the connection uses TLS, without a time limit. Also returns the
/// caller, if a client certificate alone authenticates it.
#[env::boxed]
pub async fn secure_with_login(
    authenticator: &SecurityGuard,
    stream: Stream,
    connection_info: &mut ConnectionInfo,
    tls: Tls,
    alpn_protocols: &[&[u8]],
) -> io::Result<(Stream, Option<Caller>)> {
    if tls == Tls::Required || (tls == Tls::Optional && stream.starts_with_tls().await) {
        authenticator
            .accept_tls_with_login(stream, alpn_protocols, connection_info)
            .await
    } else {
        Ok((stream, None))
    }
}
