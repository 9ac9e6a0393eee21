//! The TLS handshake of the front ends that share the node's certificate. Kafka's listeners have their own settings.

use std::io;
use std::time::Duration;

use env::net::Stream;
use security::{Caller, Entrance, Guard};

/// Whether the connections of a listener use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// None does.
    Off,
    /// Those that begin with a handshake.
    Optional,
    /// All do.
    Required,
}

/// Makes the handshake if there is one, and notes the client's certificate in `entrance`.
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
        match tls == Tls::Required || stream.starts_with_tls().await {
            true => guard.accept_tls(stream, protocols, entrance).await,
            false => Ok(stream),
        }
    });
    env::clock::timeout(within, handshake).await.ok_or(io::ErrorKind::TimedOut)?
}

/// Like [`secure`], without a time limit. It also returns the caller, if a client certificate alone is a login.
#[env::boxed]
pub async fn secure_with_login(
    guard: &Guard,
    stream: Stream,
    entrance: &mut Entrance,
    tls: Tls,
    protocols: &[&[u8]],
) -> io::Result<(Stream, Option<Caller>)> {
    match tls == Tls::Required || (tls == Tls::Optional && stream.starts_with_tls().await) {
        true => guard.accept_tls_with_login(stream, protocols, entrance).await,
        false => Ok((stream, None)),
    }
}
