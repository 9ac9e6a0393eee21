//! Frames: a command, headers, an empty line, a body and a NUL.

use std::borrow::Cow;

use bytes::Bytes;
use listeners::{InputBuffer, OutputBuffer};

pub use super::error::Error;
use super::error::{error, require, require_within_limit};
use super::limits::{HEAD_BYTES_MAX, HEADERS_MAX};

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// It has no escapes. Neither have CONNECT and CONNECTED.
    V10,
    /// It escapes `:`, `\` and the line feed.
    V11,
    /// It also escapes the carriage return.
    V12,
}

/// A frame that a client has sent.
#[derive(Debug)]
pub struct Frame<'a> {
    /// Its command.
    pub command: &'a str,
    /// The first header of each name.
    pub headers: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// Its body.
    pub body: &'a [u8],
}

/// Finds the ends of frames, and looks at no byte twice.
#[derive(Debug, Default)]
pub struct FrameSplitter {
    /// How many bytes have been searched already without finding the end of the head, or of the
    /// body.
    searched_len: usize,
    /// The length of the head, and that of the body if a header gives it.
    lengths: Option<(usize, Option<usize>)>,
}

const PARSE_ERROR: &str = "Frame parse error";

impl Version {
    pub(crate) const ALL: [Version; 3] = [Version::V10, Version::V11, Version::V12];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Version::V10 => "1.0",
            Version::V11 => "1.1",
            Version::V12 => "1.2",
        }
    }
}

/// Returns the length of a STOMP frame's head (its command and headers), including the empty line
/// after it. `None` if that has not arrived. The search for the empty line starts at `from`.
fn head_len(bytes: &[u8], from: usize) -> Option<usize> {
    memchr::memchr_iter(b'\n', bytes.get(from..)?).find_map(|newline| {
        match bytes.get(from + newline + 1..)? {
            [b'\n', ..] => Some(from + newline + 2),
            [b'\r', b'\n', ..] => Some(from + newline + 3),
            _ => None,
        }
    })
}

fn head_lines(head: &[u8]) -> Result<impl Iterator<Item = &str>, Error> {
    Ok(str::from_utf8(head)
        .map_err(|_| error(PARSE_ERROR, "The headers are not UTF-8."))?
        .lines()
        .filter(|line| !line.is_empty()))
}

impl FrameSplitter {
    /// Takes the next complete frame out of the input, if there is one. Line ends between frames
    /// are heartbeats, and are skipped.
    pub fn next_frame(
        &mut self,
        input: &mut InputBuffer,
        body_bytes_max: usize,
    ) -> Result<Option<Bytes>, Error> {
        input.take(
            input
                .bytes()
                .iter()
                .take_while(|byte| matches!(byte, b'\r' | b'\n'))
                .count(),
        );
        let Some(len) = self.frame_len(input.bytes(), body_bytes_max)? else {
            return Ok(None);
        };
        Ok(input.take(len))
    }

    /// Returns the length of the STOMP frame that `bytes` begin with, or `None` if it is
    /// incomplete. The next call must then get the same bytes and more, because the search resumes
    /// where it has stopped. Fails as soon as the frame is malformed or too large.
    pub fn frame_len(
        &mut self,
        bytes: &[u8],
        body_bytes_max: usize,
    ) -> Result<Option<usize>, Error> {
        if self.lengths.is_none() {
            // The empty line may have begun in the last two bytes that were searched.
            let len = head_len(bytes, self.searched_len.saturating_sub(2));
            let head = bytes.get(..len.unwrap_or(bytes.len())).unwrap_or_default();
            require_within_limit(
                head.len() <= HEAD_BYTES_MAX,
                PARSE_ERROR,
                format_args!("The headers take more than {HEAD_BYTES_MAX} bytes."),
            )?;

            let has_nul = head
                .get(self.searched_len..)
                .is_some_and(|unsearched| unsearched.contains(&0));
            require(
                !has_nul,
                PARSE_ERROR,
                "A frame ends before the empty line after its headers.",
            )?;
            self.searched_len = head.len();
            let Some(len) = len else { return Ok(None) };
            let content_length = head_lines(head)?
                .find_map(|line| line.strip_prefix("content-length:"))
                .map(|value| value.trim().parse());
            self.lengths = Some((
                len,
                content_length
                    .transpose()
                    .map_err(|_| error(PARSE_ERROR, "content-length is no number."))?,
            ));
        }

        let Some((head_size, content_length)) = self.lengths else {
            return Ok(None);
        };
        let body_len = content_length.or_else(|| {
            Some(
                self.searched_len + memchr::memchr(0, bytes.get(self.searched_len..)?)? - head_size,
            )
            // Without `content-length`, the first NUL ends the body.
        });
        self.searched_len = bytes.len();

        let size = body_len.unwrap_or(bytes.len() - head_size);
        require_within_limit(
            size <= body_bytes_max,
            "precondition_failed",
            format_args!("The body is larger than amqp.max.message.bytes={body_bytes_max}."),
        )?;

        let Some((end, terminator)) =
            body_len.and_then(|len| Some((head_size + len, bytes.get(head_size + len)?)))
        else {
            return Ok(None);
        };

        require(
            *terminator == 0,
            PARSE_ERROR,
            "The body is longer than its content-length.",
        )?;
        *self = FrameSplitter::default();
        Ok(Some(end + 1))
    }

