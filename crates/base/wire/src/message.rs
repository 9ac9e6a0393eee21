//! [`Message`]: a whole request, response or payload in any of its versions.

use std::fmt::Debug;
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};

use crate::api_key::ApiKey;
use crate::error::{DecodeError, DecodeReason, EncodeError};
use crate::reader::Reader;
use crate::sink::{Counter, Encoded, Encoder, Sink};
use crate::value::{Value, Version};

/// A top-level struct with versions of its own. Derived with `#[message(...)]`.
pub trait Message: Value + Clone + Debug + Default + PartialEq {
    /// The name in the protocol's schema.
    const NAME: &'static str;
    /// The versions that can be encoded and decoded.
    const VERSIONS: RangeInclusive<i16>;
    /// The first flexible version, if there is one.
    const FLEXIBLE_SINCE: Option<i16>;

    /// Returns the version with this number, if the message has it.
    fn version(number: i16) -> Option<Version> {
        let flexible = Self::FLEXIBLE_SINCE.is_some_and(|first| number >= first);
        Self::VERSIONS
            .contains(&number)
            .then(|| Version::new(number, flexible))
    }

    /// Computes the encoded size.
    ///
    /// # Errors
    /// If the version does not exist or lacks a field that the message sets.
    fn measure(&self, version: i16) -> Result<Counter, EncodeError> {
        let mut counter = Counter::default();
        self.encode_to(version, &mut counter)?;
        Ok(counter)
    }

    /// Encodes the message into a sink.
    ///
    /// # Errors
    /// Like [`Message::measure`]. The sink then contains part of the message.
    fn encode_to<S: Sink>(&self, version: i16, sink: &mut S) -> Result<(), EncodeError> {
        match Self::version(version) {
            Some(version) => self.encode_value(sink, version),
            None => Err(EncodeError::Version {
                message: Self::NAME,
                version,
            }),
        }
    }

    /// Encodes the message without header and length; see [`crate::frame`] for those.
    ///
    /// # Errors
    /// Like [`Message::measure`].
    fn encode(&self, version: i16) -> Result<Encoded, EncodeError> {
        let mut encoder = Encoder::with_capacity(self.measure(version)?.copied());
        self.encode_to(version, &mut encoder)?;
        Ok(encoder.finish())
    }

    /// Decodes a message from the start of `bytes` and removes it from there. Any further bytes
    /// stay.
    ///
    /// # Errors
    /// If the bytes are not a valid message. Nothing is removed in that case.
    fn decode(bytes: &mut Bytes, version: i16) -> Result<Self, DecodeError> {
        Self::decode_with_array_limit(bytes, version, usize::MAX)
    }

    /// Like [`Message::decode`], but limits the memory for decoded arrays to `array_bytes_max`.
    ///
    /// # Errors
    /// Like [`Message::decode`], or if the arrays need more memory.
    fn decode_with_array_limit(
        bytes: &mut Bytes,
        version: i16,
        array_bytes_max: usize,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.limit_arrays(array_bytes_max);
        reader.enter(Self::NAME);
        let Some(version) = Self::version(version) else {
            return reader.fail(DecodeReason::Version(version));
        };
        let message = Self::decode_value(&mut reader, version)?;
        let bytes_read = reader.position();
        bytes.advance(bytes_read);
        Ok(message)
    }

    /// Decodes `bytes` as exactly one message.
    ///
    /// # Errors
    /// If the bytes are not a valid message, or if extra bytes follow it.
    fn decode_exact(mut bytes: Bytes, version: i16) -> Result<Self, DecodeError> {
        let len = bytes.len();
        let message = Self::decode(&mut bytes, version)?;
        if bytes.is_empty() {
            return Ok(message);
        }
        let reason = DecodeReason::Trailing(bytes.len());
        Err(DecodeError {
            field: Self::NAME,
            position: len - bytes.len(),
            reason,
        })
    }
}

/// A request.
pub trait Request: Message {
    /// The API that the request is for.
    const KEY: ApiKey;
    /// The type of the response.
    type Response: Response;
}

/// A response.
pub trait Response: Message + 'static {
    /// The API that the response is for.
    const KEY: ApiKey;

    /// Tells the client how long it has to pause, if this version has a field for that.
    fn set_throttle(&mut self, _version: i16, _ms: i32) {}
}
