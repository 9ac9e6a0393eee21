//! Sockets: TCP on a real machine, pipes inside the process in a simulation.
//!
//! A [`Stream`] works like any tokio stream and can also send from a file. Nagle's algorithm is
//! off, so that a reply is sent as soon as it is written.

pub(crate) mod network;
mod stream;
mod tcp;
mod unix;

pub use network::{Handshake, Listener, Net, PendingStream};
pub use stream::{Layer, Stream};
pub use tcp::{Socket, Tcp};
pub use unix::UnixListener;
