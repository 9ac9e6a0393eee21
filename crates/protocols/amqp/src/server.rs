//! Accepts the connections of AMQP clients. Their first eight bytes tell the versions apart.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::FrontEnd;
use broker::security::{Caller, Entrance};
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::Gateway;
use listeners::{Counts, Duplex, Input, Limits, Service, Serving, Tls};

use crate::limits::HANDSHAKE_TIME;
use crate::{v1, v091};

/// A connection that has not logged in.
pub(crate) struct Guest {
    pub gateway: Arc<Gateway>,
    pub counts: Arc<Counts>,
    pub duplex: Duplex,
    pub entrance: Entrance,
    /// Its login, if its certificate is one.
    pub certified: Option<Caller>,
}

/// A front end that does not listen yet. `open_files_max` is the limit of the process.
#[must_use]
pub fn service(gateway: Arc<Gateway>, open_files_max: usize) -> Service {
    let limits = move |_| Limits::of_queue_clients(&gateway.config(), open_files_max);
    Service::new(Counts::new("amqp", limits, Some(&crate::metrics::AMQP_CONNECTIONS)))
}

/// Serves the connections of a listener until the service stops.
pub fn listen(service: &Service, gateway: Arc<Gateway>, listener: Listener, tls: Tls) {
    let counts = service.counts();
    service.listen(listener, move |stream, peer| {
        let (gateway, counts) = (gateway.clone(), counts.clone());
        async move {
            let _stranger = gateway.guard().count_stranger(peer.ip())?;
            let opened =
                timeout(HANDSHAKE_TIME, open((gateway, counts), stream, peer, tls)).await?;
            opened.inspect_err(|error| tracing::debug!(%peer, %error, "AMQP handshake failed")).ok()
        }
    });
}

async fn open(
    (gateway, counts): (Arc<Gateway>, Arc<Counts>),
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> io::Result<Serving> {
    let mut entrance = Entrance::new(FrontEnd::Amqp, peer.ip());
    let (stream, certified) =
        listeners::secure_with_login(gateway.guard(), (stream, &mut entrance), (tls, &[])).await?;
    let mut guest = Guest {
        gateway,
        counts,
        duplex: Duplex::new(stream, Input::default()),
        entrance,
        certified,
    };
    match guest.header().await? {
        v091::HEADER => Box::pin(v091::open(guest)).await,
        header @ (v1::HEADER | v1::SASL_HEADER) => Box::pin(v1::open(guest, header)).await,
        _ => {
            guest.duplex.outlet().write(|it| it.tail().extend(v091::HEADER));
            Ok(guest.leave())
        }
    }
}

impl Guest {
    pub(crate) async fn header(&mut self) -> io::Result<[u8; 8]> {
        loop {
            if let Some(header) = self.duplex.input.bytes().first_chunk().copied() {
                self.duplex.input.take(header.len());
                return Ok(header);
            }
            self.duplex.fill().await?;
        }
    }

    /// `None` if the login fails.
    pub(crate) async fn log_in(&mut self, user: Option<&str>, password: &[u8]) -> Option<Caller> {
        listeners::log_in(
            self.gateway.guard(),
            (self.entrance, self.certified.take()),
            user,
            password,
        )
        .await?
        .ok()
    }

    /// Sends what was written, and closes the socket.
    pub(crate) fn leave(self) -> Serving {
        (Box::pin(self.duplex.close()), None)
    }
}

/// The user and the password in a response of SASL's PLAIN.
pub(crate) fn plain(response: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = response.splitn(3, |it| *it == 0).skip(1);
    Some((str::from_utf8(parts.next()?).ok()?, parts.next()?))
}
