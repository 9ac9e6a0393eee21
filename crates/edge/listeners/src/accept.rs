//! The loop that accepts connections.
//!
//! Above a limit, a connection is accepted and closed at once, so that the client can try another broker instead of
//! waiting. When the process runs out of file descriptors, the listener pauses briefly.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::activity::{Connections, Registration};
use env::net::{Listener, Stream};
use tokio::task::JoinSet;

use crate::counts::{Counts, Place};

/// The pause after running out of file descriptors.
const NO_DESCRIPTORS_PAUSE: Duration = Duration::from_millis(100);

/// Serves each connection in a task of its own. Dropping the future ends them all, so they need not look for a stop.
/// Operators see the connections in `table`.
pub async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: &mut Listener,
    (counts, table): (&Arc<Counts>, Option<&Arc<Connections>>),
    serve: impl Fn(Stream, SocketAddr, Place) -> F,
) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                if let Some(mut place) = counts.take(peer) {
                    let entry = table.map(|it| it.register(counts.protocol, peer, stream.socket()));
                    connections.spawn(Registration::scope(entry, |entry| {
                        place.registration = entry;
                        serve(stream, peer, place)
                    }));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections; trying again shortly");
                env::clock::sleep(NO_DESCRIPTORS_PAUSE).await;
            }
        }
    }
}
