//! Frames and methods. What a client sends is read as a view over its frame.

use bytes::Bytes;
use fields::{Properties, Reader, Table, put_long_string, put_short_string};
use listeners::OutputBuffer;

pub use super::exception::Exception;
use super::exception::ReplyCode;
use crate::session::connection::{NewExchange, NewQueue};

/// The bytes of a frame around its payload.
pub(super) const FRAME_OVERHEAD: usize = 8;
const FRAME_END: u8 = 0xce;
pub(super) const HEARTBEAT: &[u8] = &[8, 0, 0, 0, 0, 0, 0, FRAME_END];

/// The types of frames.
const METHOD_FRAME: u8 = 1;
const HEADER_FRAME: u8 = 2;
const BODY_FRAME: u8 = 3;
const HEARTBEAT_FRAME: u8 = 8;
/// The bytes of a content header before the properties: the class, the weight and the size of the
/// body.
const CONTENT_HEADER_BYTES: usize = 12;

/// The class and the number of a method.
pub(super) type MethodId = (u16, u16);
pub(super) const CONNECTION_CLOSE: MethodId = (10, 50);
pub(super) const CONNECTION_CLOSE_OK: MethodId = (10, 51);
pub(super) const UPDATE_SECRET: MethodId = (10, 70);
pub(super) const UPDATE_SECRET_OK: MethodId = (10, 71);
pub(super) const CHANNEL_OPEN: MethodId = (20, 10);
pub(super) const CHANNEL_CLOSE: MethodId = (20, 40);
pub(super) const CHANNEL_CLOSE_OK: MethodId = (20, 41);
pub(super) const BASIC_PUBLISH: MethodId = (60, 40);

/// A frame without its channel.
#[derive(Debug)]
pub enum Frame {
    /// A method with its id.
    Method(MethodId, Bytes),
    /// The size of a body, and the properties.
    Header(u64, Bytes),
    /// A part of a body.
    Body(Bytes),
    /// A sign of life.
    Heartbeat,
}

/// The length of the first frame, once its beginning is there.
#[must_use]
pub fn frame_len(bytes: &[u8]) -> Option<usize> {
    let size = Reader(bytes.get(3..)?).u32().ok()?;
    Some(usize::try_from(size).ok()?.saturating_add(FRAME_OVERHEAD))
}

/// Decodes a complete AMQP 0-9-1 frame. Returns its channel too.
pub fn decode_frame(bytes: &Bytes) -> Result<(u16, Frame), Exception> {
    let mut reader = Reader(bytes);
    let kind = reader.u8()?;
    let channel = reader.u16()?;
    let mut payload = Reader(reader.long_string()?);
    ReplyCode::FRAME_ERROR.ensure(
        reader.0 == [FRAME_END],
        format_args!("type {kind}: invalid_frame_end_marker"),
    )?;

    let frame = match kind {
        METHOD_FRAME => Frame::Method((payload.u16()?, payload.u16()?), bytes.slice_ref(payload.0)),
        HEADER_FRAME => {
            let class = payload.u16()?;
            let _weight = payload.u16()?;
            let size = payload.u64()?;
            ReplyCode::UNEXPECTED_FRAME.ensure(
                class == BASIC_PUBLISH.0,
                format_args!(
                    "expected content header for class 60, got one for class {class} instead"
                ),
            )?;
            // Only validates the properties; they stay encoded.
            Properties::parse(payload.0)?;
            Frame::Header(size, bytes.slice_ref(payload.0))
        }
        BODY_FRAME => Frame::Body(bytes.slice_ref(payload.0)),
        HEARTBEAT_FRAME => Frame::Heartbeat,
        _ => {
            return Err(
                ReplyCode::FRAME_ERROR.exception(format_args!("type {kind}: unknown_frame"))
            );
        }
    };
    Ok((channel, frame))
}

/// A method on an open channel.
#[derive(Debug)]
pub enum Method<'a> {
    AccessRequest,
    Flow {
        is_active: bool,
    },
    DeclareExchange {
        exchange: NewExchange<'a>,
        is_passive: bool,
    },
    DeleteExchange {
        name: &'a str,
        if_unused: bool,
    },
    BindExchange {
        target: &'a str,
        source: &'a str,
        key: &'a str,
        arguments: Table<'a>,
        is_bind: bool,
    },
    DeclareQueue {
        queue: NewQueue<'a>,
        is_passive: bool,
    },
    BindQueue {
        queue: &'a str,
        source: &'a str,
        key: &'a str,
        arguments: Table<'a>,
        is_bind: bool,
    },
    Purge {
        queue: &'a str,
    },
    DeleteQueue {
        queue: &'a str,
        if_unused: bool,
        if_empty: bool,
    },
    Qos {
        size: u32,
        count: u16,
        is_global: bool,
    },
    Consume {
        queue: &'a str,
        tag: &'a str,
        no_ack: bool,
        is_exclusive: bool,
        arguments: Table<'a>,
    },
    Cancel {
        tag: &'a str,
    },
    CancelOk,
    Publish {
        exchange: &'a str,
        key: &'a str,
        is_mandatory: bool,
        is_immediate: bool,
    },
    Get {
        queue: &'a str,
        no_ack: bool,
    },
    Ack {
        tag: u64,
        is_multiple: bool,
    },
    Nack {
        tag: u64,
        is_multiple: bool,
        requeues: bool,
    },
    Recover {
        requeues: bool,
    },
    SelectConfirms,
    SelectTransactions,
    Commit,
    Rollback,
}

