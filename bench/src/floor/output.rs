//! Outgoing responses: bytes, with file ranges in between that the kernel sends directly.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::net::TcpStream;
use std::rc::Rc;

use rustix::fs::sendfile;
use rustix::net::{SendFlags, send};

#[derive(Debug, Default)]
pub(super) struct ResponseBuffer {
    bytes: Vec<u8>,
    /// The file ranges, in the order in which they appear between the bytes.
    ranges: VecDeque<FileRange>,
    written: usize,
}

#[derive(Debug)]
struct FileRange {
    /// The number of bytes that precede the range.
    buffer_position: usize,
    file: Rc<File>,
    position: u64,
    len: usize,
}

impl ResponseBuffer {
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The number of bytes so far, without file ranges. The next byte goes here.
    pub(super) fn position(&self) -> usize {
        self.bytes.len()
    }

    /// Overwrites four bytes with a number.
    pub(super) fn set_i32(&mut self, position: usize, value: i32) {
        if let Some(field) = self.bytes.get_mut(position..position + 4) {
            field.copy_from_slice(&value.to_be_bytes());
        }
    }

    /// Appends a file range. It is sent with the content that it has at that time.
    pub(super) fn put_file(&mut self, file: &Rc<File>, position: u64, len: usize) {
        self.ranges.push_back(FileRange {
            buffer_position: self.bytes.len(),
            file: file.clone(),
            position,
            len,
        });
    }

    /// The total length of the file ranges after `position`. A range exactly there belongs to the
    /// previous response.
    pub(super) fn file_bytes_since(&self, position: usize) -> usize {
        self.ranges
            .iter()
            .rev()
            .take_while(|range| range.buffer_position > position)
            .map(|range| range.len)
            .sum()
    }

    /// Writes as much as the socket accepts: buffered bytes with `send`, and the file ranges
    /// between them with `sendfile`. Returns true if something is left.
    pub(super) fn flush(&mut self, mut stream: &TcpStream) -> io::Result<bool> {
        loop {
            let chunk_end = self
                .ranges
                .front()
                .map_or(self.bytes.len(), |range| range.buffer_position);
            let sent = if self.written < chunk_end {
                let bytes = self.bytes.get(self.written..chunk_end).unwrap_or_default();
                if self.ranges.is_empty() {
                    stream.write(bytes)
                } else {
                    // `MORE` lets the kernel put these bytes into one packet with the file range
                    // that follows.
                    send(stream, bytes, SendFlags::MORE).map_err(io::Error::from)
                }
                .map(|sent| self.written += sent)
            } else if let Some(range) = self.ranges.front_mut() {
                let sent = sendfile(stream, &range.file, Some(&mut range.position), range.len);
                match sent {
                    // The file has become shorter, so the announced length cannot be sent.
                    Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(sent) => {
                        range.len -= sent;
                        if range.len == 0 {
                            self.ranges.pop_front();
                        }
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                }
            } else {
                self.bytes.clear();
                self.written = 0;
                return Ok(false);
            };
            match sent {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
