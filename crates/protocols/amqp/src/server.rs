//! Accepts the connections of AMQP clients. Their first eight bytes tell the versions apart.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::FrontEnd;
use broker::security::Entrance;
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::Gateway;
use listeners::{Counts, Duplex, Input, Limits, Service, Serving, Tls};

use crate::guest::UnauthenticatedClient;
use crate::limits::HANDSHAKE_TIME;
use crate::{v1, v091};

/// A front end that does not listen yet. `open_files_max` is the limit of the process.
#[must_use]
pub fn service(gateway: Arc<Gateway>, open_files_max: usize) -> Service {
    let supervisor = gateway.env().supervisor.clone();
    let table = gateway.connections().clone();
    let limits = move |_| Limits::of_queue_clients(&gateway.config(), open_files_max);
    Service::new(Counts::new("amqp", limits, Some(&crate::metrics::AMQP_CONNECTIONS)), &table)
        .supervised_by(supervisor)
}

/// Serves the connections of a listener until the service stops.
pub fn listen(service: &Service, gateway: Arc<Gateway>, listener: Listener, tls: Tls) {
    let counts = service.counts();
    let address = listener.local_address().ok();
    service.listen(listener, move |stream, peer| {
        let gateway = gateway.clone();
        let counts = counts.clone();
        async move {
            let _stranger = gateway.guard().count_stranger(peer.ip())?;
            let opened =
                timeout(HANDSHAKE_TIME, open(gateway, counts, stream, peer, address, tls)).await?;
            opened.inspect_err(|error| tracing::debug!(%peer, %error, "AMQP handshake failed")).ok()
        }
    });
}

/// Makes the TLS handshake, reads the protocol header, and runs the handshake of that version. An unknown header is answered with that of
/// AMQP 0-9-1.
async fn open(
    gateway: Arc<Gateway>,
    counts: Arc<Counts>,
    stream: Stream,
    peer: SocketAddr,
    listener: Option<SocketAddr>,
    tls: Tls,
) -> io::Result<Serving> {
    let mut entrance = Entrance::new(FrontEnd::Amqp, peer.ip());
    let (stream, certified) =
        listeners::secure_with_login(gateway.guard(), stream, &mut entrance, tls, &[]).await?;
    let mut guest = UnauthenticatedClient {
        gateway,
        counts,
        listener,
        has_tls: matches!(stream, Stream::Layered(_)),
        duplex: Duplex::new(stream, Input::default()),
        entrance,
        certified,
    };

    match guest.header().await? {
        v091::HEADER => Box::pin(v091::open(guest)).await,
        header @ (crate::v1::frames::HEADER | crate::v1::frames::SASL_HEADER) => {
            Box::pin(v1::open(guest, header)).await
        }
        _ => {
            guest.duplex.outlet().write(|it| it.tail().extend(v091::HEADER));
            Ok(guest.leave())
        }
    }
}