    /// An upper bound for the length of the frame that has begun to arrive.
    pub(crate) fn frame_len_max(&self, body_bytes_max: usize) -> usize {
        self.lengths
            .map_or(HEAD_BYTES_MAX, |(head_size, content_length)| {
                head_size + content_length.unwrap_or(body_bytes_max) + 1
            })
    }
}

/// Resolves the backslash escapes in the name or value of a header. STOMP 1.0 has none.
fn unescape(text: &str, version: Version) -> Result<Cow<'_, str>, Error> {
    if version == Version::V10 || !text.contains('\\') {
        return Ok(text.into());
    }

    let mut chars = text.chars();
    let mut plain = String::new();
    while let Some(next) = chars.next() {
        plain.push(match (next == '\\').then(|| chars.next()) {
            None => next,
            Some(Some('n')) => '\n',
            Some(Some('r')) => '\r',
            Some(Some('c')) => ':',
            Some(Some('\\')) => '\\',
            Some(_) => {
                return Err(error(
                    PARSE_ERROR,
                    "A header has an unknown escape. Write a backslash twice.",
                ));
            }
        });
    }
    Ok(plain.into())
}

impl<'a> Frame<'a> {
    /// Parses a complete frame, as a [`FrameSplitter`] returns it. Of repeated headers, the first
    /// one counts.
    pub fn parse(bytes: &'a [u8], version: Version) -> Result<Frame<'a>, Error> {
        let (head, rest) = head_len(bytes, 0)
            .and_then(|len| bytes.split_at_checked(len))
            .unwrap_or_default();
        let mut lines = head_lines(head)?;
        let mut frame = Frame {
            command: lines.next().unwrap_or_default(),
            headers: Vec::new(),
            body: rest.strip_suffix(&[0]).unwrap_or(rest),
        };

        for (count, line) in lines.enumerate() {
            require_within_limit(
                count < HEADERS_MAX,
                PARSE_ERROR,
                format_args!("A frame has at most {HEADERS_MAX} headers."),
            )?;

            let (name, value) = line
                .split_once(':')
                .ok_or_else(|| error(PARSE_ERROR, "A header has no colon."))?;
            let name = unescape(name, version)?;
            if frame.header(&name).is_none() {
                frame.headers.push((name, unescape(value, version)?));
            }
        }
        Ok(frame)
    }

    /// The value of the header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }

    /// The value of a boolean header. `None` if it is missing, or neither `true` nor `false`.
    pub(crate) fn bool_header(&self, name: &str) -> Option<bool> {
        self.header(name)
            .and_then(|value| value.to_ascii_lowercase().parse().ok())
    }

    /// Parses the header `name` as a number. `None` if the frame does not have it.
    pub(crate) fn number_header<T: std::str::FromStr>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let invalid = |_| {
            error(
                "Invalid header",
                format_args!("'{name}' is no number, or is too large."),
            )
        };
        self.header(name)
            .map(|value| value.trim().parse().map_err(invalid))
            .transpose()
    }
}

