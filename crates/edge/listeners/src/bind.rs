//! Binds addresses.

use std::io;
use std::net::SocketAddr;

use env::Env;
use env::net::Listener;

/// How many ports are tried, starting at the default one, before the operating system chooses.
const PORTS_TRIED: u16 = 100;

/// Listens on `HOST:PORT`. With `may_move`, a port that is taken gives way to the next free one, so that several nodes
/// run on one machine without settings.
pub async fn bind(env: &Env, address: &str, may_move: bool) -> io::Result<(Listener, SocketAddr)> {
    let nothing = || io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    let address = *env.net.resolve(address).await?.first().ok_or_else(nothing)?;
    let mut others = (1..PORTS_TRIED).map(|step| address.port().saturating_add(step)).chain([0]);
    let mut bound = env.net.listen(address).await;
    while may_move
        && bound.is_err()
        && let Some(port) = others.next()
    {
        bound = env.net.listen(SocketAddr::new(address.ip(), port)).await;
    }

    let socket = bound?;
    socket.local_address().map(|address| (socket, address))
}
