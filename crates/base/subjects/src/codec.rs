//! Reads and writes the lines of the NATS protocol, for both sides of a connection.
//!
//! Nothing is copied or allocated. Subjects are not checked here, but one that is not UTF-8 becomes
//! an invalid one.

use crate::message::Message;

/// The longest line, as in nats-server.
pub const LINE_BYTES_MAX: usize = 4_096;
/// The longest line with JSON, and the longest of a delivery. A bearer token or the addresses of a
/// large cluster need more room.
pub const JSON_BYTES_MAX: usize = 64 << 10;

/// One operation of a client or a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NatsOp<'a> {
    /// `PUB` or `HPUB`.
    Publish(Message<'a>),
    /// `MSG` or `HMSG`, with the id of the subscription.
    Deliver(&'a [u8], Message<'a>),
    /// `SUB`.
    Subscribe {
        /// The filter.
        filter: &'a str,
        /// The queue group.
        queue: Option<&'a str>,
        /// The client's name for the subscription.
        sid: &'a [u8],
    },
    /// `UNSUB`, with the number of messages since the `SUB` after which it takes effect.
    Unsubscribe(&'a [u8], u64),
    /// `CONNECT`, with its JSON.
    Connect(&'a [u8]),
    /// `INFO`, with its JSON.
    Info(&'a [u8]),
    /// `PING`.
    Ping,
    /// `PONG`.
    Pong,
    /// `+OK`, or an empty line.
    Ok,
    /// `-ERR`, with its text.
    Error(&'a str),
}

/// The result of parsing the beginning of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParseOutcome<'a> {
    /// A complete operation, and its length in bytes.
    Complete(NatsOp<'a>, usize),
    /// An incomplete operation, and the most bytes that it can have when it is complete.
    Incomplete(usize),
}

/// A violation of the protocol, after which a connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NatsProtocolError {
    /// The bytes are no operation.
    UnknownOperation,
    /// A line is too long.
    LineTooLong,
    /// A message is too large.
    PayloadTooLarge,
}

impl NatsProtocolError {
    /// The error text that nats-server sends for it.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            NatsProtocolError::UnknownOperation => "Unknown Protocol Operation",
            NatsProtocolError::LineTooLong => "Maximum Control Line Exceeded",
            NatsProtocolError::PayloadTooLarge => "Maximum Payload Violation",
        }
    }
}

/// Parses the first operation of the NATS protocol in `bytes`, without copying. If it is
/// incomplete, returns how many bytes it can have at most. `payload_max` includes the headers.
pub fn parse(bytes: &[u8], payload_max: usize) -> Result<ParseOutcome<'_>, NatsProtocolError> {
    // `CONNECT` and `INFO` carry JSON. `MSG` and `HMSG` may be long too, because a server adds the
    // subscription id to the line that a publisher has sent.
    let may_be_long = matches!(
        bytes,
        [b'C' | b'c' | b'I' | b'i' | b'M', ..] | [b'H', b'M', ..]
    );
    let line_max = if may_be_long {
        JSON_BYTES_MAX
    } else {
        LINE_BYTES_MAX
    } + 2;
    let Some(end) = memchr::memchr(b'\n', bytes.get(..line_max).unwrap_or(bytes)) else {
        return if bytes.len() < line_max {
            Ok(ParseOutcome::Incomplete(line_max))
        } else {
            Err(NatsProtocolError::LineTooLong)
        };
    };
    let (line, body) = bytes
        .split_at_checked(end + 1)
        .ok_or(NatsProtocolError::UnknownOperation)?;
    let verb_len = line
        .iter()
        .position(|byte| is_space(byte) || *byte == b'{')
        .unwrap_or(end);
    let (verb, rest) = line
        .split_at_checked(verb_len)
        .ok_or(NatsProtocolError::UnknownOperation)?;
    // No verb is longer than `CONNECT`.
    let mut upper_verb = [0; 7];
    let upper_verb = upper_verb
        .get_mut(..verb.len())
        .ok_or(NatsProtocolError::UnknownOperation)?;
    upper_verb
        .iter_mut()
        .zip(verb)
        .for_each(|(to, from)| *to = from.to_ascii_uppercase());

    let mut words = [&[][..]; 6];
    let mut count = 0;
    for (slot, word) in words
        .iter_mut()
        .zip(rest.split(is_space).filter(|word| !word.is_empty()))
    {
        *slot = word;
        count += 1;
    }
    let (args, header_len, len) = match (&*upper_verb, words.get(..count).unwrap_or_default()) {
        (b"PUB" | b"MSG", [args @ .., len]) => (args, 0, parse_decimal(len)?),
        (b"HPUB" | b"HMSG", [args @ .., header_len, len]) => {
            (args, parse_decimal(header_len)?, parse_decimal(len)?)
        }
        (verb, words) => {
            return Ok(ParseOutcome::Complete(
                parse_control_op(verb, words, rest.trim_ascii())?,
                line.len(),
            ));
        }
    };
    let (subject, sid, reply) = match (upper_verb.ends_with(b"MSG"), args) {
        (false, [subject]) => (subject, None, ""),
        (false, [subject, reply]) => (subject, None, decode_word(reply)),
        (true, [subject, sid]) => (subject, Some(*sid), ""),
        (true, [subject, sid, reply]) => (subject, Some(*sid), decode_word(reply)),
        _ => return Err(NatsProtocolError::UnknownOperation),
    };
    let len = usize::try_from(len)
        .ok()
        .filter(|len| *len <= payload_max)
        .ok_or(NatsProtocolError::PayloadTooLarge)?;
    let header_len = usize::try_from(header_len)
        .ok()
        .filter(|header_len| *header_len <= len)
        .ok_or(NatsProtocolError::UnknownOperation)?;
    let total_len = line.len().saturating_add(len).saturating_add(2);
    let (headers, payload) = match body.split_at_checked(len) {
        Some((content, [b'\r', b'\n', ..])) => content
            .split_at_checked(header_len)
            .ok_or(NatsProtocolError::UnknownOperation)?,
        None | Some((_, [] | [b'\r'])) => return Ok(ParseOutcome::Incomplete(total_len)),
        Some(_) => return Err(NatsProtocolError::UnknownOperation),
    };
    let message = Message {
        subject: decode_word(subject),
        reply,
        headers,
        payload,
    };
    Ok(ParseOutcome::Complete(
        sid.map_or(NatsOp::Publish(message), |sid| {
            NatsOp::Deliver(sid, message)
        }),
        total_len,
    ))
}

