//! Listens, connects and resolves names, on the real network or on a simulated one.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};

use super::stream::Stream;
use super::tcp::Tcp;
use crate::sim::net::SimNet;

/// A network. Cheap to clone.
#[derive(Clone, Debug)]
pub enum Net {
    /// TCP of the operating system.
    System,
    /// Pipes inside this process.
    Simulated(Arc<SimNet>),
    /// Another network, whose outgoing connections get a [`Layer`](crate::net::stream::Layer) from
    /// [`Net::run_handshake`].
    Layered(Arc<Net>, Arc<dyn Handshake>),
}

/// Puts a [`Layer`](crate::net::stream::Layer) on outgoing connections.
pub trait Handshake: Debug + Send + Sync {
    /// Runs the client's side on a new connection to `host`.
    fn run(&self, stream: Stream, host: &str) -> PendingStream;
}

/// A stream whose handshake is under way.
pub type PendingStream = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

/// Accepts connections.
#[derive(Debug)]
pub enum Listener {
    /// A TCP socket.
    Tcp(TcpListener),
    /// A listener inside this process.
    Simulated(crate::sim::net::SimListener),
    /// Another listener, with the addresses or networks of the load balancers in front of it.
    Proxied(Box<Listener>, Vec<String>),
    /// The listeners on both loopback addresses, which serve as one with the address of the first.
    ///
    /// A peer at the second address is reported at the first, so that an ACL or a quota for that
    /// address cannot be bypassed.
    Pair(Box<[Listener; 2]>),
}

/// Connections that the kernel queues before they are accepted. With Kafka's 50, a burst of
/// reconnecting clients loses connections. A slot costs the kernel a few hundred bytes.
const ACCEPT_BACKLOG: u32 = 1024;

impl Net {
    /// TCP of the operating system.
    #[must_use]
    pub fn system() -> Net {
        Net::System
    }

    pub(super) fn simulated(&self) -> Option<&Arc<SimNet>> {
        match self {
            Net::System => None,
            Net::Simulated(net) => Some(net),
            Net::Layered(inner, _) => inner.simulated(),
        }
    }

    /// Runs the handshake of a layered network, such as TLS, on a connection that [`Net::connect`]
    /// opened to an address of `host_and_port`. Other networks return the stream unchanged.
    pub async fn run_handshake(&self, stream: Stream, host_and_port: &str) -> io::Result<Stream> {
        let Net::Layered(_, handshake) = self else {
            return Ok(stream);
        };
        let host = host_and_port
            .rsplit_once(':')
            .map_or(host_and_port, |(host, _)| host);
        handshake.run(stream, host.trim_matches(['[', ']'])).await
    }

    /// Listens on an address. Port 0 selects a free port.
    #[expect(
        clippy::unused_async,
        reason = "a bind may resolve or wait in other networks"
    )]
    pub async fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        match self.simulated() {
            None => {
                let socket = if address.is_ipv4() {
                    tokio::net::TcpSocket::new_v4()?
                } else {
                    tokio::net::TcpSocket::new_v6()?
                };
                socket.set_reuseaddr(true)?;
                socket.bind(address)?;
                Ok(Listener::Tcp(socket.listen(ACCEPT_BACKLOG)?))
            }
            Some(net) => Ok(Listener::Simulated(net.listen(address)?)),
        }
    }

    /// Connects to an address.
    #[expect(
        clippy::disallowed_methods,
        reason = "env may call the operating system"
    )]
    pub async fn connect(&self, address: SocketAddr) -> io::Result<Stream> {
        match self.simulated() {
            None => Ok(Stream::Tcp(Tcp::new(TcpStream::connect(address).await?)?)),
            Some(net) => Ok(Stream::Simulated(net.connect(address)?)),
        }
    }

    /// Resolves `host:port` to addresses.
    pub async fn resolve(&self, host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
        match self.simulated() {
            None => Ok(tokio::net::lookup_host(host_and_port).await?.collect()),
            Some(_) => match host_and_port.replace("localhost", "127.0.0.1").parse() {
                Ok(address) => Ok(vec![address]),
                Err(_) => Err(io::ErrorKind::NotFound.into()),
            },
        }
    }
}

impl Listener {
    /// Waits for the next connection. Returns it with the address of the peer.
    ///
    /// A `Pair` listens on the IPv4 and IPv6 loopback addresses as one listener.
    pub async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Stream::Tcp(Tcp::new(stream)?), peer))
            }
            Listener::Simulated(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Stream::Simulated(stream), peer))
            }
            Listener::Proxied(listener, _) => Box::pin(listener.accept()).await,
            Listener::Pair(pair) => {
                let [first, second] = &mut **pair;
                let (stream, mut peer) = tokio::select! {
                    accepted = Box::pin(first.accept()) => return accepted,
                    accepted = Box::pin(second.accept()) => accepted?,
                };
                // Report both loopback addresses as the first, so that a client cannot bypass an
                // ACL or a quota by using the second.
                if peer.ip() == second.local_address()?.ip() {
                    peer.set_ip(first.local_address()?.ip());
                }
                Ok((stream, peer))
            }
        }
    }

    /// Limits the unsent bytes that the kernel buffers for each connection accepted from now on, so
    /// that its writes show how fast the peer reads.
    pub fn limit_unsent(&self, bytes: u32) {
        match self {
            // A failure is ignored. Without the limit, a slow reader only looks slower.
            Listener::Tcp(listener) => crate::os::limit_unsent(listener, bytes),
            Listener::Simulated(_) => {}
            Listener::Proxied(listener, _) => listener.limit_unsent(bytes),
            Listener::Pair(pair) => pair
                .iter()
                .for_each(|listener| listener.limit_unsent(bytes)),
        }
    }

    /// The address the listener is bound to.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        match self {
            Listener::Tcp(listener) => listener.local_addr(),
            Listener::Simulated(listener) => Ok(listener.address()),
            Listener::Proxied(listener, _) => listener.local_address(),
            Listener::Pair(pair) => pair[0].local_address(),
        }
    }
}