/// Reads one byte of flags, the lowest bit first.
fn read_flags(reader: &mut Reader<'_>) -> Result<[bool; 5], Exception> {
    let byte = reader.u8()?;
    Ok([1, 2, 4, 8, 16].map(|bit| byte & bit != 0))
}

/// Decodes the arguments of an AMQP 0-9-1 method, whose `id` has the specification's class and
/// method numbers. Also returns whether the client wants no response.
pub fn decode_method(id: MethodId, arguments: &[u8]) -> Result<(Method<'_>, bool), Exception> {
    let reader = &mut Reader(arguments);
    // The methods of `exchange` and `queue`, and `basic.consume`, `publish` and `get`, begin with
    // an unused number, and then name a queue or an exchange.
    let name = match id {
        (40 | 50, _) | (60, 20 | 40 | 70) => reader.u16().and_then(|_| reader.text())?,
        _ => "",
    };
    Ok(match id {
        (20, 20) => (
            Method::Flow {
                is_active: read_flags(reader)?[0],
            },
            false,
        ),
        (30, 10) => (Method::AccessRequest, false),
        (40, 10) => {
            let kind = reader.text()?;
            let [is_passive, is_durable, is_auto_delete, is_internal, no_wait] =
                read_flags(reader)?;
            let exchange = NewExchange {
                name,
                kind,
                is_durable,
                is_auto_delete,
                is_internal,
                arguments: Table::read(reader)?,
            };
            (
                Method::DeclareExchange {
                    exchange,
                    is_passive,
                },
                no_wait,
            )
        }
        (40, 20) => read_flags(reader).map(|[if_unused, no_wait, ..]| {
            (Method::DeleteExchange { name, if_unused }, no_wait)
        })?,
        // `exchange.bind` and `exchange.unbind`.
        (40, 30 | 40) => {
            let source = reader.text()?;
            let key = reader.text()?;
            let [no_wait, ..] = read_flags(reader)?;
            let arguments = Table::read(reader)?;
            (
                Method::BindExchange {
                    target: name,
                    source,
                    key,
                    arguments,
                    is_bind: id.1 == 30,
                },
                no_wait,
            )
        }
        (50, 10) => {
            let [
                is_passive,
                is_durable,
                is_exclusive,
                is_auto_delete,
                no_wait,
            ] = read_flags(reader)?;
            let queue = NewQueue {
                name,
                is_durable,
                is_exclusive,
                is_auto_delete,
                arguments: Table::read(reader)?,
            };
            (Method::DeclareQueue { queue, is_passive }, no_wait)
        }
        // `queue.bind` and `queue.unbind`, which has no `no-wait`.
        (50, 20 | 50) => {
            let source = reader.text()?;
            let key = reader.text()?;
            let no_wait = id.1 == 20 && read_flags(reader)?[0];
            (
                Method::BindQueue {
                    queue: name,
                    source,
                    key,
                    arguments: Table::read(reader)?,
                    is_bind: id.1 == 20,
                },
                no_wait,
            )
        }
        (50, 30) => (Method::Purge { queue: name }, read_flags(reader)?[0]),
        (50, 40) => read_flags(reader).map(|[if_unused, if_empty, no_wait, ..]| {
            (
                Method::DeleteQueue {
                    queue: name,
                    if_unused,
                    if_empty,
                },
                no_wait,
            )
        })?,
        (60, 10) => (
            Method::Qos {
                size: reader.u32()?,
                count: reader.u16()?,
                is_global: read_flags(reader)?[0],
            },
            false,
        ),
        (60, 20) => {
            let tag = reader.text()?;
            let [_no_local, no_ack, is_exclusive, no_wait, _] = read_flags(reader)?;
            (
                Method::Consume {
                    queue: name,
                    tag,
                    no_ack,
                    is_exclusive,
                    arguments: Table::read(reader)?,
                },
                no_wait,
            )
        }
        (60, 30) => (
            Method::Cancel {
                tag: reader.text()?,
            },
            read_flags(reader)?[0],
        ),
        (60, 31) => (Method::CancelOk, true),
        BASIC_PUBLISH => {
            let key = reader.text()?;
            let [is_mandatory, is_immediate, ..] = read_flags(reader)?;
            (
                Method::Publish {
                    exchange: name,
                    key,
                    is_mandatory,
                    is_immediate,
                },
                true,
            )
        }
        (60, 70) => (
            Method::Get {
                queue: name,
                no_ack: read_flags(reader)?[0],
            },
            false,
        ),
        (60, 80) => (
            Method::Ack {
                tag: reader.u64()?,
                is_multiple: read_flags(reader)?[0],
            },
            true,
        ),
        // `basic.reject`.
        (60, 90) => (
            Method::Nack {
                tag: reader.u64()?,
                is_multiple: false,
                requeues: read_flags(reader)?[0],
            },
            true,
        ),
        // `basic.recover-async`, which has no response, and `basic.recover`.
        (60, 100 | 110) => (
            Method::Recover {
                requeues: read_flags(reader)?[0],
            },
            id.1 == 100,
        ),
        (60, 120) => {
            let tag = reader.u64()?;
            let [is_multiple, requeues, ..] = read_flags(reader)?;
            (
                Method::Nack {
                    tag,
                    is_multiple,
                    requeues,
                },
                true,
            )
        }
        (85, 10) => (Method::SelectConfirms, read_flags(reader)?[0]),
        (90, 10) => (Method::SelectTransactions, false),
        (90, 20) => (Method::Commit, false),
        (90, 30) => (Method::Rollback, false),
        (class, number) => {
            return Err(ReplyCode::COMMAND_INVALID.exception(format_args!(
                "unimplemented method {number} of class {class}"
            )));
        }
    })
}