/// Parses a NATS operation that has no payload. `words` are its arguments, and `rest` is the
/// complete line after the verb. `sid` is the client's subscription id.
fn parse_control_op<'a>(
    verb: &[u8],
    words: &[&'a [u8]],
    rest: &'a [u8],
) -> Result<NatsOp<'a>, NatsProtocolError> {
    Ok(match (verb, words) {
        (b"SUB", [filter, sid]) => NatsOp::Subscribe {
            filter: decode_word(filter),
            queue: None,
            sid,
        },
        (b"SUB", [filter, queue, sid]) => NatsOp::Subscribe {
            filter: decode_word(filter),
            queue: Some(decode_word(queue)),
            sid,
        },
        // A maximum of 0 messages unsubscribes at once.
        (b"UNSUB", [sid]) => NatsOp::Unsubscribe(sid, 0),
        (b"UNSUB", [sid, max]) => NatsOp::Unsubscribe(sid, parse_decimal(max).unwrap_or(0)),
        (b"CONNECT", _) => NatsOp::Connect(rest),
        (b"INFO", _) => NatsOp::Info(rest),
        (b"PING", _) => NatsOp::Ping,
        (b"PONG", _) => NatsOp::Pong,
        (b"+OK" | b"", []) => NatsOp::Ok,
        (b"-ERR", _) => NatsOp::Error(decode_word(rest).trim_matches('\'')),
        _ => return Err(NatsProtocolError::UnknownOperation),
    })
}

fn is_space(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Decodes a word as UTF-8. Other bytes become `.`, which is an invalid subject.
fn decode_word(word: &[u8]) -> &str {
    str::from_utf8(word).unwrap_or(".")
}

fn parse_decimal(word: &[u8]) -> Result<u64, NatsProtocolError> {
    word.iter().try_fold(0_u64, |sum, digit| match digit {
        b'0'..=b'9' => Ok(sum
            .saturating_mul(10)
            .saturating_add(u64::from(digit - b'0'))),
        _ => Err(NatsProtocolError::UnknownOperation),
    })
}

/// Writes the NATS control line and the headers of a message, but not its payload: as `MSG` if
/// there is a subscription id `sid`, and as `PUB` otherwise. With headers, these become `HMSG` and
/// `HPUB`.
pub fn put_head(out: &mut Vec<u8>, sid: Option<&[u8]>, message: &Message<'_>) {
    let Message {
        subject,
        reply,
        headers,
        payload,
    } = message;
    if !headers.is_empty() {
        out.push(b'H');
    }

    out.extend_from_slice(if sid.is_some() { b"MSG " } else { b"PUB " });
    for word in [
        subject.as_bytes(),
        sid.unwrap_or_default(),
        reply.as_bytes(),
    ] {
        if !word.is_empty() {
            out.extend_from_slice(word);
            out.push(b' ');
        }
    }

    if !headers.is_empty() {
        put_decimal(out, headers.len());
        out.push(b' ');
    }

    put_decimal(out, headers.len() + payload.len());
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(headers);
}

/// Writes a whole `MSG` or `PUB`.
pub fn put_message(out: &mut Vec<u8>, sid: Option<&[u8]>, message: &Message<'_>) {
    put_head(out, sid, message);
    out.extend_from_slice(message.payload);
    out.extend_from_slice(b"\r\n");
}

fn put_decimal(out: &mut Vec<u8>, number: usize) {
    if number >= 10 {
        put_decimal(out, number / 10);
    }
    out.push(b'0' + u8::try_from(number % 10).unwrap_or(0));
}
