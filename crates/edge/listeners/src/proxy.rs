//! The PROXY protocol, versions 1 and 2: a load balancer begins each connection with the address of its client.
//!
//! A listed address has to send the header, and no other may. If the header were optional, a client behind a balancer that sends none
//! could claim any address.

mod header;

use std::io;
use std::net::{IpAddr, SocketAddr};

use broker::access::is_in_network;
use config::SecurityConfig;
use env::net::{Listener, Stream};
use tokio::io::AsyncReadExt;

use self::header::{Header, parse};

/// Marks a listener if the settings put load balancers in front of it.
#[must_use]
pub fn behind(listener: Listener, config: &SecurityConfig) -> Listener {
    let is_listed = |it: SocketAddr| config.proxied_ports.contains(&it.port());
    let is_meant = config.proxied_ports.is_empty() || listener.local_address().is_ok_and(is_listed);
    if is_meant && !config.proxies.is_empty() {
        Listener::Proxied(Box::new(listener), config.proxies.clone())
    } else {
        listener
    }
}

/// Whether `peer` is a listed load balancer of this listener, and so has to send a PROXY header.
pub(crate) fn is_expected(listener: &Listener, peer: IpAddr) -> bool {
    matches!(listener, Listener::Proxied(_, all) if all.iter().any(|it| is_in_network(it, peer) == Some(true)))
}

/// Reads the PROXY header and no byte more, because TLS may follow. Returns the client's address, if the header has one.
pub(crate) async fn read(stream: &mut Stream) -> io::Result<Option<SocketAddr>> {
    let mut bytes = Vec::new();
    loop {
        match parse(&bytes).ok_or(io::ErrorKind::InvalidData)? {
            Header::Whole(client) => return Ok(client),
            Header::Lacks(count) => {
                let known = bytes.len();
                bytes.resize(known + count, 0);
                stream.read_exact(&mut bytes[known..]).await?;
            }
        }
    }
}
