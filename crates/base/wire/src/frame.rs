//! Frames: a length, a header and a message.
//!
//! ```text
//! request   len:i32 | key:i16 version:i16 correlation:i32 client:nullable text [tags] | message
//! response  len:i32 | correlation:i32 [tags]                                          | message
//! ```
//! `len` does not include itself. Flexible versions have tags in the header (request header 2,
//! response header 1). The client id never has a compact length, and an ApiVersions response never
//! has header tags.
//!
//! Invariant: the size of a frame is computed before its first byte is written. If a frame cannot
//! be encoded, nothing of it remains in the encoder.

use bytes::{Buf, Bytes, BytesMut};

use crate::api_key::ApiKey;
use crate::error::{DecodeError, DecodeReason, EncodeError};
use crate::message::{Request, Response};
use crate::reader::Reader;
use crate::sink::{Counter, Encoded, Encoder, Sink};
use crate::text::Str;
use crate::value::{Nullable, Value, Version};

#[cfg(test)]
mod tests;

/// Size of the length field in front of a frame.
pub const LEN_SIZE: usize = 4;

/// The header of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    /// The API that the request is for.
    pub api_key: ApiKey,
    /// The version of the request. It may be any number, even that of an unknown version.
    pub api_version: i16,
    /// Copied into the response.
    pub correlation_id: i32,
    /// The name the client has given itself.
    pub client_id: Option<Str>,
}

/// Encodes the whole frame of a request, including its length.
///
/// # Errors
/// If the version does not exist or lacks a field that the request sets.
pub fn encode_request<R: Request>(
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    request: &R,
) -> Result<Encoded, EncodeError> {
    let mut encoder = Encoder::default();
    put_request(&mut encoder, version, correlation_id, client_id, request)?;
    Ok(encoder.finish())
}

/// Encodes the whole frame of a response, including its length.
///
/// # Errors
/// If the version does not exist or lacks a field that the response sets.
pub fn encode_response<R: Response>(
    version: i16,
    correlation_id: i32,
    response: &R,
) -> Result<Encoded, EncodeError> {
    let mut encoder = Encoder::default();
    put_response(&mut encoder, version, correlation_id, response)?;
    Ok(encoder.finish())
}

/// Appends the frame of a request to the encoder.
///
/// # Errors
/// Like [`encode_request`]. Nothing is appended in that case.
pub fn put_request<R: Request>(
    encoder: &mut Encoder,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    request: &R,
) -> Result<(), EncodeError> {
    let header = RequestHeader {
        api_key: R::KEY,
        api_version: version,
        correlation_id,
        client_id: client_id.map(Str::from),
    };

    // Encode into a counter first: that gives the length, and fails before anything is appended.
    let mut size = Counter::default();
    put_request_header(&mut size, &header)?;
    request.encode_to(version, &mut size)?;
    put_frame_len(encoder, &size)?;
    put_request_header(encoder, &header)?;
    request.encode_to(version, encoder)
}

/// Appends the frame of a response to the encoder.
///
/// # Errors
/// Like [`encode_response`]. Nothing is appended in that case.
pub fn put_response<R: Response>(
    encoder: &mut Encoder,
    version: i16,
    correlation_id: i32,
    response: &R,
) -> Result<(), EncodeError> {
    let header_version = R::KEY.response_header_version(version);
    // Encode into a counter first: that gives the length, and fails before anything is appended.
    let mut size = Counter::default();
    put_response_header(&mut size, correlation_id, header_version);
    response.encode_to(version, &mut size)?;
    put_frame_len(encoder, &size)?;
    put_response_header(encoder, correlation_id, header_version);
    response.encode_to(version, encoder)
}

/// Writes the length prefix of a frame of this `size`, and reserves buffer space for the frame.
fn put_frame_len(encoder: &mut Encoder, size: &Counter) -> Result<(), EncodeError> {
    let len = size.total();
    let prefix = i32::try_from(len).map_err(|_| EncodeError::TooLong { what: "frame", len })?;
    encoder.reserve(size.copied() + LEN_SIZE);
    encoder.put(&prefix.to_be_bytes());
    Ok(())
}

fn put_request_header<S: Sink>(sink: &mut S, header: &RequestHeader) -> Result<(), EncodeError> {
    sink.put(&header.api_key.number().to_be_bytes());
    sink.put(&header.api_version.to_be_bytes());
    sink.put(&header.correlation_id.to_be_bytes());
    Str::encode_nullable(header.client_id.as_ref(), sink, CLIENT_ID_ENCODING)?;
    if header.api_key.request_header_version(header.api_version) >= 2 {
        // The header has no tagged fields.
        sink.put_uvarint(0);
    }
    Ok(())
}

