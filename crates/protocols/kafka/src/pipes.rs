//! Connections from inside this process. They have a node's permissions, and do not count towards
//! any limit on connections.

use std::net::Ipv4Addr;
use std::sync::Arc;

use env::net::Stream;

use crate::connection::Connection;
use crate::listener::Server;
use crate::session::{AuthState, Session};

/// The capacity of a pipe in each direction: two of the chunks in which files are copied.
const PIPE_BYTES: usize = 128 << 10;

impl Server {
    /// Returns a function that opens an in-memory connection to the inter-node listener, already
    /// authenticated as this node.
    pub fn pipes(&self) -> impl Fn() -> Stream + Send + Sync + use<> {
        let mut server = (*self.state).clone();
        server.listener_name = server.broker.config().node_listener.as_str().into();
        let server = Arc::new(server);
        let tasks = self.tasks.clone();
        move || {
            let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
            let mut session = Session::new((Ipv4Addr::LOCALHOST, 0).into());
            *session.peer(&server.broker).auth_state.lock() =
                AuthState::Authenticated(server.broker.guard().local_node_caller());
            let connection =
                // `Simulated` is the variant for any in-memory stream, also outside of tests.
                Connection::new(server.clone(), Stream::Simulated(server_end), session);
            tasks.spawn(connection.serve());
            Stream::Simulated(client_end)
        }
    }
}
