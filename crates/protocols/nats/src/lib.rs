//! The NATS front end: the core protocol over TCP, TLS and WebSocket.
//!
//! It owns the handshake, pings, and the unsent bytes of a connection. The lines are read by [`subjects::codec`]. Subscriptions,
//! permissions and services belong to [`gateway::live`]. One task serves a connection.

mod connection;
mod greeting;
mod handshake;
mod limits;
mod outbox;
mod session;

pub use handshake::{Server, Transport};
