//! Connections from inside this process. They have a node's permissions, and do not count towards any limit on connections.

use std::net::Ipv4Addr;
use std::sync::Arc;

use env::net::Stream;

use crate::connection::Connection;
use crate::listener::Server;
use crate::session::{LoginState, Session};

/// The capacity of a pipe in each direction: two of the chunks in which files are copied.
const PIPE_BYTES: usize = 128 << 10;

impl Server {
    /// Returns a function that opens a connection to the listener for nodes.
    pub fn pipes(&self) -> impl Fn() -> Stream + Send + Sync + use<> {
        let mut shared = (*self.shared).clone();
        shared.listener = shared.broker.config().node_listener.as_str().into();
        let shared = Arc::new(shared);
        let tasks = self.tasks.clone();
        move || {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            let mut session = Session::new((Ipv4Addr::LOCALHOST, 0).into());
            *session.peer(&shared.broker).login_state.lock() =
                LoginState::Known(shared.broker.guard().own_node());
            let connection = Connection::new(shared.clone(), Stream::Simulated(far), session);
            tasks.spawn(connection.serve());
            Stream::Simulated(near)
        }
    }
}