/// A field of a method that the node sends.
#[derive(Clone, Copy)]
pub(super) enum Field<'a> {
    Byte(u8),
    Short(u16),
    Long(u32),
    LongLong(u64),
    ShortString(&'a str),
    /// A long string, or a table.
    Bytes(&'a [u8]),
}

impl Field<'_> {
    /// A number of messages or consumers.
    pub(super) fn count(count: impl TryInto<u32>) -> Field<'static> {
        Field::Long(count.try_into().unwrap_or(u32::MAX))
    }
}

/// Writes the header of a frame whose payload has `size` bytes.
fn put_frame_header(out: &mut Vec<u8>, kind: u8, channel: u16, size: usize) {
    let [high, low] = channel.to_be_bytes();
    let [a, b, c, d] = u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes();
    out.extend([kind, high, low, a, b, c, d]);
}

/// Appends a method frame with `fields` as its arguments. A short string is truncated to 255 bytes.
pub(super) fn put_method(
    output: &mut OutputBuffer,
    channel: u16,
    id: MethodId,
    fields: &[Field<'_>],
) {
    let out = output.tail();
    let start = out.len();
    put_frame_header(out, METHOD_FRAME, channel, 0);
    out.extend(((u32::from(id.0) << 16) | u32::from(id.1)).to_be_bytes());
    for field in fields {
        match *field {
            Field::Byte(byte) => out.push(byte),
            Field::Short(number) => out.extend(number.to_be_bytes()),
            Field::Long(number) => out.extend(number.to_be_bytes()),
            Field::LongLong(number) => out.extend(number.to_be_bytes()),
            Field::ShortString(text) => {
                put_short_string(
                    out,
                    &text.as_bytes()[..text.floor_char_boundary(u8::MAX.into())],
                );
            }
            Field::Bytes(bytes) => put_long_string(out, bytes),
        }
    }

    out.push(FRAME_END);
    // The size is known only now. It follows the frame's type (1 byte) and channel (2 bytes).
    let size = u32::try_from(out.len() - start - FRAME_OVERHEAD).unwrap_or(u32::MAX);
    out[start + 3..start + 7].copy_from_slice(&size.to_be_bytes());
}

/// Writes `connection.close` on channel 0, and `channel.close` on any other.
pub(super) fn put_close(
    output: &mut OutputBuffer,
    channel: u16,
    Exception { code, text, cause }: &Exception,
) {
    let id = if channel == 0 {
        CONNECTION_CLOSE
    } else {
        CHANNEL_CLOSE
    };
    put_method(
        output,
        channel,
        id,
        &[
            Field::Short(code.0),
            Field::ShortString(text),
            Field::Short(cause.0),
            Field::Short(cause.1),
        ],
    );
}

/// The size of the frame that has a message's properties.
pub(super) fn header_frame_bytes(properties: &[u8]) -> usize {
    FRAME_OVERHEAD + CONTENT_HEADER_BYTES + properties.len()
}

/// Writes the content header and the body frames of a message. If `owner` is given, `body` must be
/// a slice of it, so that it need not be copied.
pub(super) fn put_content(
    output: &mut OutputBuffer,
    channel: u16,
    frame_bytes_max: usize,
    properties: &[u8],
    body: &[u8],
    owner: Option<&Bytes>,
) {
    let out = output.tail();
    put_frame_header(
        out,
        HEADER_FRAME,
        channel,
        CONTENT_HEADER_BYTES + properties.len(),
    );
    // Class 60 (`basic`), and the unused weight.
    out.extend([0, 60, 0, 0]);
    out.extend((body.len() as u64).to_be_bytes());
    out.extend_from_slice(properties);
    out.push(FRAME_END);

    for part in body.chunks(frame_bytes_max - FRAME_OVERHEAD) {
        put_frame_header(output.tail(), BODY_FRAME, channel, part.len());
        match owner {
            Some(owner) => output.put_payload_slice(part, owner),
            None => output.tail().extend_from_slice(part),
        }
        output.tail().push(FRAME_END);
    }
}
