//! The AMQP front end: versions 0-9-1 and 1.0 on one port, over TCP and TLS.
//!
//! It owns frames, channels, sessions and links. Exchanges, queues and deliveries belong to [`gateway::routed`]. One task
//! serves a connection with all its channels.
//!
//! Absent: RabbitMQ's streams, policies and plugins, and distributed transactions.

mod limits;
mod server;
pub mod v091;
pub mod v1;

pub use server::{listen, service};
