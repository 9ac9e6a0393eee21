//! Encoding and decoding of Kafka frames and messages. No I/O.
//!
//! - [`messages`]: one file per API with its request, its response and their parts. They are plain
//!   owned structs whose attributes define the version ranges (`#[derive(Message)]` of
//!   `wire-derive`), so the struct is the schema.
//! - [`frame`]: headers, length prefixes, and whole requests and responses.
//! - [`ApiKey`] and [`ErrorCode`]: the API keys and error codes of the protocol.
//! - [`Message`], [`Value`], [`Sink`], [`Reader`]: the conversion between values and bytes.
//!
//! Invariants:
//! - Decoding never panics and never allocates by a declared length. An array is limited by the
//!   remaining bytes, and all arrays of a message together are limited by [`reader::budget_of`] its
//!   length.
//! - Decoding does not copy texts or payloads. [`Str`] and `Bytes` fields are slices of the
//!   received frame and keep all of it in memory. To keep one for longer than the request, copy it
//!   ([`Str::deep_copy`], `Bytes::copy_from_slice`). Only [`Reader::from_slice`] copies.
//! - Encoding first computes the exact size and then allocates once. Payloads ([`Records`]) are
//!   passed on as pieces without copying.
//!
//! Deliberately absent: the content of record batches, the choice of the versions that a broker
//! offers, and the meaning of special values such as `-1`. Fields are raw, and the front end
//! interprets them.

// The derive refers to this crate as `::wire`, so that other crates can use it too.
extern crate self as wire;

mod api_key;
mod error;
mod error_code;
pub mod frame;
#[cfg(any(test, feature = "test-support"))]
pub mod generate;
mod message;
pub mod messages;
mod payload;
pub mod reader;
mod sink;
mod text;
pub mod value;

pub use api_key::ApiKey;
pub use error::{DecodeError, DecodeReason, EncodeError};
pub use error_code::{ErrorCode, UnknownErrorCode};
pub use message::{Message, Request, Response};
pub use payload::{Piece, Records};
pub use reader::Reader;
pub use sink::{Counter, Encoded, Encoder, SHARE_MIN, Sink};
pub use text::Str;
pub use value::{Nullable, Value, Version};
pub use wire_derive::Message;

/// The name of our client in ApiVersions. Our broker answers it, and no other client, with a
/// feature of this name.
pub const WALSER: &str = "walser";
