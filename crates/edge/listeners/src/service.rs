//! The listeners of a front end that says goodbye to its clients before it stops.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use broker::activity::Connections;
use env::Supervisor;
use env::net::{Listener, Stream};

use crate::accept::accept_loop;
use crate::counts::{ConnectionCounter, ConnectionPermit};
use crate::tasks::Tasks;

/// The result of a handshake: the future that serves the connection, and the caller if one has
/// authenticated.
pub type HandshakeOutcome = (
    Pin<Box<dyn Future<Output = ()> + Send>>,
    Option<security::Caller>,
);

/// Accepts connections until it is closed, and ends them when it stops.
pub struct ConnectionAcceptor {
    supervisor: Supervisor,
    tasks: Tasks,
    counts: Arc<ConnectionCounter>,
    connection_table: Arc<Connections>,
    is_closed: Arc<AtomicBool>,
}

impl ConnectionAcceptor {
    /// Creates the acceptor of one protocol, which does not listen yet. `counts` enforces its
    /// connection limits, and `table` lists its open connections for operators.
    #[must_use]
    pub fn new(counts: Arc<ConnectionCounter>, table: &Arc<Connections>) -> ConnectionAcceptor {
        ConnectionAcceptor {
            supervisor: Supervisor::default(),
            tasks: Tasks::default(),
            counts,
            connection_table: table.clone(),
            is_closed: Arc::default(),
        }
    }

    /// Makes a panic in one of its accept loops stop the node.
    #[must_use]
    pub fn supervised_by(self, supervisor: Supervisor) -> ConnectionAcceptor {
        ConnectionAcceptor { supervisor, ..self }
    }

    /// The counts of the service's open connections.
    #[must_use]
    pub fn counts(&self) -> Arc<ConnectionCounter> {
        self.counts.clone()
    }

    /// Accepts the connections of a listener in a task whose panic stops the node.
    ///
    /// `handshake` returns the future that serves the connection and the authenticated caller, or
    /// `None` if it fails. It is boxed, so that an established connection does not keep its memory.
    pub fn listen<F>(
        &self,
        mut listener: Listener,
        handshake: impl Fn(Stream, SocketAddr) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Option<HandshakeOutcome>> + Send + 'static,
    {
        let counts = self.counts.clone();
        let is_closed = self.is_closed.clone();
        let serve = move |stream, peer, mut permit: ConnectionPermit| {
            let is_accepting = !is_closed.load(Ordering::Acquire);
            let pending_handshake = is_accepting.then(|| Box::pin(handshake(stream, peer)));
            async move {
                let Some(pending_handshake) = pending_handshake else {
                    return;
                };
                let Some((serving, caller)) = pending_handshake.await else {
                    return;
                };
                // A user who has reached the per-user connection limit is disconnected.
                let is_within_limit = caller.is_none_or(|caller| permit.assign_user(&caller));
                if is_within_limit {
                    serving.await;
                }
                drop(permit);
            }
        };

        crate::backlog::SlowConsumerMonitor::limit_send_buffers(&listener);
        let table = self.connection_table.clone();
        self.tasks.spawn_supervised(&self.supervisor, async move {
            accept_loop(&mut listener, &counts, Some(&table), serve).await
        });
    }

    /// Takes no further connection.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    /// Ends all connections.
    pub async fn stop(self) {
        self.tasks.stop().await;
    }
}
