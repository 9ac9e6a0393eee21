//! The loop that accepts connections.
//!
//! Above a limit, a connection is accepted and closed at once, so that the client can try another broker instead of
//! waiting. When the process runs out of file descriptors, the listener pauses briefly.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::activity::{Connections, Registration};
use env::JoinSet;
use env::net::{Listener, Stream};

use crate::counts::{ConnectionPermit, Counts};
use crate::proxy;

/// The pause after running out of file descriptors.
const NO_DESCRIPTORS_PAUSE: Duration = Duration::from_millis(100);

/// How many connections of load balancers may wait for their PROXY header at once.
const HEADERS_MAX: usize = 4_096;
/// How long a load balancer may take to send the PROXY header.
const HEADER_WAIT: Duration = Duration::from_secs(5);

/// Serves each connection in a task of its own. Dropping the future ends them all, so they need not look for a stop.
/// Operators see the connections in `table`.
pub async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: &mut Listener,
    counts: &Arc<Counts>,
    table: Option<&Arc<Connections>>,
    serve: impl Fn(Stream, SocketAddr, ConnectionPermit) -> F,
) -> Infallible {
    let mut connections = JoinSet::new();
    let mut proxied = JoinSet::new();
    loop {
        let (stream, peer) = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            Some(read) = proxied.join_next() => match read {
                Ok(Some(connection)) => connection,
                _ => continue,
            },
            accepted = listener.accept(), if proxied.len() < HEADERS_MAX => match accepted {
                Ok((stream, peer)) if proxy::is_expected(listener, peer.ip()) => {
                    proxied.spawn(read_header(counts.protocol, stream, peer));
                    continue;
                }
                Ok(connection) => connection,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections; trying again shortly");
                    env::clock::sleep(NO_DESCRIPTORS_PAUSE).await;
                    continue;
                }
            },
        };

        let Some(mut permit) = counts.take(peer) else { continue };
        let registration = table.map(|it| it.register(counts.protocol, peer, stream.socket()));
        connections.spawn(Registration::scope(registration, |registration| {
            permit.registration = registration;
            serve(stream, peer, permit)
        }));
    }
}

/// Reads the PROXY header of a load balancer. Returns the connection with the address of the client behind it.
async fn read_header(
    protocol: &'static str,
    mut stream: Stream,
    balancer: SocketAddr,
) -> Option<(Stream, SocketAddr)> {
    match env::clock::timeout(HEADER_WAIT, proxy::read(&mut stream)).await {
        Some(Ok(client)) => return Some((stream, client.unwrap_or(balancer))),
        // A health check may only open the port.
        Some(Err(error)) if error.kind() != std::io::ErrorKind::InvalidData => {}
        _ => broker::refusals::note(
            protocol,
            &format_args!(
                "{} is in proxy.protocol.addresses, and has sent no PROXY header",
                balancer.ip()
            ),
        ),
    }
    None
}
