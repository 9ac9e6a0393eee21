//! The STOMP front end: versions 1.0 to 1.2 over TCP, TLS and WebSocket, with RabbitMQ's
//! destinations and texts.
//!
//! It owns frames, receipts and transactions, and shares the exchanges and queues of AMQP. One task
//! serves a connection, and an ERROR ends it.

mod codec;
mod connection;
pub(crate) mod destination;
mod error;
mod handshake;
mod headers;
mod limits;
mod session;

pub use handshake::{listen, service};