/// Writes one frame.
pub(crate) struct Writer<'a> {
    output: &'a mut OutputBuffer,
    version: Version,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(output: &'a mut OutputBuffer, version: Version, command: &str) -> Writer<'a> {
        output.tail().extend(command.bytes().chain(*b"\n"));
        Writer { output, version }
    }

    /// Writes a STOMP header with the escapes of the protocol version. A header that the version
    /// cannot represent is left out.
    pub(crate) fn header(&mut self, name: &str, value: &str) -> &mut Writer<'a> {
        let forbidden: &[char] = match self.version {
            Version::V10 => &['\0', '\n', '\r'],
            Version::V11 => &['\0', '\r'],
            Version::V12 => &['\0'],
        };
        if name.is_empty()
            || name.contains(forbidden)
            || value.contains(forbidden)
            || (self.version == Version::V10 && name.contains(':'))
        {
            return self;
        }

        let out = self.output.tail();
        for (text, terminator) in [(name, b':'), (value, b'\n')] {
            for byte in text.bytes() {
                match byte {
                    _ if self.version == Version::V10 => out.push(byte),
                    b'\n' => out.extend(b"\\n"),
                    b'\r' => out.extend(b"\\r"),
                    b':' => out.extend(b"\\c"),
                    b'\\' => out.extend(b"\\\\"),
                    _ => out.push(byte),
                }
            }
            out.push(terminator);
        }
        self
    }

    /// Ends a frame without a body.
    pub(crate) fn end(&mut self) {
        self.output.tail().extend(b"\n\0\n");
    }

    /// Ends the frame with `content-length` and a body. `body` must be a slice of `owner`, so that
    /// it need not be copied.
    pub(crate) fn end_with_body(&mut self, body: &[u8], owner: &Bytes) {
        self.header("content-length", &body.len().to_string())
            .output
            .tail()
            .push(b'\n');
        self.output.put_payload_slice(body, owner);
        self.output.tail().extend(b"\0\n");
    }
}

/// Appends an `ERROR` frame, with the summary as its `message` header and the details as its body.
pub(crate) fn put_error(
    output: &mut OutputBuffer,
    version: Version,
    Error {
        summary,
        details,
        receipt,
    }: Error,
) {
    let mut frame = Writer::new(output, version, "ERROR");
    let body = Bytes::from(details + "\n");
    if let Some(id) = receipt {
        frame.header("receipt-id", &id);
    }
    frame
        .header("message", summary)
        .header("content-type", "text/plain")
        .header("version", "1.0,1.1,1.2")
        .end_with_body(&body, &body);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_ends_at_the_same_place_however_it_arrives() {
        for (frame, body) in [
            (&b"SEND\r\na:b\r\n\r\nx\n\n\0"[..], &b"x\n\n"[..]),
            (b"SEND\ncontent-length:2\n\n\0\0\0", b"\0\0"),
            (b"A\n\n\0", b""),
        ] {
            let bytes = [frame, b"\nNEXT\n\n\0"].concat();
            let mut splitter = FrameSplitter::default();
            assert_eq!(
                FrameSplitter::default().frame_len(&bytes, 3).unwrap(),
                Some(frame.len())
            );
            assert_eq!(
                (1..).find_map(|len| splitter
                    .frame_len(&bytes[..len], 3)
                    .unwrap()
                    .map(|frame_len| (len, frame_len))),
                Some((frame.len(), frame.len()))
            );
            assert_eq!(Frame::parse(frame, Version::V12).unwrap().body, body);
        }
    }

    #[test]
    fn a_frame_past_a_limit_is_refused_before_it_is_whole() {
        for bytes in [
            &b"SEND\ncontent-length:4\n\n"[..],
            b"SEND\n\n1234",
            b"SEND\ncontent-length:1\n\n12",
            b"SEND\n\0",
            &[b'a'; HEAD_BYTES_MAX + 1],
        ] {
            assert!(
                FrameSplitter::default().frame_len(bytes, 3).is_err(),
                "{:.40}",
                bytes.escape_ascii().to_string()
            );
        }
    }

    #[test]
    fn a_value_cannot_add_a_header() {
        let written = |version| {
            let mut output = OutputBuffer::default();
            Writer::new(&mut output, version, "M")
                .header("a", "b\nack:1")
                .header("c", "\0")
                .end();
            output.tail().escape_ascii().to_string()
        };
        assert_eq!(
            [written(Version::V10), written(Version::V12)],
            [r"M\n\n\x00\n", r"M\na:b\\nack\\c1\n\n\x00\n"]
        );
    }
}
