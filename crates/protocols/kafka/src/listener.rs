//! The Kafka front end of a node: its listeners, and what their connections share.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use env::net::{Listener, Stream};
use listeners::{ConnectionPermit, Counts, Limits, Tasks};
use monitor::requests::CONNECTIONS;

use crate::admission::admit;
use crate::connection::Connection;
use crate::connection::ended::CloseCause;
use crate::fetch_sessions::FetchSessions;
use crate::shared::Shared;

/// The Kafka front end of a broker.
pub struct Server {
    pub(crate) shared: Arc<Shared>,
    pub(crate) tasks: Tasks,
    counts: Arc<Counts>,
}

impl Server {
    /// Creates a front end for `broker` that does not listen yet.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Server {
        let slots = broker.config().max_incremental_fetch_session_cache_slots;
        let node = broker.member().clone();
        Server {
            shared: Arc::new(Shared {
                broker,
                fetch_sessions: Arc::new(FetchSessions::new(slots)),
                share_sessions: Arc::default(),
                new_producers: Arc::default(),
                listener: Arc::from("PLAINTEXT"),
            }),
            tasks: Tasks::default(),
            counts: Counts::new("kafka", move |_| Limits::of(&node.config()), Some(&CONNECTIONS)),
        }
    }

    /// Serves the connections of `listener` until the server stops.
    pub fn listen(&self, listener: Listener) {
        self.accept(self.shared.clone(), listener);
    }

    /// Like [`Server::listen`], for the listener that the configuration calls `name`. Its clients are
    /// told to connect to the endpoints with that name.
    pub fn listen_as(&self, name: &str, listener: Listener) {
        let shared = Shared { listener: Arc::from(name), ..(*self.shared).clone() };
        self.accept(Arc::new(shared), listener);
    }

    fn accept(&self, shared: Arc<Shared>, mut listener: Listener) {
        let tasks = self.tasks.clone();
        let counts = self.counts.clone();
        let serve =
            move |stream, peer, place| serve(tasks.hold(), shared.clone(), stream, peer, place);
        let table = self.shared.broker.connections().clone();
        self.tasks.spawn_supervised(&self.shared.broker.env().supervisor, async move {
            listeners::accept(&mut listener, &counts, Some(&table), serve).await
        });
    }

    /// Stops accepting connections and ends the open ones. Records already appended stay.
    pub async fn stop(self) {
        self.tasks.stop().await;
    }

    /// The number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.counts.total()
    }
}

/// Serves a connection until it ends. [`Server::stop`] waits until every `_alive` has been dropped.
/// Parameters are dropped in reverse order, so this one is last.
async fn serve(
    _alive: impl Send,
    shared: Arc<Shared>,
    stream: Stream,
    peer: SocketAddr,
    mut place: ConnectionPermit,
) {
    // Boxed, so that an idle connection does not keep the memory of a handshake.
    let serving = match Box::pin(admit(&shared, stream, peer)).await {
        Some((_, session)) if session.caller().is_some_and(|it| !place.assign(&it)) => return,
        Some((stream, session)) => Connection::new(shared.clone(), stream, session),
        None => return tracing::debug!(%peer, "connection closed: not admitted"),
    };
    let ended = serving.serve().await;
    shared.share_sessions.disconnected(peer);

    match ended {
        CloseCause::ByPeer | CloseCause::Outdated | CloseCause::Upgraded(_) => {}
        CloseCause::Fenced => tracing::debug!(%peer, "connection closed: the node was fenced"),
        CloseCause::Io(error) => tracing::debug!(%peer, %error, "connection lost"),
        CloseCause::BadLength(len) => {
            broker::refusals::count("kafka", "socket.request.max.bytes");
            tracing::warn!(%peer, len, limit = "socket.request.max.bytes", "connection closed: invalid frame length");
        }
        CloseCause::Malformed(what) => {
            tracing::warn!(%peer, what, "connection closed: invalid request");
        }
        CloseCause::LoggedOut => {
            tracing::debug!(%peer, "connection closed: the authentication or a permission has ended");
        }
        CloseCause::Idle => tracing::debug!(%peer, "connection closed: idle"),
        CloseCause::Isolated => tracing::debug!(%peer, "connection closed: the node is cut off"),
        CloseCause::Stalled => tracing::info!(%peer, "connection closed: incomplete request"),
        CloseCause::SlowReader => {
            tracing::info!(%peer, "connection closed: does not read its answers");
        }
    }
}
