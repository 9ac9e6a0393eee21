//! Accepts the connections of AMQP clients. Their first eight bytes tell the versions apart.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::Gateway;
use listeners::{
    ConnectionAcceptor, ConnectionCounter, ConnectionLimits, DuplexConnection, HandshakeOutcome,
    InputBuffer, Tls,
};

use crate::guest::UnauthenticatedClient;
use crate::limits::HANDSHAKE_TIME;
use crate::{v1, v091};

/// Creates the AMQP service, which does not listen yet. `open_files_max` is the limit of the
/// process.
#[must_use]
pub fn service(gateway: Arc<Gateway>, open_files_max: usize) -> ConnectionAcceptor {
    let supervisor = gateway.env().supervisor.clone();
    let connection_table = gateway.connections().clone();
    let limits = move |_| ConnectionLimits::for_amqp_and_stomp(&gateway.config(), open_files_max);
    ConnectionAcceptor::new(
        ConnectionCounter::new("amqp", limits, Some(&crate::metrics::AMQP_CONNECTIONS)),
        &connection_table,
    )
    .supervised_by(supervisor)
}

/// Serves the AMQP connections of a listener until the service stops.
pub fn listen(service: &ConnectionAcceptor, gateway: Arc<Gateway>, listener: Listener, tls: Tls) {
    let connection_counts = service.counts();
    let address = listener.local_address().ok();
    service.listen(listener, move |stream, peer| {
        let gateway = gateway.clone();
        let connection_counts = connection_counts.clone();
        async move {
            // An address may have only so many connections that have not authenticated yet.
            let _unauthenticated_slot = gateway.guard().track_unauthenticated(peer.ip())?;
            let handshake_result = timeout(
                HANDSHAKE_TIME,
                accept_connection(gateway, connection_counts, stream, peer, address, tls),
            )
            .await?;
            handshake_result
                .inspect_err(|error| tracing::debug!(%peer, %error, "AMQP handshake failed"))
                .ok()
        }
    });
}

/// Makes the TLS handshake, reads the protocol header, and runs the handshake of that AMQP version.
/// Returns the task that serves the connection. A client with an unknown header gets that of AMQP
/// 0-9-1, and is disconnected.
async fn accept_connection(
    gateway: Arc<Gateway>,
    connection_counts: Arc<ConnectionCounter>,
    stream: Stream,
    peer: SocketAddr,
    listener: Option<SocketAddr>,
    tls: Tls,
) -> io::Result<HandshakeOutcome> {
    let mut connection_info = ConnectionInfo::new(FrontEnd::Amqp, peer.ip());
    let (stream, certificate_identity) =
        listeners::secure_with_login(gateway.guard(), stream, &mut connection_info, tls, &[])
            .await?;
    let mut client = UnauthenticatedClient {
        gateway,
        connection_counts,
        listener,
        has_tls: matches!(stream, Stream::Layered(_)),
        duplex: DuplexConnection::new(stream, InputBuffer::default()),
        connection_info,
        certificate_identity,
    };

    match client.read_protocol_header().await? {
        v091::HEADER => Box::pin(v091::run_handshake(client)).await,
        header @ (crate::v1::frames::HEADER | crate::v1::frames::SASL_HEADER) => {
            Box::pin(v1::run_handshake(client, header)).await
        }
        _ => {
            client
                .duplex
                .writer()
                .write(|output| output.tail().extend(v091::HEADER));
            Ok(client.close())
        }
    }
}
