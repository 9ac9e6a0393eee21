//! The loop that accepts connections.
//!
//! Above a limit, a connection is accepted and closed at once, so that the client can try another
//! broker instead of waiting. When the process runs out of file descriptors, the listener pauses
//! briefly.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::activity::{Connections, Registration};
use env::JoinSet;
use env::net::{Listener, Stream};

use crate::counts::{ConnectionCounter, ConnectionPermit};
use crate::proxy;

/// The pause after running out of file descriptors.
const NO_DESCRIPTORS_PAUSE: Duration = Duration::from_millis(100);

/// How many connections of load balancers may wait for their PROXY header at once.
const PENDING_PROXY_HEADERS_MAX: usize = 4_096;
/// How long a load balancer may take to send the PROXY header.
const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Accepts connections forever, and runs `serve` for each in a task of its own. Dropping the future
/// aborts those tasks.
///
/// A connection from a load balancer first has to send its PROXY header. A connection above the
/// limits in `counts` is closed at once. `table` is the list of open connections that operators
/// see.
pub async fn accept_loop<F: Future<Output = ()> + Send + 'static>(
    listener: &mut Listener,
    counts: &Arc<ConnectionCounter>,
    table: Option<&Arc<Connections>>,
    serve: impl Fn(Stream, SocketAddr, ConnectionPermit) -> F,
) -> Infallible {
    let mut connections = JoinSet::new();
    let mut awaiting_proxy_header = JoinSet::new();
    loop {
        let (stream, peer) = tokio::select! {
            biased;
            // Reap the tasks of closed connections.
            Some(_) = connections.join_next() => continue,
            Some(header_result) = awaiting_proxy_header.join_next() => match header_result {
                Ok(Some(connection)) => connection,
                _ => continue,
            },
            accepted = listener.accept(), if awaiting_proxy_header.len() < PENDING_PROXY_HEADERS_MAX => match accepted {
                Ok((stream, peer)) if proxy::is_load_balancer(listener, peer.ip()) => {
                    awaiting_proxy_header.spawn(read_proxy_header(counts.protocol, stream, peer));
                    continue;
                }
                Ok(connection) => connection,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections; trying again shortly");
                    // The process has probably run out of file descriptors, so retrying at once
                    // would spin.
                    env::clock::sleep(NO_DESCRIPTORS_PAUSE).await;
                    continue;
                }
            },
        };

        let Some(mut permit) = counts.try_acquire(peer) else {
            continue;
        };
        let registration =
            table.map(|table| table.register(counts.protocol, peer, stream.socket()));
        connections.spawn(Registration::scope(registration, |registration| {
            permit.registration = registration;
            serve(stream, peer, permit)
        }));
    }
}

/// Reads the PROXY protocol header that a load balancer sends first. Returns the connection with
/// the address of the client behind it, or with the balancer's own if the header names none.
///
/// Returns `None` if the header is missing or malformed.
async fn read_proxy_header(
    protocol: &'static str,
    mut stream: Stream,
    balancer: SocketAddr,
) -> Option<(Stream, SocketAddr)> {
    match env::clock::timeout(
        PROXY_HEADER_TIMEOUT,
        proxy::read_client_address(&mut stream),
    )
    .await
    {
        Some(Ok(client)) => return Some((stream, client.unwrap_or(balancer))),
        // A health check may connect and close without sending anything, which is not worth a
        // report.
        Some(Err(error)) if error.kind() != std::io::ErrorKind::InvalidData => {}
        _ => broker::refusals::record_limit_hit(
            protocol,
            &format_args!(
                "{} is in proxy.protocol.addresses, and has sent no PROXY header",
                balancer.ip()
            ),
        ),
    }
    None
}
