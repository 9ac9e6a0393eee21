//! A protocol of text lines over TCP and TLS. Nothing outside this folder knows of it.
//! CONTRIBUTING.md walks through it.
//!
//! ```text
//! LOGIN user password        OK
//! SEND topic some text       OK offset
//! RECEIVE group topic        MESSAGE offset text, or EMPTY
//! ACK group topic offset     OK; until then, the group receives that message again
//! ```
//!
//! A failure is `ERROR` and its reason. It uses the first partition of a topic.

mod admin;
mod connection;
mod driver;

use std::sync::Arc;

use env::net::Listener;
use gateway::Gateway;
use listeners::{ConnectionAcceptor, ConnectionCounter, ConnectionLimits, Tls};

pub use self::admin::CountClients;
use self::driver::ClientCounter;

/// Starts what every node runs for the protocol.
pub fn attach(gateway: &Gateway) {
    let clients = Arc::new(ClientCounter::default());
    gateway
        .internal_client()
        .router
        .serve(&clients, ClientCounter::count_local);
    gateway.attach_extension(&clients);
    gateway.register_admin_handler::<CountClients>();
}

/// Serves the connections of a listener until the service stops.
#[must_use]
pub fn listen(gateway: Arc<Gateway>, listener: Listener, tls: Tls) -> ConnectionAcceptor {
    let limits = ConnectionLimits::from_config(&gateway.config());
    let service = ConnectionAcceptor::new(
        ConnectionCounter::new("lines", move |_| limits, None),
        gateway.connections(),
    )
    .supervised_by(gateway.env().supervisor.clone());
    service.listen(listener, move |stream, peer| {
        connection::handshake(gateway.clone(), stream, peer, tls)
    });
    service
}
