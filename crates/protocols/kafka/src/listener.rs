//! The Kafka front end of a node: its listeners, and what their connections share.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use env::net::{Listener, Stream};
use listeners::{ConnectionCounter, ConnectionLimits, ConnectionPermit, Tasks};
use monitor::requests::KAFKA_CONNECTIONS;

use crate::admission::authenticate_connection;
use crate::connection::Connection;
use crate::connection::close_cause::CloseCause;
use crate::fetch_sessions::FetchSessions;
use crate::server_state::ServerState;

/// The Kafka front end of a broker.
pub struct Server {
    pub(crate) state: Arc<ServerState>,
    pub(crate) tasks: Tasks,
    connection_counts: Arc<ConnectionCounter>,
}

impl Server {
    /// Creates a front end for `broker` that does not listen yet.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Server {
        let slots = broker.config().max_incremental_fetch_session_cache_slots;
        let node = broker.local_node().clone();
        Server {
            state: Arc::new(ServerState {
                broker,
                fetch_sessions: Arc::new(FetchSessions::new(slots)),
                share_sessions: Arc::default(),
                new_producers: Arc::default(),
                listener_name: Arc::from("PLAINTEXT"),
            }),
            tasks: Tasks::default(),
            connection_counts: ConnectionCounter::new(
                "kafka",
                move |_| ConnectionLimits::from_config(&node.config()),
                Some(&KAFKA_CONNECTIONS),
            ),
        }
    }

    /// Serves the connections of `listener` until the server stops.
    pub fn listen(&self, listener: Listener) {
        self.spawn_accept_loop(self.state.clone(), listener);
    }

    /// Like [`Server::listen`], for the listener that the configuration calls `name`. Its clients
    /// are told to connect to the endpoints with that name.
    pub fn listen_as(&self, name: &str, listener: Listener) {
        let server = ServerState {
            listener_name: Arc::from(name),
            ..(*self.state).clone()
        };
        self.spawn_accept_loop(Arc::new(server), listener);
    }

    /// Spawns the accept loop of a listener. It starts a task for each new connection, unless that
    /// exceeds the connection limits.
    fn spawn_accept_loop(&self, server: Arc<ServerState>, mut listener: Listener) {
        let tasks = self.tasks.clone();
        let counts = self.connection_counts.clone();
        let serve = move |stream, peer, permit| {
            serve_connection(tasks.stop_guard(), server.clone(), stream, peer, permit)
        };
        let connection_table = self.state.broker.connections().clone();
        self.tasks
            .spawn_supervised(&self.state.broker.env().supervisor, async move {
                listeners::accept_loop(&mut listener, &counts, Some(&connection_table), serve).await
            });
    }

    /// Stops accepting connections and ends the open ones. Records already appended stay.
    pub async fn stop(self) {
        self.tasks.stop().await;
    }

    /// The number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.connection_counts.total()
    }
}

/// Authenticates and serves a connection until it closes, and logs why it did.
///
/// [`Server::stop`] waits until every `_alive` has been dropped. Parameters are dropped in reverse
/// order, so this one is last.
async fn serve_connection(
    _alive: impl Send,
    server: Arc<ServerState>,
    stream: Stream,
    peer: SocketAddr,
    mut permit: ConnectionPermit,
) {
    // Boxed, so that an idle connection does not keep the memory of a handshake.
    let connection = match Box::pin(authenticate_connection(&server, stream, peer)).await {
        // The user has reached its limit on connections.
        Some((_, session))
            if session
                .caller()
                .is_some_and(|caller| !permit.assign_user(&caller)) =>
        {
            return;
        }
        Some((stream, session)) => Connection::new(server.clone(), stream, session),
        None => return tracing::debug!(%peer, "connection closed: not admitted"),
    };
    let cause = connection.serve().await;
    server.share_sessions.close_sessions_of(peer);

    match cause {
        CloseCause::ByPeer | CloseCause::OutdatedVersion | CloseCause::Upgraded(_) => {}
        CloseCause::Fenced => tracing::debug!(%peer, "connection closed: the node was fenced"),
        CloseCause::Io(error) => tracing::debug!(%peer, %error, "connection lost"),
        CloseCause::BadLength(len) => {
            broker::refusals::count_limit_hit("kafka", "socket.request.max.bytes");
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
