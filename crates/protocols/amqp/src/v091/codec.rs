//! Frames and methods. What a client sends is read as a view over its frame.

use bytes::Bytes;
use fields::{Properties, Reader, Table, put_long, put_short};
use listeners::Output;

use super::exception::Code;
pub use super::exception::Exception;
use crate::session::connection::{NewExchange, NewQueue};

/// The bytes of a frame around its payload.
pub(super) const OVERHEAD: usize = 8;
const END: u8 = 0xce;
pub(super) const HEARTBEAT: &[u8] = &[8, 0, 0, 0, 0, 0, 0, END];

/// The class and the number of a method.
pub(super) type Id = (u16, u16);
pub(super) const CONNECTION_CLOSE: Id = (10, 50);
pub(super) const CONNECTION_CLOSE_OK: Id = (10, 51);
pub(super) const UPDATE_SECRET: Id = (10, 70);
pub(super) const UPDATE_SECRET_OK: Id = (10, 71);
pub(super) const CHANNEL_OPEN: Id = (20, 10);
pub(super) const CHANNEL_CLOSE: Id = (20, 40);
pub(super) const CHANNEL_CLOSE_OK: Id = (20, 41);
pub(super) const PUBLISH: Id = (60, 40);

/// A frame without its channel.
#[derive(Debug)]
pub enum Frame {
    /// A method with its id.
    Method(Id, Bytes),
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
    Some(usize::try_from(size).ok()?.saturating_add(OVERHEAD))
}

