//! AMQP 1.0, with RabbitMQ's addresses and with what Qpid JMS needs for JMS 2.
//!
//! Absent: resuming a link with its unsettled messages, and transactions across sessions.

mod address;
mod connection;
mod failure;
mod field_index;
pub mod frames;
mod handshake;
mod management;
pub mod message;
mod session;
mod setup;
pub mod types;

pub(crate) use handshake::run_handshake;
