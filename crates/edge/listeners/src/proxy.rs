//! The PROXY protocol, versions 1 and 2: a load balancer begins each connection with the address of
//! its client.
//!
//! A listed address has to send the header, and no other may. If the header were optional, a client
//! behind a balancer that sends none could claim any address.

mod header;

use std::io;
use std::net::{IpAddr, SocketAddr};

use broker::access::is_in_network;
use config::SecurityConfig;
use env::net::{Listener, Stream};
use tokio::io::AsyncReadExt;

use self::header::{ParsedHeader, parse};

/// Marks a listener as being behind load balancers that use the PROXY protocol, if the settings
/// list any. An empty list of ports means all ports.
#[must_use]
pub fn apply_proxy_settings(listener: Listener, config: &SecurityConfig) -> Listener {
    let is_listed = |address: SocketAddr| config.proxied_ports.contains(&address.port());
    let is_proxied_port =
        config.proxied_ports.is_empty() || listener.local_address().is_ok_and(is_listed);
    if is_proxied_port && !config.proxies.is_empty() {
        Listener::Proxied(Box::new(listener), config.proxies.clone())
    } else {
        listener
    }
}

/// Whether `peer` is a listed load balancer of this listener, and so has to send a PROXY header.
pub(crate) fn is_load_balancer(listener: &Listener, peer: IpAddr) -> bool {
    matches!(listener, Listener::Proxied(_, networks) if networks.iter().any(|network| is_in_network(network, peer) == Some(true)))
}

/// Reads the PROXY header and no byte more, because TLS may follow. Returns the client's address,
/// if the header has one.
pub(crate) async fn read_client_address(stream: &mut Stream) -> io::Result<Option<SocketAddr>> {
    let mut bytes = Vec::new();
    loop {
        match parse(&bytes).ok_or(io::ErrorKind::InvalidData)? {
            ParsedHeader::Complete(client) => return Ok(client),
            ParsedHeader::Incomplete(missing) => {
                let old_len = bytes.len();
                bytes.resize(old_len + missing, 0);
                stream.read_exact(&mut bytes[old_len..]).await?;
            }
        }
    }
}