/// Reads a whole frame. Returns its channel too.
pub fn frame(bytes: &Bytes) -> Result<(u16, Frame), Exception> {
    let mut reader = Reader(bytes);
    let kind = reader.u8()?;
    let channel = reader.u16()?;
    let mut payload = Reader(reader.long()?);
    Code::FRAME_ERROR
        .unless(reader.0 == [END], format_args!("type {kind}: invalid_frame_end_marker"))?;

    let frame = match kind {
        1 => Frame::Method((payload.u16()?, payload.u16()?), bytes.slice_ref(payload.0)),
        2 => {
            let class = payload.u16()?;
            let _weight = payload.u16()?;
            let size = payload.u64()?;
            Code::UNEXPECTED_FRAME.unless(
                class == PUBLISH.0,
                format_args!(
                    "expected content header for class 60, got one for class {class} instead"
                ),
            )?;
            Properties::parse(payload.0)?;
            Frame::Header(size, bytes.slice_ref(payload.0))
        }
        3 => Frame::Body(bytes.slice_ref(payload.0)),
        8 => Frame::Heartbeat,
        _ => return Err(Code::FRAME_ERROR.because(format_args!("type {kind}: unknown_frame"))),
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
        is_wanted: bool,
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
        is_wanted: bool,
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
fn bits(reader: &mut Reader<'_>) -> Result<[bool; 5], Exception> {
    let byte = reader.u8()?;
    Ok([1, 2, 4, 8, 16].map(|bit| byte & bit != 0))
}

/// Reads a method. Also returns whether the client wants no answer.
pub fn method(id: Id, arguments: &[u8]) -> Result<(Method<'_>, bool), Exception> {
    let reader = &mut Reader(arguments);
    // These methods begin with an unused number, and then name a queue or an exchange.
    let name = match id {
        (40 | 50, _) | (60, 20 | 40 | 70) => reader.u16().and_then(|_| reader.text())?,
        _ => "",
    };
    Ok(match id {
        (20, 20) => (Method::Flow { is_active: bits(reader)?[0] }, false),
        (30, 10) => (Method::AccessRequest, false),
        (40, 10) => {
            let kind = reader.text()?;
            let [is_passive, is_durable, is_auto_delete, is_internal, no_wait] = bits(reader)?;
            let exchange = NewExchange {
                name,
                kind,
                is_durable,
                is_auto_delete,
                is_internal,
                arguments: Table::read(reader)?,
            };
            (Method::DeclareExchange { exchange, is_passive }, no_wait)
        }
        (40, 20) => bits(reader).map(|[if_unused, no_wait, ..]| {
            (Method::DeleteExchange { name, if_unused }, no_wait)
        })?,
        (40, 30 | 40) => {
            let source = reader.text()?;
            let key = reader.text()?;
            let [no_wait, ..] = bits(reader)?;
            let arguments = Table::read(reader)?;
            (
                Method::BindExchange {
                    target: name,
                    source,
                    key,
                    arguments,
                    is_wanted: id.1 == 30,
                },
                no_wait,
            )
        }
        (50, 10) => {
            let [is_passive, is_durable, is_exclusive, is_auto_delete, no_wait] = bits(reader)?;
            let queue = NewQueue {
                name,
                is_durable,
                is_exclusive,
                is_auto_delete,
                arguments: Table::read(reader)?,
            };
            (Method::DeclareQueue { queue, is_passive }, no_wait)
        }
        (50, 20 | 50) => {
            let source = reader.text()?;
            let key = reader.text()?;
            let no_wait = id.1 == 20 && bits(reader)?[0];
            (
                Method::BindQueue {
                    queue: name,
                    source,
                    key,
                    arguments: Table::read(reader)?,
                    is_wanted: id.1 == 20,
                },
                no_wait,
            )
        }
        (50, 30) => (Method::Purge { queue: name }, bits(reader)?[0]),
        (50, 40) => bits(reader).map(|[if_unused, if_empty, no_wait, ..]| {
            (Method::DeleteQueue { queue: name, if_unused, if_empty }, no_wait)
        })?,
        (60, 10) => (
            Method::Qos { size: reader.u32()?, count: reader.u16()?, is_global: bits(reader)?[0] },
            false,
        ),
        (60, 20) => {
            let tag = reader.text()?;
            let [_no_local, no_ack, is_exclusive, no_wait, _] = bits(reader)?;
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
        (60, 30) => (Method::Cancel { tag: reader.text()? }, bits(reader)?[0]),
        (60, 31) => (Method::CancelOk, true),
        PUBLISH => {
            let key = reader.text()?;
            let [is_mandatory, is_immediate, ..] = bits(reader)?;
            (Method::Publish { exchange: name, key, is_mandatory, is_immediate }, true)
        }
        (60, 70) => (Method::Get { queue: name, no_ack: bits(reader)?[0] }, false),
        (60, 80) => (Method::Ack { tag: reader.u64()?, is_multiple: bits(reader)?[0] }, true),
        (60, 90) => (
            Method::Nack { tag: reader.u64()?, is_multiple: false, requeues: bits(reader)?[0] },
            true,
        ),
        (60, 100 | 110) => (Method::Recover { requeues: bits(reader)?[0] }, id.1 == 100),
        (60, 120) => {
            let tag = reader.u64()?;
            let [is_multiple, requeues, ..] = bits(reader)?;
            (Method::Nack { tag, is_multiple, requeues }, true)
        }
        (85, 10) => (Method::SelectConfirms, bits(reader)?[0]),
        (90, 10) => (Method::SelectTransactions, false),
        (90, 20) => (Method::Commit, false),
        (90, 30) => (Method::Rollback, false),
        (class, number) => {
            return Err(Code::COMMAND_INVALID
                .because(format_args!("unimplemented method {number} of class {class}")));
        }
    })
}

/// A field of a method that the node sends.
#[derive(Clone, Copy)]
pub(super) enum Field<'a> {
    Byte(u8),
    Short(u16),
    Long(u32),
    Tag(u64),
    Text(&'a str),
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
fn begin(out: &mut Vec<u8>, kind: u8, channel: u16, size: usize) {
    let [high, low] = channel.to_be_bytes();
    let [a, b, c, d] = u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes();
    out.extend([kind, high, low, a, b, c, d]);
}

/// Appends a method frame with `fields` as its arguments. A text is cut to the 255 bytes of a short string.
pub(super) fn put_method(output: &mut Output, channel: u16, id: Id, fields: &[Field<'_>]) {
    let out = output.tail();
    let start = out.len();
    begin(out, 1, channel, 0);
    out.extend(((u32::from(id.0) << 16) | u32::from(id.1)).to_be_bytes());
    for field in fields {
        match *field {
            Field::Byte(it) => out.push(it),
            Field::Short(it) => out.extend(it.to_be_bytes()),
            Field::Long(it) => out.extend(it.to_be_bytes()),
            Field::Tag(it) => out.extend(it.to_be_bytes()),
            Field::Text(it) => {
                put_short(out, &it.as_bytes()[..it.floor_char_boundary(u8::MAX.into())]);
            }
            Field::Bytes(it) => put_long(out, it),
        }
    }

    out.push(END);
    // The size is known only now. It follows the frame's type (1 byte) and channel (2 bytes).
    let size = u32::try_from(out.len() - start - OVERHEAD).unwrap_or(u32::MAX);
    out[start + 3..start + 7].copy_from_slice(&size.to_be_bytes());
}

/// Writes `connection.close` on channel 0, and `channel.close` on any other.
pub(super) fn put_close(
    output: &mut Output,
    channel: u16,
    Exception { code, text, cause }: &Exception,
) {
    let id = if channel == 0 { CONNECTION_CLOSE } else { CHANNEL_CLOSE };
    put_method(
        output,
        channel,
        id,
        &[Field::Short(code.0), Field::Text(text), Field::Short(cause.0), Field::Short(cause.1)],
    );
}

/// The size of the frame that has a message's properties.
pub(super) fn header_frame_bytes(properties: &[u8]) -> usize {
    OVERHEAD + 12 + properties.len()
}

/// Writes the content header and the body frames of a message. If `owner` is given, `body` must be a slice of it, so that it need not be
/// copied.
pub(super) fn put_content(
    output: &mut Output,
    channel: u16,
    frame_bytes_max: usize,
    properties: &[u8],
    body: &[u8],
    owner: Option<&Bytes>,
) {
    let out = output.tail();
    begin(out, 2, channel, 12 + properties.len());
    out.extend([0, 60, 0, 0]);
    out.extend((body.len() as u64).to_be_bytes());
    out.extend_from_slice(properties);
    out.push(END);

    for part in body.chunks(frame_bytes_max - OVERHEAD) {
        begin(output.tail(), 3, channel, part.len());
        match owner {
            Some(owner) => output.put_part(part, owner),
            None => output.tail().extend_from_slice(part),
        }
        output.tail().push(END);
    }
}
