//! The MQTT front end: versions 3.1, 3.1.1 and 5 over TCP, TLS and WebSocket.
//!
//! It owns the packets, their ids and their order. Subscriptions, cursors, wills and retained messages belong to
//! [`gateway::named`]. One task serves a connection, and holds no buffer while that is idle.
//!
//! Absent: enhanced authentication, `$SYS`, and topic aliases towards clients.

pub mod codec;
mod connection;
mod framing;
mod handshake;
mod limits;
mod server;

pub use server::Server;
