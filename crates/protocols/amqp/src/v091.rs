//! AMQP 0-9-1, with RabbitMQ's extensions, behaviour and texts.

mod channel;
pub mod codec;
mod connection;
mod exception;
mod handshake;
mod setup;

pub(crate) use handshake::run_handshake;

pub(crate) const HEADER: [u8; 8] = *b"AMQP\0\0\x09\x01";
