//! The STOMP front end: versions 1.0 to 1.2 over TCP, TLS and WebSocket, with RabbitMQ's destinations and texts.
//!
//! It owns frames, receipts and transactions. Exchanges, queues and deliveries belong to [`gateway::routed`]. One task
//! serves a connection, and an ERROR ends it.

pub mod codec;
mod connection;
mod destination;
mod error;
mod handshake;
mod headers;
mod limits;
mod session;

pub use handshake::{listen, service};
