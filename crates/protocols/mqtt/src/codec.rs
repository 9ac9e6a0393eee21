//! MQTT's packets: decodes those of clients, and encodes those of a server.
//!
//! Decoding checks all that one packet can show. It allocates nothing by a declared length, and
//! payloads stay in their frame.
#![deny(clippy::indexing_slicing, clippy::as_conversions)]

mod decode;
pub(crate) mod encode;
pub(crate) mod packets;
mod property;
mod reader;
#[cfg(test)]
mod tests;

pub use self::decode::{connect, frame_len, packet};
