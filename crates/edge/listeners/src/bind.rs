//! Binds addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use env::Env;
use env::net::Listener;

/// How many ports are tried, starting at the default one, before the operating system chooses.
const PORTS_TRIED: u16 = 100;

/// Listens on `HOST:PORT`.
pub async fn bind(env: &Env, host_and_port: &str) -> io::Result<(Listener, SocketAddr)> {
    let address = resolve_first(env, host_and_port).await?;
    let socket = env.net.listen(address).await?;
    socket.local_address().map(|address| (socket, address))
}

/// Listens on a `HOST:PORT` that no setting has named.
///
/// If the port is taken, the next free one is used, so that several nodes run on one machine
/// without settings. A loopback address is bound for both IPv4 and IPv6.
pub async fn bind_default(env: &Env, host_and_port: &str) -> io::Result<(Listener, SocketAddr)> {
    let address = resolve_first(env, host_and_port).await?;
    // As the last resort, port 0 lets the operating system choose.
    let mut fallback_ports = (1..PORTS_TRIED)
        .map(|step| address.port().saturating_add(step))
        .chain([0]);
    let mut result = env.net.listen(address).await;
    while result.is_err()
        && let Some(port) = fallback_ports.next()
    {
        result = env.net.listen(SocketAddr::new(address.ip(), port)).await;
    }

    let socket = bind_both_loopbacks(env, result?).await;
    socket.local_address().map(|address| (socket, address))
}

async fn resolve_first(env: &Env, host_and_port: &str) -> io::Result<SocketAddr> {
    let no_address = || io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    env.net
        .resolve(host_and_port)
        .await?
        .first()
        .copied()
        .ok_or_else(no_address)
}

/// Binds the second loopback address for a listener on `127.0.0.1` or `::1`, because clients
/// resolve `localhost` to either.
///
/// Returns the listener unchanged if it has another address, or if the machine lacks the second
/// one.
pub async fn bind_both_loopbacks(env: &Env, socket: Listener) -> Listener {
    let (Listener::Tcp(_), Ok(address)) = (&socket, socket.local_address()) else {
        return socket;
    };
    let other_loopback: IpAddr = match address.ip() {
        IpAddr::V4(Ipv4Addr::LOCALHOST) => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::LOCALHOST) => Ipv4Addr::LOCALHOST.into(),
        _ => return socket,
    };

    let other_loopback = SocketAddr::new(other_loopback, address.port());
    match env.net.listen(other_loopback).await {
        Ok(second) => Listener::Pair(Box::new([socket, second])),
        Err(error) => {
            if error.kind() == io::ErrorKind::AddrInUse {
                tracing::warn!(
                    "another program listens on {other_loopback}, so clients of 'localhost' may reach that; use {address}"
                );
            }
            socket
        }
    }
}
