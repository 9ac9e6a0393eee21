//! AMQP 1.0, with RabbitMQ's addresses and with what Qpid JMS needs for JMS 2.
//!
//! Absent: resuming a link with its unsettled messages, and transactions across sessions.

mod address;
mod connection;
mod failure;
pub mod frames;
mod handshake;
pub mod message;
mod session;
pub mod types;

pub(crate) use handshake::open;

pub(crate) const HEADER: [u8; 8] = *b"AMQP\0\x01\0\0";
pub(crate) const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\0\0";
