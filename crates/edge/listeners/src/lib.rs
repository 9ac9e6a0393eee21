//! What all front ends need of their listeners: binding addresses, accepting and counting
//! connections, TLS, WebSocket, logins, buffers within the budget, and an orderly stop. It knows no
//! protocol.

mod accept;
mod backlog;
pub mod bind;
mod counts;
mod duplex;
mod input;
mod login;
mod output;
pub mod proxy;
mod reservation;
mod service;
mod tasks;
mod tls;
pub mod websocket;

pub use accept::accept_loop;
pub use backlog::{SlowConsumerMonitor, UnsentBytes};
pub use broker::budget::{SOCKET_READ_BYTES_MAX, UNCOUNTED_INPUT_BYTES};
pub use counts::{ConnectionCounter, ConnectionLimits, ConnectionPermit};
pub use duplex::{
    ConnectionWriter, DuplexConnection, DuplexProtocol, Mailbox, PartialMessageMemory,
    RequestMemory, SendProgress, has_lasted,
};
pub use input::{DecodedMemory, InputBuffer, ReadState};
pub use login::{BEARER_USER, log_in};
pub use output::{OutputBuffer, linger};
pub use reservation::TransactionMemory;
pub use service::{ConnectionAcceptor, HandshakeOutcome};
pub use tasks::Tasks;
pub use tls::{Tls, accept_tls, secure_with_login};
