//! Reads lines from standard input in the forms that programs write.
//!
//! Removes a byte-order mark, converts UTF-16 to UTF-8, accepts CR LF as a line end, and drops
//! blank lines at the end of the input. Everything else is passed on byte by byte.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use tail::LINE_BYTES_MAX;
use tokio::sync::mpsc;

/// Lines are handed over in chunks, because a handover per line costs more than sending the line.
const CHUNK_BYTES: usize = 64 << 10;
/// Number of chunks read ahead of sending.
const CHUNKS_AHEAD: usize = 4;

/// Lines without their line ends.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub lines: Vec<Vec<u8>>,
    /// Number of blank lines dropped at the end of the input.
    pub trailing_blank_lines: usize,
    /// Why reading stopped early.
    pub failure: Option<String>,
    /// Whether the operating system failed to read, so that the input itself may be valid.
    pub is_io_error: bool,
}

/// Reads standard input on a separate thread, because reading blocks. Returns the channel that gets
/// its lines, in chunks.
pub(super) fn read_lines() -> mpsc::Receiver<Chunk> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let mut lines = match LineReader::new(io::stdin().lock()) {
            Ok(lines) => lines,
            Err(error) => {
                let _ = sender.blocking_send(Chunk::failed(&error));
                return;
            }
        };
        loop {
            let (chunk, is_last) = lines.read_chunk();
            if sender.blocking_send(chunk).is_err() || is_last {
                return;
            }
        }
    });
    chunks
}

impl Chunk {
    fn failed(error: &io::Error) -> Chunk {
        let failure = Some(format!("cannot read standard input: {error}"));
        let is_io_error = error.raw_os_error().is_some();
        Chunk {
            failure,
            is_io_error,
            ..Chunk::default()
        }
    }
}

struct LineReader<'a> {
    input: BufReader<Box<dyn Read + 'a>>,
    /// Blank lines seen since the last other line. They count only if another line follows.
    pending_blank_lines: usize,
}

impl<'a> LineReader<'a> {
    fn new(input: impl Read + 'a) -> io::Result<LineReader<'a>> {
        Ok(LineReader {
            input: BufReader::with_capacity(CHUNK_BYTES, decode_text(input)?),
            pending_blank_lines: 0,
        })
    }

    /// Reads the lines that are available, at least one, without waiting for more. Returns them
    /// with whether the input has ended or failed. Blank lines are held back until another line
    /// follows, so that those at the end are dropped.
    fn read_chunk(&mut self) -> (Chunk, bool) {
        let mut chunk = Chunk::default();
        let mut bytes = 0;
        loop {
            let mut line = Vec::new();
            match self
                .input
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)
            {
                Ok(0) => {
                    chunk.trailing_blank_lines = self.pending_blank_lines;
                    return (chunk, true);
                }
                Ok(line_bytes) => {
                    bytes += line_bytes;
                    if line.last() == Some(&b'\n') {
                        line.pop();
                        if line.last() == Some(&b'\r') {
                            line.pop();
                        }
                    } else if line_bytes as u64 == LINE_BYTES_MAX {
                        let text = "a line is longer than 32 MiB; is the input text?";
                        chunk.failure = Some(text.to_owned());
                        return (chunk, true);
                    }
                    if line.is_empty() {
                        self.pending_blank_lines += 1;
                    } else {
                        let blank_count = std::mem::take(&mut self.pending_blank_lines);
                        chunk
                            .lines
                            .extend(std::iter::repeat_n(Vec::new(), blank_count));
                        chunk.lines.push(line);
                    }
                }
                Err(error) => {
                    let failed = Chunk::failed(&error);
                    return (
                        Chunk {
                            lines: chunk.lines,
                            ..failed
                        },
                        true,
                    );
                }
            }
            if bytes >= CHUNK_BYTES || self.input.buffer().is_empty() {
                return (chunk, false);
            }
        }
    }
}

/// Removes a byte-order mark, and converts the input to UTF-8 if the mark stands for UTF-16.
pub(in crate::verbs) fn decode_text<'a>(
    mut input: impl Read + 'a,
) -> io::Result<Box<dyn Read + 'a>> {
    const BYTE_ORDER_MARKS: [&[u8]; 5] = [UTF_8, UTF_32_LE, UTF_32_BE, UTF_16_LE, UTF_16_BE];
    const UTF_8: &[u8] = b"\xef\xbb\xbf";
    const UTF_16_LE: &[u8] = b"\xff\xfe";
    const UTF_16_BE: &[u8] = b"\xfe\xff";
    const UTF_32_LE: &[u8] = b"\xff\xfe\0\0";
    const UTF_32_BE: &[u8] = b"\0\0\xfe\xff";

    let mut head = vec![0; CHUNK_BYTES];
    let mut len = 0;
    let has_ended;

    // The user may be typing, so read only until it is clear whether there is a mark.
    loop {
        let read_bytes = input.read(head.get_mut(len..).unwrap_or_default())?;
        len += read_bytes;
        let prefix = head.get(..len).unwrap_or_default();
        if read_bytes == 0
            || !BYTE_ORDER_MARKS
                .iter()
                .any(|mark| mark.len() > len && mark.starts_with(prefix))
        {
            has_ended = read_bytes == 0;
            break;
        }
    }

    head.truncate(len);
    let mark = BYTE_ORDER_MARKS
        .into_iter()
        .find(|mark| head.starts_with(mark))
        .unwrap_or_default();
    // On a terminal, reading past the end would wait for another Ctrl-D.
    let rest = input.take(if has_ended { 0 } else { u64::MAX });
    let body = Cursor::new(head.split_off(mark.len())).chain(rest);
    let encoding = match mark {
        UTF_16_LE => encoding_rs::UTF_16LE,
        UTF_16_BE => encoding_rs::UTF_16BE,
        UTF_32_LE | UTF_32_BE => {
            return Err(io::Error::other("it is text in UTF-32; save it as UTF-8"));
        }
        _ => return Ok(Box::new(body)),
    };
    let decoder = encoding.new_decoder_without_bom_handling();
    let text = Utf16Reader {
        input: BufReader::new(body),
        decoder: Some(decoder),
        has_failed: false,
    };
    // The decoder needs room for a whole character.
    Ok(Box::new(BufReader::new(text)))
}

/// Converts UTF-16 to UTF-8. The readers of `encoding_rs_io` would replace what is malformed, and
/// so change a record.
struct Utf16Reader<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<encoding_rs::Decoder>,
    has_failed: bool,
}

impl<R: BufRead> Read for Utf16Reader<R> {
    /// Reads UTF-16 input as UTF-8. Malformed input fails on the next call, after the valid text
    /// before it has been returned.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.has_failed {
                return Err(io::Error::other(
                    "it is text in UTF-16 with half a character in it",
                ));
            }
            let Some(decoder) = &mut self.decoder else {
                return Ok(0);
            };
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, consumed, written) =
                decoder.decode_to_utf8_without_replacement(bytes, out, is_last);
            self.input.consume(consumed);
            self.has_failed = matches!(result, encoding_rs::DecoderResult::Malformed(..));
            if is_last {
                self.decoder = None;
            }
            if written > 0 {
                return Ok(written);
            }
        }
    }
}

#[cfg(test)]
mod tests;
