//! What all front ends need of their listeners: binding addresses, accepting and counting connections, TLS, WebSocket, logins,
//! buffers within the budget, and an orderly stop. It knows no protocol.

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

pub use accept::accept;
pub use backlog::{Backlog, UnsentBytes};
pub use broker::budget::{READ_BYTES, UNCOUNTED_BYTES};
pub use counts::{ConnectionPermit, Counts, Limits};
pub use duplex::{Duplex, Load, Mailbox, Outlet, PartialLoad, Protocol, SendProgress, is_due};
pub use input::{Decoded, Input, Reading};
pub use login::{BEARER, log_in};
pub use output::{Output, linger};
pub use reservation::Reservation;
pub use service::{Service, Serving};
pub use tasks::Tasks;
pub use tls::{Tls, secure, secure_with_login};