fn put_response_header<S: Sink>(sink: &mut S, correlation_id: i32, header_version: i16) {
    sink.put(&correlation_id.to_be_bytes());
    if header_version >= 1 {
        // The header has no tagged fields.
        sink.put_uvarint(0);
    }
}

/// The encoding of the client id, which is not compact in any header version.
const CLIENT_ID_ENCODING: Version = Version::new(1, false);

/// Decodes the header of a request and removes it from the frame, leaving the message.
///
/// Accepts any version, because the caller decides which ones it serves. Skips tags.
///
/// # Errors
/// If the header is malformed or the API key is unknown. Without a known key, the format of the
/// header is unknown too.
pub fn decode_request_header(frame: &mut Bytes) -> Result<RequestHeader, DecodeError> {
    let mut reader = Reader::new(frame);
    reader.enter("RequestHeader");
    let raw_key = i16::from_be_bytes(reader.read_array()?);

    // Removed APIs are treated as unknown, because one of them had its own header format.
    let supported_key = ApiKey::from_number(raw_key).filter(|key| !key.versions().is_empty());
    let Some(api_key) = supported_key else {
        return reader.fail(DecodeReason::UnknownApi(raw_key));
    };

    let api_version = i16::from_be_bytes(reader.read_array()?);
    let correlation_id = i32::from_be_bytes(reader.read_array()?);
    let client_id = Option::<Str>::decode_value(&mut reader, CLIENT_ID_ENCODING)?;
    if api_key.request_header_version(api_version) >= 2 {
        reader.skip_tagged()?;
    }

    let header_len = reader.position();
    frame.advance(header_len);
    Ok(RequestHeader {
        api_key,
        api_version,
        correlation_id,
        client_id,
    })
}

/// Decodes the header of a response, removes it from the frame, and returns the correlation id.
///
/// # Errors
/// If the header is malformed.
pub fn decode_response_header(
    frame: &mut Bytes,
    api_key: ApiKey,
    version: i16,
) -> Result<i32, DecodeError> {
    let mut reader = Reader::new(frame);
    reader.enter("ResponseHeader");
    let correlation_id = i32::from_be_bytes(reader.read_array()?);
    if api_key.response_header_version(version) >= 1 {
        reader.skip_tagged()?;
    }
    let header_len = reader.position();
    frame.advance(header_len);
    Ok(correlation_id)
}

/// Decodes a frame (without its length) that contains exactly one response.
///
/// # Errors
/// If the bytes are not a response of this type.
pub fn decode_response<R: Response>(
    mut frame: Bytes,
    version: i16,
) -> Result<(i32, R), DecodeError> {
    let correlation_id = decode_response_header(&mut frame, R::KEY, version)?;
    Ok((correlation_id, R::decode_exact(frame, version)?))
}

/// Returns the correlation id of a response frame (without its length), for any API.
pub fn peek_correlation_id(frame: &[u8]) -> Option<i32> {
    frame.first_chunk().map(|bytes| i32::from_be_bytes(*bytes))
}

/// The declared length of a frame is negative or exceeds the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid frame length {declared}; the limit is {limit} bytes")]
pub struct FrameLenError {
    /// The declared length.
    pub declared: i32,
    /// The longest allowed frame.
    pub limit: usize,
}

/// Returns the length of the frame at the start of the buffer, or `None` if the length is
/// incomplete. The length does not include its own [`LEN_SIZE`] bytes.
///
/// # Errors
/// If the length is negative or exceeds `limit`.
pub fn peek_frame_len(buffer: &[u8], limit: usize) -> Result<Option<usize>, FrameLenError> {
    let Some(bytes) = buffer.first_chunk() else {
        return Ok(None);
    };
    let declared = i32::from_be_bytes(*bytes);
    match usize::try_from(declared) {
        Ok(len) if len <= limit => Ok(Some(len)),
        _ => Err(FrameLenError { declared, limit }),
    }
}

/// Removes a whole frame from the buffer and returns it without its length. Returns `None` if the
/// frame is incomplete. The frame shares the buffer's memory. Nothing is allocated for missing
/// bytes; that is the caller's decision.
///
/// # Errors
/// If the declared length is negative or exceeds `limit`.
pub fn take_frame(buffer: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, FrameLenError> {
    match peek_frame_len(buffer, limit)? {
        Some(len) if buffer.len() - LEN_SIZE >= len => {
            buffer.advance(LEN_SIZE);
            Ok(Some(buffer.split_to(len).freeze()))
        }
        _ => Ok(None),
    }
}
